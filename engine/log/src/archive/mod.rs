//! Moves the oldest bundles of the log out of the state and into files, and back.
//!
//! ```text
//!  rows of 256 entries ──▶ PackedBundle ──▶ hashes/N-TAG    leaf hashes
//!                               │           entries/N-TAG   encrypted
//!                               │           fields/N-TAG    encrypted, one key for each period
//!                               └─────────▶ BUNDLES row: the keys, sizes and times
//! ```
//!
//! The state keeps the root of each bundle and the keys, so it can verify every file. A file's name
//! and bytes depend only on its content, so two writers never conflict. Disclosed fields expire
//! when their key is deleted, whatever the storage does with the file.
//!
//! The keys are not wrapped, because they are exactly as confidential as the rows that they
//! replace.

mod files;

pub use files::{ArchiveFile, ArchivedEntry, BundleFiles, EntryMetadata, PackedBundle};

use crate::log::{
    BUNDLE_LEVEL, DISCLOSED_FIELDS, ENTRIES, LEAVES, NODES, NodeRows, PREVIOUS, node_of_leaves,
};
use crate::merkle::{Hash, leaf_hash};
use crate::proof::{NodeSource, ProofError};
use crate::publish::WIDTH;
use quorate_core::crypto::archive::ArchiveKey;
use quorate_core::types::WallMs;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::table::Table;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The first entry that has rows again. It is inside a bundle only while that one is restored.
pub const ARCHIVED_UNTIL: Table<(), u64> = Table::new(0x06, "log-archived-until");
/// The archived bundles by number, until their encrypted files are deleted.
pub const BUNDLES: Table<u64, ArchivedBundle> =
    Table::new(0x07, "log-archived-bundle").up_to(64 << 10);
/// The bundles that could not come back, with the entry that declared them lost.
///
/// They count as archived and keep their keys, so that files which turn up can still be read.
pub const LOST_BUNDLES: Table<u64, u64> = Table::new(0x0a, "log-lost-bundle");

/// Entries in a bundle.
pub const BUNDLE_ENTRIES: u64 = WIDTH as u64;
/// The longest time between the entries of one period. Their fields expire together.
pub const PERIOD_MS_MAX: u64 = 6 * 60 * 60 * 1000;

/// What the state keeps of an archived bundle, besides its root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedBundle {
    /// Ends the names of the encrypted files. It is derived from all keys.
    tag: [u8; 16],
    entries: SealedPart,
    periods: Vec<Period>,
}

/// One ciphertext in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SealedPart {
    bytes: u64,
    /// `None` if there is no content, or if it was erased.
    key: Option<ArchiveKey>,
}

/// Consecutive entries whose disclosed fields have one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    /// The entry after its last one.
    end: u64,
    /// The time of its last entry.
    last_ms: WallMs,
    fields: SealedPart,
}

/// Returns the indexes of a bundle's entries.
pub fn bundle_range(bundle: u64) -> Range<u64> {
    let start = bundle.saturating_mul(BUNDLE_ENTRIES);
    start..start.saturating_add(BUNDLE_ENTRIES)
}

/// Returns the first entry that is not archived.
pub fn archived_until(kv: &dyn KvRead) -> Result<u64, KvError> {
    Ok(ARCHIVED_UNTIL.get(kv, ())?.unwrap_or(0))
}

/// Returns whether a stop of the archive has left this bundle out.
pub fn is_lost(kv: &dyn KvRead, bundle: u64) -> Result<bool, KvError> {
    LOST_BUNDLES.contains(kv, bundle)
}

/// Returns whether an entry has to be read from the archive, or is lost.
pub fn is_archived(kv: &dyn KvRead, index: u64) -> Result<bool, KvError> {
    Ok(index < archived_until(kv)? || is_lost(kv, index / BUNDLE_ENTRIES)?)
}

/// Returns the time of an archived entry, or one that is up to [`PERIOD_MS_MAX`] later.
///
/// It is exact for the last entry of a bundle.
pub fn archived_time(kv: &dyn KvRead, index: u64) -> Result<Option<WallMs>, KvError> {
    let periods = BUNDLES.get(kv, index / BUNDLE_ENTRIES)?.map(|row| row.periods);
    Ok(periods.into_iter().flatten().find(|period| index < period.end).map(|p| p.last_ms))
}

/// Returns whether the leaf hashes of a bundle are only in the archive.
pub fn lacks_leaves(kv: &dyn KvRead, bundle: u64) -> Result<bool, KvError> {
    Ok(is_archived(kv, bundle_range(bundle).start)? && !LEAVES.contains(kv, bundle)?)
}

/// Returns the bundle whose leaf hashes are missing for the root of the first `size` entries.
pub fn leaves_needed(kv: &dyn KvRead, size: u64) -> Result<Option<u64>, KvError> {
    let bundle = size / BUNDLE_ENTRIES;
    Ok((!size.is_multiple_of(BUNDLE_ENTRIES) && lacks_leaves(kv, bundle)?).then_some(bundle))
}

/// Deletes the rows of the first bundle that is not archived. Its files must be stored.
pub fn drop_rows(kv: &mut dyn Kv, packed: &PackedBundle) -> Result<(), KvError> {
    let range = bundle_range(packed.bundle);
    if is_lost(kv, packed.bundle)? {
        return ARCHIVED_UNTIL.put(kv, (), &range.end);
    }
    for index in range.clone() {
        if packed.row.is_none() {
            NODES.delete(kv, (0, index))?;
            continue;
        }
        ENTRIES.delete(kv, index)?;
        DISCLOSED_FIELDS.delete(kv, index)?;
        PREVIOUS.delete(kv, index)?;
    }
    for level in 1..BUNDLE_LEVEL {
        for index in range.start >> level..range.end >> level {
            NODES.delete(kv, (level, index))?;
        }
    }
    LEAVES.delete(kv, packed.bundle)?;
    if let Some(row) = &packed.row {
        BUNDLES.put(kv, packed.bundle, row)?;
    }
    ARCHIVED_UNTIL.put(kv, (), &range.end)
}

/// Deletes the keys of the archived fields that expire with `entries`, the oldest that had any.
pub fn erase_field_keys(kv: &mut dyn Kv, entries: Range<u64>) -> Result<(), KvError> {
    for bundle in entries.start / BUNDLE_ENTRIES..entries.end.div_ceil(BUNDLE_ENTRIES) {
        let Some(mut row) = BUNDLES.get(kv, bundle)? else { continue };
        for period in row.periods.iter_mut().filter(|period| period.end <= entries.end) {
            period.fields.key = None;
        }
        BUNDLES.put(kv, bundle, &row)?;
    }
    Ok(())
}

/// Deletes all keys of a bundle, if it is archived.
pub fn erase_bundle_keys(kv: &mut dyn Kv, bundle: u64) -> Result<(), KvError> {
    erase_field_keys(kv, bundle_range(bundle))?;
    let Some(mut row) = BUNDLES.get(kv, bundle)? else { return Ok(()) };
    row.entries.key = None;
    BUNDLES.put(kv, bundle, &row)
}

/// Stores the leaf hashes of an archived bundle. Returns `false` if they are not the right ones.
pub fn recall_leaves(kv: &mut dyn Kv, bundle: u64, leaves: &[Hash]) -> Result<bool, KvError> {
    let are_right = BundleFiles::of(kv, bundle, 0)?.is_some_and(|files| files.has_leaves(leaves));
    if are_right {
        LEAVES.put(kv, bundle, leaves.as_flattened())?;
    }
    Ok(are_right)
}

/// Stores the rows of the newest archived entries again, from entry `from` on.
///
/// They must be of one bundle, whose leaves were recalled. Entries before `kept_from` and fields
/// before `fields_from` are left out. Returns `false`, and changes nothing, if `entries` do not fit.
pub fn restore_rows(
    kv: &mut dyn Kv,
    from: u64,
    entries: &[ArchivedEntry],
    (kept_from, fields_from): (u64, u64),
) -> Result<bool, KvError> {
    let (until, bundle) = (archived_until(kv)?, from / BUNDLE_ENTRIES);
    let range = bundle_range(bundle);
    let leaves = LEAVES.get(kv, bundle)?.filter(|_| from < until && until <= range.end);
    let Some(leaves) = leaves else { return Ok(false) };
    if from >= kept_from {
        let wanted = leaves.as_chunks::<32>().0.iter().skip((from - range.start) as usize);
        let given = entries.iter().map(|entry| leaf_hash(entry.json.as_bytes()));
        if !given.eq(wanted.take((until - from) as usize).copied()) {
            return Ok(false);
        }
        for (index, entry) in (from..).zip(entries) {
            ENTRIES.put(kv, index, entry.json.as_bytes())?;
            if index >= fields_from {
                entry.metadata.save(kv, index)?;
            }
        }
    }
    if from == range.start {
        BUNDLES.delete(kv, bundle)?;
        LOST_BUNDLES.delete(kv, bundle)?;
    }
    ARCHIVED_UNTIL.put(kv, (), &from)?;
    Ok(true)
}

/// Leaves out the newest archived bundle, which the entry `declared` has declared lost.
pub fn skip_lost(kv: &mut dyn Kv, bundle: u64, declared: u64) -> Result<(), KvError> {
    LOST_BUNDLES.put(kv, bundle, &declared)?;
    ARCHIVED_UNTIL.put(kv, (), &bundle_range(bundle).start)
}

/// Adds leaf hashes from the archive, by bundle, to those of the state.
pub struct WithLeaves<'a>(pub &'a dyn KvRead, pub &'a BTreeMap<u64, Vec<Hash>>);

impl NodeSource for WithLeaves<'_> {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let below_root = BUNDLE_LEVEL.checked_sub(level).filter(|levels| *levels > 0);
        let leaves = below_root.and_then(|levels| self.1.get(&(index >> levels)));
        match leaves.and_then(|leaves| node_of_leaves(leaves, level, index)) {
            Some(hash) => Ok(hash),
            None => NodeRows(self.0).node(level, index),
        }
    }
}
