//! The wall clock of a node, and its comparison with other clocks.
//!
//! A custodian's nodes compare with each other, a home's nodes with the custodians.
//!
//! Certificates are still checked by the system clock, because a node must authenticate a peer
//! before it believes that peer's time.

use crate::peer::{Answer, PeerIdentity, Service, ServiceError};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::RwLock;
use quorate_core::types::WallMs;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A peer's time that arrives later is too imprecise to use.
pub const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Clocks that differ by no more than this count as equal.
const EQUAL_MS_MAX: u64 = 500;
const COMPARE_EVERY: Duration = Duration::from_secs(2);
const COMPARE_UNCHECKED_EVERY: Duration = Duration::from_millis(200);

/// A source of wall-clock time in Unix milliseconds. Tests pass their own.
pub type WallClock = Arc<dyn Fn() -> WallMs + Send + Sync>;

/// Returns the system clock.
///
/// In debug builds, the failpoint `custodian-clock=return(MS)` shifts it by `MS`.
pub fn system_clock() -> WallClock {
    Arc::new(|| quorate_platform::now_ms().saturating_add_signed(ahead_ms()))
}

fn ahead_ms() -> i64 {
    crate::failpoint!("custodian-clock", |ms| ms.and_then(|ms| ms.parse().ok()).unwrap_or(0));
    0
}

/// A node's time. It follows the system clock only as far as other clocks confirm it.
///
/// After [`NodeClock::set`] it advances with the monotonic clock, so a jump of the system clock
/// between two comparisons has no effect. Clones share their state.
#[derive(Clone)]
pub struct NodeClock {
    system: WallClock,
    basis: Arc<RwLock<Basis>>,
}

#[derive(Clone, Copy)]
enum Basis {
    Unchecked,
    /// There is nothing to compare the system clock with.
    Trusted,
    Agreed(Reading),
    Manual,
}

/// A wall time and the instant at which it applied.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    wall_ms: WallMs,
    at: Instant,
}

impl Reading {
    pub fn new(wall_ms: WallMs) -> Self {
        Self { wall_ms, at: Instant::now() }
    }

    /// Returns the wall time, advanced by the monotonic clock.
    pub fn now_ms(self) -> WallMs {
        self.wall_ms.saturating_add(self.age_ms())
    }

    pub fn age_ms(self) -> u64 {
        u64::try_from(self.at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns how far a peer is ahead, from its answer to a request sent at this reading.
    ///
    /// The offset is 0 if the round trip can explain it, and `None` if the answer came too late.
    pub fn offset_ms(self, peer_ms: WallMs) -> Option<i64> {
        let half_ms = self.age_ms() / 2;
        let own_ms = i64::try_from(self.wall_ms.saturating_add(half_ms)).ok()?;
        let offset = i64::try_from(peer_ms).ok()? - own_ms;
        let equal = offset.unsigned_abs() <= half_ms + EQUAL_MS_MAX;
        (self.at.elapsed() <= ANSWER_WAIT_MAX).then_some(if equal { 0 } else { offset })
    }
}

impl Default for NodeClock {
    fn default() -> Self {
        Self::new(system_clock())
    }
}

impl NodeClock {
    pub fn new(system: WallClock) -> Self {
        Self { system, basis: Arc::new(RwLock::new(Basis::Unchecked)) }
    }

    /// Makes a clock that always follows `source`, for tests that set the time.
    pub fn manual(source: WallClock) -> Self {
        Self { system: source, basis: Arc::new(RwLock::new(Basis::Manual)) }
    }

    /// Returns the best known time. Before the first comparison, that is the system clock.
    pub fn now(&self) -> WallMs {
        let Basis::Agreed(agreed) = *self.basis.read() else { return self.system_ms() };
        let (system, agreed) = (self.system_ms(), agreed.now_ms());
        if system.abs_diff(agreed) <= EQUAL_MS_MAX { system } else { agreed }
    }

    /// Returns the time, unless the clock has not been checked since the start.
    pub fn checked(&self) -> Option<WallMs> {
        let unchecked = matches!(*self.basis.read(), Basis::Unchecked);
        (!unchecked).then(|| self.now())
    }

    /// Whether a test sets the time, so that no other clock may correct it.
    pub fn is_manual(&self) -> bool {
        matches!(*self.basis.read(), Basis::Manual)
    }

    /// Reads the system clock without any correction.
    pub fn system_ms(&self) -> WallMs {
        (self.system)()
    }

    /// Records that the right time at `reading` was `offset_ms` later.
    pub fn set(&self, reading: Reading, offset_ms: i64) {
        let wall_ms = reading.wall_ms.saturating_add_signed(offset_ms);
        self.replace(Basis::Agreed(Reading { wall_ms, ..reading }));
    }

    /// Follows the system clock, including its jumps. For a node without peers.
    pub fn trust_system(&self) {
        self.replace(Basis::Trusted);
    }

    fn replace(&self, new: Basis) {
        let mut basis = self.basis.write();
        if !matches!(*basis, Basis::Manual) {
            *basis = new;
        }
    }

    /// Returns the pause before the next comparison.
    pub fn compare_after(&self) -> Duration {
        if self.checked().is_some() { COMPARE_EVERY } else { COMPARE_UNCHECKED_EVERY }
    }
}

/// Answers with the checked time, as 8 big-endian bytes.
#[async_trait]
impl Service for NodeClock {
    async fn call(&self, _: PeerIdentity, _: Bytes) -> Result<Vec<u8>, ServiceError> {
        let unchecked = || ServiceError::Failed("this node has not checked its clock yet".into());
        Ok(self.checked().ok_or_else(unchecked)?.to_be_bytes().to_vec())
    }

    async fn answer_drill(&self, from: PeerIdentity, body: Bytes) -> Result<Answer, ServiceError> {
        self.answer(from, body).await
    }
}

/// Returns the median. For an even count it is a range, whose point nearest to 0 is returned.
pub fn median_offset(offsets: &[i64]) -> i64 {
    let mut sorted = offsets.to_vec();
    sorted.sort_unstable();
    match sorted.len() {
        0 => 0,
        n => 0.clamp(sorted[(n - 1) / 2], sorted[n / 2]),
    }
}

/// Returns the median if more than half of all `clocks`, silent ones included, are near it.
pub fn agreed_offset(offsets: &[i64], clocks: usize, distance_ms_max: u64) -> Option<i64> {
    let median = median_offset(offsets);
    let near = offsets.iter().filter(|offset| offset.abs_diff(median) <= distance_ms_max);
    (near.count() > clocks / 2).then_some(median)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn the_median_decides_and_the_middle_is_a_range() {
        assert_eq!(median_offset(&[]), 0);
        assert_eq!(median_offset(&[-7_000]), -7_000);
        assert_eq!(median_offset(&[9_000, 1]), 1);
        assert_eq!(median_offset(&[9_000, -1]), 0, "between its peers");
        assert_eq!(median_offset(&[9_000, 8_000]), 8_000);
        assert_eq!(median_offset(&[9_000, 10, 20]), 20);
        assert_eq!(median_offset(&[-6_000, -9_000, 7_000]), -6_000);
    }

    #[test]
    fn a_minority_of_clocks_decides_nothing_even_if_the_others_are_silent() {
        assert_eq!(agreed_offset(&[i64::MAX, 700, 710], 3, 60), Some(710));
        assert_eq!(agreed_offset(&[700, 710], 3, 60), Some(700));
        assert_eq!(agreed_offset(&[0, 700], 3, 60), None);
        assert_eq!(agreed_offset(&[700, 700, 0], 5, 60), None);
        assert_eq!(agreed_offset(&[], 0, 60), None);
    }

    #[test]
    fn a_jump_of_the_system_clock_counts_only_after_a_comparison() {
        const DAY: u64 = 86_400_000;
        let day = Arc::new(AtomicU64::new(100));
        let source = day.clone();
        let clock = NodeClock::new(Arc::new(move || source.load(Ordering::SeqCst) * DAY));
        assert_eq!(clock.checked(), None);
        clock.set(Reading::new(clock.system_ms()), 0);
        for jumped in [70, 130] {
            day.store(jumped, Ordering::SeqCst);
            assert_eq!(clock.now() / DAY, 100);
        }
        clock.set(Reading::new(clock.system_ms()), -(DAY as i64));
        assert_eq!(clock.now() / DAY, 129);
    }
}
