//! Reads the proofs that receipts' entries are in the custodians' logs.
//!
//! A proof is a cosigned checkpoint plus the hashes from the entries to its root, so it can be
//! verified offline. A receipt stays in [`table::UNPROVEN`] until it has one.

use crate::rows::{KvResult, ProofRow, ReceiptKey, place, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::table::Key;
use quorate_core::types::{CustodianId, WallMs};
use quorate_protocol::peer::Receipt;

/// Proofs searched for one receipt.
const PROOFS_READ_MAX: usize = 1024;
/// Receipts searched for those of one custodian, in steps of the same size as a page.
const SEARCH_STEPS_MAX: usize = 64;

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
    let keys = table::UNPROVEN.all().keys(kv, limit)?;
    keys.iter().filter_map(|key| load(kv, key).transpose()).collect()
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
    let mut rest = table::UNPROVEN.all().resume(after.as_deref().and_then(ReceiptKey::decode));
    let mut found = Vec::new();
    for _ in 0..SEARCH_STEPS_MAX {
        let keys = rest.next_page(kv, limit)?;
        for (key, _) in &keys {
            *after = Some(place(key));
            if key.1 == *custodian {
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

fn load(kv: &dyn KvRead, key: &ReceiptKey) -> KvResult<Option<UnprovenReceipt>> {
    let receipt = table::RECEIPT.get(kv, key)?;
    Ok(receipt.map(|receipt| UnprovenReceipt { place: place(key), since_ms: key.0, receipt }))
}

/// Returns the stored proof with a custodian's largest checkpoint.
pub fn newest(kv: &dyn KvRead, custodian: &CustodianId) -> KvResult<Option<ProofRow>> {
    Ok(table::PROOF.under(custodian).reverse().values(kv, 1)?.pop())
}

/// Returns the receipt and proof for `entry` of a custodian's log.
pub fn proof(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    entry: u64,
) -> KvResult<Option<(Receipt, ProofRow)>> {
    // Only larger trees contain the entry. Proofs follow within a minute, so it is among the first.
    let larger = table::PROOF.under(custodian).from((custodian, entry.saturating_add(1)));
    for (_, value) in larger.raw(kv, PROOFS_READ_MAX)? {
        let row = table::PROOF.decode_row(value)?;
        let receipt = row.receipts.iter().find(|r| r.entry == entry).cloned();
        if let Some(receipt) = receipt {
            return Ok(Some((receipt, row)));
        }
    }
    Ok(None)
}
