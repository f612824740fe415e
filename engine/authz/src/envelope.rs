//! Signed JSON statements, stored as the exact bytes that were signed.
//!
//! A signature covers `label || 0x00 || deployment || payload`, so it is invalid for any other
//! purpose or deployment, and verification needs no re-encoding. A payload has one
//! [spelling](crate::canonical). See `docs/format.md`.

use crate::canonical::{Json, canonical};
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::{self, PUBLIC_LEN, SIGNATURE_LEN, SigningKey};
use quorate_core::refusal::require;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{DeploymentId, IdError, PublicKey};
use quorate_core::version::{Build, NEWEST_LEVEL, OLDEST_LEVEL};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub const PAYLOAD_BYTES_MAX: usize = 16 << 10;
pub const SIGNATURES_MAX: usize = 16;
/// The largest encoded [`Envelope`], with room for a few numbers and hashes beside it.
pub const ENVELOPE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 256 * SIGNATURES_MAX;

/// A statement with its signatures. Untrusted until [`Envelope::signers`] succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Envelope {
    /// The UTF-8 JSON that was signed, at most [`PAYLOAD_BYTES_MAX`].
    #[serde(with = "AtMost::<PAYLOAD_BYTES_MAX>")]
    pub payload: String,
    /// 1 to [`SIGNATURES_MAX`], by distinct keys.
    #[serde(with = "AtMost::<SIGNATURES_MAX>")]
    pub signatures: Vec<Signature>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signature {
    /// The text of a [`PublicKey`].
    #[serde(with = "AtMost::<{ PublicKey::TEXT_BYTES_MAX }>")]
    pub key: String,
    /// Ed25519 signature, 128 hex characters.
    #[serde(with = "AtMost::<{ 2 * SIGNATURE_LEN }>")]
    pub signature: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    #[error("the signed statement has {got} {what}; {limit} are allowed")]
    Limit { what: &'static str, got: usize, limit: &'static str },
    #[error("the signed statement is not a valid {what}: {reason}")]
    Payload { what: &'static str, reason: String },
    #[error("the signed statement needs feature level {0}; update this program")]
    Level(u32),
    #[error(
        "the {0} has a field, a number or a spelling that is not allowed; write it as docs/format.md says"
    )]
    Spelling(&'static str),
    /// A client that gets this must be updated before it signs anything that depends on it.
    #[error("this version does not understand the {0}")]
    NotUnderstood(&'static str),
    #[error("a key of the algorithm {0:?} has signed; this version accepts only ed25519")]
    Algorithm(String),
    #[error("signature {0} of the statement is malformed")]
    Malformed(usize),
    #[error("a key signs the statement twice")]
    Twice,
    #[error("signature {0} of the statement is invalid")]
    Signature(usize),
}

/// A statement that some company of the deployment may be unable to accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the statement needs feature level {level}, but this deployment uses level {in_use}; try again when all custodians have accepted a charter with level {level}"
)]
pub struct BeyondLevel {
    level: u32,
    in_use: u32,
}

/// The outcome of verifying a statement's signatures, or the proofs that stand for them.
pub(crate) type VerifiedSigners = Result<BTreeSet<[u8; PUBLIC_LEN]>, EnvelopeError>;

pub(crate) fn signed_bytes(label: &str, deployment: &DeploymentId, payload: &[u8]) -> Vec<u8> {
    [label.as_bytes(), &[0], &deployment.0, payload].concat()
}

/// Something that a client must understand before it signs for an account or a chat.
///
/// A genesis lists these. This version knows none, so it reads no genesis that lists one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Requirement {}

impl Signature {
    /// Returns the key that it names, and verifies nothing.
    pub fn signer(&self) -> Option<PublicKey> {
        self.key.parse().ok()
    }
}

impl Envelope {
    pub fn unsigned(payload: String) -> Self {
        Self { payload, signatures: Vec::new() }
    }

    /// Writes `statement` in its one spelling, and signs it with each of `keys`.
    ///
    /// # Panics
    /// When `statement`'s own `Serialize` fails, which statements of this crate never do.
    pub fn sign<T: Serialize>(
        label: &str,
        deployment: &DeploymentId,
        statement: &T,
        keys: &[&SigningKey],
    ) -> Self {
        let mut out = Self::unsigned(canonical(statement));
        for key in keys {
            out.add(label, deployment, key);
        }
        out
    }

    /// Adds a signature, for statements that several parties sign in turn.
    pub fn add(&mut self, label: &str, deployment: &DeploymentId, key: &SigningKey) {
        let bytes = signed_bytes(label, deployment, self.payload.as_bytes());
        self.signatures.push(Signature {
            key: PublicKey(key.public()).to_string(),
            signature: hex::encode(key.sign(&bytes)),
        });
    }

    /// Parses the payload without verifying signatures. `what` names `T` in errors.
    ///
    /// # Errors
    /// Unless the payload is exactly what [`Self::sign`] writes for the result.
    pub fn read<T: Serialize + DeserializeOwned>(
        &self,
        what: &'static str,
    ) -> Result<T, EnvelopeError> {
        self.within_limits()?;
        self.read_unsigned(what)
    }

    /// Like [`Self::read`], for a statement that may have no signature yet.
    pub fn read_unsigned<T: Serialize + DeserializeOwned>(
        &self,
        what: &'static str,
    ) -> Result<T, EnvelopeError> {
        self.within_bytes()?;
        let (level, json) = self.split_level();
        require(self.is_readable(), EnvelopeError::Level(level))?;
        let payload: T = serde_json::from_str(json)
            .map_err(|e| EnvelopeError::Payload { what, reason: e.to_string() })?;
        require(Json::of(&payload).is_spelled(json), EnvelopeError::Spelling(what))?;
        Ok(payload)
    }

    /// Like [`Self::read_unsigned`], but ignores the level, and the fields that `T` lacks. Only clients may.
    ///
    /// # Errors
    /// [`EnvelopeError::NotUnderstood`] if the spelling is right, but the value is no `T`.
    pub fn read_known<T: Serialize + DeserializeOwned>(
        &self,
        what: &'static str,
    ) -> Result<T, EnvelopeError> {
        self.within_bytes()?;
        let (_, json) = self.split_level();
        let whole = serde_json::from_str::<Json>(json).ok().filter(|whole| whole.is_spelled(json));
        let whole = whole.ok_or(EnvelopeError::Spelling(what))?;
        let known: T =
            serde_json::from_str(json).map_err(|_| EnvelopeError::NotUnderstood(what))?;
        require(Json::of(&known).is_part_of(&whole), EnvelopeError::Spelling(what))?;
        Ok(known)
    }

    /// Returns the feature level that the statement declares.
    ///
    /// All versions agree on it, also those that cannot read the rest.
    pub fn level(&self) -> u32 {
        self.split_level().0
    }

    /// Whether this program has the statement's level.
    pub fn is_readable(&self) -> bool {
        self.level() <= NEWEST_LEVEL || self.level() <= Build::current().level_max
    }

    /// Fails if the statement is beyond `in_use`, the level of the deployment.
    pub fn require_level(&self, in_use: u32) -> Result<(), BeyondLevel> {
        require(self.level() <= in_use, BeyondLevel { level: self.level(), in_use })
    }

    /// Splits `{"level":N,"payload":JSON}`. Any other payload has the oldest level.
    fn split_level(&self) -> (u32, &str) {
        let declared = || {
            let fields = self.payload.strip_prefix(r#"{"level":"#)?.strip_suffix('}')?;
            let (digits, json) = fields.split_once(r#","payload":"#)?;
            let level: u32 = digits.parse().ok()?;
            (level > OLDEST_LEVEL && level.to_string() == digits).then_some((level, json))
        };
        declared().unwrap_or((OLDEST_LEVEL, &self.payload))
    }

    /// Verifies every signature and returns the signers' keys.
    ///
    /// # Errors
    /// One invalid signature rejects the whole statement, even if the others are valid.
    pub fn signers(
        &self,
        label: &str,
        deployment: &DeploymentId,
    ) -> Result<BTreeSet<[u8; PUBLIC_LEN]>, EnvelopeError> {
        self.within_limits()?;
        let bytes = signed_bytes(label, deployment, self.payload.as_bytes());
        let mut out = BTreeSet::new();
        for (n, s) in self.signatures.iter().enumerate() {
            let key = match s.key.parse() {
                Ok(PublicKey(key)) => key,
                Err(IdError::Algorithm { got }) => return Err(EnvelopeError::Algorithm(got)),
                Err(_) => return Err(EnvelopeError::Malformed(n)),
            };
            // Otherwise anybody could respell a statement so that other verifiers refuse it.
            let has_capitals =
                s.key.bytes().chain(s.signature.bytes()).any(|c| c.is_ascii_uppercase());
            require(!has_capitals, EnvelopeError::Malformed(n))?;
            let mut signature = [0; SIGNATURE_LEN];
            hex::decode_to_slice(&s.signature, &mut signature)
                .map_err(|_| EnvelopeError::Malformed(n))?;
            sign::verify(&key, &bytes, &signature).map_err(|_| EnvelopeError::Signature(n))?;
            require(out.insert(key), EnvelopeError::Twice)?;
        }
        Ok(out)
    }

    /// Returns the keys that the statement names as its signers, and verifies nothing.
    pub fn claimed_signers(&self) -> BTreeSet<[u8; PUBLIC_LEN]> {
        self.signatures.iter().filter_map(|s| Some(s.signer()?.0)).collect()
    }

    /// Hashes the payload. Signatures are left out because their order may vary.
    pub fn hash(&self) -> [u8; 32] {
        blake3::derive_key(labels::STATEMENT_HASH, self.payload.as_bytes())
    }

    fn within_bytes(&self) -> Result<(), EnvelopeError> {
        let got = self.payload.len();
        require(
            got <= PAYLOAD_BYTES_MAX,
            EnvelopeError::Limit { what: "bytes", got, limit: "16384" },
        )
    }

    fn within_limits(&self) -> Result<(), EnvelopeError> {
        self.within_bytes()?;
        let got = self.signatures.len();
        let limit = EnvelopeError::Limit { what: "signatures", got, limit: "1 to 16" };
        require((1..=SIGNATURES_MAX).contains(&got), limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::labels::{SIGN_ACCOUNT, SIGN_MEMBERSHIP};
    use quorate_core::types::Secret;

    fn key(n: u8) -> SigningKey {
        SigningKey::from_seed(&Secret::from_slice(&[n; 32]).unwrap())
    }

    const D: DeploymentId = DeploymentId([1; 16]);

    #[test]
    fn holds_for_its_label_deployment_and_bytes_only() {
        let e = Envelope::sign(SIGN_ACCOUNT, &D, &("a", 1), &[&key(1), &key(2)]);
        let keys = BTreeSet::from([key(1).public(), key(2).public()]);
        assert_eq!(e.signers(SIGN_ACCOUNT, &D), Ok(keys));
        assert_eq!(e.read::<(String, u32)>("pair").unwrap(), ("a".into(), 1));
        let bad = Err(EnvelopeError::Signature(0));
        assert_eq!(e.signers(SIGN_MEMBERSHIP, &D), bad);
        assert_eq!(e.signers(SIGN_ACCOUNT, &DeploymentId([2; 16])), bad);
        let mut other = e.clone();
        other.payload = other.payload.replace('1', "2");
        assert_eq!(other.signers(SIGN_ACCOUNT, &D), bad);
        assert_ne!(other.hash(), e.hash());
        let mut swapped = e.clone();
        swapped.signatures[1].signature = e.signatures[0].signature.clone();
        assert_eq!(swapped.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Signature(1)));
    }

    #[test]
    fn a_level_has_one_spelling_and_a_later_one_is_not_read() {
        let vectors = include_str!("../../../docs/api/vectors/levels.json");
        let vectors: serde_json::Value = serde_json::from_str(vectors).unwrap();
        for case in vectors["payloads"].as_array().unwrap() {
            let payload = case["payload"].as_str().unwrap().to_owned();
            let e = Envelope { payload, ..Envelope::sign(SIGN_ACCOUNT, &D, &1, &[&key(1)]) };
            assert_eq!(case["level"], e.level(), "{case}");
            assert_eq!(case["json"], e.split_level().1, "{case}");
            let known = e.read_known::<crate::identity::AccountPayload>("account statement");
            assert_eq!(case["client_reads"], known.is_ok(), "{case}");
            assert_eq!(e.require_level(OLDEST_LEVEL).is_ok(), e.level() == OLDEST_LEVEL);
            let outcome = match e.read::<crate::identity::AccountPayload>("account statement") {
                Ok(_) => "read",
                Err(EnvelopeError::Level(_)) => "update",
                Err(_) => "malformed",
            };
            // The vectors describe a custodian of the oldest level, and this one has been updated.
            if (OLDEST_LEVEL + 1..=NEWEST_LEVEL).contains(&e.level()) {
                assert_eq!((case["custodian"].as_str(), outcome), (Some("update"), "read"));
            } else {
                assert_eq!(case["custodian"], outcome, "{case}");
            }
        }
        let next = NEWEST_LEVEL + 1;
        let later = Envelope::unsigned(format!(r#"{{"level":{next},"payload":1}}"#));
        assert_eq!(later.read_unsigned::<u8>("number"), Err(EnvelopeError::Level(next)));
    }

    #[test]
    fn deep_nesting_is_refused() {
        let deep = Envelope::unsigned("[".repeat(8_000) + &"]".repeat(8_000));
        assert!(deep.read_unsigned::<Vec<Vec<u8>>>("list").is_err());
        assert_eq!(deep.read_known::<Vec<Vec<u8>>>("list"), Err(EnvelopeError::Spelling("list")));
    }

    #[test]
    fn limits_and_malformed_signatures_are_refused() {
        let mut e = Envelope::sign(SIGN_ACCOUNT, &D, &1, &[&key(1)]);
        e.add(SIGN_ACCOUNT, &D, &key(1));
        assert_eq!(e.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Twice));
        let mut respelled = e.clone();
        respelled.signatures[0].signature.make_ascii_uppercase();
        assert_eq!(respelled.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Malformed(0)));
        respelled.signatures[0].key = format!("p256:02{}", "ab".repeat(32));
        let unknown = Err(EnvelopeError::Algorithm("p256".into()));
        assert_eq!(respelled.signers(SIGN_ACCOUNT, &D), unknown);
        e.signatures[1].key.truncate(10);
        assert_eq!(e.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Malformed(1)));
        e.signatures.clear();
        assert!(matches!(e.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Limit { got: 0, .. })));
        e.payload = "1".repeat(PAYLOAD_BYTES_MAX + 1);
        assert!(e.read::<String>("text").is_err());
    }
}
