//! Reads the proofs that receipts' entries are in the custodians' logs.
//!
//! A proof is a cosigned checkpoint plus the hashes from the entries to its root, so it can be
//! verified offline. A receipt stays in [`table::UNPROVEN`] until it has one.

use crate::rows::{self, KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::publish::PathHashes;
use quorate_protocol::peer::Receipt;
use serde::{Deserialize, Serialize};

/// Proofs searched for one receipt.
const PROOFS_READ_MAX: usize = 1024;
/// Receipts searched for those of one custodian, in steps of the same size as a page.
const SEARCH_STEPS_MAX: usize = 64;

/// Receipts with their inclusion proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProofRow {
    /// The checkpoint.
    pub note: String,
    pub size: u64,
    /// Hashes that prove the receipts' entries against the checkpoint's root.
    pub hashes: PathHashes,
    pub receipts: Vec<Receipt>,
}

/// A receipt without a proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnprovenReceipt {
    /// The receipt's key in the journal.
    pub place: Vec<u8>,
    /// When it was journalled.
    pub since_ms: WallMs,
    pub receipt: Receipt,
}

/// Receipts without a proof, the oldest first.
pub fn unproven(kv: &dyn KvRead, limit: usize) -> KvResult<Vec<UnprovenReceipt>> {
    let found = rows::scan(kv, &[table::UNPROVEN], None, limit, |key, _| load(kv, key))?;
    Ok(found.into_iter().flatten().collect())
}

/// Returns one custodian's next receipts without a proof, and advances `after`.
///
/// Also returns whether more may follow. The search is limited, so they may follow an empty page.
pub fn unproven_of(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    after: &mut Option<Vec<u8>>,
    limit: usize,
) -> KvResult<(Vec<UnprovenReceipt>, bool)> {
    let (name, mut found) = ([custodian.as_str().as_bytes(), &[0]].concat(), Vec::new());
    for _ in 0..SEARCH_STEPS_MAX {
        let keys =
            rows::scan(kv, &[table::UNPROVEN], after.as_deref(), limit, |key, _| Ok(key.to_vec()))?;
        for key in &keys {
            *after = Some(key[1..].to_vec());
            if key.get(9..).is_some_and(|rest| rest.starts_with(&name)) {
                found.extend(load(kv, key)?);
            }
            if found.len() == limit {
                return Ok((found, true));
            }
        }
        if keys.len() < limit {
            return Ok((found, false));
        }
    }
    Ok((found, true))
}

fn load(kv: &dyn KvRead, key: &[u8]) -> KvResult<Option<UnprovenReceipt>> {
    let (place, since_ms) = (key[1..].to_vec(), u64::from_be_bytes(rows::field(key, 1)?));
    let receipt = rows::get(kv, &rows::key(table::RECEIPT, &[&place]))?;
    Ok(receipt.map(|receipt| UnprovenReceipt { place, since_ms, receipt }))
}

/// Returns the stored proof with a custodian's largest checkpoint.
pub fn newest(kv: &dyn KvRead, custodian: &CustodianId) -> KvResult<Option<ProofRow>> {
    let all = rows::key(table::PROOF, &[custodian.as_str().as_bytes(), &[0]]);
    let last = kv.scan(&all, &rows::prefix_end(&all), 1, true)?;
    last.first().map(|(key, value)| rows::decode(key, value)).transpose()
}

/// Returns the receipt and proof for `entry` of a custodian's log.
pub fn proof(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    entry: u64,
) -> KvResult<Option<(Receipt, ProofRow)>> {
    let name = custodian.as_str().as_bytes();
    let all = rows::key(table::PROOF, &[name, &[0]]);
    // Only larger trees contain the entry. Proofs follow within a minute, so it is among the first.
    let from = rows::key(table::PROOF, &[name, &[0], &entry.saturating_add(1).to_be_bytes()]);
    for (key, value) in kv.scan(&from, &rows::prefix_end(&all), PROOFS_READ_MAX, false)? {
        let row: ProofRow = rows::decode(&key, &value)?;
        let receipt = row.receipts.iter().find(|r| r.entry == entry).cloned();
        if let Some(receipt) = receipt {
            return Ok(Some((receipt, row)));
        }
    }
    Ok(None)
}
