//! Asks custodians to destroy the old shares of moved keys, until they attest it.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::shard::{Shard, sleep_ms};
use futures::StreamExt;
use quorate_core::types::CustodianId;
use quorate_home::command::{MoveStep, RetireAnswer};
use quorate_home::moves::state::{self, retire_queue, retire_request};
use quorate_home::{BATCH_ITEMS_MAX, Command};
use quorate_protocol::peer::{KeyRef, ReshareRequest};
use quorate_protocol::reshare::{Generation, MoveRefusal, ReshareReply};
use std::collections::BTreeSet;

/// Pause between two looks for new batches.
const POLL_MS: u64 = 250;
/// Longest pause before a custodian is asked again for shares that it kept.
const REPEAT_MS_MAX: u64 = 600_000;
const RETIRE_MS_MAX: u64 = 15_000;
/// Batches whose answers share one command.
const STEP: usize = 16;
const IN_FLIGHT_MAX: usize = 4;
const REASON_CHARS_MAX: usize = 300;

/// Runs until it is cancelled.
pub async fn run(cx: &Context, shard: &Shard) {
    let lost = async {
        loop {
            sleep_ms(POLL_MS).await;
            if let Err(e) = give_up_lost(cx, shard).await {
                tracing::debug!("could not give up the shares of lost custodians: {e}");
            }
        }
    };
    tokio::join!(lost, cx.for_each_custodian(|id| follow_queue(cx, shard, id)));
}

/// A lost custodian that still answers is asked once, like any other.
async fn give_up_lost(cx: &Context, shard: &Shard) -> Result<()> {
    for id in shard.view(state::retiring)? {
        let is_lost = cx.active_policy().lost.contains(&id) || has_left(cx, &id);
        if is_lost && !cx.custodians.answers(&id) {
            let batches = shard.view(|kv| retire_queue(kv, &id, 0, BATCH_ITEMS_MAX))?;
            record(shard, batches.into_iter().map(|batch| (id.clone(), batch, None)).collect())
                .await?;
        }
    }
    Ok(())
}

fn has_left(cx: &Context, id: &CustodianId) -> bool {
    cx.custodians.descriptor(id).is_err()
        && !cx.active_policy().policy.identities().contains_key(id)
}

/// Keeps a reason for the progress report. The custodian may have chosen the text.
fn note_reason(cx: &Context, shard: &Shard, id: &CustodianId, why: &str) {
    let why = why.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
    cx.move_notes[shard.number as usize].lock().unretired.insert(id.clone(), why);
}

async fn record(shard: &Shard, answers: Vec<RetireAnswer>) -> Result<()> {
    if !answers.is_empty() {
        shard.propose(Command::Move(MoveStep::Retired(answers))).await?;
    }
    Ok(())
}

/// Asks about new batches at once, and about earlier ones with a backoff.
async fn follow_queue(cx: &Context, shard: &Shard, id: CustodianId) {
    let (mut after, mut repeat_at, mut pause_ms, mut failed) = (0, 0, POLL_MS, false);
    let mut circumstances = None;
    loop {
        let (now, answers) = (cx.clock.mono(), cx.custodians.answers(&id));
        let job = shard.view(state::latest).ok().flatten().filter(|job| !job.paused && answers);
        // A thaw, a restart or an operator's command ends the backoff.
        let current = job.as_ref().map(|job| (job.start.id, cx.leases.freezes(&id)));
        if current != circumstances {
            (circumstances, after, repeat_at, pause_ms) = (current, 0, 0, POLL_MS);
            cx.move_notes[shard.number as usize].lock().unretired.remove(&id);
        }
        let batches =
            job.as_ref().and_then(|_| shard.view(|kv| retire_queue(kv, &id, after, STEP)).ok());
        let batches = batches.unwrap_or_default();
        if let Some(&last) = batches.last() {
            let is_lost = job.is_some_and(|job| job.start.lost.contains(&id));
            after = last;
            failed |= !retire_all(cx, shard, &id, batches, is_lost).await;
            continue;
        }
        if now >= repeat_at {
            pause_ms = if failed { REPEAT_MS_MAX.min(2 * pause_ms) } else { POLL_MS };
            (after, repeat_at, failed) = (0, now + pause_ms, false);
        }
        sleep_ms(POLL_MS).await;
    }
}

/// Returns whether the custodian destroyed all that it was asked to.
async fn retire_all(
    cx: &Context,
    shard: &Shard,
    id: &CustodianId,
    batches: Vec<Generation>,
    is_lost: bool,
) -> bool {
    let ask = |batch| async move { (batch, retire(cx, shard, id, batch).await) };
    let mut replies = futures::stream::iter(batches).map(ask).buffer_unordered(IN_FLIGHT_MAX);
    let (mut answers, mut is_complete) = (Vec::new(), true);
    while let Some((batch, reply)) = replies.next().await {
        is_complete &= matches!(reply, Ok((_, true)));
        match reply {
            Ok((answer, complete)) if complete || !is_lost => answers.push(answer),
            Err(e) if !is_lost => {
                tracing::warn!(custodian = %id, "old shares were not destroyed: {e}");
                note_reason(cx, shard, id, &e.to_string());
            }
            _ => answers.push((id.clone(), batch, None)),
        }
    }
    quorate_net::failpoint!("home::move_retired");
    record(shard, answers).await.is_ok() && is_complete
}

/// Returns the answer, and whether the custodian kept only what the home still needs.
async fn retire(
    cx: &Context,
    shard: &Shard,
    id: &CustodianId,
    batch: Generation,
) -> Result<(RetireAnswer, bool)> {
    let request = shard.view(|kv| retire_request(kv, batch))?;
    let request = request.ok_or_else(|| not_done("the batch is finished"))?;
    let (hash, keys, keep) = (request.batch.hash(), request.batch.keys.len(), request.keep.clone());
    let signers = Vec::from_iter(request.confirmations.iter().map(|c| c.custodian.clone()));
    let is_outside_refresh = request.batch.from == request.batch.to && !signers.contains(id);
    let refs = Vec::from_iter(
        request.batch.keys.iter().map(|k| KeyRef { chat: k.chat, key_id: k.key_id }),
    );
    let log_key = cx.custodians.log_key(id).unwrap_or_default();
    match cx.ask_reshare(id, ReshareRequest::Retire(request), RETIRE_MS_MAX).await? {
        ReshareReply::Retired(signed)
            if signed.custodian == *id
                && signed.body.kept.len() <= keys
                && signed.is_valid(&hash, &log_key) =>
        {
            if let Some((_, why)) = signed.body.kept.iter().find(|(key, _)| !keep.contains(*key)) {
                note_reason(cx, shard, id, &why.to_string());
            }
            let kept = signed.body.kept.into_keys().collect();
            let is_complete = keep.is_superset(&kept);
            Ok(((id.clone(), batch, Some(kept)), is_complete))
        }
        // Nobody can verify this batch any more. The move that the signer left in covers its shares.
        ReshareReply::Refused(MoveRefusal::Untrusted(signer))
            if signers.contains(&signer) && has_left(cx, &signer) =>
        {
            Ok(((id.clone(), batch, None), true))
        }
        // A restored home has lost the attestation from the move that replaced this custodian.
        ReshareReply::Refused(_) if is_outside_refresh => {
            match cx.ask_reshare(id, ReshareRequest::Holdings(refs), RETIRE_MS_MAX).await? {
                ReshareReply::Holdings { keys: held, .. }
                    if held.len() == keys && held.iter().all(Option::is_none) =>
                {
                    Ok(((id.clone(), batch, Some(BTreeSet::new())), true))
                }
                _ => Err(not_done(format!(
                    "it was replaced, and a refresh cannot destroy its shares; give them up with `quorate policy migrate FILE --lost {id}`"
                ))),
            }
        }
        ReshareReply::Refused(why) => Err(not_done(why)),
        _ => Err(not_done("invalid attestation")),
    }
}
