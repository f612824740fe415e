//! Reads a log's entries: in order for the replay, and by index for the checks that cite one.

use crate::finding::{Code, Findings};
use crate::input::expiry::Expiry;
use crate::input::{FieldsByEntry, LogFiles};
use crate::parallel::map_in_order;
use crate::replay::{Replay, Verified, is_drill_release};
use crate::saved::{Position, ReleaseRecord, SavedLog};
use quorate_core::types::CustodianId;
use quorate_log::publish::{CheckedEntry, Fault, LocatedFault, LogRange, WIDTH, check_bundle};
use quorate_log::{Hash, KeyOutcome, inclusion_proof, verify_inclusion};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// Faults that are reported for one log. With more, it is effectively a different log.
const FAULTS_MAX: usize = 1_000;

/// What is wrong with the files of one log.
#[derive(Default)]
pub(crate) struct Faults {
    pub(crate) found: Findings,
    /// Files that are missing or unreadable. They accuse nobody.
    pub(crate) errors: Vec<String>,
    /// Whether other copies of the files could be without one of these faults.
    pub(crate) is_damaged: bool,
    count: usize,
}

impl Faults {
    /// A wrong time or number is part of the log for good, so it becomes a finding of `replay`.
    pub(crate) fn record(
        &mut self,
        custodian: &CustodianId,
        faults: impl IntoIterator<Item = LocatedFault>,
        mut replay: Option<&mut Replay>,
    ) {
        for LocatedFault { entries, fault } in faults {
            let is_lasting = matches!(fault, Fault::Index(_) | Fault::Backdated { .. });
            self.is_damaged |= !is_lasting;
            self.count += 1;
            let what = format!("entries {} to {}: {fault}", entries.start, entries.end.max(1) - 1);
            let (code, found) = match (fault, replay.as_deref_mut()) {
                _ if self.count > FAULTS_MAX => continue,
                (Fault::Missing { .. }, _) => {
                    self.errors.push(what);
                    continue;
                }
                (_, Some(replay)) if is_lasting => (Code::LogBackdated, &mut replay.found),
                _ => (Code::LogBroken, &mut self.found),
            };
            found.add_citing(code, custodian.as_str(), entries.start, &what, what.clone());
        }
    }
}

/// One bundle after the checks that need no other one.
struct VerifiedBundle {
    /// Each entry, its fields, and whether it has any.
    entries: Vec<(CheckedEntry, Verified, bool)>,
    faults: Vec<LocatedFault>,
    /// Why the file of its fields is unusable.
    error: Option<String>,
}

pub(crate) struct EntryReader<'a> {
    pub(crate) files: LogFiles<'a>,
    pub(crate) size: u64,
    pub(crate) expiry: &'a Expiry,
    pub(crate) threads: usize,
}

impl EntryReader<'_> {
    fn range(&self, from: u64) -> LogRange<'_> {
        LogRange { custodian: self.files.custodian, size: self.size, from, previous_ms: 0 }
    }

    fn verify(&self, from: u64, bundle: u64) -> VerifiedBundle {
        let (entries, faults) = check_bundle(&self.range(from), &self.files, bundle);
        let fields = self.files.fields(bundle);
        let verify = |checked: CheckedEntry| {
            let own = fields.as_ref().ok().and_then(|all| all.get(&checked.index));
            let own = own.map_or(&[][..], Vec::as_slice);
            let verified = Verified::new(&checked.entry, own);
            (checked, verified, !own.is_empty())
        };
        let entries = entries.into_iter().map(verify).collect();
        VerifiedBundle { entries, faults, error: fields.err() }
    }

    /// Replays the entries from `from` on. Returns whether it reached the end.
    ///
    /// The replay stops at the first gap, because later entries may depend on the missing ones.
    pub(crate) fn replay(&self, from: u64, saved: &mut SavedLog, faults: &mut Faults) -> bool {
        let SavedLog { position, replay, .. } = saved;
        self.advance_retention(position);
        let (custodian, mut next, mut previous_ms) = (self.files.custodian, from, replay.time_ms);
        let mut earlier = (u64::MAX, FieldsByEntry::new());
        let mut fields_of = |index: u64| {
            let bundle = index / u64::from(WIDTH);
            if earlier.0 != bundle {
                earlier = (bundle, self.files.fields(bundle).unwrap_or_default());
            }
            earlier.1.get(&index).cloned().unwrap_or_default()
        };
        let take = |bundle: VerifiedBundle| {
            faults.record(custodian, bundle.faults, Some(replay));
            for (checked, verified, has_fields) in bundle.entries {
                faults.record(custodian, checked.check_time(&mut previous_ms), Some(replay));
                if checked.index == next && bundle.error.is_none() {
                    let is_expired = position.record(self.expiry, &checked, has_fields);
                    replay.recall(&checked.entry, &mut fields_of);
                    replay.apply(&checked.entry, verified, is_expired);
                    next += 1;
                }
            }
            faults.errors.extend(bundle.error.filter(|_| faults.errors.is_empty()));
            ControlFlow::Continue(())
        };
        let bundles = self.range(from).bundles().filter(|_| from < self.size);
        map_in_order(bundles, self.threads, |bundle| self.verify(from, bundle), take);
        self.date_rollbacks(replay);
        next == self.size
    }

    /// Finds the oldest request again, because fields may have expired since the last audit.
    fn advance_retention(&self, position: &mut Position) {
        if position.retention.oldest_ms.take().is_none() {
            return;
        }
        let (range, end) = (self.range(position.oldest_request), position.size);
        for bundle in range.bundles() {
            let fields = self.files.fields(bundle).unwrap_or_default();
            for checked in check_bundle(&range, &self.files, bundle).0 {
                let is_found = position.retention.oldest_ms.is_some();
                if checked.index >= end || (is_found && !self.expiry.reaches(&checked.entry)) {
                    return;
                }
                let has_fields = fields.get(&checked.index).is_some_and(|own| !own.is_empty());
                position.record(self.expiry, &checked, has_fields);
            }
        }
    }

    fn date_rollbacks(&self, replay: &mut Replay) {
        let undated = replay.governance.rollbacks.iter_mut().filter(|r| r.kept_ms.is_none());
        for rollback in undated.filter(|r| (replay.from + 1..=r.entry).contains(&r.kept)) {
            let range = self.range(rollback.kept - 1);
            let (entries, _) = check_bundle(&range, &self.files, range.bundles().start);
            rollback.kept_ms = entries.first().map(|checked| checked.entry.time_ms);
        }
    }
}

/// Reads releases from a log that was replayed up to its checkpoint.
#[derive(Clone, Copy)]
pub(crate) struct Releases<'a> {
    pub(crate) files: LogFiles<'a>,
    /// From the first available entry to the checkpoint.
    pub(crate) read: (u64, u64),
    pub(crate) root: Hash,
    /// An earlier audit verified the entries before this one. Their files may have changed since.
    pub(crate) continued_at: u64,
}

impl Releases<'_> {
    /// Returns the releases among `wanted`, by entry. Fails if a file is damaged.
    pub(crate) fn among(&self, wanted: Range<u64>) -> Result<BTreeMap<u64, ReleaseRecord>, String> {
        let (custodian, (first, size)) = (self.files.custodian, self.read);
        let range = LogRange { custodian, size, from: wanted.start.max(first), previous_ms: 0 };
        let mut out = BTreeMap::new();
        for bundle in range.bundles().take_while(|n| n * u64::from(WIDTH) < wanted.end) {
            let (entries, faults) = check_bundle(&range, &self.files, bundle);
            let is_damage = |f: &LocatedFault| {
                f.entries.start < self.continued_at && !matches!(f.fault, Fault::Index(_))
            };
            let is_old = |checked: &&CheckedEntry| checked.index < self.continued_at;
            // The path of one entry depends on every hash of its tile.
            let is_included = |checked: &CheckedEntry| {
                inclusion_proof(&self.files.hashes(size), checked.index, size).is_ok_and(|path| {
                    verify_inclusion(&checked.leaf, checked.index, size, &path, &self.root).is_ok()
                })
            };
            if faults.iter().any(is_damage)
                || !entries.first().filter(is_old).is_none_or(is_included)
            {
                return Err(format!(
                    "bundle {bundle} of the copy of {custodian} is damaged; `quorate audit run --from-start` fetches it again"
                ));
            }
            for CheckedEntry { index, entry, leaf } in entries {
                let Some(release) = entry.event.release().filter(|_| index < wanted.end) else {
                    continue;
                };
                let record = ReleaseRecord {
                    leaf,
                    request: release.request,
                    time_ms: entry.time_ms,
                    released: entry.keys.iter().any(|line| line.outcome == KeyOutcome::Released),
                    is_drill: is_drill_release(&entry),
                    home: entry.home.clone(),
                };
                out.insert(index, record);
            }
        }
        Ok(out)
    }
}
