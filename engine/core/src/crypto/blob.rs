//! Encryption of large objects (blobs) in chunks.
//!
//! Each chunk has its own random nonce and the associated data (blob id, index, last). A counter
//! construction such as STREAM (Hoang, Reyhanitabar, Rogaway, Vizár 2015) would be unsafe: a
//! resumed upload may seal different bytes at the same index and so reuse a nonce. Because two
//! valid chunks can exist for one index, the sealed [`Manifest`] lists the length and every chunk's
//! tag. The `last` flag reveals truncation even before the manifest exists.
//!
//! The blob key is random, one per blob, and wrapped under the `blob-wrap`
//! subkey of an epoch's data key.

use super::authorship::Authorship;
use super::{aead, fields::Fields, labels, subkeys::Subkeys};
use crate::types::{BlobId, ChatId, DeploymentId, KeyId, Secret};
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

/// Maximum plaintext size of a chunk.
pub const CHUNK_BYTES_MAX: usize = 4 << 20;
/// Limits a manifest to 1 MiB of tags.
pub const CHUNKS_MAX: usize = 1 << 16;
/// Bytes of a wrapped blob key: 24 nonce, 32 key, 16 tag.
pub const WRAPPED_KEY_LEN: usize = 72;
/// Bytes of a manifest's plaintext before the tags.
const MANIFEST_HEADER_LEN: usize = 1 + 8 + 4;
const MANIFEST_VERSION: u8 = 1;

#[derive(Debug)]
pub struct BlobKey(pub Secret<32>);

impl BlobKey {
    pub fn generate<R: CryptoRng + ?Sized>(rng: &mut R) -> Self {
        Self(Secret::generate(rng))
    }
}

/// The associated data of a wrapped blob key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobBinding {
    pub deployment: DeploymentId,
    pub chat: ChatId,
    /// The data key that wraps the blob key.
    pub key_id: KeyId,
    pub blob: BlobId,
    pub authorship: Authorship,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    #[error("cannot unwrap the blob's key: wrong data key or context")]
    Key,
    #[error("the blob's manifest cannot be decrypted or is inconsistent")]
    Manifest,
    #[error("chunk {index} does not exist: the blob has {chunks}")]
    NoSuchChunk { index: u32, chunks: usize },
    #[error("chunk {index} does not match the manifest; fetch it from another node")]
    Chunk { index: u32 },
    #[error("the blob's description cannot be decrypted")]
    About,
    #[error("invalid layout: {length} bytes in {chunks} chunks of {chunk_bytes} bytes")]
    Layout { length: u64, chunk_bytes: u32, chunks: usize },
}

pub(super) fn key_associated_data(b: &BlobBinding) -> Vec<u8> {
    let place = Fields::new(labels::BLOB_KEY)
        .add(&b.deployment.0)
        .add(&b.chat.0)
        .add(&b.key_id.0)
        .add(&b.blob.0)
        .finish();
    [&place[..], &b.authorship.fields()].concat()
}

/// Wraps a blob's key under the epoch's `blob-wrap` subkey. `nonce` must be fresh and random.
pub fn wrap_key(
    keys: &Subkeys,
    b: &BlobBinding,
    nonce: [u8; 24],
    key: &BlobKey,
) -> [u8; WRAPPED_KEY_LEN] {
    aead::seal(keys.blob_wrap.expose(), nonce, &key_associated_data(b), key.0.expose())
        .try_into()
        .expect("a key is 32 bytes and sealing adds 40")
}

pub fn unwrap_key(keys: &Subkeys, b: &BlobBinding, wrapped: &[u8]) -> Result<BlobKey, BlobError> {
    let key = aead::open_secret(keys.blob_wrap.expose(), &key_associated_data(b), wrapped);
    key.map(BlobKey).map_err(|_| BlobError::Key)
}

pub(super) fn chunk_associated_data(blob: &BlobId, index: u32, last: bool) -> Vec<u8> {
    Fields::new(labels::BLOB_CHUNK)
        .add(&blob.0)
        .add(&index.to_le_bytes())
        .add(&[u8::from(last)])
        .finish()
}

/// Seals one chunk to `nonce ‖ ciphertext ‖ tag`.
///
/// `nonce` must be fresh and random, even when a resumed upload repeats a chunk.
///
/// # Panics
/// If the chunk exceeds [`CHUNK_BYTES_MAX`].
pub fn seal_chunk(
    key: &BlobKey,
    blob: &BlobId,
    index: u32,
    last: bool,
    nonce: [u8; 24],
    plaintext: &[u8],
) -> Vec<u8> {
    assert!(plaintext.len() <= CHUNK_BYTES_MAX, "the caller splits the data into chunks");
    aead::bulk::seal(key.0.expose(), nonce, &chunk_associated_data(blob, index, last), plaintext)
}

/// The tag of a sealed chunk, for the manifest; `None` when it is too short to be one.
pub fn chunk_tag(sealed: &[u8]) -> Option<[u8; 16]> {
    if sealed.len() < aead::OVERHEAD {
        return None;
    }
    sealed.last_chunk().copied()
}

pub const fn sealed_chunk_len(plaintext: usize) -> usize {
    plaintext + aead::OVERHEAD
}

/// Seals a blob's description, such as its name. `nonce` must be fresh and random.
pub fn seal_about(key: &BlobKey, blob: &BlobId, nonce: [u8; 24], about: &[u8]) -> Vec<u8> {
    aead::seal(key.0.expose(), nonce, &about_associated_data(blob), about)
}

pub fn open_about(
    key: &BlobKey,
    blob: &BlobId,
    sealed: &[u8],
) -> Result<zeroize::Zeroizing<Vec<u8>>, BlobError> {
    aead::open(key.0.expose(), &about_associated_data(blob), sealed).map_err(|_| BlobError::About)
}

fn about_associated_data(blob: &BlobId) -> Vec<u8> {
    Fields::new(labels::BLOB_ABOUT).add(&blob.0).finish()
}

/// A division of a blob into chunks, within the limits. All but the last are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(u64, u32)", into = "(u64, u32)")]
pub struct Layout {
    length: u64,
    chunk_bytes: u32,
}

impl TryFrom<(u64, u32)> for Layout {
    type Error = BlobError;
    fn try_from((length, chunk_bytes): (u64, u32)) -> Result<Self, BlobError> {
        Self::new(length, chunk_bytes)
    }
}

impl From<Layout> for (u64, u32) {
    fn from(l: Layout) -> Self {
        (l.length, l.chunk_bytes)
    }
}

impl Layout {
    /// Divides `length` bytes into chunks. An empty blob has one empty chunk.
    pub fn new(length: u64, chunk_bytes: u32) -> Result<Self, BlobError> {
        let chunks = match chunk_bytes {
            0 => 0,
            n => length.div_ceil(u64::from(n)).max(1),
        };
        if chunks == 0 || chunks > CHUNKS_MAX as u64 || chunk_bytes as usize > CHUNK_BYTES_MAX {
            return Err(BlobError::Layout {
                length,
                chunk_bytes,
                chunks: usize::try_from(chunks).unwrap_or(usize::MAX),
            });
        }
        Ok(Self { length, chunk_bytes })
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    pub fn chunk_bytes(&self) -> u32 {
        self.chunk_bytes
    }

    /// Returns the number of chunks, at least one.
    pub fn chunks(&self) -> u32 {
        let chunks = self.length.div_ceil(u64::from(self.chunk_bytes)).max(1);
        u32::try_from(chunks).expect("a layout has at most 65,536 chunks")
    }

    /// Bytes of chunk `index`; `None` beyond the last.
    pub fn chunk_len(&self, index: u32) -> Option<usize> {
        let last = self.chunks() - 1;
        let full = u64::from(self.chunk_bytes);
        match index.cmp(&last) {
            std::cmp::Ordering::Less => Some(self.chunk_bytes as usize),
            std::cmp::Ordering::Equal => Some((self.length - full * u64::from(last)) as usize),
            std::cmp::Ordering::Greater => None,
        }
    }

    pub fn is_last(&self, index: u32) -> bool {
        index + 1 == self.chunks()
    }

    /// Returns the size of the sealed manifest in bytes.
    pub fn manifest_len(&self) -> usize {
        aead::OVERHEAD + MANIFEST_HEADER_LEN + self.chunks() as usize * 16
    }
}

/// A blob's layout and the authentication tag of each chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    layout: Layout,
    tags: Vec<[u8; 16]>,
}

impl Manifest {
    /// Fails unless the [`Layout`] is valid and there is one tag per chunk.
    pub fn new(length: u64, chunk_bytes: u32, tags: Vec<[u8; 16]>) -> Result<Self, BlobError> {
        let chunks = tags.len();
        let layout = Layout::new(length, chunk_bytes)?;
        if layout.chunks() as usize != chunks {
            return Err(BlobError::Layout { length, chunk_bytes, chunks });
        }
        Ok(Self { layout, tags })
    }

    pub fn length(&self) -> u64 {
        self.layout.length
    }

    pub fn chunk_bytes(&self) -> u32 {
        self.layout.chunk_bytes
    }

    pub fn chunk_len(&self, index: u32) -> Option<usize> {
        self.layout.chunk_len(index)
    }

    pub fn chunks(&self) -> usize {
        self.tags.len()
    }

    /// The tag of chunk `index`; `None` beyond the last.
    pub fn tag(&self, index: u32) -> Option<[u8; 16]> {
        self.tags.get(index as usize).copied()
    }

    /// Seals it under the blob's key. `nonce` must be fresh and random.
    pub fn seal(&self, key: &BlobKey, blob: &BlobId, nonce: [u8; 24]) -> Vec<u8> {
        let mut plain = Vec::with_capacity(MANIFEST_HEADER_LEN + self.tags.len() * 16);
        plain.push(MANIFEST_VERSION);
        plain.extend_from_slice(&self.layout.length.to_le_bytes());
        plain.extend_from_slice(&self.layout.chunk_bytes.to_le_bytes());
        plain.extend_from_slice(self.tags.as_flattened());
        aead::seal(key.0.expose(), nonce, &manifest_associated_data(blob), &plain)
    }

    pub fn open(key: &BlobKey, blob: &BlobId, sealed: &[u8]) -> Result<Self, BlobError> {
        if sealed.len() > aead::OVERHEAD + MANIFEST_HEADER_LEN + CHUNKS_MAX * 16 {
            return Err(BlobError::Manifest);
        }
        let plain = aead::open(key.0.expose(), &manifest_associated_data(blob), sealed)
            .map_err(|_| BlobError::Manifest)?;
        let (version, rest) = plain.split_first().ok_or(BlobError::Manifest)?;
        let (length, rest) = rest.split_first_chunk::<8>().ok_or(BlobError::Manifest)?;
        let (chunk_bytes, rest) = rest.split_first_chunk::<4>().ok_or(BlobError::Manifest)?;
        let (tags, left) = rest.as_chunks::<16>();
        if *version != MANIFEST_VERSION || !left.is_empty() {
            return Err(BlobError::Manifest);
        }
        Self::new(u64::from_le_bytes(*length), u32::from_le_bytes(*chunk_bytes), tags.to_vec())
    }

    /// Opens chunk `index`, whose tag must match the manifest.
    pub fn open_chunk(
        &self,
        key: &BlobKey,
        blob: &BlobId,
        index: u32,
        sealed: &[u8],
    ) -> Result<zeroize::Zeroizing<Vec<u8>>, BlobError> {
        let chunks = self.tags.len();
        let len = self.layout.chunk_len(index).ok_or(BlobError::NoSuchChunk { index, chunks })?;
        let wrong = BlobError::Chunk { index };
        let tag = chunk_tag(sealed).ok_or(wrong.clone())?;
        if sealed.len() != len + aead::OVERHEAD
            || !bool::from(tag.ct_eq(&self.tags[index as usize]))
        {
            return Err(wrong);
        }
        let last = index as usize + 1 == chunks;
        aead::bulk::open(key.0.expose(), &chunk_associated_data(blob, index, last), sealed)
            .map_err(|_| wrong)
    }
}

fn manifest_associated_data(blob: &BlobId) -> Vec<u8> {
    Fields::new(labels::BLOB_MANIFEST).add(&blob.0).finish()
}

#[cfg(test)]
#[path = "tests/blob.rs"]
mod tests;
