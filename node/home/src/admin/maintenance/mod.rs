//! Background tasks: expire leases and rows, deliver the outbox, resume other leaders' intents.

pub mod clocks;
mod closures;
pub mod feeds;
pub mod journal;
pub mod proofs;

use crate::context::Context;
use crate::data_keys::create_epoch;
use crate::error::{Result, rejected};
use crate::operations::leader::Parts;
use crate::shard::{Shard, sleep_ms};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate_core::types::{CustodianId, KeyId, SessionId};
use quorate_home::command::{EpochAck, Reply, SetPolicy};
use quorate_home::{Command, read};
use quorate_protocol::peer::{
    AbandonRequest, CustodianReply, CustodianRequest, KEYS_PER_REQUEST_MAX, KeyRef,
};
use std::sync::Arc;

/// Timeout for an `Abandon` request.
const ABANDON_MS_MAX: u64 = 2_000;
/// Pause between two sweeps of the lease table.
const SWEEP_MS: u64 = 250;
/// Pause between two rounds of delivery.
const DELIVER_MS: u64 = 1_000;
/// Longest backoff for a custodian that does not answer.
const DELIVER_MS_MAX: u64 = 15_000;
/// Intents resumed at once.
const INTENTS_MAX: usize = 128;
/// Shares delivered to one custodian in one round.
const DELIVER_MAX: usize = 8_192;
/// Pause between two `Sweep` commands of a leader.
const SWEEP_ROWS_MS: u64 = 60_000;
/// Retry delay for a new leader's first steps.
const TAKE_OVER_MS: u64 = 200;

/// Expires leases, and updates the gauges that alerts depend on.
pub async fn sweep_leases(cx: Arc<Context>) {
    loop {
        cx.leases.sweep();
        if let Err(e) = cx.update_active_policy() {
            tracing::debug!("could not read the policy in force: {e}");
        }
        super::moves::update_gauges(&cx);
        let totals = cx.totals(&mut Vec::new());
        metrics::gauge!("quorate_home_epochs_under_replicated").set(totals.under_replicated as f64);
        metrics::gauge!("quorate_home_outbox").set(totals.outbox as f64);
        metrics::gauge!("quorate_home_backup_age_seconds")
            .set(cx.backup_age_ms().map_or(-1.0, |ms| ms as f64 / 1e3));
        if !cx.pause(SWEEP_MS).await {
            return;
        }
    }
}

/// Runs a shard's background tasks whenever this node leads it.
pub async fn lead(cx: Arc<Parts>, shard: Shard) {
    loop {
        let (leading, restoring) = (shard.leading(), shard.is_restoring());
        let restore_begins_or_ends = async {
            while shard.is_restoring() == restoring {
                sleep_ms(TAKE_OVER_MS).await;
            }
        };
        if leading.here {
            // Statements may have been added or undone under another leader.
            cx.directory.clear();
            cx.chains.retain(|_| false);
        }
        tokio::select! {
            () = cx.stop.cancelled() => return,
            () = shard.changed(leading) => {}
            () = lead_term(&cx, &shard), if leading.here && !restoring => {}
            () = restore_begins_or_ends, if leading.here => {}
        }
        if !shard.leading().here {
            cx.leases.remove_if(|key| cx.shard(&key.chat).number == shard.number);
        }
        if leading.here {
            cx.sessions.clear(shard.number).await;
        }
    }
}

/// Runs until it is cancelled.
async fn lead_term(cx: &Arc<Parts>, shard: &Shard) {
    // The tasks below must not read state from before this term.
    while shard.read_index().await.is_err() {
        sleep_ms(TAKE_OVER_MS).await;
    }
    while let Err(e) = set_policy(cx, shard).await {
        tracing::warn!(shard = shard.number, "could not set the policy, retrying: {e}");
        sleep_ms(TAKE_OVER_MS).await;
    }
    let tidy = async {
        loop {
            sleep_ms(SWEEP_ROWS_MS).await;
            let Some(now) = cx.clock.undisputed() else { continue };
            if let Err(e) = shard.propose_at(now, Command::Sweep).await {
                tracing::debug!("could not delete expired rows: {e}");
            }
        }
    };
    let outboxes = cx.for_each_custodian(|c| outbox(cx, shard, c));
    let proofs = proofs::prove(cx, shard);
    tokio::join!(
        crate::deletion::run(cx, shard),
        Box::pin(crate::data_keys::moves::run(cx, shard)),
        closures::apply(cx, shard),
        tidy,
        outboxes,
        intents(cx, shard),
        proofs,
        clocks::repair_entry_time(cx, shard)
    );
}

async fn set_policy(cx: &Context, shard: &Shard) -> Result<()> {
    let (policy, margins) = (&cx.config.policy, cx.config.margins);
    let current = shard.view(read::current_policy)?;
    if current.is_some_and(|(p, m)| (p.id(), m) == (policy.id(), margins)) {
        return Ok(());
    }
    let command = Command::SetPolicy(SetPolicy { canonical: policy.canonical(), margins });
    // The clock may be unchecked. Time 0 leaves the entry time unchanged.
    match shard.propose_at(0, command).await?.1 {
        Reply::Done if shard.view(read::meta)?.policy != Some(policy.id()) => {
            tracing::warn!("a move has replaced the policy in policy.toml; install the new file");
        }
        Reply::Done => tracing::info!(shard = shard.number, policy = %policy.id(), "policy set"),
        other => return Err(rejected("policy", other)),
    }
    Ok(())
}

/// Completes or abandons the intents that this node is not already working on.
async fn intents(cx: &Arc<Parts>, shard: &Shard) {
    loop {
        let found = shard.view(|kv| read::pending_intents(kv, None, INTENTS_MAX));
        let mut left = found.unwrap_or_default();
        left.retain(|intent| !cx.openings.is_running(&intent.key().key_id));
        join_all(left.iter().map(|p| create_epoch::resume_locked(cx, shard, p.key().chat))).await;
        sleep_ms(DELIVER_MS).await;
    }
}

/// Delivers a custodian's pending shares and abandonments, with backoff.
async fn outbox(cx: &Arc<Parts>, shard: &Shard, custodian: CustodianId) {
    let mut wait = DELIVER_MS;
    loop {
        sleep_ms(wait).await;
        let stores = deliver_shares(cx, shard, &custodian).await;
        let abandons = deliver_abandonments(cx, shard, &custodian).await;
        wait = if stores && abandons { DELIVER_MS } else { (wait * 2).min(DELIVER_MS_MAX) };
    }
}

/// Returns whether the custodian answered.
async fn deliver_shares(cx: &Arc<Parts>, shard: &Shard, custodian: &CustodianId) -> bool {
    let mut answered = true;
    let mut after: Option<(SessionId, KeyId)> = None;
    for _ in 0..DELIVER_MAX / KEYS_PER_REQUEST_MAX {
        let found = shard.view(|kv| read::outbox(kv, custodian, after, KEYS_PER_REQUEST_MAX));
        let items = found.unwrap_or_default();
        let Some(last) = items.last() else { break };
        after = Some((last.session, last.item.key_id));
        let mut sends = FuturesUnordered::new();
        for item in items {
            if cx.openings.is_running(&item.item.key_id) {
                continue;
            }
            let session = shard.view(|kv| read::session(kv, &item.session));
            let Ok(Some(session)) = session else { continue };
            let number = shard.number;
            sends.push(async move {
                let key = KeyRef { chat: item.item.chat, key_id: item.item.key_id };
                (key, cx.stores.send(cx, number, Arc::new(session), item.item).await)
            });
        }
        let mut acks = Vec::new();
        while let Some((key, sent)) = sends.next().await {
            let Some(outcome) = sent else {
                answered = false;
                continue;
            };
            let mut ack = EpochAck::new(key);
            ack.add(custodian.clone(), outcome);
            acks.push(ack);
        }
        let recorded = acks.is_empty() || shard.propose(Command::EpochAcks(acks)).await.is_ok();
        if !recorded || !answered {
            break;
        }
    }
    answered
}

async fn deliver_abandonments(cx: &Arc<Parts>, shard: &Shard, custodian: &CustodianId) -> bool {
    let found = shard.view(|kv| read::abandoned(kv, custodian, KEYS_PER_REQUEST_MAX));
    let keys = found.unwrap_or_default();
    if keys.is_empty() {
        return true;
    }
    let request = CustodianRequest::Abandon(AbandonRequest {
        home: cx.config.home.clone(),
        deployment: cx.config.deployment,
        keys: keys.clone(),
    });
    match cx.custodians.ask(custodian, &request, ABANDON_MS_MAX).await {
        // A permanent refusal also ends delivery: only a shred can remove that share.
        Ok(CustodianReply::Abandon(outcomes)) if outcomes.len() == keys.len() => {
            let acks = keys.iter().map(|k| (custodian.clone(), k.key_id)).collect();
            let _ = shard.propose(Command::AbandonAcks(acks)).await;
            true
        }
        Ok(_) => false,
        Err(e) => {
            tracing::debug!("could not deliver abandonments: {e}");
            false
        }
    }
}
