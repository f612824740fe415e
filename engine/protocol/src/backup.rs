//! The files of a home's backup, and the requests that write and restore one.
//!
//! ```text
//!  signed Manifest ──hash──▶ IndexPage ──hash──▶ part: rows of one shard
//!                                └──────name──▶ signed chunk
//! ```
//!
//! `quorate` moves the files between the operator plane and the target. See `docs/format.md`.

use crate::binary::Binary;
use crate::limits::STATEMENTS_PER_REPLY_MAX;
use crate::tip::Vouched;
use quorate_authz::deletion::pending::chat_and_date;
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::labels;
use quorate_core::types::bound::{AtMost, Both};
use quorate_core::types::{
    AccountId, BlobId, ChatId, DeploymentId, EpochNo, KeyId, MessageId, StatementHash, WallMs,
    codec,
};
use serde::{Deserialize, Serialize};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType};

/// Format version of all files.
pub const BACKUP_VERSION: u8 = 1;
/// Format version of a [`Manifest`] within its file. Versions before 0.2.0-rc.8 wrote 1 or 2.
pub const MANIFEST_VERSION: u8 = 3;
/// Limit for one file, and for one request.
pub const BACKUP_FILE_BYTES_MAX: usize = 8 << 20;
/// Chats that one request lists or compares.
pub const CHATS_PER_PAGE: usize = 64;
/// Keys of one chat that are compared with the custodians'.
pub const INVENTORY_KEYS_MAX: usize = 65_536;
/// Limit for [`Inventory::recent`].
pub const RECENT_KEYS_MAX: usize = 4096;
/// Deletion statements in one message between a home and a custodian.
pub const DELETIONS_PER_PAGE: usize = 64;
/// Keys of one deletion that custodians log. A deletion with more has its newest epochs logged.
pub const DUE_KEYS_MAX: usize = 256;
/// Limit for [`FormerDescriptors`].
pub const FORMER_DESCRIPTORS_MAX: usize = 8;
/// No file has room for more hashes or chat ids.
const HASHES_MAX: usize = BACKUP_FILE_BYTES_MAX / size_of::<PartHash>();

/// The first byte of no table, and above all of them. See [`PartRows`].
pub const REMOVED_ROW: u8 = 0xfe;

/// Earlier descriptors of the home, as JSON, whose CAs the operator accepts for one request.
pub type FormerDescriptors = Vec<String>;

/// BLAKE3 of a file.
pub type PartHash = [u8; 32];

/// The content of a part: keys and values, in order.
///
/// In a part with changes, a key that begins with [`REMOVED_ROW`] removes the row that follows it.
pub type PartRows = Vec<(Binary, Binary)>;

/// A manifest or chunk with the signature of a home node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignedFile {
    pub made_ms: WallMs,
    pub payload: Binary,
    pub certificate: Binary,
    pub signature: Binary,
    /// Zeros. See [`Self::encode_padded`].
    pub padding: Binary,
}

/// A [`SignedFile`] is longer than its payload by a multiple of this.
const PADDED_BYTES: usize = 2_048;

impl SignedFile {
    /// Encodes the file so that its size shows a truncation, whatever its certificate's size.
    pub fn encode_padded(mut self) -> Binary {
        // The codec writes a length below 251 in one byte, and one up to 65,535 in three. With at
        // least 251 bytes of padding, each further byte makes the file exactly one byte longer.
        const PADDING_BYTES_MIN: usize = 251;
        self.padding.0 = vec![0; PADDING_BYTES_MIN];
        let added = codec::encode(BACKUP_VERSION, &self).len() - self.payload.0.len();
        self.padding.0 = vec![0; PADDING_BYTES_MIN + added.next_multiple_of(PADDED_BYTES) - added];
        Binary(codec::encode(BACKUP_VERSION, &self))
    }

    /// Returns the bytes to sign. A manifest has no `chunk`.
    pub fn signed_bytes(&self, deployment: &DeploymentId, chunk: Option<ChunkName>) -> Vec<u8> {
        let hash: PartHash = blake3::hash(&self.payload.0).into();
        crate::signature::signed(labels::SIGN_BACKUP, &(deployment, chunk, self.made_ms, hash))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// The home's feature level.
    pub level: u32,
    /// The instant that the backup shows. It also names the backup.
    pub at_ms: WallMs,
    /// When the home's first backup began. It tells a restored home from one that started empty.
    pub first_ms: WallMs,
    /// The index pages of each shard: those of a full backup, then those of later changes.
    #[serde(with = "AtMost::<HASHES_MAX, AtMost<HASHES_MAX>>")]
    pub shards: Vec<Vec<PartHash>>,
    pub parts: u64,
    pub records: u64,
    pub chunks: u64,
}

impl Manifest {
    /// Appends an index page to a shard, which must exist.
    pub fn add_page(&mut self, shard: u32, page: &[PartInfo], hash: PartHash) {
        self.shards[shard as usize].push(hash);
        for info in page {
            self.parts += 1;
            self.records += info.records.iter().map(|(_, count)| count).sum::<u64>();
            self.chunks += info.chunks.len() as u64;
        }
    }

    /// Appends the changes up to a later instant.
    pub fn extend(&mut self, changes: &Self) {
        for (pages, more) in self.shards.iter_mut().zip(&changes.shards) {
            pages.extend(more);
        }
        self.at_ms = changes.at_ms;
        self.parts += changes.parts;
        self.chunks += changes.chunks;
    }
}

/// Describes consecutive parts of a shard.
pub type IndexPage = Vec<PartInfo>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartInfo {
    pub hash: PartHash,
    pub bytes: u64,
    pub last_key: Binary,
    /// The number of records of each chat. A part has either only records, or none.
    ///
    /// It is empty for a part with changes, which a restore must not skip.
    pub records: Vec<(ChatId, u64)>,
    /// The chunks that its rows name.
    pub chunks: Vec<ChunkInfo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkInfo {
    pub name: ChunkName,
    /// Its sealed length, or `None` if its object is already deleted.
    pub bytes: Option<u64>,
}

impl ChunkInfo {
    /// Whether its [`SignedFile`] can have this size.
    pub fn fits_file(&self, file_bytes: u64) -> bool {
        match self.bytes {
            Some(bytes) => {
                file_bytes > bytes && (file_bytes - bytes).is_multiple_of(PADDED_BYTES as u64)
            }
            None => file_bytes > 0,
        }
    }
}

/// One version of one chunk of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkName {
    pub chat: ChatId,
    pub blob: BlobId,
    pub index: u32,
    pub tag: [u8; 16],
}

/// One step of a backup, a restore or a takeover. Every request may be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupRequest {
    /// Takes a snapshot on this node, and ends any other. Returns a [`Manifest`] without parts.
    ///
    /// Fails if the target's newest backup has another [`Manifest::first_ms`] than this home.
    Begin {
        first_ms: Option<WallMs>,
        /// A time that the target's backups show this home to have reached. Fails if it has not.
        #[serde(default)]
        reached_ms: WallMs,
        purpose: BackupPurpose,
    },
    /// Returns the time of the newest complete backup, or null.
    Newest,
    /// Continues the run that began at this time.
    Snapshot(WallMs, SnapshotRequest),
    /// Returns an encoded [`SignedFile`], or null if the chunk has been deleted or replaced.
    Chunk(ChunkName),
    /// Returns the payload of an encoded [`SignedFile`], or null if this home did not sign it.
    Verify(
        Option<ChunkName>,
        Binary,
        #[serde(with = "AtMost::<FORMER_DESCRIPTORS_MAX>")] FormerDescriptors,
    ),
    /// Stops making deletions wait for backups.
    Disable,
    /// Restores the backup of this time.
    Restore(WallMs, RestoreRequest),
    Takeover(crate::takeover::TakeoverRequest),
}

/// The document omits the steps, because only `quorate` is meant to send them.
impl utoipa::PartialSchema for BackupRequest {
    fn schema() -> RefOr<Schema> {
        let text = "A step that `quorate` sends. Other programs should run `quorate` instead.";
        ObjectBuilder::new().schema_type(SchemaType::AnyValue).description(Some(text)).into()
    }
}
impl utoipa::ToSchema for BackupRequest {}

request_bodies!(BACKUP_FILE_BYTES_MAX => BackupRequest);

operation! {
    /// Run one step of a backup, a restore or a takeover.
    RunBackupStep "backup" POST "/v1/backup" {}
    tag: "home",
    body: BackupRequest,
    reply: 200 serde_json::Value, "Depends on the step",
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupPurpose {
    /// One full backup.
    Once,
    /// The node also notes which rows change, for [`SnapshotRequest::Advance`].
    Follow,
    /// Only ends other runs, and takes no snapshot.
    Prune,
}

/// Selects rows of one shard in the snapshot of `at_ms`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SnapshotRows {
    pub at_ms: WallMs,
    pub shard: u32,
    /// Only the rows that changed since the previous snapshot.
    pub only_changes: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotRequest {
    /// Takes the snapshot after that of `since_ms`, and returns its time. Frees all but `keep_ms`.
    Advance { since_ms: WallMs, keep_ms: Option<WallMs> },
    /// Returns the encoded [`IndexPage`] after a key. It is empty at the end.
    Index { of: SnapshotRows, after: Binary },
    /// Returns the part after a key.
    Part { of: SnapshotRows, after: Binary },
    /// Returns an encoded [`SignedFile`], if the manifest has exactly the pages that were served.
    Sign(Manifest),
    /// Records that the backup of this time is durable and verified. It must be the last one signed.
    Complete(WallMs),
    /// Fails if another backup has begun.
    IsNewest,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreRequest {
    /// Closes an empty home. Returns how many parts each shard has; null for a finished shard.
    ///
    /// Fails unless the node agrees on whether this is a drill.
    Begin { level: u32, shards: u32, is_drill: bool },
    /// Loads the next part, or records that its records are lost.
    Part {
        shard: u32,
        number: u64,
        #[serde(with = "Both::<(), AtMost<HASHES_MAX>>")]
        rows: Result<Binary, Vec<(ChatId, u64)>>,
    },
    /// Stores an encoded [`SignedFile`]. Returns whether it is valid.
    Chunk(ChunkName, Binary, #[serde(with = "AtMost::<FORMER_DESCRIPTORS_MAX>")] FormerDescriptors),
    /// Gives up the object that needs this chunk.
    SkipChunk(ChunkName),
    /// Returns whether a restore of any backup has begun on these nodes.
    HasBegun,
    /// Brings some chats up to date with the custodians. Returns the next cursor, or null.
    ///
    /// Without `after`, it continues where an earlier run stopped. A large chat returns the same
    /// cursor several times.
    Compare { after: Option<ChatId>, drops_changed: bool },
    /// Opens the home. A drill stays closed, except for reading messages.
    Finish,
    /// Returns a page of [`ChatLoss`] by chat. It is empty at the end.
    Losses { after: Option<ChatId> },
    /// Compares a record's row with the home's. Returns a [`SampledRecord`], or null if it is gone.
    Sample { key: Binary, value: Binary, reader: Option<AccountId> },
    /// Returns a few of an account's chats that have messages, each with its next message id.
    ChatsOf(AccountId),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SampledRecord {
    pub chat: ChatId,
    pub id: MessageId,
    pub is_equal: bool,
    /// Whether the request's reader may read it.
    pub is_readable: bool,
}

/// What a restored home lacks of one chat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatLoss {
    /// Records in damaged or missing parts.
    pub damaged_records: u64,
    /// Objects with a damaged or missing chunk.
    pub damaged_objects: u64,
    /// Records and objects whose key was destroyed after the backup.
    pub destroyed: u64,
    /// Epochs for which too few custodians confirmed a share. Their content is kept.
    pub unconfirmed_epochs: u64,
    /// Messages that were edited later. They are removed, because the edit deleted their text.
    pub edited_messages: u64,
    /// Epochs with a later deletion or edit whose statement the custodians lack. It is undone.
    pub reverted_epochs: u64,
    /// Epochs that began after the backup.
    pub later_epochs: u64,
    pub created_later: bool,
    pub deleted_later: bool,
    /// A later change of members could not be applied. Custodians still enforce it.
    pub members_outdated: bool,
    /// The profile was edited later. A chat needs one, so the old one stays.
    pub profile_outdated: bool,
    /// A deletion or a cancellation was not repeated, because some custodians did not answer.
    pub deletions_undecided: bool,
}

/// Asks a custodian what it knows about a chat. Nothing is released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InventoryRequest {
    pub chat: ChatId,
    #[serde(with = "AtMost::<INVENTORY_KEYS_MAX>")]
    pub keys: Vec<KeyId>,
    pub since_ms: WallMs,
    pub from_statement: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareState {
    Held,
    /// Includes a share whose destruction is only delayed.
    Destroyed,
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// One state for each requested key.
    #[serde(with = "AtMost::<INVENTORY_KEYS_MAX>")]
    pub keys: Vec<ShareState>,
    /// The keys stored since the requested time, even if they are destroyed.
    #[serde(with = "AtMost::<RECENT_KEYS_MAX>")]
    pub recent: Vec<(EpochNo, KeyId)>,
    /// Whether any share of the chat is held.
    pub holds_any: bool,
    /// As many as fit into one message.
    #[serde(with = "AtMost::<STATEMENTS_PER_REPLY_MAX>")]
    pub statements: Vec<Vouched>,
}

/// A deletion statement or a cancellation that a home gives to a custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedStatement {
    pub statement: Envelope,
    /// The keys that the home has to destroy for it, up to [`DUE_KEYS_MAX`].
    ///
    /// Only the home knows which of an epoch's keys open the deleted content.
    #[serde(with = "AtMost::<DUE_KEYS_MAX>")]
    pub keys: Vec<KeyId>,
}

/// The place of a deletion statement in its chat's list, which is the same at every custodian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeletionCursor {
    /// The statement's own date.
    pub at_ms: WallMs,
    pub hash: StatementHash,
}

impl DeletionCursor {
    /// Returns the chat and the place of a deletion statement or a cancellation.
    pub fn of(statement: &Envelope) -> Option<(ChatId, Self)> {
        let (chat, at_ms) = chat_and_date(statement)?;
        Some((chat, Self { at_ms, hash: StatementHash(statement.hash()) }))
    }
}

/// Chats of which a custodian holds a share for the asking home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldChats {
    #[serde(with = "AtMost::<CHATS_PER_PAGE>")]
    pub chats: Vec<ChatId>,
    /// The list is complete up to this id, inclusive.
    pub until: ChatId,
}

impl HeldChats {
    /// The value of `until` on the last page.
    pub const END: ChatId = ChatId([0xff; 32]);
}
