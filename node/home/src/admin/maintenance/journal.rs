//! Writes custodians' receipts to the shards' journals.
//!
//! Reads do not wait for this, because the authoritative record is the custodian's log. If a node
//! crashes, its queued receipts are lost, and an audit notices the gap.

use crate::context::Context;
use crate::context::receipts::BATCH_MAX;
use crate::forward::{Home, internal_caller};
use crate::operations::admin::JournalReceipts;
use quorate_net::workers::{Next, WorkResult};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Delay of a command, so that many receipts share one raft entry.
const DELAY_MS: u64 = 200;
/// Audits give the journal a minute for a receipt.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(5);
const FLUSH_POLL: Duration = Duration::from_millis(10);

pub fn start(home: &Arc<Home>) {
    let cx = &home.parts.cx;
    for shard in 0..cx.shard_count() {
        let workers = cx.workers.scope(&format!("shard-{shard}"));
        let worker = workers.add("journal-receipts").woken_by([cx.receipts.added.wakeup(DELAY_MS)]);
        worker
            .backoff_max(BACKOFF_MAX)
            .spawn_fn(&Arc::downgrade(home), move |home| write(home, shard));
    }
}

/// Has the shard's leader commit the oldest receipts, because this node may have stopped leading.
async fn write(home: Weak<Home>, shard: u32) -> WorkResult {
    let Some(home) = home.upgrade() else { return Ok(Next::Done) };
    let queue = &home.parts.cx.receipts;
    let receipts = queue.oldest(shard);
    let count = receipts.len();
    if count > 0 {
        home.run(internal_caller(), JournalReceipts { shard, receipts }).await?;
        queue.remove_oldest(shard, count);
    }
    Ok(if count == BATCH_MAX { Next::Again } else { Next::Idle })
}

/// Waits a few seconds until the journal has the receipts of all releases that this node asked for.
pub async fn flush(cx: &Context) {
    let is_idle = async {
        while !cx.receipts.is_idle() {
            tokio::time::sleep(FLUSH_POLL).await;
        }
    };
    if tokio::time::timeout(FLUSH_WAIT_MAX, is_idle).await.is_err() {
        tracing::warn!("stopping without the last receipts; an audit may report their releases");
    }
}
