//! Files that a device encrypts under a key that no server gets.
//!
//! A file is a row of pieces: `file id ‖ sealed chunk`, with chunks as in [`blob`]. Each piece
//! fills one chunk of an upload, so an upload can continue at any of them. The id keeps apart
//! the pieces of two files under one key.

use super::aead;
use super::blob::{self, BlobError, BlobKey};
use crate::types::BlobId;
use zeroize::Zeroizing;

/// Bytes of a sealed piece; only the last can be shorter.
pub const PIECE_BYTES: usize = 1 << 20;
/// Bytes of plaintext in a full piece.
pub const PLAIN_BYTES: usize = PIECE_BYTES - OVERHEAD_BYTES;
/// Bytes that sealing adds to each piece.
pub const OVERHEAD_BYTES: usize = BlobId::LEN + aead::OVERHEAD;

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
    [file.0.to_vec(), blob::seal_chunk(key, file, index, last, nonce, plaintext)].concat()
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
    /// Begins a file of `length` sealed bytes. Returns `None` if no file is that short.
    pub fn new(key: &'a BlobKey, length: u64) -> Option<Self> {
        let reader = Self { key, file: None, index: 0, bytes_left: length };
        (length >= OVERHEAD_BYTES as u64).then_some(reader)
    }

    /// Opens the next piece. Fails for another key, file or place, and for a false end.
    pub fn open(&mut self, piece: &[u8]) -> Result<Zeroizing<Vec<u8>>, BlobError> {
        let wrong = BlobError::Chunk { index: self.index };
        let (file, sealed) = piece.split_first_chunk().ok_or(wrong.clone())?;
        let (file, first) = (BlobId(*file), *self.file.get_or_insert(BlobId(*file)));
        if file != first {
            return Err(wrong);
        }
        self.bytes_left = self.bytes_left.saturating_sub(piece.len() as u64);
        let bound = blob::chunk_associated_data(&file, self.index, self.bytes_left == 0);
        self.index += 1;
        aead::bulk::open(self.key.0.expose(), &bound, sealed).map_err(|_| wrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Secret;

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
