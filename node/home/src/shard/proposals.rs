//! Group commit: commands that arrive while a batch is in flight form the next batch.
//!
//! A batch shares one append, one sync and one apply on each node. Each command keeps its own log
//! entry and reply, so a refused one does not affect the others. There is no timer, so a single
//! client sees no extra delay.

use crate::error::{OperationError, Result, not_done};
use crate::shard::ShardGroup;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Commands waiting for one shard; more are refused as busy.
const WAITING_MAX: usize = 8_192;
const BATCH_COMMANDS_MAX: usize = 256;
/// A larger command goes alone, so that raft cannot refuse others for its size.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The log index of a command, and its encoded reply.
pub type Proposed = Result<(u64, Vec<u8>)>;

struct QueuedCommand {
    bytes: Vec<u8>,
    needs_space: bool,
    done: oneshot::Sender<Proposed>,
}

/// The queue of one shard. Its task ends when the last clone is dropped.
#[derive(Clone)]
pub struct ProposalQueue(mpsc::Sender<QueuedCommand>);

impl ProposalQueue {
    pub fn start(group: Arc<dyn ShardGroup>) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(run(group, waiting));
        Self(queue)
    }

    /// Commits a command. With `needs_space`, nearly full disks refuse it.
    pub async fn propose(&self, bytes: Vec<u8>, needs_space: bool) -> Proposed {
        let (done, reply) = oneshot::channel();
        let queued = self.0.try_send(QueuedCommand { bytes, needs_space, done });
        queued.map_err(|_| not_done(format!("{WAITING_MAX} proposals are already queued")))?;
        reply.await.unwrap_or_else(|_| Err(OperationError::Unknown("the node is stopping".into())))
    }
}

async fn run(group: Arc<dyn ShardGroup>, mut queue: mpsc::Receiver<QueuedCommand>) {
    let _task = quorate_net::tasks::essential("proposals");
    let mut waiting = Vec::new();
    while !waiting.is_empty() || queue.recv_many(&mut waiting, BATCH_COMMANDS_MAX).await > 0 {
        // Requests that have already reached this node can still join.
        tokio::task::yield_now().await;
        let room = BATCH_COMMANDS_MAX - waiting.len();
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
        let mut bytes = 0;
        let fitting = waiting.iter().take_while(|command| {
            bytes += command.bytes.len();
            bytes <= BATCH_BYTES_MAX
        });
        let rest = waiting.split_off(fitting.count().max(1));
        commit(&*group, std::mem::replace(&mut waiting, rest)).await;
    }
}

async fn commit(group: &dyn ShardGroup, mut batch: Vec<QueuedCommand>) {
    // A caller that gave up no longer holds the locks under which it made its command.
    batch.retain(|command| !command.done.is_closed());
    if let Err(e) = group.check_space() {
        for refused in batch.extract_if(.., |command| command.needs_space) {
            let _ = refused.done.send(Err(e.clone()));
        }
    }
    if batch.is_empty() {
        return;
    }
    metrics::counter!("quorate_home_batches_total").increment(1);
    let (commands, callers): (_, Vec<_>) = batch.into_iter().map(|c| (c.bytes, c.done)).unzip();
    for (caller, result) in callers.into_iter().zip(group.propose(commands).await) {
        let _ = caller.send(result);
    }
}
