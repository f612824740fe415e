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

use crate::deletion::rows::DeletionRow;
use crate::read;
use crate::rows::{self, KvResult, table};
use quorate_authz::envelope::Envelope;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::backup::{CHATS_PER_PAGE, ChatLoss, DELETIONS_PER_PAGE, DeletionCursor};
use serde::{Deserialize, Serialize};

/// The progress of the restore that made this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRow {
    pub backup_ms: WallMs,
    /// The number of loaded parts.
    pub parts: u64,
}

pub fn restore_row(kv: &dyn KvRead) -> KvResult<Option<RestoreRow>> {
    rows::get(kv, &[table::RESTORE])
}

/// Returns the chat up to which the restore has compared all with the custodians.
pub fn compared_until(kv: &dyn KvRead) -> KvResult<Option<ChatId>> {
    rows::get(kv, &[table::RESTORE_CURSOR])
}

/// Returns the deletion up to which the restore has repeated those of a chat.
pub fn repeated_until(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<DeletionCursor>> {
    rows::get(kv, &rows::key(table::RESTORE_CURSOR, &[&chat.0]))
}

/// Returns a page of the restore's report.
pub fn losses(kv: &dyn KvRead, after: Option<&ChatId>) -> KvResult<Vec<(ChatId, ChatLoss)>> {
    rows::scan(kv, &[table::LOSS], after.map(|id| &id.0[..]), CHATS_PER_PAGE, |key, value| {
        Ok((ChatId(rows::tail(key, 1)?), rows::decode(key, value)?))
    })
}

/// Returns the next deletion statements that the newest backup lacks, and advances `cursor`.
pub fn recent_deletions(kv: &dyn KvRead, cursor: &mut Vec<u8>) -> KvResult<Vec<Envelope>> {
    let first = read::meta(kv)?.backup.newest.map_or(0, |(_, index)| index + 1);
    let from =
        rows::key(table::RECENT_DELETION, &[&first.to_be_bytes()]).max([cursor, &[0][..]].concat());
    let mut statements = Vec::new();
    for (key, _) in kv.scan(&from, &[table::RECENT_DELETION + 1], DELETIONS_PER_PAGE, false)? {
        let row = rows::get::<DeletionRow>(kv, key.get(9..).unwrap_or_default())?;
        statements.extend(row.map(|row| row.statement));
        *cursor = key;
    }
    Ok(statements)
}
