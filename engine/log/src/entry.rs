//! Log entries: the UTF-8 JSON that is hashed and published. They contain no secrets.
//!
//! Fields are written in declaration order and empty ones are omitted, so all nodes produce the
//! same bytes. Accounts, devices and chats appear as salted HMAC-SHA-256 commitments. Their salts
//! and values (the *disclosed fields*) are stored separately, shown only to auditors, and can be
//! erased without changing any hash.

use super::ENTRY_BYTES_MAX;
use super::merkle::Hash;
use crate::HexBytes;
use crate::event::{EntryKind, Event};
use hmac::{Hmac, KeyInit, Mac};
use quorate_core::crypto::labels;
use quorate_core::refusal::{GrantRefusal, MandateRefusal};
use quorate_core::types::{ChatId, CustodianId, HomeId, KeyEpoch, KeyId, KeyTerms, WallMs};
use rand_core::CryptoRng;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::Sha256;
use std::fmt;

/// Disclosed fields may be erased at this age, which leaves a day until the limit of 365.
pub const FIELDS_KEEP_MS: u64 = 364 * 24 * 60 * 60 * 1000;
/// Ends the text of a refusal, after `(` and the number of earlier ones that got no entry.
pub const UNLOGGED_SUFFIX: &str = " earlier refusals were not logged)";
/// The version in the `format` field of new entries.
pub const FORMAT: u8 = 1;
/// The `reason` of a release to the node of a restore drill. No caller can state it.
pub const RESTORE_DRILL: &str = "restore_drill";
/// The `reason` of a release for a search.
pub const SEARCH: &str = "search";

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
    /// The share was refused, because it is dated over a day ahead.
    TermsMismatch,
    /// A deletion covers the share, and the home has yet to ask for its erasure.
    Due,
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
    /// The date and rounds of a stored or received share.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub terms: Option<KeyTerms>,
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
            terms: None,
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

/// One entry: a header that all kinds share, and an [`Event`].
///
/// Its JSON is what is hashed, published and kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub format: u8,
    pub custodian: CustodianId,
    pub index: u64,
    /// Entry time: never earlier than the entry before.
    pub time_ms: WallMs,
    /// It gets all fields that the header does not know, and refuses those that it does not know.
    #[serde(flatten)]
    pub event: Event,
    /// Why the command as a whole was refused. `None` if it took effect.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub refused: Option<String>,
    /// The home that asked, or that the command is about.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub home: Option<HomeId>,
    /// The operator who asked.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub operator: Option<OperatorMark>,
    /// The caller's stated reason.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reason: Option<String>,
    /// Commitments to account ids.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub accounts: Vec<HexBytes<32>>,
    /// Commitments to device ids.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub devices: Vec<HexBytes<32>>,
    /// Commitments to chat ids.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub chats: Vec<HexBytes<32>>,
    /// Commitment to the signed statement that this entry is the first to use.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub evidence: Option<HexBytes<32>>,
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub keys: Vec<KeyLine>,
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
        event: Event,
        blinding: [u8; 16],
    ) -> Self {
        Self {
            format: FORMAT,
            custodian,
            index,
            time_ms,
            event,
            refused: None,
            home: None,
            operator: None,
            reason: None,
            accounts: Vec::new(),
            devices: Vec::new(),
            chats: Vec::new(),
            evidence: None,
            keys: Vec::new(),
            blinding: HexBytes(blinding),
        }
    }

    pub fn kind(&self) -> EntryKind {
        EntryKind::from(&self.event)
    }

    /// Whether the command as a whole took effect. Single keys can still be refused.
    pub fn is_done(&self) -> bool {
        self.refused.is_none()
    }

    /// Returns the bytes that are hashed and stored, at most [`ENTRY_BYTES_MAX`].
    pub fn to_json(&self) -> Result<Vec<u8>, EntryTooLarge> {
        let bytes = self.to_json_of_any_size();
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(EntryTooLarge { bytes: bytes.len() });
        }
        Ok(bytes)
    }

    pub(crate) fn to_json_of_any_size(&self) -> Vec<u8> {
        // Enough for a store or release, so that the buffer does not grow.
        let mut bytes = Vec::with_capacity(768 + 96 * self.keys.len());
        serde_json::to_writer(&mut bytes, self).expect("no map keys and no failing Serialize");
        bytes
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
    /// A grant, or a signed statement that names a chat or an account.
    Evidence,
}

impl DisclosedKind {
    fn label(self) -> &'static str {
        match self {
            DisclosedKind::Account => labels::LOG_ACCOUNT,
            DisclosedKind::Device => labels::LOG_DEVICE,
            DisclosedKind::Chat => labels::LOG_CHAT,
            DisclosedKind::Evidence => labels::LOG_EVIDENCE,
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
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct DisclosedField {
    pub kind: DisclosedKind,
    #[serde(deserialize_with = "read_compact")]
    pub salt: HexBytes<32>,
    /// An id, or the hash by which entries name a signed statement.
    #[serde(deserialize_with = "read_compact")]
    pub value: HexBytes<32>,
    /// The evidence for that statement. Empty for an id.
    #[serde(default)]
    pub text: String,
}

fn read_compact<'de, D: Deserializer<'de>>(d: D) -> Result<HexBytes<32>, D::Error> {
    match d.is_human_readable() {
        true => HexBytes::deserialize(d),
        false => <[u8; 32]>::deserialize(d).map(HexBytes),
    }
}

// JSON has hex, and omits an empty `text`. A stored row has plain bytes, and cannot omit a field.
impl Serialize for DisclosedField {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let is_json = s.is_human_readable();
        let has_text = !self.text.is_empty() || !is_json;
        let mut out = s.serialize_struct("DisclosedField", 3 + usize::from(has_text))?;
        out.serialize_field("kind", &self.kind)?;
        for (name, bytes) in [("salt", &self.salt), ("value", &self.value)] {
            match is_json {
                true => out.serialize_field(name, bytes)?,
                false => out.serialize_field(name, &bytes.0)?,
            }
        }
        if has_text {
            out.serialize_field("text", &self.text)?;
        }
        out.end()
    }
}

impl DisclosedField {
    /// Computes the commitment: HMAC-SHA-256 of value and text, with the salt as key.
    pub fn commitment(&self) -> Hash {
        mac(&self.salt.0, self.kind.label(), &[&self.value.0, self.text.as_bytes()].concat())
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
            text: String::new(),
        }
    }

    /// Returns the entry's evidence for the statement with this hash. Its salt is that of no id.
    pub fn evidence(&self, hash: [u8; 32], text: String) -> DisclosedField {
        DisclosedField { text, ..self.disclosed_field(u16::MAX, DisclosedKind::Evidence, hash) }
    }

    /// Returns the random bytes of entry `index`, if one command writes further entries.
    pub fn for_entry(&self, index: u64) -> Self {
        // Salts have inputs of two bytes, so these differ from all of them.
        let derive = |part: u8| {
            mac(&self.salt_seed, labels::LOG_SALT, &[&index.to_be_bytes()[..], &[part]].concat())
        };
        Self { blinding: derive(0).as_chunks().0[0], salt_seed: derive(1) }
    }
}

/// An operator of a custodian, identified by a client certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Operator {
    pub name: String,
    /// Hash of the certificate.
    pub certificate: [u8; 32],
}

impl Operator {
    pub fn mark(&self) -> OperatorMark {
        OperatorMark { name: self.name.clone(), certificate: HexBytes(self.certificate) }
    }
}
