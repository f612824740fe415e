//! Closes an account for good, and tells homes about changes that take rights away.

use crate::apply::{Draft, Run};
use crate::command::CloseAccount;
use crate::command::reply::Effect;
use crate::state::accounts::{ANNOUNCED_ENTRIES, account_history, closure_count};
use crate::state::rows::{self, ANNOUNCED, CLOSURES, MEMBERSHIP};
use quorate_authz::chain::ChainId;
use quorate_core::types::ChatId;
use quorate_core::types::kv::KvError;
use quorate_log::DisclosedKind;

/// Chats that one command updates. An account with more stays due, so the command is repeated.
const CHATS_PER_COMMAND: usize = 256;

impl Run<'_> {
    pub(in crate::apply) fn close_account(
        &mut self,
        draft: &mut Draft<'_>,
        CloseAccount { account, agreed }: &CloseAccount,
    ) -> Result<Effect, KvError> {
        draft.open(DisclosedKind::Account, account.0);
        let agreed: Vec<_> = agreed.iter().map(|id| id.as_str()).collect();
        draft.entry.reason = Some(agreed.join(", "));
        let history = account_history(self.kv, account)?;
        let Some(history) = history.filter(|h| h.closes_ms() <= draft.time_ms()) else {
            return Ok(draft.refuse("the account's owner has not closed it and is not absent"));
        };
        if !CLOSURES.is_closed(self.kv, account)? {
            self.store_account(&history.closed_at(draft.time_ms()))?;
            CLOSURES.close(self.kv, account)?;
            let number = closure_count(self.kv)?;
            rows::put(self.kv, &rows::closure_key(number), account)?;
        }
        let due = rows::closes_key(0, account);
        let Some(cursor) = self.kv.get(&due)? else { return Ok(Effect::Unchanged) };
        let key = |rest: &[u8]| rows::keyed(MEMBERSHIP, &[&account.0, rest]);
        let end = key(&[0xff; ChatId::LEN + 1]);
        let found = self.kv.scan(&key(&cursor), &end, CHATS_PER_COMMAND + 1, false)?;
        self.kv.delete(&due)?;
        for (n, (key, _)) in found.iter().enumerate() {
            let chat = ChatId(rows::suffix(key, 33)?);
            if n == CHATS_PER_COMMAND {
                self.kv.put(&due, &chat.0)?;
            } else {
                CLOSURES.update(self.kv, &chat, account)?;
            }
        }
        Ok(Effect::Done)
    }

    /// Names a chain in the feed, so that homes look up its devices or members again.
    pub(in crate::apply) fn announce(&mut self, chain: &ChainId) -> Result<(), KvError> {
        let entry = self.log.size();
        let oldest = entry.saturating_sub(ANNOUNCED_ENTRIES).to_be_bytes();
        // Two for each new row, so that the table shrinks again.
        for (key, _) in self.kv.scan(&[ANNOUNCED], &rows::keyed(ANNOUNCED, &[&oldest]), 2, false)? {
            self.kv.delete(&key)?;
        }
        rows::put(self.kv, &rows::announced_key(entry, chain), &(*chain, entry))
    }
}
