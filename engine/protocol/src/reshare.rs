//! Messages that move shares to a new set of custodians without opening a key.
//!
//! ```text
//! Deal    old custodians   split their shares under the new policy, and seal the parts
//! Check   new custodians   verify the parts, and sign values that show whether a dealer lied
//! Store   new custodians   verify those values, store the new shares, and sign a confirmation
//! Retire  both             verify all confirmations, and destroy older shares
//! ```
//!
//! The home carries the messages and is not trusted. Every step can be repeated. The argument is in
//! `docs/paper.md`.
//!
//! A *repair* gives one custodian the shares of generation 0 that never reached it:
//!
//! ```text
//! Deal         the holders      split their shares, and seal the parts to each other
//! RepairParts  the holders      compute parts of the missing shares, and seal them
//! Repair       that custodian   joins these parts, checks the commitments, and stores the shares
//! ```
//!
//! A move has no step that aborts it, because a home could then abort the new shares and retire the
//! old ones. Each dealer checks a key's *origin*, the hash of all commitments of its first split.
//! Otherwise a home could store a share that it knows in place of a missing one, and learn the real
//! share from the published checks.
//!
//! A repair needs no spare dealer and no approval, because the commitment exposes every lie, and
//! nothing is destroyed. It cannot name a lying dealer, and it can fail below an inner gate with a
//! threshold above one. Only a refresh helps in these cases.

use crate::limits::{KEYS_PER_REQUEST_MAX, SHARES_PER_REQUEST_MAX};
use quorate_core::crypto::seal::ENCAPSULATED_LEN;
use quorate_core::crypto::sign::{self, SIGNATURE_LEN, SigningKey};
use quorate_core::crypto::{aead, labels};
use quorate_core::policy::{POLICY_BYTES_MAX, POLICY_CUSTODIANS_MAX, Policy};
use quorate_core::sharing::reshare::{Checksum, Origin, Parts, outliers, value_of};
use quorate_core::types::bound::{AtMost, ByteString, FreeText};
use quorate_core::types::{
    ChatId, CustodianId, DeploymentId, HomeId, KeyEpoch, KeyId, KeyTerms, PolicyId, WallMs, codec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long new custodians accept a dealing.
pub const DEALING_LIFE_MS: u64 = 10 * 60 * 1000;
/// Most generations of one key that a custodian holds at a time.
pub const GENERATIONS_MAX: usize = 64;
const SEALED_PARTS_BYTES_MAX: usize = Parts::bytes_for(KEYS_PER_REQUEST_MAX) + aead::OVERHEAD;
/// A refusal can name the custodians of two policies.
const NAMED_MAX: usize = 2 * POLICY_CUSTODIANS_MAX;
const SIGNED_VERSION: u8 = 1;

/// Numbers the splits of one key. The home's own split is 0; later ones are Unix milliseconds.
pub type Generation = u64;

/// Keys that move together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub deployment: DeploymentId,
    pub home: HomeId,
    /// The old policy in canonical form.
    #[serde(with = "ByteString::<POLICY_BYTES_MAX>")]
    pub from: Vec<u8>,
    /// The new policy in canonical form. For a refresh it equals `from`.
    #[serde(with = "ByteString::<POLICY_BYTES_MAX>")]
    pub to: Vec<u8>,
    /// Larger than that of any earlier attempt to store these keys, or 0 for a repair.
    pub generation: Generation,
    /// 1 to 128, each key id once.
    #[serde(with = "AtMost::<SHARES_PER_REQUEST_MAX>")]
    pub keys: Vec<MovedKey>,
}

/// The home's description of a key. Every dealer compares it with its own row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedKey {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    pub terms: KeyTerms,
    pub key_id: KeyId,
    pub expires_ms: Option<WallMs>,
    pub origin: Origin,
    /// The generation that is dealt.
    pub generation: Generation,
}

impl Batch {
    pub fn hash(&self) -> [u8; 32] {
        hash("batch", self)
    }

    pub fn is_repair(&self) -> bool {
        self.generation == 0
    }

    /// Replaces [`Self::hash`] in the parts of missing shares, so that they pass for no others.
    pub fn repair_hash(&self) -> [u8; 32] {
        hash("repair", self)
    }
}

fn hash<T: Serialize>(kind: &str, value: &T) -> [u8; 32] {
    blake3::derive_key(labels::RESHARE_HASH, &codec::encode(SIGNED_VERSION, &(kind, value)))
}

/// A statement that custodians sign about a batch.
pub trait BatchStatement: Serialize {
    /// Separates its signatures from those of other statements.
    const KIND: &'static str;
}

/// A statement about a batch, signed with a custodian's log key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed<T> {
    pub custodian: CustodianId,
    pub body: T,
    #[serde(with = "ByteString::<SIGNATURE_LEN>")]
    pub signature: Vec<u8>,
}

impl<T: BatchStatement> Signed<T> {
    pub fn new(batch: &[u8; 32], custodian: CustodianId, body: T, log_key: &SigningKey) -> Self {
        let mut out = Self { custodian, body, signature: Vec::new() };
        out.signature = log_key.sign(&out.signed_bytes(batch)).to_vec();
        out
    }

    /// Verifies the signature for the batch with this [hash](Batch::hash).
    pub fn is_valid(&self, batch: &[u8; 32], log_key: &[u8; 32]) -> bool {
        sign::verify(log_key, &self.signed_bytes(batch), &self.signature).is_ok()
    }

    fn signed_bytes(&self, batch: &[u8; 32]) -> Vec<u8> {
        let digest = hash(T::KIND, &(batch, &self.custodian, &self.body));
        [labels::SIGN_RESHARE.as_bytes(), &[0], &digest].concat()
    }
}

/// One dealer's parts for one new custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedParts {
    /// The version of the receiver's sealing key.
    pub version: u32,
    #[serde(with = "ByteString::<ENCAPSULATED_LEN>")]
    pub encapsulated: Vec<u8>,
    #[serde(with = "ByteString::<SEALED_PARTS_BYTES_MAX>")]
    pub sealed: Vec<u8>,
}

impl SealedParts {
    pub fn hash(&self) -> [u8; 32] {
        hash("parts", self)
    }
}

/// The public side of a dealer's split of its shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dealing {
    /// The log entry that records it.
    pub entry: u64,
    pub time_ms: WallMs,
    /// The dealer's log index after its newest statement about any account or chat.
    pub chains_end: u64,
    /// For each key, when its epoch reached the dealer. Disclosure orders select by this date.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub stored_ms: Vec<WallMs>,
    /// Equal for dealers whose shares belong together. See [`Dealing::sources_of`].
    pub sources: [u8; 32],
    /// The hash of each receiver's sealed parts.
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub parts: BTreeMap<CustodianId, [u8; 32]>,
    /// The masked checksum of each receiver's parts. Together they are a valid sharing.
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub proof: BTreeMap<CustodianId, Checksum>,
}

impl Dealing {
    /// Hashes the transcripts that made a dealer's shares. Generation 0 has none.
    ///
    /// A home can give two attempts one generation number. Dealing from both would ruin the key.
    pub fn sources_of(transcripts: &[Option<[u8; 32]>]) -> [u8; 32] {
        hash("sources", &transcripts)
    }

    /// Derives the weights of `proof` from the parts, so that nobody can choose them.
    pub fn challenge(&self) -> [u8; 32] {
        hash("challenge", &self.parts)
    }
}

/// A dealer's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dealt {
    pub dealing: Signed<Dealing>,
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub parts: BTreeMap<CustodianId, SealedParts>,
}

/// The dealings of a batch, with the parts for one new custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub batch: Batch,
    /// The same dealers in the same order for every receiver.
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub dealings: Vec<(Signed<Dealing>, SealedParts)>,
}

impl Delivery {
    /// Selects the parts for `receiver`. A dealer that omitted them fails the receiver's check.
    pub fn new(batch: &Batch, dealt: &[Dealt], receiver: &CustodianId) -> Self {
        let none = SealedParts { version: 0, encapsulated: Vec::new(), sealed: Vec::new() };
        let select =
            |d: &Dealt| (d.dealing.clone(), d.parts.get(receiver).unwrap_or(&none).clone());
        Self { batch: batch.clone(), dealings: dealt.iter().map(select).collect() }
    }

    pub fn transcript(&self) -> Transcript {
        Transcript::of(self.dealings.iter().map(|(dealing, _)| dealing))
    }
}

/// Identifies the dealings that a generation is computed from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transcript {
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub dealers: BTreeSet<CustodianId>,
    pub hash: [u8; 32],
}

impl Transcript {
    pub fn of<'a>(dealings: impl IntoIterator<Item = &'a Signed<Dealing>>) -> Self {
        let all: Vec<_> = dealings.into_iter().collect();
        let dealers = all.iter().map(|d| d.custodian.clone()).collect();
        Self { dealers, hash: hash("transcript", &all) }
    }

    /// Whether the other dealers expose any single dealer that dealt a wrong share.
    pub fn is_redundant(&self, from: &Policy) -> bool {
        from.margin_of(&self.dealers).is_some_and(|tolerance| tolerance > 0)
    }
}

/// A new custodian's share of each dealer's error. Without liars, all are shares of zero.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub transcript: [u8; 32],
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub errors: BTreeMap<CustodianId, Checksum>,
}

/// States that a new custodian verified its shares of the whole batch, and stored them durably.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub transcript: Transcript,
    pub entry: u64,
}

/// Attests that a custodian holds no share older than the batch's generation, except for `kept`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirement {
    pub entry: u64,
    pub time_ms: WallMs,
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub kept: BTreeMap<KeyId, KeyRefusal>,
}

impl BatchStatement for Dealing {
    const KIND: &'static str = "dealing";
}
impl BatchStatement for Check {
    const KIND: &'static str = "check";
}
impl BatchStatement for Confirmation {
    const KIND: &'static str = "confirmation";
}
impl BatchStatement for Retirement {
    const KIND: &'static str = "retirement";
}

/// Asks a custodian to destroy its shares of all generations before that of the batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireRequest {
    pub batch: Batch,
    /// One from every custodian of the new policy.
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub confirmations: Vec<Signed<Confirmation>>,
    /// Keys whose old shares the home still needs.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keep: BTreeSet<KeyId>,
    /// The home opened the other keys with the new shares. Required without redundancy.
    pub opened: bool,
}

/// The shares that a custodian holds of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    pub origin: Origin,
    /// Generation, policy and commitment, oldest first.
    #[serde(with = "AtMost::<GENERATIONS_MAX>")]
    pub shares: Vec<(Generation, PolicyId, [u8; 32])>,
}

/// The shares that a custodian holds of some keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// One for each key, in order.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keys: Vec<Option<Holding>>,
}

/// A custodian's answer after it has stored the new shares of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBatch {
    pub confirmation: Signed<Confirmation>,
    /// The commitment to each new share, in order.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub commitments: Vec<[u8; 32]>,
}

quorate_core::numbered! {
    /// Why a custodian refuses a whole batch.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
    pub enum MoveRefusal {
        #[error(
            "its officers have not approved this move; they sign a revision of the charter with this policy (`quorate officer accept`), and its operator runs `quorate setup accept`. An approval ends after 90 days"
        )]
        NotApproved = 1,
        #[error(
            "it does not trust {0} with the identity key that the policy names; its operator runs `quorate setup status` to see what is missing"
        )]
        Untrusted(CustodianId) = 2,
        #[error("the statement or sealing key of {0} is missing, expired or not signed by it")]
        Unproven(CustodianId) = 3,
        #[error("the parts from {0} do not match its proof; one of the two lies")]
        BadParts(CustodianId) = 4,
        #[error(transparent)]
        Lie(#[from] Lie) = 5,
        #[error("the dealers cannot be checked against each other; old shares stay until a first read")]
        NoRedundancy = 6,
        #[error("it refuses {} keys of the batch", .0.len())]
        Keys(#[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")] BTreeMap<KeyId, KeyRefusal>) = 7,
        #[error("invalid batch: {0}")]
        Invalid(#[serde(with = "FreeText")] String) = 8,
        /// `custodians` are those that did not deal, and those that are declared lost already.
        #[error(
            "too few dealers; if the shares of the other custodians are lost, its officers run `quorate officer propose … declare-lost --policy {policy} {}`",
            as_arguments(.custodians)
        )]
        NotDeclaredLost {
            policy: PolicyId,
            #[serde(with = "AtMost::<NAMED_MAX>")]
            custodians: BTreeSet<CustodianId>,
        } = 9,
        #[error(
            "its officers have decided, but the decision waits for cosignatures; missing: {}. {LOST_WITNESS_ADVICE}",
            as_arguments(.missing)
        )]
        Uncosigned {
            #[serde(with = "AtMost::<NAMED_MAX>")]
            missing: BTreeSet<CustodianId>,
        } = 10,
        #[error("it refuses for a reason that this version does not know")]
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

/// The next step when a decision waits for cosignatures.
pub const LOST_WITNESS_ADVICE: &str = "If a witness is lost for good, the officers of custodians that together satisfy the policy each run `quorate officer propose CUSTODIAN --key FILE --reason TEXT declare-lost WITNESS`, or accept a revision that lists it as lost";

fn as_arguments(set: &BTreeSet<CustodianId>) -> String {
    set.iter().map(CustodianId::as_str).collect::<Vec<_>>().join(" ")
}

impl MoveRefusal {
    /// Refuses the batch if any key is refused.
    pub fn if_any(keys: BTreeMap<KeyId, KeyRefusal>) -> Result<(), Self> {
        if keys.is_empty() { Ok(()) } else { Err(Self::Keys(keys)) }
    }
}

quorate_core::numbered! {
    /// Why a custodian does not deal, store or retire one key.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
    pub enum KeyRefusal {
        #[error("holds no share of this generation")]
        NotHeld = 1,
        #[error("the share was destroyed, or is about to be")]
        Destroyed = 2,
        #[error("frozen, by its operators or by an inherited freeze")]
        Frozen = 3,
        #[error("under a legal hold")]
        Held = 4,
        #[error("holds a share that does not fit the request")]
        Conflict = 5,
        #[error("the stored share is damaged")]
        Damaged = 6,
        #[error("the home asked to keep the share")]
        Kept = 7,
        #[error("still lacks statements about the chat's members")]
        Behind = 8,
        #[error("the repaired share does not match its commitment; one of the dealers lies")]
        WrongParts = 9,
        #[error("refuses for a reason that this version does not know")]
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

/// A failed verification. A set of several means that the liars are among them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Lie {
    #[error("{} dealt wrong shares", suspects(.0))]
    Dealer(#[serde(with = "AtMost::<NAMED_MAX>")] BTreeSet<CustodianId>),
    #[error("{} signed a wrong check of the new shares", suspects(.0))]
    Receiver(#[serde(with = "AtMost::<NAMED_MAX>")] BTreeSet<CustodianId>),
}

fn suspects(set: &BTreeSet<CustodianId>) -> String {
    let names = set.iter().map(CustodianId::as_str).collect::<Vec<_>>().join(", ");
    if set.len() == 1 { names } else { format!("at least one of {names}") }
}

/// Verifies that the new shares are a sharing of the old keys. The caller verifies signatures.
///
/// `checks` must have one from every custodian of `to`.
pub fn verify(
    from: &Policy,
    to: &Policy,
    transcript: &Transcript,
    checks: &[Signed<Check>],
) -> Result<(), Lie> {
    let mut by_receiver = BTreeMap::new();
    for id in to.custodians() {
        let fits =
            |c: &&Check| c.transcript == transcript.hash && c.errors.keys().eq(&transcript.dealers);
        match checks.iter().find(|c| c.custodian == id).map(|c| &c.body).filter(fits) {
            Some(check) => by_receiver.insert(id, &check.errors),
            None => return Err(Lie::Receiver([id].into())),
        };
    }
    let mut errors = BTreeMap::new();
    for dealer in &transcript.dealers {
        let shares = by_receiver.iter().map(|(id, e)| (id.clone(), e[dealer].clone())).collect();
        let error = value_of(to.structure(), &shares);
        let error = error.ok_or_else(|| Lie::Receiver(outliers(to.structure(), &shares)))?;
        errors.insert(dealer.clone(), error);
    }
    if errors.values().all(Checksum::is_zero) {
        return Ok(());
    }
    // A receiver that the new policy cannot do without can fake a dealer's error.
    let is_essential =
        |id: &CustodianId| !to.satisfied_by(&(&to.custodians() - &[id.clone()].into()));
    let mut liars = outliers(from.structure(), &errors);
    liars.extend(to.custodians().into_iter().filter(is_essential));
    Err(Lie::Dealer(liars))
}
