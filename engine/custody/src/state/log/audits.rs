//! Signed audits and log pruning.
//!
//! Pruning removes entries and their disclosed fields. Their hashes stay, so all roots and proofs
//! remain valid, and a saved copy of an entry can still be verified.

use crate::command::Prune;
use crate::state::rows::{AuditedRow, PrunedRow, SweepRow};
use crate::state::tables;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{HomeId, WallMs};
use quorate_log::archive::{PERIOD_MS_MAX, archived_time};
use quorate_log::publish::WIDTH;
use quorate_log::{Entry, FIELDS_KEEP_MS, Log, entry_bytes};
use quorate_protocol::peer::RegisterSeen;

/// Limit for one [`Prune`] command.
pub const PRUNE_ENTRIES_MAX: u64 = 4 * WIDTH as u64;

/// Erasure begins this much later, so that one log entry records it for many entries.
const FIELDS_BATCH_MS: u64 = 12 * 60 * 60 * 1000;
const _: () = assert!(FIELDS_BATCH_MS + PERIOD_MS_MAX < 24 * 60 * 60 * 1000, "a day is left");

pub(crate) fn due_sweep(kv: &dyn KvRead, now_ms: WallMs) -> Result<Option<SweepRow>, KvError> {
    Ok(tables::SWEEP.get(kv, ())?.filter(|sweep| sweep.due_ms <= now_ms))
}

pub fn audited(kv: &dyn KvRead) -> Result<Option<AuditedRow>, KvError> {
    tables::AUDITED.get(kv, ())
}

pub fn pruned(kv: &dyn KvRead) -> Result<Option<PrunedRow>, KvError> {
    tables::PRUNED.get(kv, ())
}

/// Returns the index of the first entry that was not pruned.
pub fn kept_from(kv: &dyn KvRead) -> Result<u64, KvError> {
    Ok(pruned(kv)?.map_or(0, |p| p.kept_from))
}

/// Returns the index of the first entry whose disclosed fields have not expired.
pub(crate) fn fields_kept_from(kv: &dyn KvRead) -> Result<u64, KvError> {
    Ok(kept_from(kv)?.max(tables::FIELDS_KEPT.get(kv, ())?.unwrap_or(0)))
}

/// Returns whether disclosed fields or rows have to be erased for their age.
pub fn fields_are_due(kv: &dyn KvRead, now_ms: WallMs) -> Result<bool, KvError> {
    if due_sweep(kv, now_ms)?.is_some() {
        return Ok(true);
    }
    let first = fields_kept_from(kv)?;
    Ok(first < Log::load(kv)?.size()
        && entry_time(kv, first)? + FIELDS_KEEP_MS + FIELDS_BATCH_MS <= now_ms)
}

/// Returns the recorded tip of a home's register.
pub fn register_row(kv: &dyn KvRead, home: &HomeId) -> Result<Option<RegisterSeen>, KvError> {
    tables::REGISTER.get(kv, home)
}

/// Returns the time of an entry that is not pruned. For an archived one, it can be hours too late.
pub(crate) fn entry_time(kv: &dyn KvRead, index: u64) -> Result<WallMs, KvError> {
    let damaged = |why: String| KvError(format!("entry {index}: {why}"));
    let time_ms = match entry_bytes(kv, index)? {
        Some(json) => Entry::from_json(&json).map_err(|e| damaged(e.to_string()))?.time_ms,
        None => archived_time(kv, index)?.ok_or_else(|| damaged("missing".into()))?,
    };
    // An entry from a false future would keep all later ones from expiring.
    let set_back = tables::SET_BACK.get(kv, ())?.filter(|row| index < row.entry);
    Ok(set_back.map_or(time_ms, |row| row.time_ms.min(time_ms)))
}

/// Returns the next pruning that the retention period `keep_ms` allows.
pub fn due_for_pruning(
    kv: &dyn KvRead,
    now_ms: WallMs,
    keep_ms: u64,
) -> Result<Option<Prune>, KvError> {
    let Some(audit) = audited(kv)? else {
        return Ok(None);
    };
    let first = kept_from(kv)?;
    let step = u64::from(WIDTH);
    let mut kept = first;
    while kept + step <= audit.checkpoint.size.min(first + PRUNE_ENTRIES_MAX) {
        // Entry time never decreases, so a bundle's last entry is its newest.
        if entry_time(kv, kept + step - 1)?.saturating_add(keep_ms) > now_ms {
            break;
        }
        kept += step;
    }
    Ok((kept > first).then_some(Prune { kept_from: kept, keep_ms }))
}
