//! Backups and restores of a shard.
//!
//! ```text
//!  backup:   Begun ──▶ rows are read as parts ──▶ Completed: retired keys become erasable
//!  restore:  Begin ──▶ Part* ──▶ steps from comparing each chat with the custodians ──▶ Finish
//! ```

pub mod compare;
pub mod parts;

use crate::rows::{self, KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::backup::{CHATS_PER_PAGE, ChatLoss};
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

/// Returns a page of the restore's report.
pub fn losses(kv: &dyn KvRead, after: Option<&ChatId>) -> KvResult<Vec<(ChatId, ChatLoss)>> {
    rows::scan(kv, &[table::LOSS], after.map(|id| &id.0[..]), CHATS_PER_PAGE, |key, value| {
        Ok((ChatId(rows::tail(key, 1)?), rows::decode(key, value)?))
    })
}
