//! Queries about legal holds.

use crate::state::tables;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, WallMs};

/// Limit for the holds that `status` reads.
const LISTED_MAX: usize = 4096;

/// Returns when the legal hold on `chat` ends, if one is in force.
pub(crate) fn hold(
    kv: &dyn KvRead,
    chat: &ChatId,
    now_ms: WallMs,
) -> Result<Option<WallMs>, KvError> {
    Ok(tables::HOLD.get(kv, chat)?.map(|row| row.until_ms).filter(|until_ms| now_ms < *until_ms))
}

/// Returns the legal holds in force, with their ends.
pub fn holds(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<(ChatId, WallMs)>, KvError> {
    let all = tables::HOLD.all().rows(kv, LISTED_MAX)?.into_iter();
    Ok(all.map(|(chat, row)| (chat, row.until_ms)).filter(|(_, end_ms)| now_ms < *end_ms).collect())
}
