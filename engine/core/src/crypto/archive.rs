//! Encryption of the parts of a custodian's log that are kept in a bucket.
//!
//! A key is the hash of its plaintext (convergent encryption). So every leader writes the same
//! bytes, and a key also proves that a file is unchanged. This is safe only because each plaintext
//! contains random salts, which nobody can guess. A key encrypts one plaintext, so the nonce is zero.

use super::{aead, labels};
use serde::{Deserialize, Serialize};

/// The key of one plaintext. It is as confidential as that plaintext, and deleting it erases that.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveKey([u8; 32]);

impl std::fmt::Debug for ArchiveKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ArchiveKey")
    }
}

impl ArchiveKey {
    pub fn of(plaintext: &[u8]) -> Self {
        Self(blake3::derive_key(labels::LOG_ARCHIVE_KEY, plaintext))
    }

    /// Reverses [`seal`]. Returns `None` unless the result is the plaintext of this key.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut plaintext = aead::open(&self.0, &[], sealed).ok()?;
        // Whoever once saw the plaintext knows the key, and could seal other content with it.
        (Self::of(&plaintext) == *self).then(|| std::mem::take(&mut *plaintext))
    }
}

/// Encrypts `plaintext` under its own key. This adds [`aead::OVERHEAD`] bytes.
pub fn seal(plaintext: &[u8]) -> Vec<u8> {
    aead::seal(&ArchiveKey::of(plaintext).0, [0; aead::NONCE_LEN], &[], plaintext)
}

/// Derives a public name for the files that these keys open.
pub fn tag<'a>(keys: impl IntoIterator<Item = &'a ArchiveKey>) -> [u8; 16] {
    let keys = Vec::from_iter(keys.into_iter().flat_map(|key| key.0));
    blake3::derive_key(labels::LOG_ARCHIVE_TAG, &keys).as_chunks().0[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_opens_only_its_own_plaintext() {
        let (key, sealed) = (ArchiveKey::of(b"salted"), seal(b"salted"));
        assert_eq!(key.open(&sealed).unwrap(), b"salted");
        assert_eq!(key.open(&seal(b"other")), None);
        let forged = aead::seal(&key.0, [0; aead::NONCE_LEN], &[], b"forged");
        assert_eq!(key.open(&forged), None, "knowing the key does not help");
    }
}
