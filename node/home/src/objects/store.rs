//! Stores encrypted chunks on this node's disk, one file each.
//!
//! ```text
//! DATA/objects/CHAT/BLOB/INDEX-TAG   ids and tag in hex
//! DATA/objects/incoming/N            being written; deleted at startup
//! ```
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | `quochunk` |
//! | 8 | 4 | format version, 1, little-endian |
//! | 12 | 4 | length of the sealed chunk, little-endian |
//! | 16 | 8 | when it was sealed, Unix milliseconds, little-endian |
//! | 24 | 32 | BLAKE3 of the bytes before, chat, blob, index (little-endian) and the sealed chunk |
//! | 56 | … | the sealed chunk |
//!
//! The hash covers ciphertext with a random nonce, so it detects damage and reveals no content. A
//! file is durable before it is renamed, and the rename is durable before [`ChunkStore::put`] returns.

use parking_lot::Mutex;
use quorate_core::crypto::blob::{CHUNK_BYTES_MAX, chunk_tag, sealed_chunk_len};
use quorate_core::types::{BlobId, ChatId, WallMs};
use quorate_home::objects::{ChunkRef, ObjectRef};
use quorate_platform::panics;
use quorate_raft::space::{RESERVE_INODES, Space};
use quorate_raft::wal::Fatal;
use quorate_raft::wal::disk::create_dir_durably;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

const MAGIC: &[u8; 8] = b"quochunk";
const VERSION: u32 = 1;
/// Bytes before the sealed chunk.
const HEADER_BYTES: usize = 56;
pub const FILE_BYTES_MAX: u64 = (HEADER_BYTES + sealed_chunk_len(CHUNK_BYTES_MAX)) as u64;
const HASHED_BYTES: usize = 24;
/// Free space reserved for the write-ahead log, which is on the same disk.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_INODES_MIN: u64 = 2 * RESERVE_INODES;
const INCOMING: &str = "incoming";

/// An encrypted chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedChunk {
    /// When the leader encrypted it.
    pub sealed_ms: WallMs,
    /// Nonce, ciphertext, tag.
    pub bytes: Vec<u8>,
}

impl SealedChunk {
    /// Returns the content of the chunk's file.
    pub fn to_file(&self, chunk: &ChunkRef) -> Vec<u8> {
        [&header(chunk, self)[..], &self.bytes].concat()
    }

    /// Parses a chunk's file, unless it is damaged.
    pub fn from_file(chunk: &ChunkRef, file: &[u8]) -> Option<Self> {
        let (header, bytes) = file.split_first_chunk()?;
        Self::verified(chunk, header, bytes.to_vec())
    }

    fn verified(chunk: &ChunkRef, stored: &[u8; HEADER_BYTES], bytes: Vec<u8>) -> Option<Self> {
        let sealed = Self { sealed_ms: sealed_ms(stored), bytes };
        let whole =
            *stored == header(chunk, &sealed) && chunk_tag(&sealed.bytes) == Some(chunk.tag);
        whole.then_some(sealed)
    }
}

pub fn file_name(chunk: &ChunkRef) -> String {
    format!("{:08x}-{}", chunk.index, hex::encode(chunk.tag))
}

pub fn parse_file_name(of: &ObjectRef, name: &str) -> Option<ChunkRef> {
    let (index, tag) = name.split_once('-')?;
    let index = u32::from_str_radix(index, 16).ok()?;
    Some(ChunkRef { of: *of, index, tag: hex::decode(tag).ok()?.try_into().ok()? })
}

pub struct ChunkStore {
    dir: PathBuf,
    next: AtomicU64,
    /// Held while a file is renamed into place or deleted. Counts the renames.
    names: Mutex<u64>,
    /// Chunks whose file was damaged or unreadable at the last read. Lock `names` first.
    damaged: Mutex<BTreeSet<ChunkRef>>,
    fatal: Fatal,
    free_bytes_min: u64,
}

impl ChunkStore {
    /// Opens or creates `dir`.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let incoming = dir.join(INCOMING);
        match fs::remove_dir_all(&incoming) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        create_dir_durably(&incoming)?;
        Ok(Self {
            dir: dir.to_owned(),
            next: AtomicU64::new(0),
            names: Mutex::new(0),
            damaged: Mutex::default(),
            fatal: Fatal::default(),
            free_bytes_min: FREE_BYTES_MIN,
        })
    }

    fn of(&self, of: &ObjectRef) -> PathBuf {
        self.dir.join(of.chat.to_string()).join(of.blob.to_string())
    }

    fn path(&self, chunk: &ChunkRef) -> PathBuf {
        self.of(&chunk.of).join(file_name(chunk))
    }

    /// Whether this version of the chunk has a file in which no read has found damage.
    pub fn has(&self, chunk: &ChunkRef) -> bool {
        self.path(chunk).is_file() && !self.damaged.lock().contains(chunk)
    }

    /// Stores a chunk durably. Fails if the bytes do not match `chunk` or cannot be written.
    pub fn put(&self, chunk: &ChunkRef, sealed: &SealedChunk) -> io::Result<()> {
        let fits = sealed.bytes.len() <= sealed_chunk_len(CHUNK_BYTES_MAX);
        if !fits || chunk_tag(&sealed.bytes) != Some(chunk.tag) {
            return Err(io::Error::new(ErrorKind::InvalidData, "wrong chunk tag or size"));
        }
        self.has_room()?;
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let incoming = self.dir.join(INCOMING).join(number.to_string());
        let written = self.write(&incoming, chunk, sealed);
        if written.is_err() {
            // If this fails too, the next startup deletes the file.
            let _ = fs::remove_file(&incoming);
        }
        written
    }

    fn write(&self, incoming: &Path, chunk: &ChunkRef, sealed: &SealedChunk) -> io::Result<()> {
        let _storing = panics::storing();
        let mut file = File::create(incoming)?;
        file.write_all(&header(chunk, sealed))?;
        quorate_net::failpoint!("home::chunk_half_written");
        file.write_all(&sealed.bytes)?;
        self.durable(file.sync_all(), incoming)?;
        let (path, dir) = (self.path(chunk), self.of(&chunk.of));
        let mut names = self.names.lock();
        *names += 1;
        create_dir_durably(&dir)?;
        fs::rename(incoming, path)?;
        self.damaged.lock().remove(chunk);
        drop(names);
        self.durable(File::open(&dir)?.sync_all(), &dir)
    }

    /// Ends the process if `fsync` failed, because a retry proves nothing. A full disk is only an error.
    fn durable(&self, synced: io::Result<()>, what: &Path) -> io::Result<()> {
        if let Err(e) = &synced
            && !matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        {
            let reason = format!("a chunk is not durable: {}: {e}", what.display());
            self.fatal.report(&reason);
        }
        synced
    }

    fn has_room(&self) -> io::Result<()> {
        let too_small = |space: &Space| !space.has(self.free_bytes_min, FREE_INODES_MIN);
        let Some(space) = Space::of(&self.dir).filter(too_small) else {
            return Ok(());
        };
        let min = self.free_bytes_min >> 20;
        let why = format!(
            "only {space} on its disk; storing chunks needs {min} MiB and {FREE_INODES_MIN} inodes"
        );
        Err(io::Error::new(ErrorKind::StorageFull, why))
    }

    /// Reads a chunk. A damaged or unreadable file counts as missing, so that repair replaces it.
    ///
    /// The file stays until then, because it may be the last copy, and the fault may pass.
    pub fn get(&self, chunk: &ChunkRef) -> Option<SealedChunk> {
        let path = self.path(chunk);
        let (mut found, mut _names) = (read(&path, chunk), None);
        if !matches!(found, Ok(ChunkFile::Whole(_) | ChunkFile::Nothing)) {
            // The file may have been repaired meanwhile.
            _names = Some(self.names.lock());
            found = read(&path, chunk);
        }
        let why = match found {
            Ok(ChunkFile::Whole(sealed)) => {
                self.damaged.lock().remove(chunk);
                return Some(sealed);
            }
            Ok(ChunkFile::Nothing) => return None,
            Ok(ChunkFile::Damaged) => "its hash is wrong".to_owned(),
            Err(e) => e.to_string(),
        };
        if self.damaged.lock().insert(*chunk) {
            metrics::counter!("quorate_home_chunks_damaged_total").increment(1);
            tracing::error!(path = %path.display(), "cannot read a chunk's file: {why}; check this node's disk");
        }
        None
    }

    /// Lists the objects and uploads that have a directory.
    pub fn all(&self) -> io::Result<Vec<ObjectRef>> {
        let mut out = Vec::new();
        for (name, path) in entries(&self.dir)? {
            let Ok(chat) = name.parse::<ChatId>() else {
                continue;
            };
            let blobs = entries(&path)?.into_iter();
            let blobs = blobs.filter_map(|(name, _)| name.parse::<BlobId>().ok());
            out.extend(blobs.map(|blob| ObjectRef { chat, blob }));
        }
        Ok(out)
    }

    /// Lists the chunk files of an object or upload, including replaced versions.
    pub fn chunks(&self, of: &ObjectRef) -> io::Result<Vec<ChunkRef>> {
        let found = entries(&self.of(of))?;
        Ok(found.iter().filter_map(|(name, _)| parse_file_name(of, name)).collect())
    }

    /// Deletes a chunk's file if it was encrypted before `before_ms`, or is known to be damaged.
    pub fn delete_older(&self, chunk: &ChunkRef, before_ms: WallMs) -> io::Result<bool> {
        let path = self.path(chunk);
        let names = self.names.lock();
        if self.damaged.lock().remove(chunk) {
            return fs::remove_file(&path).map(|()| true);
        }
        drop(names);
        let mut header = [0; HEADER_BYTES];
        let read = File::open(&path).and_then(|mut f| f.read_exact(&mut header));
        match read {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(false),
            Err(e) if e.kind() != ErrorKind::UnexpectedEof => return Err(e),
            _ => {}
        }
        if sealed_ms(&header) >= before_ms {
            return Ok(false);
        }
        fs::remove_file(&path)?;
        Ok(true)
    }

    /// Returns how many files were stored since the store was opened.
    pub fn writes(&self) -> u64 {
        *self.names.lock()
    }

    /// Deletes a chunk's file, unless any file was stored after [`ChunkStore::writes`] was `writes`.
    pub fn delete_if_unchanged(&self, chunk: &ChunkRef, writes: u64) -> io::Result<()> {
        let names = self.names.lock();
        if *names != writes {
            return Ok(());
        }
        self.damaged.lock().remove(chunk);
        fs::remove_file(self.path(chunk))
    }

    /// Deletes the directories of an object that has no files left.
    pub fn remove_empty_dirs(&self, of: &ObjectRef) {
        let _names = self.names.lock();
        let dir = self.of(of);
        // `remove_dir` fails on a directory that is not empty, as intended.
        if fs::remove_dir(&dir).is_ok()
            && let Some(chat) = dir.parent()
        {
            let _ = fs::remove_dir(chat);
        }
    }
}

fn entries(dir: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let found = match fs::read_dir(dir) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    found.map(|entry| entry.map(|e| (e.file_name().to_string_lossy().into(), e.path()))).collect()
}

fn hash(header: &[u8], chunk: &ChunkRef, sealed: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(header);
    hasher.update(&chunk.of.chat.0).update(&chunk.of.blob.0);
    hasher.update(&chunk.index.to_le_bytes()).update(sealed);
    *hasher.finalize().as_bytes()
}

fn header(chunk: &ChunkRef, sealed: &SealedChunk) -> [u8; HEADER_BYTES] {
    let len = u32::try_from(sealed.bytes.len()).expect("a sealed chunk is a few mebibytes at most");
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    header[12..16].copy_from_slice(&len.to_le_bytes());
    header[16..24].copy_from_slice(&sealed.sealed_ms.to_le_bytes());
    let hash = hash(&header[..HASHED_BYTES], chunk, &sealed.bytes);
    header[24..].copy_from_slice(&hash);
    header
}

fn sealed_ms(header: &[u8; HEADER_BYTES]) -> WallMs {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&header[16..24]);
    WallMs::from_le_bytes(bytes)
}

enum ChunkFile {
    Whole(SealedChunk),
    Damaged,
    Nothing,
}

fn read(path: &Path, chunk: &ChunkRef) -> io::Result<ChunkFile> {
    let mut file = match File::open(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(ChunkFile::Nothing),
        file => file?,
    };
    let mut header = [0; HEADER_BYTES];
    match file.read_exact(&mut header) {
        Err(e) if e.kind() == ErrorKind::UnexpectedEof => return Ok(ChunkFile::Damaged),
        read => read?,
    }
    // Check the length before allocating.
    let len = file.metadata()?.len().saturating_sub(HEADER_BYTES as u64);
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    if len > sealed_chunk_len(CHUNK_BYTES_MAX) {
        return Ok(ChunkFile::Damaged);
    }
    let mut bytes = Vec::with_capacity(len);
    file.read_to_end(&mut bytes)?;
    Ok(SealedChunk::verified(chunk, &header, bytes).map_or(ChunkFile::Damaged, ChunkFile::Whole))
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
