//! Limits how long an auditor's copy of a log says who requested which chat.
//!
//! Only the disclosed fields of requests are erased, with their grants and deletion statements.
//! Entries, devices and memberships stay, because later releases are checked against them.

use super::{Files, LogFiles, log_file};
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::publish::{LogRange, WIDTH, check_bundle};
use quorate_log::{Entry, EntryKind, Hash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Metadata may be kept for 12 months.
pub const METADATA_MS_MAX: u64 = 365 * 24 * 3600 * 1000;
/// Fields are erased a day before that, so that a nightly job is never late.
pub const EXPIRY_MS: u64 = METADATA_MS_MAX - 24 * 3600 * 1000;

pub fn expiry_file(custodian: &CustodianId) -> String {
    log_file(custodian, "expired")
}

/// The auditor's record of the fields that were erased from the copy of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expiry {
    pub before_ms: WallMs,
    /// The number of entries that had been audited.
    pub size: u64,
    /// Entries that keep their fields because findings cite them.
    pub evidence: BTreeSet<u64>,
    /// The first bundle in which fields may still have to be erased.
    pub next_bundle: u64,
}

/// Whether an entry commits to a person who requested keys, or deleted something.
fn is_personal(entry: &Entry) -> bool {
    use EntryKind::{Deletion, DeletionCancelled, Erase, MandateRelease, Release};
    matches!(entry.kind(), Release | MandateRelease | Erase | Deletion | DeletionCancelled)
        && !entry.accounts.is_empty()
}

impl Expiry {
    /// Whether an entry is old enough, and had been audited.
    pub(crate) fn reaches(&self, entry: &Entry) -> bool {
        entry.index < self.size && entry.time_ms < self.before_ms
    }

    fn covers(&self, entry: &Entry) -> bool {
        is_personal(entry) && self.reaches(entry)
    }

    /// Returns the commitments of one bundle whose disclosed fields must be erased.
    ///
    /// Returns `None` if this bundle and all later ones are too young. `size` is that of the copy.
    pub fn commitments(
        &self,
        files: &dyn Files,
        (custodian, size): (&CustodianId, u64),
        bundle: u64,
    ) -> Option<BTreeSet<Hash>> {
        let range = LogRange { custodian, size, from: 0, previous_ms: 0 };
        if bundle >= self.size.div_ceil(WIDTH.into()) {
            return None;
        }
        let (entries, _) = check_bundle(&range, &LogFiles { files, custodian }, bundle);
        let entries = || entries.iter().map(|checked| &checked.entry);
        if entries().next().is_some() && !entries().any(|entry| self.reaches(entry)) {
            return None;
        }
        let due = entries().filter(|e| self.covers(e) && !self.evidence.contains(&e.index));
        let all = due.flat_map(|e| {
            [&e.accounts, &e.devices, &e.chats].into_iter().flatten().chain(&e.evidence)
        });
        Some(all.map(|commitment| commitment.0).collect())
    }
}

/// The state of the requests for keys in an auditor's copy of one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// Time of the oldest request that has yet to expire.
    pub oldest_ms: Option<WallMs>,
    /// Time of the newest request whose fields the auditor erased.
    pub expired_ms: Option<WallMs>,
}

impl Retention {
    /// Records the next entry, and returns whether the auditor erased its fields.
    pub(crate) fn record(&mut self, expiry: &Expiry, entry: &Entry, has_fields: bool) -> bool {
        let (covered, time_ms) = (expiry.covers(entry), Some(entry.time_ms));
        if covered && !has_fields {
            self.expired_ms = self.expired_ms.max(time_ms);
        } else if has_fields
            && is_personal(entry)
            && !(covered && expiry.evidence.contains(&entry.index))
        {
            self.oldest_ms = self.oldest_ms.or(time_ms);
        }
        covered && !has_fields
    }
}
