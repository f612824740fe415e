//! Group commit: commands that arrive while a batch is in flight form the next batch.
//!
//! A batch shares one append, one sync and one apply on each node. Each command keeps its own log
//! entry and reply, so a refused one does not affect the others. There is no timer, so a single
//! client sees no extra delay. A large enough batch does not wait for those before it.
//!
//! A small batch does wait. If each batch started at once, batches would shrink to a few commands,
//! and each would still cost a sync on every node.

use crate::error::{OperationError, Result, not_done};
use crate::shard::ShardGroup;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{mpsc, oneshot};

/// Commands waiting for one shard; more are refused as busy.
const WAITING_MAX: usize = 8_192;
const BATCH_COMMANDS_MAX: usize = 256;
/// A larger command goes alone, so that raft cannot refuse others for its size.
const BATCH_BYTES_MAX: usize = 4 << 20;
const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// A smaller batch waits for those in flight, because its syncs and messages cost more than it gains.
const OVERLAP_COMMANDS_MIN: usize = 8;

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

/// The batches that raft is committing, oldest first, each with its number of commands.
#[derive(Default)]
struct InFlight<'a>(Vec<(usize, BoxFuture<'a, ()>)>);

impl InFlight<'_> {
    /// Whether `waiting` commands should start a batch now.
    ///
    /// They must be as many as those in flight, so that overlapping does not shrink the batches.
    fn admits(&self, waiting: usize) -> bool {
        let commands: usize = self.0.iter().map(|(commands, _)| commands).sum();
        let needed = if commands == 0 { 1 } else { commands.max(OVERLAP_COMMANDS_MIN) };
        waiting >= needed && self.0.len() < BATCHES_IN_FLIGHT_MAX
    }

    /// Is ready when a batch has ended. Polls in order, so that raft gets the batches in order.
    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let before = self.0.len();
        self.0.retain_mut(|(_, batch)| batch.poll_unpin(cx).is_pending());
        if self.0.len() < before { Poll::Ready(()) } else { Poll::Pending }
    }
}

async fn run(group: Arc<dyn ShardGroup>, mut queue: mpsc::Receiver<QueuedCommand>) {
    let mut waiting: Vec<QueuedCommand> = Vec::new();
    let mut in_flight = InFlight::default();
    loop {
        let room = BATCH_COMMANDS_MAX - waiting.len();
        if !in_flight.admits(waiting.len()) {
            tokio::select! {
                biased;
                () = std::future::poll_fn(|cx| in_flight.poll_ended(cx)) => {}
                received = queue.recv_many(&mut waiting, room), if room > 0 => {
                    if received == 0 {
                        return;
                    }
                }
            }
            continue;
        }
        // Requests that have already reached this node can still join.
        tokio::task::yield_now().await;
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
        let mut bytes = 0;
        let fitting = waiting.iter().take_while(|command| {
            bytes += command.bytes.len();
            bytes <= BATCH_BYTES_MAX
        });
        let rest = waiting.split_off(fitting.count().max(1));
        let batch = std::mem::replace(&mut waiting, rest);
        in_flight.0.push((batch.len(), commit(&*group, batch).boxed()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_overlaps_others_only_if_it_is_as_large_as_they_are() {
        let smallest = |batches: &[usize]| {
            let unending = |commands: &usize| (*commands, std::future::pending::<()>().boxed());
            let in_flight = InFlight(batches.iter().map(unending).collect());
            (0..=BATCH_COMMANDS_MAX).find(|waiting| in_flight.admits(*waiting))
        };
        assert_eq!(smallest(&[]), Some(1));
        assert_eq!(smallest(&[1]), Some(OVERLAP_COMMANDS_MIN));
        assert_eq!(smallest(&[20, 30]), Some(50));
        assert_eq!(smallest(&[1; BATCHES_IN_FLIGHT_MAX]), None);
    }
}
