//! Spreads the requests of a move evenly over time.
//!
//! Custodians that all get a step at once also work and answer at once. On shared processors,
//! other requests then wait behind all of them.

use quorate_core::types::Mono;

/// Each of a batch's four steps gets a fifth of its time, so that a delayed move can catch up.
const SLOTS_PER_CUSTODIAN: u64 = 5;
/// A custodian needs about this long for a request, so a longer gap would only delay the batch.
const GAP_MS_MAX: u64 = 10;

/// Returns the time in which one of `shards` may move `keys`, at the rate for all of them.
pub fn batch_ms(keys: usize, shards: u32, keys_per_second: u32) -> u64 {
    1_000 * u64::from(shards) * keys as u64 / u64::from(keys_per_second.max(1))
}

/// The times at which one shard's leader sends its requests.
#[derive(Debug, Default)]
pub struct RequestSchedule {
    next: Mono,
}

impl RequestSchedule {
    /// Reserves a time for one request of a step that goes to this many `custodians`.
    ///
    /// Returns the milliseconds until then.
    pub fn reserve(&mut self, now: Mono, batch_ms: u64, custodians: usize) -> u64 {
        let gap_ms = batch_ms / (SLOTS_PER_CUSTODIAN * custodians.max(1) as u64);
        let at = self.next.max(now);
        self.next = at + gap_ms.min(GAP_MS_MAX);
        at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_evenly_spaced_and_a_pause_saves_up_no_burst() {
        let mut schedule = RequestSchedule::default();
        let mut step = |now, batch_ms| [(); 5].map(|()| schedule.reserve(now, batch_ms, 5));
        assert_eq!(step(100, batch_ms(256, 1, 2_000)), [0, 5, 10, 15, 20]);
        assert_eq!(step(110, batch_ms(256, 1, 2_000)), [15, 20, 25, 30, 35]);
        assert_eq!(step(9_000, batch_ms(20, 1, 20)), [0, 10, 20, 30, 40]);
        assert_eq!(step(10_000, batch_ms(3, 1, 2_000)), [0; 5]);
    }

    #[test]
    fn the_requests_of_a_batch_fit_into_its_time() {
        for (dealers, receivers) in [(3, 3), (5, 5), (9, 3), (3, 16)] {
            for rate in [300, 2_000, 3_000, 50_000] {
                let (mut schedule, ms) = (RequestSchedule::default(), batch_ms(256, 1, rate));
                for custodians in [dealers, receivers, receivers, dealers + receivers] {
                    for _ in 0..custodians {
                        schedule.reserve(0, ms, custodians);
                    }
                }
                assert!(schedule.reserve(0, ms, 1) < ms, "{dealers} to {receivers} at {rate}");
            }
        }
    }
}
