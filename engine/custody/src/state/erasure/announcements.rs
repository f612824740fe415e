//! Checks that the deletion or clearing of a guarded chat was announced.
//!
//! A custodian can get a statement long after the home has carried it out. So the statement passes
//! if it is allowed now, or was at its date.

use crate::state::accounts::account_history;
use crate::state::rows::KeptDeletionKey;
use crate::state::{chains, tables};
use quorate_authz::deletion::{Deletion, Mandate};
use quorate_authz::identity::{ANNOUNCEMENT_WAIT_MS, Intent};
use quorate_authz::membership::ChatSummary;
use quorate_core::types::WallMs;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_protocol::backup::DeletionCursor;

/// How many statements of a chat are searched for its admins at an earlier time.
const STATEMENTS_READ_MAX: usize = 64;

/// Whether a statement lacks its announcement. One that is kept here has passed this check.
pub(crate) fn is_unannounced(
    kv: &dyn KvRead,
    mandate: &Mandate,
    now_ms: WallMs,
) -> Result<bool, KvError> {
    let d = mandate.deletion();
    let at = DeletionCursor { at_ms: d.at_ms, hash: mandate.id() };
    Ok(d.what.ends_epochs()
        && !tables::KEPT_DELETION.contains(kv, KeptDeletionKey::new(&d.home, &d.chat, at))?
        && !was_allowed(kv, d, now_ms, now_ms)?
        && !was_allowed(kv, d, d.at_ms, now_ms)?)
}

/// Whether at `at_ms` the chat was not guarded, or the signer's announcement was ripe.
pub(super) fn was_allowed(
    kv: &dyn KvRead,
    d: &Deletion,
    at_ms: WallMs,
    now_ms: WallMs,
) -> Result<bool, KvError> {
    let Some(chat) = chains::chat(kv, &d.chat)? else { return Ok(true) };
    let intent = Intent::chat(&d.account, &d.chat);
    Ok(!tables::CLOSURES.is_guarded(kv, &chat, at_ms)?
        || had_second_admin(kv, &chat, at_ms)?
        || (!chains::is_new_admin(kv, (&d.chat, &d.account), at_ms)?
            && account_history(kv, &d.account)?
                .is_some_and(|account| account.was_ripe(&d.device, &intent, at_ms, now_ms))))
}

/// Whether only a change of its admins after `at_ms` has made the chat guarded.
fn had_second_admin(kv: &dyn KvRead, chat: &ChatSummary, at_ms: WallMs) -> Result<bool, KvError> {
    // A summary also counts the admins that have closed their accounts.
    if chat.admins_changed_ms <= Some(at_ms) || tables::SUCCESSION.contains(kv, chat.chat)? {
        return Ok(false);
    }
    let earlier = tables::CHAT_UNDO.under(chat.chat).reverse().values(kv, STATEMENTS_READ_MAX)?;
    let then = earlier.iter().map(|undo| undo.summary).find(|s| s.admins_changed_ms <= Some(at_ms));
    Ok(then.is_some_and(|then| {
        then.admins + u32::from(then.creator) >= 2
            && then.admins_changed_ms <= at_ms.checked_sub(ANNOUNCEMENT_WAIT_MS)
    }))
}
