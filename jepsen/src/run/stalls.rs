//! Detects stalls of the harness itself. On an overloaded machine, elections happen without faults.

use crate::machine::Ticker;
use serde::Serialize;
use std::time::{Duration, Instant};

const EVERY: Duration = Duration::from_millis(20);
/// A wake-up that is this late counts as a stall.
const LATE: Duration = Duration::from_millis(250);
const KEPT_MAX: usize = 200;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Stalls {
    /// End time and duration of the first [`KEPT_MAX`] stalls, in milliseconds.
    pub stalls: Vec<(u64, u64)>,
    pub count: u64,
    pub longest_ms: u64,
}

/// Starts measuring. Recorded times are relative to `start`.
pub fn watch(start: Instant) -> Ticker<Stalls> {
    let mut last = Instant::now();
    Ticker::start(EVERY, move |seen: &mut Stalls| {
        let late = last.elapsed().saturating_sub(EVERY);
        last = Instant::now();
        if late >= LATE {
            let ms = late.as_millis() as u64;
            seen.count += 1;
            seen.longest_ms = seen.longest_ms.max(ms);
            if seen.stalls.len() < KEPT_MAX {
                seen.stalls.push((start.elapsed().as_millis() as u64, ms));
            }
        }
    })
}
