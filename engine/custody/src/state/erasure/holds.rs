//! Queries about legal holds.

use crate::state::tables;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::limits::HOLDS_MAX;

/// Returns when the legal hold on `chat` ends, if one is in force.
pub(crate) fn hold(
    kv: &dyn KvRead,
    chat: &ChatId,
    now_ms: WallMs,
) -> Result<Option<WallMs>, KvError> {
    Ok(tables::HOLD.get(kv, chat)?.map(|row| row.until_ms).filter(|until_ms| now_ms < *until_ms))
}

/// Returns the legal holds in force, with their ends, up to [`HOLDS_MAX`].
pub fn holds(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<(ChatId, WallMs)>, KvError> {
    let (mut rows, mut found) = (tables::HOLD.all(), Vec::new());
    // The row of a hold that has lapsed stays, in case the time is set back.
    while found.len() < HOLDS_MAX
        && let page = rows.next_page(kv, HOLDS_MAX)?
        && !page.is_empty()
    {
        let ends = page.into_iter().map(|(chat, row)| (chat, row.until_ms));
        found.extend(ends.filter(|(_, end_ms)| now_ms < *end_ms));
    }
    found.truncate(HOLDS_MAX);
    Ok(found)
}
