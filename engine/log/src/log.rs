//! Storage of the log in replicated state.
//!
//! | first byte | rest of the key | value |
//! |---|---|---|
//! | `0x01` tip | – | compact range and last entry time, codec |
//! | `0x02` entry | index, 8 bytes big-endian | the JSON that was hashed |
//! | `0x03` node | level, 1 byte; index, 8 bytes big-endian | 32-byte hash of a perfect subtree; level 0 of pruned entries only |
//! | `0x04` disclosed fields | entry index, 8 bytes big-endian | salts and values, codec |
//!
//! A leaf hash is recomputed from its entry. An append therefore writes the entry, its disclosed
//! fields, the tip, and one inner node on average.

use super::entry::{DisclosedField, Entry};
use super::merkle::{CompactRange, Hash, leaf_hash};
use super::proof::{NodeSource, ProofError};
use quorate_core::types::codec;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, WallMs};
use serde::{Deserialize, Serialize};

pub const TABLE_HEAD: u8 = 0x01;
pub const TABLE_ENTRY: u8 = 0x02;
pub const TABLE_NODE: u8 = 0x03;
pub const TABLE_OPENING: u8 = 0x04;

/// The latest possible entry time: the year 2200.
///
/// Entry time never decreases, so one absurd clock would pin it for ever. Smaller jumps are not
/// limited: a custodian may be idle for years, and a wrong clock would pass any limit in several
/// steps. Leaders compare their clocks instead.
pub const TIME_MS_MAX: WallMs = 7_258_118_400_000;

const HEAD_VERSION: u8 = 1;
const OPENING_VERSION: u8 = 1;

/// Identifies the log entry of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRef {
    pub index: u64,
    pub leaf: Hash,
    pub time_ms: WallMs,
}

/// The tip of the log, loaded before a batch of appends and saved after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    range: CompactRange,
    time_ms: WallMs,
}

impl Log {
    /// Reads the tip. A missing row means an empty log; a damaged row is an error.
    pub fn load<K: KvRead + ?Sized>(kv: &K) -> Result<Self, KvError> {
        let Some(bytes) = kv.get(&[TABLE_HEAD])? else { return Ok(Self::default()) };
        codec::decode("log tip", HEAD_VERSION, &bytes).map_err(|e| KvError(e.to_string()))
    }

    pub fn save<K: Kv + ?Sized>(&self, kv: &mut K) -> Result<(), KvError> {
        kv.put(&[TABLE_HEAD], &codec::encode(HEAD_VERSION, self))
    }

    /// Entries so far; the index of the next one.
    pub fn size(&self) -> u64 {
        self.range.size()
    }

    /// RFC 6962 root over all entries.
    pub fn root(&self) -> Hash {
        self.range.root()
    }

    /// Time of the newest entry; 0 for the empty log.
    pub fn time_ms(&self) -> WallMs {
        self.time_ms
    }

    /// Returns the next entry's time, which never decreases. Ignores a clock past [`TIME_MS_MAX`].
    pub fn time_for(&self, clock_ms: WallMs) -> WallMs {
        if clock_ms > TIME_MS_MAX {
            return self.time_ms;
        }
        self.time_ms.max(clock_ms)
    }

    /// Appends `entry`, which must have the log's next index and time.
    ///
    /// # Errors
    /// If the store fails or the entry is too large: no decision may go unrecorded.
    pub fn append<K: Kv + ?Sized>(
        &mut self,
        kv: &mut K,
        entry: &Entry,
        openings: &[DisclosedField],
    ) -> Result<EntryRef, KvError> {
        debug_assert_eq!(entry.index, self.size());
        let json = entry.to_json().map_err(|e| KvError(e.to_string()))?;
        let leaf = leaf_hash(&json);
        kv.put(&indexed(TABLE_ENTRY, entry.index), &json)?;
        if !openings.is_empty() {
            kv.put(
                &indexed(TABLE_OPENING, entry.index),
                &codec::encode(OPENING_VERSION, &openings),
            )?;
        }
        let mut written = Ok(());
        self.range.append(leaf, |level, index, hash| {
            if written.is_ok() {
                written = kv.put(&node_key(level, index), hash);
            }
        });
        written?;
        self.time_ms = entry.time_ms;
        Ok(EntryRef { index: entry.index, leaf, time_ms: entry.time_ms })
    }
}

fn indexed(table: u8, index: u64) -> [u8; 9] {
    let mut key = [table; 9];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

fn node_key(level: u8, index: u64) -> [u8; 10] {
    let mut key = [TABLE_NODE; 10];
    key[1] = level;
    key[2..].copy_from_slice(&index.to_be_bytes());
    key
}

/// The bytes of entry `index`, as they were hashed.
pub fn entry_bytes<K: KvRead + ?Sized>(kv: &K, index: u64) -> Result<Option<Vec<u8>>, KvError> {
    kv.get(&indexed(TABLE_ENTRY, index))
}

/// Returns the disclosed fields of entry `index` that have not been erased.
pub fn openings<K: KvRead + ?Sized>(kv: &K, index: u64) -> Result<Vec<DisclosedField>, KvError> {
    match kv.get(&indexed(TABLE_OPENING, index))? {
        None => Ok(Vec::new()),
        Some(bytes) => {
            codec::decode("openings", OPENING_VERSION, &bytes).map_err(|e| KvError(e.to_string()))
        }
    }
}

/// Erases all disclosed fields of an entry, or those of `chat`, and returns their number.
pub fn erase_openings<K: Kv + ?Sized>(
    kv: &mut K,
    index: u64,
    chat: Option<&ChatId>,
) -> Result<usize, KvError> {
    let mut left = openings(kv, index)?;
    let before = left.len();
    left.retain(|o| chat.is_some_and(|c| o.value.0 != c.0));
    if left.is_empty() {
        kv.delete(&indexed(TABLE_OPENING, index))?;
    } else {
        kv.put(&indexed(TABLE_OPENING, index), &codec::encode(OPENING_VERSION, &left))?;
    }
    Ok(before - left.len())
}

/// Deletes an entry and its disclosed fields, but keeps its leaf hash for proofs.
pub fn prune<K: Kv + ?Sized>(kv: &mut K, index: u64) -> Result<(), KvError> {
    let Some(json) = entry_bytes(kv, index)? else {
        return Ok(());
    };
    kv.put(&node_key(0, index), &leaf_hash(&json))?;
    kv.delete(&indexed(TABLE_ENTRY, index))?;
    kv.delete(&indexed(TABLE_OPENING, index))
}

/// The stored hashes, for proofs.
pub struct NodeRows<'a, K: KvRead + ?Sized>(pub &'a K);

impl<K: KvRead + ?Sized> NodeSource for NodeRows<'_, K> {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let fail = |reason: String| ProofError::Source { level, index, reason };
        let missing = || fail("not stored".into());
        if level == 0 {
            let entry = entry_bytes(self.0, index).map_err(|e| fail(e.0))?;
            if let Some(entry) = entry {
                return Ok(leaf_hash(&entry));
            }
        }
        let row =
            self.0.get(&node_key(level, index)).map_err(|e| fail(e.0))?.ok_or_else(missing)?;
        Hash::try_from(row.as_slice()).map_err(|_| fail("not 32 bytes".into()))
    }
}
