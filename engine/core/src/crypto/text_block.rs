//! Encrypts the texts that a home keeps in memory for searches.
//!
//! The key is the `index` subkey of the data key that opened the texts, so they become unreadable
//! with their records. The ciphertext never leaves the process, so its layout may change.

use super::aead;
use super::message::OpenError;
use super::subkeys::Subkeys;
use rand_core::CryptoRng;

/// Decrypted bytes, which are wiped on drop.
pub struct Plaintext(Vec<u8>);

impl std::ops::Deref for Plaintext {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Plaintext {
    fn drop(&mut self) {
        // `Zeroizing` writes single bytes, which takes longer than decrypting them.
        self.0.fill(0);
        zeroize::optimization_barrier(self.0.as_slice());
    }
}

/// Encrypts `plain` and wipes it.
pub fn seal<R: CryptoRng + ?Sized>(keys: &Subkeys, plain: Vec<u8>, rng: &mut R) -> Vec<u8> {
    let mut nonce = [0; aead::NONCE_LEN];
    rng.fill_bytes(&mut nonce);
    aead::bulk::seal(keys.index.expose(), nonce, &[], &Plaintext(plain))
}

/// Reverses [`seal`]. Fails for any other key.
pub fn open(keys: &Subkeys, sealed: &[u8]) -> Result<Plaintext, OpenError> {
    let mut plain = Plaintext(vec![0; sealed.len().saturating_sub(aead::OVERHEAD)]);
    aead::bulk::open_into(keys.index.expose(), &[], sealed, &mut plain.0).map_err(|_| OpenError)?;
    Ok(plain)
}
