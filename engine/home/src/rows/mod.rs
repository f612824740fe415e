//! The layout of a shard's ordered key space. A key's first byte names its table.
//!
//! Numbers in keys are big-endian so that they sort; names are followed by a
//! zero byte, which no name contains. Values are encoded with [`codec`]. Timestamps are in entry
//! time (see [`crate::apply`]).

use crate::limits::SMALL_RECORD_BYTES_MAX;
use crate::objects::ObjectRef;
use quorate_authz::membership::{ChatHead, ClosureTables};
use quorate_authz::service::ServiceKey;
use quorate_authz::standing::Role;
use quorate_core::crypto::message::{RecordBinding, RecordKind};
use quorate_core::policy::Margins;
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::table::Table;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, DeviceId, EpochNo, KeyEpoch, KeyId, MessageId,
    PolicyId, PublicKey, Revision, ServiceId, SessionId, WallMs, codec,
};
use quorate_protocol::peer::StoreOutcome;
use quorate_protocol::reshare::Generation;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub type KvResult<T> = Result<T, KvError>;

/// Format version of every row.
pub const ROW_VERSION: u8 = 1;

/// First bytes of keys.
pub mod table {
    /// One row: [`Meta`](super::Meta).
    pub const META: u8 = 0x01;
    /// policy id → [`PolicyRow`](super::PolicyRow).
    pub const POLICY: u8 = 0x02;
    /// chat → [`ChatRow`](super::ChatRow).
    pub const CHAT: u8 = 0x03;
    /// chat, message id (8) → [`RecordRow`](super::RecordRow).
    pub const RECORD: u8 = 0x04;
    /// chat, message id (8) of a large record → [`RecordHead`](super::RecordHead).
    pub const LARGE_RECORD: u8 = 0x2d;
    /// chat, epoch (4) → [`EpochRow`](super::EpochRow).
    pub const EPOCH: u8 = 0x05;
    /// chat of a pending intent → nothing.
    pub const INTENT: u8 = 0x06;
    /// session id → `SealSession`.
    pub const SESSION: u8 = 0x07;
    /// custodian, 0, session id, key id → [`OutboxRow`](super::OutboxRow).
    pub const OUTBOX: u8 = 0x08;
    /// chat, device, key → [`IdempotencyRow`](super::IdempotencyRow).
    pub const IDEMPOTENCY: u8 = 0x09;
    /// entry time (8), log index (8) → list of idempotency keys written then.
    pub const IDEMPOTENCY_TIME: u8 = 0x0a;
    /// receipt time (8), custodian, 0, entry (8) → `Receipt`.
    pub const RECEIPT: u8 = 0x0b;
    /// chat, epoch (4) of an under-replicated epoch → nothing.
    pub const UNDER_REPLICATED: u8 = 0x0c;
    /// key id → [`KeySplitRow`](super::KeySplitRow), kept for a year after its last use.
    pub const KEY_SPLIT: u8 = 0x0d;
    /// custodian, 0, key id → chat: abandonments it has not confirmed.
    pub const ABANDONED: u8 = 0x0e;
    /// expiry (8), session id → nothing.
    pub const SESSION_TIME: u8 = 0x0f;
    /// chat, account → `Member`.
    pub const MEMBER: u8 = 0x10;
    /// account, chat it is a member of → nothing.
    pub const ACCOUNT: u8 = 0x11;
    /// chat, key of an invite → `IssuedInvite`.
    pub const INVITE: u8 = 0x12;
    /// chat, number (8) → `Envelope`: the chat's chain; the genesis is 0.
    pub const STATEMENT: u8 = 0x13;
    /// chat → the `MembershipDelta` that reverts its newest statement.
    pub const UNDO: u8 = 0x14;
    /// chat → [`PrecedenceRow`](super::PrecedenceRow).
    pub const PRECEDENCE: u8 = 0x4c;
    /// chat, account, hash of its deletion statement → `DeletionRow`.
    pub const DELETION: u8 = 0x15;
    /// chat, epoch (4) → `RekeyRow`.
    pub const REKEY: u8 = 0x60;
    /// end of the collection window (8), chat, epoch (4) → nothing.
    pub const REKEY_DUE: u8 = 0x61;
    /// chat, epoch (4), `ListItem` → nothing: an object, or a record that was edited in the epoch.
    pub const EPOCH_ITEM: u8 = 0x62;
    /// key id, the part's last `ListItem` → `ListPartRow`.
    pub const KEY_LIST: u8 = 0x63;
    /// chat, message id (8) → the epochs that hold its former or refused revisions.
    pub const FORMER_EPOCHS: u8 = 0x64;
    /// chat, account, last message id (8) → first id of a range that the account has hidden.
    pub const HIDDEN: u8 = 0x65;
    /// chat → [`ClearedRow`](super::ClearedRow).
    pub const CLEARED: u8 = 0x66;
    /// first key of a range of rows to drop → the raw end of the range.
    pub const GARBAGE: u8 = 0x67;
    /// `RetiredKeyId` → `RetiredRow`.
    pub const RETIRED: u8 = 0x68;
    /// log index (8), `RetiredKeyId` → time of a retirement that a voter may lack.
    pub const UNREPLICATED: u8 = 0x69;
    /// custodian, 0, `EraseQueue` (1), `RetiredKeyId` → nothing.
    pub const ERASE_QUEUE: u8 = 0x6a;
    /// key id, custodian → its latest `EraseOutcome`.
    pub const ERASE_ANSWER: u8 = 0x6b;
    /// chat, epoch (4) that needs a new key, and that no statement could name yet → nothing.
    pub const UNNAMED_EPOCH: u8 = 0x6c;
    /// entry time (8), chat, log index (8), and for admin keys their epoch (4) → `EndingKeys`.
    pub const ENDING: u8 = 0x6d;
    /// chat, account, date (8), hash → a statement that repeats one of the account's deletions.
    pub const RETRIED_DELETION: u8 = 0x6f;
    /// service → [`ServiceRow`](super::ServiceRow).
    pub const SERVICE: u8 = 0x17;
    /// chat, blob → [`UploadRow`](crate::objects::UploadRow).
    pub const UPLOAD: u8 = 0x18;
    /// chat, device, idempotency key → blob of an upload, an object, or a recently deleted one.
    pub const UPLOAD_KEY: u8 = 0x19;
    /// expiry (8), chat, blob → nothing. Expiry 0 marks an ended upload whose chunk rows remain.
    pub const UPLOAD_TIME: u8 = 0x1a;
    /// chat, blob, index (4) → the chunk's raw tag (16).
    pub const CHUNK: u8 = 0x1b;
    /// One row: [`Placement`](crate::objects::placement::Placement). Not part of backups.
    pub const PLACEMENT: u8 = 0x1e;
    /// chat, blob → [`ObjectRow`](crate::objects::ObjectRow).
    pub const OBJECT: u8 = 0x1c;
    /// chat, blob → the object's encrypted manifest, raw.
    pub const MANIFEST: u8 = 0x1d;
    /// chat → number of edits and deletions; chat, number (8) → `ChatEvent`.
    pub const EDIT: u8 = 0x40;
    /// receipt time (8), custodian, 0, entry (8) → nothing: a receipt without a proof.
    pub const UNPROVEN: u8 = 0x48;
    /// custodian, 0, size (8), entry (8) → [`ProofRow`](crate::proofs::ProofRow).
    pub const PROOF: u8 = 0x49;
    /// entry time (8), custodian, 0, size (8), entry (8) of a proof → nothing.
    pub const PROOF_TIME: u8 = 0x4a;
    /// number (8) → `SignedDisclosure`; shard 0 only.
    pub const DISCLOSURE: u8 = 0x43;
    /// custodian → `DisclosureSeen`, the newest register entry in its log; shard 0 only.
    pub const REGISTER_SEEN: u8 = 0x44;
    /// account → number and `Envelope` of the newest statement that got its number here.
    pub const ACCOUNT_STATEMENT: u8 = 0x50;
    /// closed account → nothing.
    pub const CLOSED_ACCOUNT: u8 = 0x78;
    /// chat with a closed member → `Succession`.
    pub const SUCCESSION: u8 = 0x79;
    /// time (8), `Timer` → nothing.
    pub const TIMER: u8 = 0x80;
    /// chat, message id (8) → `Deadline`.
    pub const DEADLINE: u8 = 0x81;
    /// chat, blob of a seen object → when it is deleted, and the statement.
    pub const SEEN: u8 = 0x82;
    /// chat, message id (8), revision (4) → `RemovedRow`.
    pub const REMOVED: u8 = 0x83;
    /// chat, message id (8), revision (4) → [`RecordRow`](super::RecordRow) on the admin list.
    pub const REMOVED_TEXT: u8 = 0x84;
    /// chat, epoch (4), message id (8), revision (4) of a text without an admin key → its `RecordHead`.
    pub const UNSEALED: u8 = 0x85;
    /// `RetiredKeyId` of a live admin key → [`EpochRow`](super::EpochRow).
    pub const ADMIN_KEY: u8 = 0x86;
    /// chat, time (8), `Timer` of a message or object → nothing.
    pub const CHAT_TIMER: u8 = 0x8d;
    /// One row: `MoveRow`.
    pub const MOVE: u8 = 0x90;
    /// `KeyClass` → number of live keys.
    pub const KEY_COUNT: u8 = 0x91;
    /// generation (8) of a batch → `OldSharesRow`.
    pub const OLD_SHARES: u8 = 0x92;
    /// generation (8) of a batch → `RetireRequest`.
    pub const RETIRE_REQUEST: u8 = 0x93;
    /// custodian, 0, generation (8) of a batch → the custodian.
    pub const RETIRE_QUEUE: u8 = 0x94;
    /// custodian, 0, key id → `MovedKey`: a share that is neither confirmed nor in the outbox.
    pub const MISSING_SHARE: u8 = 0xd8;
    /// chat, hash of a pending or cancelled deletion → `PendingRow`.
    pub const PENDING_DELETION: u8 = 0xa8;
    /// chat, `WithheldKind` (1), item, hash of the pending deletion that hides it → by kind.
    pub const WITHHELD: u8 = 0xa9;
    /// chat, entry time (8), statement hash → other people's messages and objects that it deleted.
    pub const FOREIGN_DELETED: u8 = 0xaa;
    /// number (8) → a pending deletion or a cancellation, which every custodian must get.
    pub const ANNOUNCED: u8 = 0xab;
    /// chat, account → when it last stopped being an admin.
    pub const DEMOTED: u8 = 0xac;
    /// chat → when a member last left it or was removed; chat, 0 → when one was removed.
    pub const DEPARTED: u8 = 0xad;
    /// Like [`UNREPLICATED`], for a retirement that the newest backup lacks.
    pub const AWAITS_BACKUP: u8 = 0xb0;
    /// Nothing → `RestoreRow`; chat → the number of its skipped records;
    /// chat, blob, index (4), tag of a skipped chunk → its `ChunkName`.
    pub const RESTORE: u8 = 0xb1;
    /// chat → `ChatLoss`.
    pub const LOSS: u8 = 0xb2;
    /// chat, epoch (4), id of a key that was split after the restored backup → nothing.
    pub const ORPHAN: u8 = 0xb3;
    /// log index (8), key of a row of [`DELETION`] that a backup may lack → nothing.
    pub const RECENT_DELETION: u8 = 0xb4;
    /// One row: `Incarnation`.
    pub const INCARNATION: u8 = 0xbc;
    /// Nothing → the last chat that a restore compared; chat → its last repeated deletion.
    pub const RESTORE_CURSOR: u8 = 0xbd;
}

pub const CLOSURES: ClosureTables = ClosureTables {
    members: Table::new(table::MEMBER, "member"),
    closed: Table::new(table::CLOSED_ACCOUNT, "closed-account"),
    successions: Table::new(table::SUCCESSION, "succession"),
};

/// The shard's clock, policy and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Entry time of the last command.
    pub time_ms: WallMs,
    /// The time of the last `Sweep`. Nothing that expires later is deleted for its age.
    pub sweep_ms: WallMs,
    /// The policy for new epochs.
    pub policy: Option<PolicyId>,
    pub chats: u64,
    /// Records, profiles included.
    pub records: u64,
    /// Epochs opened so far.
    pub epochs: u64,
    /// Epochs that currently have less than their write margin.
    pub under_replicated: u64,
    /// Sealed shares not yet delivered.
    pub outbox: u64,
    /// Rows of [`table::MISSING_SHARE`], without admin keys, of which every share begins there.
    pub lost: u64,
    /// Moves started so far.
    pub move_number: u32,
    pub backup: BackupState,
}

impl Meta {
    /// Whether the shard never stored a chat.
    pub fn is_unused(&self) -> bool {
        self.chats == 0 && self.epochs == 0
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupState {
    /// When the first backup began. A restore carries it over.
    pub first_ms: Option<WallMs>,
    /// When the latest restore or takeover ended, or 0. Earlier deletions may be another cluster's.
    pub restored_ms: WallMs,
    /// When the latest backup began. If set, deletions wait for backups.
    pub begun_ms: Option<WallMs>,
    /// Time and log index of the newest complete backup.
    pub newest: Option<(WallMs, u64)>,
    /// While set, the shard is incomplete and accepts only the steps of the restore.
    pub restoring: bool,
    /// Shares moved after the restored backup, and no move has begun since.
    pub missed_move: bool,
}

impl BackupState {
    /// Whether a restore could need a key that was retired at log index `index`.
    pub fn needs(&self, index: u64) -> bool {
        self.begun_ms.is_some() && self.newest.is_none_or(|(_, newest)| newest < index)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRow {
    #[serde(with = "serde_bytes")]
    pub canonical: Vec<u8>,
    pub margins: Margins,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatRow {
    /// The tip of the chat's chain, and the settings that follow from it.
    pub head: ChatHead,
    pub created_ms: WallMs,
    /// Id of its next record; 0 until the profile is written.
    pub next: MessageId,
    /// Messages that were deleted for everyone, have expired, or were lost in a restore.
    pub deleted: u64,
    /// The epoch that accepts writes.
    pub open: Option<OpenEpoch>,
    /// The last epoch that was opened.
    pub last: Option<(EpochNo, KeyId)>,
    /// The epoch that is being opened.
    pub intent: Option<(EpochNo, KeyId)>,
}

impl ChatRow {
    /// Returns the number of the epoch that opens next. A timer's statement can skip numbers.
    pub fn next_epoch(&self) -> EpochNo {
        let after_last = self.last.map_or(0, |(epoch, _)| epoch.saturating_add(1));
        after_last.max(self.head.timer.map_or(0, |timer| timer.from_epoch))
    }

    /// Returns the first epoch that has no key yet, and so can follow a new timer.
    pub fn first_unsplit_epoch(&self) -> EpochNo {
        self.next_epoch().max(self.intent.map_or(0, |(epoch, _)| epoch.saturating_add(1)))
    }
}

/// A removal or demotion that lost the race for a number, and that its signer will sign again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrecedenceRow {
    /// The signer's role.
    pub role: Role,
    pub at_ms: WallMs,
}

/// Hides the messages and objects of a chat that was cleared or deleted. Kept for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearedRow {
    /// The first message that is not cleared.
    pub next: MessageId,
    pub last_epoch: EpochNo,
}

/// A service credential. Every shard has a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRow {
    pub key: ServiceKey,
    pub enrolled_ms: WallMs,
    /// The operator who enrolled it.
    pub by: String,
    /// When an operator revoked it.
    pub ended_ms: Option<WallMs>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenEpoch {
    pub epoch: EpochNo,
    pub key_id: KeyId,
    pub opened_ms: WallMs,
    pub expires_ms: Option<WallMs>,
    /// Records encrypted under its key, edits included.
    pub records: u32,
    pub under_replicated: bool,
}

/// An encrypted record and its visible metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRow {
    pub kind: RecordKind,
    /// Revision, from 0.
    pub revision: Revision,
    pub sent_ms: WallMs,
    pub edited_ms: Option<WallMs>,
    /// The account that wrote this revision. It can change only for the profile.
    pub account: AccountId,
    /// The device or service that wrote this revision.
    pub device: DeviceId,
    pub epoch: EpochNo,
    /// The key that encrypted it. A deletion may since have given the epoch another key.
    pub key_id: KeyId,
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

impl RecordRow {
    /// Returns the associated data of the record's ciphertext.
    pub fn binding(&self, deployment: DeploymentId, chat: ChatId, id: MessageId) -> RecordBinding {
        let Self { revision, key_id, kind, .. } = *self;
        RecordBinding { deployment, chat, message: id, revision, key_id, kind }
    }
}

/// What deletions and pages must know about a record before, or without, loading its ciphertext.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHead {
    pub revision: Revision,
    pub account: AccountId,
    pub epoch: EpochNo,
    pub key_id: KeyId,
    /// The length of the ciphertext.
    pub bytes: usize,
    /// The part of the nonce from which the record key is derived.
    pub nonce: [u8; 16],
}

impl From<&RecordRow> for RecordHead {
    fn from(row: &RecordRow) -> Self {
        let RecordRow { revision, account, epoch, key_id, .. } = *row;
        let nonce = row.sealed.first_chunk().copied().unwrap_or_default();
        Self { revision, account, epoch, key_id, bytes: row.sealed.len(), nonce }
    }
}

/// Writes a record, and keeps [`table::LARGE_RECORD`] in step with it.
pub(crate) fn put_record(
    kv: &mut dyn Kv,
    (chat, id): (&ChatId, MessageId),
    row: &RecordRow,
    is_new: bool,
) -> KvResult<()> {
    if row.sealed.len() > SMALL_RECORD_BYTES_MAX {
        put(kv, &large_record_key(chat, id), &RecordHead::from(row))?;
    } else if !is_new {
        kv.delete(&large_record_key(chat, id))?;
    }
    put(kv, &record_key(chat, id), row)
}

/// Reads a record's head, even if its chat was cleared.
pub(crate) fn record_head(
    kv: &dyn KvRead,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<Option<RecordHead>> {
    match get(kv, &large_record_key(chat, id))? {
        None => Ok(get::<RecordRow>(kv, &record_key(chat, id))?.as_ref().map(RecordHead::from)),
        large => Ok(large),
    }
}

/// Record 0 is the chat's profile.
pub fn record_kind(id: MessageId) -> RecordKind {
    if id == 0 { RecordKind::Profile } else { RecordKind::Message }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRow {
    pub key_id: KeyId,
    pub policy: PolicyId,
    /// Commits to the data key.
    pub check: [u8; 32],
    /// Hash of the whole intent, to recognise a retry.
    pub intent: [u8; 32],
    /// One per leaf, in canonical order.
    pub leaves: Vec<LeafRow>,
    /// When custodians destroy the shares.
    pub expires_ms: Option<WallMs>,
    pub intent_ms: WallMs,
    pub opened_ms: Option<WallMs>,
    pub closed_ms: Option<WallMs>,
    /// The chat's next message id when the epoch opened.
    pub first: MessageId,
    /// The raft term in which its current key came into use.
    pub term: u64,
    /// All of it was deleted, and its key is retired.
    pub ended: bool,
    pub under_replicated: bool,
    pub history: SplitHistory,
}

/// How a key's shares have moved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitHistory {
    pub origin: Origin,
    /// The generation that readers use.
    pub generation: Generation,
    pub mark: MoveMark,
    /// The batches that moved the key, and that may have left old shares.
    pub batches: Vec<Generation>,
    /// Old disks of their custodians may hold shares, even after an attested destruction.
    pub former_policies: std::collections::BTreeSet<PolicyId>,
    /// The split before a move without redundancy. It stays until the new one has been opened.
    pub fallback: Option<SplitRow>,
}

impl SplitHistory {
    pub fn needs_shares_before(&self, batch: Generation) -> bool {
        self.fallback.as_ref().map_or(self.generation, |split| split.generation) < batch
    }
}

/// The latest move that has no more work with a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveMark {
    pub move_number: u32,
    /// That move had to leave the key where it was.
    pub unmovable: bool,
}

impl MoveMark {
    pub fn settled(move_number: u32) -> Self {
        Self { move_number, unmovable: false }
    }
}

/// One generation of a key's shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitRow {
    pub policy: PolicyId,
    pub generation: Generation,
    pub leaves: Vec<LeafRow>,
}

impl EpochRow {
    /// Whether the key is in use, and the move with this number still has to move it.
    pub fn is_unmoved(&self, move_number: u32) -> bool {
        self.opened_ms.is_some() && !self.ended && self.history.mark.move_number < move_number
    }

    /// The custodians that have their share durably.
    pub fn acked(&self) -> std::collections::BTreeSet<CustodianId> {
        let acked = self.leaves.iter().filter(|l| l.state == LeafState::Acked);
        acked.map(|l| l.custodian.clone()).collect()
    }
}

/// One leaf of a key split.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafRow {
    pub custodian: CustodianId,
    /// Commitment to its share.
    pub commitment: [u8; 32],
    /// The seal session of the share in the outbox.
    pub session: Option<SessionId>,
    pub state: LeafState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeafState {
    /// In the outbox.
    Pending,
    /// Stored durably by its custodian.
    Acked,
    /// Refused permanently by its custodian.
    Refused(StoreOutcome),
    /// The sealing key expired before delivery, or none was known at the key split.
    Expired,
}

impl From<StoreOutcome> for LeafState {
    fn from(outcome: StoreOutcome) -> Self {
        match outcome {
            StoreOutcome::Stored | StoreOutcome::AlreadyStored => Self::Acked,
            refused => Self::Refused(refused),
        }
    }
}

/// The chat and epoch that a key id was used for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySplitRow {
    pub chat: ChatId,
    pub epoch: EpochNo,
    /// If set, the row is a tombstone.
    pub abandoned_ms: Option<WallMs>,
}

/// One undelivered sealed share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxRow {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    pub policy: PolicyId,
    pub commitment: [u8; 32],
    pub origin: Origin,
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
    pub expires_ms: Option<WallMs>,
    pub exemption: Option<quorate_authz::envelope::Envelope>,
}

/// The original result for an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyRow {
    /// Digest of the content, keyed by the data key `key_id`.
    pub digest: [u8; 32],
    pub key_id: KeyId,
    pub id: MessageId,
    pub revision: Revision,
    pub at_ms: WallMs,
}

/// A list of keys, as `IDEMPOTENCY_TIME` holds them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyList(pub Vec<serde_bytes::ByteBuf>);

/// Builds a key from a table byte and its parts.
pub fn key(table: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + parts.iter().map(|p| p.len()).sum::<usize>());
    out.push(table);
    for part in parts {
        out.extend_from_slice(part);
    }
    out
}

pub fn record_key(chat: &ChatId, message: MessageId) -> Vec<u8> {
    key(table::RECORD, &[&chat.0, &message.to_be_bytes()])
}
pub(crate) fn large_record_key(chat: &ChatId, message: MessageId) -> Vec<u8> {
    key(table::LARGE_RECORD, &[&chat.0, &message.to_be_bytes()])
}
pub fn epoch_key(chat: &ChatId, epoch: EpochNo) -> Vec<u8> {
    key(table::EPOCH, &[&chat.0, &epoch.to_be_bytes()])
}
pub fn chat_key(chat: &ChatId) -> Vec<u8> {
    key(table::CHAT, &[&chat.0])
}
pub fn member_key(chat: &ChatId, account: &AccountId) -> Vec<u8> {
    key(table::MEMBER, &[&chat.0, &account.0])
}
pub fn account_key(account: &AccountId, chat: &ChatId) -> Vec<u8> {
    key(table::ACCOUNT, &[&account.0, &chat.0])
}
pub fn invite_key(chat: &ChatId, invite: &PublicKey) -> Vec<u8> {
    key(table::INVITE, &[&chat.0, &invite.0])
}
pub fn statement_key(chat: &ChatId, number: u64) -> Vec<u8> {
    key(table::STATEMENT, &[&chat.0, &number.to_be_bytes()])
}
pub fn undo_key(chat: &ChatId) -> Vec<u8> {
    key(table::UNDO, &[&chat.0])
}
pub fn service_key(service: &ServiceId) -> Vec<u8> {
    key(table::SERVICE, &[&service.0])
}
pub fn disclosure_key(number: u64) -> Vec<u8> {
    key(table::DISCLOSURE, &[&number.to_be_bytes()])
}
pub fn register_seen_key(custodian: &CustodianId) -> Vec<u8> {
    key(table::REGISTER_SEEN, &[custodian.as_str().as_bytes()])
}
/// Key of an upload, object or manifest. For [`table::CHUNK`], the prefix of its chunks' keys.
pub fn object_key(table: u8, of: &ObjectRef) -> Vec<u8> {
    key(table, &[&of.chat.0, &of.blob.0])
}
pub fn chunk_key(of: &ObjectRef, index: u32) -> Vec<u8> {
    key(table::CHUNK, &[&of.chat.0, &of.blob.0, &index.to_be_bytes()])
}
pub fn upload_key(chat: &ChatId, device: &DeviceId, idempotency: &str) -> Vec<u8> {
    by_device(table::UPLOAD_KEY, chat, device, idempotency)
}
pub fn outbox_key(custodian: &CustodianId, session: &SessionId, key_id: &KeyId) -> Vec<u8> {
    let name = custodian.as_str().as_bytes();
    key(table::OUTBOX, &[name, &[0], &session.0, &key_id.0])
}
pub fn abandoned_key(custodian: &CustodianId, key_id: &KeyId) -> Vec<u8> {
    key(table::ABANDONED, &[custodian.as_str().as_bytes(), &[0], &key_id.0])
}
pub fn idempotency_key(chat: &ChatId, device: &DeviceId, idempotency: &str) -> Vec<u8> {
    by_device(table::IDEMPOTENCY, chat, device, idempotency)
}
fn by_device(table: u8, chat: &ChatId, device: &DeviceId, idempotency: &str) -> Vec<u8> {
    key(table, &[&chat.0, &device.0, idempotency.as_bytes()])
}
/// The end of the range of keys that start with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![u8::MAX; prefix.len() + 1]
}

/// Maps up to `limit` rows whose keys start with `prefix` and sort after `prefix + after`.
pub(crate) fn scan<T>(
    kv: &dyn KvRead,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
    mut map: impl FnMut(&[u8], &[u8]) -> KvResult<T>,
) -> KvResult<Vec<T>> {
    let from = after.map_or_else(|| prefix.to_vec(), |after| [prefix, after, &[0]].concat());
    kv.scan(&from, &prefix_end(prefix), limit, false)?.iter().map(|(k, v)| map(k, v)).collect()
}

/// Like [`scan`], but rows that `map` leaves out do not count towards `limit`.
pub(crate) fn scan_some<T>(
    kv: &dyn KvRead,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
    mut map: impl FnMut(&[u8], &[u8]) -> KvResult<Option<T>>,
) -> KvResult<Vec<T>> {
    let (mut found, mut after) = (Vec::new(), after.map(<[u8]>::to_vec));
    while found.len() < limit {
        let step = scan(kv, prefix, after.take().as_deref(), limit - found.len(), |key, value| {
            after = Some(key[prefix.len()..].to_vec());
            map(key, value)
        })?;
        if step.is_empty() {
            break;
        }
        found.extend(step.into_iter().flatten());
    }
    Ok(found)
}

/// Reads `N` bytes at offset `at`.
pub(crate) fn field<const N: usize>(key: &[u8], at: usize) -> KvResult<[u8; N]> {
    tail(key.get(..at + N).unwrap_or(key), at)
}

/// Reads the rest from offset `at`, which must be exactly `N` bytes.
pub(crate) fn tail<const N: usize>(bytes: &[u8], at: usize) -> KvResult<[u8; N]> {
    bytes.get(at..).and_then(|b| b.try_into().ok()).ok_or_else(|| {
        let table = bytes.first().copied().unwrap_or(0);
        KvError(format!("a key or value of table {table:#04x} has the wrong length"))
    })
}

/// Reports a row that another row refers to, but that does not exist.
pub(crate) fn missing(what: &str, chat: &ChatId) -> KvError {
    KvError(format!("the {what} of chat {chat} is missing"))
}

pub fn get<T: DeserializeOwned>(kv: &(impl KvRead + ?Sized), key: &[u8]) -> KvResult<Option<T>> {
    kv.get(key)?.map(|bytes| decode(key, &bytes)).transpose()
}

/// Decodes a row's value. A failure means that the store is damaged.
pub fn decode<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> KvResult<T> {
    codec::decode("row", ROW_VERSION, bytes)
        .map_err(|e| KvError(format!("table {:#04x}: {e}", key.first().copied().unwrap_or(0))))
}

pub(super) fn put<T: Serialize>(kv: &mut dyn Kv, key: &[u8], row: &T) -> KvResult<()> {
    kv.put(key, &codec::encode(ROW_VERSION, row))
}
