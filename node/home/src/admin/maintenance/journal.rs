//! Writes custodians' receipts to the shards' journals.
//!
//! Reads do not wait for this, because the authoritative record is the custodian's log. If a node
//! crashes, its queued receipts are lost, and an audit notices the gap.

use crate::context::Context;
use quorate_home::Command;
use quorate_net::workers::{Next, WorkResult, Workers};
use std::sync::Arc;

/// Delay of a command, so that many receipts share one raft entry.
const DELAY_MS: u64 = 200;

pub fn start(cx: &Arc<Context>, workers: &Workers) {
    let worker = workers.add("journal-receipts").woken_by([cx.receipts.added.wakeup(DELAY_MS)]);
    worker.spawn_fn(cx, |cx| async move {
        let _writing = cx.receipts.writing.lock().await;
        write(&cx).await
    });
}

/// Commits the queued receipts. Those of a command that fails are dropped.
pub async fn write(cx: &Context) -> WorkResult {
    let mut result = Ok(Next::Idle);
    for (shard, receipts) in cx.receipts.take() {
        let count = receipts.len() as u64;
        if let Err(e) = cx.shards[shard as usize].propose(Command::Journal(receipts)).await {
            metrics::counter!("quorate_home_receipts_dropped_total").increment(count);
            result = Err(e.into());
        }
    }
    result
}
