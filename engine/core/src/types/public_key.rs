//! A public signing key, which names its algorithm wherever it is written.

use super::ids::{IdError, from_hex, write_hex};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

const ED25519: &str = "ed25519";

/// An Ed25519 public key. Its text is `ed25519:` and 64 hex characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PublicKey(pub [u8; 32]);

crate::key_part!(struct PublicKey { 0 });

/// The binary encoding. The number of the variant names the algorithm.
#[derive(Serialize, Deserialize)]
enum EncodedKey {
    Ed25519([u8; 32]),
}

impl PublicKey {
    /// The length of the longest text of a key.
    pub const TEXT_BYTES_MAX: usize = ED25519.len() + 1 + 64;

    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives an id from the key's text, so that no two algorithms share an id.
    pub fn derive_id(&self, label: &str) -> [u8; 32] {
        blake3::derive_key(label, self.to_string().as_bytes())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ED25519}:")?;
        write_hex(f, &self.0)
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({self})")
    }
}

impl FromStr for PublicKey {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        match text.split_once(':') {
            Some((ED25519, digits)) => from_hex("PublicKey", digits).map(Self),
            Some((other, _)) => Err(IdError::Algorithm { got: other.chars().take(80).collect() }),
            None => Err(IdError::NoAlgorithm { got: text.chars().take(80).collect() }),
        }
    }
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match s.is_human_readable() {
            true => s.collect_str(self),
            false => EncodedKey::Ed25519(self.0).serialize(s),
        }
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        match d.is_human_readable() {
            true => String::deserialize(d)?.parse().map_err(serde::de::Error::custom),
            false => EncodedKey::deserialize(d).map(|EncodedKey::Ed25519(key)| Self(key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::codec::{decode, encode};

    #[test]
    fn a_key_names_its_algorithm_in_every_form() {
        let (key, digits) = (PublicKey([0xab; 32]), "ab".repeat(32));
        assert_eq!(serde_json::to_string(&key).unwrap(), format!("\"ed25519:{digits}\""));
        assert_eq!(key.to_string().parse(), Ok(key));
        assert_eq!(key.to_string().len(), PublicKey::TEXT_BYTES_MAX);
        let other = format!("p256:02{digits}").parse::<PublicKey>();
        assert_eq!(other, Err(IdError::Algorithm { got: "p256".into() }));
        assert_eq!(digits.parse::<PublicKey>(), Err(IdError::NoAlgorithm { got: digits }));
        let mut encoded = encode(1, &key);
        assert_eq!(encoded, [&[1, 0][..], &key.0].concat());
        assert_eq!(decode("key", 1, &encoded), Ok(key));
        encoded[1] = 1;
        assert!(decode::<PublicKey>("key", 1, &encoded).is_err());
    }
}
