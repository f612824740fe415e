//! Erases who did what, before it is 365 days old.
//!
//! An entry's disclosed fields name the accounts and chats whose rows it wrote. They serve as the
//! index by age for those rows. If entries are pruned or archived earlier, a daily sweep finds
//! the rows instead: a separate index would preserve the history that pruning has to remove.
//! Both ways cover each table that is declared with [`Retention::Year`].

use crate::apply::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::log::audits::{due_sweep, entry_time, fields_kept_from};
use crate::state::retention::{Age, Expiry, Named, Retention};
use crate::state::rows::SweepRow;
use crate::state::tables;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::table::TableId;
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_log::{DisclosedField, DisclosedKind, Event, FIELDS_KEEP_MS};

/// Limit for the entries of one command.
const ENTRIES_MAX: u64 = 2048;
/// A command ends once its entries have named this many accounts. One entry can name over 100.
const ACCOUNTS_MAX: usize = 4096;

/// Limit for the rows that one command sweeps.
const SWEEP_ROWS_MAX: usize = 8192;
const SWEEP_EVERY_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns the tables of metadata in ascending order, because one key records a sweep's progress.
fn metadata_tables() -> Vec<(TableId, Expiry)> {
    let expiring = tables::TABLES.iter().filter_map(|table| match table.properties.kept {
        Retention::Year(expiry) => Some((table.id, expiry)),
        Retention::ForEver(_) | Retention::Until(_) => None,
    });
    let mut all = Vec::from_iter(expiring);
    all.sort_by_key(|(id, _)| id.number);
    all
}

fn subjects(fields: &[DisclosedField]) -> Named {
    let values = |kind| fields.iter().filter(move |f| f.kind == kind).map(|f| f.value.0);
    Named {
        accounts: values(DisclosedKind::Account).map(AccountId).collect(),
        chat: values(DisclosedKind::Chat).next().map(ChatId),
    }
}

impl Run<'_> {
    pub(in crate::apply) fn expire_fields(
        &mut self,
        draft: &mut Draft<'_>,
    ) -> Result<Effect, KvError> {
        let (first, now_ms) = (fields_kept_from(self.kv)?, draft.time_ms());
        let mut next = first;
        let end = draft.entry.index.min(next + ENTRIES_MAX);
        // Pruned entries can be young, so the log must not claim that they expired.
        let mut expired = tables::FIELDS_KEPT.get(self.kv, ())?.unwrap_or(0);
        let (metadata, mut accounts) = (metadata_tables(), 0);
        let is_due = (first < end && entry_time(self.kv, first)? + FIELDS_KEEP_MS <= now_ms)
            || due_sweep(self.kv, now_ms)?.is_some();
        // While old rows are left, the entries stay due, so that the command is repeated.
        let may_advance = is_due && self.forget_oldest(now_ms)?;
        while may_advance
            && next < end
            && accounts < ACCOUNTS_MAX
            && entry_time(self.kv, next)? + FIELDS_KEEP_MS <= now_ms
        {
            let fields = quorate_log::disclosed_fields(self.kv, next)?;
            let (named, age) = (subjects(&fields), Age { now_ms, first_entry: next + 1 });
            for (table, expiry) in &metadata {
                expiry.forget_named(self.kv, *table, &named, age)?;
            }
            if !fields.is_empty() {
                quorate_log::erase_fields(self.kv, next, None)?;
            }
            accounts += named.accounts.len();
            next += 1;
            expired = next;
        }
        quorate_log::archive::erase_field_keys(self.kv, first..next)?;
        draft.record(Event::FieldsExpired { kept_from: expired });
        tables::FIELDS_KEPT.put(self.kv, (), &expired)?;
        if may_advance && self.forget_oldest(now_ms)? {
            self.sweep_rows(now_ms)?;
        }
        Ok(Effect::Done)
    }

    /// Removes old rows of the tables that are ordered by date. Returns whether none is left.
    fn forget_oldest(&mut self, now_ms: WallMs) -> Result<bool, KvError> {
        let (age, mut is_all) = (Age { now_ms, first_entry: fields_kept_from(self.kv)? }, true);
        for (table, expiry) in metadata_tables() {
            is_all &= expiry.forget_oldest(self.kv, table, age)?;
        }
        Ok(is_all)
    }

    /// Schedules sweeps for the entries before `kept_from`, which lose their fields early.
    pub(in crate::apply) fn schedule_sweep(&mut self, kept_from: u64) -> Result<(), KvError> {
        let first = fields_kept_from(self.kv)?;
        if first >= kept_from {
            return Ok(());
        }
        let due_ms = entry_time(self.kv, first)? + FIELDS_KEEP_MS;
        let until_ms = entry_time(self.kv, kept_from - 1)? + FIELDS_KEEP_MS;
        let sweep = match tables::SWEEP.get(self.kv, ())? {
            Some(sweep) => SweepRow { until_ms: until_ms.max(sweep.until_ms), ..sweep },
            None => SweepRow { due_ms, until_ms, next: Vec::new() },
        };
        tables::SWEEP.put(self.kv, (), &sweep)
    }

    /// Continues the sweep, if one is due.
    fn sweep_rows(&mut self, now_ms: WallMs) -> Result<(), KvError> {
        let Some(sweep) = due_sweep(self.kv, now_ms)? else { return Ok(()) };
        let age = Age { now_ms, first_entry: fields_kept_from(self.kv)? };
        let mut left = SWEEP_ROWS_MAX;
        for (table, expiry) in metadata_tables() {
            let from = sweep.next.clone().max(vec![table.number]);
            if from[0] > table.number {
                continue;
            }
            for (key, value) in self.kv.scan(&from, &[table.number + 1], left + 1, false)? {
                if left == 0 {
                    return tables::SWEEP.put(self.kv, (), &SweepRow { next: key, ..sweep });
                }
                left -= 1;
                expiry.forget_row(self.kv, table, (key, value), age)?;
            }
        }
        if sweep.due_ms >= sweep.until_ms {
            return tables::SWEEP.delete(self.kv, ());
        }
        let again = SweepRow { due_ms: now_ms + SWEEP_EVERY_MS, next: Vec::new(), ..sweep };
        tables::SWEEP.put(self.kv, (), &again)
    }
}
