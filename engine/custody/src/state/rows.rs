//! Rows that several modules use. `tables.rs` says which table holds them.
//!
//! A field `entry` is the index of the log entry that wrote the row, and all times are entry times.

use crate::command::{NewerShare, Operator, Wrapped};
use crate::state::tables;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountState, AuthorityRecord};
use quorate_authz::membership::ChatSummary;
use quorate_authz::officers::ApprovedCustodian;
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    AuthorityId, ChatId, CustodianId, DeviceId, EpochNo, GrantId, HomeId, KeyEpoch, NodeId,
    PolicyId, StatementHash, WallMs,
};
use quorate_protocol::peer::SealingKeyStatement;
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
}

impl ShareRow {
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
        DestroyedShare { chat, epoch, policy, generation, earlier, dealt_into }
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

/// What attestations state about a destroyed share.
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

/// Binds a request id to the contents of its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRow {
    pub(crate) binding: [u8; 32],
    pub(crate) time_ms: WallMs,
    /// Indices of the keys already released. A retry does not charge them to the ceiling again.
    pub(crate) charged: BTreeSet<u16>,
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
/// Its key has its position in order of arrival. That is its number, unless an account forked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRow {
    pub entry: u64,
    pub time_ms: WallMs,
    pub envelope: Envelope,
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

/// Identifies a grant. Each device chooses the ids of its own grants.
#[derive(Clone, Copy)]
pub(crate) struct GrantKey {
    pub(crate) device: DeviceId,
    pub(crate) id: GrantId,
}

quorate_core::key_part! { struct GrantKey { device, id } }

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantRow {
    pub(crate) hash: [u8; 32],
    /// Keys charged to the grant's ceiling.
    pub(crate) spent: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MandateRow {
    /// Hashes of the lease keys that each epoch was released to.
    pub(crate) served: BTreeMap<EpochNo, BTreeSet<[u8; 32]>>,
}

/// The date of a statement → the epochs that it exempted from a chat's timer.
pub(crate) type Exemptions = BTreeMap<WallMs, BTreeSet<EpochNo>>;

/// Officers approve only a few authorities and homes, so these tables are read whole.
const REGISTERED_READ_MAX: usize = 256;

/// Returns the approved identity authorities.
pub fn authorities(kv: &dyn KvRead) -> Result<BTreeMap<AuthorityId, AuthorityRecord>, KvError> {
    Ok(tables::AUTHORITY.all().rows(kv, REGISTERED_READ_MAX)?.into_iter().collect())
}

/// Returns the legal entity that runs each approved home.
pub fn home_entities(kv: &dyn KvRead) -> Result<BTreeMap<HomeId, String>, KvError> {
    Ok(tables::HOME_ENTITY.all().rows(kv, REGISTERED_READ_MAX)?.into_iter().collect())
}
