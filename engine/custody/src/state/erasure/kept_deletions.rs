//! Deletion statements that a custodian keeps for a home's restore, until they expire.

use crate::state::epochs;
use crate::state::erasure::ValidDeletion;
use crate::state::erasure::pending::accepted;
use crate::state::rows::{self, KEPT_DELETION, KEPT_DELETION_AGE};
use crate::state::view::{self, Held};
use quorate_authz::deletion::DeletionScope;
use quorate_authz::envelope::Envelope;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, HomeId, KeyEpoch, WallMs};
use quorate_protocol::backup::{DELETIONS_PER_PAGE, DeletionCursor};

/// Beyond this many destroyed keys, an earlier one is assumed to exist.
const KEYS_READ_MAX: usize = 1024;

impl ValidDeletion {
    /// Whether repeating it would delete history that its admin may not read.
    ///
    /// An honest home refuses such a statement. A restore cannot, because its members are outdated.
    pub(crate) fn exceeds_history(&self, kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
        let d = self.mandate.deletion();
        if d.what != DeletionScope::Clear {
            let names_earlier = d.epochs.iter().any(|epoch| *epoch < self.from_epoch);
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

pub(crate) fn kept_deletion_key(home: &HomeId, chat: &ChatId, at: DeletionCursor) -> Vec<u8> {
    let home = home.as_str().as_bytes();
    rows::keyed(KEPT_DELETION, &[home, &[0], &chat.0, &at.at_ms.to_be_bytes(), &at.hash.0])
}

/// Returns the next page of a chat's statements.
pub fn kept_deletions(
    kv: &dyn KvRead,
    home: &HomeId,
    chat: &ChatId,
    after: DeletionCursor,
) -> Result<Vec<Envelope>, KvError> {
    let end = DeletionCursor { at_ms: WallMs::MAX, ..after };
    let [from, to] = [after, end].map(|at| [kept_deletion_key(home, chat, at), vec![0]].concat());
    let found = kv.scan(&from, &to, DELETIONS_PER_PAGE, false)?;
    found.iter().map(|(_, value)| rows::decode(value)).collect()
}

/// Returns whether a kept statement has expired.
pub fn kept_deletions_are_due(kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
    let end = rows::keyed(KEPT_DELETION_AGE, &[&now_ms.to_be_bytes()]);
    Ok(!kv.scan(&[KEPT_DELETION_AGE], &end, 1, false)?.is_empty())
}
