//! Remembers the deletions for which a device has signed a `rekey`, so that it signs once for each.

use crate::exit::Failure;
use crate::small_file::{self, read_limited};
use quorate_authz::deletion::ERASURE_LIFE_MS;
use quorate_core::types::{StatementHash, WallMs};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

/// Keeps the file well below the limit for small files.
const DELETIONS_MAX: usize = 4_096;

/// A deletion's date and id.
pub(crate) type DatedDeletion = (WallMs, StatementHash);

/// The deletions that one device has finished at one home.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FinishedDeletions {
    /// The date of the newest one that was dropped. Every deletion up to it counts as finished,
    /// so that neither a full list nor a clock that is set back makes one new again.
    dropped_ms: WallMs,
    /// Oldest first.
    deletions: Vec<DatedDeletion>,
}

impl FinishedDeletions {
    /// Reads the list in `file`. A damaged file is an error: an empty list would sign again.
    pub(crate) fn load(file: &Path) -> Result<Self, Failure> {
        match read_limited(file) {
            Ok(json) => serde_json::from_slice(&json).map_err(Into::into),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(e) => Err(e),
        }
        .map_err(|e| Failure::file("read", file, &e))
    }

    /// Whether this device has not signed for the deletion yet.
    pub(crate) fn is_new(&self, deletion: &DatedDeletion) -> bool {
        deletion.0 > self.dropped_ms && !self.deletions.contains(deletion)
    }

    /// Adds deletions, and returns whether one of them was new.
    pub(crate) fn note(&mut self, deletions: &[DatedDeletion], now_ms: WallMs) -> bool {
        let known = self.deletions.len();
        for deletion in deletions {
            if self.is_new(deletion) {
                self.deletions.push(*deletion);
            }
        }
        let has_new = self.deletions.len() > known;
        self.deletions.sort_unstable();
        let is_over = |(at_ms, _): &DatedDeletion| at_ms.saturating_add(ERASURE_LIFE_MS) <= now_ms;
        let excess = self.deletions.len().saturating_sub(DELETIONS_MAX);
        let dropped = self.deletions.partition_point(is_over).max(excess);
        for (at_ms, _) in self.deletions.drain(..dropped) {
            self.dropped_ms = self.dropped_ms.max(at_ms);
        }
        has_new
    }

    /// Like [`Self::note`], for the list in `file`. Of several processes, only one finds it new.
    pub(crate) fn note_in(
        file: &Path,
        deletions: &[DatedDeletion],
        now_ms: WallMs,
    ) -> Result<bool, Failure> {
        // The file is replaced, so the lock is on its directory.
        let dir = file.parent().unwrap_or(file);
        let lock = File::open(dir).and_then(|dir| dir.lock().map(|()| dir));
        let _lock = lock.map_err(|e| Failure::file("lock", dir, &e))?;
        let mut list = Self::load(file)?;
        let has_new = list.note(deletions, now_ms);
        if has_new {
            small_file::save(file, &list)?;
        }
        Ok(has_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: WallMs = 1_800_000_000_000;

    fn deletion(n: u64) -> DatedDeletion {
        (NOW_MS + n, StatementHash([1; 32]))
    }

    #[test]
    fn a_deletion_is_new_once_also_for_a_later_process() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("finished.json");
        let note = |numbers: &[u64]| {
            let deletions = Vec::from_iter(numbers.iter().copied().map(deletion));
            FinishedDeletions::note_in(&file, &deletions, NOW_MS)
        };
        let answers = [&[1, 2][..], &[2], &[1, 3], &[3, 2], &[]].map(|each| note(each).unwrap());
        assert_eq!(answers, [true, false, true, false, false]);
        std::fs::write(&file, "{").unwrap();
        assert!(note(&[1]).is_err());
    }

    #[test]
    fn a_dropped_deletion_is_never_new_again() {
        let mut list = FinishedDeletions::default();
        let many = Vec::from_iter((0..=DELETIONS_MAX as u64).map(deletion));
        assert!(list.note(&many, NOW_MS));
        assert_eq!(list.deletions.len(), DELETIONS_MAX);
        assert!(!list.note(&many[..1], NOW_MS), "the list was full");
        assert!(list.note(&[deletion(ERASURE_LIFE_MS)], NOW_MS + 2 * ERASURE_LIFE_MS - 1));
        assert_eq!(list.deletions.len(), 1);
        assert!(!list.note(&many, NOW_MS), "the clock was set back");
    }
}
