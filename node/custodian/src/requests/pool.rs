//! Runs cryptography on shares outside raft's threads, with one task per core.

use tokio::sync::Semaphore;

pub(crate) struct Pool {
    slots: Semaphore,
    background: Semaphore,
}

/// Up to this many shares with a cached key agreement are processed inline. That takes well under a
/// millisecond, and saves two thread switches.
pub(crate) const INLINE_SHARES_MAX: usize = 64;

impl Pool {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Self { slots: Semaphore::new(cores), background: Semaphore::new(cores.div_ceil(2)) }
    }

    /// Runs `work` on at most half of the cores, so that releases find a free one.
    pub(crate) async fn run_in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let _turn = self.background.acquire().await.expect("the semaphore is never closed");
        self.run(false, work).await
    }

    /// Runs `work`, inline if it is `small`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        small: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        if small {
            return Ok(work());
        }
        let _slot = self.slots.acquire().await.expect("the semaphore is never closed");
        quorate_net::platform::spawn_blocking(work)
            .await
            .map_err(|e| format!("a worker failed: {e}"))
    }
}
