//! The account secret: a passphrase that must also sign an account's recovery.
//!
//! The client stretches it with Argon2id into an Ed25519 key. The salt comes from the account id,
//! because a user who lost every device has nothing else. Authorities and custodians see the public
//! key and can guess passphrases offline, so the passphrase must be strong.

use super::keyslot::{self, KeyslotError};
use super::labels;
use super::sign::SigningKey;
use crate::types::{AccountId, Secret};
use zeroize::Zeroize;

/// RFC 9106's second recommendation. Changing any of these parameters changes every key.
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;

/// Derives the signing key of an account secret. Takes up to a second and 64 MiB.
pub fn derive(account: &AccountId, passphrase: &[u8]) -> Result<SigningKey, KeyslotError> {
    let hash = blake3::derive_key(labels::ACCOUNT_SECRET_SALT, &account.0);
    let mut salt = [0; 16];
    salt.copy_from_slice(&hash[..16]);
    let stretched = keyslot::passphrase_key(passphrase, &salt, MEMORY_KIB, PASSES, LANES)?;
    let mut seed = blake3::derive_key(labels::ACCOUNT_SECRET_KEY, stretched.expose());
    let key = SigningKey::from_seed(&Secret::take(&mut seed));
    seed.zeroize();
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_passphrase_gives_one_key_for_each_account() {
        let passphrase = b"six random words are good enough";
        let key = derive(&AccountId([0xac; 32]), passphrase).unwrap();
        let public = hex::encode(key.public());
        assert_eq!(public, "c94dc496d3feb95b95b1dcfbc879e1ed87825cc32f8769436e053185006246a0");
        let page = include_str!("../../../../docs/identity.md");
        assert!(page.contains(&public), "docs/identity.md lacks {public}");
        let other = derive(&AccountId([0xad; 32]), passphrase).unwrap();
        assert_ne!(other.public(), key.public());
        let other = derive(&AccountId([0xac; 32]), b"six random words are good enougi").unwrap();
        assert_ne!(other.public(), key.public());
    }
}
