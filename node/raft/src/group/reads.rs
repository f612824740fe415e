//! Confirms a node's leadership for linearizable reads (ReadIndex).
//!
//! A new leader needs a majority that has stored a newer vote. So if a majority still has this
//! node's vote after a read began, no other node can have committed anything before that read.
//! Peers answer this question from memory, without their raft task, and only as many are asked as a
//! majority needs. openraft's own round decides every other case. Neither relies on a clock.
//!
//! Lease reads are not safe in openraft 0.10. A node that restarts forgets its promise to wait and
//! votes at once, so a second leader can exist while the first one still trusts its lease.

use crate::storage::log_store::LogStore;
use crate::storage::state_machine::{StateMachine, StateReader};
use crate::{LeaderId, TypeConfig};
use futures::future::{BoxFuture, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use quorate_core::types::NodeId;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Longest wait for a linearizable read, election included.
pub const READ_WAIT_MAX: Duration = Duration::from_secs(5);
/// Reads waiting for one confirmation round.
pub const READS_MAX: usize = 16_384;
/// If the chosen peers take longer, all are asked, and the next round chooses others.
const CHOSEN_WAIT_MAX: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("not the leader{}", .leader.map(|l| format!(", node {l} is")).unwrap_or_default())]
    NotLeader { leader: Option<NodeId> },
    /// No majority confirmed the leadership in time, or too many reads wait.
    #[error("not confirmed: {0}")]
    Unavailable(String),
    #[error("the group stopped: {0}")]
    Stopped(String),
}

pub(crate) type PendingRead = oneshot::Sender<Result<u64, ReadError>>;
/// Asks a peer for whom it voted last. Gives `None` without a valid answer.
pub(crate) type AskVote = Box<dyn Fn(NodeId) -> BoxFuture<'static, Option<LeaderId>> + Send + Sync>;

pub(crate) fn unconfirmed() -> ReadError {
    ReadError::Unavailable(format!("no majority answered within {} s", READ_WAIT_MAX.as_secs()))
}

pub(crate) struct ReadRounds {
    pub raft: Raft<TypeConfig, StateMachine>,
    pub log: LogStore,
    pub reader: StateReader,
    pub ask_vote: AskVote,
}

impl ReadRounds {
    /// Runs rounds until the queue closes. Each serves the reads that were waiting when it began.
    pub async fn run(self, mut queue: mpsc::Receiver<PendingRead>) {
        let (mut waiting, mut turn) = (Vec::new(), 0);
        while queue.recv_many(&mut waiting, READS_MAX).await > 0 {
            // tokio runs a woken task next, so the first read would otherwise get a round alone.
            tokio::task::yield_now().await;
            let room = READS_MAX.saturating_sub(waiting.len());
            waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
            let mut chosen = std::pin::pin!(self.ask_chosen(turn));
            let result = match tokio::time::timeout(CHOSEN_WAIT_MAX, &mut chosen).await {
                Ok(Some(index)) => Ok(index),
                failed => {
                    turn += 1;
                    tokio::select! {
                        Some(index) = chosen, if failed.is_err() => Ok(index),
                        result = self.ask_all() => result,
                    }
                }
            };
            for read in waiting.drain(..) {
                let _ = read.send(result.clone());
            }
        }
    }

    /// Returns this node's leadership and the other voters, unless either is changing.
    fn stable_leadership(&self) -> Option<(LeaderId, Vec<NodeId>)> {
        // An applied entry of its own term means that all commits of earlier leaders are applied.
        let leader = self.reader.applied()?.leader_id;
        let (voted_for, members) = (self.log.voted_for(), self.reader.members_index());
        let metrics = self.raft.metrics();
        let m = metrics.borrow_watched();
        let [voters] = &m.membership_config.membership().get_joint_config()[..] else {
            return None;
        };
        // Metrics lag, but openraft publishes them between two membership changes. One change adds
        // or removes one voter, so each majority overlaps with these voters' majorities.
        let stable = m.running_state.is_ok()
            && m.current_leader == Some(m.id)
            && leader.node_id == m.id
            && voted_for == Some(leader)
            && voters.contains(&m.id)
            && m.membership_config.log_id().map(|id| id.index) == members;
        stable.then(|| (leader, voters.iter().copied().filter(|id| *id != m.id).collect()))
    }

    async fn ask_chosen(&self, turn: usize) -> Option<u64> {
        let (leader, peers) = self.stable_leadership()?;
        let index = self.log.wal().committed()?.index;
        let chosen = peers.iter().cycle().skip(turn % peers.len().max(1));
        let questions: Vec<_> =
            chosen.take(peers.len().div_ceil(2)).map(|peer| (self.ask_vote)(*peer)).collect();
        if join_all(questions).await.iter().any(|vote| *vote != Some(leader)) {
            return None;
        }
        if self.reader.applied()?.index < index {
            let wait = self.raft.wait(Some(READ_WAIT_MAX));
            wait.applied_index_at_least(Some(index), "read").await.ok()?;
        }
        Some(index)
    }

    async fn ask_all(&self) -> Result<u64, ReadError> {
        let round = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        match tokio::time::timeout(READ_WAIT_MAX, round).await.map_err(|_| unconfirmed())? {
            Ok(at) => Ok(at.log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(f))) => {
                Err(ReadError::NotLeader { leader: f.leader_id })
            }
            Err(RaftError::APIError(e)) => Err(ReadError::Unavailable(e.to_string())),
            Err(RaftError::Fatal(f)) => Err(ReadError::Stopped(f.to_string())),
        }
    }
}
