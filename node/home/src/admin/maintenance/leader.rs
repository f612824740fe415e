//! Starts a shard's workers when this node begins to lead it, and stops them when that ends.

use super::{PerCustodian, clocks, closures, outbox, proofs, statements};
use crate::context::{Context, LedShard};
use crate::data_keys::{DataKeys, create_epoch, moves};
use crate::deletion;
use crate::error::{Result, rejected};
use crate::operations::leader::Parts;
use crate::operations::register;
use crate::queue::Recipient;
use crate::shard::{Leading, Shard};
use futures::future::join_all;
use quorate_home::command::{Reply, SetPolicy};
use quorate_home::rows::QuotaSetting;
use quorate_home::rows::table;
use quorate_home::{Command, read};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::Arc;
use std::time::Duration;

/// Usually the request that opens an epoch also delivers its shares within this time.
const OPENING_MS: u64 = 1_000;
/// Intents resumed at once.
const INTENTS_MAX: usize = 128;
const SWEEP_ROWS_EVERY: Duration = Duration::from_secs(60);
/// The pause while expired idempotency keys, or chunk rows of deleted objects, are left.
const SWEEP_BACKLOG_EVERY: Duration = Duration::from_millis(500);
const TAKE_OVER_BACKOFF_MAX: Duration = Duration::from_millis(200);
/// Delay before the begin or end of a restore is noticed.
const RESTORE_MS: u64 = 200;

/// Follows the leadership. It never waits for other nodes, so it notices each change at once.
struct Leadership {
    parts: Parts,
    shard: Shard,
    workers: Workers,
    /// The leadership, and whether the shard is being restored.
    seen: (Leading, bool),
    term: Option<Workers>,
}

pub fn start(parts: &Parts, shard: &Shard, workers: &Workers) {
    let signals = shard.group.signals();
    let worker = workers.add("follow-leadership").woken_by([signals.leadership.wakeup(0)]);
    worker.woken_by(signals.tables(&[table::META.id], RESTORE_MS)).spawn(Leadership {
        parts: parts.clone(),
        shard: shard.clone(),
        workers: workers.clone(),
        seen: Default::default(),
        term: None,
    });
}

impl Worker for Leadership {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Self { parts: Parts { cx, access, data_keys, .. }, shard, .. } = &*self;
        let now @ (leading, is_restoring) = (shard.group.leading(), shard.is_restoring());
        if now == self.seen {
            return Ok(Next::Idle);
        }
        if let Some(term) = &self.term {
            term.stop().await;
        }
        shard.set_knows_holds(false);
        if !leading.here {
            cx.leases.remove_if(|key| cx.shard(&key.chat).number == shard.number);
        }
        if self.seen.0.here {
            data_keys.sessions.clear(shard.number).await;
        }
        if leading.here {
            // Statements may have been added under another leader.
            access.directory.clear();
            data_keys.chains.retain(|_| false);
        }
        self.term = (leading.here && !is_restoring && !cx.config.is_drill).then(|| {
            let term = self.workers.scope("");
            let state = ((data_keys.clone(), shard.clone()), term.clone());
            term.add("take-over").backoff_max(TAKE_OVER_BACKOFF_MAX).spawn_fn(&state, take_over);
            term
        });
        self.seen = now;
        Ok(Next::Idle)
    }
}

/// Starts the workers of a term.
async fn take_over((with_keys, workers): (LedShard<DataKeys>, Workers)) -> WorkResult {
    let led = (with_keys.0.cx.clone(), with_keys.1.clone());
    let (cx, shard) = &led;
    // The workers must not read state from before this term.
    shard.read_index().await?;
    // A recovered node leads before it has applied the command that closes the shard.
    if shard.is_restoring() {
        return Ok(Next::within_ms(RESTORE_MS));
    }
    set_quota(cx, shard).await?;
    set_first_policy(cx, shard).await?;
    let new_intents = shard.group.signals().tables(&[table::INTENT.id], OPENING_MS);
    workers.add("resume-intents").woken_by(new_intents).spawn_fn(&with_keys, resume_intents);
    workers.add("sweep-rows").start_after(SWEEP_ROWS_EVERY).spawn_fn(&led, sweep_rows);
    if shard.number == 0 {
        workers.add("add-checkpoint").spawn_fn(&led, super::register::add_checkpoint);
    }
    clocks::start_repair(&led, &workers);
    closures::start(&led, &workers);
    statements::start(&with_keys, &workers);
    deletion::start(&led, &with_keys.0, &workers);
    moves::start(&led, &with_keys.0, &workers);
    let (worker, cx) = (workers.add("start-queues"), cx.clone());
    let worker = worker.woken_by([cx.custodian_news.wakeup(0)]);
    worker.spawn(PerCustodian::new(&cx, &workers, move |custodian, workers| {
        let (cx, shard) = led.clone();
        start_queues(&Recipient { cx, shard, custodian }, &with_keys.0, workers);
    }));
    Ok(Next::Done)
}

fn start_queues(to: &Recipient, data_keys: &Arc<DataKeys>, workers: &Workers) {
    let shares = outbox::Shares(data_keys.clone());
    to.deliver(workers, "deliver-shares", (&[table::OUTBOX.id], OPENING_MS), shares);
    to.deliver(workers, "abandon-keys", (&[table::ABANDONED.id], 0), outbox::Abandonments);
    to.deliver(
        workers,
        "deliver-statements",
        (&[table::UNDELIVERED.id], 0),
        statements::Undelivered,
    );
    let all_chats = statements::ChatsAfterRollback::default();
    to.deliver(workers, "compare-after-rollback", (&[], 0), all_chats);
    // Only the tick starts these two: receipts should share proofs, and disclosures send the register.
    to.deliver(workers, "prove-receipts", (&[], 0), proofs::UnprovenReceipts);
    if to.shard.number == 0 {
        to.deliver(workers, "send-register", (&[], 0), register::MissingEntries::default());
    }
    deletion::start_queues(to, workers);
    moves::start_queue(to, data_keys, workers);
}

/// Gives the shard the quota of this node's configuration.
async fn set_quota(cx: &Context, shard: &Shard) -> Result<()> {
    let limits = &cx.config.limits;
    let own = QuotaSetting {
        bytes: limits.account_quota_bytes,
        unlimited: limits.unlimited_accounts.clone(),
    };
    if shard.view(|kv| table::QUOTA_SETTING.get(kv, ()))?.unwrap_or_default() == own {
        return Ok(());
    }
    // The clock may be unchecked. Time 0 leaves the entry time unchanged.
    match shard.propose_at(0, Command::SetQuota(own)).await?.1 {
        Reply::Done => {
            tracing::info!(shard = shard.number, bytes = limits.account_quota_bytes, "quota set")
        }
        other => return Err(rejected("quota", other)),
    }
    Ok(())
}

/// Gives a new shard the charter's policy.
async fn set_first_policy(cx: &Context, shard: &Shard) -> Result<()> {
    if shard.view(read::meta)?.policy.is_some() {
        return Ok(());
    }
    let charter = cx.config.charter.policies();
    let (policy, margins) = (&charter.target.policy, charter.target.margins);
    let command = Command::SetPolicy(SetPolicy { canonical: policy.canonical(), margins });
    // The clock may be unchecked. Time 0 leaves the entry time unchanged.
    match shard.propose_at(0, command).await?.1 {
        Reply::Done => tracing::info!(shard = shard.number, policy = %policy.id(), "policy set"),
        other => return Err(rejected("policy", other)),
    }
    Ok(())
}

/// Completes or abandons the intents that this node is not already working on.
async fn resume_intents((data_keys, shard): LedShard<DataKeys>) -> WorkResult {
    let found = shard.view(|kv| read::pending_intents(kv, None, INTENTS_MAX))?;
    let left = found.iter().filter(|intent| !data_keys.openings.is_running(&intent.key().key_id));
    let resumed =
        left.map(|intent| create_epoch::resume_locked(&data_keys, &shard, intent.key().chat));
    join_all(resumed).await.into_iter().collect::<Result<()>>()?;
    Ok(Next::poll_if(!found.is_empty(), OPENING_MS))
}

/// Deletes expired rows.
async fn sweep_rows((cx, shard): LedShard) -> WorkResult {
    let mut has_keys = false;
    if let Some(now) = deletion::sweep_time_after_holds(&cx, &shard).await {
        shard.propose_at(now, Command::Sweep).await?;
        has_keys = shard.view(|kv| read::has_expired_results(kv, now))?;
    }
    let has_chunks = shard.view(|kv| read::earliest_ms(kv, table::UPLOAD_TIME))? == Some(0);
    Ok(Next::After(if has_keys || has_chunks { SWEEP_BACKLOG_EVERY } else { SWEEP_ROWS_EVERY }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{until, wall};
    use crate::tests::world::World;
    use quorate_home::rows::KeyList;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_next_sweep_comes_soon_only_while_expired_idempotency_keys_are_left() {
        let w = World::new().await;
        let cx = &w.home().parts.cx;
        until("the time is known", 30_000, || deletion::sweep_time(cx).is_some()).await;
        // The expired rows need two sweeps. The last row has not expired.
        let young_ms = wall();
        for key in (0..1_000u64).map(|index| (1u64, index)).chain([(young_ms, 1_000)]) {
            let mut held = w.groups[0].kv.lock().unwrap();
            table::IDEMPOTENCY_TIME.put(&mut held.0, key, &KeyList::default()).unwrap();
        }
        let shard = &cx.shards[0];
        for pause in [SWEEP_BACKLOG_EVERY, SWEEP_ROWS_EVERY] {
            assert_eq!(sweep_rows((cx.clone(), shard.clone())).await.unwrap(), Next::After(pause));
        }
        let oldest_ms = shard.view(|kv| read::earliest_ms(kv, table::IDEMPOTENCY_TIME));
        assert_eq!(oldest_ms.unwrap(), Some(young_ms));
    }
}
