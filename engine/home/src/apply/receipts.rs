//! Stores custodians' receipts and their inclusion proofs.

use crate::apply::context::Context;
use crate::command::{Prove, Reply};
use crate::limits::{BATCH_ITEMS_MAX, RECEIPT_MS_MAX};
use crate::proofs::ProofRow;
use crate::rows::{self, KvResult, table};
use quorate_log::publish::NOTE_BYTES_MAX;
use quorate_protocol::peer::Receipt;

/// Hashes of a proof for each receipt. No tree has more levels.
const HASHES_EACH_MAX: usize = 64;

pub(super) fn journal(cx: &mut Context<'_>, receipts: &[Receipt]) -> KvResult<Reply> {
    if receipts.len() > BATCH_ITEMS_MAX {
        return Ok(Reply::invalid("too many receipts in one command"));
    }
    for receipt in receipts {
        let name = receipt.custodian.as_str().as_bytes();
        // Keyed by entry time, because retention must not depend on a custodian's clock.
        let (time, entry) = (cx.now.to_be_bytes(), receipt.entry.to_be_bytes());
        let key = rows::key(table::RECEIPT, &[&time, name, &[0], &entry]);
        rows::put(cx.kv, &key, receipt)?;
        cx.kv.put(&rows::key(table::UNPROVEN, &[&key[1..]]), &[])?;
    }
    Ok(Reply::Done)
}

pub(super) fn prove(cx: &mut Context<'_>, c: Prove) -> KvResult<Reply> {
    let receipts = c.receipts.len();
    if receipts > BATCH_ITEMS_MAX || c.hashes.0.len() > receipts * HASHES_EACH_MAX {
        return Ok(Reply::invalid("the proof has too many receipts or hashes"));
    }
    if c.note.len() > NOTE_BYTES_MAX {
        return Ok(Reply::invalid("a checkpoint is too long"));
    }
    let mut proved = Vec::with_capacity(receipts);
    for place in &c.receipts {
        let open = rows::key(table::UNPROVEN, &[place]);
        if cx.kv.get(&open)?.is_none() {
            continue; // Already proved, or expired.
        }
        let receipt: Option<Receipt> = rows::get(cx.kv, &rows::key(table::RECEIPT, &[place]))?;
        if let Some(receipt) = receipt.filter(|r| r.custodian == c.custodian) {
            cx.kv.delete(&open)?;
            proved.push(receipt);
        }
    }
    let Some(first) = proved.iter().map(|r| r.entry).min() else {
        return Ok(Reply::Done);
    };
    let name = c.custodian.as_str().as_bytes();
    let key = rows::key(table::PROOF, &[name, &[0], &c.size.to_be_bytes(), &first.to_be_bytes()]);
    let row = ProofRow { note: c.note, size: c.size, hashes: c.hashes, receipts: proved };
    rows::put(cx.kv, &key, &row)?;
    let time = rows::key(table::PROOF_TIME, &[&cx.now.to_be_bytes(), &key[1..]]);
    cx.kv.put(&time, &[])?;
    Ok(Reply::Done)
}

/// Deletes expired receipts and proofs.
pub(super) fn sweep(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let Some(before) = cx.meta.sweep_ms.checked_sub(RECEIPT_MS_MAX) else { return Ok(()) };
    for table in [table::UNPROVEN, table::RECEIPT] {
        for (key, _) in cx.older_than(table, before, limit)? {
            cx.kv.delete(&key)?;
        }
    }
    for (key, _) in cx.older_than(table::PROOF_TIME, before, limit)? {
        let place = key.get(9..).unwrap_or_default();
        cx.kv.delete(&rows::key(table::PROOF, &[place]))?;
        cx.kv.delete(&key)?;
    }
    Ok(())
}
