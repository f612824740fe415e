//! The shares that never reached their custodian, and that the other custodians must repair.
//!
//! A home seals each share to a key that lives for six days, so a custodian that is down for longer
//! loses that share. Sealing it to a long-lived key would undo the purge after a deletion. Waiting
//! until a user opens the key would leave old chats with too few shares.

use crate::rows::{EpochRow, KvResult, LeafState, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{CustodianId, KeyId};
use quorate_protocol::peer::StoreOutcome;
use quorate_protocol::reshare::{Holding, MovedKey};

/// Lists the keys of which a custodian's share is neither confirmed nor in the outbox.
pub fn missing_shares(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    after: Option<KeyId>,
    limit: usize,
) -> KvResult<Vec<MovedKey>> {
    let after = after.map(|key_id| (custodian, key_id));
    table::MISSING_SHARE.under(custodian).resume(after).values(kv, limit)
}

/// Whether the custodian has neither confirmed its share of generation 0, nor refused it for good.
pub fn is_owed(row: &EpochRow, custodian: &CustodianId) -> bool {
    use {LeafState::*, StoreOutcome::*};
    let is_final = |state| matches!(state, Acked | Refused(Tombstoned | Conflict));
    row.history.generation == 0
        && row.leaves.iter().any(|leaf| leaf.custodian == *custodian && !is_final(leaf.state))
}

/// Returns what a custodian that holds something under the key's id would answer to its share.
pub fn outcome_of(row: &EpochRow, custodian: &CustodianId, held: &Holding) -> StoreOutcome {
    let own = row.leaves.iter().find(|leaf| leaf.custodian == *custodian);
    match own.is_some_and(|own| held.shares.contains(&(0, row.policy, own.commitment))) {
        true => StoreOutcome::AlreadyStored,
        false => StoreOutcome::Conflict,
    }
}
