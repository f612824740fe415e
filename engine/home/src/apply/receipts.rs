//! Stores custodians' receipts and their inclusion proofs.

use crate::apply::context::Context;
use crate::command::{Prove, Reply};
use crate::limits::BATCH_ITEMS_MAX;
use crate::rows::{KvResult, ProofRow, ReceiptKey, table};
use quorate_core::types::table::Key;
use quorate_log::publish::NOTE_BYTES_MAX;
use quorate_protocol::api::journal::RECEIPT_MS_MAX;
use quorate_protocol::peer::Receipt;

/// Hashes of a proof for each receipt. No tree has more levels.
const HASHES_EACH_MAX: usize = 64;

pub(super) fn journal(cx: &mut Context<'_>, receipts: &[Receipt]) -> KvResult<Reply> {
    if receipts.len() > BATCH_ITEMS_MAX {
        return Ok(Reply::invalid("too many receipts in one command"));
    }
    for receipt in receipts {
        // Keyed by entry time, because retention must not depend on a custodian's clock.
        let key = (cx.now, &receipt.custodian, receipt.entry);
        table::RECEIPT.put(cx.kv, key, receipt)?;
        table::UNPROVEN.insert(cx.kv, key)?;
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
    for key in c.receipts.iter().filter_map(|place| ReceiptKey::decode(place)) {
        if !table::UNPROVEN.contains(cx.kv, &key)? {
            continue; // Already proved, or expired.
        }
        let receipt = table::RECEIPT.get(cx.kv, &key)?;
        if let Some(receipt) = receipt.filter(|r| r.custodian == c.custodian) {
            table::UNPROVEN.delete(cx.kv, &key)?;
            proved.push(receipt);
        }
    }
    let Some(first) = proved.iter().map(|r| r.entry).min() else {
        return Ok(Reply::Done);
    };

    let row = ProofRow { note: c.note, size: c.size, hashes: c.hashes, receipts: proved };
    table::PROOF.put(cx.kv, (&c.custodian, c.size, first), &row)?;
    table::PROOF_TIME.insert(cx.kv, (cx.now, &c.custodian, c.size, first))?;
    Ok(Reply::Done)
}

/// Deletes expired proofs.
pub(super) fn sweep(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let Some(before) = cx.meta.sweep_ms.checked_sub(RECEIPT_MS_MAX) else { return Ok(()) };
    for key in table::PROOF_TIME.all().before(before).keys(cx.kv, limit)? {
        let (_, custodian, size, first) = &key;
        table::PROOF.delete(cx.kv, (custodian, size, first))?;
        table::PROOF_TIME.delete(cx.kv, &key)?;
    }
    Ok(())
}
