//! Rows that several modules use. `tables.rs` says which table holds them.
//!
//! A field `entry` is the index of the log entry that wrote the row, and all times are entry times.

use super::retention::{Age, Expires, Named, Subject};
use crate::command::{NewerShare, Wrapped};
use quorate_authz::budget::{BucketRow, ExtraBudgets, Spender};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::KeyFacts;
use quorate_authz::identity::AccountState;
use quorate_authz::membership::ChatSummary;
use quorate_authz::membership::ReadRight;
use quorate_authz::officers::{Action, ApprovedCustodian, DocumentHash, OrderScope, ProposalId};
use quorate_authz::periods::KeyPeriod;
use quorate_authz::standing::{MemberStanding, Role};
use quorate_core::policy::POLICY_BYTES_MAX;
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::bound::{AtMost, ByteString};
use quorate_core::types::kv::KvError;
use quorate_core::types::{
    AccountId, AuditorId, AuthorityId, ChatId, CheckpointRef, CustodianId, EpochNo, HomeId,
    KeyEpoch, KeyId, KeyTerms, NodeId, PolicyId, RequestId, StatementHash, WallMs,
};
use quorate_log::publish::SeenCheckpoint;
use quorate_log::{Hash, Operator};
use quorate_protocol::backup::DeletionCursor;
use quorate_protocol::limits::FREEZES_MAX;
use quorate_protocol::peer::{FreezeScope, SealingKeyStatement, Voucher};
use quorate_protocol::reshare::Generation;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An approved home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeRow {
    /// Hash of the CA that must issue the home's certificates.
    pub ca: [u8; 32],
    pub entry: u64,
}

/// The peer custodians whose statements about accounts and chats are accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustodiansRow {
    pub others: BTreeMap<CustodianId, ApprovedCustodian>,
    pub entry: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRow {
    /// The home that stored the share. No other home can obtain it.
    pub home: HomeId,
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    pub policy: PolicyId,
    #[serde(with = "serde_bytes")]
    pub commitment: [u8; 32],
    /// The wrapping key version.
    pub version: u32,
    pub wrapped: Wrapped,
    pub stored_ms: WallMs,
    /// When the first key of its epoch was stored. Successors and new custodians inherit it.
    pub epoch_ms: WallMs,
    pub expires_ms: Option<WallMs>,
    /// Whether the share was ever released or replaced another. It can then not be abandoned.
    pub released: bool,
    pub origin: Origin,
    /// The oldest generation held. The policy and the share above belong to it.
    pub generation: Generation,
    /// The hash of the dealings that made it. `None` for generation 0.
    pub transcript: Option<[u8; 32]>,
    /// Later generations, oldest first. Empty unless the key is moving.
    pub newer: Vec<NewerShare>,
    /// The targets of unfinished moves that got parts of this share, with the newest generation.
    pub dealt_into: BTreeMap<PolicyId, Generation>,
    pub terms: KeyTerms,
}

impl ShareRow {
    pub(crate) fn facts(&self) -> KeyFacts {
        KeyFacts { chat: self.chat, epoch: self.epoch, terms: self.terms }
    }

    /// Returns each generation as a row of its own, oldest first.
    pub fn generations(&self) -> impl Iterator<Item = Self> {
        let only = |wrapped: &Wrapped| Self {
            home: self.home.clone(),
            wrapped: wrapped.clone(),
            newer: Vec::new(),
            dealt_into: self.dealt_into.clone(),
            ..*self
        };
        let newer = self.newer.iter().map(move |share| {
            let NewerShare { generation, transcript, policy, commitment, version, .. } = *share;
            Self { generation, transcript, policy, commitment, version, ..only(&share.wrapped) }
        });
        std::iter::once(only(&self.wrapped)).chain(newer)
    }

    pub(crate) fn destroyed(&self) -> DestroyedShare {
        let newest = self.newer.last().map(|share| (share.generation, share.policy));
        let (generation, policy) = newest.unwrap_or((self.generation, self.policy));
        let all: BTreeSet<_> = self.newer.iter().map(|n| n.policy).chain([self.policy]).collect();
        let earlier = all.into_iter().filter(|id| *id != policy).collect();
        let (chat, epoch, dealt_into) = (self.chat, self.epoch, self.dealt_into.clone());
        let date_ms = self.terms.date_ms;
        DestroyedShare { chat, epoch, policy, generation, earlier, dealt_into, date_ms }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TombstoneCause {
    Abandoned,
    Shredded,
    Expired,
    Erased,
    /// Other custodians hold the key now. Only a later move can bring it back.
    Moved,
}

/// A share whose destruction waits for a successor, or for the end of a hold or freeze.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingRow {
    pub(crate) cause: TombstoneCause,
    pub(crate) due_ms: WallMs,
    /// The share's place in the expiry index.
    pub(crate) sweep_ms: WallMs,
}

/// What attestations and orders need to know about a destroyed share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DestroyedShare {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    /// The policy of `generation`, the newest one known here.
    pub policy: PolicyId,
    pub generation: Generation,
    /// The other policies of shares that were destroyed with it.
    pub earlier: Vec<PolicyId>,
    /// See [`ShareRow::dealt_into`].
    pub dealt_into: BTreeMap<PolicyId, Generation>,
    /// The key's date. It still marks the start of its epoch, and the end of the one before.
    pub date_ms: Option<WallMs>,
}

/// Marks a key id as permanently refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub cause: TombstoneCause,
    pub entry: u64,
    pub time_ms: WallMs,
    /// `None` if no share had arrived.
    pub held: Option<DestroyedShare>,
}

/// A scope can have one freeze of each kind, and they end independently.
#[derive(Clone, Copy)]
pub(crate) enum FreezeKind {
    /// An operator of this custodian made it.
    Own,
    /// It came from the old custodians of a move.
    Inherited,
}

quorate_core::key_part! { enum FreezeKind { Own = 0, Inherited = 1 } }

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeRow {
    pub entry: u64,
    pub time_ms: WallMs,
    /// When the scope was last frozen, which may be while this freeze was in force.
    pub newest_ms: WallMs,
    pub origin: FreezeOrigin,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreezeOrigin {
    Operator(Operator),
    /// It was inherited from a blocking set of this policy.
    Move {
        from: PolicyId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoveApproval {
    pub(crate) entry: u64,
    pub(crate) end_ms: WallMs,
    /// The custodians of the new policy.
    pub(crate) receivers: BTreeSet<CustodianId>,
    /// The homes that have completed a batch of this move, or had left the old policy before.
    pub(crate) used_by: BTreeSet<HomeId>,
}

/// Identifies a request. Each home chooses the ids of its own requests.
pub(crate) struct RequestKey {
    pub(crate) home: HomeId,
    pub(crate) id: RequestId,
}

quorate_core::key_part! { struct RequestKey { home, id } }

/// Binds a request id to the contents of its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRow {
    pub(crate) binding: [u8; 32],
    pub(crate) time_ms: WallMs,
    /// Whether it has released a share.
    pub(crate) is_served: bool,
}

/// An approved policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRow {
    /// The first approval, or the latest one that followed a move away from the policy.
    pub entry: u64,
    #[serde(with = "serde_bytes")]
    pub canonical: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRow {
    pub state: AccountState,
    /// The position of the statement that arrived last.
    pub last: u64,
    /// Identifies the set of statements.
    pub digest: [u8; 32],
    /// When it closes for absence; 0 if it is closed.
    pub closes_ms: WallMs,
}

/// A chat. Its members and invitations have their own rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatRow {
    pub summary: ChatSummary,
    pub entry: u64,
}

/// A signed statement of a chain, kept for peers that need to catch up.
///
/// Its key has its position in order of arrival. For a chat, that is its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRow {
    pub entry: u64,
    pub time_ms: WallMs,
    pub envelope: Envelope,
    /// With them, this custodian alone can show that a home has numbered the statement.
    pub vouchers: Vec<Voucher>,
}

/// Marks a chat as forked. It accepts only statements that officers decided to keep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkRow {
    /// The number at which two statements conflict.
    pub number: u64,
    pub ours: StatementHash,
    pub entry: u64,
    pub time_ms: WallMs,
    /// The conflicting statement or its successor; during a settlement, the discarded one.
    pub theirs: Envelope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionState {
    /// Nodes are still storing the new key.
    Attesting,
    /// The newest version of its kind, or an older one that is still needed.
    InUse,
    Dropped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRow {
    /// Set by the first attestation.
    pub fingerprint: [u8; 32],
    pub state: VersionState,
    /// The nodes that stored the key durably.
    pub attested: BTreeSet<NodeId>,
    /// When `state` last changed.
    pub since_ms: WallMs,
    /// For sealing keys in use, the statement that homes receive.
    pub statement: Option<SealingKeyStatement>,
    /// The entry that put the version into use.
    pub used_from: Option<u64>,
}

/// The last period of the log and witness keys that this log has begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPeriodRow {
    pub number: u32,
    pub entry: u64,
    /// The revision of the descriptor when its keys were offered.
    pub descriptor_revision: u64,
    /// Whether officers have decided an end for which the leader has yet to set `ended_through`.
    pub is_ending: bool,
    /// Officers have ended all periods that were offered up to this revision of the descriptor.
    pub ended_through: u64,
    /// Whether officers have accepted a rollback of this log since `entry`.
    pub has_accepted_loss: bool,
}

impl KeyPeriodRow {
    pub fn has_ended(&self, period: &KeyPeriod) -> bool {
        period.descriptor_revision <= self.ended_through
    }

    pub fn may_begin(&self, period: &KeyPeriod) -> bool {
        self.number < period.number && !self.is_ending && !self.has_ended(period)
    }

    /// Returns the revision of the descriptor up to which no issuing key may get a new seed.
    pub fn used_revision(&self) -> u64 {
        self.descriptor_revision.max(self.ended_through)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MandateRow {
    /// Hashes of the lease keys that each epoch was released to.
    pub(crate) served: BTreeMap<EpochNo, BTreeSet<[u8; 32]>>,
}

/// The date of a statement → the epochs that it exempted from a chat's timer.
pub(crate) type Exemptions = BTreeMap<WallMs, BTreeSet<EpochNo>>;

/// When an account is due to close, or 0 if it is closed.
pub type ClosingKey = (WallMs, AccountId);

/// The latest signed audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedRow {
    pub checkpoint: CheckpointRef,
    pub auditor: AuditorId,
    /// The name under which the officers admitted the auditor.
    pub name: String,
    pub time_ms: WallMs,
}

/// The latest pruning, and the audit that allowed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrunedRow {
    pub kept_from: u64,
    pub time_ms: WallMs,
    pub audit: AuditedRow,
}

/// The schedule of the search for old rows whose entries were pruned early.
#[derive(Serialize, Deserialize)]
pub(crate) struct SweepRow {
    pub due_ms: WallMs,
    /// By this time, the rows of all pruned entries are old enough to expire.
    pub until_ms: WallMs,
    /// The stored key, of any table, at which the current pass continues.
    pub next: Vec<u8>,
}

/// The entry that set the log's time back. No earlier event counts as later than it.
#[derive(Serialize, Deserialize)]
pub struct SetBackRow {
    pub entry: u64,
    pub time_ms: WallMs,
    /// The stored key, of any table, from which on dates have yet to be capped.
    pub next: Option<Vec<u8>>,
}

/// What one home has paid for rows.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StorageRow {
    /// The bytes that it has added, without its removed shares and kept deletions.
    pub(crate) bytes: u64,
    /// The part of `bytes` that is for log entries, whether or not they are still here.
    pub(crate) log_bytes: u64,
    /// The hour since 1970 of the latest command.
    pub(crate) hour: u64,
    /// What it has added in that hour: with other commands, and with new shares.
    pub(crate) bytes_in_hour: [u64; 2],
}

/// An account's refusal goes unlogged only within minutes after an entry that names the account.
impl Subject for Spender {
    fn all(named: &Named) -> Vec<Self> {
        named.accounts.iter().copied().map(Self::Account).collect()
    }
}

/// A sender's refusals since its last logged one.
#[derive(Serialize, Deserialize)]
pub(crate) struct UnloggedRow {
    pub(crate) count: u64,
    /// The time of the latest one.
    pub(crate) time_ms: WallMs,
}

impl Expires for UnloggedRow {
    fn remainder(self, age: Age) -> Option<Self> {
        (self.time_ms >= age.limit_ms()).then_some(self)
    }
}

impl Expires for ExtraBudgets {
    fn remainder(mut self, age: Age) -> Option<Self> {
        for extra in self.used.values_mut().flatten().chain(&mut self.decided) {
            *extra = extra.filter(|extra| age.now_ms < extra.until_ms);
        }
        self.used.retain(|_, used| used.iter().any(Option::is_some));
        self.decided.iter().any(Option::is_some).then_some(self)
    }
}

impl Expires for BucketRow {
    /// A bucket that was unused for a year is full, like one without a row.
    fn remainder(self, age: Age) -> Option<Self> {
        (self.time_ms >= age.limit_ms()).then_some(self)
    }
}

/// A chat, and the home that stored keys for it.
pub(crate) type HomeChat<'a> = (&'a HomeId, &'a ChatId);

/// A place in the index: chat, home, epoch and key.
pub type EpochKey = (ChatId, HomeId, KeyEpoch, KeyId);

/// The timer of a chat that has ended, or of a closed account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ErasureTimer {
    pub started_ms: WallMs,
    pub due_ms: WallMs,
    /// For a chat: the last key that has no share here any more.
    pub last_key: Option<EpochKey>,
    /// For an account: the first of its chats that may still have a timer.
    pub next_chat: Option<ChatId>,
}

/// A legal hold.
#[derive(Serialize, Deserialize)]
pub(crate) struct HoldRow {
    pub(crate) until_ms: WallMs,
}

impl Expires for HoldRow {
    fn remainder(self, age: Age) -> Option<Self> {
        (age.now_ms < self.until_ms).then_some(self)
    }
}

/// A deletion statement or a cancellation. It never changes.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeptDeletion {
    pub(crate) statement: Envelope,
    /// The signer's status when the deletion arrived, if it could have signed it at that moment.
    pub(crate) rights: Option<MemberStanding>,
    /// The number of log entries at that moment.
    pub(crate) log_size: u64,
}

/// Sorts the kept statements by home and chat, and then like a [`DeletionCursor`].
pub(crate) struct KeptDeletionKey {
    pub(crate) home: HomeId,
    pub(crate) chat: ChatId,
    pub(crate) at_ms: WallMs,
    hash: StatementHash,
}

quorate_core::key_part! { struct KeptDeletionKey { home, chat, at_ms, hash } }

impl KeptDeletionKey {
    pub(crate) fn new(home: &HomeId, chat: &ChatId, at: DeletionCursor) -> Self {
        Self { home: home.clone(), chat: *chat, at_ms: at.at_ms, hash: at.hash }
    }
}

/// The request for which a share is to be destroyed. It is removed with the share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AcceptedErasure {
    pub(crate) home: HomeId,
    pub(crate) chat: ChatId,
    pub(crate) epoch: KeyEpoch,
    pub(crate) entry: u64,
    pub(crate) since_ms: WallMs,
    /// When the home last asked, or up to `RENEW_MS` earlier.
    pub(crate) asked_ms: WallMs,
    pub(crate) statement: Option<StatementHash>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cancellation {
    /// The entry of the decision. It concerns the requests before that entry.
    pub(crate) entry: u64,
    /// When it took effect.
    pub(crate) time_ms: WallMs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingPeriod {
    /// The statement's date.
    pub(crate) signed_ms: WallMs,
    /// When this custodian got it.
    pub(crate) since_ms: WallMs,
    pub(crate) is_cancelled: bool,
}

/// Identifies a pending deletion.
#[derive(Clone, Copy)]
pub(crate) struct PeriodKey {
    pub(crate) chat: ChatId,
    pub(crate) statement: StatementHash,
}

quorate_core::key_part! { struct PeriodKey { chat, statement } }

/// What an old custodian tells the new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeReport {
    /// Its approved policies, in canonical form.
    #[serde(with = "AtMost::<{ super::view::LIST_MAX }, ByteString<POLICY_BYTES_MAX>>")]
    pub policies: Vec<Vec<u8>>,
    /// Without inherited freezes, which would otherwise keep each other in force.
    #[serde(with = "AtMost::<FREEZES_MAX>")]
    pub scopes: BTreeSet<FreezeScope>,
}

/// The period from an account's first joining of a chat to its last leaving.
///
/// Devices can backdate statements, so the period covers both the stated and the recorded times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipPeriod {
    pub(crate) from_ms: WallMs,
    pub(crate) until_ms: Option<WallMs>,
    /// The last entry that removed or demoted the account. Leaving does not count.
    pub(crate) restricted_by: Option<u64>,
}

impl MembershipPeriod {
    pub(super) fn overlaps(&self, scope: &OrderScope) -> bool {
        self.from_ms < scope.to_ms && self.until_ms.is_none_or(|until| until >= scope.from_ms)
    }
}

impl Expires for MembershipPeriod {
    fn remainder(self, age: Age) -> Option<Self> {
        self.until_ms.is_none_or(|at_ms| at_ms >= age.limit_ms()).then_some(self)
    }
}

/// The roles that an account lost in a chat, each with its right to read and the time of the loss.
pub(crate) type FormerRoles = BTreeMap<Role, (ReadRight, WallMs)>;

impl Expires for FormerRoles {
    fn remainder(mut self, age: Age) -> Option<Self> {
        self.retain(|_, (_, lost_ms)| *lost_ms >= age.limit_ms());
        (!self.is_empty()).then_some(self)
    }
}

/// The custodians of a policy that the officers declared lost.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct LossDeclaration {
    pub custodians: BTreeSet<CustodianId>,
    pub end_ms: WallMs,
}

/// The witnesses that a peer's officers have declared lost.
#[derive(Serialize, Deserialize)]
pub(crate) struct LossReport {
    /// The hash of the identity key under which the peer was authenticated.
    pub identity: [u8; 32],
    pub lost: BTreeSet<CustodianId>,
    pub time_ms: WallMs,
}

/// The revision of the charter that is in effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CharterRow {
    /// The name of this custodian.
    pub custodian: CustodianId,
    pub number: u64,
    pub hash: DocumentHash,
    /// The highest feature level of statements.
    pub level: u32,
    /// In canonical form.
    #[serde(with = "serde_bytes")]
    pub policy: Vec<u8>,
    /// The ids of this policy and of the former ones.
    pub policies: BTreeSet<PolicyId>,
    pub lost: BTreeSet<CustodianId>,
}

/// When the officers withdrew each approval or declaration that a revision could bring back.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Withdrawals {
    pub homes: BTreeMap<HomeId, WallMs>,
    pub authorities: BTreeMap<AuthorityId, WallMs>,
    pub losses: BTreeMap<CustodianId, WallMs>,
    /// When they last declared that nobody is lost. An older revision declares no loss.
    pub no_losses_ms: Option<WallMs>,
}

/// An approved permission that waits for cosignatures, stored under its entry's index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRow {
    /// The [`Action`], as JSON.
    pub act: String,
    pub proposal: ProposalId,
    /// Entry time of the decision.
    pub time_ms: WallMs,
}

impl WaitingRow {
    pub fn act(&self) -> Result<Action, KvError> {
        serde_json::from_str(&self.act).map_err(|e| KvError(format!("a waiting permission: {e}")))
    }
}

/// The newest recorded checkpoint of a peer custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessedRow {
    pub checkpoint: SeenCheckpoint,
    /// The signed checkpoint, as evidence for the peer. Empty if officers accepted it.
    pub note: String,
}

/// A witness's latest cosignature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CosignedBy {
    pub size: u64,
    /// Unix time by the witness's clock.
    pub time_s: u64,
}

/// This custodian's newest cosigned checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CosignedRow {
    pub note: String,
    pub size: u64,
    pub witnesses: usize,
    pub time_ms: WallMs,
    /// Each witness's latest cosignature, of this checkpoint or another.
    pub by: BTreeMap<CustodianId, CosignedBy>,
}

/// Cosigned checkpoints that this log lost in a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRow {
    /// Size and root of each.
    pub checkpoints: BTreeSet<(u64, Hash)>,
    /// The entry that stopped releases. `None` once the officers have resumed them.
    pub closed: Option<u64>,
    /// When the newest loss was noticed.
    pub noticed_ms: WallMs,
    /// The Unix time of the latest recovery without a majority.
    pub recovered_s: Option<u64>,
    /// `noticed_ms` of the last loss that officers accepted. Later checkpoints contain it.
    pub reopened_ms: Option<WallMs>,
}

/// Where the archive is. The row exists for as long as any entry is only there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRow {
    pub url: String,
    /// Younger entries stay in the state.
    pub keep_ms: u64,
    /// Whether the entries are coming back.
    pub is_stopping: bool,
    /// The first bundle whose file of disclosed fields was not deleted.
    pub(crate) first_fields_file: u64,
    /// The bundles that the officers last declared lost, and the entry of that decision.
    pub(crate) declared_lost: Option<(std::ops::RangeInclusive<u64>, u64)>,
}

/// The entry of an account's newest release at one home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastRelease(pub u64);
