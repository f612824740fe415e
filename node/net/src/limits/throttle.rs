//! Limits log lines that a remote caller can cause.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);

/// The state of one [`warn_throttled!`](crate::warn_throttled): its last line, and events since.
#[derive(Default)]
pub struct LogThrottle(Mutex<(Option<Instant>, u64)>);

impl LogThrottle {
    /// Counts an event. If a line is due, returns the number of events since the last line.
    pub fn record(&self, now: Instant) -> Option<u64> {
        let (logged, events) = &mut *self.0.lock();
        *events += 1;
        if logged.is_some_and(|at| now.duration_since(at) < INTERVAL) {
            return None;
        }
        *logged = Some(now);
        Some(std::mem::take(events))
    }
}

/// Counts that work was refused or displaced at a limit, and names its setting in the log.
pub fn warn_at_limit(setting: &'static str, value: usize) {
    static THROTTLES: Mutex<BTreeMap<&str, LogThrottle>> = Mutex::new(BTreeMap::new());
    metrics::counter!("quorate_limit_reached_total", "setting" => setting).increment(1);
    let times = THROTTLES.lock().entry(setting).or_default().record(Instant::now());
    if let Some(times) = times {
        tracing::warn!(times, "reached {setting} = {value}; raise it unless this is an attack");
    }
}

/// Like `tracing::warn!`, but logs at most once in 10 seconds, with a count.
#[macro_export]
macro_rules! warn_throttled {
    ($($line:tt)+) => {{
        static THROTTLE: std::sync::LazyLock<$crate::limits::LogThrottle> =
            std::sync::LazyLock::new(Default::default);
        if let Some(times) = THROTTLE.record(std::time::Instant::now()) {
            tracing::warn!(times, $($line)+);
        }
    }};
}
