//! The form in which nodes send and store raft's own data, and conversions to openraft's types.
//!
//! openraft is built without serde, so an upgrade of it cannot change any bytes. The order of fields
//! and variants is the format; see `docs/format.md`. Conversions move commands, and never copy them.

use crate::wal::LogPos;
use crate::{
    Command, Entry, LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, EntryPayload};
use quorate_core::types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

pub fn to_log_id(p: LogPos) -> LogId {
    LogId::new(LeaderId { term: p.term, node_id: p.node }, p.index)
}

pub fn to_pos(id: LogId) -> LogPos {
    LogPos { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PlainLeader {
    pub term: u64,
    pub node_id: NodeId,
}

impl From<LeaderId> for PlainLeader {
    fn from(LeaderId { term, node_id }: LeaderId) -> Self {
        Self { term, node_id }
    }
}

impl From<PlainLeader> for LeaderId {
    fn from(PlainLeader { term, node_id }: PlainLeader) -> Self {
        Self { term, node_id }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PlainVote {
    pub leader_id: PlainLeader,
    /// Whether a majority has granted it.
    committed: bool,
}

impl From<Vote> for PlainVote {
    fn from(vote: Vote) -> Self {
        Self { leader_id: vote.leader_id.into(), committed: vote.committed }
    }
}

impl From<PlainVote> for Vote {
    fn from(vote: PlainVote) -> Self {
        Self { leader_id: vote.leader_id.into(), committed: vote.committed }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PlainLogEnd {
    pub log: Option<LogPos>,
    pub leader: Option<PlainLeader>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PlainMembers {
    /// A commit needs a majority of each set.
    voters: Vec<BTreeSet<NodeId>>,
    /// The peer addresses of voters and learners.
    addresses: BTreeMap<NodeId, String>,
}

impl From<&Membership> for PlainMembers {
    fn from(members: &Membership) -> Self {
        Self {
            voters: members.get_joint_config().clone(),
            addresses: members.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
        }
    }
}

impl TryFrom<PlainMembers> for Membership {
    type Error = io::Error;

    /// Fails if a voter has no address.
    fn try_from(members: PlainMembers) -> io::Result<Self> {
        let nodes = members.addresses.into_iter().map(|(id, addr)| (id, BasicNode { addr }));
        Self::new(members.voters, BTreeMap::from_iter(nodes)).map_err(io::Error::other)
    }
}

/// The last applied entry and membership of a state or a snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub struct PlainApplied {
    last: Option<LogPos>,
    members_at: Option<LogPos>,
    members: PlainMembers,
}

impl PlainApplied {
    pub fn new(last: Option<LogId>, members: &StoredMembership) -> Self {
        Self {
            last: last.map(to_pos),
            members_at: members.log_id().map(to_pos),
            members: members.membership().into(),
        }
    }
}

impl TryFrom<PlainApplied> for SnapshotMeta {
    type Error = io::Error;

    fn try_from(PlainApplied { last, members_at, members }: PlainApplied) -> io::Result<Self> {
        Ok(Self {
            last_log_id: last.map(to_log_id),
            last_membership: StoredMembership::new(members_at.map(to_log_id), members.try_into()?),
        })
    }
}

#[derive(Clone, Serialize, Deserialize)]
enum PlainPayload {
    Blank,
    Command(Command),
    Members(PlainMembers),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PlainAppend {
    pub vote: PlainVote,
    previous: Option<LogPos>,
    entries: Vec<(LogPos, PlainPayload)>,
    committed: Option<LogPos>,
}

impl From<AppendEntriesRequest<TypeConfig>> for PlainAppend {
    fn from(append: AppendEntriesRequest<TypeConfig>) -> Self {
        let entries = append.entries.into_iter().map(|entry| {
            let payload = match entry.payload {
                EntryPayload::Blank => PlainPayload::Blank,
                EntryPayload::Normal(command) => PlainPayload::Command(command),
                EntryPayload::Membership(members) => PlainPayload::Members((&members).into()),
            };
            (to_pos(entry.log_id), payload)
        });
        Self {
            vote: append.vote.into(),
            previous: append.prev_log_id.map(to_pos),
            entries: entries.collect(),
            committed: append.leader_commit.map(to_pos),
        }
    }
}

impl TryFrom<PlainAppend> for AppendEntriesRequest<TypeConfig> {
    type Error = io::Error;

    fn try_from(append: PlainAppend) -> io::Result<Self> {
        let entries = append.entries.into_iter().map(|(pos, payload)| {
            let payload = match payload {
                PlainPayload::Blank => EntryPayload::Blank,
                PlainPayload::Command(command) => EntryPayload::Normal(command),
                PlainPayload::Members(members) => EntryPayload::Membership(members.try_into()?),
            };
            Ok(Entry { log_id: to_log_id(pos), payload })
        });
        Ok(Self {
            vote: append.vote.into(),
            prev_log_id: append.previous.map(to_log_id),
            entries: entries.collect::<io::Result<_>>()?,
            leader_commit: append.committed.map(to_log_id),
        })
    }
}

/// A follower's answer. It names no entry, so it can confirm only what was sent.
#[derive(Debug, Serialize, Deserialize)]
pub enum PlainAppendReply {
    Success,
    /// The follower lacks the entry before those of the append.
    Conflict,
    HigherVote(PlainVote),
}

impl From<AppendResult<TypeConfig>> for PlainAppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PlainVoteRequest {
    pub vote: PlainVote,
    last: Option<LogPos>,
    /// The vote of the leader that asked the candidate to take over.
    transfer_from: Option<PlainVote>,
}

impl From<VoteRequest<TypeConfig>> for PlainVoteRequest {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(to_pos),
            transfer_from: request.leadership_transfer_from.map(Into::into),
        }
    }
}

impl From<PlainVoteRequest> for VoteRequest<TypeConfig> {
    fn from(request: PlainVoteRequest) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last.map(to_log_id),
            leadership_transfer_from: request.transfer_from.map(Into::into),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PlainVoteReply {
    vote: PlainVote,
    granted: bool,
    last: Option<LogPos>,
}

impl From<VoteResponse<TypeConfig>> for PlainVoteReply {
    fn from(VoteResponse { vote, vote_granted, last_log_id }: VoteResponse<TypeConfig>) -> Self {
        Self { vote: vote.into(), granted: vote_granted, last: last_log_id.map(to_pos) }
    }
}

impl From<PlainVoteReply> for VoteResponse<TypeConfig> {
    fn from(PlainVoteReply { vote, granted, last }: PlainVoteReply) -> Self {
        Self { vote: vote.into(), vote_granted: granted, last_log_id: last.map(to_log_id) }
    }
}

/// A leader's request that the node `to` takes over, once it has the entry `last`.
#[derive(Clone, Serialize, Deserialize)]
pub struct PlainTransfer {
    pub vote: PlainVote,
    to: NodeId,
    last: Option<LogPos>,
}

impl From<TransferLeaderRequest<TypeConfig>> for PlainTransfer {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            vote: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(to_pos),
        }
    }
}

impl From<PlainTransfer> for TransferLeaderRequest<TypeConfig> {
    fn from(PlainTransfer { vote, to, last }: PlainTransfer) -> Self {
        Self::new(vote.into(), to, last.map(to_log_id))
    }
}
