//! Writes custodians' receipts to the shards' journals.
//!
//! Reads do not wait for this, because the authoritative record is the custodian's log. If a node
//! crashes, its queued receipts are lost, and an audit notices the gap.

use crate::forward::{Home, internal_caller};
use crate::operations::admin::JournalReceipts;
use quorate_net::workers::{Next, WorkResult};
use std::sync::Arc;

/// Delay of a command, so that many receipts share one raft entry.
const DELAY_MS: u64 = 200;

pub fn start(home: &Arc<Home>) {
    let cx = &home.parts.cx;
    let worker = cx.workers.add("journal-receipts").woken_by([cx.receipts.added.wakeup(DELAY_MS)]);
    worker.spawn_fn(&Arc::downgrade(home), |home| async move {
        let Some(home) = home.upgrade() else { return Ok(Next::Idle) };
        let _writing = home.parts.cx.receipts.writing.lock().await;
        write(&home).await
    });
}

/// Has the leaders commit the queued receipts, because this node may have stopped leading.
///
/// Receipts that reach no leader in time are dropped.
pub async fn write(home: &Home) -> WorkResult {
    let mut result = Ok(Next::Idle);
    for (shard, receipts) in home.parts.cx.receipts.take() {
        let count = receipts.len() as u64;
        if let Err(e) = home.run(internal_caller(), JournalReceipts { shard, receipts }).await {
            metrics::counter!("quorate_home_receipts_dropped_total").increment(count);
            result = Err(e.into());
        }
    }
    result
}
