//! Custodians' receipts that wait for a shard's journal.

use parking_lot::Mutex;
use quorate_net::workers::Signal;
use quorate_protocol::peer::Receipt;
use std::collections::BTreeMap;

/// Receipts waiting for one shard; more are dropped and counted.
const WAITING_MAX: usize = 16_384;
/// Receipts in one command.
const BATCH_MAX: usize = 256;

/// Receipts by shard.
#[derive(Default)]
pub struct ReceiptQueue {
    waiting: Mutex<BTreeMap<u32, Vec<Receipt>>>,
    pub added: Signal,
    /// Held while taken receipts are committed, so that a shutdown can wait for that.
    pub writing: tokio::sync::Mutex<()>,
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

    /// Takes all receipts, in batches that each fit one command of a shard.
    pub fn take(&self) -> Vec<(u32, Vec<Receipt>)> {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let batches = waiting.iter().flat_map(|(shard, receipts)| {
            receipts.chunks(BATCH_MAX).map(|batch| (*shard, batch.to_vec()))
        });
        batches.collect()
    }
}
