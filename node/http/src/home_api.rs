//! The interface between the client plane and a home node.
//!
//! `node/home` implements [`Perform`] and [`HomeApi`], and forwards requests to the shard leader.

use crate::input::short_header;
use axum::http::{HeaderName, HeaderValue};
use bytes::Bytes;
use futures::stream::BoxStream;
use quorate_authz::grant::{GrantHash, GrantRefusal, GrantSecret, split_token};
use quorate_authz::membership::ChatRefusal;
use quorate_authz::service::ServiceRefusal;
use quorate_core::types::{
    BlobId, ChatId, GrantSecretHash, MessageId, Outcome, RequestId, Revision,
};
use quorate_protocol::api::events::Event;
use quorate_protocol::api::objects::GetObject;
use quorate_protocol::api::sync::{SyncCursor, SyncEvent};
use quorate_protocol::api::{POSITION_HEADER, QuorumProblem};
use quorate_protocol::code::StatementCode;
use quorate_protocol::operation::Operation;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// An unverified access token or service token, with the hashes that each check needs.
///
/// Only the text is serialised, so a node never believes a hash from another node.
#[derive(Clone)]
pub struct GrantText {
    text: Arc<str>,
    /// The length of the text before the secret.
    signed_len: usize,
    hash: GrantHash,
    secret_hash: Option<GrantSecretHash>,
}

impl GrantText {
    /// Returns the text without the grant's secret.
    pub fn as_str(&self) -> &str {
        &self.text[..self.signed_len]
    }

    /// Returns the whole text, which only nodes of this home may see.
    pub fn expose(&self) -> &str {
        &self.text
    }

    pub fn secret(&self) -> Option<GrantSecret> {
        split_token(&self.text).1
    }

    pub fn secret_hash(&self) -> Option<GrantSecretHash> {
        self.secret_hash
    }

    pub fn grant_hash(&self) -> &GrantHash {
        &self.hash
    }
}

impl From<&str> for GrantText {
    fn from(text: &str) -> Self {
        let (signed, secret) = split_token(text);
        let (hash, secret_hash) = (GrantHash::of(signed), secret.map(|secret| secret.hash()));
        Self { text: text.into(), signed_len: signed.len(), hash, secret_hash }
    }
}

impl fmt::Debug for GrantText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantText(..)")
    }
}

impl Serialize for GrantText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for GrantText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(String::deserialize(deserializer)?.as_str().into())
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Caller {
    /// The unverified grant or service token. The node that runs the operation verifies it.
    pub grant: GrantText,
    /// Echoed in the reply and recorded in custodians' logs.
    pub request: RequestId,
}

impl fmt::Debug for Caller {
    /// Omits the grant, because it is a credential.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({})", self.request)
    }
}

/// A reply with the raft log position that it reflects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct At<T> {
    pub shard: u32,
    /// The applied raft index, or 0 if the reply does not depend on a log.
    pub index: u64,
    pub value: T,
}

impl<T> At<T> {
    pub(crate) fn position_header(&self) -> Option<[(HeaderName, HeaderValue); 1]> {
        let name = const { HeaderName::from_static(POSITION_HEADER) };
        let Self { shard, index, .. } = self;
        (*index != 0).then(|| [(name, short_header(format_args!("{shard}:{index}")))])
    }
}

/// An error of a home operation. `outcome` is `Unknown` if a write may have been proposed.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum HomeError {
    #[error("{what} not found")]
    NotFound { what: String },
    /// The grant does not allow the operation. `date_ms` is the date of a key that it lacks.
    #[error("{detail}")]
    Denied { why: GrantRefusal, detail: String, date_ms: Option<u64> },
    /// The caller has a grant, but not the secret that the grant names.
    #[error("the grant's secret is missing or wrong")]
    GrantSecret,
    /// The account's role in the chat does not allow the operation.
    #[error("{why}")]
    Forbidden { why: ChatRefusal },
    #[error("the home's operator has taken the chat down: {reason}")]
    TakenDown { reason: String },
    /// The service credential does not allow the operation.
    #[error("{detail}")]
    Service { why: ServiceRefusal, detail: String },
    /// The home or all custodians refused a signed statement. `code` comes from `quorate-authz`.
    #[error("{reason}")]
    Statement { code: StatementCode, reason: String },
    /// A release budget is exhausted: the account's if `account`, else the home's or a custodian's.
    #[error("{detail}")]
    Spent { detail: String, retry_ms: u64, account: bool },
    /// `If-Match` named another revision.
    #[error("the message is at revision {current}")]
    RevisionMismatch { current: Revision },
    #[error("{detail}")]
    Invalid { detail: String },
    #[error("the idempotency key was used for another request")]
    IdempotencyMismatch,
    /// A read mark names a message that the chat never had.
    #[error("the chat's last id is {last}")]
    MarkBeyondLast { last: MessageId },
    #[error("no quorum of custodians: {detail}")]
    Quorum { detail: String, problem: QuorumProblem, outcome: Outcome },
    /// The shard leader is unreachable or overloaded. Retrying is safe.
    #[error("unavailable: {detail}")]
    Unavailable { detail: String, retry_ms: u64, outcome: Outcome },
    /// The disks are nearly full, so new data is refused.
    #[error("{detail}")]
    DiskFull { detail: String },
    /// Custodians serve another cluster of this home, so this one does nothing.
    #[error(
        "another cluster has taken this home over (takeover {takeover}), so custodians refuse this one"
    )]
    Replaced { takeover: u64 },
    #[error("this node is a restore drill, which only reads messages from a backup")]
    Drill,
    /// A record is damaged, moved or forged.
    #[error("cannot decrypt record {message} of chat {chat}: {detail}")]
    Corrupt { chat: ChatId, message: MessageId, detail: String },
    /// The upload is in the wrong state for this request.
    #[error("{detail}")]
    Upload { why: UploadRefusal, detail: String },
    /// No node has an intact copy of a part of an object.
    #[error("cannot decrypt {what}: {detail}")]
    Damaged { what: String, detail: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadRefusal {
    Incomplete,
    /// The upload is already an object, and objects are immutable.
    Complete,
    /// The idempotency key belongs to an object that was deleted.
    Deleted,
    TooMany,
}

/// An event with its position in the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// Resumes the stream on any node. `None` keeps the previous id.
    pub id: Option<String>,
    pub event: Event,
}

pub type HomeResult<T> = Result<At<T>, HomeError>;

/// Runs an operation under the caller's grant, on any node of the home.
#[diagnostic::on_unimplemented(
    message = "the operation `{O}` has no handler",
    note = "implement `LeaderOperation` for it, and list it in node/home/src/operations/mod.rs"
)]
pub trait Perform<O: Operation>: Send + Sync + 'static {
    fn perform(
        &self,
        caller: Caller,
        operation: O,
    ) -> impl Future<Output = HomeResult<O::Sent>> + Send;
}

/// The requests that are not an [`Operation`]: sessions, events and object content.
pub trait HomeApi: Perform<GetObject> {
    /// Whether this node leads the home's only shard. `None` if there are several shards.
    fn is_sole_leader(&self) -> Option<bool> {
        None
    }
    /// Returns the home's time in Unix milliseconds, if this node's system clock differs from it.
    fn corrected_time_ms(&self) -> Option<u64> {
        None
    }
    /// Verifies a grant or service token, and returns the id of its account or service.
    ///
    /// `chat` is the chat that the request is about. No permission for it is checked.
    fn identify(
        &self,
        caller: &Caller,
        chat: Option<ChatId>,
    ) -> impl Future<Output = Result<[u8; 32], HomeError>> + Send;
    /// Exchanges a grant for a browser session.
    fn open_session(
        &self,
        caller: Caller,
    ) -> impl Future<Output = Result<Session, HomeError>> + Send;
    /// Returns the grant of a session that this home created and that has not expired.
    fn session(&self, token: String) -> impl Future<Output = Option<String>> + Send;
    /// Streams the events of the grant's chats, starting after the event `after`.
    fn events(
        &self,
        caller: Caller,
        after: Option<String>,
    ) -> impl Future<Output = Result<BoxStream<'static, Notification>, HomeError>> + Send;
    /// Streams the rows of the account's inbox that differ from `cursor`, and then their changes.
    fn sync(
        &self,
        caller: Caller,
        cursor: SyncCursor,
    ) -> impl Future<Output = Result<BoxStream<'static, SyncEvent>, HomeError>> + Send;
    /// Stores or replaces one chunk of an upload.
    fn put_chunk(
        &self,
        caller: Caller,
        chat: ChatId,
        upload: BlobId,
        index: u32,
        bytes: Bytes,
    ) -> impl Future<Output = HomeResult<()>> + Send;
    /// Reads one chunk of an object.
    fn chunk(
        &self,
        caller: Caller,
        chat: ChatId,
        object: BlobId,
        index: u32,
    ) -> impl Future<Output = HomeResult<Bytes>> + Send;
}

#[derive(Clone, Debug)]
pub struct Session {
    /// The cookie's value.
    pub token: String,
    /// Seconds until the grant expires.
    pub rest_s: u64,
}
