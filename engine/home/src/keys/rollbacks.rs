//! Limits how often a node acts on the rollbacks that a custodian reports.
//!
//! After each one, the home sends all its erasures and recent deletions again. A hostile custodian
//! can report a new one in every feed, so the pause between two of them doubles.

use quorate_core::types::{Mono, WallMs};

const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 3_600_000;

/// The rollbacks of one custodian.
#[derive(Debug, Default)]
pub struct Rollbacks {
    admitted_ms: WallMs,
    paused_until: Mono,
    pause_ms: u64,
}

impl Rollbacks {
    /// Returns the time of the rollback to act on, or 0.
    ///
    /// A pause loses no rollback, because every feed repeats the latest one.
    pub fn admit(&mut self, now: Mono, reported_ms: WallMs) -> WallMs {
        if reported_ms != self.admitted_ms && now >= self.paused_until {
            self.pause_ms = (2 * self.pause_ms).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            (self.admitted_ms, self.paused_until) = (reported_ms, now + self.pause_ms);
        }
        self.admitted_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_rollback_in_every_feed_counts_about_once_an_hour_and_the_last_one_is_not_lost() {
        let (mut rollbacks, day_ms) = (Rollbacks::default(), 24 * PAUSE_MS_MAX);
        assert_eq!([0, 7].map(|reported_ms| rollbacks.admit(0, reported_ms)), [0, 7]);
        let admitted = (0..day_ms).step_by(500).map(|now| rollbacks.admit(now, now));
        assert_eq!(BTreeSet::from_iter(admitted).len(), 35);
        assert_ne!(rollbacks.admit(day_ms, 9), 9);
        assert_eq!(rollbacks.admit(day_ms + PAUSE_MS_MAX, 9), 9);
    }
}
