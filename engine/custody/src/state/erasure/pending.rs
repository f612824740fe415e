//! Erasures that were accepted and are not carried out yet, and their cancellation by officers.
//!
//! A cancellation is one row, however many keys it concerns. Readers compare it with each key's row.

use super::holds::hold;
use crate::state::erasure::budget::erasure_budgets;
use crate::state::erasure::frozen_periods;
use crate::state::rows::{AcceptedErasure, PendingRow, TombstoneCause};
use crate::state::tables;
use quorate_authz::deletion::ERASURE_LIFE_MS;
use quorate_authz::officers::ErasureScope;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{KeyId, WallMs};
use quorate_log::Log;
use quorate_protocol::api::erasures::{ErasureState, ErasuresView, PendingErasure};
use quorate_protocol::erasure::RENEW_MS;

/// Limit for a page of erasures.
const PAGE_MAX: usize = 4096;
/// Scheduled erasures that the status looks at.
pub const SCHEDULED_READ_MAX: usize = 4096;

impl AcceptedErasure {
    pub(crate) fn load(kv: &dyn KvRead, id: &KeyId) -> Result<Option<Self>, KvError> {
        tables::ACCEPTED_ERASURE.get(kv, id)
    }

    /// Whether the home has not asked for as long as a statement is valid.
    ///
    /// Otherwise a hostile home could save statements by asking once while the budget is used up.
    pub(crate) fn has_lapsed(&self, kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
        let silent_ms = frozen_periods::unfrozen_ms(kv, &self.chat, (self.asked_ms, now_ms))?;
        Ok(silent_ms >= ERASURE_LIFE_MS + RENEW_MS)
    }

    pub(crate) fn needs_renewal(&self, now_ms: WallMs) -> bool {
        self.asked_ms.saturating_add(RENEW_MS) <= now_ms
    }

    /// Returns when officers last cancelled it, if they did.
    pub(crate) fn cancelled_ms(&self, kv: &dyn KvRead) -> Result<Option<WallMs>, KvError> {
        let mut latest_ms = None;
        for scope in [ErasureScope::Home(self.home.clone()), ErasureScope::Chat(self.chat)] {
            let found = tables::CANCELLATION.get(kv, scope)?;
            latest_ms = latest_ms.max(found.filter(|c| self.entry < c.entry).map(|c| c.time_ms));
        }
        Ok(latest_ms)
    }
}

/// Returns the erasure of a key that was accepted, unless it was cancelled or has lapsed.
pub(crate) fn accepted(
    kv: &dyn KvRead,
    id: &KeyId,
    now_ms: WallMs,
) -> Result<Option<AcceptedErasure>, KvError> {
    let Some(row) = AcceptedErasure::load(kv, id)? else { return Ok(None) };
    let is_over = row.cancelled_ms(kv)?.is_some() || row.has_lapsed(kv, now_ms)?;
    Ok((!is_over).then_some(row))
}

fn is_cancelled(kv: &dyn KvRead, id: &KeyId) -> Result<bool, KvError> {
    let Some(accepted) = AcceptedErasure::load(kv, id)? else { return Ok(false) };
    Ok(accepted.cancelled_ms(kv)?.is_some())
}

/// Returns the destruction that this custodian will carry out by itself. An expiry is never cancelled.
pub(crate) fn pending(kv: &dyn KvRead, id: &KeyId) -> Result<Option<PendingRow>, KvError> {
    match tables::PENDING.get(kv, id)? {
        Some(row) if row.cause == TombstoneCause::Erased && is_cancelled(kv, id)? => Ok(None),
        row => Ok(row),
    }
}

/// Counts the shares that wait for a successor, up to 4,096.
pub fn delayed_erasures(kv: &dyn KvRead, now_ms: WallMs) -> Result<usize, KvError> {
    let waits = |key: &KeyId| {
        let row = pending(kv, key)?;
        Ok(usize::from(row.is_some_and(|row| now_ms < row.due_ms)))
    };
    scheduled_erasures(kv)?.iter().map(waits).sum()
}

/// Returns the first keys whose destruction is scheduled, including cancelled ones.
pub fn scheduled_erasures(kv: &dyn KvRead) -> Result<Vec<KeyId>, KvError> {
    tables::PENDING.all().keys(kv, SCHEDULED_READ_MAX)
}

/// Returns the page after `after` of the pending and the cancelled erasures.
pub fn pending_erasures(
    kv: &dyn KvRead,
    after: Option<KeyId>,
    now_ms: WallMs,
) -> Result<ErasuresView, KvError> {
    let found = tables::ACCEPTED_ERASURE.all().resume(after).rows(kv, PAGE_MAX)?;
    let (mut erasures, next) = (Vec::new(), found.get(PAGE_MAX - 1).map(|(last, _)| *last));
    for (key, accepted) in found {
        let due_ms = pending(kv, &key)?.map(|row| row.due_ms);
        let state = if accepted.cancelled_ms(kv)?.is_some() {
            ErasureState::Cancelled
        } else if due_ms.is_none() && accepted.has_lapsed(kv, now_ms)? {
            continue;
        } else if due_ms.is_none() {
            ErasureState::OverBudget
        } else if hold(kv, &accepted.chat, now_ms)?.is_some() {
            ErasureState::Held
        } else {
            ErasureState::Scheduled
        };
        let AcceptedErasure { home, chat, epoch, entry, since_ms, statement, .. } = accepted;
        let erasure =
            PendingErasure { key, home, chat, epoch, entry, since_ms, statement, state, due_ms };
        erasures.push(erasure);
    }

    let budgets = erasure_budgets(kv, now_ms)?;
    Ok(ErasuresView { position: Log::load(kv)?.size(), budgets, erasures, next })
}
