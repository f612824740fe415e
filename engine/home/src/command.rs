//! Commands of a shard's raft group, and their replies.
//!
//! A command carries all randomness and clock readings, so that `apply` is deterministic. It never
//! carries a secret: the leader encrypts records and seals shares before it proposes them.

use crate::objects::{EditedFiles, SentFile, UploadReply, UploadStep};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{self, ChatPayload, ChatRefusal};
use quorate_authz::service::ServiceKey;
use quorate_core::crypto::message::RecordKind;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::policy::Margins;
use quorate_core::sharing::reshare::{Origin, origin};
use quorate_core::types::codec::{self, CodecError};
use quorate_core::types::table::StartsWith;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, DeviceId, EpochNo, HomeId, KeyEpoch, KeyId,
    KeyTerms, MessageId, PolicyId, PublicKey, Revision, ServiceId, SessionId, StatementHash,
    WallMs,
};
use quorate_log::publish::PathHashes;
use quorate_protocol::api::moves::MovePace;
use quorate_protocol::api::register::HomeEvent;
use quorate_protocol::backup::{ChunkName, DeletionCursor};
use quorate_protocol::binary::Binary;
use quorate_protocol::code::StatementCode;
use quorate_protocol::erasure::EraseOutcome;
use quorate_protocol::peer::{
    KeyRef, Receipt, RegisterSeen, SealSession, StatementRefused, StoreOutcome, Vouched, Voucher,
};
use quorate_protocol::reshare::{Batch, Confirmation, Generation, MovedKey, Signed};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeSet;

/// Format version of commands and replies.
pub const COMMAND_VERSION: u8 = 1;

/// A command with the proposing leader's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The command's *entry time* is the greater of this and the previous entry time.
    pub now_ms: WallMs,
    pub command: Command,
}

impl Proposal {
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(COMMAND_VERSION, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("home command", COMMAND_VERSION, bytes)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the policy for new epochs.
    SetPolicy(SetPolicy),
    /// Creates a chat from a genesis that the custodians have verified and accepted. Idempotent.
    CreateChat(ChatStatement),
    /// Appends a statement that a quorum has vouched for to a chat's chain. Idempotent.
    ChatStatement(ChatStatement),
    /// Appends [adoptable](crate::statements::adoptable) statements that this home has lost.
    AdoptStatements(ChatId, DeploymentId, Vec<Vouched>),
    /// Registers key encapsulations that shares may be sealed under.
    SealSessions(Vec<SealSession>),
    /// Records a key split. Must commit before any of its shares is sent.
    EpochIntent(EpochIntent),
    /// Records custodians' answers, which open epochs and shrink the outbox.
    EpochAcks(Vec<EpochAck>),
    /// Gives up an intent. Must commit before the custodians are notified.
    Abandon(KeyRef),
    /// Records that custodians confirmed, or permanently refused, these abandonments.
    AbandonAcks(Vec<(CustodianId, KeyId)>),
    CloseEpoch(KeyRef),
    /// Appends records atomically.
    WriteMessages(WriteMessages),
    Deletion(DeletionStep),
    /// Adds custodians' receipts to the journal.
    Journal(Vec<Receipt>),
    /// Deletes expired rows. Only a leader whose time is undisputed may propose it.
    Sweep,
    /// Enrols or revokes a service credential. Idempotent.
    Service(ServiceChange),
    Upload(UploadStep),
    /// Stores an inclusion proof for receipts. The leader has verified it.
    Prove(Prove),
    /// Updates the home's register.
    Register(RegisterStep),
    /// Lowers an entry time that ran ahead to the time of this proposal.
    SetTimeBack,
    /// Gives a number of an account's chain to a statement, unless it is taken. Idempotent.
    AccountStatement(NumberedStatement),
    /// Applies a closing that custodians agreed on. An account with many chats needs several.
    CloseAccount(AccountId),
    /// Ends a chat whose last open account has left. Custodians must know of that first.
    EndIfOrphaned(ChatId),
    Timer(TimerStep),
    Move(MoveStep),
    Backup(BackupStep),
    /// Raises read marks, and skips those that would not move. Idempotent.
    SetMarks(Vec<NewMark>),
    /// Deletes the read mark of an account that is not a member. Idempotent.
    Unsubscribe {
        chat: ChatId,
        account: AccountId,
    },
    Moderation(ModerationStep),
    /// Notes that these statements were sent, and which custodians did not sign. Idempotent.
    StatementsRelayed(Vec<(ChainId, StatementHash, BTreeSet<CustodianId>)>),
    SetQuota(crate::rows::QuotaSetting),
    /// Removes statements from a custodian's queue. Idempotent.
    StatementsDelivered(CustodianId, Vec<(ChainId, StatementHash)>),
    /// Removes a chat's newest statement after every custodian has refused it for good.
    UndoStatement(ChatId, StatementHash),
    /// Like `WriteMessages`, and gives the messages their files. From level 4 on.
    WriteWithFiles(WriteMessages, Vec<SentFile>),
}

/// Whether a command may use the reserve of nearly full disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceUse {
    /// Never, because it adds data.
    NewData,
    /// As far as [`crate::reserve`] allows it to the account that asks for it.
    Allowance(AccountId),
    /// Always. No account can make the shard grow by repeating only such commands.
    Reserve,
}

/// What the code around a command must know about the data in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footprint {
    /// Removals, revocations and reads must still work on a nearly full disk.
    pub space: SpaceUse,
    /// The key of the content in it.
    ///
    /// A refused command leaves that content in the raft log. `apply` notes this key, so that a later
    /// deletion destroys it. Without that, a copy of deleted content would stay readable.
    pub sealed_under: Option<KeyRef>,
}

impl Command {
    /// Describes the command's data. Each new command or step must choose, so there is no `_` arm.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn footprint(&self) -> Footprint {
        let new_content = |key| Footprint { space: SpaceUse::NewData, sealed_under: Some(key) };
        let no_content = |space| Footprint { space, sealed_under: None };
        match self {
            Self::WriteMessages(c) | Self::WriteWithFiles(c, _) => new_content(c.key),
            Self::Deletion(DeletionStep::Edit(c, _) | DeletionStep::EditWithFiles(c, ..)) => {
                new_content(c.key)
            }
            Self::Upload(UploadStep::Begin(c) | UploadStep::BeginForMessage(c)) => {
                new_content(c.key)
            }
            Self::Upload(UploadStep::Rewrap(c)) => new_content(c.key),
            Self::ChatStatement(c) => {
                let payload = c.statement.read("chat statement");
                let is_free = matches!(payload, Ok(ChatPayload::Statement(s)) if !s.is_charged());
                no_content(if is_free { SpaceUse::Allowance(c.account) } else { SpaceUse::NewData })
            }
            Self::Deletion(
                DeletionStep::Record(c)
                | DeletionStep::RecordKeepingFiles(c)
                | DeletionStep::Retry(_, c),
            )
            | Self::Timer(TimerStep::Seen { deletion: c, .. }) => {
                no_content(SpaceUse::Allowance(c.account))
            }
            Self::Moderation(ModerationStep::Block { by, .. } | ModerationStep::Ban { by, .. }) => {
                no_content(SpaceUse::Allowance(*by))
            }
            Self::CreateChat(_)
            | Self::SetMarks(_)
            | Self::Moderation(ModerationStep::KeepRemoved { keeps: true, .. })
            | Self::Backup(BackupStep::Restore(..)) => no_content(SpaceUse::NewData),
            Self::SetPolicy(_)
            | Self::AdoptStatements(..)
            | Self::UndoStatement(..)
            | Self::StatementsDelivered(..)
            | Self::StatementsRelayed(_)
            | Self::SealSessions(_)
            | Self::EpochIntent(_)
            | Self::EpochAcks(_)
            | Self::Abandon(_)
            | Self::AbandonAcks(_)
            | Self::CloseEpoch(_)
            | Self::Journal(_)
            | Self::Sweep
            | Self::Prove(_)
            | Self::SetQuota(_)
            | Self::SetTimeBack
            | Self::AccountStatement(_)
            | Self::CloseAccount(_)
            | Self::EndIfOrphaned(_)
            | Self::Unsubscribe { .. }
            | Self::Service(ServiceChange::Enrol { .. } | ServiceChange::End { .. })
            | Self::Moderation(
                ModerationStep::Unblock { .. }
                | ModerationStep::Unban { .. }
                | ModerationStep::TakeDown { .. }
                | ModerationStep::LiftTakedown { .. }
                | ModerationStep::KeepRemoved { keeps: false, .. },
            )
            | Self::Register(
                RegisterStep::Enter(_) | RegisterStep::Witnessed(..) | RegisterStep::Missed(_),
            )
            | Self::Deletion(
                DeletionStep::Pause(_)
                | DeletionStep::Intent(_)
                | DeletionStep::Switch { .. }
                | DeletionStep::Replicated { .. }
                | DeletionStep::Erased { .. }
                | DeletionStep::DropGarbage
                | DeletionStep::NotAbandoned(_)
                | DeletionStep::Hold(..)
                | DeletionStep::Cancel(_)
                | DeletionStep::Stalled(_),
            )
            | Self::Upload(
                UploadStep::Stored(_)
                | UploadStep::Complete(_)
                | UploadStep::Abandon(_)
                | UploadStep::Place(_),
            )
            | Self::Timer(TimerStep::AdminKey { .. } | TimerStep::EndDue { .. })
            | Self::Move(
                MoveStep::Start(_)
                | MoveStep::Pace(_)
                | MoveStep::Attempt(_)
                | MoveStep::Switch(_)
                | MoveStep::Skip { .. }
                | MoveStep::Proven(_)
                | MoveStep::Revert { .. }
                | MoveStep::Retired(_)
                | MoveStep::Finding(_),
            )
            | Self::Backup(
                BackupStep::Begun { .. }
                | BackupStep::Completed { .. }
                | BackupStep::Disable
                | BackupStep::EndWaits
                | BackupStep::Incarnation(_)
                | BackupStep::Orphans(..)
                | BackupStep::Found { .. }
                | BackupStep::Recovered,
            ) => no_content(SpaceUse::Reserve),
        }
    }
}

/// An account has read a chat up to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMark {
    pub chat: ChatId,
    pub account: AccountId,
    pub id: MessageId,
}

/// A change of a block, ban, takedown or admin list that `by` asks for. Repeating one is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModerationStep {
    Block {
        by: AccountId,
        account: AccountId,
    },
    Unblock {
        by: AccountId,
        account: AccountId,
    },
    Ban {
        chat: ChatId,
        by: AccountId,
        account: AccountId,
    },
    Unban {
        chat: ChatId,
        by: AccountId,
        account: AccountId,
    },
    TakeDown {
        chat: ChatId,
        reason: String,
        by: String,
    },
    LiftTakedown {
        chat: ChatId,
    },
    /// Turns the chat's admin list on or off. From level 4 on.
    KeepRemoved {
        chat: ChatId,
        by: AccountId,
        keeps: bool,
    },
}

/// A step of [`crate::moves`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// Sets the policy, and starts or resumes the move of all keys to it.
    Start(StartMove),
    Pace(MovePace),
    /// Must commit before custodians store moved shares under this policy.
    Attempt(PolicyId),
    Switch(Box<SwitchBatch>),
    /// Leaves keys where they are, because shares of them were shredded or lost.
    Skip {
        move_number: u32,
        keys: Vec<MovedKey>,
    },
    /// These keys were opened with their new shares.
    Proven(Vec<MovedKey>),
    /// The key opened only with the older generation `opened`, so it has to move again.
    Revert {
        key: MovedKey,
        opened: Generation,
    },
    Retired(Vec<RetireAnswer>),
    Finding(String),
}

/// A custodian, a batch, and the keys of which it attests to keep old shares. `None` if it is lost.
pub type RetireAnswer = (CustodianId, Generation, Option<BTreeSet<KeyId>>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMove {
    /// Identifies a repeated request.
    pub id: u64,
    pub policy: SetPolicy,
    /// The policy in words.
    pub text: String,
    /// Moves all keys again, even if a move to this policy has finished.
    pub refresh: bool,
    pub lost: BTreeSet<CustodianId>,
    /// The limit for all shards together.
    pub keys_per_second: u32,
}

/// A batch that all new custodians have stored. The leader has verified their confirmations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchBatch {
    pub move_number: u32,
    pub batch: Batch,
    /// One for each new custodian, in canonical order.
    pub confirmations: Vec<Signed<Confirmation>>,
    /// For each of them, the commitments to its shares, concatenated.
    pub commitments: Vec<ByteBuf>,
    pub cursor: Vec<u8>,
    /// Whether another generation than the one that was dealt may be the only right one.
    ///
    /// The keys are then unproven: they keep all their old shares until a first read.
    pub is_doubtful: bool,
}

/// An account statement that a quorum has vouched for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedStatement {
    pub statement: Vouched,
    /// The shard's newest statement, if it [is replaceable](crate::statements::is_replaceable).
    pub replaces: Option<StatementHash>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceChange {
    Enrol {
        key: ServiceKey,
        /// The operator's name.
        by: String,
    },
    /// Revokes the credential permanently.
    End { service: ServiceId },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPolicy {
    /// [`Policy::canonical`](quorate_core::policy::Policy::canonical).
    #[serde(with = "serde_bytes")]
    pub canonical: Vec<u8>,
    pub margins: Margins,
}

/// A signed statement about a chat's members, with the signer that custodians confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatStatement {
    pub deployment: DeploymentId,
    pub statement: Envelope,
    pub account: AccountId,
    /// The key of the account's live device. `apply` treats every other device as unknown.
    pub device: PublicKey,
    /// The leader has verified them. For a genesis, they are its acknowledgements.
    pub vouchers: Vec<Voucher>,
}

impl ChatStatement {
    /// Returns the id of the chat that this genesis creates.
    pub fn chat(&self) -> ChatId {
        membership::chat_id(&self.statement)
    }
}

/// A signed deletion statement, with the signer that custodians confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDeletion {
    pub deployment: DeploymentId,
    pub home: HomeId,
    pub statement: Envelope,
    pub account: AccountId,
    /// The key of the account's live device. `apply` treats every other device as unknown.
    pub device: PublicKey,
    /// Skips the collection window.
    pub now: bool,
    /// Whether a quorum says that the device has a ripe announcement for the chat.
    pub is_announced: bool,
}

/// A step of [`crate::deletion`]. Repeating one is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionStep {
    /// Hides what a statement names.
    Record(RecordDeletion),
    /// An edit, with the statement that deletes the former content.
    Edit(Box<EditMessage>, RecordDeletion),
    /// Stops writes under this key until the switch, and begins the epoch's next round.
    Pause(KeyRef),
    /// Must commit before any share of the new key is sent. Replaces an earlier intent.
    Intent(RekeyIntent),
    /// Gives the epoch its new key if enough custodians have it.
    Switch { chat: ChatId, epoch: EpochNo },
    /// Every voter has stored the log up to `index`, so keys retired by then may be destroyed.
    Replicated { index: u64 },
    /// Records a custodian's answers. The leader has verified the attestations.
    Erased { custodian: CustodianId, answers: Vec<(RetiredKeyId, EraseOutcome)> },
    /// Ends some epochs, and drops some rows, of cleared and deleted chats.
    DropGarbage,
    /// Notes abandoned keys that a custodian has kept. The epoch's next deletion destroys them.
    NotAbandoned(Vec<KeyId>),
    /// Stores a statement that repeats the signer's deletion with this hash.
    Retry(quorate_core::types::StatementHash, RecordDeletion),
    /// Cancels a pending deletion. The statement is a cancellation.
    Cancel(RecordDeletion),
    /// Sets the custodians that have a chat under a legal hold. With too few, the hold ends.
    Hold(ChatId, BTreeSet<CustodianId>),
    /// Like `Record`, but the messages' files stay unless the statement names them. From level 4 on.
    RecordKeepingFiles(RecordDeletion),
    /// Like `Edit`, for a message that gains or loses files. From level 4 on.
    EditWithFiles(Box<EditMessage>, RecordDeletion, EditedFiles),
    /// Notes that none of its deletions opens this key, so that it needs a new statement. From level 4 on.
    Stalled(KeyRef),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimerStep {
    /// Schedules a deletion. The reply `DeletionRecorded` has the time of its execution.
    Seen { deletion: RecordDeletion, ttl_s: u32 },
    /// Stores an admin key that an authorised set of custodians has.
    AdminKey { split: EpochIntent, keys: Vec<SealedRecordKey> },
    /// Like `Sweep`, for the messages and objects of one chat. `now_ms` must be undisputed.
    EndDue { chat: ChatId, now_ms: WallMs },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedRecordKey {
    pub id: MessageId,
    pub revision: Revision,
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

/// An epoch's new key, and the only list of record keys that it will ever seal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RekeyIntent {
    /// Its `previous` is the key that is replaced.
    pub split: EpochIntent,
    /// The epoch's number of removals at the latest `Pause`.
    pub removals: u64,
    pub list: Vec<ListPart>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPart {
    pub last: ListItem,
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RetiredKeyId {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    /// The key opens nothing that the first `covers` removals from the epoch removed.
    pub covers: u64,
    pub key_id: KeyId,
}

impl RetiredKeyId {
    /// Names a content key.
    pub fn of_content(chat: ChatId, epoch: EpochNo, covers: u64, key_id: KeyId) -> Self {
        Self { chat, epoch: KeyEpoch::Content(epoch), covers, key_id }
    }
}

quorate_core::key_part!(struct RetiredKeyId { chat, epoch, covers, key_id });
impl StartsWith<(ChatId, KeyEpoch)> for RetiredKeyId {}
impl StartsWith<(ChatId, KeyEpoch, u64)> for RetiredKeyId {}

/// One key split, before any of its shares is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochIntent {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    /// Compare-and-set: must be the key id of the chat's last opened epoch.
    pub previous: Option<KeyId>,
    pub key_id: KeyId,
    pub policy: PolicyId,
    /// Commits to the data key.
    pub check: [u8; 32],
    /// One per leaf of the policy, in canonical order.
    pub leaves: Vec<SplitLeaf>,
    pub terms: KeyTerms,
    /// When custodians destroy the shares.
    pub expires_ms: Option<WallMs>,
    /// The edit or deletion for which the expiry may differ from the chat's timer.
    pub exemption: Option<Envelope>,
    /// The account whose write opens the epoch. It pays even if that write is then refused.
    pub payer: Option<AccountId>,
}

impl EpochIntent {
    pub fn origin(&self) -> Origin {
        origin(&self.policy, self.leaves.iter().map(|leaf| leaf.commitment))
    }
}

/// One leaf's part of a key split.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitLeaf {
    pub custodian: CustodianId,
    /// Commitment to its share.
    pub commitment: [u8; 32],
    /// `None` if the custodian had no known sealing key, which lowers the fault tolerance.
    pub sealed: Option<SealedLeaf>,
}

/// A share sealed under a committed session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedLeaf {
    pub session: SessionId,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// Answers of custodians about one key split.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochAck {
    pub key: KeyRef,
    /// Custodians that stored their share durably.
    pub acked: Vec<CustodianId>,
    /// Custodians that refused it permanently.
    pub lost: Vec<(CustodianId, StoreOutcome)>,
    /// The leader has stopped waiting, so the epoch may open under-replicated.
    pub waited: bool,
}

impl EpochAck {
    pub fn new(key: KeyRef) -> Self {
        Self { key, acked: Vec::new(), lost: Vec::new(), waited: false }
    }

    pub fn add(&mut self, custodian: CustodianId, outcome: StoreOutcome) {
        match outcome {
            StoreOutcome::Stored | StoreOutcome::AlreadyStored => self.acked.push(custodian),
            // The share stays in the outbox until the custodian has the chat's newest statements,
            // or the right time, or gives an answer that this version knows.
            refused if !refused.is_final() => {}
            refused => self.lost.push((custodian, refused)),
        }
    }
}

/// New records of one chat with consecutive ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteMessages {
    /// Must be the key of the chat's open epoch, or for record 0 the profile's key.
    pub key: KeyRef,
    /// Must be the chat's next message id.
    pub first: MessageId,
    pub records: Vec<NewRecord>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRecord {
    /// The account that `device` belongs to, or that a service writes for.
    pub account: AccountId,
    pub device: DeviceId,
    /// Unique per device and chat.
    pub idempotency: String,
    /// Keyed digest of the content, under the data key's `digest` subkey.
    pub digest: [u8; 32],
    /// The time of this revision, as the leader has bound it to the ciphertext.
    pub at_ms: WallMs,
    /// The profile if, and only if, the id is 0.
    pub kind: RecordKind,
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

impl std::fmt::Debug for NewRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewRecord({:?}, {} bytes)", self.kind, self.sealed.len())
    }
}

/// A record's new content, encrypted under the chat's open epoch, not the record's own.
///
/// So a write needs only one key, an old epoch can be shredded without waiting for edits, and no key
/// encrypts more than [`EPOCH_RECORDS_MAX`](crate::EPOCH_RECORDS_MAX) records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditMessage {
    pub key: KeyRef,
    pub message: MessageId,
    /// The expected current revision. The edit increments it.
    pub revision: Revision,
    pub record: NewRecord,
}

/// The result of a command. `repeated` means that an identical command was applied before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// Answers `CreateChat`.
    Chat {
        chat: ChatId,
        created_ms: WallMs,
        repeated: bool,
    },
    /// The statement or register entry is in its chain.
    Chained {
        number: u64,
        hash: StatementHash,
        repeated: bool,
    },
    DeletionRecorded {
        at_ms: WallMs,
        repeated: bool,
    },
    /// The signer lacks permission, or the statement does not extend the chain's tip.
    Refused(StatementRefused),
    /// An account may not write its record. Nothing was written.
    Forbidden(ChatRefusal),
    /// The intent is committed, now or by an earlier identical command.
    Intent(KeyRef),
    /// One state for each item of `EpochAcks`, in order.
    Acks(Vec<KeySplitState>),
    /// One result for each record, in order.
    Written(Vec<WriteResult>),
    /// The state has changed. Read it again and retry.
    Conflict(Conflict),
    /// `EditMessage` named another revision.
    RevisionMismatch {
        current: Revision,
    },
    /// No such chat, message or key split.
    NotFound,
    /// The command can never succeed.
    Invalid {
        reason: String,
    },
    Upload(UploadReply),
    /// Nothing was done, because a row would have exceeded the largest of its table.
    RowTooLarge {
        reason: String,
    },
    /// A step of a restore has done a part of its work. Propose it again.
    Unfinished,
}

impl Reply {
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(COMMAND_VERSION, self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("home reply", COMMAND_VERSION, bytes)
    }

    /// Whether the command lacks only [`RecordDeletion::is_announced`], as far as it was checked.
    pub fn is_unannounced(&self) -> bool {
        matches!(self, Self::Refused(why) if why.code == StatementCode::Unannounced)
    }

    pub(crate) fn refused(
        code: StatementCode,
        reason: impl Into<String>,
        have: Option<u64>,
    ) -> Self {
        Reply::Refused(StatementRefused { code, reason: reason.into(), have })
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        Reply::Invalid { reason: reason.into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeySplitState {
    /// Committed, but not yet open.
    Intent,
    Open {
        under_replicated: bool,
    },
    Closed,
    /// The epoch was never opened and can no longer be opened.
    Abandoned,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteResult {
    pub id: MessageId,
    pub revision: Revision,
    pub at_ms: WallMs,
    pub repeat: Repeat,
}

/// How a write relates to an earlier one with its idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repeat {
    /// The key is new, and the record was written.
    First,
    /// Written before with the same content.
    Same,
    /// The key was used before for other content: nothing was written.
    Mismatch,
    /// Written before under another data key. Comparing the digests needs that key.
    Elsewhere { key_id: KeyId, digest: [u8; 32] },
}

/// Why a compare-and-set failed, with the current values of the chat's row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    pub why: ConflictReason,
    pub next: MessageId,
    pub open: Option<(EpochNo, KeyId)>,
    pub intent: Option<(EpochNo, KeyId)>,
    pub last: Option<(EpochNo, KeyId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictReason {
    /// The first id is not the chat's next.
    NextId,
    /// The key does not belong to the open epoch, or no epoch is open.
    NotOpen,
    /// The open epoch has reached its record limit: open the next.
    EpochFull,
    /// The open epoch is too old, or its expiry does not fit the timer: open the next.
    EpochOld,
    /// Only some of the records were written before: retry without them.
    Repeats,
    /// Another intent is pending, or another epoch was opened meanwhile.
    Intent,
    /// The epoch has opened, so it cannot be abandoned.
    AlreadyOpen,
    /// The target of an annotation is hidden, gone, or not a message.
    NoTarget,
    /// A file does not wait for a message, or its key does not fit the timer.
    File,
}

/// An inclusion proof for receipts of one custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prove {
    pub custodian: CustodianId,
    /// The cosigned checkpoint, as a signed note.
    pub note: String,
    /// The checkpoint's tree size.
    pub size: u64,
    /// Hashes that prove the receipts' entries against the checkpoint's root.
    pub hashes: PathHashes,
    /// Journal keys of the receipts, at most [`BATCH_ITEMS_MAX`](crate::BATCH_ITEMS_MAX).
    pub receipts: Vec<ByteBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterStep {
    /// Appends a disclosure, a program or a checkpoint. Repeating it is harmless.
    Enter(HomeEvent),
    /// Records the newest entry that a custodian has logged.
    Witnessed(CustodianId, RegisterSeen),
    /// Notes that a custodian has logged an entry that the register lacks.
    Missed(CustodianId),
}

/// A command about backups. Repeating one is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupStep {
    Begun {
        at_ms: WallMs,
    },
    Completed {
        /// The run that wrote the backup.
        begun_ms: WallMs,
        at_ms: WallMs,
        index: u64,
    },
    Disable,
    /// Makes the keys erasable that no longer wait for a backup.
    EndWaits,
    /// A step of restoring the backup of this time.
    Restore(WallMs, RestoreStep),
    /// Sets the token unless there is one, and raises the numbers.
    Incarnation(crate::rows::Incarnation),
    /// Makes orphans of those of a chat's keys that this cluster has not split.
    ///
    /// Those of a deleted chat, or of an epoch that a `clear` has ended, are retired at once.
    Orphans(ChatId, Vec<(EpochNo, KeyId)>),
    /// Ends the phase `Forming`. In any other phase, it changes nothing.
    Found {
        awaits_restore: bool,
    },
    /// Closes the shard after a forced recovery, which appends it to the log with time 0.
    Recovered,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// Closes an empty shard. A recovered shard only takes this time, if it is earlier than its own.
    Begin,
    /// Loads a part, or counts each chat's records in a lost one.
    Part {
        number: u64,
        rows: Result<Binary, Vec<(ChatId, u64)>>,
    },
    /// Marks a chunk as lost. `DropSkipped` removes its object, if that still needs it.
    Damaged(ChunkName),
    /// Notes the keys that were split after the backup, before a step that may retire them.
    Orphans(ChatId, Vec<(EpochNo, KeyId)>),
    /// Repeats deletions and cancellations that the lost home recorded after the backup.
    Deletions(Vec<Envelope>),
    /// Notes that a chat's deletions are repeated up to this one.
    Repeated(ChatId, DeletionCursor),
    /// Notes in the first shard that all chats up to this one are compared.
    Compared(ChatId),
    /// Applies later statements about members that the custodians have.
    Statements(ChatId, DeploymentId, Vec<Vouched>),
    /// Removes the content of an epoch whose key is destroyed.
    DropEpoch(ChatId, EpochNo),
    /// Ends a chat all of whose keys are destroyed.
    DropChat(ChatId),
    /// Prepares a chat for new writes. `orphans` are the keys that were split after the backup.
    PrepareChat {
        chat: ChatId,
        orphans: Vec<(EpochNo, KeyId)>,
        unconfirmed_epochs: u64,
    },
    Finish,
    /// Notes that custodians hold newer shares than the backup knows of.
    MissedMove,
    /// Names the policy that the lost home used last, so that repeated deletions reach its custodians.
    ExpectPolicy(SetPolicy),
    /// Sets the policy that the lost home used last, and sends an unfinished move there.
    AdoptPolicy(SetPolicy),
    /// Removes some of the rows that need a skipped part or chunk. Repeat it before `PrepareChat`.
    DropSkipped(ChatId),
    /// Like [`DeletionStep::Hold`]. It must come before the deletions that are repeated.
    Hold(ChatId, BTreeSet<CustodianId>),
    /// Reports that too few custodians answered to decide on a deletion or a cancellation.
    Undecided(ChatId),
    /// Names a policy to which the lost home may have moved keys after the backup.
    MissedPolicy(SetPolicy),
    /// Names a replaced policy that the charter has adopted again since the backup.
    Readopted(PolicyId),
}
