//! Tracks the requests that wait for cosignatures.

use quorate_net::workers::Signal;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;

/// Connects the requests that wait for cosignatures with the worker that collects them.
#[derive(Default)]
pub(crate) struct CosignatureWaiters {
    pub waiting: AtomicUsize,
    pub asked: Signal,
    pub rounds: watch::Sender<u64>,
}

/// Counts one waiting request until it is dropped.
pub(super) struct WaitGuard<'a>(&'a CosignatureWaiters);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

impl CosignatureWaiters {
    pub(super) fn ask(&self) -> WaitGuard<'_> {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        self.asked.raise();
        WaitGuard(self)
    }
    /// Returns whether any request is waiting.
    pub(crate) fn any(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }
    /// Wakes the waiting requests after cosignatures were stored.
    pub(crate) fn wake(&self) {
        self.rounds.send_modify(|n| *n += 1);
    }
}
