//! The result of the last comparison of this node's clock with the others.

/// A leader that is further from its peers' median proposes nothing but freezes.
pub const CLOCK_OFF_MS_MAX: u64 = 5_000;

/// The result of a clock comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockState {
    /// The distance from the median of the peers' clocks.
    pub off_ms: u64,
    /// How many peers answered.
    pub peers: usize,
    /// A single-node cluster cannot check its clock.
    pub alone: bool,
}

impl ClockState {
    /// Returns whether the clock is too far off to use.
    pub fn out(&self) -> bool {
        self.off_ms > CLOCK_OFF_MS_MAX
    }
}
