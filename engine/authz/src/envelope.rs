//! Signed JSON statements, stored as the exact bytes that were signed.
//!
//! A signature covers `label || 0x00 || deployment || payload`, so it is invalid for any other
//! purpose or deployment, and verification needs no re-encoding. See `docs/format.md`.

use quorate_core::crypto::labels;
use quorate_core::crypto::sign::{self, PUBLIC_LEN, SIGNATURE_LEN, SigningKey};
use quorate_core::refusal::require;
use quorate_core::types::DeploymentId;
use quorate_core::types::bound::AtMost;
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
    /// Ed25519 public key, 64 hex characters.
    #[serde(with = "AtMost::<{ 2 * PUBLIC_LEN }>")]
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
    #[error("signature {0} of the statement is malformed")]
    Malformed(usize),
    #[error("a key signs the statement twice")]
    Twice,
    #[error("signature {0} of the statement is invalid")]
    Signature(usize),
}

/// The outcome of verifying a statement's signatures, or the proofs that stand for them.
pub(crate) type VerifiedSigners = Result<BTreeSet<[u8; PUBLIC_LEN]>, EnvelopeError>;

pub(crate) fn signed_bytes(label: &str, deployment: &DeploymentId, payload: &[u8]) -> Vec<u8> {
    [label.as_bytes(), &[0], &deployment.0, payload].concat()
}

impl Envelope {
    /// Writes `statement` as JSON and signs it with each of `keys` under `label`.
    ///
    /// # Panics
    /// When `statement`'s own `Serialize` fails, which statements of this crate never do.
    pub fn sign<T: Serialize>(
        label: &str,
        deployment: &DeploymentId,
        statement: &T,
        keys: &[&SigningKey],
    ) -> Self {
        let mut out = Self {
            payload: serde_json::to_string(statement).expect("statements serialise"),
            signatures: Vec::with_capacity(keys.len()),
        };
        for key in keys {
            out.add(label, deployment, key);
        }
        out
    }

    /// Adds a signature, for statements that several parties sign in turn.
    pub fn add(&mut self, label: &str, deployment: &DeploymentId, key: &SigningKey) {
        let bytes = signed_bytes(label, deployment, self.payload.as_bytes());
        self.signatures.push(Signature {
            key: hex::encode(key.public()),
            signature: hex::encode(key.sign(&bytes)),
        });
    }

    /// Parses the payload without verifying signatures. `what` names `T` in errors.
    pub fn read<T: DeserializeOwned>(&self, what: &'static str) -> Result<T, EnvelopeError> {
        self.within_limits()?;
        serde_json::from_str(&self.payload)
            .map_err(|e| EnvelopeError::Payload { what, reason: e.to_string() })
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
            // Otherwise anybody could respell a statement so that other verifiers refuse it.
            let has_capitals =
                s.key.bytes().chain(s.signature.bytes()).any(|c| c.is_ascii_uppercase());
            require(!has_capitals, EnvelopeError::Malformed(n))?;
            let mut key = [0; PUBLIC_LEN];
            let mut signature = [0; SIGNATURE_LEN];
            hex::decode_to_slice(&s.key, &mut key).map_err(|_| EnvelopeError::Malformed(n))?;
            hex::decode_to_slice(&s.signature, &mut signature)
                .map_err(|_| EnvelopeError::Malformed(n))?;
            sign::verify(&key, &bytes, &signature).map_err(|_| EnvelopeError::Signature(n))?;
            require(out.insert(key), EnvelopeError::Twice)?;
        }
        Ok(out)
    }

    /// Returns the keys that the statement names as its signers, and verifies nothing.
    pub fn claimed_signers(&self) -> BTreeSet<[u8; PUBLIC_LEN]> {
        self.signatures.iter().filter_map(|s| hex::FromHex::from_hex(&s.key).ok()).collect()
    }

    /// Hashes the payload. Signatures are left out because their order may vary.
    pub fn hash(&self) -> [u8; 32] {
        blake3::derive_key(labels::STATEMENT_HASH, self.payload.as_bytes())
    }

    fn within_limits(&self) -> Result<(), EnvelopeError> {
        let limit = |what, got, limit| EnvelopeError::Limit { what, got, limit };
        let (bytes, count) = (self.payload.len(), self.signatures.len());
        require(bytes <= PAYLOAD_BYTES_MAX, limit("bytes", bytes, "16384"))?;
        require((1..=SIGNATURES_MAX).contains(&count), limit("signatures", count, "1 to 16"))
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
    fn limits_and_malformed_signatures_are_refused() {
        let mut e = Envelope::sign(SIGN_ACCOUNT, &D, &1, &[&key(1)]);
        e.add(SIGN_ACCOUNT, &D, &key(1));
        assert_eq!(e.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Twice));
        let mut respelled = e.clone();
        respelled.signatures[0].signature.make_ascii_uppercase();
        assert_eq!(respelled.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Malformed(0)));
        e.signatures[1].key.truncate(10);
        assert_eq!(e.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Malformed(1)));
        e.signatures.clear();
        assert!(matches!(e.signers(SIGN_ACCOUNT, &D), Err(EnvelopeError::Limit { got: 0, .. })));
        e.payload = "1".repeat(PAYLOAD_BYTES_MAX + 1);
        assert!(e.read::<String>("text").is_err());
    }
}
