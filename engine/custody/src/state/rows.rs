//! Tables, keys and rows of the replicated state. `docs/format.md` describes the layout.
//!
//! Numbers in keys are big-endian. A field `entry` is the index of the log entry that wrote the
//! row, and all times are entry times.

use crate::command::{KeyKind, NewerShare, Operator, Wrapped};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountState, AuthorityRecord};
use quorate_authz::membership::{ChatHead, ClosureTables};
use quorate_authz::officers::{ApprovedCustodian, ProposalId};
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::codec;
use quorate_core::types::kv::{Kv, KvError, KvRead, Row};
use quorate_core::types::table::Table;
use quorate_core::types::{
    AccountId, AuditorId, AuthorityId, ChatId, CustodianId, DeviceId, EpochNo, GrantId, HomeId,
    KeyEpoch, KeyId, NodeId, OfficerId, OrderId, PolicyId, PublicKey, RequestId, StatementHash,
    WallMs,
};
use quorate_protocol::peer::{FreezeScope, SealingKeyStatement};
use quorate_protocol::reshare::Generation;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const ROW_VERSION: u8 = 1;

/// Defines a constant for each table's prefix byte, and the list of all tables.
macro_rules! tables {
    ($($table:ident = $prefix:literal $name:literal,)*) => {
        $(pub(crate) const $table: u8 = $prefix;)*

        /// The prefix byte and name of every table, for `dump` and status.
        pub const TABLES: &[(u8, &str)] = &[
            (quorate_log::TABLE_HEAD, "log-head"),
            (quorate_log::TABLE_ENTRY, "log-entry"),
            (quorate_log::TABLE_NODE, "log-node"),
            (quorate_log::TABLE_OPENING, "log-opening"),
            $(($table, $name),)*
        ];
    };
}

tables! {
    SHARE = 0x10 "share",
    TOMBSTONE = 0x11 "tombstone",
    EXPIRY = 0x12 "expiry",
    FREEZE = 0x13 "freeze",
    REQUEST = 0x14 "request",
    REQUEST_AGE = 0x15 "request-age",
    POLICY = 0x16 "policy",
    VERSION = 0x17 "key-version",
    LIVE = 0x18 "live-shares",
    CURRENT = 0x19 "current-version",
    BUDGET = 0x1a "budget",
    VOTERS = 0x1b "voters",
    INDEXED = 0x1f "chat-epoch-count",
    ACCOUNT = 0x20 "account",
    AUTHORITY = 0x21 "authority",
    CHAT_HEAD = 0x22 "chat-head",
    MEMBER = 0x23 "member",
    INVITE = 0x24 "invite",
    CHAIN = 0x25 "statement",
    // Chat and number → the rows as they were before that statement.
    CHAT_UNDO = 0x6c "chat-undo",
    // Chat and number → the hash of the statement that officers chose.
    KEPT = 0x6d "kept-statement",
    // Chats that lack a kept statement.
    SETTLING = 0x6e "settling-chat",
    // Chat → the hashes of its newest refused statements.
    REFUSED = 0x6f "refused-statements",
    HOME_ENTITY = 0x26 "home-entity",
    FORK = 0x27 "fork",
    CHANGED = 0x28 "changed-chain",
    HISTORY = 0x29 "account-history",
    DISPUTED = 0x2d "disputed-account",
    UNLOGGED = 0x2e "unlogged-refusals",
    HANDOVER = 0x30 "key-handover",
    // Node → the fingerprint of its transfer key, and the end of the approval.
    APPROVED_NODE = 0xd1 "approved-node",
    // Name of a key slot → the approved fingerprints.
    APPROVED_SLOT = 0xd2 "approved-slot",
    GRANT = 0x31 "grant",
    GRANT_AGE = 0x32 "grant-age",
    ROSTER = 0x33 "roster",
    PROPOSAL = 0x34 "proposal",
    DECIDED = 0x82 "decided-proposal",
    ORDER = 0x35 "order",
    CHAT_EPOCH = 0x36 "chat-epoch",
    PROPOSAL_OPEN = 0x37 "open-proposal",
    MANDATE = 0x38 "mandate",
    MANDATE_AGE = 0x39 "mandate-age",
    MEMBERSHIP = 0x3a "membership",
    ORDER_CHAT = 0x3b "order-chat",
    AUDITOR = 0x3d "auditor",
    HOME = 0x3e "home",
    CUSTODIANS = 0x3f "custodians",
    WITNESSED = 0x41 "witnessed-head",
    COSIGNED = 0x42 "cosigned-checkpoint",
    LOST = 0x43 "lost-heads",
    STARTED = 0x44 "node-start",
    WAITING = 0x48 "waiting-permission",
    APPROVED_AT = 0x49 "order-approval",
    RESTRICTED = 0x4a "chain-restriction",
    // Custodian → the hash of its new officers, whom this custodian endorsed.
    ENDORSED = 0x4b "endorsed-officers",
    AUDITED = 0x58 "signed-audit",
    PRUNED = 0x59 "pruned-entries",
    REGISTER = 0x5a "metadata-register",
    PENDING = 0x60 "pending-erasure",
    HOLD = 0x61 "legal-hold",
    FORMER_ROLE = 0x62 "former-role",
    FIELDS_KEPT = 0x63 "first-disclosed-field",
    SWEEP = 0x64 "metadata-sweep",
    // Home, 0, chat, date, hash → a deletion statement.
    KEPT_DELETION = 0x65 "kept-deletion",
    KEPT_DELETION_AGE = 0x66 "kept-deletion-age",
    CLOSED = 0x78 "closed-account",
    SUCCESSION = 0x79 "succession",
    CLOSURE = 0x7a "closing-order",
    // Time, account → nothing, or the chat at which its closing continues.
    CLOSES = 0x7b "closing-time",
    ANNOUNCED = 0x7c "announced-change",
    // Old policy, new policy → `MoveApproval`.
    MOVE = 0x80 "approved-move",
    // Old custodian of a move → its latest `FreezeReport`.
    PEER_FREEZES = 0x81 "peer-freezes",
    // Chat, hash of a deletion statement → `PendingPeriod`.
    PENDING_PERIOD = 0x94 "pending-deletion",
    PENDING_PERIOD_AGE = 0x95 "pending-deletion-age",
    // Chat → when this custodian last learned that a member left it.
    DEPARTED = 0x96 "last-departure",
    // Policy → `LossDeclaration`.
    DECLARED_LOST = 0xd0 "declared-lost",
    // Hash of a batch → the latest entry about it, and the `Move` that retires its old shares.
    HELD_RETIREMENT = 0xd8 "held-retirement",
    // Chat, hash of a batch in which a legal hold kept old shares of that chat → nothing.
    HELD_BATCH = 0xd9 "held-batch",
    // Home → `Takeovers`; home, 0 → the time of the latest one.
    TAKEOVER = 0x98 "takeover",
    // Key id → `AcceptedErasure`.
    ACCEPTED_ERASURE = 0xa0 "accepted-erasure",
    // Home or chat → its latest `Cancellation`.
    CANCELLATION = 0xa1 "cancelled-erasures",
    // Nothing or chat → its long freezes that have ended.
    FROZEN_PERIODS = 0xa2 "frozen-periods",
    // Chat, account → the first epochs of its rights to write that have ended.
    FORMER_WRITER = 0xa3 "former-writer",
    // Home → `HomeErasures`.
    HOME_ERASURES = 0xa4 "erasure-budget",
    // Hour, chat, epoch, home → what was paid.
    CHARGED_EPOCH = 0xa5 "charged-epoch",
    // Chat, epoch, home → when the newest of its erased keys was made.
    ERASED_EPOCH = 0xc8 "erased-epoch",
    // Chat, home → the epochs that were exempted from its timer.
    EXEMPTIONS = 0xc9 "timer-exemptions",
}

pub const CLOSURES: ClosureTables = ClosureTables {
    members: Table::new(MEMBER, "member"),
    closed: Table::new(CLOSED, "closed-account"),
    successions: Table::new(SUCCESSION, "succession"),
};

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
    pub head: ChatHead,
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

pub(crate) fn get<T: DeserializeOwned>(kv: &dyn KvRead, key: &[u8]) -> Result<Option<T>, KvError> {
    kv.get(key)?.map(|bytes| decode(&bytes)).transpose()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, KvError> {
    codec::decode("custodian row", ROW_VERSION, bytes).map_err(|e| KvError(e.to_string()))
}

pub(crate) fn put<T: Serialize>(kv: &mut dyn Kv, key: &[u8], value: &T) -> Result<(), KvError> {
    kv.put(key, &codec::encode(ROW_VERSION, value))
}

/// Reads the first `limit` rows of a table.
pub(crate) fn scan(kv: &dyn KvRead, table: u8, limit: usize) -> Result<Vec<Row>, KvError> {
    kv.scan(&[table], &[table + 1], limit, false)
}

/// Reads rows whose keys consist of `table`, `id` and a second id of 32 bytes.
pub(crate) fn scan_pairs(
    kv: &dyn KvRead,
    table: u8,
    id: &[u8; 32],
    limit: usize,
) -> Result<Vec<Row>, KvError> {
    kv.scan(&keyed(table, &[id]), &keyed(table, &[id, &[0xff; ChatId::LEN + 1]]), limit, false)
}

/// Returns the last field of a key, which begins at `offset`.
pub(crate) fn suffix<const N: usize>(key: &[u8], offset: usize) -> Result<[u8; N], KvError> {
    key.get(offset..).and_then(|rest| rest.try_into().ok()).ok_or_else(|| malformed(key))
}

pub(crate) fn malformed(key: &[u8]) -> KvError {
    KvError(format!("malformed key in table {:#04x}", key.first().unwrap_or(&0)))
}

pub(crate) fn keyed(table: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + parts.iter().map(|p| p.len()).sum::<usize>());
    key.push(table);
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}

/// Defines functions that build a key from a table prefix and the listed byte strings.
macro_rules! keys {
    ($($name:ident($($arg:ident: $type:ty),*) = $table:ident, $($part:expr),*;)*) => {
        $(pub(crate) fn $name($($arg: $type),*) -> Vec<u8> {
            keyed($table, &[$($part.as_ref()),*])
        })*
    };
}

keys! {
    share_key(id: &KeyId) = SHARE, id.0;
    tombstone_key(id: &KeyId) = TOMBSTONE, id.0;
    expiry_key(at_ms: WallMs, id: &KeyId) = EXPIRY, at_ms.to_be_bytes(), id.0;
    request_key(id: &RequestId) = REQUEST, id.0;
    grant_key(device: &DeviceId, id: &GrantId) = GRANT, device.0, id.0;
    mandate_key(id: &StatementHash) = MANDATE, id.0;
    pending_key(id: &KeyId) = PENDING, id.0;
    accepted_erasure_key(id: &KeyId) = ACCEPTED_ERASURE, id.0;
    erased_epoch_key(chat: &ChatId, epoch: EpochNo, home: &HomeId) =
        ERASED_EPOCH, chat.0, epoch.to_be_bytes(), home.as_str();
    exemptions_key(chat: &ChatId, home: &HomeId) = EXEMPTIONS, chat.0, home.as_str();
    hold_key(chat: &ChatId) = HOLD, chat.0;
    former_role_key(account: &AccountId, chat: &ChatId) = FORMER_ROLE, account.0, chat.0;
    former_writer_key(chat: &ChatId, account: &AccountId) = FORMER_WRITER, chat.0, account.0;
    policy_key(id: &PolicyId) = POLICY, id.0;
    peer_freezes_key(peer: &CustodianId) = PEER_FREEZES, peer.as_str();
    move_key(from: &PolicyId, to: &PolicyId) = MOVE, from.0, to.0;
    version_key(kind: KeyKind, version: u32) = VERSION, [kind as u8], version.to_be_bytes();
    live_key(version: u32) = LIVE, version.to_be_bytes();
    current_key(kind: KeyKind) = CURRENT, [kind as u8];
    handover_key(node: NodeId) = HANDOVER, node.to_be_bytes();
    started_key(node: NodeId) = STARTED, node.to_be_bytes();

    account_key(id: &AccountId) = ACCOUNT, id.0;
    closure_key(number: u64) = CLOSURE, number.to_be_bytes();
    closes_key(at_ms: WallMs, id: &AccountId) = CLOSES, at_ms.to_be_bytes(), id.0;
    announced_key(entry: u64, chain: &ChainId) = ANNOUNCED, entry.to_be_bytes(), chain_bytes(chain);
    history_key(id: &AccountId) = HISTORY, id.0;
    disputed_key(id: &AccountId) = DISPUTED, id.0;
    unlogged_key(subject: &[u8]) = UNLOGGED, subject;
    authority_key(id: &AuthorityId) = AUTHORITY, id.as_str();
    home_key(id: &HomeId) = HOME_ENTITY, id.as_str();
    home_row_key(id: &HomeId) = HOME, id.as_str();
    chat_key(id: &ChatId) = CHAT_HEAD, id.0;
    member_key(chat: &ChatId, account: &AccountId) = MEMBER, chat.0, account.0;
    membership_key(account: &AccountId, chat: &ChatId) = MEMBERSHIP, account.0, chat.0;
    invite_key(chat: &ChatId, key: &PublicKey) = INVITE, chat.0, key.0;
    link_key(chain: &ChainId, number: u64) = CHAIN, chain_bytes(chain), number.to_be_bytes();
    undo_key(chat: &ChatId, number: u64) = CHAT_UNDO, chat.0, number.to_be_bytes();
    kept_key(chat: &ChatId, number: u64) = KEPT, chat.0, number.to_be_bytes();
    settling_key(chat: &ChatId) = SETTLING, chat.0;
    refused_key(chat: &ChatId) = REFUSED, chat.0;
    fork_key(chain: &ChainId) = FORK, chain_bytes(chain);
    restricted_key(chain: &ChainId) = RESTRICTED, chain_bytes(chain);
    endorsed_key(custodian: &CustodianId) = ENDORSED, custodian.as_str();
    changed_key(entry: u64) = CHANGED, entry.to_be_bytes();

    proposal_key(id: &ProposalId) = PROPOSAL, id.0;
    proposal_open_key(end_ms: WallMs, id: &ProposalId) = PROPOSAL_OPEN, end_ms.to_be_bytes(), id.0;
    decided_key(time_ms: WallMs, id: &ProposalId) = DECIDED, time_ms.to_be_bytes(), id.0;
    waiting_key(entry: u64) = WAITING, entry.to_be_bytes();
    order_key(id: &OrderId) = ORDER, id.0;
    order_chat_key(id: &OrderId, chat: &ChatId) = ORDER_CHAT, id.0, chat.0;
    approval_key(order: &OrderId, officer: &OfficerId) = APPROVED_AT, order.0, officer.0;
    auditor_key(id: &AuditorId) = AUDITOR, id.0;
    witnessed_key(log: &CustodianId) = WITNESSED, log.as_str();
    register_key(home: &HomeId) = REGISTER, home.as_str();
}

fn chain_bytes(chain: &ChainId) -> Vec<u8> {
    match chain {
        ChainId::Account(id) => keyed(0, &[&id.0]),
        ChainId::Chat(id) => keyed(1, &[&id.0]),
    }
}

/// Officers approve only a few authorities and homes, so these tables are read whole.
const REGISTERED_READ_MAX: usize = 256;

/// Returns the approved identity authorities.
pub fn authorities(kv: &dyn KvRead) -> Result<BTreeMap<AuthorityId, AuthorityRecord>, KvError> {
    let found = scan(kv, AUTHORITY, REGISTERED_READ_MAX)?;
    found.iter().map(|(_, v)| decode(v).map(|r: AuthorityRecord| (r.id.clone(), r))).collect()
}

/// Returns the legal entity that runs each approved home.
pub fn home_entities(kv: &dyn KvRead) -> Result<BTreeMap<HomeId, String>, KvError> {
    let id = |key: &[u8]| HomeId::new(std::str::from_utf8(key.get(1..)?).ok()?).ok();
    let found = scan(kv, HOME_ENTITY, REGISTERED_READ_MAX)?;
    found.iter().map(|(k, v)| Ok((id(k).ok_or_else(|| malformed(k))?, decode(v)?))).collect()
}

/// Returns the key of an operator's freeze, and that of an inherited one.
pub(crate) fn freeze_keys(scope: &FreezeScope) -> [Vec<u8>; 2] {
    match scope {
        FreezeScope::All => [0, 2].map(|tag| vec![FREEZE, tag]),
        FreezeScope::Chat(chat) => [1, 3].map(|tag| keyed(FREEZE, &[&[tag], &chat.0])),
    }
}

pub(crate) fn freeze_scope(key: &[u8]) -> Result<FreezeScope, KvError> {
    match key {
        [FREEZE, 0 | 2] => Ok(FreezeScope::All),
        [FREEZE, 1 | 3, ..] => Ok(FreezeScope::Chat(ChatId(suffix(key, 2)?))),
        _ => Err(malformed(key)),
    }
}
