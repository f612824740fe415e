//! Closes an account for good, and tells homes about changes that take rights away.

use crate::apply::{Draft, Run};
use crate::command::CloseAccount;
use crate::command::reply::Effect;
use crate::state::accounts::{ANNOUNCED_ENTRIES, account_history, closure_count};
use crate::state::erasure::timers::{has_ended, start_timer};
use crate::state::tables;
use quorate_authz::chain::ChainId;
use quorate_core::types::kv::KvError;
use quorate_log::{DisclosedKind, Event};

/// Chats that one command updates. An account with more stays due, so the command is repeated.
const CHATS_PER_COMMAND: usize = 256;

impl Run<'_> {
    pub(in crate::apply) fn close_account(
        &mut self,
        draft: &mut Draft<'_>,
        CloseAccount { account, agreed }: &CloseAccount,
    ) -> Result<Effect, KvError> {
        draft.open(DisclosedKind::Account, account.0);
        draft.record(Event::AccountClosed { agreed: agreed.iter().cloned().collect() });
        let history = account_history(self.kv, account)?;
        let Some(history) = history.filter(|h| h.closes_ms() <= draft.time_ms()) else {
            return Ok(draft.refuse("the account's owner has not closed it and is not absent"));
        };
        if !tables::CLOSURES.is_closed(self.kv, account)? {
            self.store_account(&history.closed_at(draft.time_ms()))?;
            tables::CLOSURES.close(self.kv, account)?;
            let number = closure_count(self.kv)?;
            tables::CLOSURE.put(self.kv, number, account)?;
        }
        let due = (0, *account);
        let Some(cursor) = tables::CLOSES.get(self.kv, due)? else { return Ok(Effect::Unchanged) };
        let chats = tables::MEMBERSHIP.under(account).from((account, cursor.unwrap_or_default()));
        let found = chats.keys(self.kv, CHATS_PER_COMMAND + 1)?;
        tables::CLOSES.delete(self.kv, due)?;
        for (n, (_, chat)) in found.into_iter().enumerate() {
            if n == CHATS_PER_COMMAND {
                tables::CLOSES.put(self.kv, due, &Some(chat))?;
            } else {
                let had_ended = has_ended(self.kv, &chat)?;
                tables::CLOSURES.update(self.kv, &chat, account)?;
                if !had_ended && has_ended(self.kv, &chat)? {
                    start_timer(self.kv, ChainId::Chat(chat), draft.time_ms())?;
                }
            }
        }
        start_timer(self.kv, ChainId::Account(*account), draft.time_ms())?;
        Ok(Effect::Done)
    }

    /// Names a chain in the feed, so that homes look up its devices or members again.
    pub(in crate::apply) fn announce(&mut self, chain: &ChainId) -> Result<(), KvError> {
        let entry = self.log.size();
        let oldest = entry.saturating_sub(ANNOUNCED_ENTRIES);
        // Two for each new row, so that the table shrinks again.
        for key in tables::ANNOUNCED.all().before(oldest).keys(self.kv, 2)? {
            tables::ANNOUNCED.delete(self.kv, key)?;
        }
        tables::ANNOUNCED.insert(self.kv, (entry, chain))
    }
}
