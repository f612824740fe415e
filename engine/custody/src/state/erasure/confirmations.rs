//! Decides which deletions a custodian confirms to the members of their chat.
//!
//! A member's device signs a `rekey` for each deletion that enough custodians confirm. A statement
//! is kept only after its signer was checked, so the kept row is the evidence. That also holds if
//! the signer has been removed or revoked since: such a deletion is the one that needs a `rekey`.

use crate::state::erasure::pending_deletions::obstacle;
use crate::state::rows::KeptDeletionKey;
use crate::state::tables;
use quorate_authz::deletion::{DeletionScope, ERASURE_LIFE_MS, Mandate};
use quorate_authz::officers::ErasureScope;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, HomeId, WallMs};
use quorate_protocol::backup::DeletionCursor;

/// Whether this custodian has accepted the deletion, and it is neither pending nor cancelled.
pub fn confirms_deletion(
    kv: &dyn KvRead,
    (home, chat): (&HomeId, &ChatId),
    at: DeletionCursor,
    now_ms: WallMs,
) -> Result<bool, KvError> {
    let key = KeptDeletionKey::new(home, chat, at);
    let Some(kept) = tables::KEPT_DELETION.get(kv, key)? else { return Ok(false) };
    // The table also has the admins' cancellations.
    let Ok(mandate) = Mandate::read(&kept.statement) else { return Ok(false) };
    let d = mandate.deletion();
    for scope in [ErasureScope::Home(home.clone()), ErasureScope::Chat(*chat)] {
        // A cancelled statement may be dated ahead, and a home may have held one back.
        let cancelled = tables::CANCELLATION.get(kv, scope)?;
        if cancelled.is_some_and(|c| kept.log_size <= c.entry || d.at_ms <= c.time_ms) {
            return Ok(false);
        }
    }
    Ok(d.what != DeletionScope::Rekey
        && now_ms < d.at_ms.saturating_add(ERASURE_LIFE_MS)
        && obstacle(kv, &mandate, now_ms)?.is_none())
}
