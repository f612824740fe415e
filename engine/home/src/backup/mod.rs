//! Backups and restores of a shard.
//!
//! ```text
//!  backup:   Begun ──▶ rows are read as parts ──▶ Completed: retired keys become erasable
//!  restore:  Begin ──▶ Part* ──▶ steps from comparing each chat with the custodians ──▶ Finish
//!
//!  phases:   Forming ──Found──▶ Open ──Recovered──▶ Recovered ──Finish──▶ Open
//!               └─────Found──▶ AwaitsRestore ──Begin──▶ Restoring ──Finish──▶ Open
//! ```
//!
//! A forced recovery ends like a restore without parts. Its own rows stand for the backup.
//! A drill is a restore without `Finish`, so its shards take no write.
//!
//! The leader hands each deletion statement to the custodians. A restore gets
//! them back and repeats them, so that it shows no deleted content.
//!
//! A shard serves users only while it is open. The phase is replicated, because a file on one node
//! would not stop another node from leading and serving first. A recovered shard stays closed until
//! a takeover, because its former nodes have the same token and could return.

pub mod compare;
pub mod incarnation;
pub mod parts;

use crate::rows::{KvResult, RestoreRow, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::backup::{CHATS_PER_PAGE, ChatLoss, DeletionCursor};

pub fn restore_row(kv: &dyn KvRead) -> KvResult<Option<RestoreRow>> {
    table::RESTORE.get(kv, ())
}

/// Returns the time of the latest restore. Rows with another time are from an earlier one.
pub(crate) fn restore_time(kv: &dyn KvRead) -> KvResult<WallMs> {
    Ok(restore_row(kv)?.map_or(0, |row| row.backup_ms))
}

/// Returns the chat up to which the restore has compared all with the custodians.
pub fn compared_until(kv: &dyn KvRead) -> KvResult<Option<ChatId>> {
    table::COMPARED_UNTIL.get(kv, ())
}

/// Returns the deletion up to which the restore has repeated those of a chat.
pub fn repeated_until(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<DeletionCursor>> {
    let own_ms = restore_time(kv)?;
    Ok(table::REPEATED_UNTIL.get(kv, chat)?.and_then(|(ms, at)| (ms == own_ms).then_some(at)))
}

/// Whether rows of a chat may still need a part or chunk that the restore has skipped.
pub fn has_skipped_rows(kv: &dyn KvRead, chat: &ChatId) -> KvResult<bool> {
    Ok(table::SKIPPED_RECORDS.contains(kv, chat)? || table::SKIPPED_CHUNK.under(chat).any(kv)?)
}

/// Returns a page of the restore's report.
pub fn losses(kv: &dyn KvRead, after: Option<&ChatId>) -> KvResult<Vec<(ChatId, ChatLoss)>> {
    let own_ms = restore_time(kv)?;
    table::LOSS.all().resume(after).filter_map(kv, CHATS_PER_PAGE, |chat, (ms, loss)| {
        Ok((ms == own_ms).then_some((chat, loss)))
    })
}
