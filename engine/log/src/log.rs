//! Storage of the log in replicated state.
//!
//! A leaf hash is recomputed from its entry. An append therefore writes the entry, its disclosed
//! fields, the tip, and one inner node on average.

use super::entry::{DisclosedField, DisclosedKind, Entry};
use super::merkle::{CompactRange, Hash, leaf_hash, perfect_root};
use super::proof::{NodeSource, ProofError};
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::table::{Raw, RawArray, Table};
use quorate_core::types::{ChatId, WallMs};
use serde::{Deserialize, Serialize};

/// The compact range, and the time of the last entry.
pub const TIP: Table<(), Log> = Table::new(0x01, "log-tip").up_to(4 << 10);
/// The JSON that was hashed, by index.
pub const ENTRIES: Table<u64, Raw> = Table::new(0x02, "log-entry").up_to(crate::ENTRY_BYTES_MAX);
/// The hashes of perfect subtrees, by level and index. Level 0 has pruned entries only.
pub const NODES: Table<(u8, u64), RawArray<32>> = Table::new(0x03, "log-node");
/// The salts and values of each entry's commitments.
pub const DISCLOSED_FIELDS: Table<u64, Vec<DisclosedField>> =
    Table::new(0x04, "log-disclosed-fields").up_to(256 << 10);
/// For a release, the entry of the same account's previous one. It goes with the disclosed fields.
pub const PREVIOUS: Table<u64, u64> = Table::new(0x05, "log-previous-release");

/// The leaf hashes of bundles that were recalled from the archive. They replace rows of `NODES`.
pub const LEAVES: Table<u64, Raw> = Table::new(0x08, "log-leaves").up_to(32 << BUNDLE_LEVEL);

/// The level of a bundle's root in the tree.
pub(crate) const BUNDLE_LEVEL: u8 = 8;

/// The latest possible entry time: the year 2200.
///
/// Only officers can lower entry time, so one absurd clock would pin it. Smaller jumps are not
/// limited: a custodian may be idle for years, and a wrong clock would pass any limit in several
/// steps. Leaders compare their clocks instead.
pub const TIME_MS_MAX: WallMs = 7_258_118_400_000;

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
    pub fn load(kv: &dyn KvRead) -> Result<Self, KvError> {
        Ok(TIP.get(kv, ())?.unwrap_or_default())
    }

    pub fn save(&self, kv: &mut dyn Kv) -> Result<(), KvError> {
        TIP.put(kv, (), self)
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

    /// Returns the next entry's time, at least the last one. Ignores a clock past [`TIME_MS_MAX`].
    pub fn time_for(&self, clock_ms: WallMs) -> WallMs {
        if clock_ms > TIME_MS_MAX {
            return self.time_ms;
        }
        self.time_ms.max(clock_ms)
    }

    /// Appends `entry`, which must have the log's next index and time.
    ///
    /// # Errors
    /// If `kv` refuses a row. A command's transaction refuses an entry that is too large, and
    /// takes back the decision, so that none goes unrecorded.
    pub fn append(
        &mut self,
        kv: &mut dyn Kv,
        entry: &Entry,
        disclosed_fields: &[DisclosedField],
    ) -> Result<EntryRef, KvError> {
        debug_assert_eq!(entry.index, self.size());
        let json = entry.to_json_of_any_size();
        let leaf = leaf_hash(&json);
        ENTRIES.put(kv, entry.index, &json)?;
        if !disclosed_fields.is_empty() {
            DISCLOSED_FIELDS.put(kv, entry.index, &disclosed_fields.to_vec())?;
        }
        let mut written = Ok(());
        self.range.append(leaf, |level, index, hash| {
            if written.is_ok() {
                written = NODES.put(kv, (level, index), hash);
            }
        });
        written?;
        self.time_ms = entry.time_ms;
        Ok(EntryRef { index: entry.index, leaf, time_ms: entry.time_ms })
    }
}

/// The bytes of entry `index`, as they were hashed.
pub fn entry_bytes(kv: &dyn KvRead, index: u64) -> Result<Option<Vec<u8>>, KvError> {
    ENTRIES.get(kv, index)
}

/// Returns the disclosed fields of entry `index` that have not been erased.
pub fn disclosed_fields(kv: &dyn KvRead, index: u64) -> Result<Vec<DisclosedField>, KvError> {
    Ok(DISCLOSED_FIELDS.get(kv, index)?.unwrap_or_default())
}

/// Erases all disclosed fields of an entry, or those of `chat`, and returns their number.
///
/// The entry's evidence goes in both cases, because it can name any chat.
pub fn erase_fields(kv: &mut dyn Kv, index: u64, chat: Option<&ChatId>) -> Result<usize, KvError> {
    let mut left = disclosed_fields(kv, index)?;
    let before = left.len();
    left.retain(|o| o.kind != DisclosedKind::Evidence && chat.is_some_and(|c| o.value.0 != c.0));
    if left.is_empty() {
        PREVIOUS.delete(kv, index)?;
        DISCLOSED_FIELDS.delete(kv, index)?;
    } else {
        DISCLOSED_FIELDS.put(kv, index, &left)?;
    }
    Ok(before - left.len())
}

/// Deletes an entry and its disclosed fields, but keeps its leaf hash for proofs.
pub fn prune(kv: &mut dyn Kv, index: u64) -> Result<(), KvError> {
    let Some(json) = entry_bytes(kv, index)? else {
        return Ok(());
    };
    NODES.put(kv, (0, index), &leaf_hash(&json))?;
    ENTRIES.delete(kv, index)?;
    PREVIOUS.delete(kv, index)?;
    DISCLOSED_FIELDS.delete(kv, index)
}

/// Computes a hash below the root of a bundle from the bundle's leaves.
pub(crate) fn node_of_leaves(leaves: &[Hash], level: u8, index: u64) -> Option<Hash> {
    let first = (index << level) % (1 << BUNDLE_LEVEL);
    leaves.get(first as usize..first as usize + (1 << level)).map(perfect_root)
}

/// The stored hashes, for proofs.
pub struct NodeRows<'a>(pub &'a dyn KvRead);

impl NodeSource for NodeRows<'_> {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let fail = |reason: String| ProofError::Source { level, index, reason };
        let missing = || fail("not stored".into());
        if level == 0 {
            let entry = entry_bytes(self.0, index).map_err(|e| fail(e.0))?;
            if let Some(entry) = entry {
                return Ok(leaf_hash(&entry));
            }
        }
        if let Some(hash) = NODES.get(self.0, (level, index)).map_err(|e| fail(e.0))? {
            return Ok(hash);
        }
        let levels = BUNDLE_LEVEL.checked_sub(level).ok_or_else(missing)?;
        let leaves = LEAVES.get(self.0, index >> levels).map_err(|e| fail(e.0))?;
        leaves.and_then(|row| node_of_leaves(row.as_chunks().0, level, index)).ok_or_else(missing)
    }
}
