//! Log entries: the UTF-8 JSON that is hashed and published. They contain no secrets.
//!
//! Fields are written in declaration order and empty ones are omitted, so all nodes produce the
//! same bytes. Accounts, devices and chats appear as salted HMAC-SHA-256 commitments. Their salts
//! and values (the *disclosed fields*) are stored separately, shown only to auditors, and can be
//! erased without changing any hash.

use super::ENTRY_BYTES_MAX;
use super::merkle::Hash;
use crate::LoggedName;
use hmac::{Hmac, KeyInit, Mac};
use quorate_core::crypto::labels;
use quorate_core::refusal::{GrantRefusal, MandateRefusal};
use quorate_core::types::{
    AuditorId, AuthorityId, ChatId, CheckpointRef, CustodianId, HomeId, KeyEpoch, KeyId, NodeId,
    OfficerId, OrderId, PolicyId, RequestId, WallMs,
};
use rand_core::CryptoRng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::Sha256;
use std::collections::BTreeMap;
use std::fmt;

/// The version in the `format` field of new entries.
pub const FORMAT: u8 = 1;
/// The `reason` of a release to the node of a restore drill. No caller can state it.
pub const RESTORE_DRILL: &str = "restore_drill";
/// The `reason` of a release that counts against an account's search budget.
pub const SEARCH: &str = "search";

/// `N` public bytes that print as lowercase hex.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HexBytes<const N: usize>(pub [u8; N]);

impl<const N: usize> fmt::Display for HexBytes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
impl<const N: usize> fmt::Debug for HexBytes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        quorate_core::types::write_hex(f, &self.0)
    }
}
impl<const N: usize> Serialize for HexBytes<N> {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}
impl<'de, const N: usize> Deserialize<'de> for HexBytes<N> {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        let mut out = [0; N];
        hex::decode_to_slice(&text, &mut out).map_err(serde::de::Error::custom)?;
        Ok(Self(out))
    }
}

/// What an entry records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    /// A home delivered shares.
    Store,
    /// A home requested shares under a grant. Each key has its own outcome.
    Release,
    /// Shares of epochs that never opened were deleted.
    Abandon,
    /// Shares were deleted at the `due_ms` that an earlier entry gave them.
    Expire,
    Freeze,
    /// A node holds a key version durably.
    AttestKey,
    /// A key version was activated.
    UseVersion,
    /// A key version was permanently retired.
    DropVersion,
    /// The cluster's voters changed.
    Voters,
    /// Disclosed fields of earlier entries were erased.
    #[serde(rename = "erase_openings")]
    #[strum(serialize = "erase_openings")]
    EraseFields,
    /// Operators added the descriptor of an unapproved identity authority. Always refused.
    RegisterAuthority,
    /// An authority has a new statement key.
    RotateAuthority,
    /// Operators added the descriptor of an unapproved home. Always refused.
    RegisterHome,
    /// A statement about an account.
    AccountStatement,
    /// A statement about a chat's members.
    ChatStatement,
    NodeUnlocked,
    NodeLocked,
    /// A node's key slots changed.
    KeySlots,
    /// An operator asked for the next key version.
    KeyRotation,
    /// Shares were rewrapped under the current key version.
    Rewrap,
    /// A node sent key versions to a node that restarted without them.
    KeyHandover,
    /// The first officers were installed.
    OfficerBootstrap,
    /// Officers who lost their quorum are replaced, with the endorsement of other custodians.
    OfficerRecovery,
    OfficerProposal,
    OfficerDecision,
    /// A disclosure order was submitted.
    Order,
    /// Like `Release`, under a disclosure order.
    OrderRelease,
    /// Like `Release`, under a deletion's mandate.
    MandateRelease,
    /// Operators added the descriptor of an unapproved custodian. Always refused.
    RegisterCustodians,
    /// A peer presented a checkpoint that this log lacks, so the log was rolled back.
    #[serde(rename = "head_lost")]
    #[strum(serialize = "head_lost")]
    CheckpointLost,
    /// A node started and reported its program and configuration.
    NodeStarted,
    /// An auditor ran a possession check. No share was released.
    Possession,
    /// An auditor signed a prefix of this log.
    AuditSigned,
    /// Old entries were deleted. Their hashes remain.
    Pruned,
    /// A home registered a disclosure of metadata.
    MetadataDisclosed,
    /// A home asked to destroy shares after a deletion. `reason` names the cause.
    Erase,
    /// The disclosed fields of all entries before `number` reached the retention limit.
    FieldsExpired,
    /// An account was closed for good. `reason` names the custodians that agreed.
    AccountClosed,
    /// Shares were split for the custodians of `policy`. `number` is the new generation.
    MoveDeal,
    /// Shares of a new generation were verified and stored.
    MoveStore,
    /// Shares from before generation `number` were destroyed.
    MoveRetire,
    /// A step of a move failed its verification. Always refused.
    MoveRefused,
    /// A freeze was inherited from the custodians in `reason`, who block `from_policy`.
    MoveFreeze,
    /// An inherited freeze ended, because the custodians in `reason` satisfy `from_policy`.
    MoveThaw,
    /// The cluster `statement` of a home replaces all others. `change` names the step.
    Takeover,
}

/// What happened to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "snake_case")]
pub enum KeyOutcome {
    Stored,
    AlreadyStored,
    /// A different share is stored under this key id.
    Conflict,
    /// The share was destroyed earlier.
    Tombstoned,
    PolicyNotApproved,
    /// The share's key version is no longer in use.
    VersionGone,
    Released,
    Frozen,
    NotHeld,
    /// The key belongs to another chat.
    WrongChat,
    /// The request id was used for another request.
    RequestMismatch,
    /// The key belongs to another home, or the order does not permit its release.
    NotAuthorised,
    Destroyed,
    /// The share will be destroyed at `due_ms`, or after a hold or freeze that lasts longer.
    Scheduled,
    /// The key cannot be abandoned or erased.
    Refused,
    /// The account's release budget is exhausted.
    AccountBudget,
    /// The home node's release budget is exhausted.
    HomeNodeBudget,
    /// The custodian's release budget is exhausted.
    OverallBudget,
    /// The officers have not approved this home with this CA.
    HomeNotApproved,
    /// Parts of the share were sealed to new custodians.
    Dealt,
    /// A share of a new generation was stored.
    Received,
    /// Older shares were destroyed, and a newer one remains.
    Retired,
    /// The last share was destroyed, because other custodians hold the key now.
    MovedAway,
    /// The erasure waits, because the home or the account has used its budget for the day.
    ErasureBudget,
    /// The share was refused, because its expiry does not fit the chat's timer.
    TimerMismatch,
    /// Written as `grant_` and the refusal's code.
    #[serde(skip)]
    Grant(GrantRefusal),
    /// Written as `mandate_` and the refusal's code.
    #[serde(skip)]
    Mandate(MandateRefusal),
}

// With `remote = "Self"`, the derives become inherent functions, which handle the unit variants.
impl Serialize for KeyOutcome {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Grant(why) => s.collect_str(&format_args!("grant_{}", why.code())),
            Self::Mandate(why) => s.collect_str(&format_args!("mandate_{}", why.code())),
            unit => Self::serialize(unit, s),
        }
    }
}

impl<'de> Deserialize<'de> for KeyOutcome {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let name = String::deserialize(d)?;
        let text = serde::de::value::StrDeserializer::new;
        match name.split_once('_') {
            Some(("grant", code)) => GrantRefusal::deserialize(text(code)).map(Self::Grant),
            Some(("mandate", code)) => MandateRefusal::deserialize(text(code)).map(Self::Mandate),
            _ => Self::deserialize(text(&name)),
        }
    }
}

impl fmt::Display for KeyOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Serialize::serialize(self, f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyLine {
    pub key: KeyId,
    /// Its chat: an index into the entry's `chats`.
    pub chat: u16,
    pub outcome: KeyOutcome,
    /// The wrapping version of the share concerned.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub version: Option<u32>,
    /// The purpose and epoch of a stored share.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub epoch: Option<KeyEpoch>,
    /// When a stored or scheduled share is to be destroyed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub due_ms: Option<WallMs>,
    /// The key that replaces an erased one.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub successor: Option<KeyId>,
    /// When the epoch of a received key reached its first custodians.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub stored_ms: Option<WallMs>,
}

impl KeyLine {
    pub fn new(key: KeyId, chat: u16, outcome: KeyOutcome, version: Option<u32>) -> Self {
        Self {
            key,
            chat,
            outcome,
            version,
            epoch: None,
            due_ms: None,
            successor: None,
            stored_ms: None,
        }
    }
}

/// Identifies an operator in an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorMark {
    /// The name in the certificate.
    pub name: String,
    /// Hash of the certificate.
    pub certificate: HexBytes<32>,
}

/// The scope of a freeze, thaw or erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Everything the custodian holds.
    All,
    /// The chats of the entry.
    Chats,
}

/// One entry. Its JSON is what is hashed, published and kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    pub format: u8,
    pub custodian: CustodianId,
    pub index: u64,
    /// Entry time: never earlier than the entry before.
    pub time_ms: WallMs,
    pub kind: EntryKind,
    /// Whether the command as a whole took effect.
    pub done: bool,
    /// Why the command was refused.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub refused: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub request: Option<RequestId>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub home: Option<HomeId>,
    /// The node: of the home that asked, or of this custodian in key entries.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub node: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub operator: Option<OperatorMark>,
    /// The caller's stated reason.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reason: Option<String>,
    /// Hash of the presented grant, statement or auditor's key.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub authority: Option<HexBytes<32>>,
    /// Hash of the lease key that released shares are sealed to.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub lease_key: Option<HexBytes<32>>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub policy: Option<PolicyId>,
    /// The policy that shares move away from.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub from_policy: Option<PolicyId>,
    /// The entry in which each new custodian stored its shares of a move.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    pub confirmed: BTreeMap<CustodianId, u64>,
    /// `sealing` or `wrapping`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub key_kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub version: Option<u32>,
    /// Hash of a sealing key statement, possession request, register entry or batch of a move.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub statement: Option<HexBytes<32>>,
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub voters: Vec<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub scope: Option<Subject>,
    /// Earlier entries whose disclosed fields were erased.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub entries: Vec<u64>,
    /// The hash of the officers' statement.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub officer_statement: Option<HexBytes<32>>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub officer: Option<OfficerId>,
    /// The proposal concerned: the hash of its bytes.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub proposal: Option<HexBytes<32>>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub order: Option<OrderId>,
    /// Names of the actions that were proposed, decided or executed.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub acts: Vec<LoggedName>,
    /// Commitments to chat ids.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub chats: Vec<HexBytes<32>>,
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub keys: Vec<KeyLine>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub identity_authority: Option<AuthorityId>,
    /// The number of a statement in its chain, or of the entries that survived a rollback.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub number: Option<u64>,
    /// The name of the statement's change.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub change: Option<LoggedName>,
    /// Commitments to account ids.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub accounts: Vec<HexBytes<32>>,
    /// Commitments to device ids.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub devices: Vec<HexBytes<32>>,
    /// The number of rewrapped shares. Listing their ids would dominate the log's size.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub rewrapped: Option<u32>,
    /// The checkpoint that was lost, accepted or audited.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    #[serde(rename = "head")]
    pub checkpoint: Option<CheckpointRef>,
    /// The node's software version.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub build: Option<String>,
    /// SHA-256 of the node's executable.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub binary: Option<HexBytes<32>>,
    /// SHA-256 of the configuration file that it read.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub config: Option<HexBytes<32>>,
    /// The number of keys in a possession request.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub checked: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub auditor: Option<AuditorId>,
    /// The payload of an accepted statement of officers, unless it names chats or accounts.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub signed: Option<String>,
    /// Public key and signature, in hex, of each signer of an accepted statement of officers.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub signatures: Vec<(String, String)>,
    /// Random bytes that blind the leaf hash.
    pub blinding: HexBytes<16>,
}

/// An entry exceeds its size limit. The limits on commands prevent this.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("log entry of {bytes} bytes; at most {ENTRY_BYTES_MAX} fit")]
pub struct EntryTooLarge {
    pub bytes: usize,
}

impl Entry {
    /// Creates an entry with only the mandatory fields.
    pub fn new(
        custodian: CustodianId,
        index: u64,
        time_ms: WallMs,
        kind: EntryKind,
        blinding: [u8; 16],
    ) -> Self {
        Self {
            format: FORMAT,
            custodian,
            index,
            time_ms,
            kind,
            done: true,
            refused: None,
            request: None,
            home: None,
            node: None,
            operator: None,
            reason: None,
            authority: None,
            lease_key: None,
            policy: None,
            from_policy: None,
            confirmed: BTreeMap::new(),
            key_kind: None,
            version: None,
            statement: None,
            voters: Vec::new(),
            scope: None,
            entries: Vec::new(),
            officer_statement: None,
            officer: None,
            proposal: None,
            order: None,
            acts: Vec::new(),
            chats: Vec::new(),
            keys: Vec::new(),
            identity_authority: None,
            number: None,
            change: None,
            accounts: Vec::new(),
            devices: Vec::new(),
            rewrapped: None,
            checkpoint: None,
            build: None,
            binary: None,
            config: None,
            checked: None,
            auditor: None,
            signed: None,
            signatures: Vec::new(),
            blinding: HexBytes(blinding),
        }
    }

    /// Returns the bytes that are hashed and stored, at most [`ENTRY_BYTES_MAX`].
    pub fn to_json(&self) -> Result<Vec<u8>, EntryTooLarge> {
        // Enough for a store or release, so that the buffer does not grow.
        let mut bytes = Vec::with_capacity(768 + 96 * self.keys.len());
        serde_json::to_writer(&mut bytes, self).expect("no map keys and no failing Serialize");
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(EntryTooLarge { bytes: bytes.len() });
        }
        Ok(bytes)
    }

    /// Parses an entry and refuses unknown fields.
    pub fn from_json(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DisclosedKind {
    Account,
    Device,
    Chat,
}

impl DisclosedKind {
    fn label(self) -> &'static str {
        match self {
            DisclosedKind::Account => labels::LOG_ACCOUNT,
            DisclosedKind::Device => labels::LOG_DEVICE,
            DisclosedKind::Chat => labels::LOG_CHAT,
        }
    }
}

/// HMAC-SHA-256 over label, a zero byte, value.
fn mac(key: &[u8; 32], label: &str, value: &[u8]) -> Hash {
    let mut mac = <Hmac<Sha256>>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(label.as_bytes());
    mac.update(&[0]);
    mac.update(value);
    mac.finalize().into_bytes().into()
}

/// A disclosed field: the salt and value behind one commitment in an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisclosedField {
    pub kind: DisclosedKind,
    pub salt: HexBytes<32>,
    pub value: HexBytes<32>,
}

impl DisclosedField {
    /// Computes the commitment: HMAC-SHA-256 with the salt as key.
    pub fn commitment(&self) -> Hash {
        mac(&self.salt.0, self.kind.label(), &self.value.0)
    }
}

/// The random bytes of one entry, generated by the leader before it proposes.
///
/// Salts are derived from one seed, which costs 32 bytes per command instead of per chat. Without
/// the seed they look independent. It is stored only in the raft log, until that is purged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRandomness {
    pub blinding: [u8; 16],
    pub salt_seed: [u8; 32],
}

impl EntryRandomness {
    pub fn draw<R: CryptoRng + ?Sized>(rng: &mut R) -> Self {
        let mut out = Self { blinding: [0; 16], salt_seed: [0; 32] };
        rng.fill_bytes(&mut out.blinding);
        rng.fill_bytes(&mut out.salt_seed);
        out
    }

    pub fn chat(&self, n: u16, chat: &ChatId) -> DisclosedField {
        self.disclosed_field(n, DisclosedKind::Chat, chat.0)
    }

    /// Returns the entry's `n`-th disclosed field. Each `n` has its own salt.
    pub fn disclosed_field(&self, n: u16, kind: DisclosedKind, value: [u8; 32]) -> DisclosedField {
        DisclosedField {
            kind,
            salt: HexBytes(mac(&self.salt_seed, labels::LOG_SALT, &n.to_be_bytes())),
            value: HexBytes(value),
        }
    }
}
