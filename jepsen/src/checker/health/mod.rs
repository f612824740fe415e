//! Checkers for availability, and for how nodes handle errors.

pub(crate) mod fsync_discipline;
pub(crate) mod liveness;
pub(crate) mod node_logs;
pub(crate) mod outages;
pub(crate) mod refusals;
pub(crate) mod responses;
pub(crate) mod stats;

use super::TestRecord;
use serde::Deserialize;

/// A stall of this length shows an overloaded machine, and may cause elections.
const STALL_MS: u64 = 1_000;

/// Returns the intervals in which the harness stalled, in nanoseconds since the start.
pub(super) fn stalls(test: &TestRecord) -> Vec<(u64, u64)> {
    let text = std::fs::read(test.dir.join("seen.json")).unwrap_or_default();
    let seen: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    let stalls = Vec::<(u64, u64)>::deserialize(&seen["stalls"]["stalls"]).unwrap_or_default();
    let long = stalls.into_iter().filter(|(_, ms)| *ms >= STALL_MS);
    long.map(|(at, ms)| (at.saturating_sub(ms) * 1_000_000, at * 1_000_000)).collect()
}
