//! Erases who did what, before it is 365 days old.
//!
//! An entry's disclosed fields name the accounts and chats whose rows it wrote. They serve as the
//! index by age for those rows. If entries are pruned earlier, a daily sweep of the tables finds
//! the rows instead: a separate index would preserve the history that pruning has to remove.

use crate::apply::release::prune;
use crate::apply::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::audits::{FIELDS_KEEP_MS, SweepRow, due_sweep, entry_time, fields_kept_from};
use crate::state::rows::{
    self, BUDGET, FIELDS_KEPT, FORMER_ROLE, GRANT, GRANT_AGE, HOLD, MANDATE, MANDATE_AGE,
    MEMBERSHIP, SWEEP,
};
use crate::state::{budget, erasure, memberships};
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_log::{DisclosedField, DisclosedKind};

/// Limit for the entries of one command.
const ENTRIES_MAX: u64 = 2048;
/// A row's time can be this much later than the entry that wrote it, as a mandate's end is.
const ROW_LEAD_MS: u64 = 2 * 24 * 60 * 60 * 1000;
/// Limit for the rows that one command sweeps.
const SWEEP_ROWS_MAX: usize = 8192;
const SWEEP_EVERY_MS: u64 = 24 * 60 * 60 * 1000;
/// In ascending order, because a single key records the progress.
const SWEPT_TABLES: [u8; 6] = [BUDGET, GRANT_AGE, MANDATE_AGE, MEMBERSHIP, HOLD, FORMER_ROLE];

impl Run<'_> {
    pub(in crate::apply) fn expire_fields(
        &mut self,
        draft: &mut Draft<'_>,
    ) -> Result<Effect, KvError> {
        let (mut next, now_ms) = (fields_kept_from(self.kv)?, draft.time_ms());
        let end = draft.entry.index.min(next + ENTRIES_MAX);
        // Pruned entries can be young, so the log must not claim that they expired.
        let mut expired: u64 = rows::get(&*self.kv, &[FIELDS_KEPT])?.unwrap_or(0);
        while next < end && entry_time(self.kv, next)? + FIELDS_KEEP_MS <= now_ms {
            let fields = quorate_log::openings(self.kv, next)?;
            if !fields.is_empty() {
                self.forget_subjects(&fields, now_ms)?;
                quorate_log::erase_openings(self.kv, next, None)?;
            }
            next += 1;
            expired = next;
        }
        draft.entry.number = Some(expired);
        rows::put(self.kv, &[FIELDS_KEPT], &expired)?;
        self.sweep_rows(now_ms)?;
        Ok(Effect::Done)
    }

    /// Schedules sweeps for the entries before `kept_from`, which lose their fields early.
    pub(in crate::apply) fn schedule_sweep(&mut self, kept_from: u64) -> Result<(), KvError> {
        let first = fields_kept_from(self.kv)?;
        if first >= kept_from {
            return Ok(());
        }
        let due_ms = entry_time(self.kv, first)? + FIELDS_KEEP_MS;
        let until_ms = entry_time(self.kv, kept_from - 1)? + FIELDS_KEEP_MS;
        let sweep = match rows::get::<SweepRow>(&*self.kv, &[SWEEP])? {
            Some(sweep) => SweepRow { until_ms: until_ms.max(sweep.until_ms), ..sweep },
            None => SweepRow { due_ms, until_ms, next: Vec::new() },
        };
        rows::put(self.kv, &[SWEEP], &sweep)
    }

    /// Continues the sweep, if one is due.
    fn sweep_rows(&mut self, now_ms: WallMs) -> Result<(), KvError> {
        let Some(sweep) = due_sweep(self.kv, now_ms)? else { return Ok(()) };
        let mut left = SWEEP_ROWS_MAX;
        for table in SWEPT_TABLES {
            let from = sweep.next.clone().max(vec![table]);
            if from[0] > table {
                continue;
            }
            for (key, _) in self.kv.scan(&from, &[table + 1], left + 1, false)? {
                if left == 0 {
                    return rows::put(self.kv, &[SWEEP], &SweepRow { next: key, ..sweep });
                }
                left -= 1;
                self.forget_row(&key, now_ms)?;
            }
        }
        if sweep.due_ms >= sweep.until_ms {
            return self.kv.delete(&[SWEEP]);
        }
        let again = SweepRow { due_ms: now_ms + SWEEP_EVERY_MS, next: Vec::new(), ..sweep };
        rows::put(self.kv, &[SWEEP], &again)
    }

    /// Removes a row of a swept table, by the same rules as `forget_subjects`.
    fn forget_row(&mut self, key: &[u8], now_ms: WallMs) -> Result<(), KvError> {
        let before_ms = now_ms - FIELDS_KEEP_MS + ROW_LEAD_MS;
        let id = |at: usize| key.get(at..).and_then(|rest| rest.first_chunk::<32>()).copied();
        let required = |at| id(at).ok_or_else(|| rows::malformed(key));
        match key[0] {
            BUDGET => id(2).map_or(Ok(()), |account| {
                budget::forget_account(self.kv, &AccountId(account), before_ms)
            }),
            GRANT_AGE => prune(self.kv, GRANT, GRANT_AGE, before_ms),
            MANDATE_AGE => prune(self.kv, MANDATE, MANDATE_AGE, before_ms),
            MEMBERSHIP | FORMER_ROLE => {
                let (account, chat) = (AccountId(required(1)?), ChatId(required(33)?));
                memberships::forget(self.kv, (&account, &chat), before_ms)
            }
            HOLD if erasure::hold(&*self.kv, &ChatId(required(1)?), now_ms)?.is_none() => {
                self.kv.delete(key)
            }
            _ => Ok(()),
        }
    }

    /// Removes the old rows about these accounts and this chat that no decision needs any more.
    fn forget_subjects(
        &mut self,
        fields: &[DisclosedField],
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        let before_ms = now_ms - FIELDS_KEEP_MS + ROW_LEAD_MS;
        let values = |kind| fields.iter().filter(move |f| f.kind == kind).map(|f| f.value.0);
        // Entries about members and holds name one chat.
        let chat = values(DisclosedKind::Chat).next().map(ChatId);
        for account in values(DisclosedKind::Account).map(AccountId) {
            budget::forget_account(self.kv, &account, before_ms)?;
            if let Some(chat) = &chat {
                memberships::forget(self.kv, (&account, chat), before_ms)?;
            }
        }
        if let Some(chat) = &chat
            && erasure::hold(self.kv, chat, now_ms)?.is_none()
        {
            self.kv.delete(&rows::hold_key(chat))?;
        }
        prune(self.kv, GRANT, GRANT_AGE, before_ms)?;
        prune(self.kv, MANDATE, MANDATE_AGE, before_ms)
    }
}
