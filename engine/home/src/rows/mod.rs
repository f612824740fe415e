//! A shard's tables, and the rows that most commands use.
//!
//! [`table`] declares every table. Timestamps are in entry time (see [`crate::apply`]), except
//! those of an [`Authorship`], which the leader chooses before it encrypts.

pub mod records;
pub mod rules;
pub mod table;

use quorate_authz::membership::ChatSummary;
use quorate_authz::service::ServiceKey;
use quorate_authz::standing::Role;
use quorate_core::crypto::authorship::Authorship;
use quorate_core::crypto::message::{RecordBinding, RecordKind};
use quorate_core::policy::Margins;
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::table::{AsKey, Key, KeyPart, level};
use quorate_core::types::{
    AccountId, BlobId, ChatId, CustodianId, DeploymentId, DeviceId, EpochNo, KeyEpoch, KeyId,
    KeyTerms, MessageId, PROFILE_EPOCH, PolicyId, Revision, SessionId, StatementHash, WallMs,
};
use quorate_log::publish::PathHashes;
use quorate_protocol::peer::{Receipt, StoreOutcome};
use quorate_protocol::reshare::Generation;
use quorate_protocol::takeover::ClusterToken;
use serde::{Deserialize, Serialize};

pub type KvResult<T> = Result<T, KvError>;

/// Whether the shard has feature level 4. Below it, `apply` must do exactly what 0.2.0 does.
pub fn has_level_4(kv: &dyn KvRead) -> KvResult<bool> {
    Ok(level(kv)? >= 4)
}

/// Makes a serde type the last part of a key. Such keys do not sort like their values.
macro_rules! encoded_key_part {
    ($type:ty) => {
        impl quorate_core::types::table::KeyPart for $type {
            const TAKES_REST: bool = true;

            fn write(&self, out: &mut Vec<u8>) {
                quorate_core::types::codec::encode_into(out, 1, self);
            }
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                quorate_core::types::codec::decode("key", 1, std::mem::take(bytes)).ok()
            }
        }
    };
}
pub(crate) use encoded_key_part;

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
    pub phase: ShardPhase,
    /// Shares moved after the restored backup, and no move has begun since.
    pub missed_move: bool,
    /// The policy that the lost home used last, until the restore adopts it.
    pub expected_policy: Option<PolicyId>,
}

/// Whether a shard serves users. [`crate::backup`] shows the transitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardPhase {
    /// No founding node has said yet whether the home is new.
    #[default]
    Forming,
    Open,
    AwaitsRestore,
    /// The rows of a backup are incomplete, or not compared with the custodians.
    Restoring,
    /// After a forced recovery, the rows are not compared with the custodians.
    Recovered,
}

impl ShardPhase {
    /// Whether the shard accepts only the steps of a restore, which also end a recovery.
    pub fn is_restoring(self) -> bool {
        matches!(self, Self::Restoring | Self::Recovered)
    }

    /// Returns why the shard serves no users, unless it is open.
    pub fn why_closed(self) -> Option<&'static str> {
        Some(match self {
            Self::Open => return None,
            Self::Forming => "the home waits for a founding node to finish its first start",
            Self::AwaitsRestore => {
                "the home waits to be restored; its operators must run `quorate home restore`"
            }
            Self::Restoring => {
                "the home is being restored; if `quorate home restore` has ended, its operators must repeat it"
            }
            Self::Recovered => {
                "the home is closed after a forced recovery; its operators must run `quorate home take-over`"
            }
        })
    }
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
    pub summary: ChatSummary,
    pub created_ms: WallMs,
    /// Id of its next record; 0 until the profile is written.
    pub next: MessageId,
    /// Messages that were deleted for everyone, have expired, or were lost in a restore.
    pub deleted: u64,
    /// How many of its ids were given to annotations.
    pub annotations: u64,
    /// The epoch that accepts messages and objects.
    pub open: Option<OpenEpoch>,
    /// The last epoch that was opened for them.
    pub last: Option<(EpochNo, KeyId)>,
    /// The epoch that is being opened.
    pub intent: Option<(EpochNo, KeyId)>,
}

impl ChatRow {
    /// Returns the number of the epoch that opens next. A timer's statement can skip numbers.
    pub fn next_epoch(&self) -> EpochNo {
        let after_last = self.last.map_or(0, |(epoch, _)| epoch.saturating_add(1));
        after_last.max(self.summary.timer.map_or(0, |timer| timer.from_epoch))
    }

    /// Counts records against the limit of `epoch`, if that is the open one.
    pub(crate) fn count_records(&mut self, epoch: EpochNo, count: u32) {
        if let Some(open) = self.open.as_mut().filter(|open| open.epoch == epoch) {
            open.records = open.records.saturating_add(count);
        }
    }

    /// Returns the first epoch that has no key yet, and so can follow a new timer.
    pub fn first_unsplit_epoch(&self) -> EpochNo {
        let intent = self.intent.filter(|(epoch, _)| *epoch != PROFILE_EPOCH);
        self.next_epoch().max(intent.map_or(0, |(epoch, _)| epoch.saturating_add(1)))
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

quorate_core::key_part!(struct ClearedRow { next, last_epoch });

/// Where a reader's part of a chat begins. The default is the chat's beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The first message that the reader gets.
    pub message: MessageId,
    /// It gets an object without a message only if that was completed after this statement.
    pub statement: u64,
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

/// Why, when and by whom a chat was taken down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakedownRow {
    /// The chat's members see this text.
    pub reason: String,
    /// The operator's name. Only operators see it.
    pub by: String,
    pub at_ms: WallMs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenEpoch {
    pub epoch: EpochNo,
    pub key_id: KeyId,
    pub opened_ms: WallMs,
    pub date_ms: Option<WallMs>,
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
    ///
    /// It has every field that describes the record, so opening the record confirms them all.
    pub fn binding(&self, deployment: DeploymentId, chat: ChatId, id: MessageId) -> RecordBinding {
        // No `..`, so that a new field must be bound or left out on purpose.
        let Self {
            kind,
            revision,
            sent_ms,
            edited_ms,
            account,
            device,
            epoch: _,
            key_id,
            sealed: _,
        } = *self;
        let authorship = Authorship { account, device, sent_ms, edited_ms };
        RecordBinding { deployment, chat, message: id, revision, key_id, kind, authorship }
    }
}

/// What deletions and pages must know about a record before, or without, loading its ciphertext.
///
/// No key has confirmed it. Take a record's author and times from its opened [`RecordRow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHeader {
    pub kind: RecordKind,
    pub revision: Revision,
    pub sent_ms: WallMs,
    pub account: AccountId,
    pub epoch: EpochNo,
    pub key_id: KeyId,
    /// The length of the ciphertext.
    pub bytes: usize,
    /// The part of the nonce from which the record key is derived.
    pub nonce: [u8; 16],
}

impl From<&RecordRow> for RecordHeader {
    fn from(row: &RecordRow) -> Self {
        let RecordRow { kind, revision, sent_ms, account, epoch, key_id, .. } = *row;
        let nonce = row.sealed.first_chunk().copied().unwrap_or_default();
        Self { kind, revision, sent_ms, account, epoch, key_id, bytes: row.sealed.len(), nonce }
    }
}

/// Returns the kind of a record that is no annotation. Record 0 is the chat's profile.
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
    pub terms: KeyTerms,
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
    /// The split before a move that may have made wrong shares.
    ///
    /// It and all later generations stay until a later one has been opened. If that one was wrong,
    /// readers use this split again, and it stays the fallback of the next move. After a restore, it
    /// may be long destroyed; readers then ask the custodians for the later ones.
    pub fallback: Option<SplitRow>,
    /// The generation that opened the key after a move had made wrong shares, until it moves again.
    ///
    /// That move deals from it. It is later than the fallback only after a restore.
    pub opened: Option<Generation>,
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
    pub fn reached(move_number: u32) -> Self {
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
    pub terms: KeyTerms,
    pub expires_ms: Option<WallMs>,
    pub exemption: Option<quorate_authz::envelope::Envelope>,
}

/// An idempotency key that other parts of a row's key can follow.
///
/// Its bytes end with [`Self::END`], so a key sorts after its own extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey(pub String);

impl IdempotencyKey {
    /// No UTF-8 text contains this byte.
    pub const END: u8 = 0xff;
}

impl AsKey<IdempotencyKey> for &str {
    fn write_key(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
        out.push(IdempotencyKey::END);
    }
}

impl KeyPart for IdempotencyKey {
    fn write(&self, out: &mut Vec<u8>) {
        <&str as AsKey<Self>>::write_key(&self.0.as_str(), out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let all = *bytes;
        let end = all.iter().position(|byte| *byte == Self::END)?;
        *bytes = &all[end + 1..];
        String::from_utf8(all[..end].to_vec()).ok().map(Self)
    }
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

/// Stored keys of [`table::IDEMPOTENCY`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyList(pub Vec<serde_bytes::ByteBuf>);

/// Reports a row that another row refers to, but that does not exist.
pub(crate) fn missing(what: &str, chat: &ChatId) -> KvError {
    KvError(format!("the {what} of chat {chat} is missing"))
}

/// The progress of the shard's latest restore or recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRow {
    /// The time after which changes may be lost.
    pub backup_ms: WallMs,
    /// The number of loaded parts.
    pub parts: u64,
}

/// Positions in the register that a scan would take long to find. 0 stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterMarks {
    /// The newest checkpoint.
    pub checkpoint: u64,
    /// The newest entry that custodians must get at once.
    pub urgent: u64,
    /// The number of disclosures.
    pub disclosures: u64,
}

/// A cluster's part in takeovers. Only the row in shard 0 counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// Set before the first claim. Only a forced recovery removes it.
    pub token: Option<ClusterToken>,
    /// The highest number that it has tried to claim.
    pub claimed: u64,
    /// The highest number that it has won, or 0.
    pub won: u64,
}

/// An edit, in the order of the shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditRow {
    /// The message; 0 is the profile.
    pub message: MessageId,
    pub revision: Revision,
}

/// Messages and objects that were deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// First and last id of each range.
    pub messages: Vec<(MessageId, MessageId)>,
    pub objects: Vec<BlobId>,
    /// Set if they left only this account's view.
    pub only_for: Option<AccountId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChatEvent {
    Written(MessageId),
    Edited(EditRow),
    Deleted(Removal),
    /// The reader missed edits that are no longer kept.
    Missed,
    /// The members or the ways to join changed.
    Members(u64),
    /// The deletion, its signer, and when it is due.
    DeletionPending(StatementHash, AccountId, WallMs),
    /// The deletion, and who cancelled it.
    DeletionCancelled(StatementHash, AccountId),
}

/// When a receipt was journalled, its custodian, and its entry in that custodian's log.
pub type ReceiptKey = (WallMs, CustodianId, u64);

/// Encodes a receipt's key for a command or a cursor.
pub(crate) fn place(key: &ReceiptKey) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

/// Receipts with their inclusion proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProofRow {
    /// The checkpoint.
    pub note: String,
    pub size: u64,
    /// Hashes that prove the receipts' entries against the checkpoint's root.
    pub hashes: PathHashes,
    pub receipts: Vec<Receipt>,
}

/// What an account has used of its quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRow {
    /// Bytes times the milliseconds of an hour, so that refilling by the millisecond loses nothing.
    pub used: u64,
    pub time_ms: WallMs,
}

/// The size of each account's quota, and the accounts without one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaSetting {
    pub bytes: u64,
    pub unlimited: Vec<AccountId>,
}

impl Default for QuotaSetting {
    fn default() -> Self {
        Self { bytes: quorate_authz::budget::QUOTA.capacity, unlimited: Vec::new() }
    }
}
