//! Counts the 24 hours of a pending deletion, and remembers that an admin cancelled it.
//!
//! The count begins when this custodian stores the statement. Neither the statement's date nor the
//! home can shorten it.

use crate::state::rows::{PendingPeriod, PeriodKey};
use crate::state::standings::Standings;
use crate::state::{chains, memberships, tables};
use quorate_authz::deletion::pending::{Cancellation, PENDING_MS, is_shared, may_cancel};
use quorate_authz::deletion::{Mandate, MandateContext};
use quorate_authz::envelope::Envelope;
use quorate_authz::standing::MemberStanding;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{DeploymentId, HomeId, WallMs};
use quorate_protocol::erasure::KeptReason;

/// A home presents a statement for a year, if a freeze or a hold delays it.
pub(crate) const PERIOD_KEPT_MS: u64 = 365 * 24 * 60 * 60 * 1000;

/// Returns why a statement may not destroy anything, now or ever.
///
/// A statement that ends the epochs of a shared chat is pending even if it does not say so.
pub(crate) fn obstacle(
    kv: &dyn KvRead,
    mandate: &Mandate,
    now_ms: WallMs,
) -> Result<Option<KeptReason>, KvError> {
    let d = mandate.deletion();
    if !d.pending && !d.what.ends_epochs() {
        return Ok(None);
    }
    let key = PeriodKey { chat: d.chat, statement: mandate.id() };
    let Some(period) = tables::PENDING_PERIOD.get(kv, key)? else {
        let summary = chains::chat(kv, &d.chat)?;
        let departed_ms = tables::DEPARTED.get(kv, d.chat)?;
        let must_wait = d.pending || is_shared(summary.as_ref(), departed_ms, now_ms);
        return Ok(must_wait.then_some(KeptReason::Pending { until_ms: None }));
    };
    let until_ms = period.since_ms.saturating_add(PENDING_MS);
    Ok(match period.is_cancelled {
        true => Some(KeptReason::CancelledByAdmin),
        false => (now_ms < until_ms).then_some(KeptReason::Pending { until_ms: Some(until_ms) }),
    })
}

/// Stores a cancellation, and returns whether it is valid.
///
/// It may come after the 24 hours: the home decides whether it was in time, and this custodian may
/// have been unreachable since then.
pub(crate) fn cancel(
    kv: &mut dyn Kv,
    standings: &dyn Standings,
    (deployment, home, now_ms): (Option<&DeploymentId>, &HomeId, WallMs),
    statement: &Envelope,
) -> Result<bool, KvError> {
    let (Ok(c), Some(deployment)) = (Cancellation::read(statement), deployment) else {
        return Ok(false);
    };
    let key = PeriodKey { chat: c.chat, statement: c.cancels };
    let Some(period) = tables::PENDING_PERIOD.get(kv, key)? else { return Ok(false) };
    let mut device = standings.device(&*kv, &c.account, &c.device, c.at_ms)?;
    if device.live().is_none()
        && let Some(account) = chains::account(&*kv, &c.account)?
    {
        device = account.device_then(&c.device, c.at_ms);
    }
    let role = match standings.member(&*kv, &c.chat, &c.account)? {
        MemberStanding::Member { role, .. } => Some(role),
        _ => None,
    };
    let demoted_ms = memberships::demoted_ms(&*kv, (&c.account, &c.chat))?;
    let shown = MandateContext { deployment, home, device, now_ms };
    if c.verify(statement, &shown).is_err() || !may_cancel(role, demoted_ms, period.signed_ms) {
        return Ok(false);
    }
    // A statement does not age during a freeze, so its cancellation must outlast any fixed time.
    tables::PENDING_PERIOD_AGE.delete(kv, (period.since_ms + PERIOD_KEPT_MS, key))?;
    tables::PENDING_PERIOD
        .put(kv, key, &PendingPeriod { is_cancelled: true, ..period })
        .map(|()| true)
}
