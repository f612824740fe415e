//! Handles raft messages from the other nodes of the cluster.
//!
//! The leader or candidate in a message must be the node named in the sender's certificate.

use super::known_nodes::GroupPeers;
use super::protocol::{
    Admission, Answer, Envelope, Message, RaftCall, WIRE_VERSION, exclusion_reason,
};
use super::router::Router;
use super::transfer::Incoming;
use crate::GroupId;
use crate::acknowledged::{LogEnd, LogEnds, Rollback, Standing};
use crate::group::Group;
use crate::plain::{PlainVote, to_log_id};
use crate::processes::{NoSpace, Process};
use crate::space::{Reservation, Space};
use crate::storage::log_store::LogStore;
use crate::storage::state_machine::{Snapshot, SnapshotSource, StateReader};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::RwLock;
use quorate_core::types::{NodeId, codec};
use quorate_core::version::refuse_unreadable;
use quorate_net::peer::{self, PeerIdentity, Service, ServiceError};
use quorate_protocol::request::Replied;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Applies to each peer separately.
pub const RAFT_IN_FLIGHT_MAX: usize = 512;
/// The wait for other peers before a starting process gets its answer. Well below its timeout.
const CONSULT_WAIT_MAX: Duration = Duration::from_millis(700);
/// How long an append waits for the one that was sent before it. Well below its timeout.
const ORDER_WAIT_MAX: Duration = Duration::from_secs(1);

/// A group that runs on this node, with its log and the snapshot it is receiving.
pub struct Member {
    pub group: Group,
    pub log: LogStore,
    pub incoming: tokio::sync::Mutex<Option<Incoming>>,
}

impl Member {
    pub fn end(&self) -> LogEnd {
        log_end(&self.log, self.group.reader())
    }
}

/// Returns the end of a group's log, including entries covered by an installed snapshot.
pub fn log_end(log: &LogStore, reader: &StateReader) -> LogEnd {
    let last = log.wal().bounds().1.map(to_log_id);
    LogEnd { log: last.max(reader.applied()), leader: log.voted_for() }
}

fn failed(e: impl ToString) -> ServiceError {
    ServiceError::Failed(e.to_string())
}

pub type Groups = Arc<RwLock<BTreeMap<GroupId, Arc<Member>>>>;

/// Returns the other nodes of all groups, with the addresses at which they joined.
pub fn other_members(groups: &Groups) -> BTreeMap<NodeId, String> {
    let mut others = BTreeMap::new();
    for member in groups.read().values() {
        let status = member.group.status();
        others.extend(status.voters.into_iter().chain(status.learners));
        others.remove(&member.group.node());
    }
    others
}

/// Records the members, and those that were removed, so that their ids are refused permanently.
///
/// Uses the applied membership, because an uncommitted one may still be reverted. It must also run
/// before a removal, because a node that has just joined has recorded nobody yet.
pub fn note_removals(groups: &Groups, router: &Router) {
    let groups = Vec::from_iter(groups.read().values().map(|member| member.group.clone()));
    let applied = groups.iter().filter_map(|group| {
        let members = group.reader().members();
        let index = members.log_id().as_ref()?.index();
        let others = members.nodes().map(|(id, _)| *id).filter(|id| *id != group.node());
        Some((group.id(), GroupPeers { index, nodes: others.collect() }))
    });
    router.known.note_peers(applied.collect());
}

pub struct RaftService {
    pub groups: Groups,
    pub router: Router,
}

#[async_trait]
impl Service for RaftService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        self.receive(from, None, body).await
    }

    async fn answer_from(
        &self,
        from: PeerIdentity,
        source: IpAddr,
        body: Bytes,
    ) -> Result<peer::Answer, ServiceError> {
        Ok(peer::Answer { body: self.receive(from, Some(source), body).await?, departing: None })
    }
}

impl RaftService {
    async fn receive(
        &self,
        from: PeerIdentity,
        source: Option<IpAddr>,
        body: Bytes,
    ) -> Result<Vec<u8>, ServiceError> {
        let request: Envelope<Message> = codec::decode("raft message", WIRE_VERSION, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        drop(body);
        refuse_unreadable(request.process.level.number).map_err(|why| {
            let refusal = format!("refused a raft message of node {}: {why}", from.node);
            tracing::error!("{refusal}");
            ServiceError::Forbidden(refusal)
        })?;
        // The sender may belong to an earlier cluster with the same ids. The reply's incarnation
        // shows it why this fails.
        if request.receiver.is_some_and(|meant| meant != self.router.known.own()) {
            let why = "the message is for another data directory".to_owned();
            return Ok(self.router.encode(None, Answer::Failed(why)));
        }
        let hello = matches!(request.body, Message::Hello);
        let met = if hello {
            // The sender may not be a member yet, so do not store its incarnation.
            self.router.known.may_join(from.node, request.incarnation)
        } else {
            self.router.known.meet(from.node, request.incarnation)
        };
        met.map_err(|e| {
            tracing::error!("refused a raft message: {e}");
            ServiceError::Forbidden(e.to_string())
        })?;
        if !hello {
            self.router.processes.level.raise(request.process.level).map_err(failed)?;
        }
        let mut process = Process { node: from.node, ..request.process };
        if let Some(source) = source.filter(|_| process.listen.ip().is_unspecified()) {
            process.listen.set_ip(source.to_canonical());
        }
        let start = process.start;
        // From the answers to these two, a refused process learns of the other one.
        let open_to_all = matches!(request.body, Message::Presence(_) | Message::Rejoin(_));
        let answer = match self.router.processes.meet(process) {
            Err(why) if !open_to_all => Answer::Failed(why),
            _ => match self.refuse_if_excluded(&request.body) {
                Some(refusal) => refusal,
                None => self
                    .handle(&from, start, request.body)
                    .await?
                    .map_or_else(Answer::Failed, Replied::into_wire),
            },
        };
        Ok(self.router.encode(None, answer))
    }

    /// Decides about the process `start` of `node`, after asking the other peers whom they met.
    async fn decide_admission(&self, node: NodeId, start: u64, has: &LogEnds) -> Admission {
        let peers = other_members(&self.groups).into_keys().filter(|peer| *peer != node);
        join_all(peers.map(|peer| self.router.exchange_presence(peer, CONSULT_WAIT_MAX))).await;
        // A copy's log says nothing about the node, so it must not mark the node as rolled back.
        if !self.router.processes.may_admit(start) {
            return Admission::Contested;
        }
        self.check_rollback(node, has).map_or(Admission::Granted, Admission::RolledBack)
    }

    fn member(&self, id: GroupId) -> Result<Arc<Member>, ServiceError> {
        let groups = self.groups.read();
        groups.get(&id).cloned().ok_or_else(|| ServiceError::Invalid(format!("no group {id} here")))
    }

    fn group(&self, id: GroupId) -> Result<Group, ServiceError> {
        Ok(self.member(id)?.group.clone())
    }

    /// Refuses messages that rely on this node's log or vote while it is not taking part.
    fn refuse_if_excluded(&self, message: &Message) -> Option<Answer> {
        let standing = self.router.acknowledged.standing();
        let asks = matches!(
            message,
            Message::Status(_)
                | Message::MayJoin(..)
                | Message::Acknowledged(..)
                | Message::Rejoin(_)
                | Message::Presence(_)
        );
        match standing {
            Standing::Member => None,
            _ if asks => None,
            Standing::RolledBack(why) => Some(Answer::RolledBack(why)),
            Standing::Asking if matches!(message, Message::Hello) => None,
            Standing::Asking | Standing::Duplicate => {
                Some(Answer::Failed(exclusion_reason(standing)))
            }
        }
    }

    /// Checks `from` for a rollback, using current progress for the groups this node leads.
    fn check_rollback(&self, from: NodeId, has: &LogEnds) -> Option<Rollback> {
        let groups = self.groups.read().clone();
        for (id, member) in groups {
            for (node, end) in member.group.acknowledged() {
                self.router.acknowledged.learn(node, id, &end);
            }
        }
        self.router.acknowledged.check_rollback(from, has)
    }

    /// Records a leader's broadcast, and checks this node against it.
    fn record_broadcast(&self, group: GroupId, ends: &[(NodeId, LogEnd)]) {
        for (node, end) in ends {
            self.router.acknowledged.learn(*node, group, end);
        }
        if self.router.acknowledged.standing() != Standing::Member {
            return;
        }
        let Ok(member) = self.member(group) else {
            return;
        };
        let own = member.group.node();
        if let Some(why) =
            self.router.acknowledged.check_rollback(own, &LogEnds::from([(group, member.end())]))
        {
            self.router.acknowledged.exclude(why);
        }
    }

    /// Answers a message. The inner error becomes [`Answer::Failed`].
    async fn handle(
        &self,
        from: &PeerIdentity,
        start: u64,
        message: Message,
    ) -> Result<Result<Replied<Answer>, String>, ServiceError> {
        let check_sender = |vote: &PlainVote| {
            if vote.leader_id.node_id == from.node {
                return Ok(());
            }
            let why = format!("{from} sent a message as node {}", vote.leader_id.node_id);
            tracing::error!("refused a raft message: {why}");
            Err(ServiceError::Forbidden(why))
        };

        Ok(Ok(match message.into() {
            RaftCall::Hello(reply) => {
                let groups = self.groups.read().clone();
                let initialized = groups
                    .iter()
                    .filter(|(_, m)| !m.group.status().voters.is_empty())
                    .map(|(id, _)| *id)
                    .collect();
                reply.send(initialized)
            }
            RaftCall::Append(g, r, confirmed_ms, overlaps, reply) => {
                check_sender(&r.vote)?;
                let r = AppendEntriesRequest::try_from(r).map_err(failed)?;
                let (member, previous) = (self.member(g)?, r.prev_log_id);
                let group = &member.group;
                // Each request has a task of its own, so this one may have overtaken another.
                if overlaps {
                    let in_order = member.log.wait_for_end(move |end| end >= previous);
                    let _ = tokio::time::timeout(ORDER_WAIT_MAX, in_order).await;
                }
                // Other nodes may have finished a deletion that would free this disk, too.
                if !r.entries.is_empty()
                    && group.check_space() == Err(NoSpace::Here)
                    && self.router.processes.measure_disk().is_some_and(Space::is_very_low)
                {
                    return Ok(Err(NoSpace::Here.to_string()));
                }
                let committed = r.leader_commit.as_ref().map_or(0, |last| last.index());
                let appended = group.raft().append_entries(r).await.map_err(failed)?;
                if let Some(ms) = confirmed_ms {
                    group.contact().record_commit(committed);
                    group.contact().confirm(std::time::Duration::from_millis(ms));
                }
                reply.send(appended.into())
            }
            RaftCall::Vote(g, r, reply) => {
                check_sender(&r.vote)?;
                let r = VoteRequest::from(r);
                if let Some(why) =
                    self.router.acknowledged.check_last_entry(from.node, g, r.last_log_id, None)
                {
                    return Ok(Err(why.to_string()));
                }
                reply.send(self.group(g)?.raft().vote(r).await.map_err(failed)?.into())
            }
            RaftCall::PreVote(g, r, reply) => {
                check_sender(&r.vote)?;
                let r = VoteRequest::from(r);
                if let Some(why) =
                    self.router.acknowledged.check_last_entry(from.node, g, r.last_log_id, None)
                {
                    return Ok(Err(why.to_string()));
                }
                reply.send(self.group(g)?.raft().pre_vote(r).await.map_err(failed)?.into())
            }
            RaftCall::Transfer(g, r, reply) => {
                check_sender(&r.vote)?;
                let done = self.group(g)?.raft().handle_transfer_leader(r.into()).await;
                match done.map_err(failed)? {
                    Ok(()) => reply.send(()),
                    Err(why) => return Ok(Err(why.to_string())),
                }
            }
            RaftCall::SnapshotBegin(group, id, len, reply) => {
                let member = self.member(group)?;
                let mut incoming = member.incoming.lock().await;
                let dir = member.group.reader().incoming_dir();
                let (new, offset) = Incoming::begin(dir, id, len).await.map_err(failed)?;
                // The rest of the file, and its rows in the store.
                if Reservation::new(dir, 2 * len - offset).is_none() {
                    return Ok(Err("this node's disk has no space for the snapshot".into()));
                }
                *incoming = Some(new);
                reply.send(offset)
            }
            RaftCall::SnapshotChunk(group, id, offset, data, reply) => {
                let member = self.member(group)?;
                let mut incoming = member.incoming.lock().await;
                match incoming.as_mut().filter(|i| i.id() == id) {
                    Some(i) => reply.send(i.take(offset, data).await.map_err(failed)?),
                    None => return Ok(Err("no such transfer; restart it".into())),
                }
            }
            RaftCall::SnapshotInstall(group, id, len, vote, meta, reply) => {
                check_sender(&vote)?;
                let (vote, meta) = (vote.into(), meta.try_into().map_err(failed)?);
                let member = self.member(group)?;
                let mut incoming = member.incoming.lock().await;
                let Some(i) = incoming.take().filter(|i| i.id() == id) else {
                    return Ok(Err("no such transfer; restart it".into()));
                };
                match i.finish(len).await {
                    Err(why) => return Ok(Err(why)),
                    Ok(file) => {
                        let s = Snapshot { meta, snapshot: SnapshotSource::Received(file) };
                        let done = member.group.raft().install_full_snapshot(vote, s).await;
                        reply.send(done.map_err(failed)?.vote.into())
                    }
                }
            }
            RaftCall::VotedFor(g, reply) => {
                reply.send(self.member(g)?.log.voted_for().map(Into::into))
            }
            RaftCall::Status(g, reply) => reply.send(Box::new(self.group(g)?.status())),
            RaftCall::Change(g, c, checked, reply) => {
                note_removals(&self.groups, &self.router);
                match self.group(g)?.change(c, checked).await {
                    Ok(()) => reply.send(()),
                    Err(why) => return Ok(Err(why)),
                }
            }
            RaftCall::MayJoin(node, incarnation, reply) => {
                match self.router.known.may_join(node, incarnation) {
                    Ok(()) => reply.send(()),
                    Err(e) => return Ok(Err(e.to_string())),
                }
            }
            RaftCall::Acknowledged(group, ends, reply) => {
                self.record_broadcast(group, &ends);
                reply.send(())
            }
            RaftCall::Rejoin(has, reply) => {
                let admission = self.decide_admission(from.node, start, &has).await;
                reply.send((admission, self.router.processes.history(from.node)))
            }
            RaftCall::Presence(sightings, reply) => {
                self.router.processes.merge(sightings);
                reply.send(self.router.processes.running())
            }
        }))
    }
}
