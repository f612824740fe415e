//! The messages between the nodes of one cluster.

use crate::acknowledged::{LogEnd, LogEnds, Rollback, Standing};
use crate::group::{Change, GroupStatus};
use crate::processes::{Process, Sighting};
use crate::{GroupId, LeaderId, SnapshotMeta, TypeConfig, Vote};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quorate_core::types::NodeId;
use quorate_net::peer::CallError;
use serde::{Deserialize, Serialize};

pub const WIRE_VERSION: u8 = 2;

#[derive(Serialize, Deserialize)]
pub enum Message {
    Hello,
    /// The last field is the milliseconds since a majority confirmed the leader.
    Append(GroupId, AppendEntriesRequest<TypeConfig>, Option<u64>),
    Vote(GroupId, VoteRequest<TypeConfig>),
    PreVote(GroupId, VoteRequest<TypeConfig>),
    Transfer(GroupId, TransferLeaderRequest<TypeConfig>),
    SnapshotBegin {
        group: GroupId,
        id: String,
        len: u64,
    },
    SnapshotChunk {
        group: GroupId,
        id: String,
        offset: u64,
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    SnapshotInstall {
        group: GroupId,
        id: String,
        len: u64,
        hash: [u8; 32],
        vote: Vote,
        meta: SnapshotMeta,
    },
    Status(GroupId),
    Change(GroupId, Change),
    /// Whether a node with this id and incarnation may join.
    MayJoin(NodeId, u64),
    /// The leader's report of what each member acknowledged.
    Acknowledged(GroupId, Vec<(NodeId, LogEnd)>),
    /// Asks whether the sender runs twice, or had acknowledged more than this.
    Rejoin(LogEnds),
    /// The processes that the sender knows to be running.
    Presence(Vec<Sighting>),
    /// Asks for whom the receiver voted last, to confirm a read.
    VotedFor(GroupId),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Hello {
        initialized: Vec<GroupId>,
    },
    Append(AppendEntriesResponse<TypeConfig>),
    Vote(VoteResponse<TypeConfig>),
    Transfer(TransferLeaderResponse<TypeConfig>),
    /// Bytes of the snapshot received so far.
    Offset(u64),
    Installed(SnapshotResponse<TypeConfig>),
    Status(Box<GroupStatus>),
    Done,
    /// The request failed, or its outcome is unknown.
    Failed(String),
    /// With all known processes of the sender's node.
    Rejoin(Admission, Vec<Sighting>),
    Presence(Vec<Sighting>),
    /// Refused, because the receiver was rolled back.
    RolledBack(Rollback),
    VotedFor(Option<LeaderId>),
}

/// One peer's decision about a starting process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    Granted,
    /// Another process has or wants its node id.
    Contested,
    RolledBack(Rollback),
}

#[derive(Serialize, Deserialize)]
pub struct Envelope<T> {
    pub incarnation: u64,
    pub process: Process,
    pub body: T,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    Answer(String),
}

pub fn exclusion_reason(standing: Standing) -> String {
    match standing {
        Standing::RolledBack(why) => format!("this node is excluded: {why}"),
        Standing::Duplicate => "another process runs as this node".into(),
        _ => "this node is waiting for a peer to check its log for a rollback".into(),
    }
}

pub fn unexpected(answer: &Answer) -> RequestError {
    RequestError::Answer(format!("unexpected answer {answer:?}"))
}

impl From<String> for RequestError {
    fn from(reason: String) -> Self {
        Self::Answer(reason)
    }
}
