//! Writes custodians' receipts to the shards' journals.
//!
//! Reads do not wait for this, because the authoritative record is the custodian's log. If a node
//! crashes, its queued receipts are lost, and an audit notices the gap.

use crate::context::Context;
use quorate_home::Command;
use std::sync::Arc;

/// Pause between commands, so that many receipts share one raft entry.
const PAUSE_MS: u64 = 200;

/// Commits queued receipts periodically, and once more when the node stops.
pub async fn run(cx: Arc<Context>) {
    loop {
        let stopping = !cx.pause(PAUSE_MS).await;
        for (shard, receipts) in cx.receipts.take() {
            let count = receipts.len() as u64;
            if let Err(e) = cx.shards[shard as usize].propose(Command::Journal(receipts)).await {
                tracing::debug!("receipts were not journalled: {e}");
                metrics::counter!("quorate_home_receipts_dropped_total").increment(count);
            }
        }
        if stopping {
            return;
        }
    }
}
