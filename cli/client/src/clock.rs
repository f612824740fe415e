//! The device's clock, corrected by the time of one server.

use hyper::HeaderMap;
use hyper::header::DATE;
use quorate_platform::now_ms;
use std::sync::atomic::{AtomicI64, Ordering};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

/// Smaller differences are harmless, and the header `Date` has only whole seconds.
const TOLERANCE_MS: u64 = 20_000;
/// A server that lies about the time gets grants that last this much longer, at most.
const FORWARD_MS_MAX: i64 = 5 * 60_000;
/// How far a home can backdate a deletion statement, which covers only keys from before its date.
const DELETION_BACK_MS_MAX: u64 = 5 * 60_000;

/// Each server has its own, so that none can spoil what the device signs for another.
#[derive(Default)]
pub(crate) struct Clock {
    offset_ms: AtomicI64,
}

impl Clock {
    pub fn now_ms(&self) -> u64 {
        now_ms().saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }

    /// Returns the date for a deletion statement.
    pub fn deletion_ms(&self) -> u64 {
        self.now_ms().max(now_ms().saturating_sub(DELETION_BACK_MS_MAX))
    }

    /// Takes the time of a reply that has just arrived. Returns whether the clock has changed.
    pub fn observe(&self, server_ms: u64) -> bool {
        let ahead_ms = server_ms.checked_signed_diff(now_ms()).unwrap_or(i64::MAX);
        let offset_ms = ahead_ms.min(FORWARD_MS_MAX);
        let differs = offset_ms.abs_diff(self.offset_ms.load(Ordering::Relaxed)) > TOLERANCE_MS;
        if differs {
            self.offset_ms.store(offset_ms, Ordering::Relaxed);
        }
        differs
    }
}

/// Reads the header `Date`, in Unix milliseconds.
pub(crate) fn date_ms(headers: &HeaderMap) -> Option<u64> {
    let date = OffsetDateTime::parse(headers.get(DATE)?.to_str().ok()?, &Rfc2822).ok()?;
    u64::try_from(date.unix_timestamp()).ok()?.checked_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_moves_the_clock_forward_and_deletions_back_by_five_minutes_at_most() {
        let clock = Clock::default();
        let minutes = |ms: u64| ((ms as f64 - now_ms() as f64) / 60e3).round() as i64;
        for (server, expected) in [(-600, [-600, -5]), (-3, [-3; 2]), (4, [4; 2]), (8, [5; 2])] {
            assert!(clock.observe(now_ms().saturating_add_signed(server * 60_000)));
            assert_eq!([clock.now_ms(), clock.deletion_ms()].map(minutes), expected);
        }
        assert!(!clock.observe(u64::MAX));
    }

    #[test]
    fn the_date_of_a_reply_is_read() {
        let date = |text: &str| date_ms(&HeaderMap::from_iter([(DATE, text.parse().unwrap())]));
        assert_eq!(date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777_000));
        assert_eq!(date("soon"), None);
    }
}
