//! The recovery code: random bits that a person writes down, and the key that follows from them.
//!
//! Authorities and custodians see only the public key. With 136 random bits nobody can guess the
//! code from it, so the derivation needs no stretching. `docs/identity.md` specifies it.

use super::labels;
use super::sign::SigningKey;
use crate::types::{PublicKey, Secret};
use rand_core::CryptoRng;
use zeroize::Zeroizing;

const ENTROPY_BYTES: usize = 17;
/// The entropy and its checksum.
const CODE_BYTES: usize = 20;
const CHARACTERS: usize = 8 * CODE_BYTES / 5;
/// Crockford's base32, which has no letters that look like digits.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// A recovery code. `Debug` does not show it.
#[derive(Debug)]
pub struct RecoveryCode(Secret<ENTROPY_BYTES>);

/// Why a text is no recovery code. It never contains a part of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryCodeError {
    #[error("a recovery code has {CHARACTERS} letters and digits, not {0}")]
    Length(usize),
    #[error("the recovery code has a typing error")]
    Typo,
}

impl RecoveryCode {
    pub fn generate<R: CryptoRng + ?Sized>(rng: &mut R) -> Self {
        Self(Secret::generate(rng))
    }

    /// Reads a code in any case, with or without dashes and spaces.
    pub fn parse(text: &str) -> Result<Self, RecoveryCodeError> {
        let characters = || text.chars().filter(|c| *c != '-' && !c.is_whitespace());
        if characters().count() != CHARACTERS {
            return Err(RecoveryCodeError::Length(characters().count()));
        }
        let mut bytes = Zeroizing::new([0; CODE_BYTES]);
        for (n, character) in characters().enumerate() {
            let character = match character.to_ascii_uppercase() {
                'O' => '0',
                'I' | 'L' => '1',
                other => other,
            };
            let value = ALPHABET.iter().position(|c| char::from(*c) == character);
            let value = value.ok_or(RecoveryCodeError::Typo)?;
            for (bit, shift) in (5 * n..).zip((0..5).rev()) {
                bytes[bit / 8] |= u8::from((value >> shift) & 1 == 1) << (7 - bit % 8);
            }
        }
        let code = Secret::from_slice(&bytes[..ENTROPY_BYTES]).map(Self);
        code.filter(|code| code.with_checksum() == bytes).ok_or(RecoveryCodeError::Typo)
    }

    /// Returns the code as its owner writes it down: 8 groups of 4 characters.
    pub fn expose_text(&self) -> Zeroizing<String> {
        let bytes = self.with_checksum();
        let mut text = Zeroizing::new(String::with_capacity(2 * CHARACTERS));
        for n in 0..CHARACTERS {
            if n > 0 && n % 4 == 0 {
                text.push('-');
            }
            let bits = (5 * n..5 * n + 5).map(|bit| (bytes[bit / 8] >> (7 - bit % 8)) & 1);
            let value = bits.fold(0, |value, bit| 2 * value + usize::from(bit));
            text.push(ALPHABET[value].into());
        }
        text
    }

    /// Derives the key that signs statements.
    pub fn key(&self) -> SigningKey {
        let mut seed = blake3::derive_key(labels::RECOVERY_CODE_KEY, self.0.expose());
        SigningKey::from_seed(&Secret::take(&mut seed))
    }

    /// Returns the key by which statements name the code.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.key().public())
    }

    fn with_checksum(&self) -> Zeroizing<[u8; CODE_BYTES]> {
        let check = blake3::derive_key(labels::RECOVERY_CODE_CHECK, self.0.expose());
        let mut bytes = Zeroizing::new([0; CODE_BYTES]);
        bytes[..ENTROPY_BYTES].copy_from_slice(self.0.expose());
        bytes[ENTROPY_BYTES..].copy_from_slice(&check[..CODE_BYTES - ENTROPY_BYTES]);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector() -> serde_json::Value {
        serde_json::from_str(include_str!("../../../../docs/api/vectors/recovery-code.json"))
            .unwrap()
    }

    #[test]
    fn the_published_vector_holds() {
        let vector = vector();
        let field = |name: &str| vector[name].as_str().unwrap();
        let entropy = hex::decode(field("entropy")).unwrap();
        let code = RecoveryCode(Secret::from_slice(&entropy).unwrap());
        assert_eq!(code.expose_text().as_str(), field("text"));
        assert_eq!(code.public().to_string(), field("public"));
        assert!(!format!("{code:?}").contains("40R4"));
        for text in vector["same"].as_array().unwrap() {
            assert_eq!(
                RecoveryCode::parse(text.as_str().unwrap()).unwrap().public(),
                code.public()
            );
        }
        for text in vector["refused"].as_array().unwrap() {
            assert!(RecoveryCode::parse(text.as_str().unwrap()).is_err(), "{text}");
        }
    }

    #[test]
    fn every_single_wrong_character_is_noticed() {
        let text = vector()["text"].as_str().unwrap().replace('-', "");
        for (n, wrong) in (0..CHARACTERS).flat_map(|n| ALPHABET.map(|c| (n, c))) {
            let mut typed = text.clone().into_bytes();
            let is_right = std::mem::replace(&mut typed[n], wrong) == wrong;
            assert_eq!(RecoveryCode::parse(str::from_utf8(&typed).unwrap()).is_ok(), is_right);
        }
    }
}
