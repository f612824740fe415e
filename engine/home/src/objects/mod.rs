//! Commands and rows for uploads and large objects.
//!
//! ```text
//!   Begin ──▶ upload ──Stored*──▶ upload ──Complete──▶ object
//!               │ Abandon, or expiry
//!               ▼
//!             deleted; sweeps remove its chunk rows in batches
//! ```
//!
//! An upload has no timer. An object gets it when it is complete, or with its message ([`FileState`]).
//! Its key must then expire with it, so the leader wraps that again under a key that fits.
//!
//! The encrypted chunks are files on a majority of the home's nodes, or in a bucket ([`placement`]).
//! The shard stores only each chunk's tag, which identifies the valid file.
//! An object exists once its manifest does.
//!
//! Deleting files is safe because of two rules: entry time never runs backwards, and a chunk is
//! recorded within [`CHUNK_RECORD_MS_MAX`] of its encryption or never.

pub mod copies;
pub mod placement;

use quorate_core::crypto::authorship::Authorship;
use quorate_core::crypto::blob::{BlobBinding, Layout};
use quorate_core::types::table::StartsWith;
use quorate_core::types::{
    AccountId, BlobId, ChatId, DeploymentId, DeviceId, EpochNo, KeyId, MessageId, StatementHash,
    WallMs,
};
use quorate_protocol::api::operator::PlacementPhase as Phase;
use quorate_protocol::peer::KeyRef;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeSet;

/// An upload gets a new key when its own has less than this left. A timer's key lives an hour at least.
pub const UPLOAD_KEY_MS_MIN: u64 = 30 * 60 * 1000;
/// How long an upload may take, and how long a file then waits for its message, in entry time.
pub const UPLOAD_MS_MAX: u64 = 24 * 3600 * 1000;
/// A chunk that was encrypted longer ago than this, in entry time, is refused.
pub const CHUNK_RECORD_MS_MAX: u64 = 60_000;
/// Uploads that one device may have in progress in one chat.
pub const UPLOADS_OF_DEVICE_MAX: usize = 16;
/// Uploads that all devices of one account may have in progress in one chat.
pub const UPLOADS_OF_ACCOUNT_MAX: usize = UPLOADS_OF_CHAT_MAX / 8;
/// Uploads in progress in one chat.
pub const UPLOADS_OF_CHAT_MAX: usize = 256;
/// Limit for an object's encrypted name and media type.
pub const ABOUT_BYTES_MAX: usize = 4096;

/// An object, or an upload that may become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectRef {
    pub chat: ChatId,
    pub blob: BlobId,
}

quorate_core::key_part!(struct ObjectRef { chat, blob });
impl StartsWith<ChatId> for ObjectRef {}

/// One version of a chunk. Encrypting the chunk again changes its authentication tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkRef {
    pub of: ObjectRef,
    pub index: u32,
    pub tag: [u8; 16],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadStep {
    /// Begins an upload. Its idempotency key stays valid as long as the upload or object exists.
    Begin(BeginUpload),
    /// A majority of nodes, or the bucket, has these chunks durably.
    Stored(ChunksStored),
    /// Turns the upload into an object if all chunks are stored. Idempotent.
    Complete(CompleteUpload),
    /// Ends an incomplete upload. Idempotent.
    Abandon(ObjectRef),
    /// Starts or advances a move of all chunks.
    Place(Box<ChangePlacement>),
    /// Like `Begin`, for a file that stays private until a message names it. From level 4 on.
    BeginForMessage(BeginUpload),
    /// Moves an upload to the open epoch, whose key lives longer or fits the timer. From level 4 on.
    Rewrap(RewrapUpload),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrapUpload {
    pub blob: BlobId,
    /// The key of the chat's open epoch.
    pub key: KeyRef,
    /// The object's key, wrapped under that one.
    #[serde(with = "serde_bytes")]
    pub wrapped_key: Vec<u8>,
}

/// A file that a message names for the first time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentFile {
    pub message: MessageId,
    pub blob: BlobId,
    /// The file's key, wrapped under the message's key. Without it, the file stays in its epoch.
    pub wrapped_key: Option<ByteBuf>,
}

/// What an edit does with files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditedFiles {
    pub sent: Vec<SentFile>,
    /// The message's files that the new content does not name.
    pub dropped: Vec<BlobId>,
    /// Whether those stay, as objects without a message.
    pub keep: bool,
}

/// What an upload or object belongs to. One from level 3 has no such row, and belongs to nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRow {
    pub state: FileState,
    /// The epochs that it has left. Old raft entries hold its key under theirs.
    pub former_epochs: BTreeSet<EpochNo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileState {
    Uploading {
        for_message: bool,
    },
    /// It was completed without a message, when the chat's newest statement had this number.
    Alone {
        statement: u64,
    },
    /// Only its uploader sees it. `dropped_by` is the statement of the edit that took it from a message.
    Unsent {
        until_ms: WallMs,
        dropped_by: Option<StatementHash>,
    },
    /// It was removed while it was unsent. A message that names it is refused.
    Expired,
    OfMessage(MessageId),
    /// It belonged to this message, and was kept when that was deleted or edited.
    Kept(MessageId),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginUpload {
    /// The key of the chat's open epoch, which wraps the object's key.
    pub key: KeyRef,
    /// Fresh random bytes.
    pub blob: BlobId,
    pub account: AccountId,
    pub device: DeviceId,
    /// The time that the leader has bound to the wrapped key.
    pub at_ms: WallMs,
    /// Unique per device and chat.
    pub idempotency: String,
    pub layout: Layout,
    #[serde(with = "serde_bytes")]
    pub wrapped_key: Vec<u8>,
    /// Name and media type, encrypted.
    #[serde(with = "serde_bytes")]
    pub about: Vec<u8>,
}

impl std::fmt::Debug for BeginUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BeginUpload({}, {:?})", self.blob, self.layout)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunksStored {
    pub upload: ObjectRef,
    /// When the first chunk was encrypted: the later of the leader's clock and entry time.
    pub sealed_ms: WallMs,
    /// The generation of the placement under which the chunks were stored.
    pub generation: u32,
    /// Index and tag of each chunk. A new tag replaces the previous one.
    pub chunks: Vec<(u32, [u8; 16])>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteUpload {
    pub upload: ObjectRef,
    /// The value of [`UploadRow::changes`] when the manifest was built.
    pub changes: u64,
    #[serde(with = "serde_bytes")]
    pub manifest: Vec<u8>,
}

impl std::fmt::Debug for CompleteUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (id, changes) = (self.upload.blob, self.changes);
        write!(f, "CompleteUpload({id} at {changes})")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadReply {
    /// The upload or object that has the idempotency key.
    Begun {
        blob: BlobId,
        repeated: bool,
    },
    /// The device or chat has reached its limit of uploads in progress.
    TooMany,
    /// The chunks were encrypted too long ago, or before a move started. Encrypt and send them again.
    Late,
    Complete,
    /// Chunks are missing.
    Incomplete,
    /// A chunk changed after the manifest was built. Build it again.
    Changed,
    /// The upload has become an object, and objects are immutable.
    AlreadyComplete,
}

/// The fields that uploads and objects share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectHeader {
    pub account: AccountId,
    pub device: DeviceId,
    /// When the upload began.
    pub at_ms: WallMs,
    pub epoch: EpochNo,
    /// The data key that wraps the object's key.
    pub key_id: KeyId,
    pub layout: Layout,
    #[serde(with = "serde_bytes")]
    pub wrapped_key: Vec<u8>,
    /// Name and media type, encrypted.
    #[serde(with = "serde_bytes")]
    pub about: Vec<u8>,
}

impl ObjectHeader {
    /// Returns the associated data of the wrapped key, so unwrapping it confirms author and time.
    pub fn binding(&self, deployment: DeploymentId, of: &ObjectRef) -> BlobBinding {
        let authorship = Authorship::new(self.account, self.device, self.at_ms);
        BlobBinding { deployment, chat: of.chat, key_id: self.key_id, blob: of.blob, authorship }
    }
}

/// An upload in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadRow {
    pub header: ObjectHeader,
    pub idempotency: String,
    /// In entry time.
    pub expires_ms: WallMs,
    /// Number of stored chunks.
    pub stored: u32,
    /// Incremented whenever a chunk is added or replaced.
    pub changes: u64,
}

impl UploadRow {
    /// Whether the upload would soon end early, because its key expires.
    pub fn needs_new_key(&self, now_ms: WallMs) -> bool {
        let latest_ms = self.header.at_ms.saturating_add(UPLOAD_MS_MAX);
        self.expires_ms < latest_ms.min(now_ms.saturating_add(UPLOAD_KEY_MS_MIN))
    }
}

/// An object. Its manifest has a row of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRow {
    pub header: ObjectHeader,
    pub idempotency: String,
    pub completed_ms: WallMs,
}

impl ObjectRow {
    /// Returns the date under which orders find the object: the end of its upload.
    ///
    /// Only the upload's start is authenticated, so an edited row can move the date by at most a day.
    pub fn date_ms(&self) -> WallMs {
        let began_ms = self.header.at_ms;
        self.completed_ms.clamp(began_ms, began_ms.saturating_add(UPLOAD_MS_MAX))
    }
}

/// A shard's folder in a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketFolder {
    pub url: String,
    /// Random and never reused, so that late deletions and other homes cannot touch the folder.
    pub id: [u8; 16],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// All chunks up to this one are at the target.
    pub cursor: Option<ChunkRef>,
    pub copied: u64,
    /// Chunks without an intact copy, which the operator chose to skip.
    pub lost: u64,
    /// Chunks up to `counted_to`. Counting runs far ahead of copying.
    pub total: u64,
    pub counted_to: Option<ChunkRef>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The number of moves that were started.
    pub generation: u32,
    pub phase: Phase,
    /// Unused in [`Phase::Disks`].
    pub folder: BucketFolder,
    pub progress: CopyProgress,
}

/// Replaces the placement, unless it has changed since the leader read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePlacement {
    pub from: Placement,
    pub to: Placement,
}
