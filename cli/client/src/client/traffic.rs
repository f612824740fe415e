//! Measures what a home delivers, to tell a slow home from one that is stuck or never ends.

use super::{Client, ClientError};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const BYTES_CHECK_EVERY: Duration = Duration::from_millis(250);

/// What all clones of a client have received.
#[derive(Default)]
pub(super) struct Traffic {
    /// The bodies of all replies, also of refusals.
    bytes: AtomicU64,
    /// When the last successful reply or event arrived. Heartbeats do not count.
    advanced: Mutex<Option<Instant>>,
}

impl Traffic {
    pub fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub fn advance(&self) {
        *self.advanced.lock() = Some(Instant::now());
    }

    /// Returns the reason after `silence_max` without progress, or after `total_max` with it.
    async fn until_late(&self, silence_max: Duration, total_max: Duration) -> String {
        let began = Instant::now();
        loop {
            let advanced = self.advanced.lock().map_or(began, |at| at.max(began));
            let silence_left = silence_max.saturating_sub(advanced.elapsed());
            let total_left = total_max.saturating_sub(began.elapsed());
            if silence_left.is_zero() {
                return format!("the home did not answer within {} s", silence_max.as_secs());
            } else if total_left.is_zero() {
                return format!("the home did not finish within {} s", total_max.as_secs());
            }
            sleep(silence_left.min(total_left)).await;
        }
    }
}

impl Client {
    /// The longest wait for one reply.
    pub(crate) fn attempt_time_max(&self) -> Duration {
        Duration::from_millis(self.options.attempt_ms_max)
    }

    /// The longest wait for all attempts of one request.
    pub(super) fn request_time_max(&self) -> Duration {
        self.attempt_time_max().saturating_mul(self.options.attempts_max)
    }

    /// Returns once the home has delivered nothing for `silence_max`. Run it beside short work.
    ///
    /// A hostile home can feign progress, so it also returns after the time of one request.
    pub(crate) async fn until_late(&self, silence_max: Duration) -> ClientError {
        let detail = self.traffic.until_late(silence_max, self.request_time_max()).await;
        self.labelled(ClientError::Unknown { detail })
    }

    /// Returns once the home has sent more than `bytes` further bytes.
    pub(crate) async fn until_received(&self, bytes: u64) {
        let end = self.traffic.bytes.load(Relaxed).saturating_add(bytes);
        while self.traffic.bytes.load(Relaxed) <= end {
            sleep(BYTES_CHECK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn progress_prolongs_the_wait_but_not_for_ever() {
        let (silence_max, total_max) = (Duration::from_millis(200), Duration::from_millis(600));
        let (traffic, began) = (Traffic::default(), Instant::now());
        let deliver = async {
            while began.elapsed() < Duration::from_secs(30) {
                traffic.advance();
                sleep(Duration::from_millis(10)).await;
            }
        };
        let reason = tokio::select! {
            biased;
            () = deliver => panic!("the wait has no end"),
            reason = traffic.until_late(silence_max, total_max) => reason,
        };
        assert!(reason.contains("did not finish") && began.elapsed() >= total_max, "{reason}");
        let reason = traffic.until_late(silence_max, Duration::from_secs(30)).await;
        assert!(reason.contains("did not answer"), "{reason}");
    }
}
