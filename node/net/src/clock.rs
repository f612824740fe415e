//! The wall clock of a node.

use quorate_core::types::WallMs;
use std::sync::Arc;

/// A source of wall-clock time in Unix milliseconds. Tests pass their own.
pub type WallClock = Arc<dyn Fn() -> WallMs + Send + Sync>;

/// Returns the system clock.
///
/// In debug builds, the failpoint `custodian-clock=return(MS)` shifts it by `MS`.
pub fn system_clock() -> WallClock {
    Arc::new(|| {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let now_ms = since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX));
        now_ms.saturating_add_signed(ahead_ms())
    })
}

fn ahead_ms() -> i64 {
    crate::failpoint!("custodian-clock", |ms| ms.and_then(|ms| ms.parse().ok()).unwrap_or(0));
    0
}
