//! Tracks when a majority last confirmed a group's leader, and whether this node keeps up.
//!
//! Raft keeps naming its last leader on a node that is cut off. So each append also says how long
//! ago a majority answered the leader, which exposes a leader that is in a minority, too.

use crate::TypeConfig;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use parking_lot::Mutex;
use quorate_core::types::NodeId;
use std::time::{Duration, Instant};

type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// How long a follower that had caught up may take to apply a committed entry.
const APPLY_DELAY_MAX: Duration = Duration::from_secs(10);
/// After a silence of this length, a follower has to catch up again.
const SILENCE_MAX: Duration = Duration::from_secs(5);

pub struct Contact {
    metrics: Metrics,
    state: Mutex<ContactState>,
}

#[derive(Default)]
struct ContactState {
    confirmed: Option<Instant>,
    cut_off: bool,
    catch_up: Option<CatchUp>,
}

/// A committed entry that a follower must have applied by a deadline.
///
/// Under load a follower is always some entries behind, so their number would say little.
#[derive(Clone, Copy)]
struct CatchUp {
    index: u64,
    deadline: Instant,
    /// When the last append arrived.
    heard: Instant,
}

impl CatchUp {
    fn after_append(before: Option<Self>, now: Instant, committed: u64, applied: u64) -> Self {
        match before.filter(|before| now < before.heard + SILENCE_MAX) {
            Some(before) if applied < before.index => Self { heard: now, ..before },
            Some(_) => Self { index: committed, deadline: now + APPLY_DELAY_MAX, heard: now },
            None => Self { index: committed, deadline: now, heard: now },
        }
    }

    fn is_overdue(self, now: Instant, applied: u64) -> bool {
        applied < self.index && now >= self.deadline
    }
}

impl Contact {
    pub fn new(metrics: Metrics) -> Self {
        Self { metrics, state: Mutex::default() }
    }

    /// Records that a majority confirmed the leader this long ago.
    pub fn confirm(&self, age: Duration) {
        let mut state = self.state.lock();
        state.confirmed = state.confirmed.max(Instant::now().checked_sub(age));
    }

    /// Returns the milliseconds since the last confirmation, or `None` if there was none.
    pub fn age_ms(&self) -> Option<u64> {
        if let Some(age) = self.age_as_leader() {
            self.confirm(age);
        }
        u64::try_from(self.state.lock().confirmed?.elapsed().as_millis()).ok()
    }

    fn age_as_leader(&self) -> Option<Duration> {
        let m = self.metrics.borrow_watched();
        m.current_leader.filter(|leader| *leader == m.id)?;
        if m.membership_config.membership().voter_ids().eq([m.id]) {
            return Some(Duration::ZERO);
        }
        m.last_quorum_acked.as_ref().map(|at| at.into_inner().elapsed())
    }

    /// Whether this node and `others` are a majority of the voters.
    pub fn is_majority_with(&self, others: &[NodeId]) -> bool {
        let m = self.metrics.borrow_watched();
        m.membership_config.membership().get_joint_config().iter().all(|voters| {
            let present = voters.iter().filter(|id| **id == m.id || others.contains(*id));
            present.count() > voters.len() / 2
        })
    }

    /// Waits until raft reports an entry after `index`, or has stopped.
    pub async fn wait_for_entry_after(&self, index: Option<u64>) {
        let mut metrics = self.metrics.clone();
        loop {
            let last = metrics.borrow_watched().last_log_index;
            if last > index || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Records the commit index that a leader's append has named.
    pub fn record_commit(&self, committed: u64) {
        let applied = self.applied();
        let catch_up = &mut self.state.lock().catch_up;
        *catch_up = Some(CatchUp::after_append(*catch_up, Instant::now(), committed, applied));
    }

    /// Whether this node lacks entries that were committed during its absence, or long ago.
    pub fn is_behind(&self) -> bool {
        let applied = self.applied();
        self.state.lock().catch_up.is_some_and(|due| due.is_overdue(Instant::now(), applied))
    }

    fn applied(&self) -> u64 {
        self.metrics.borrow_watched().last_applied.as_ref().map_or(0, |last| last.index())
    }

    pub fn is_cut_off(&self) -> bool {
        self.state.lock().cut_off
    }

    pub fn set_cut_off(&self, cut_off: bool) {
        self.state.lock().cut_off = cut_off;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_behind_after_an_absence_or_a_stall_but_not_under_load() {
        let (start, mut state) = (Instant::now(), None);
        for (second, committed, applied, is_behind, case) in [
            (0, 100, 7, true, "just started"),
            (1, 200, 99, true, "catching up"),
            (2, 300, 150, false, "caught up"),
            (6, 9_000, 300, false, "under load"),
            (10, 9_000, 300, false, "slow"),
            (14, 9_000, 300, false, "slow"),
            (16, 9_000, 300, true, "stalled"),
            (17, 9_000, 9_000, false, "recovered"),
            (30, 9_001, 9_000, true, "back from a partition"),
            (60, 9_001, 9_001, false, "missed nothing"),
        ] {
            let now = start + Duration::from_secs(second);
            let next = CatchUp::after_append(state, now, committed, applied);
            assert_eq!(next.is_overdue(now, applied), is_behind, "{case}");
            state = Some(next);
        }
    }
}
