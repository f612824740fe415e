//! Computes the fault tolerance of stored data from the shares that custodians have confirmed.
//!
//! A shard counts the keys of its epochs by class, so the work does not grow with their number.
//!
//! A custodian that answers need not have a share of every key, so answers alone would overstate
//! the tolerance. A deletion switches to its new key at the write margin, and the tolerance is
//! lower until the other shares arrive. Waiting for every custodian would let one of them delay all
//! deletions.

use crate::moves::state;
use crate::read;
use crate::rows::{KvResult, MoveMark, table};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, WallMs};
use std::collections::{BTreeMap, BTreeSet};

/// Classes that are read from one shard. With more, its fault tolerance counts as 0.
const CLASSES_MAX: usize = 4096;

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
        let unknown = |id| KvError(format!("policy {id} is missing"));
        for (class, keys) in classes {
            let (policy, _) =
                read::policy(kv, &class.policy)?.ok_or_else(|| unknown(class.policy))?;
            // A lost home may have moved these keys on, so their rows do not say where they are.
            for id in state::missed_policies_at(kv, class.mark, 0)? {
                let (missed, _) = read::policy(kv, &id)?.ok_or_else(|| unknown(id))?;
                let mut holders = missed.custodians();
                holders.retain(|id| available.get(id) == Some(&0));
                match missed.margin_of(&holders) {
                    None if class.mark.unmovable => {}
                    tolerance => self.lower_to(tolerance.unwrap_or(0)),
                }
            }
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
