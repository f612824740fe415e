//! XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha, RFC 8439), the engine's only cipher.
//!
//! Nonces are random, and at 192 bits the risk of a collision is negligible. The cipher does not
//! commit to its key; [`key_check`](super::subkeys::key_check) does.
//!
//! The functions here use the crate `chacha20poly1305`. They encrypt shares, keys and everything
//! else but records and chunks, for which the module `bulk` gives the same bytes faster.

pub(crate) mod bulk;
#[cfg(test)]
mod tests;

use crate::types::Secret;
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{AeadInOut, KeyInit};
use zeroize::Zeroizing;

pub const NONCE_LEN: usize = 24;
pub const TAG_LEN: usize = 16;
/// Bytes that sealing adds to a plaintext.
pub const OVERHEAD: usize = NONCE_LEN + TAG_LEN;

/// Nonce, ciphertext and tag do not belong to this key and associated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch;

/// Seals to `nonce ‖ ciphertext ‖ tag`. `nonce` must be fresh and random.
pub(crate) fn seal(
    key: &[u8; 32],
    nonce: [u8; NONCE_LEN],
    aad: &[u8],
    plaintext: &[u8],
) -> Vec<u8> {
    let mut out = [&nonce, plaintext, &[0; TAG_LEN]].concat();
    let (body, tag) = out[NONCE_LEN..].split_at_mut(plaintext.len());
    let cipher = XChaCha20Poly1305::new(key.into());
    let made = cipher.encrypt_inout_detached(&nonce.into(), aad, body.into());
    tag.copy_from_slice(&made.expect("bodies are limited far below the cipher's 256 GiB"));
    out
}

/// Opens into a buffer that is wiped on drop.
pub(crate) fn open(
    key: &[u8; 32],
    aad: &[u8],
    sealed: &[u8],
) -> Result<Zeroizing<Vec<u8>>, Mismatch> {
    let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(Mismatch)?;
    let (body, tag) = rest.split_last_chunk::<TAG_LEN>().ok_or(Mismatch)?;
    let mut out = Zeroizing::new(body.to_vec());
    XChaCha20Poly1305::new(key.into())
        .decrypt_inout_detached(nonce.into(), aad, out.as_mut_slice().into(), tag.into())
        .map_err(|_| Mismatch)?;
    Ok(out)
}

/// Opens a sealed 32-byte secret.
pub(crate) fn open_secret(
    key: &[u8; 32],
    aad: &[u8],
    sealed: &[u8],
) -> Result<Secret<32>, Mismatch> {
    Secret::from_slice(&open(key, aad, sealed)?).ok_or(Mismatch)
}
