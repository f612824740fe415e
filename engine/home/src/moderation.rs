//! Queries on blocks, bans and takedowns. Only the home enforces them.

use crate::rows::{KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, WallMs};
use serde::{Deserialize, Serialize};

/// Why, when and by whom a chat was taken down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakedownRow {
    /// The chat's members see this text.
    pub reason: String,
    /// The operator's name. Only operators see it.
    pub by: String,
    pub at_ms: WallMs,
}

/// Whether an admin of the chat has banned the account.
pub fn is_banned(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<bool> {
    table::BAN.contains(kv, (chat, account))
}

/// Returns the chat's takedown, unless there is none or it was lifted.
pub fn takedown(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<TakedownRow>> {
    table::TAKEDOWN.get(kv, chat)
}
