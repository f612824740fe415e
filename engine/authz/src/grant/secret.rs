//! The secret that turns a grant into a credential.
//!
//! Every custodian receives and stores the grant, so showing it proves nothing. The grant therefore
//! contains the hash of a random secret, like the code challenge of PKCE (RFC 7636). The client
//! sends the secret to the home only. The secret is also the seed of a signing key, with which the
//! home proves to custodians that it has the secret (RFC 7800).
//!
//! The grant has both the hash and the public key, because the home checks the secret for every
//! request, and a hash is much cheaper than deriving a public key.

use super::{GRANT_BYTES_MAX, Grant};
use quorate_core::crypto::labels::SIGN_LEASE;
use quorate_core::crypto::sign::{self, SigningKey};
use quorate_core::types::{CustodianId, GrantSecretHash, PublicKey, Secret};
use rand_core::CryptoRng;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;

const SECRET_LEN: usize = 32;
/// Allowed in a bearer token (RFC 6750, section 2.1), and never part of a grant.
const SEPARATOR: char = '~';
/// Maximum length of an [`AccessToken`].
pub const ACCESS_TOKEN_BYTES_MAX: usize = GRANT_BYTES_MAX + 1 + 2 * SECRET_LEN;

/// Random bytes which prove that a caller got a grant from the device that signed it.
#[derive(Debug)]
pub struct GrantSecret(pub Secret<SECRET_LEN>);

impl GrantSecret {
    pub fn generate<R: CryptoRng + ?Sized>(rng: &mut R) -> Self {
        Self(Secret::generate(rng))
    }

    /// Returns the value for [`Claims::secret_hash`](super::Claims::secret_hash).
    pub fn hash(&self) -> GrantSecretHash {
        GrantSecretHash(Sha256::digest(self.0.expose()).into())
    }

    /// Returns the value for [`Claims::secret_public`](super::Claims::secret_public).
    pub fn public(&self) -> PublicKey {
        PublicKey(SigningKey::from_seed(&self.0).public())
    }

    /// Lets one custodian seal shares to the lease key with this hash.
    pub fn sign_lease(&self, custodian: &CustodianId, lease_key: &[u8; 32]) -> Vec<u8> {
        SigningKey::from_seed(&self.0).sign(&lease_bytes(custodian, lease_key)).to_vec()
    }

    /// Whether `grant` names this secret. Its hash is public, so the time of this check may vary.
    pub fn belongs_to(&self, grant: &Grant) -> bool {
        self.hash() == grant.claims().secret_hash
    }

    fn parse(hex: &str) -> Option<Self> {
        let mut bytes = [0; SECRET_LEN];
        hex::decode_to_slice(hex, &mut bytes).ok()?;
        Some(Self(Secret::take(&mut bytes)))
    }
}

fn lease_bytes(custodian: &CustodianId, lease_key: &[u8; 32]) -> Vec<u8> {
    [SIGN_LEASE.as_bytes(), &[0], lease_key, custodian.as_str().as_bytes()].concat()
}

/// Identifies the arguments of [`Grant::allows_lease`].
pub(super) fn lease_digest(at: &CustodianId, lease_key: &[u8; 32], signature: &[u8]) -> [u8; 32] {
    // The signature is hashed first, because both it and the name can have any length.
    let hasher = Sha256::new_with_prefix(Sha256::digest(signature));
    hasher.chain_update(lease_bytes(at, lease_key)).finalize().into()
}

impl Grant {
    /// Whether `signature` is from [`GrantSecret::sign_lease`] with this grant's secret.
    pub fn allows_lease(&self, at: &CustodianId, lease_key: &[u8; 32], signature: &[u8]) -> bool {
        sign::verify(&self.claims().secret_public.0, &lease_bytes(at, lease_key), signature).is_ok()
    }
}

/// A grant with its secret, as `GRANT~SECRET`. Only the grant's home may see it.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken(Arc<str>);

impl AccessToken {
    pub fn new(grant: &Grant, secret: &GrantSecret) -> Self {
        Self(format!("{}{SEPARATOR}{}", grant.compact(), hex::encode(secret.0.expose())).into())
    }

    /// Returns the text that follows `Bearer` in the header `Authorization`.
    pub fn expose(&self) -> &Arc<str> {
        &self.0
    }

    /// Returns the grant without its secret, as custodians get it.
    pub fn grant(&self) -> &str {
        split_token(&self.0).0
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessToken(..)")
    }
}

/// Splits a bearer token into the signed part and the secret. A malformed secret counts as missing.
pub fn split_token(token: &str) -> (&str, Option<GrantSecret>) {
    match token.split_once(SEPARATOR) {
        Some((signed, secret)) => (signed, GrantSecret::parse(secret)),
        None => (token, None),
    }
}
