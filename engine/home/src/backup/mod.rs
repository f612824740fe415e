//! Backups and restores of a shard.
//!
//! ```text
//!  backup:   Begun ──▶ rows are read as parts ──▶ Completed: retired keys become erasable
//!  restore:  Begin ──▶ Part* ──▶ steps from comparing each chat with the custodians ──▶ Finish
//! ```
//!
//! A drill is a restore without `Finish`, so its shards take no write.
//!
//! Between two backups, the leader hands each deletion statement to the custodians. A restore gets
//! them back and repeats them, so that it shows no deleted content.

pub mod compare;
pub mod incarnation;
pub mod parts;

use crate::read;
use crate::rows::rules::LogIndex;
use crate::rows::{KvResult, RestoreRow, table};
use quorate_authz::envelope::Envelope;
use quorate_core::types::ChatId;
use quorate_core::types::kv::KvRead;
use quorate_protocol::backup::{CHATS_PER_PAGE, ChatLoss, DELETIONS_PER_PAGE, DeletionCursor};

pub fn restore_row(kv: &dyn KvRead) -> KvResult<Option<RestoreRow>> {
    table::RESTORE.get(kv, ())
}

/// Returns the chat up to which the restore has compared all with the custodians.
pub fn compared_until(kv: &dyn KvRead) -> KvResult<Option<ChatId>> {
    table::COMPARED_UNTIL.get(kv, ())
}

/// Returns the deletion up to which the restore has repeated those of a chat.
pub fn repeated_until(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<DeletionCursor>> {
    table::REPEATED_UNTIL.get(kv, chat)
}

/// Returns a page of the restore's report.
pub fn losses(kv: &dyn KvRead, after: Option<&ChatId>) -> KvResult<Vec<(ChatId, ChatLoss)>> {
    table::LOSS.all().resume(after).rows(kv, CHATS_PER_PAGE)
}

/// Returns the next deletion statements that the newest backup lacks, and advances `cursor`.
pub fn recent_deletions(kv: &dyn KvRead, cursor: &mut Vec<u8>) -> KvResult<Vec<Envelope>> {
    let first = read::meta(kv)?.backup.newest.map_or(0, |(_, index)| index + 1);
    let recent = table::RECENT_DELETION.all().from(LogIndex(first)).after_stored(cursor);
    let mut statements = Vec::new();
    for key @ (_, chat, account, hash) in recent.keys(kv, DELETIONS_PER_PAGE)? {
        statements.extend(table::DELETION.get(kv, (chat, account, hash))?.map(|row| row.statement));
        *cursor = table::RECENT_DELETION.key(key);
    }
    Ok(statements)
}
