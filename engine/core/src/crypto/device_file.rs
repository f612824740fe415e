//! Files that a device encrypts under a key that no server gets.
//!
//! A file is a row of pieces: `marker ‖ file id ‖ commitment ‖ sealed chunk`, with chunks as in
//! [`blob`]. Each piece fills one chunk of an upload, so an upload can continue at any of them. The
//! id keeps apart the pieces of two files under one key.
//!
//! Poly1305 does not commit to its key: a sender can make one ciphertext that opens under two keys,
//! and so show a recipient and a moderator different files. The commitment prevents that. It
//! depends on the file id, so it does not show that two files have the same key.

use super::blob::{self, BlobKey};
use super::{aead, labels};
use crate::types::{BlobId, Secret};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// Begins each piece. The last byte is the format's version.
const MARKER: [u8; 4] = *b"QDF\x01";
const COMMITMENT_BYTES: usize = 32;

/// Bytes of a sealed piece; only the last can be shorter.
pub const PIECE_BYTES: usize = 1 << 20;
/// Bytes of plaintext in a full piece.
pub const PLAIN_BYTES: usize = PIECE_BYTES - OVERHEAD_BYTES;
/// Bytes that sealing adds to each piece.
pub const OVERHEAD_BYTES: usize = MARKER.len() + BlobId::LEN + COMMITMENT_BYTES + aead::OVERHEAD;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PieceError {
    #[error(
        "it was not encrypted in this version's format, but by a version before 0.2.0 or a later one"
    )]
    Format,
    #[error("wrong key")]
    Key,
    #[error("it was altered or cut")]
    Piece,
}

/// Returns the key of a file's pieces, and the commitment to `key`.
fn derive(key: &BlobKey, file: &BlobId) -> (BlobKey, [u8; COMMITMENT_BYTES]) {
    let mut hasher = blake3::Hasher::new_derive_key(labels::DEVICE_FILE);
    let mut output = hasher.update(key.0.expose()).update(&file.0).finalize_xof();
    let (mut piece_key, mut commitment) = ([0; 32], [0; COMMITMENT_BYTES]);
    output.fill(&mut piece_key);
    output.fill(&mut commitment);
    (BlobKey(Secret::take(&mut piece_key)), commitment)
}

/// Returns the length of a sealed file. An empty file has one piece.
pub fn sealed_length(plain: u64) -> u64 {
    plain + plain.div_ceil(PLAIN_BYTES as u64).max(1) * OVERHEAD_BYTES as u64
}

/// Seals one piece. `file` must be unique under `key`, and `nonce` fresh and random.
pub fn seal_piece(
    key: &BlobKey,
    file: &BlobId,
    index: u32,
    last: bool,
    nonce: [u8; 24],
    plaintext: &[u8],
) -> Vec<u8> {
    let (piece_key, commitment) = derive(key, file);
    let chunk = blob::seal_chunk(&piece_key, file, index, last, nonce, plaintext);
    [&MARKER[..], &file.0[..], &commitment[..], &chunk[..]].concat()
}

/// Opens the pieces of one file, in order.
#[derive(Debug)]
pub struct PieceReader<'a> {
    key: &'a BlobKey,
    file: Option<BlobId>,
    index: u32,
    bytes_left: u64,
}

impl<'a> PieceReader<'a> {
    /// Begins a file of `length` sealed bytes. Returns `None` if there are none.
    pub fn new(key: &'a BlobKey, length: u64) -> Option<Self> {
        let reader = Self { key, file: None, index: 0, bytes_left: length };
        (length > 0).then_some(reader)
    }

    /// Opens the next piece. Fails for another key, file or place, and for a false end.
    pub fn open(&mut self, piece: &[u8]) -> Result<Zeroizing<Vec<u8>>, PieceError> {
        let rest = piece.strip_prefix(&MARKER).ok_or(PieceError::Format)?;
        let (file, rest) = rest.split_first_chunk().ok_or(PieceError::Piece)?;
        let (stated, sealed) =
            rest.split_first_chunk::<COMMITMENT_BYTES>().ok_or(PieceError::Piece)?;
        let (file, first) = (BlobId(*file), *self.file.get_or_insert(BlobId(*file)));
        if file != first {
            return Err(PieceError::Piece);
        }
        let (piece_key, commitment) = derive(self.key, &file);
        if !bool::from(commitment[..].ct_eq(&stated[..])) {
            return Err(PieceError::Key);
        }
        self.bytes_left = self.bytes_left.saturating_sub(piece.len() as u64);
        let bound = blob::chunk_associated_data(&file, self.index, self.bytes_left == 0);
        self.index += 1;
        aead::bulk::open(piece_key.0.expose(), &bound, sealed).map_err(|_| PieceError::Piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn the_published_files_open_or_are_refused() {
        let text = include_str!("../../../../docs/api/vectors/device-files.json");
        let vectors: Value = serde_json::from_str(text).unwrap();
        let bytes = |value: &Value| hex::decode(value.as_str().unwrap()).unwrap();
        let (key, file) = (BlobKey(Secret::take(&mut [0xdd; 32])), BlobId([0xb1; 16]));
        let (piece_key, commitment) = derive(&key, &file);
        assert_eq!(piece_key.0.expose().to_vec(), bytes(&vectors["piece_key"]));
        assert_eq!(commitment.to_vec(), bytes(&vectors["commitment"]));
        let open =
            |sealed: &[u8]| PieceReader::new(&key, sealed.len() as u64).unwrap().open(sealed);
        for vector in vectors["valid"].as_array().unwrap() {
            let (plain, sealed) = (bytes(&vector["plaintext"]), bytes(&vector["sealed"]));
            assert_eq!(seal_piece(&key, &file, 0, true, [0x55; 24], &plain), sealed);
            assert_eq!(*open(&sealed).unwrap(), plain);
        }
        for vector in vectors["refused"].as_array().unwrap() {
            let refused = match open(&bytes(&vector["sealed"])).unwrap_err() {
                PieceError::Format => "format",
                PieceError::Key => "key",
                PieceError::Piece => "piece",
            };
            assert_eq!(vector["refused"], refused, "{}", vector["why"]);
        }
    }

    #[test]
    fn only_the_whole_file_opens_and_only_under_its_key() {
        let key = |n| BlobKey(Secret::take(&mut [n; 32]));
        let piece = |file, index: u32| {
            seal_piece(&key(1), &BlobId([file; 16]), index, index == 2, [7; 24], b"text")
        };
        let opens = |key: BlobKey, pieces: &[Vec<u8>]| {
            PieceReader::new(&key, pieces.concat().len() as u64).is_some_and(|mut reader| {
                pieces.iter().all(|p| reader.open(p).is_ok_and(|plain| plain[..] == b"text"[..]))
            })
        };
        assert!(opens(key(1), &[piece(1, 0), piece(1, 1), piece(1, 2)]));
        assert!(!opens(key(2), &[piece(1, 0), piece(1, 1), piece(1, 2)]));
        assert!(!opens(key(1), &[piece(1, 0), piece(2, 1), piece(1, 2)]));
        assert!(!opens(key(1), &[piece(1, 1), piece(1, 0), piece(1, 2)]));
        assert!(!opens(key(1), &[piece(1, 0), piece(1, 1)]));
        assert!(!opens(key(1), &[]));
        assert_eq!(sealed_length(4), piece(1, 0).len() as u64);
        assert_eq!(sealed_length(0), OVERHEAD_BYTES as u64);
        assert_eq!(sealed_length(PLAIN_BYTES as u64), PIECE_BYTES as u64);
    }
}
