//! The rows of deletions and of the keys that they replace.

use crate::command::RetiredKeyId;
use crate::moves::rows::Holders;
use crate::objects::ObjectRef;
use crate::rows::{self, ClearedRow, EpochRow, OpenEpoch};
use quorate_authz::envelope::Envelope;
use quorate_core::types::table::{First, Migrate};
use quorate_core::types::{
    AccountId, BlobId, ChatId, CustodianId, EpochNo, KeyId, KeyTerms, MessageId, PolicyId, Round,
    StatementHash, WallMs,
};
use quorate_protocol::erasure::EraseOutcome;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Identifies a deletion within its chat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeletionId {
    pub account: AccountId,
    pub hash: StatementHash,
}

impl DeletionId {
    /// Returns the deletion's key in [`DELETION`](crate::rows::table::DELETION).
    pub(crate) fn key(&self, chat: &ChatId) -> (ChatId, AccountId, StatementHash) {
        (*chat, self.account, self.hash)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionRow {
    pub statement: Envelope,
    pub at_ms: WallMs,
    /// Each affected epoch, with its number of removals after this deletion.
    pub epochs: Vec<(EpochNo, u64)>,
    /// For `clear` and `chat`: all other epochs before this one end.
    pub ends_before: EpochNo,
    /// For `me`: other members may still see some of the messages.
    pub kept_by_others: bool,
    /// Whether `epochs` has those of all annotations that went with the messages.
    pub covers_annotations: bool,
}

/// A [`DeletionRow`] of level 3.
#[derive(Serialize, Deserialize)]
pub struct DeletionRowV1 {
    statement: Envelope,
    at_ms: WallMs,
    epochs: Vec<(EpochNo, u64)>,
    ends_before: EpochNo,
    kept_by_others: bool,
}

impl Migrate for DeletionRow {
    const VERSION: u8 = 2;
    const LEVEL: u32 = 4;
    type Previous = First<DeletionRowV1>;

    fn from_previous(First(old): Self::Previous) -> Self {
        let DeletionRowV1 { statement, at_ms, epochs, ends_before, kept_by_others } = old;
        Self { statement, at_ms, epochs, ends_before, kept_by_others, covers_annotations: false }
    }

    fn into_previous(self) -> Self::Previous {
        let Self { statement, at_ms, epochs, ends_before, kept_by_others, .. } = self;
        First(DeletionRowV1 { statement, at_ms, epochs, ends_before, kept_by_others })
    }
}

/// What has made an epoch wait for a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No signed deletion, so no client finishes it unasked.
    Unsigned,
    /// A deletion for everyone.
    Shared(DeletionId),
    /// A deletion for oneself, of which only its signer may learn.
    Secret(DeletionId),
}

/// The causes for which an epoch waits for a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRow {
    /// Whether it has a cause that is not secret.
    pub is_shared: bool,
    /// The latest deletion for everyone.
    pub shared: Option<DeletionId>,
    /// The latest secret deletion of each person in a dialogue.
    pub secret: Vec<DeletionId>,
}

impl UnfinishedRow {
    /// Whether `account` may learn that the epoch waits.
    pub(crate) fn is_known_to(&self, account: &AccountId) -> bool {
        self.is_shared || self.secret.iter().any(|id| id.account == *account)
    }

    pub(crate) fn add(&mut self, cause: Cause) {
        match cause {
            Cause::Unsigned => self.is_shared = true,
            Cause::Shared(id) => (self.is_shared, self.shared) = (true, Some(id)),
            Cause::Secret(id) => {
                self.secret.retain(|other| other.account != id.account);
                self.secret.push(id);
            }
        }
    }
}

/// The number of removals that only the end of an epoch covers.
pub const ALL_REMOVED: u64 = u64::MAX;

impl DeletionRow {
    /// Returns each affected epoch, with the removals that its key must cover.
    pub fn all_epochs(&self) -> impl Iterator<Item = (EpochNo, u64)> + use<> {
        let kept = BTreeSet::from_iter(self.epochs.iter().map(|(epoch, _)| *epoch));
        let ended = (0..self.ends_before).filter(move |epoch| !kept.contains(epoch));
        self.epochs.clone().into_iter().chain(ended.map(|epoch| (epoch, ALL_REMOVED)))
    }
}

/// Keys that a command left for later commands to retire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndingKeys {
    Epochs(EndingEpochs),
    /// The other admin keys of an epoch that has ended or was cleared.
    AdminKeys {
        chat: ChatId,
        epoch: EpochNo,
        cause: Option<DeletionId>,
    },
}

/// The epochs of a cleared or deleted chat whose keys are not retired yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndingEpochs {
    pub chat: ChatId,
    /// Counts down to 0.
    pub before: EpochNo,
    pub cause: Option<DeletionId>,
}

/// Consecutive message ids that share a bit of [`RekeyRow::changed_blocks`].
pub(crate) const BLOCK_IDS: u64 = 64;

pub(crate) fn block_bit(id: MessageId) -> u64 {
    1 << (id / BLOCK_IDS % u64::from(u64::BITS))
}

/// The removals from one epoch, and the replacement of its key. An absent row is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RekeyRow {
    /// Counts the events that left unwanted ciphertext under the epoch's key.
    pub removals: u64,
    /// The removals that the current key covers.
    pub covers: u64,
    /// 0 before the first `Pause`. Read it with [`Self::round`].
    pub raised_round: Round,
    /// The removals at the latest `Pause`, which the next key covers.
    pub listed: u64,
    /// The terms that the latest `Pause` has fixed for the next key.
    pub next_terms: Option<KeyTerms>,
    /// The highest round of a pending deletion that was carried out, while it opens the key.
    pub carried_out: Option<(Round, DeletionId)>,
    /// A bit for each block of message ids in which the current list may be out of date.
    pub changed_blocks: u64,
    /// Old raft entries may hold copies, under a key of this epoch, of records of later epochs.
    pub stained: bool,
    pub pending: Option<PendingRekey>,
    /// The state in which the epoch reopens after the switch.
    pub paused: Option<OpenEpoch>,
    pub successor: Option<Successor>,
    /// The length of the latest collection window.
    pub window_ms: u64,
    pub switched_ms: WallMs,
    /// When a whole burst of replacements is allowed again.
    pub refilled_ms: WallMs,
    /// The deletion that removed all of the epoch.
    pub ended_by: Option<DeletionId>,
}

impl RekeyRow {
    /// Returns the round that a new statement must name to open the epoch's key.
    pub fn round(&self) -> Round {
        self.raised_round.max(1)
    }
}

/// Deletions that wait for a new key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRekey {
    pub since_ms: WallMs,
    /// The end of the collection window.
    pub due_ms: WallMs,
    /// The removals that the new key must cover.
    pub removals: u64,
    /// The removals that must be covered without a collection window.
    pub urgent: u64,
    /// Statements of different accounts, so that no signer can block the others by leaving.
    pub causes: Vec<DeletionId>,
}

/// A new key whose shares are being delivered. Its list is stored already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub split: EpochRow,
    pub covers: u64,
}

/// A key that custodians must destroy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredRow {
    pub policy: PolicyId,
    /// Who may hold shares from before a move, or from an unfinished one.
    pub other_holders: Holders,
    /// Empty if the key expired, or the chat ended because its accounts were closed.
    pub causes: Vec<DeletionId>,
    /// Set once every voter and the newest backup have the retirement, or a day has passed.
    pub erasable: bool,
    /// Only the backup is missing.
    pub awaits_backup: bool,
    /// Custodians destroy it without a cause, because its expiry has passed.
    pub expired: bool,
    /// A lost home split it, so this one does not know which deletions it covers.
    pub is_orphan: bool,
    pub retired_ms: WallMs,
    /// When it was retired, or a later deletion relied on its destruction. It stays for a year from then.
    pub needed_ms: WallMs,
}

/// One part of a list of record keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPartRow {
    pub epoch: EpochNo,
    pub part: u32,
    pub parts: u32,
    pub removals: u64,
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

/// Why a custodian must be asked about a retired key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EraseQueue {
    Unanswered,
    Kept,
    Unpurged,
}

quorate_core::key_part!(
    enum EraseQueue {
        Unanswered = 0,
        Kept = 1,
        Unpurged = 2,
    }
);

impl EraseQueue {
    /// Returns the queue of a key with this latest answer. A purged key is in none.
    pub fn of(answer: Option<&EraseOutcome>) -> Option<Self> {
        match answer {
            None => Some(Self::Unanswered),
            Some(EraseOutcome::Kept(_)) => Some(Self::Kept),
            Some(EraseOutcome::Destroyed(attested)) => (!attested.purged).then_some(Self::Unpurged),
        }
    }
}

/// A text that is or was on the list. It outlives the text, to name the key in deletion proofs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedRow {
    pub epoch: EpochNo,
    /// The epoch's number of removals, including this one.
    pub removals: u64,
    pub until_ms: WallMs,
    /// `None` while the epoch's own key opens the text.
    pub admin_key: Option<KeyId>,
    /// The record key, sealed under the admin key.
    #[serde(with = "serde_bytes")]
    pub sealed: Vec<u8>,
}

/// A deletion that is pending or was cancelled. The row goes when the deletion is carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRow {
    pub account: AccountId,
    pub due_ms: WallMs,
    /// For `clear` and `chat`: where the hidden part of the chat ends.
    pub whole: Option<ClearedRow>,
    /// For `anyone`. After a restore these may be fewer than the statement names.
    pub messages: Vec<MessageId>,
    pub objects: Vec<BlobId>,
    /// See [`Plan::out_of_reach`](super::plan::Plan::out_of_reach).
    pub out_of_reach: BTreeSet<EpochNo>,
    /// When it was cancelled, and the statement.
    pub cancellation: Option<(WallMs, Envelope)>,
    /// Whether its day is over and some of its messages are removed, so that nobody can cancel it.
    pub is_final: bool,
}

/// Counts the changes of a chat's holders. See [`holds`](super::holds).
pub type Era = u64;

/// A legal hold that is in force, or ended less than a day ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldRow {
    /// When this row was created. It keeps the hold's rows apart from an earlier hold's garbage.
    pub first_ms: WallMs,
    /// Since when it has been in force without a break.
    pub since_ms: WallMs,
    pub era: Era,
    /// Empty once it has ended.
    pub holders: BTreeSet<CustodianId>,
    /// The policies of the preserved keys. No move takes these keys along.
    pub policies: BTreeSet<PolicyId>,
    /// When its rows are dropped, if it has ended.
    pub drop_ms: Option<WallMs>,
}

impl HoldRow {
    pub fn is_in_force(&self) -> bool {
        self.drop_ms.is_none()
    }
}

/// A row that was removed during a legal hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preserved<Row> {
    pub era: Era,
    pub row: Row,
}

/// When a message or object is hidden, and how much longer its key may exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    pub at_ms: WallMs,
    pub(super) slack_ms: u64,
}

impl Deadline {
    /// Returns the latest allowed expiry of the key.
    pub fn key_expires_ms(self) -> WallMs {
        self.at_ms.saturating_add(self.slack_ms)
    }
}

/// Something that the first `Sweep` after its time ends. Of equal times, content goes before keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Timer {
    Message(ChatId, MessageId),
    Object(ObjectRef),
    Seen(ObjectRef),
    Epoch(ChatId, EpochNo),
    AdminKey(RetiredKeyId),
    /// The rows about the destruction of a key.
    Retired(RetiredKeyId),
    /// Any row, by its key.
    Row(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The day in which a deletion can be cancelled.
    Pending(ChatId, StatementHash),
    /// The day after a removal, in a chat without open accounts.
    Orphaned(ChatId),
    /// The day in which a chat gets its subscribers back by allowing them again.
    Subscriptions(ChatId),
    /// The day after the end of a legal hold.
    Hold(ChatId),
    /// The time in which a file waits for its message.
    Unsent(ObjectRef),
    /// The day after a dialogue has lost a reader, and the first message that is left to look at.
    Unseen(ChatId, MessageId),
}

rows::encoded_key_part!(Timer);
