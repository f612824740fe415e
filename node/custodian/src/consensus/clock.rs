//! Checks the leader's clock against the other nodes before it timestamps commands.
//!
//! Budgets and expiries use the entry time, which never decreases. A leader that is an hour ahead
//! would age everything irreversibly.

use crate::consensus::internal::{NodeReply, NodeRequest};
use crate::custodian::Custodian;
use crate::metrics::CLOCK_OFF;
use crate::task_state::ClockState;
use std::time::{Duration, Instant};

/// A leader that is further from its peers' median proposes nothing but freezes.
pub const CLOCK_OFF_MS_MAX: u64 = 5_000;
const EVERY: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The minimum interval between leadership transfers because of a bad clock.
const HAND_OVER_EVERY: Duration = Duration::from_secs(30);

impl ClockState {
    /// Returns whether the clock is too far off to use.
    pub fn out(&self) -> bool {
        self.off_ms > CLOCK_OFF_MS_MAX
    }
}

/// Returns the distance of 0 from the median, which is a range for an even count.
fn off(offsets: &mut [i64]) -> u64 {
    if offsets.is_empty() {
        return 0;
    }
    offsets.sort_unstable();
    let n = offsets.len();
    let (low, high) = (offsets[(n - 1) / 2], offsets[n / 2]);
    if low <= 0 && high >= 0 {
        return 0;
    }
    low.unsigned_abs().min(high.unsigned_abs())
}

impl Custodian {
    /// Returns the comparison made in `term`. An older one must not admit even a first command.
    pub(crate) fn clock_known(&self, term: u64) -> Option<ClockState> {
        let (compared_in, state) = *self.0.clock_state.read();
        (compared_in == term).then_some(state)
    }

    pub(crate) fn clock_state(&self) -> ClockState {
        self.0.clock_state.read().1
    }

    pub(crate) async fn compare_clocks(&self) -> ClockState {
        let term = self.0.consensus.lead().term;
        let others = self.other_nodes();
        let alone = others.is_empty();
        let reply = futures::future::join_all(others.into_iter().map(|n| self.offset_of(n))).await;
        let mut offsets: Vec<i64> = reply.into_iter().flatten().collect();
        let state = ClockState { off_ms: off(&mut offsets), peers: offsets.len(), alone };
        self.0.metrics.set(CLOCK_OFF, state.off_ms as f64 / 1e3);
        *self.0.clock_state.write() = (term, state);
        state
    }

    async fn offset_of(&self, node: u64) -> Option<i64> {
        let began = Instant::now();
        let before = self.now();
        let Ok(NodeReply::Clock { now_ms }) =
            self.ask_node(node, &NodeRequest::Clock, WAIT_MAX).await
        else {
            return None;
        };
        let half = u64::try_from(began.elapsed().as_millis() / 2).unwrap_or(0);
        let own = i64::try_from(before.saturating_add(half)).ok()?;
        Some(i64::try_from(now_ms).ok()?.saturating_sub(own))
    }
}

pub(crate) async fn run(custodian: Custodian) {
    let mut warned_alone = false;
    let mut handed_over: Option<Instant> = None;
    loop {
        if custodian.0.consensus.lead().is_leader {
            let state = custodian.compare_clocks().await;
            if state.alone && !warned_alone {
                warned_alone = true;
                tracing::warn!("a single-node cluster cannot check its clock");
            }
            if state.out() && handed_over.is_none_or(|at| at.elapsed() > HAND_OVER_EVERY) {
                handed_over = Some(Instant::now());
                tracing::error!(
                    off_ms = state.off_ms,
                    "the clock is off its peers' median, so only freezes are accepted; correct it"
                );
                custodian.0.consensus.hand_over().await;
            }
        }
        tokio::time::sleep(EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::off;

    #[test]
    fn the_median_decides_and_the_middle_is_a_range() {
        assert_eq!(off(&mut []), 0);
        assert_eq!(off(&mut [-7_000]), 7_000);
        assert_eq!(off(&mut [9_000, 1]), 1);
        assert_eq!(off(&mut [9_000, -1]), 0, "between its peers");
        assert_eq!(off(&mut [9_000, 8_000]), 8_000);
        assert_eq!(off(&mut [9_000, 10, 20]), 20);
        assert_eq!(off(&mut [-6_000, -9_000, 7_000]), 6_000);
    }
}
