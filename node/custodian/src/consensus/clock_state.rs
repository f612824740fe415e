//! The result of the last comparison of this node's clock with the others.

use parking_lot::Mutex;
use quorate_core::types::HomeId;
use quorate_custody::ConfirmedTime;
use quorate_net::clock::Reading;
use quorate_net::workers::Signal;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// A leader that is further from its peers' median proposes nothing but freezes.
pub const CLOCK_OFF_MS_MAX: u64 = 5_000;

/// The result of a clock comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockState {
    /// The distance from the median of the peers' clocks.
    pub off_ms: u64,
    /// How many peers answered.
    pub peers: usize,
}

impl ClockState {
    /// Returns whether the clock is too far off to use.
    pub fn out(&self) -> bool {
        self.off_ms > CLOCK_OFF_MS_MAX
    }
}

/// What this node knows about the clocks of other companies.
#[derive(Default)]
pub(crate) struct OtherClocks {
    /// The result of the last comparison, and this custodian's clock at that moment.
    pub last: watch::Sender<Option<(ConfirmedTime, Reading)>>,
    /// Asks for another comparison.
    pub wanted: Signal,
    /// The system clock that each approved home has last reported.
    pub homes: Mutex<BTreeMap<HomeId, Reading>>,
}
