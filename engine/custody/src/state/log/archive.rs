//! Decides which bundles of the log go to the archive, come back, or lose their files.
//!
//! Leaf hashes leave the state together with their entries. So a bundle waits until every witness
//! has cosigned it, and no lagging witness needs the bucket. A witness that is down therefore
//! pauses the archive.

use crate::state::chains::custodians;
use crate::state::log::audits::{entry_time, fields_kept_from, kept_from};
use crate::state::log::losses::lost_witnesses;
use crate::state::log::witness::{cosigned, lost};
use crate::state::rows::ArchiveRow;
use crate::state::tables;
use crate::state::view::voters;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{NodeId, WallMs};
use quorate_log::archive::{BUNDLE_ENTRIES, BUNDLES, BundleFiles, LOST_BUNDLES, bundle_range};
use quorate_log::{Log, archived_until};
use std::collections::BTreeSet;
use std::ops::Range;

pub fn archive(kv: &dyn KvRead) -> Result<Option<ArchiveRow>, KvError> {
    tables::ARCHIVE.get(kv, ())
}

/// Returns the files of a bundle, or `None` if all its rows are in the state.
pub fn bundle_files(kv: &dyn KvRead, bundle: u64) -> Result<Option<BundleFiles>, KvError> {
    BundleFiles::of(kv, bundle, fields_kept_from(kv)?)
}

/// Returns the entry in which the officers declared this bundle lost, if they did.
pub fn bundle_declared_lost(kv: &dyn KvRead, bundle: u64) -> Result<Option<u64>, KvError> {
    let newest = archive(kv)?.and_then(|row| row.declared_lost);
    let newest = newest.and_then(|(bundles, entry)| bundles.contains(&bundle).then_some(entry));
    Ok(LOST_BUNDLES.get(kv, bundle)?.or(newest))
}

/// Returns the oldest bundle that a stop has left out.
pub fn first_lost_bundle(kv: &dyn KvRead) -> Result<Option<u64>, KvError> {
    Ok(LOST_BUNDLES.all().keys(kv, 1)?.pop())
}

/// Explains why the archive cannot be at `url`, if so.
pub fn archive_refusal(kv: &dyn KvRead, url: &str) -> Result<Option<&'static str>, KvError> {
    let is_elsewhere = archive(kv)?.is_some_and(|row| row.url != url) && archived_until(kv)? > 0;
    Ok(is_elsewhere.then_some(
        "entries are archived at another URL; bring them back first with `quorate custodian archive stop`",
    ))
}

/// Returns the number of entries that every witness has cosigned.
///
/// A majority is not enough: a witness that lags needs hashes from its last checkpoint on, and must
/// get them without the archive.
pub fn cosigned_by_all(kv: &dyn KvRead) -> Result<u64, KvError> {
    let others = custodians(kv)?.map(|row| row.others).unwrap_or_default();
    if others.is_empty() {
        return Ok(Log::load(kv)?.size());
    }
    let Some(row) = cosigned(kv)? else { return Ok(0) };
    let lost = lost_witnesses(kv, &others)?;
    let witnesses = others.keys().filter(|id| !lost.contains(*id));
    Ok(witnesses.map(|id| row.by.get(id).map_or(0, |by| by.size)).fold(row.size, u64::min))
}

/// Returns the next bundles to archive, at most `count_max`.
pub fn due_for_archiving(
    kv: &dyn KvRead,
    now_ms: WallMs,
    count_max: u64,
) -> Result<Range<u64>, KvError> {
    let first = archived_until(kv)? / BUNDLE_ENTRIES;
    // After a rollback, officers name a checkpoint, and `apply` needs its hashes.
    let is_closed = lost(kv)?.is_some_and(|row| row.closed.is_some());
    let Some(row) = archive(kv)?.filter(|_| !is_closed) else { return Ok(first..first) };
    if due_for_restoring(kv)?.is_some() {
        return Ok(first..first);
    }
    let last = (cosigned_by_all(kv)? / BUNDLE_ENTRIES).min(first + count_max);
    let (kept_from, mut end) = (kept_from(kv)?, first);
    while end < last {
        let newest = bundle_range(end).end - 1;
        if newest >= kept_from && entry_time(kv, newest)?.saturating_add(row.keep_ms) > now_ms {
            break;
        }
        end += 1;
    }
    Ok(first..end)
}

/// Returns whether rows may be dropped once these nodes have found their files.
///
/// Raft kept the rows at a majority of the voters, so as many must reach the files.
pub fn is_seen_by_enough(kv: &dyn KvRead, nodes: &BTreeSet<NodeId>) -> Result<bool, KvError> {
    let voters = voters(kv)?;
    Ok(2 * voters.intersection(nodes).count() > voters.len())
}

/// Returns the archived entries that come back next. They are of one bundle.
///
/// A bundle that has partly come back is completed, even if the archive was started again.
pub fn due_for_restoring(kv: &dyn KvRead) -> Result<Option<Range<u64>>, KvError> {
    let until = archived_until(kv)?;
    let is_due =
        !until.is_multiple_of(BUNDLE_ENTRIES) || archive(kv)?.is_some_and(|row| row.is_stopping);
    let last = until.checked_sub(1).filter(|_| is_due);
    Ok(last.map(|last| bundle_range(last / BUNDLE_ENTRIES).start..until))
}

/// Returns the oldest bundle with a file that nobody can decrypt any more, and that still exists.
pub fn due_for_deletion(kv: &dyn KvRead) -> Result<Option<BundleFiles>, KvError> {
    let Some(row) = archive(kv)? else { return Ok(None) };
    for (from, end) in [(0, kept_from(kv)?), (row.first_fields_file, fields_kept_from(kv)?)] {
        // The row of a lost bundle can be beyond the archive.
        let end = end.min(archived_until(kv)?);
        let first = BUNDLES.all().from(from).keys(kv, 1)?.pop();
        if let Some(bundle) = first.filter(|bundle| bundle_range(*bundle).end <= end) {
            return bundle_files(kv, bundle);
        }
    }
    Ok(None)
}
