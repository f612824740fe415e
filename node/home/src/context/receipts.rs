//! Custodians' receipts that wait for a shard's journal.

use parking_lot::Mutex;
use quorate_net::workers::Signal;
use quorate_protocol::peer::Receipt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Receipts waiting for one shard; more are dropped and counted.
const WAITING_MAX: usize = 16_384;
/// Receipts in one command.
pub const BATCH_MAX: usize = 256;

/// Receipts by shard.
#[derive(Default)]
pub struct ReceiptQueue {
    waiting: Mutex<BTreeMap<u32, Vec<Receipt>>>,
    pub added: Signal,
    /// Has one clone for each request whose receipt may still arrive.
    expected: Arc<()>,
}

impl ReceiptQueue {
    pub fn add(&self, shard: u32, receipt: Receipt) {
        let mut waiting = self.waiting.lock();
        let waiting = waiting.entry(shard).or_default();
        if waiting.len() < WAITING_MAX {
            waiting.push(receipt);
            self.added.raise();
        } else {
            metrics::counter!("quorate_home_receipts_dropped_total").increment(1);
        }
    }

    /// Keeps [`Self::is_idle`] false until the result is dropped.
    pub fn expect_one(&self) -> Arc<()> {
        self.expected.clone()
    }

    /// Whether no receipt waits here or is on its way.
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.expected) == 1 && self.waiting.lock().values().all(Vec::is_empty)
    }

    /// Copies as many of a shard's oldest receipts as fit one command.
    pub fn oldest(&self, shard: u32) -> Vec<Receipt> {
        self.waiting.lock().get(&shard).into_iter().flatten().take(BATCH_MAX).cloned().collect()
    }

    pub fn remove_oldest(&self, shard: u32, count: usize) {
        self.waiting.lock().entry(shard).or_default().drain(..count);
    }
}
