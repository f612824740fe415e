//! Tracks when a majority last confirmed a group's leader.
//!
//! Raft keeps naming its last leader on a node that is cut off. So each append also says how long
//! ago a majority answered the leader, which exposes a leader that is in a minority, too.

use crate::TypeConfig;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use parking_lot::Mutex;
use std::time::{Duration, Instant};

pub(crate) type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

pub struct Contact {
    metrics: Metrics,
    state: Mutex<ContactState>,
}

#[derive(Default)]
struct ContactState {
    confirmed: Option<Instant>,
    cut_off: bool,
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

    pub fn is_cut_off(&self) -> bool {
        self.state.lock().cut_off
    }

    pub fn set_cut_off(&self, cut_off: bool) {
        self.state.lock().cut_off = cut_off;
    }
}
