//! The clocks of a home node.

use parking_lot::Mutex;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::WallMs;
use quorate_net::clock::NodeClock;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A system clock that is further from the custodians' median is wrong.
pub const CLOCK_OFF_MS_MAX: u64 = 60_000;
/// How long a request waits for the first comparison after the node's start.
const FIRST_CHECK_WAIT_MAX: Duration = Duration::from_secs(3);
const FIRST_CHECK_POLL: Duration = Duration::from_millis(20);

/// A monotonic clock for timers and leases, and a wall clock for replicated timestamps.
#[derive(Clone)]
pub struct Clock {
    started: Instant,
    pub(crate) node: NodeClock,
    /// How far the custodians were ahead of the system clock in the last comparison.
    /// `None` if no majority of them agreed.
    pub(crate) offset_ms: Arc<Mutex<Option<i64>>>,
}

impl Default for Clock {
    fn default() -> Self {
        Self { started: Instant::now(), node: NodeClock::default(), offset_ms: Arc::default() }
    }
}

impl Clock {
    /// Milliseconds since this clock was made.
    pub fn mono(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Unix milliseconds, corrected to the custodians' median.
    pub fn wall(&self) -> WallMs {
        self.node.now()
    }

    /// Waits briefly for the first comparison, and returns the time if there was one.
    pub(crate) async fn wait_checked(&self) -> Option<WallMs> {
        let began = Instant::now();
        while self.node.checked().is_none() && began.elapsed() < FIRST_CHECK_WAIT_MAX {
            tokio::time::sleep(FIRST_CHECK_POLL).await;
        }
        self.node.checked()
    }

    /// Returns the time if both the system clock and most custodians confirm it.
    pub(crate) fn undisputed(&self) -> Option<WallMs> {
        if planted(Fault::TimerByOneClock) {
            return Some(self.node.system_ms());
        }
        let (now, agreed) = (self.wall(), self.offset_ms.lock().is_some());
        (agreed && now.abs_diff(self.node.system_ms()) <= CLOCK_OFF_MS_MAX).then_some(now)
    }

    /// Describes the error of the system clock, if it is wrong.
    pub(crate) fn warning(&self) -> Option<String> {
        let offset = self.offset_ms.lock().filter(|ms| ms.unsigned_abs() > CLOCK_OFF_MS_MAX)?;
        let seconds = (offset.unsigned_abs() + 500) / 1_000;
        let side = if offset < 0 { "ahead of" } else { "behind" };
        Some(format!(
            "its clock is {seconds} s {side} the custodians' clocks, so it uses their time; check NTP"
        ))
    }
}
