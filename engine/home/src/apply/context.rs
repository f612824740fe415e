//! State and helpers that all commands share.

use super::expiry::ExpiringKv;
use crate::command::{Conflict, ConflictReason, Reply};
use crate::deletion::plan::former_epochs;
use crate::deletion::read::rekey;
use crate::deletion::rows::{Cause, RekeyRow, Timer, UnfinishedRow, block_bit};
use crate::limits::EXTRA_EPOCHS_MAX;
use crate::moves::rows::KeyClass;
use crate::read;
use crate::rows::table;
use crate::rows::{ChatRow, EpochRow, KvResult, Meta, has_level_4};
use quorate_core::types::machine::Position;
use quorate_core::types::table::{AsKey, Key, RowFormat, Scan, Table};
use quorate_core::types::transaction::RowTooLarge;
use quorate_core::types::{AccountId, ChatId, EpochNo, MessageId, WallMs};
use quorate_protocol::peer::KeyRef;

pub(super) struct Context<'a> {
    pub kv: &'a mut ExpiringKv<'a>,
    pub at: Position,
    pub now: WallMs,
    pub meta: Meta,
}

impl Context<'_> {
    /// Stores all changes of `work`, or none if one of its rows is too large.
    pub fn atomically<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> KvResult<T>,
    ) -> KvResult<Result<T, RowTooLarge>> {
        let before = self.meta.clone();
        let result = work(self);
        Ok(self.kv.store.end(result)?.inspect_err(|_| self.meta = before))
    }
    /// Whether a command that works through a queue must leave the rest to the next one.
    pub fn is_step_full(&self) -> bool {
        self.kv.store.is_step_full()
    }
    /// Charges an account's quota. The caller decides whether an exhausted one refuses the command.
    pub fn pay(&mut self, account: &AccountId, bytes: u64) -> KvResult<()> {
        crate::quota::pay(self.kv, account, bytes, self.now)
    }
    pub fn chat(&self, chat: &ChatId) -> KvResult<Option<ChatRow>> {
        table::CHAT.get(&*self.kv, chat)
    }
    /// Deletes a row at `at_ms`, for tables whose rows have no fixed lifetime.
    pub fn forget_at<K: Key, R: RowFormat>(
        &mut self,
        at_ms: WallMs,
        table: Table<K, R>,
        key: impl AsKey<K>,
    ) -> KvResult<()> {
        Timer::Row(table.key(key)).start(self.kv, at_ms)
    }
    /// Leaves rows for later commands to drop, a bounded number at a time.
    pub fn add_garbage<K: Key, R: RowFormat>(&mut self, rows: Scan<K, R>) -> KvResult<()> {
        let (from, to) = rows.into_bounds();
        table::GARBAGE.put(self.kv, from, &to)
    }
    pub fn rekey(&self, chat: &ChatId, epoch: EpochNo) -> KvResult<RekeyRow> {
        rekey(self.kv, chat, epoch)
    }
    pub fn put_rekey(&mut self, chat: &ChatId, epoch: EpochNo, row: &RekeyRow) -> KvResult<()> {
        table::REKEY.put(self.kv, (chat, epoch), row)
    }
    /// Notes that the epoch's key opens something that is no longer stored.
    ///
    /// If a record has left the epoch or changed, `message` must name it.
    pub fn count_removal(
        &mut self,
        chat: &ChatId,
        epoch: EpochNo,
        message: Option<MessageId>,
    ) -> KvResult<()> {
        let mut row = self.rekey(chat, epoch)?;
        row.removals += 1;
        row.changed_blocks |= message.map_or(0, block_bit);
        self.put_rekey(chat, epoch, &row)
    }
    /// Notes that another cluster may have given the chat's ids from `next` on to other messages.
    pub(super) fn note_restore(&mut self, chat: &ChatId, next: MessageId) -> KvResult<()> {
        let mut restores = read::restores(self.kv, chat)?;
        restores.push(self.now, next);
        table::RESTORES.put(self.kv, chat, &restores)
    }

    /// Adds the epoch to the next deletion or edit of a member who may read it.
    pub fn await_statement(&mut self, chat: &ChatId, epoch: EpochNo, cause: Cause) -> KvResult<()> {
        if has_level_4(self.kv)? {
            let is_shared = table::UNNAMED_EPOCH.contains(self.kv, (chat, epoch))?;
            let row = table::UNFINISHED.get(self.kv, (chat, epoch))?;
            let mut row = row.unwrap_or(UnfinishedRow { is_shared, ..UnfinishedRow::default() });
            row.add(cause);
            table::UNFINISHED.put(self.kv, (chat, epoch), &row)?;
        }
        table::UNNAMED_EPOCH.insert(self.kv, (chat, epoch))
    }

    /// Reverses [`Self::await_statement`].
    pub fn stop_awaiting(&mut self, chat: &ChatId, epoch: EpochNo) -> KvResult<()> {
        table::UNFINISHED.delete(self.kv, (chat, epoch))?;
        table::UNNAMED_EPOCH.delete(self.kv, (chat, epoch))
    }
    /// Notes that old raft entries hold a version of message `id` under a key of `epoch`.
    pub fn note_copy(&mut self, chat: &ChatId, id: MessageId, epoch: EpochNo) -> KvResult<()> {
        let mut epochs = former_epochs(self.kv, chat, id)?;
        if epochs.insert(epoch) && epochs.len() > EXTRA_EPOCHS_MAX {
            epochs.pop_first();
        }
        table::FORMER_EPOCHS.put(self.kv, (chat, id), &epochs)?;
        self.count_removal(chat, epoch, Some(id))
    }
    /// Notes that old raft entries hold records under `key` that were never stored.
    ///
    /// Without `message`, they may become any later message, so the epoch is stained.
    pub fn note_refused(&mut self, key: &KeyRef, message: Option<MessageId>) -> KvResult<()> {
        let split = read::key_split(self.kv, &key.key_id)?;
        let Some(split) = split.filter(|s| s.chat == key.chat && s.abandoned_ms.is_none()) else {
            return Ok(());
        };
        if let Some(id) = message {
            return self.note_copy(&key.chat, id, split.epoch);
        }
        let row = self.rekey(&key.chat, split.epoch)?;
        let row = RekeyRow { stained: true, removals: row.removals + 1, ..row };
        self.put_rekey(&key.chat, split.epoch, &row)
    }
    /// Changes the number of live keys in the class of `row`.
    pub fn count_key(&mut self, row: &EpochRow, change: i64) -> KvResult<()> {
        let (mark, unproven) = (row.history.mark, row.history.fallback.is_some());
        let class = KeyClass { policy: row.policy, mark, unproven };
        match table::KEY_COUNT.get(self.kv, class)?.unwrap_or(0).saturating_add_signed(change) {
            0 => table::KEY_COUNT.delete(self.kv, class),
            count => table::KEY_COUNT.put(self.kv, class, &count),
        }
    }
    pub fn put_chat(&mut self, chat: &ChatId, row: &ChatRow) -> KvResult<()> {
        table::CHAT.put(self.kv, chat, row)
    }
}

pub(super) fn conflict(chat: &ChatRow, why: ConflictReason) -> Reply {
    Reply::Conflict(Conflict {
        why,
        next: chat.next,
        open: chat.open.as_ref().map(|o| (o.epoch, o.key_id)),
        intent: chat.intent,
        last: chat.last,
    })
}
