//! Deletion statements that a custodian keeps for a home's restore, until they expire.

use crate::state::erasure::ValidDeletion;
use crate::state::erasure::pending::accepted;
use crate::state::rows::{KeptDeletionKey, ShareRow};
use crate::state::view::{self, Held};
use crate::state::{chains, epochs, tables};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, HomeId, KeyEpoch, KeyId, WallMs};
use quorate_protocol::backup::{DELETIONS_PER_PAGE, DeletionCursor};

/// Beyond this many destroyed keys, an earlier one is assumed to exist.
const KEYS_READ_MAX: usize = 1024;

impl ValidDeletion {
    /// Whether the statement covers this share, once nothing delays it.
    pub(crate) fn may_destroy(
        &self,
        kv: &dyn KvRead,
        id: KeyId,
        row: &ShareRow,
    ) -> Result<bool, KvError> {
        Ok(row.home == self.mandate.deletion().home
            && self.mandate.decide_destruction(self.from_epoch, &row.chat, row.epoch).is_ok()
            && self.predates(kv, id, row)?.is_none())
    }

    /// Whether repeating it would delete history that its admin may not read.
    ///
    /// An honest home refuses such a statement. A restore cannot, because its members are outdated.
    pub(crate) fn exceeds_history(&self, kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
        let d = self.mandate.deletion();
        if d.what != DeletionScope::Clear {
            let names_earlier = d.epoch_numbers().any(|epoch| epoch < self.from_epoch);
            return Ok(d.what == DeletionScope::Anyone && names_earlier);
        }
        let Some(last) = self.from_epoch.checked_sub(1) else { return Ok(false) };
        let unreadable = KeyEpoch::Content(0)..=KeyEpoch::Content(last);
        let earlier = epochs::scan(kv, (&d.home, &d.chat), unreadable, KEYS_READ_MAX, true)?;
        for stored in &earlier {
            if let Held::Share(row) = view::share(kv, &stored.key)?
                && row.expires_ms.is_none_or(|at_ms| now_ms < at_ms)
                && accepted(kv, &stored.key, now_ms)?.is_none()
            {
                return Ok(true);
            }
        }
        Ok(earlier.len() == KEYS_READ_MAX)
    }
}

/// Returns the rights that the signer had when this custodian kept the statement.
///
/// They outlast an expiry, leaving and closing, but no revocation, removal or demotion. The rights
/// at the statement's date would not do, because a former member can choose that date.
pub(crate) fn kept_rights(
    kv: &dyn KvRead,
    mandate: &Mandate,
) -> Result<Option<(DeviceStanding, MemberStanding)>, KvError> {
    let d = mandate.deletion();
    let at = DeletionCursor { at_ms: d.at_ms, hash: mandate.id() };
    let key = KeptDeletionKey::new(&d.home, &d.chat, at);
    let Some(kept) = tables::KEPT_DELETION.get(kv, key)? else { return Ok(None) };
    let period = tables::MEMBERSHIP.get(kv, (d.account, d.chat))?;
    if period.is_none_or(|period| period.restricted_by >= Some(kept.log_size))
        || tables::FORK.contains(kv, d.chat)?
    {
        return Ok(None);
    }
    let public = chains::account(kv, &d.account)?.and_then(|state| state.unrevoked_key(&d.device));
    Ok(public.map(|key| DeviceStanding::Live { public: key.0 }).zip(kept.rights))
}

/// Like [`kept_deletions`], but only up to the home's last takeover. `None` if it had none.
///
/// A statement releases keys, so a node's key alone must not get any that a restore does not need.
pub fn deletions_before_takeover(
    kv: &dyn KvRead,
    home: &HomeId,
    chat: &ChatId,
    after: DeletionCursor,
) -> Result<Option<Vec<Envelope>>, KvError> {
    let Some(taken_ms) = tables::TAKEOVER_TIME.get(kv, home)? else { return Ok(None) };
    let last_ms = taken_ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
    let mut page = kept_deletions(kv, home, chat, after)?;
    page.retain(|kept| DeletionCursor::of(kept).is_some_and(|(_, at)| at.at_ms <= last_ms));
    Ok(Some(page))
}

/// Returns the next page of a chat's statements.
pub fn kept_deletions(
    kv: &dyn KvRead,
    home: &HomeId,
    chat: &ChatId,
    after: DeletionCursor,
) -> Result<Vec<Envelope>, KvError> {
    let end = DeletionCursor { at_ms: WallMs::MAX, ..after };
    let [after, end] = [after, end].map(|at| KeptDeletionKey::new(home, chat, at));
    let page = tables::KEPT_DELETION.all().after(after).through(end);
    Ok(page.values(kv, DELETIONS_PER_PAGE)?.into_iter().map(|kept| kept.statement).collect())
}

/// Returns whether a kept statement, or the record of a pending one, has expired.
pub fn kept_deletions_are_due(kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
    Ok(tables::KEPT_DELETION_AGE.all().before(now_ms).any(kv)?
        || tables::PENDING_PERIOD_AGE.all().before(now_ms).any(kv)?)
}
