//! Rows of a custodian's replicated state. Values are codec-encoded, numbers
//! in keys big-endian; `0x01`–`0x04` belong to the log (`audit`).

use crate::command::{KeyKind, Operator, Wrapped};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountState, AuthorityRecord};
use quorate_authz::membership::ChatHead;
use quorate_authz::officers::{ApprovedCustodian, ProposalId};
use quorate_authz::orders::StoredEpoch;
use quorate_core::types::codec;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{
    AccountId, AuditorId, AuthorityId, ChatId, CustodianId, DeviceId, EpochNo, GrantId, HomeId,
    KeyId, NodeId, OfficerId, OrderId, PolicyId, PublicKey, RequestId, StatementHash, WallMs,
};
use quorate_protocol::peer::{FreezeScope, SealingKeyStatement};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const ROW_VERSION: u8 = 1;

pub(crate) const SHARE: u8 = 0x10;
pub(crate) const TOMBSTONE: u8 = 0x11;
pub(crate) const EXPIRY: u8 = 0x12;
pub(crate) const FREEZE: u8 = 0x13;
pub(crate) const REQUEST: u8 = 0x14;
pub(crate) const REQUEST_AGE: u8 = 0x15;
pub(crate) const POLICY: u8 = 0x16;
pub(crate) const VERSION: u8 = 0x17;
pub(crate) const LIVE: u8 = 0x18;
pub(crate) const CURRENT: u8 = 0x19;
pub(crate) const BUDGET: u8 = 0x1a;
pub(crate) const VOTERS: u8 = 0x1b;
pub(crate) const ACCOUNT: u8 = 0x20;
pub(crate) const AUTHORITY: u8 = 0x21;
pub(crate) const CHAT_HEAD: u8 = 0x22;
pub(crate) const MEMBER: u8 = 0x23;
pub(crate) const INVITE: u8 = 0x24;
pub(crate) const CHAIN: u8 = 0x25;
pub(crate) const HOME_ENTITY: u8 = 0x26;
pub(crate) const FORK: u8 = 0x27;
pub(crate) const CHANGED: u8 = 0x28;
pub(crate) const HANDOVER: u8 = 0x30;
pub(crate) const GRANT: u8 = 0x31;
pub(crate) const GRANT_AGE: u8 = 0x32;
pub(crate) const ROSTER: u8 = 0x33;
pub(crate) const PROPOSAL: u8 = 0x34;
pub(crate) const ORDER: u8 = 0x35;
pub(crate) const CHAT_EPOCH: u8 = 0x36;
pub(crate) const PROPOSAL_OPEN: u8 = 0x37;
pub(crate) const MANDATE: u8 = 0x38;
pub(crate) const MANDATE_AGE: u8 = 0x39;
pub(crate) const MEMBERSHIP: u8 = 0x3a;
pub(crate) const ORDER_CHAT: u8 = 0x3b;
pub(crate) const INDEXED: u8 = 0x3c;
pub(crate) const AUDITOR: u8 = 0x3d;
pub(crate) const HOME: u8 = 0x3e;
pub(crate) const CUSTODIANS: u8 = 0x3f;
pub(crate) const WITNESSED: u8 = 0x41;
pub(crate) const COSIGNED: u8 = 0x42;
pub(crate) const LOST: u8 = 0x43;
pub(crate) const STARTED: u8 = 0x44;
pub(crate) const WAITING: u8 = 0x48;
pub(crate) const APPROVED_AT: u8 = 0x49;
pub(crate) const RESTRICTED: u8 = 0x4a;
pub(crate) const AUDITED: u8 = 0x58;
pub(crate) const PRUNED: u8 = 0x59;
pub(crate) const REGISTER: u8 = 0x5a;

/// First byte of every table and its name, for `dump` and status.
pub const TABLES: [(u8, &str); 51] = [
    (quorate_log::TABLE_HEAD, "log-head"),
    (quorate_log::TABLE_ENTRY, "log-entry"),
    (quorate_log::TABLE_NODE, "log-node"),
    (quorate_log::TABLE_OPENING, "log-opening"),
    (SHARE, "share"),
    (TOMBSTONE, "tombstone"),
    (EXPIRY, "expiry"),
    (FREEZE, "freeze"),
    (REQUEST, "request"),
    (REQUEST_AGE, "request-age"),
    (POLICY, "policy"),
    (VERSION, "key-version"),
    (LIVE, "live-shares"),
    (CURRENT, "current-version"),
    (BUDGET, "budget"),
    (VOTERS, "voters"),
    (ACCOUNT, "account"),
    (AUTHORITY, "authority"),
    (CHAT_HEAD, "chat-head"),
    (MEMBER, "member"),
    (INVITE, "invite"),
    (CHAIN, "statement"),
    (HOME_ENTITY, "home-entity"),
    (FORK, "fork"),
    (CHANGED, "changed-chain"),
    (HANDOVER, "key-handover"),
    (GRANT, "grant"),
    (GRANT_AGE, "grant-age"),
    (ROSTER, "roster"),
    (PROPOSAL, "proposal"),
    (ORDER, "order"),
    (CHAT_EPOCH, "chat-epoch"),
    (PROPOSAL_OPEN, "open-proposal"),
    (MANDATE, "mandate"),
    (MANDATE_AGE, "mandate-age"),
    (MEMBERSHIP, "membership"),
    (ORDER_CHAT, "order-chat"),
    (INDEXED, "membership-index"),
    (AUDITOR, "auditor"),
    (HOME, "home"),
    (CUSTODIANS, "custodians"),
    (WITNESSED, "witnessed-head"),
    (COSIGNED, "cosigned-checkpoint"),
    (LOST, "lost-heads"),
    (STARTED, "node-start"),
    (WAITING, "waiting-permission"),
    (APPROVED_AT, "order-approval"),
    (RESTRICTED, "chain-restriction"),
    (AUDITED, "signed-audit"),
    (PRUNED, "pruned-entries"),
    (REGISTER, "metadata-register"),
];

/// An auditor whom the officers admitted. Value: [`Auditor`](quorate_authz::auditor::Auditor).
pub(crate) fn auditor_key(id: &AuditorId) -> Vec<u8> {
    let mut key = vec![AUDITOR];
    key.extend(id.0);
    key
}

/// A home that counts here, beside its entity's row. Key: home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeRow {
    /// Hash of the CA that its certificates must be under.
    pub ca: [u8; 32],
    /// The log entry since which it counts so.
    pub entry: u64,
}

/// The other custodians whose word on accounts and chats counts here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustodiansRow {
    /// Without this one.
    pub others: BTreeMap<CustodianId, ApprovedCustodian>,
    /// The log entry since which it is so.
    pub entry: u64,
}

/// The newest head of another custodian's log. Value: [`WitnessedRow`](crate::WitnessedRow).
pub(crate) fn witnessed_key(log: &CustodianId) -> Vec<u8> {
    keyed(WITNESSED, &[log.as_str().as_bytes()])
}

/// A permission that waits for cosignatures. Value: [`WaitingRow`](crate::WaitingRow).
pub(crate) fn waiting_key(entry: u64) -> Vec<u8> {
    keyed(WAITING, &[&entry.to_be_bytes()])
}
/// The entry of an officer's approval of an order.
pub(crate) fn approval_key(order: &OrderId, officer: &OfficerId) -> Vec<u8> {
    keyed(APPROVED_AT, &[&order.0, &officer.0])
}
/// The entry that last took something away in a chain.
pub(crate) fn restricted_key(chain: &ChainId) -> Vec<u8> {
    chained(RESTRICTED, chain, &[])
}

/// What a home entered last into its register of metadata disclosures. Value:
/// [`DisclosureSeen`](quorate_protocol::peer::DisclosureSeen).
pub(crate) fn register_key(home: &HomeId) -> Vec<u8> {
    keyed(REGISTER, &[home.as_str().as_bytes()])
}

/// When keys were last handed to a restarted node.
pub(crate) fn handover_key(node: NodeId) -> Vec<u8> {
    let mut key = vec![HANDOVER];
    key.extend(node.to_be_bytes());
    key
}

/// What a node runs. Value: [`StartedRow`](crate::StartedRow).
pub(crate) fn started_key(node: NodeId) -> Vec<u8> {
    keyed(STARTED, &[&node.to_be_bytes()])
}

/// A share at rest. Key: key id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRow {
    /// The home that dealt it; no other home obtains it.
    pub home: HomeId,
    /// The chat.
    pub chat: ChatId,
    /// The key epoch of the chat.
    pub epoch: EpochNo,
    /// The policy.
    pub policy: PolicyId,
    /// Commitment to the share.
    pub commitment: [u8; 32],
    /// Wrapping version.
    pub version: u32,
    /// The wrapped share.
    pub wrapped: Wrapped,
    /// Entry time of the store.
    pub stored_ms: WallMs,
    /// Fixed when dealt.
    pub expires_ms: Option<WallMs>,
    /// Whether it was ever released.
    pub released: bool,
}

/// Why a tombstone stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TombstoneCause {
    /// The home gave the dealing up before opening it.
    Abandoned,
    /// Officers destroyed it.
    Shredded,
    /// Its time, fixed when dealt, had come.
    Expired,
}

/// The permanent mark that refuses a key id. Key: key id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// Why.
    pub cause: TombstoneCause,
    /// The log entry that records it.
    pub entry: u64,
    /// Entry time.
    pub time_ms: WallMs,
    /// Whether a share was destroyed with it.
    pub held: bool,
}

/// A freeze in force. Key: scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeRow {
    /// The log entry it began at.
    pub entry: u64,
    /// Entry time.
    pub time_ms: WallMs,
    /// Who.
    pub operator: Operator,
    /// Why.
    pub reason: String,
}

/// What a request id is bound to. Key: request id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRow {
    pub(crate) binding: [u8; 32],
    pub(crate) time_ms: WallMs,
    /// Places in the request of keys that were charged to the grant's ceiling.
    pub(crate) charged: BTreeSet<u16>,
}

/// A policy that may be dealt under. Key: policy id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRow {
    /// The log entry that approved it.
    pub entry: u64,
    /// Canonical form.
    #[serde(with = "serde_bytes")]
    pub canonical: Vec<u8>,
}

/// An account. Key: account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRow {
    /// Its devices, authorities, and what else its chain says.
    pub state: AccountState,
    /// The log entry of its newest statement.
    pub entry: u64,
}

/// A chat. Key: chat. Its members and invites are rows of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatRow {
    /// The chat itself.
    pub head: ChatHead,
    /// The log entry of its newest statement.
    pub entry: u64,
}

/// A statement as it was signed, for peers. Key: chain, number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRow {
    /// The log entry that took it in.
    pub entry: u64,
    /// That entry's time.
    pub time_ms: WallMs,
    /// The statement.
    pub envelope: Envelope,
}

/// The mark of a chain that forked: nothing in it changes. Key: chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkRow {
    /// The number that two statements have.
    pub number: u64,
    /// The one that stands here.
    pub ours: StatementHash,
    /// The log entry that found it.
    pub entry: u64,
    /// That entry's time.
    pub time_ms: WallMs,
    /// The other, or one that follows the other.
    pub theirs: Envelope,
}

/// Where a key version is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionState {
    /// Drawn; nodes are making it durable.
    Attesting,
    /// In use: the newest of its kind, or still needed.
    InUse,
    /// Out of use for ever.
    Dropped,
}

/// A key version. Key: kind, version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRow {
    /// Names the key itself; fixed by the first attestation.
    pub fingerprint: [u8; 32],
    /// Where it is in its life.
    pub state: VersionState,
    /// Nodes that made it durable.
    pub attested: BTreeSet<NodeId>,
    /// Entry time of the last change of `state`.
    pub since_ms: WallMs,
    /// For sealing versions in use: what homes are given.
    pub statement: Option<SealingKeyStatement>,
}

/// What was spent of a grant. Key: device, grant id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantRow {
    /// The very grant.
    pub(crate) hash: [u8; 32],
    /// Keys charged to its ceiling.
    pub(crate) spent: u32,
}

/// What was released under a deletion's mandate. Key: hash of the statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MandateRow {
    /// By epoch: the lease keys, by hash, that it went out to.
    pub(crate) served: BTreeMap<EpochNo, BTreeSet<[u8; 32]>>,
}

pub(crate) fn get<T: DeserializeOwned, K: KvRead + ?Sized>(
    kv: &K,
    key: &[u8],
) -> Result<Option<T>, KvError> {
    match kv.get(key)? {
        None => Ok(None),
        Some(bytes) => decode(&bytes).map(Some),
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, KvError> {
    codec::decode("custodian row", ROW_VERSION, bytes).map_err(|e| KvError(e.to_string()))
}

pub(crate) fn put<T: Serialize, K: Kv + ?Sized>(
    kv: &mut K,
    key: &[u8],
    value: &T,
) -> Result<(), KvError> {
    kv.put(key, &codec::encode(ROW_VERSION, value))
}

fn keyed(table: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + parts.iter().map(|p| p.len()).sum::<usize>());
    key.push(table);
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}

pub(crate) fn share_key(id: &KeyId) -> Vec<u8> {
    keyed(SHARE, &[&id.0])
}
pub(crate) fn tombstone_key(id: &KeyId) -> Vec<u8> {
    keyed(TOMBSTONE, &[&id.0])
}
pub(crate) fn expiry_key(at_ms: WallMs, id: &KeyId) -> Vec<u8> {
    keyed(EXPIRY, &[&at_ms.to_be_bytes(), &id.0])
}
pub(crate) fn request_key(id: &RequestId) -> Vec<u8> {
    keyed(REQUEST, &[&id.0])
}
pub(crate) fn request_age_key(at_ms: WallMs, id: &RequestId) -> Vec<u8> {
    keyed(REQUEST_AGE, &[&at_ms.to_be_bytes(), &id.0])
}
pub(crate) fn grant_key(device: &DeviceId, id: &GrantId) -> Vec<u8> {
    keyed(GRANT, &[&device.0, &id.0])
}
pub(crate) fn grant_age_key(at_ms: WallMs, device: &DeviceId, id: &GrantId) -> Vec<u8> {
    keyed(GRANT_AGE, &[&at_ms.to_be_bytes(), &device.0, &id.0])
}
pub(crate) fn mandate_key(id: &StatementHash) -> Vec<u8> {
    keyed(MANDATE, &[&id.0])
}
pub(crate) fn mandate_age_key(at_ms: WallMs, id: &StatementHash) -> Vec<u8> {
    keyed(MANDATE_AGE, &[&at_ms.to_be_bytes(), &id.0])
}
pub(crate) fn policy_key(id: &PolicyId) -> Vec<u8> {
    keyed(POLICY, &[&id.0])
}
pub(crate) fn version_key(kind: KeyKind, version: u32) -> Vec<u8> {
    keyed(VERSION, &[&[kind as u8], &version.to_be_bytes()])
}
pub(crate) fn live_key(version: u32) -> Vec<u8> {
    keyed(LIVE, &[&version.to_be_bytes()])
}
pub(crate) fn current_key(kind: KeyKind) -> Vec<u8> {
    vec![CURRENT, kind as u8]
}
pub(crate) fn account_key(id: &AccountId) -> Vec<u8> {
    keyed(ACCOUNT, &[&id.0])
}
pub(crate) fn authority_key(id: &AuthorityId) -> Vec<u8> {
    keyed(AUTHORITY, &[id.as_str().as_bytes()])
}
pub(crate) fn home_key(id: &HomeId) -> Vec<u8> {
    keyed(HOME_ENTITY, &[id.as_str().as_bytes()])
}
pub(crate) fn home_row_key(id: &HomeId) -> Vec<u8> {
    keyed(HOME, &[id.as_str().as_bytes()])
}
pub(crate) fn chat_key(id: &ChatId) -> Vec<u8> {
    keyed(CHAT_HEAD, &[&id.0])
}
pub(crate) fn member_key(chat: &ChatId, account: &AccountId) -> Vec<u8> {
    keyed(MEMBER, &[&chat.0, &account.0])
}
pub(crate) fn invite_key(chat: &ChatId, key: &PublicKey) -> Vec<u8> {
    keyed(INVITE, &[&chat.0, &key.0])
}
fn chained(table: u8, chain: &ChainId, rest: &[u8]) -> Vec<u8> {
    match chain {
        ChainId::Account(id) => keyed(table, &[&[0], &id.0, rest]),
        ChainId::Chat(id) => keyed(table, &[&[1], &id.0, rest]),
    }
}
pub(crate) fn link_key(chain: &ChainId, number: u64) -> Vec<u8> {
    chained(CHAIN, chain, &number.to_be_bytes())
}
/// Where the statements of chats begin, and past the last of them.
pub(crate) fn chat_links() -> (Vec<u8>, Vec<u8>) {
    (vec![CHAIN, 1], vec![CHAIN, 2])
}
pub(crate) fn link_chat(key: &[u8]) -> Result<ChatId, KvError> {
    let id = key.get(2..34).and_then(|id| <[u8; 32]>::try_from(id).ok());
    id.map(ChatId).ok_or_else(|| KvError("statement row with a key of another shape".into()))
}
pub(crate) fn fork_key(chain: &ChainId) -> Vec<u8> {
    chained(FORK, chain, &[])
}
pub(crate) fn fork_chain(key: &[u8]) -> Result<ChainId, KvError> {
    let id = key.get(2..).and_then(|id| <[u8; 32]>::try_from(id).ok());
    match (key.get(1), id) {
        (Some(0), Some(id)) => Ok(ChainId::Account(AccountId(id))),
        (Some(1), Some(id)) => Ok(ChainId::Chat(ChatId(id))),
        _ => Err(KvError("fork row with a key of another shape".into())),
    }
}
/// The newest entry of each chain that changed, in the order of the log.
pub(crate) fn changed_key(entry: u64) -> Vec<u8> {
    keyed(CHANGED, &[&entry.to_be_bytes()])
}

/// Authorities and homes are registered by officers: a few, read whole.
const REGISTERED_READ_MAX: usize = 256;

pub(crate) fn authorities<K: KvRead + ?Sized>(
    kv: &K,
) -> Result<BTreeMap<AuthorityId, AuthorityRecord>, KvError> {
    let found = kv.scan(&[AUTHORITY], &[AUTHORITY + 1], REGISTERED_READ_MAX, false)?;
    let record =
        |(_, v): &(Vec<u8>, Vec<u8>)| decode(v).map(|r: AuthorityRecord| (r.id.clone(), r));
    found.iter().map(record).collect()
}

pub(crate) fn home_entities<K: KvRead + ?Sized>(
    kv: &K,
) -> Result<BTreeMap<HomeId, String>, KvError> {
    let found = kv.scan(&[HOME_ENTITY], &[HOME_ENTITY + 1], REGISTERED_READ_MAX, false)?;
    let named = |k: &[u8]| {
        let name = std::str::from_utf8(k.get(1..).unwrap_or_default()).ok();
        name.and_then(|n| HomeId::new(n).ok())
            .ok_or_else(|| KvError("home row with a key of another shape".into()))
    };
    found.iter().map(|(k, v)| Ok((named(k)?, decode(v)?))).collect()
}

pub(crate) fn freeze_key(scope: &FreezeScope) -> Vec<u8> {
    match scope {
        FreezeScope::All => vec![FREEZE, 0],
        FreezeScope::Chat(chat) => keyed(FREEZE, &[&[1], &chat.0]),
    }
}
pub(crate) fn proposal_key(id: &ProposalId) -> Vec<u8> {
    keyed(PROPOSAL, &[&id.0])
}
pub(crate) fn proposal_open_key(expires_ms: WallMs, id: &ProposalId) -> Vec<u8> {
    keyed(PROPOSAL_OPEN, &[&expires_ms.to_be_bytes(), &id.0])
}
pub(crate) fn order_key(id: &OrderId) -> Vec<u8> {
    keyed(ORDER, &[&id.0])
}
/// Chats that an order's accounts led to when it was submitted.
pub(crate) fn order_chat_key(id: &OrderId, chat: &ChatId) -> Vec<u8> {
    keyed(ORDER_CHAT, &[&id.0, &chat.0])
}
/// Where they begin, and past the last of them.
pub(crate) fn order_chats_of(id: &OrderId) -> (Vec<u8>, Vec<u8>) {
    (keyed(ORDER_CHAT, &[&id.0]), past(ORDER_CHAT, &id.0))
}
pub(crate) fn order_chat(key: &[u8]) -> Result<ChatId, KvError> {
    second(key, "order chat")
}
pub(crate) fn membership_key(account: &AccountId, chat: &ChatId) -> Vec<u8> {
    keyed(MEMBERSHIP, &[&account.0, &chat.0])
}
/// Where an account's begin, and past the last of them.
pub(crate) fn memberships_of(account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    let from = keyed(MEMBERSHIP, &[&account.0]);
    (from, past(MEMBERSHIP, &account.0))
}
pub(crate) fn membership_chat(key: &[u8]) -> Result<ChatId, KvError> {
    second(key, "membership")
}
pub(crate) fn indexed_key() -> Vec<u8> {
    vec![INDEXED]
}
/// Past every key of `table` that begins with `id` and has a chat behind it.
fn past(table: u8, id: &[u8; 32]) -> Vec<u8> {
    keyed(table, &[id, &[0xff; ChatId::LEN + 1]])
}
fn second(key: &[u8], what: &str) -> Result<ChatId, KvError> {
    let chat = key.get(33..).and_then(|id| <[u8; 32]>::try_from(id).ok());
    chat.map(ChatId).ok_or_else(|| KvError(format!("{what} row with a key of another shape")))
}
/// Its value is the entry time of the store.
pub(crate) fn chat_epoch_key(chat: &ChatId, epoch: EpochNo, key: &KeyId) -> Vec<u8> {
    keyed(CHAT_EPOCH, &[&chat.0, &epoch.to_be_bytes(), &key.0])
}
/// Where the rows of `chat` from `epoch` on begin.
pub(crate) fn chat_epochs_from(chat: &ChatId, epoch: EpochNo) -> Vec<u8> {
    keyed(CHAT_EPOCH, &[&chat.0, &epoch.to_be_bytes()])
}
/// Past every row of `chat`: longer than any of them, and no byte is above 255.
pub(crate) fn chat_epochs_end(chat: &ChatId) -> Vec<u8> {
    keyed(CHAT_EPOCH, &[&chat.0, &[0xff; 21]])
}
pub(crate) fn stored_epoch(key: &[u8], value: &[u8]) -> Result<StoredEpoch, KvError> {
    let shape = || KvError("chat epoch row with a key of another shape".into());
    let rest = key.get(1 + ChatId::LEN..).ok_or_else(shape)?;
    let (epoch, id) = rest.split_at_checked(4).ok_or_else(shape)?;
    Ok(StoredEpoch {
        epoch: EpochNo::from_be_bytes(epoch.try_into().map_err(|_| shape())?),
        stored_ms: decode(value)?,
        key: KeyId(id.try_into().map_err(|_| shape())?),
    })
}
pub(crate) fn freeze_scope(key: &[u8]) -> Result<FreezeScope, KvError> {
    match key {
        [FREEZE, 0] => Ok(FreezeScope::All),
        [FREEZE, 1, chat @ ..] if chat.len() == ChatId::LEN => {
            let mut out = [0; ChatId::LEN];
            out.copy_from_slice(chat);
            Ok(FreezeScope::Chat(ChatId(out)))
        }
        _ => Err(KvError("freeze row with a key of another shape".into())),
    }
}
