//! Computes the fault tolerance of stored data from the shares that custodians have confirmed.
//!
//! A shard counts the keys of its epochs by class, so the work does not grow with their number.

use crate::moves::state;
use crate::read;
use crate::rows::{self, EpochRow, KvResult, LeafState, MoveMark, table};
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, CustodianId, EpochNo, PolicyId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Classes that are read from one shard. With more, its fault tolerance counts as 0.
const CLASSES_MAX: usize = 4096;

/// Keys whose shares are at the same custodians.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderClass {
    policy: PolicyId,
    mark: MoveMark,
    /// For each leaf of the policy, whether its custodian has confirmed the share.
    confirmed: Vec<bool>,
}

rows::encoded_key_part!(HolderClass);

impl HolderClass {
    /// Returns `None` for a key that opens no data.
    fn of(row: &EpochRow) -> Option<Self> {
        (row.opened_ms.is_some() && !row.ended).then(|| Self {
            policy: row.policy,
            mark: row.history.mark,
            confirmed: row.leaves.iter().map(|leaf| leaf.state == LeafState::Acked).collect(),
        })
    }
}

/// Writes an epoch's row, and counts its key. Nothing else may write such a row.
pub(crate) fn put_epoch(kv: &mut dyn Kv, key: (ChatId, EpochNo), row: &EpochRow) -> KvResult<()> {
    let before = table::EPOCH.get(kv, key)?.and_then(|row| HolderClass::of(&row));
    let after = HolderClass::of(row);
    if before != after {
        for (class, change) in [(before, -1), (after, 1)] {
            let Some(class) = class else { continue };
            match table::HOLDER_COUNT.get(kv, &class)?.unwrap_or(0).saturating_add_signed(change) {
                0 => table::HOLDER_COUNT.delete(kv, &class)?,
                count => table::HOLDER_COUNT.put(kv, &class, &count)?,
            }
        }
    }
    table::EPOCH.put(kv, key, row)
}

/// The fault tolerance of the weakest key that was looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tolerance {
    /// `None` if there is no key. A key without a quorum counts as 0.
    pub lowest: Option<usize>,
    /// Epochs whose key has no quorum among the custodians that count.
    pub without_quorum: u64,
    /// Custodians that do not count for some keys, because a rollback may have taken their shares.
    pub rolled_back: BTreeSet<CustodianId>,
}

impl Tolerance {
    pub fn lower_to(&mut self, tolerance: usize) {
        self.lowest = Some(self.lowest.map_or(tolerance, |lowest| lowest.min(tolerance)));
    }

    /// Adds the keys of a shard's epochs.
    ///
    /// `available` has the custodians that release shares, each with the time of its latest
    /// rollback, or 0. After a rollback, one counts only for the keys that a later move has reached.
    pub fn add_shard(
        &mut self,
        kv: &dyn KvRead,
        available: &BTreeMap<CustodianId, WallMs>,
    ) -> KvResult<()> {
        let classes = table::HOLDER_COUNT.all().rows(kv, CLASSES_MAX)?;
        if classes.len() == CLASSES_MAX {
            self.lower_to(0);
        }
        let reached = MoveMark::reached(read::meta(kv)?.move_number);
        let started_ms = state::latest(kv)?.map_or(0, |job| job.started_ms);
        for (class, keys) in classes {
            let unknown = || KvError(format!("policy {} is missing", class.policy));
            let (policy, _) = read::policy(kv, &class.policy)?.ok_or_else(unknown)?;
            let stored_since_ms = if class.mark == reached { started_ms } else { 0 };
            let (mut holders, mut rolled_back) = (BTreeSet::new(), BTreeSet::new());
            for (id, confirmed) in policy.structure().leaves().into_iter().zip(&class.confirmed) {
                match available.get(id).filter(|_| *confirmed) {
                    Some(at_ms) if *at_ms > stored_since_ms => _ = rolled_back.insert(id.clone()),
                    Some(_) => _ = holders.insert(id.clone()),
                    None => {}
                }
            }
            match policy.margin_of(&holders) {
                Some(tolerance) => self.lower_to(tolerance),
                // The move has reported these keys. They would hide all others for ever.
                None if class.mark.unmovable => continue,
                None => {
                    self.lower_to(0);
                    self.without_quorum += keys;
                }
            }
            self.rolled_back.append(&mut rolled_back);
        }
        Ok(())
    }
}
