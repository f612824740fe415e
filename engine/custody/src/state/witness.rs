//! Checkpoints: those of peer custodians that this one cosigned, and its own cosigned ones.

use super::rows::{CosignedRow, LostRow, WitnessedRow};
use crate::state::audits::kept_from;
use crate::state::tables;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::{Entry, Hash, Log, NodeRows, entry_bytes, root_at};

/// Limit for recorded lost checkpoints. Each rollback adds one per witness.
pub(crate) const LOST_MAX: usize = 256;
/// After this time, a newer checkpoint replaces the stored one even with fewer cosignatures.
pub const COSIGNED_AGAIN_MS: u64 = 10_000;

pub fn witnessed(kv: &dyn KvRead, log: &CustodianId) -> Result<Option<WitnessedRow>, KvError> {
    tables::WITNESSED.get(kv, log)
}

pub fn cosigned(kv: &dyn KvRead) -> Result<Option<CosignedRow>, KvError> {
    tables::COSIGNED.get(kv, ())
}

pub fn lost(kv: &dyn KvRead) -> Result<Option<LostRow>, KvError> {
    tables::LOST.get(kv, ())
}

/// Returns whether the first `size` entries of this log have this root.
pub fn has_checkpoint(kv: &dyn KvRead, size: u64, root: &Hash) -> Result<bool, KvError> {
    if size > Log::load(kv)?.size() {
        return Ok(false);
    }
    let own = root_at(&NodeRows(kv), size).map_err(|e| KvError(e.to_string()))?;
    Ok(own == *root)
}

/// Returns the time of the first entry after a checkpoint of `size`, if there is one.
pub fn uncosigned_since(kv: &dyn KvRead, size: u64) -> Result<Option<WallMs>, KvError> {
    // If that entry was pruned, the oldest remaining one gives a lower bound of the lag.
    let index = size.max(kept_from(kv)?);
    let Some(json) = entry_bytes(kv, index)? else {
        return Ok(None);
    };
    let entry = Entry::from_json(&json).map_err(|e| KvError(format!("entry {index}: {e}")))?;
    Ok(Some(entry.time_ms))
}
