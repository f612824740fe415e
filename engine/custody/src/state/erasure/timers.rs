//! Timers by which a custodian erases ended chats, whether or not a home asks.
//!
//! ```text
//! chat:     ends ─▶ waits ─▶ is erased page by page, and takes no new share ─▶ no timer
//! account:  closes ─▶ waits until none of its chats has a timer ─▶ no timer: erased
//! ```
//!
//! Invariant: a chat that has ended and still has a share here has a timer. So a closed account
//! without a timer has no share left in any chat that ended with it.
//!
//! Without these timers, a hostile, broken or withdrawn home could keep the keys for ever. Once the
//! erasure has begun, the chat takes no new share, or a home could keep the timer busy with junk.
//! The attestation for a closed account names no chat, because anybody can ask for it, and a home
//! must not learn the account's chats at other homes.

use crate::state::rows::ErasureTimer;
use crate::state::{chains, tables, view};
use quorate_authz::budget::HOUR_MS;
use quorate_authz::chain::ChainId;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, WallMs};

/// Time for a statement that revives the chat to arrive, and for officers to decide a legal hold.
///
/// It is less than the four days after which an audit reports a share as overdue.
pub const ERASURE_TIMER_MS: u64 = 48 * HOUR_MS;
/// Timers that one call of [`due_erasure_timers`] reads.
const TIMERS_PER_PAGE: usize = 256;

/// Whether a chat has ended on the branch that is stored here. A fork may still revive it.
pub(crate) fn has_ended(kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
    match chains::chat(kv, chat)? {
        Some(summary) => tables::CLOSURES.is_orphaned(kv, &summary),
        None => Ok(false),
    }
}

/// Starts the timer of a chat that has just ended, or of an account that is being closed.
pub(crate) fn start_timer(kv: &mut dyn Kv, id: ChainId, now_ms: WallMs) -> Result<(), KvError> {
    let due_ms = now_ms.saturating_add(ERASURE_TIMER_MS);
    let timer = ErasureTimer { started_ms: now_ms, due_ms, last_key: None, next_chat: None };
    tables::ERASURE_TIMER.put(kv, id, &timer)
}

/// Whether a chat's timer has passed some of its keys, or all. It would miss a new share.
pub(crate) fn has_erasure_begun(kv: &dyn KvRead, chat: &ChatId) -> Result<bool, KvError> {
    Ok(has_ended(kv, chat)?
        && tables::ERASURE_TIMER
            .get(kv, ChainId::Chat(*chat))?
            .is_none_or(|t| t.last_key.is_some()))
}

/// Returns the due timers of the next page. While everything is frozen, none is due.
///
/// `cursor` starts as `None`, and is `None` again after the last page.
pub fn due_erasure_timers(
    kv: &dyn KvRead,
    now_ms: WallMs,
    cursor: &mut Option<ChainId>,
) -> Result<Vec<ChainId>, KvError> {
    let after = cursor.take();
    if view::is_all_frozen(kv)? {
        return Ok(Vec::new());
    }
    let page = tables::ERASURE_TIMER.all().resume(after).rows(kv, TIMERS_PER_PAGE)?;
    *cursor = page.get(TIMERS_PER_PAGE - 1).map(|(id, _)| *id);
    Ok(page.into_iter().filter(|(_, timer)| timer.due_ms <= now_ms).map(|(id, _)| id).collect())
}

/// Whether an account is closed, and all shares of the chats that ended with it are destroyed.
pub fn is_account_erased(kv: &dyn KvRead, account: &AccountId) -> Result<bool, KvError> {
    Ok(tables::CLOSURES.is_closed(kv, account)?
        && !tables::CLOSES.contains(kv, (0, *account))?
        && !tables::ERASURE_TIMER.contains(kv, ChainId::Account(*account))?)
}
