//! XChaCha20-Poly1305 from AWS-LC, for records, blocks of their texts, and chunks.
//!
//! Nodes already link AWS-LC for TLS. It has no extended nonce, so section 2.2 of the draft is
//! implemented here: HChaCha20 derives a subkey from the first 16 nonce bytes, and the last 8 are
//! the nonce under it. Tests compare the result with the published vectors and the parent module.

use super::{Mismatch, NONCE_LEN, OVERHEAD};
use crate::types::Secret;
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use chacha20::{R20, hchacha};
use zeroize::{Zeroize, Zeroizing};

/// Bytes of the nonce that go into the derived key.
const DERIVING_LEN: usize = 16;

/// Derives the subkey and short nonce. AWS-LC wipes its copy of the key on drop.
fn derived(key: &[u8; 32], nonce: &[u8; NONCE_LEN]) -> (LessSafeKey, Nonce) {
    let (deriving, rest) = nonce.split_at(DERIVING_LEN);
    let deriving: [u8; DERIVING_LEN] = deriving.try_into().expect("split at this length");
    let subkey = Zeroizing::new(hchacha::<R20>(key.into(), &deriving.into()).0);
    let mut short = [0; 12];
    short[4..].copy_from_slice(rest);
    let unbound = UnboundKey::new(&CHACHA20_POLY1305, &*subkey)
        .expect("32 bytes are a key of ChaCha20-Poly1305");
    (LessSafeKey::new(unbound), Nonce::assume_unique_for_key(short))
}

/// Seals to `nonce ‖ ciphertext ‖ tag`. `nonce` must be fresh and random.
pub(crate) fn seal(
    key: &[u8; 32],
    nonce: [u8; NONCE_LEN],
    aad: &[u8],
    plaintext: &[u8],
) -> Vec<u8> {
    let mut out = Vec::with_capacity(plaintext.len() + OVERHEAD);
    out.extend_from_slice(&nonce);
    out.extend_from_slice(plaintext);
    let (key, short) = derived(key, &nonce);
    let tag = key
        .seal_in_place_separate_tag(short, Aad::from(aad), &mut out[NONCE_LEN..])
        .expect("bodies are limited far below the cipher's 256 GiB");
    out.extend_from_slice(tag.as_ref());
    out
}

/// Opens into a buffer that is wiped on drop.
pub(crate) fn open(
    key: &[u8; 32],
    aad: &[u8],
    sealed: &[u8],
) -> Result<Zeroizing<Vec<u8>>, Mismatch> {
    let len = sealed.len().checked_sub(OVERHEAD).ok_or(Mismatch)?;
    let mut out = Zeroizing::new(vec![0; len]);
    open_into(key, aad, sealed, &mut out)?;
    Ok(out)
}

/// Opens into `out`, which must have the plaintext's length.
///
/// If the tag is wrong, `out` is wiped so that no unauthenticated plaintext escapes.
pub(crate) fn open_into(
    key: &[u8; 32],
    aad: &[u8],
    sealed: &[u8],
    out: &mut [u8],
) -> Result<(), Mismatch> {
    if sealed.len() != out.len() + OVERHEAD {
        return Err(Mismatch);
    }
    let (nonce, rest) = sealed.split_at(NONCE_LEN);
    let (body, tag) = rest.split_at(out.len());
    let nonce: &[u8; NONCE_LEN] = nonce.try_into().expect("split at this length");
    let (key, short) = derived(key, nonce);
    let opened = key.open_separate_gather(short, Aad::from(aad), body, tag, out);
    opened.map_err(|_| {
        out.zeroize();
        Mismatch
    })
}

/// Derives the key of the ciphertext whose nonce begins with `deriving`.
pub(crate) fn record_key(key: &[u8; 32], deriving: &[u8; DERIVING_LEN]) -> Secret<32> {
    Secret::take(&mut hchacha::<R20>(key.into(), deriving.into()).0)
}

/// Like [`open`], with the result of [`record_key`].
pub(crate) fn open_with_record_key(
    key: &Secret<32>,
    aad: &[u8],
    sealed: &[u8],
) -> Option<Zeroizing<Vec<u8>>> {
    let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
    let mut short = [0; 12];
    short[4..].copy_from_slice(&nonce[DERIVING_LEN..]);
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.expose()).ok()?);
    let mut out = Zeroizing::new(rest.to_vec());
    let plain = key.open_in_place(Nonce::assume_unique_for_key(short), Aad::from(aad), &mut out);
    let len = plain.ok()?.len();
    out.truncate(len);
    Some(out)
}
