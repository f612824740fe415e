//! A rate limit for any number of callers, in fixed memory.
//!
//! This is the generic cell rate algorithm (ITU-T I.371) over a count-min sketch. Each caller has
//! two cells, chosen by a secret key, and is refused only if both are exhausted.

use crate::refusal::{Refusal, SignInCode};
use quorate_core::types::Mono;

const CELLS: usize = 1 << 18;

pub struct RateLimit {
    key: [u8; 32],
    /// What is counted, for the error.
    what: &'static str,
    period_us: u64,
    cost_us: u64,
    /// When each cell is full again.
    full_us: Vec<u64>,
}

impl RateLimit {
    /// Allows each caller `count` events at once, and then as many in each period.
    pub fn new(key: [u8; 32], what: &'static str, count: u32, period_ms: u64) -> Self {
        let period_us = period_ms * 1000;
        let cost_us = period_us / u64::from(count.max(1));
        Self { key, what, period_us, cost_us, full_us: vec![0; CELLS] }
    }

    /// Counts one event of `caller`. Refused events are not counted.
    pub fn take(&mut self, caller: &[u8], now: Mono) -> Result<(), Refusal> {
        let hash = blake3::keyed_hash(&self.key, caller);
        let words = hash.as_bytes().as_chunks::<4>().0;
        let cells = [0, 1].map(|n| u32::from_le_bytes(words[n]) as usize % CELLS);
        let now_us = now * 1000;
        let full_us = self.full_us[cells[0]].min(self.full_us[cells[1]]).max(now_us) + self.cost_us;
        let wait_us = full_us.saturating_sub(now_us + self.period_us);
        if wait_us > 0 {
            let refusal = SignInCode::RateLimited.because(format!("too many {}", self.what));
            return Err(refusal.retry(wait_us.div_ceil(1000)));
        }
        for cell in cells {
            self.full_us[cell] = self.full_us[cell].max(full_us);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_gets_its_burst_and_then_its_rate() {
        let mut limit = RateLimit::new([1; 32], "calls", 3, 60_000);
        (0..3).for_each(|_| limit.take(b"a", 5).unwrap());
        assert_eq!(limit.take(b"a", 5).unwrap_err().retry_ms, Some(20_000));
        assert_eq!(limit.take(b"a", 20_004).unwrap_err().retry_ms, Some(1));
        limit.take(b"a", 20_005).unwrap();
        assert!(limit.take(b"a", 20_005).is_err());
    }

    #[test]
    fn a_thousand_exhausted_callers_block_nobody_else() {
        let mut limit = RateLimit::new([1; 32], "calls", 1, 60_000);
        for caller in 0..2_000u32 {
            limit.take(&caller.to_be_bytes(), 0).unwrap();
            assert!(limit.take(&caller.to_be_bytes(), 0).is_err());
        }
    }
}
