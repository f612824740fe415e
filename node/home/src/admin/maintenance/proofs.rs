//! Fetches and stores proofs that the entries named in receipts are in the custodians' logs.
//!
//! A proof needs a checkpoint that more than half of the other custodians cosigned. Reads do not wait
//! for it. Overdue proofs appear in the status and metrics, and audits check all receipts anyway.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::shard::{Shard, sleep_ms};
use futures::future::join_all;
use quorate_core::types::CustodianId;
use quorate_home::Command;
use quorate_home::command::Prove;
use quorate_home::proofs::{self, UnprovenReceipt};
use quorate_log::publish::{Checkpoint, Note, VerifierKey, log_vkey, witness_vkey};
use quorate_protocol::api::LogStatus;
use quorate_protocol::peer::{
    CustodianReply, CustodianRequest, KEYS_PER_REQUEST_MAX, LogProof, ProveRequest, Receipt,
};
use quorate_review::{ReceiptLine, ReceiptProof};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A custodian must prove a receipt within this time.
pub const PROOF_MS_MAX: u64 = 60_000;
/// Pause between rounds, so that receipts share checkpoints and paths.
const PAUSE_MS: u64 = 10_000;
/// Timeout for one answer.
const ANSWER_MS: u64 = 3_000;
/// Receipts handled in one round.
const ROUND_MAX: usize = 16_384;

/// Runs until it is cancelled.
pub async fn prove(cx: &Arc<Context>, shard: &Shard) {
    loop {
        sleep_ms(PAUSE_MS).await;
        // A busy shard collects more receipts during the pause than one round takes.
        let report = |e: &_| tracing::debug!("could not prove receipts: {e}");
        while let Ok(true) = round(cx, shard).await.inspect_err(report) {}
    }
}

/// Returns whether the round was full and proved its oldest receipt.
async fn round(cx: &Arc<Context>, shard: &Shard) -> Result<bool> {
    let open = shard.view(|kv| proofs::unproven(kv, ROUND_MAX))?;
    let (full, oldest) = (open.len() == ROUND_MAX, open.first().map(|one| one.place.clone()));
    let mut by: BTreeMap<CustodianId, Vec<UnprovenReceipt>> = BTreeMap::new();
    for one in open {
        by.entry(one.receipt.custodian.clone()).or_default().push(one);
    }
    let each = by.iter().map(|(custodian, open)| async move {
        if let Err(why) = prove_some(cx, shard, custodian, open).await {
            tracing::debug!(%custodian, "could not prove receipts: {why}");
        }
    });
    join_all(each).await;
    let left = shard.view(|kv| proofs::unproven(kv, 1))?;
    let since = left.first().map(|one| one.since_ms);
    let age_ms = since.map_or(0, |at| cx.clock.wall().saturating_sub(at));
    let labels = [("shard", shard.number.to_string())];
    metrics::gauge!("quorate_home_receipts_unproven_seconds", &labels).set(age_ms as f64 / 1e3);
    Ok(full && left.first().map(|one| &one.place) != oldest.as_ref())
}

async fn prove_some(
    cx: &Arc<Context>,
    shard: &Shard,
    custodian: &CustodianId,
    open: &[UnprovenReceipt],
) -> Result<()> {
    for some in open.chunks(KEYS_PER_REQUEST_MAX) {
        let request = CustodianRequest::Prove(ProveRequest {
            home: cx.config.home.clone(),
            deployment: cx.config.deployment,
            entries: some.iter().map(|one| one.receipt.entry).collect(),
        });
        let proof =
            match cx.custodians.ask(custodian, &request, ANSWER_MS).await.map_err(not_done)? {
                CustodianReply::Proven(Some(proof)) => proof,
                CustodianReply::Proven(None) => {
                    return Err(not_done("its log has no cosignatures"));
                }
                _ => return Err(not_done("unexpected reply")),
            };
        let checkpoint = verify_checkpoint(cx, custodian, &proof.note)?;
        let (size, root) = (checkpoint.size, &checkpoint.root);
        let mut receipts = Vec::with_capacity(some.len());
        for one in some.iter().filter(|one| one.receipt.entry < size) {
            let (entry, leaf) = (one.receipt.entry, &one.receipt.leaf);
            match proof.hashes.prove((entry, leaf), (size, root)) {
                Ok(()) => receipts.push(one.place.clone().into()),
                Err(e) => {
                    metrics::counter!("quorate_home_receipts_contradicted_total").increment(1);
                    tracing::error!(%custodian, entry, "the custodian signed a receipt for an entry that is not in its log: {e}; keep the journal and notify the auditors");
                }
            }
        }
        if receipts.is_empty() {
            continue;
        }
        let LogProof { note, hashes, .. } = proof;
        let prove = Prove { custodian: custodian.clone(), note, size, hashes, receipts };
        shard.propose(Command::Prove(prove)).await?;
    }
    Ok(())
}

/// The key that signs a custodian's log, and those of its witnesses.
fn keys(cx: &Context, custodian: &CustodianId) -> (Option<VerifierKey>, Vec<VerifierKey>) {
    let deployment = &cx.config.deployment;
    let (mut log, mut witnesses) = (None, Vec::new());
    for (id, d) in cx.transport.custodians() {
        if id == *custodian {
            log = d.log_key.map(|key| log_vkey(deployment, &id, key.0));
        } else if let Some(key) = d.witness_key {
            witnesses.push(witness_vkey(deployment, &id, key.0));
        }
    }
    (log, witnesses)
}

/// Describes the custodian's largest checkpoint in any shard's proofs.
pub fn log_status(cx: &Context, custodian: &CustodianId) -> Option<LogStatus> {
    let newest = |shard: &Shard| shard.view(|kv| proofs::newest(kv, custodian)).ok()?;
    let newest = cx.shards.iter().filter_map(newest);
    let row = newest.max_by_key(|row| row.size)?;
    let note = Note::parse(row.note.as_bytes()).ok()?;
    let checkpoint = Checkpoint::parse(note.text()).ok()?;
    let cosigned = note.verify(&keys(cx, custodian).1).ok()?;
    Some(LogStatus {
        size: checkpoint.size,
        root: hex::encode(checkpoint.root),
        cosigned_ms: cosigned.iter().filter_map(|s| s.time_s).max()? * 1_000,
    })
}

/// Checks that the custodian signed a checkpoint and more than half of the others cosigned it.
fn verify_checkpoint(cx: &Context, custodian: &CustodianId, note: &str) -> Result<Checkpoint> {
    let (log, witnesses) = keys(cx, custodian);
    let log = log.ok_or_else(|| not_done("its descriptor has no log key"))?;
    let note = Note::parse(note.as_bytes()).map_err(not_done)?;
    let checkpoint = Checkpoint::parse(note.text()).map_err(not_done)?;
    let signed = note.verify(std::slice::from_ref(&log)).map_err(not_done)?;
    if signed.is_empty() || checkpoint.origin != log.name().as_str() {
        return Err(not_done("the checkpoint lacks the custodian's signature"));
    }
    let (have, others) = (note.verify(&witnesses).map_err(not_done)?.len(), witnesses.len());
    if others > 0 && have <= others / 2 {
        return Err(not_done(format!("only {have} of {others} custodians have cosigned its log")));
    }
    Ok(checkpoint)
}

/// Returns the stored proof for a receipt, as a C2SP tlog-proof.
pub fn tlog_proof(cx: &Context, custodian: &CustodianId, entry: u64) -> Result<Option<String>> {
    for shard in &cx.shards {
        let Some((receipt, row)) = shard.view(|kv| proofs::proof(kv, custodian, entry))? else {
            continue;
        };
        let damaged = |e: &dyn std::fmt::Display| not_done(format!("damaged stored proof: {e}"));
        let note = Note::parse(row.note.as_bytes()).map_err(|e| damaged(&e))?;
        let line = ReceiptLine::from(&receipt);
        let proof = ReceiptProof::make(line, &row.hashes, (note, row.size));
        return Ok(Some(proof.map_err(|e| damaged(&e))?.to_string()));
    }
    Ok(None)
}

/// Returns a status warning for each shard with an overdue proof.
pub fn warnings(cx: &Context) -> Vec<String> {
    let now = cx.clock.wall();
    let late = |shard: &Shard| {
        let oldest = shard.view(|kv| proofs::unproven(kv, 1)).ok()?;
        let oldest = oldest.into_iter().next()?;
        let age_ms = now.saturating_sub(oldest.since_ms);
        let Receipt { custodian, entry, .. } = oldest.receipt;
        let (age_s, shard) = (age_ms / 1000, shard.number);
        (age_ms > PROOF_MS_MAX + PAUSE_MS).then(|| {
            format!("{custodian} has not proved for {age_s} s that its log has entry {entry}, which it promised in a receipt (shard {shard})")
        })
    };
    cx.shards.iter().filter_map(late).collect()
}
