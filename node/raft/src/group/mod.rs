//! The interface of one raft group: propose, read, and watch leadership.

pub(crate) mod reads;

pub use self::reads::{READ_WAIT_MAX, READS_MAX, ReadError};
pub use crate::processes::NoSpace;

use self::reads::{PendingRead, ReadRounds, unconfirmed};
use super::acknowledged::{LogEnd, Rollback};
use super::{Command, GroupId, LogId, TypeConfig};
use crate::contact::Contact;
use crate::processes::Processes;
use crate::storage::state_machine::{StateMachine, StateReader};
use futures::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::{BasicNode, ChangeMembers, Raft};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::machine::Position;
use quorate_core::types::{NodeId, Outcome};
use quorate_net::workers::ChangeSignals;
use quorate_platform::boxed;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// Largest command, bytes: a raft message must fit a peer frame with room to spare.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;
/// Proposals waiting in one group; more are refused as busy.
pub const PROPOSALS_MAX: usize = 8_192;
/// Longest wait for a proposal to commit and apply. Its outcome is unknown then.
pub const PROPOSE_WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not appended here; ask the leader, if one is known.
    #[error("not the leader{}", .leader.map(|l| format!(", node {l} is")).unwrap_or_default())]
    NotLeader { leader: Option<NodeId> },
    /// Not appended: too many proposals are already queued.
    #[error("busy: {PROPOSALS_MAX} proposals are already queued")]
    Busy,
    /// Not appended: over [`COMMAND_BYTES_MAX`].
    #[error("a command of {0} bytes, at most {COMMAND_BYTES_MAX}")]
    TooLarge(usize),
    /// It may be committed, now or later.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The group stopped on this node (storage failed, or shutdown). It may be committed.
    #[error("the group stopped: {0}")]
    Stopped(String),
}

impl ProposeError {
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NotLeader { .. } | Self::Busy | Self::TooLarge(_) => Outcome::NotDone,
            Self::Unknown(_) | Self::Stopped(_) => Outcome::Unknown,
        }
    }
}

/// This node's view of who leads a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    pub is_leader: bool,
}

/// A group's metrics on this node. Log positions are indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GroupStatus {
    pub group: GroupId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub last_log: u64,
    pub committed: u64,
    pub last_applied: u64,
    /// Index covered by this node's newest snapshot.
    pub snapshot: u64,
    /// Voters of the newest membership, with their addresses.
    pub voters: BTreeMap<NodeId, String>,
    pub learners: BTreeMap<NodeId, String>,
    /// At the leader: entries each other node is behind. `None`: never heard from in this term.
    pub lag: BTreeMap<NodeId, Option<u64>>,
    /// Milliseconds since a majority last confirmed a leader, as far as this node knows.
    pub confirmed_ms: Option<u64>,
    /// Whether this node is still catching up with entries that the others have committed.
    pub is_behind: bool,
    /// See [`Group::avoid_leading`].
    pub avoids_leading: bool,
    /// Why the group has stopped on this node.
    pub stopped: Option<String>,
}

impl GroupStatus {
    pub fn has_member(&self, node: NodeId) -> bool {
        self.voters.contains_key(&node) || self.learners.contains_key(&node)
    }
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Change {
    AddLearner(NodeId, String),
    Promote(NodeId),
    Remove(NodeId),
}

pub(super) type Proposed = Result<(Position, Vec<u8>), ProposeError>;
type RaftHandle = Raft<TypeConfig, StateMachine>;

fn stopped(f: Fatal<TypeConfig>) -> ProposeError {
    ProposeError::Stopped(f.to_string())
}

/// `ForwardToLeader` comes before an entry is appended; `LogEntryDiscarded` after, and another
/// leader may still commit it.
fn write_error(e: ClientWriteError<TypeConfig>) -> ProposeError {
    match e {
        ClientWriteError::ForwardToLeader(f) => ProposeError::NotLeader { leader: f.leader_id },
        other => ProposeError::Unknown(other.to_string()),
    }
}

fn position(log_id: &LogId) -> Position {
    Position { term: log_id.committed_leader_id().term, index: log_id.index() }
}

fn timed_out() -> ProposeError {
    ProposeError::Unknown(format!("not applied within {} s", PROPOSE_WAIT_MAX.as_secs()))
}

async fn write_many(raft: &RaftHandle, commands: Vec<Command>) -> Vec<Proposed> {
    let count = commands.len();
    let mut out = Vec::with_capacity(count);
    match raft.client_write_many(commands, Default::default()).await {
        Err(f) => out.push(Err(stopped(f))),
        Ok(mut replies) => {
            while let Some(reply) = replies.next().await {
                out.push(match reply {
                    Ok(Ok(r)) => Ok((position(&r.log_id), r.response.0)),
                    Ok(Err(e)) => Err(write_error(e)),
                    Err(f) => Err(stopped(f)),
                });
            }
        }
    }
    // If the stream ended early, the outcome of the remaining commands is unknown.
    out.resize(count, Err(ProposeError::Unknown("no reply for this command of the batch".into())));
    out
}

struct GroupState {
    id: GroupId,
    node: NodeId,
    raft: RaftHandle,
    reader: StateReader,
    processes: Arc<Processes>,
    leadership: watch::Receiver<Leadership>,
    reads: mpsc::Sender<PendingRead>,
    proposals: Semaphore,
    contact: Arc<Contact>,
    avoids_leading: AtomicBool,
}

/// One raft group on this node. Cheap to clone.
#[derive(Clone)]
pub struct Group(Arc<GroupState>);

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Group({} on node {})", self.0.id, self.0.node)
    }
}

impl Group {
    pub(super) fn start(
        id: GroupId,
        node: NodeId,
        rounds: ReadRounds,
        processes: Arc<Processes>,
    ) -> Self {
        let (raft, reader) = (rounds.raft.clone(), rounds.reader.clone());
        let leadership = watch_leadership(node, &raft, reader.signals().clone());
        let (reads, queue) = mpsc::channel(READS_MAX);
        tokio::spawn(rounds.run(queue));
        let proposals = Semaphore::new(PROPOSALS_MAX);
        let contact = Arc::new(Contact::new(raft.metrics()));
        Self(Arc::new(GroupState {
            id,
            node,
            raft,
            reader,
            processes,
            leadership,
            reads,
            proposals,
            contact,
            avoids_leading: AtomicBool::new(false),
        }))
    }

    pub fn id(&self) -> GroupId {
        self.0.id
    }

    pub fn node(&self) -> NodeId {
        self.0.node
    }

    pub(super) fn raft(&self) -> &RaftHandle {
        &self.0.raft
    }

    pub fn reader(&self) -> &StateReader {
        &self.0.reader
    }

    pub(super) fn voters(&self) -> Vec<NodeId> {
        self.raft().metrics().borrow_watched().membership_config.membership().voter_ids().collect()
    }

    /// Checks that the disks have space. Call it before proposing a command that adds data.
    ///
    /// [`Self::propose`] does not check, so that other commands can use the disks' reserves.
    pub fn check_space(&self) -> Result<(), NoSpace> {
        self.0.processes.check_space(&self.voters())
    }

    /// Lists the nodes that were started twice, or whose disk is nearly full.
    pub fn warnings(&self) -> Vec<String> {
        self.0.processes.warnings(&self.voters())
    }

    /// Returns the node's feature level, which the group's state reaches a moment later.
    ///
    /// Before proposing a command that a later level added, check [`quorate_core::types::table::level()`].
    pub fn feature_level(&self) -> u32 {
        self.0.processes.level.get().number
    }

    /// Commits a command and returns its position and the state machine's reply.
    ///
    /// # Errors
    /// [`ProposeError::outcome`] tells whether the command may have been committed.
    pub async fn propose(&self, command: Vec<u8>) -> Proposed {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge(command.len()));
        }
        let _permit = self.0.proposals.try_acquire().map_err(|_| ProposeError::Busy)?;
        let write = self.raft().client_write(Command(command));
        match tokio::time::timeout(PROPOSE_WAIT_MAX, write).await.map_err(|_| timed_out())? {
            Ok(r) => Ok((position(&r.log_id), r.data.0)),
            Err(RaftError::APIError(e)) => Err(write_error(e)),
            Err(RaftError::Fatal(f)) => Err(stopped(f)),
        }
    }

    /// Commits several commands, in order, with one message to the raft task. One result each.
    pub async fn propose_many(&self, commands: Vec<Vec<u8>>) -> Vec<Proposed> {
        let asked = commands.len();
        let every = |e: ProposeError| (0..asked).map(|_| Err(e.clone())).collect();
        if let Some(large) = commands.iter().find(|c| c.len() > COMMAND_BYTES_MAX) {
            return every(ProposeError::TooLarge(large.len()));
        }
        let permits = u32::try_from(asked).unwrap_or(u32::MAX);
        let Ok(_permits) = self.0.proposals.try_acquire_many(permits) else {
            return every(ProposeError::Busy);
        };
        let write = write_many(self.raft(), commands.into_iter().map(Command).collect());
        tokio::time::timeout(PROPOSE_WAIT_MAX, write).await.unwrap_or_else(|_| every(timed_out()))
    }

    /// Waits until a read on this node is linearizable, and returns the read index.
    ///
    /// A majority must confirm this node's leadership after the call began, and the node must have
    /// applied all earlier commits. Concurrent readers share one round.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let (tx, rx) = oneshot::channel();
        self.0.reads.try_send(tx).map_err(|e| match e {
            mpsc::error::TrySendError::Full(_) => {
                ReadError::Unavailable(format!("{READS_MAX} reads are already queued"))
            }
            mpsc::error::TrySendError::Closed(_) => ReadError::Stopped("shutdown".into()),
        })?;
        match tokio::time::timeout(READ_WAIT_MAX, rx).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ReadError::Stopped("shutdown".into())),
            Err(_) => Err(unconfirmed()),
        }
    }

    /// Reads this node's applied state; call [`Self::read_index`] before for a linearizable read.
    pub fn view<T>(&self, read: impl FnOnce(&dyn KvRead) -> T) -> Result<T, KvError> {
        self.0.reader.view(read)
    }

    /// See [`StateReader::fixed_view`].
    pub fn fixed_view(&self) -> Result<Arc<dyn crate::store::View>, KvError> {
        self.0.reader.fixed_view()
    }

    /// See [`StateReader::state_hash`].
    pub fn state_hash(&self) -> Result<(Option<u64>, [u8; 32]), KvError> {
        self.0.reader.state_hash()
    }

    /// Asks `node` to take over. Watch [`Self::leadership`] for the result.
    ///
    /// Does nothing if `node` is this node: openraft would step down, and a single-node group would
    /// never elect a leader again.
    #[boxed]
    pub async fn transfer_to(&self, node: NodeId) -> Result<(), String> {
        if node == self.node() {
            return Ok(());
        }
        let transfer = self.raft().trigger().transfer_leader(node).await;
        transfer.map_err(|e| e.to_string())
    }

    /// Sets whether this node may stand for election. It votes and follows either way.
    pub fn may_lead(&self, may: bool) {
        self.raft().runtime_config().elect(may);
    }

    /// Sets whether this node passes leadership on. It still leads if no other node can.
    pub fn avoid_leading(&self, avoid: bool) {
        self.0.avoids_leading.store(avoid, Ordering::Relaxed);
    }

    /// Whether this node reaches no majority, or not the leader that the others follow.
    pub fn is_cut_off(&self) -> bool {
        self.0.contact.is_cut_off()
    }

    pub(super) fn contact(&self) -> &Arc<Contact> {
        &self.0.contact
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    pub fn is_leader(&self) -> bool {
        self.0.leadership.borrow().is_leader
    }

    /// Returns the committed position that each member acknowledged. Empty on followers.
    pub(super) fn acknowledged(&self) -> Vec<(NodeId, LogEnd)> {
        let receiver = self.raft().metrics();
        let m = receiver.borrow_watched();
        let leader = m.vote.leader_id;
        if !m.vote.committed || leader.node_id != self.0.node {
            return Vec::new();
        }
        let end = |(node, upto): (&NodeId, &Option<LogId>)| {
            // Skip a node that has not replied in this term: it may not know this leader.
            upto.as_ref()?;
            let log = (*upto).min(m.cluster_committed);
            let leader = Some(leader);
            Some((*node, LogEnd { log, leader }))
        };
        m.replication.iter().flatten().filter_map(end).collect()
    }

    /// Returns the members that are known to be rolled back.
    pub fn rolled_back(&self) -> BTreeMap<NodeId, Rollback> {
        let mut all = self.0.processes.acknowledged.rolled_back();
        let status = self.status();
        all.retain(|node, _| status.has_member(*node));
        all
    }

    /// Waits until the group's task ends, and returns the reason.
    pub(super) async fn ended(&self) -> String {
        // Unlike the full metrics, these do not wake this task for each entry at a leader.
        let mut changes = self.raft().server_metrics();
        while changes.changed().await.is_ok() {}
        match &self.raft().metrics().borrow_watched().running_state {
            Err(why) => why.to_string(),
            Ok(()) => "its task panicked; see the log above".into(),
        }
    }

    pub fn status(&self) -> GroupStatus {
        let (confirmed_ms, is_behind) = (self.0.contact.age_ms(), self.0.contact.is_behind());
        let receiver = self.raft().metrics();
        let m = receiver.borrow_watched();
        let index = |l: &Option<LogId>| l.as_ref().map_or(0, |l| l.index());
        let membership = m.membership_config.membership();
        let address =
            |id: NodeId| membership.get_node(&id).map(|n| n.addr.clone()).unwrap_or_default();
        let last_log = m.last_log_index.unwrap_or(0);
        let lag = m.replication.iter().flatten().filter(|(id, _)| **id != self.0.node);
        GroupStatus {
            group: self.0.id,
            leader: m.current_leader,
            term: m.current_term,
            last_log,
            committed: index(&m.local_committed),
            last_applied: index(&m.last_applied),
            snapshot: index(&m.snapshot),
            voters: membership.voter_ids().map(|id| (id, address(id))).collect(),
            learners: membership.non_write_voter_ids().map(|id| (id, address(id))).collect(),
            lag: lag
                .map(|(id, at)| (*id, at.as_ref().map(|l| last_log.saturating_sub(l.index()))))
                .collect(),
            confirmed_ms,
            is_behind,
            avoids_leading: self.0.avoids_leading.load(Ordering::Relaxed),
            stopped: m.running_state.as_ref().err().map(ToString::to_string),
        }
    }

    /// Executes one membership step. This node must be the leader.
    ///
    /// A step changes at most one voter, so it is one log entry and cannot stop halfway.
    ///
    /// With `checked`, the voters change only if they are still these.
    pub(super) async fn change(
        &self,
        change: Change,
        checked: Option<BTreeSet<NodeId>>,
    ) -> Result<(), String> {
        let s = self.status();
        if !self.is_leader() {
            return Err(match s.leader {
                Some(l) => format!("not the leader, node {l} is"),
                None => "no leader".into(),
            });
        }
        // The status already shows an uncommitted change, which the next leader may drop.
        let applied = self.reader().members();
        if !applied.voter_ids().eq(s.voters.keys().copied())
            || applied.nodes().count() != s.voters.len() + s.learners.len()
        {
            return Err("the last change of members is not committed yet".into());
        }
        let require_checked = || match &checked {
            Some(voters) if !s.voters.keys().eq(voters) => {
                Err("another command has changed the voters")
            }
            _ => Ok(()),
        };
        let raft = self.raft();
        let done = match change {
            Change::AddLearner(id, address) => {
                let at = s.learners.get(&id);
                if at == Some(&address) || s.voters.contains_key(&id) {
                    return Ok(());
                }
                raft.add_learner(id, BasicNode::new(address), false).await
            }
            Change::Promote(id) if s.voters.contains_key(&id) => return Ok(()),
            Change::Promote(id) => {
                require_checked()?;
                let add = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
                raft.change_membership(add, true).await
            }
            Change::Remove(id) if s.voters.contains_key(&id) => {
                require_checked()?;
                // The next leader executes the removal.
                if id == self.node() {
                    let others = s.voters.keys().filter(|other| **other != id);
                    let lags = others.filter_map(|other| Some(((*s.lag.get(other)?)?, *other)));
                    if let Some((_, next)) = lags.min() {
                        self.transfer_to(next).await?;
                    }
                    return Err("this node leads the group and is to be removed: leadership must move first".into());
                }
                let remove = ChangeMembers::RemoveVoters(BTreeSet::from([id]));
                raft.change_membership(remove, false).await
            }
            Change::Remove(id) if s.learners.contains_key(&id) => {
                let remove = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
                raft.change_membership(remove, false).await
            }
            Change::Remove(_) => return Ok(()),
        };
        done.map(drop).map_err(|e| e.to_string())
    }
}

fn watch_leadership(
    node: NodeId,
    raft: &RaftHandle,
    signals: Arc<ChangeSignals>,
) -> watch::Receiver<Leadership> {
    // Unlike the full metrics, those of the server do not change with each entry at a leader.
    let (mut metrics, mut server) = (raft.metrics(), raft.server_metrics());
    let (tx, rx) = watch::channel(Leadership::default());
    tokio::spawn(async move {
        loop {
            let announced = {
                let s = server.borrow_watched();
                (s.vote, s.current_leader)
            };
            let (now, is_current) = {
                let m = metrics.borrow_watched();
                let stopped = m.running_state.is_err();
                let leader = m.current_leader.filter(|_| !stopped);
                let is_leader = leader == Some(node);
                let now = Leadership { leader, term: m.current_term, is_leader };
                (now, (m.vote, m.current_leader) == announced)
            };
            if tx.send_if_modified(|old| std::mem::replace(old, now) != now) {
                signals.leadership.raise();
            }
            // openraft updates the full metrics a moment after those of the server.
            let changed = if is_current { server.changed().await } else { metrics.changed().await };
            if changed.is_err() {
                // The raft task is gone: this node leads nothing any more.
                tx.send_replace(Leadership { term: now.term, ..Leadership::default() });
                return signals.leadership.raise();
            }
        }
    });
    rx
}
