//! A leader's background work after deletions. `quorate_home::deletion` describes the steps.
//!
//! All progress is in the shard's state, so a new leader continues where the last one stopped.

mod admin_keys;
mod erase;
mod hand_over;
pub(crate) mod holds;
mod planted;
mod rekey;
mod reports;

pub(crate) use erase::renew_attestations;
pub(crate) use hand_over::{
    HAND_OVER_MS_MAX, await_cancellation, await_hand_over, offer_cancellations,
};
pub(crate) use reports::{attest_chat, confirm_deletions};

use crate::context::{Context, LedShard};
use crate::data_keys::DataKeys;
use crate::queue::Recipient;
use crate::shard::Shard;
use quorate_home::command::{BackupStep, DeletionStep};
use quorate_home::deletion::read::{backed_up, has_garbage, has_waited, unreplicated};
use quorate_home::deletion::timers::any_due;
use quorate_home::rows::table;
use quorate_home::{BATCH_ITEMS_MAX, Command, read};
use quorate_net::workers::{Next, WorkResult, Workers};
use std::sync::Arc;

/// Shortest pause between two commands that end timers.
const TIMERS_MS: u64 = 500;
/// Longest pause between two steps of bulk work.
const PAUSE_MS_MAX: u64 = 500;
/// Shortest and longest pause before the voters' progress is checked again.
const VOTERS_MS: (u64, u64) = (10, 1_000);

pub fn start(led @ (cx, shard): &LedShard, data_keys: &Arc<DataKeys>, workers: &Workers) {
    // Another node may have led, and retired keys, since this one leased them.
    cx.leases.remove_if(|key| {
        cx.shard(&key.chat).number == shard.number && shard.epoch_of(key).is_err()
    });
    let news = [cx.custodian_news.wakeup(0)];
    let signals = shard.group.signals();
    let moves = signals.tables(&[table::MOVE.id], TIMERS_MS);
    workers.add("follow-holds").woken_by(news).woken_by(moves).spawn_fn(led, holds::follow);
    let timers = signals.tables(&[table::TIMER.id], TIMERS_MS);
    workers.add("end-timers").woken_by(timers).spawn_fn(led, end_timers);
    let garbage =
        signals.tables(&[table::GARBAGE.id, table::ENDING.id, table::UNSUBSCRIBING.id], 0);
    workers.add("drop-garbage").woken_by(garbage).spawn_fn(led, drop_garbage);
    let retired = signals.tables(&[table::UNREPLICATED.id, table::AWAITS_BACKUP.id], 0);
    let backups = signals.tables(&[table::META.id], VOTERS_MS.1);
    let worker = workers.add("release-retired-keys").woken_by(retired).woken_by(backups);
    worker.spawn_fn(led, mark_replicated);
    rekey::start(data_keys, shard, workers);
}

pub fn start_queues(to: &Recipient, workers: &Workers) {
    erase::start(to, workers);
    hand_over::start(to, workers);
}

/// Returns the time for a `Sweep`, if one may run.
///
/// A replaced cluster must not end a pending deletion, which admins can cancel only at the other.
pub fn sweep_time(cx: &Context) -> Option<u64> {
    cx.clock.undisputed().filter(|_| cx.replaced().is_none())
}

/// Like [`sweep_time`], but first lets a new leader learn which chats are under a legal hold.
pub async fn sweep_time_after_holds(cx: &Context, shard: &Shard) -> Option<u64> {
    // Until the time is known, custodians may be out of reach, and the wait would be in vain.
    sweep_time(cx)?;
    shard.await_holds().await;
    sweep_time(cx)
}

async fn end_timers((cx, shard): LedShard) -> WorkResult {
    // Waiting even if nothing is due keeps later timers on time.
    if let Some(now) = sweep_time_after_holds(&cx, &shard).await
        && shard.view(|kv| any_due(kv, None, now))?
    {
        let began_ms = cx.clock.mono();
        shard.propose_at(now, Command::Sweep).await?;
        return Ok(pause_after(&cx, began_ms));
    }
    let next = shard.view(|kv| read::earliest_ms(kv, table::TIMER))?;
    let wait = |at: u64| Next::within_ms(TIMERS_MS.max(at.saturating_sub(cx.clock.wall())));
    Ok(next.map_or(Next::Idle, wait))
}

async fn drop_garbage((cx, shard): LedShard) -> WorkResult {
    if !shard.view(has_garbage)? {
        return Ok(Next::Idle);
    }
    let began_ms = cx.clock.mono();
    shard.propose(Command::Deletion(DeletionStep::DropGarbage)).await?;
    Ok(pause_after(&cx, began_ms))
}

/// Pauses for as long as a step of bulk work took, so that clients get half of the shard's time.
fn pause_after(cx: &Context, began_ms: u64) -> Next {
    Next::after_ms(cx.clock.mono().saturating_sub(began_ms).min(PAUSE_MS_MAX))
}

/// Lets retired keys be destroyed once a recovery from any single voter would not need them.
async fn mark_replicated((cx, shard): LedShard) -> WorkResult {
    if !shard.view(|kv| backed_up(kv, 1))?.is_empty() {
        shard.propose(Command::Backup(BackupStep::EndWaits)).await?;
        return Ok(Next::Again);
    }
    let waiting = shard.view(|kv| unreplicated(kv, BATCH_ITEMS_MAX))?;
    let Some(&(retired_at, since_ms, _)) = waiting.first() else { return Ok(Next::Idle) };
    waiting.iter().for_each(|(_, _, id)| cx.leases.remove_retired(&id.key_id));
    let index = stored_by_all(&cx, &shard);
    if retired_at > index && !shard.view(|kv| has_waited(kv, since_ms))? {
        // Nothing signals the voters' progress. Waiting as long again doubles the pause.
        let waited_ms = cx.clock.wall().saturating_sub(since_ms);
        return Ok(Next::within_ms(waited_ms.clamp(VOTERS_MS.0, VOTERS_MS.1)));
    }
    // Keys that were retired after the read above may still be leased.
    let index = index.min(waiting[waiting.len() - 1].0);
    quorate_net::failpoint!("home::switch_replicated");
    shard.propose(Command::Deletion(DeletionStep::Replicated { index })).await?;
    Ok(Next::Again)
}

/// Returns a log index that every voter has on disk.
fn stored_by_all(cx: &Context, shard: &Shard) -> u64 {
    // Lags count from the end of the log, which is at least this index.
    let applied = shard.group.applied();
    let lags = shard.group.lags();
    let lag_of = |voter| lags.iter().find(|(node, _)| *node == voter).and_then(|(_, lag)| *lag);
    let others = shard.group.members().voters.into_iter().filter(|voter| *voter != cx.config.node);
    applied.saturating_sub(others.map(|voter| lag_of(voter).unwrap_or(u64::MAX)).max().unwrap_or(0))
}
