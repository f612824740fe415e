//! The table of key slots in which a node stores its root key.
//!
//! A [`SlotTable`] is decoded, and counts as authentic only after [`SlotTable::open`].
//!
//! - It has at most [`SLOTS_MAX`] slots with distinct names. Each one alone opens the root key.
//! - A sealed root key is bound to its deployment, cluster, node, slot, provider and generation.
//! - A tag under the root key covers all slots. Without that key, nobody adds or swaps one unnoticed.

use super::passphrase::Passphrase;
use super::tree::HolderTree;
use crate::officers::KeyHash;
use quorate_core::crypto::keyslot::{self, KeyslotError, SealedRoot, SlotBinding};
use quorate_core::crypto::seal::{PUBLIC_LEN, Place, RecipientKey, RecipientPublic};
use quorate_core::types::codec::{self, CodecError};
use quorate_core::types::{CustodianId, NodeId, RootKey, Secret};
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};

const TABLE_VERSION: u8 = 1;
pub const SLOTS_MAX: usize = 8;
pub const TABLE_BYTES_MAX: usize = 64 << 10;
pub const TOKEN_WRAPPED_BYTES_MAX: usize = 256;
pub const COMMAND_OUTPUT_BYTES_MAX: usize = 4 << 10;
const TOKEN_LABEL_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotError {
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Keyslot(#[from] KeyslotError),
    #[error("key slots: {0}")]
    Invalid(String),
    #[error("there is no key slot {slot}; the slots are: {known}")]
    NoSlot { slot: String, known: String },
    /// Someone changed the table without knowing the root key.
    #[error(
        "the table of key slots was altered outside this program: restore keys.vault from a backup, or replace this node"
    )]
    Altered,
    #[error(
        "key slot {slot} is of the kind {kind}, which the descriptor does not allow; use another kind, or run `quorate home|custodian allow-slot DIR {kind}`"
    )]
    Forbidden { slot: CustodianId, kind: SlotKind },
    #[error("it is unlocked by {own}, and its cluster by {of_peer}")]
    OtherKinds { own: String, of_peer: String },
}

/// What opens a key slot.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum SlotKind {
    KeyFile,
    Passphrase,
    Shares,
    Pkcs11,
    Command,
}

impl SlotKind {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether each node makes such a slot for itself, and opens it without people.
    pub fn is_own(self) -> bool {
        !matches!(self, Self::Passphrase | Self::Shares)
    }
}

/// Argon2id parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassphraseParams {
    pub salt: [u8; 16],
    pub memory_kib: u32,
    pub passes: u32,
    pub lanes: u32,
}

impl PassphraseParams {
    /// RFC 9106's second recommendation (64 MiB, three passes, four lanes) with a fresh salt.
    pub fn recommended<R: CryptoRng + ?Sized>(rng: &mut R) -> Self {
        let mut salt = [0; 16];
        rng.fill_bytes(&mut salt);
        Self { salt, memory_kib: 64 << 10, passes: 3, lanes: 4 }
    }

    /// Derives the unlock key. Fails if the parameters are out of bounds.
    pub fn derive(&self, passphrase: &Passphrase) -> Result<Secret<32>, KeyslotError> {
        keyslot::passphrase_key(
            passphrase.expose(),
            &self.salt,
            self.memory_kib,
            self.passes,
            self.lanes,
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareParams {
    pub ceremony: [u8; 16],
    pub tree: HolderTree,
    /// One per holder, in the tree's order.
    pub commitments: Vec<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenParams {
    /// The label of the token's AES key.
    pub key_label: String,
    /// The unlock key, wrapped under that key.
    #[serde(with = "serde_bytes")]
    pub wrapped: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Provider {
    /// A file with the unlock key in hex. For development.
    KeyFile,
    Passphrase(PassphraseParams),
    Shares(ShareParams),
    /// A PKCS#11 token.
    Token(TokenParams),
    /// The unlock key, as the node's key command wrapped it.
    Command(#[serde(with = "serde_bytes")] Vec<u8>),
}

impl Provider {
    /// Returns the name used in configuration, status and messages.
    pub fn as_str(&self) -> &'static str {
        self.kind().as_str()
    }

    pub fn kind(&self) -> SlotKind {
        match self {
            Self::KeyFile => SlotKind::KeyFile,
            Self::Passphrase(_) => SlotKind::Passphrase,
            Self::Shares(_) => SlotKind::Shares,
            Self::Token(_) => SlotKind::Pkcs11,
            Self::Command(_) => SlotKind::Command,
        }
    }

    fn bytes(&self) -> Vec<u8> {
        codec::encode(TABLE_VERSION, self)
    }

    fn check(&self) -> Result<(), SlotError> {
        let invalid = |what: String| Err(SlotError::Invalid(what));
        match self {
            Self::Shares(p) if p.commitments.len() != p.tree.holders().len() => {
                invalid("each holder needs exactly one commitment".into())
            }
            Self::Token(p) if !(1..=TOKEN_LABEL_BYTES_MAX).contains(&p.key_label.len()) => {
                invalid(format!("invalid token key label of {} bytes", p.key_label.len()))
            }
            Self::Token(p) if !(1..=TOKEN_WRAPPED_BYTES_MAX).contains(&p.wrapped.len()) => {
                invalid(format!("invalid wrapped key of {} bytes", p.wrapped.len()))
            }
            Self::Command(wrapped) if !(1..=COMMAND_OUTPUT_BYTES_MAX).contains(&wrapped.len()) => {
                invalid(format!("invalid wrapped key of {} bytes", wrapped.len()))
            }
            // Passphrase parameters are checked when the key is derived.
            _ => Ok(()),
        }
    }
}

/// The public part of a slot, which is the same on all nodes of a custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPublic {
    pub name: CustodianId,
    pub provider: Provider,
    /// The public key derived from the unlock key.
    pub public: RecipientPublic,
}

impl SlotPublic {
    pub fn new(name: CustodianId, provider: Provider, unlock_key: &Secret<32>) -> Self {
        let public = RecipientKey::from_seed(unlock_key).public();
        Self { name, provider, public }
    }

    /// Returns whether `unlock_key` opens this slot.
    pub fn is_of(&self, unlock_key: &Secret<32>) -> bool {
        RecipientKey::from_seed(unlock_key).public() == self.public
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(TABLE_VERSION, self)
    }

    /// Returns the hash that officers approve.
    pub fn fingerprint(&self) -> KeyHash {
        KeyHash(*blake3::hash(&self.encode()).as_bytes())
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, SlotError> {
        bounded(bytes)?;
        let out: Self = codec::decode("key slot", TABLE_VERSION, bytes)?;
        out.check()?;
        Ok(out)
    }

    fn check(&self) -> Result<(), SlotError> {
        if self.public.0.len() != PUBLIC_LEN {
            let len = self.public.0.len();
            return Err(SlotError::Invalid(format!("a public key of {len} bytes")));
        }
        self.public.validate().map_err(KeyslotError::from)?;
        self.provider.check()
    }
}

/// A slot with the root sealed to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub of: SlotPublic,
    pub root: SealedRoot,
}

fn bounded(bytes: &[u8]) -> Result<(), SlotError> {
    match bytes.len() {
        n if n > TABLE_BYTES_MAX => {
            Err(SlotError::Invalid(format!("{n} bytes, at most {TABLE_BYTES_MAX}")))
        }
        _ => Ok(()),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Body {
    generation: u32,
    slots: Vec<Slot>,
}

/// All slots of one node, authenticated by a tag under the root key.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SlotTable {
    body: Body,
    tag: [u8; 32],
}

impl SlotTable {
    /// Decodes a table. It is not authenticated until [`Self::open`] succeeds.
    pub fn decode(bytes: &[u8]) -> Result<Self, SlotError> {
        bounded(bytes)?;
        let (body, tag): (Body, [u8; 32]) = codec::decode("key slots", TABLE_VERSION, bytes)?;
        let out = Self { body, tag };
        let n = out.body.slots.len();
        if n > SLOTS_MAX {
            return Err(SlotError::Invalid(format!("{n} slots, at most {SLOTS_MAX}")));
        }
        for (i, slot) in out.body.slots.iter().enumerate() {
            slot.of.check()?;
            if out.body.slots[..i].iter().any(|s| s.of.name == slot.of.name) {
                return Err(SlotError::Invalid(format!("slot {} twice", slot.of.name)));
            }
        }
        Ok(out)
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(TABLE_VERSION, &(&self.body, &self.tag))
    }

    /// Seals `root` to each slot. Needs 1 to [`SLOTS_MAX`] valid slots with distinct names.
    pub fn seal<R: CryptoRng + ?Sized>(
        place: &Place,
        node: NodeId,
        generation: u32,
        slots: &[SlotPublic],
        root: &RootKey,
        rng: &mut R,
    ) -> Result<Self, SlotError> {
        if slots.is_empty() {
            return Err(SlotError::Invalid("a node needs at least one slot".into()));
        }
        let mut body = Body { generation, slots: Vec::new() };
        for of in slots {
            of.check()?;
            let mut nonce = [0; 24];
            rng.fill_bytes(&mut nonce);
            let provider = of.provider.bytes();
            let at = binding(place, node, generation, of, &provider);
            let root = keyslot::seal_root(&of.public, &at, root, nonce, rng)?;
            body.slots.push(Slot { of: of.clone(), root });
        }
        let tag = keyslot::table_tag(root, &codec::encode(TABLE_VERSION, &body));
        let out = Self { body, tag };
        Self::decode(&out.encode())
    }

    /// Opens the root key through one slot and authenticates the table with it.
    pub fn open(
        &self,
        place: &Place,
        node: NodeId,
        slot: &str,
        unlock_key: &Secret<32>,
    ) -> Result<RootKey, SlotError> {
        let slot = self.slot(slot)?;
        let provider = slot.of.provider.bytes();
        let at = binding(place, node, self.body.generation, &slot.of, &provider);
        let key = RecipientKey::from_seed(unlock_key);
        let root = keyslot::open_root(&key, &at, &slot.root)?;
        let table = codec::encode(TABLE_VERSION, &self.body);
        match keyslot::table_holds(&root, &table, &self.tag) {
            true => Ok(root),
            false => Err(SlotError::Altered),
        }
    }

    /// Returns a copy with one slot taken from `other`.
    #[cfg(test)]
    pub(super) fn with_slot_of(&self, other: &Self, name: &str) -> Self {
        let mut out = self.clone();
        let from = other.slot(name).unwrap().clone();
        let at = out.body.slots.iter().position(|s| s.of.name == from.of.name);
        out.body.slots[at.unwrap()] = from;
        out
    }

    pub fn slot(&self, name: &str) -> Result<&Slot, SlotError> {
        let found = self.body.slots.iter().find(|s| s.of.name.as_str() == name);
        found.ok_or_else(|| SlotError::NoSlot {
            slot: name.chars().take(80).collect(),
            known: match self.body.slots.as_slice() {
                [] => "none".into(),
                some => some.iter().map(|s| s.of.name.as_str()).collect::<Vec<_>>().join(", "),
            },
        })
    }

    pub fn slots(&self) -> impl Iterator<Item = &SlotPublic> {
        self.body.slots.iter().map(|s| &s.of)
    }

    /// Returns the generation of this node's root key.
    pub fn generation(&self) -> u32 {
        self.body.generation
    }

    pub fn is_empty(&self) -> bool {
        self.body.slots.is_empty()
    }
}

fn binding<'a>(
    place: &'a Place,
    node: NodeId,
    generation: u32,
    of: &'a SlotPublic,
    provider: &'a [u8],
) -> SlotBinding<'a> {
    SlotBinding {
        deployment: &place.deployment,
        custodian: &place.custodian,
        node,
        slot: of.name.as_str(),
        generation,
        provider,
    }
}
