//! What the clients of a run experienced, in a few numbers.

use crate::checker::health::outages::outages;
use crate::checker::health::refusals::Answer;
use crate::history::History;
use serde::{Deserialize, Serialize};
use std::fmt;

const SLICES: usize = 24;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    ok: u64,
    conflicts: u64,
    refused: u64,
    unknown: u64,
    longest_pause_ms: u64,
    /// Successes in equal parts of the run.
    throughput: [u64; SLICES],
}

impl Summary {
    pub fn of(history: &History) -> Self {
        let longest = outages(history).iter().map(|o| o.to.time - o.from.time).max();
        let mut out =
            Self { longest_pause_ms: longest.unwrap_or(0) / 1_000_000, ..Self::default() };
        let slice = history.ops().last().map_or(0, |op| op.time) / SLICES as u64 + 1;
        for op in history.client_operations() {
            match Answer::of(&op) {
                Answer::Success => {
                    out.ok += 1;
                    out.throughput[(op.invoked.time / slice) as usize] += 1;
                }
                Answer::Conflict => out.conflicts += 1,
                Answer::Refusal(_) => out.refused += 1,
                Answer::Unknown => out.unknown += 1,
            }
        }
        out
    }

    /// Plots the throughput in one line of text.
    pub fn sparkline(&self) -> String {
        let bars = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
        let most = self.throughput.iter().copied().fold(1, u64::max);
        self.throughput.iter().map(|n| bars[n.saturating_mul(8).div_ceil(most) as usize]).collect()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ok, {} refused, {} unknown, ", self.ok, self.refused, self.unknown)?;
        if self.conflicts > 0 {
            write!(f, "{} conflicts between clients, ", self.conflicts)?;
        }
        write!(f, "longest pause {:.1} s", self.longest_pause_ms as f64 / 1000.0)
    }
}
