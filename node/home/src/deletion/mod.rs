//! A leader's background work after deletions. `quorate_home::deletion` describes the steps.
//!
//! All progress is in the shard's state, so a new leader continues where the last one stopped.

mod admin_keys;
mod erase;
mod hand_over;
mod rekey;

use crate::data_keys::DataKeys;
use crate::error::Result;
use crate::shard::{Shard, sleep_ms};
use quorate_home::command::{BackupStep, DeletionStep};
use quorate_home::deletion::read::{backed_up, has_garbage, has_waited, unreplicated};
use quorate_home::{BATCH_ITEMS_MAX, Command};
use std::sync::Arc;
use tokio::sync::watch;

/// Pause between two looks for work, unless a deletion ends it.
const IDLE_MS: u64 = 1_000;
/// Pause between two looks for timers that are due.
const TIMERS_MS: u64 = 500;
/// First delay before the voters' progress is checked again.
const VOTERS_MS_MIN: u64 = 10;

/// Runs until it is cancelled.
pub async fn run(cx: &Arc<DataKeys>, shard: &Shard) {
    // Another node may have led, and retired keys, since this one leased them.
    cx.leases.remove_if(|key| {
        cx.shard(&key.chat).number == shard.number && shard.epoch_of(key).is_err()
    });
    let erasable = watch::Sender::new(());
    let erasers = cx.for_each_custodian(|c| erase::run(cx, shard, c, erasable.subscribe()));
    let voters = wait_for_voters(cx, shard, &erasable);
    let statements = cx.for_each_custodian(|c| hand_over::run(cx, shard, c));
    tokio::join!(
        rekey::run(cx, shard),
        voters,
        erasers,
        statements,
        drop_garbage(shard),
        end_timers(shard)
    );
}

async fn end_timers(shard: &Shard) {
    loop {
        if let Err(e) = shard.end_timers(0).await {
            tracing::debug!("could not end timers: {e}");
        }
        sleep_ms(TIMERS_MS).await;
    }
}

async fn drop_garbage(shard: &Shard) {
    loop {
        let step = Command::Deletion(DeletionStep::DropGarbage);
        if !shard.view(has_garbage).unwrap_or(false) || shard.propose(step).await.is_err() {
            sleep_ms(IDLE_MS).await;
        }
    }
}

/// Lets retired keys be destroyed once a recovery from any single voter would not need them.
async fn wait_for_voters(cx: &DataKeys, shard: &Shard, erasable: &watch::Sender<()>) {
    let (mut news, mut pause_ms) = (cx.deleters.subscribe(), VOTERS_MS_MIN);
    loop {
        match mark_replicated(cx, shard).await {
            Ok(true) => {
                erasable.send_replace(());
                continue;
            }
            Ok(false) => {}
            Err(e) => tracing::debug!("could not mark retired keys as replicated: {e}"),
        }
        pause_ms = tokio::select! {
            _ = news.changed() => VOTERS_MS_MIN,
            () = sleep_ms(pause_ms) => IDLE_MS.min(2 * pause_ms),
        };
    }
}

/// Returns whether any key became erasable.
async fn mark_replicated(cx: &DataKeys, shard: &Shard) -> Result<bool> {
    if !shard.view(|kv| backed_up(kv, 1))?.is_empty() {
        return shard.propose(Command::Backup(BackupStep::EndWaits)).await.map(|_| true);
    }
    let waiting = shard.view(|kv| unreplicated(kv, BATCH_ITEMS_MAX))?;
    let Some(&(retired_at, since_ms, _)) = waiting.first() else { return Ok(false) };
    waiting.iter().for_each(|(_, _, id)| cx.leases.remove_retired(&id.key_id));
    let index = stored_by_all(cx, shard);
    if retired_at > index && !shard.view(|kv| has_waited(kv, since_ms))? {
        return Ok(false);
    }
    // Keys that were retired after the read above may still be leased.
    let index = index.min(waiting[waiting.len() - 1].0);
    quorate_net::failpoint!("home::switch_replicated");
    shard.propose(Command::Deletion(DeletionStep::Replicated { index })).await.map(|_| true)
}

/// Returns a log index that every voter has on disk.
fn stored_by_all(cx: &DataKeys, shard: &Shard) -> u64 {
    // Lags count from the end of the log, which is at least this index.
    let applied = shard.applied();
    let lags = shard.lags();
    let lag_of = |voter| lags.iter().find(|(node, _)| *node == voter).and_then(|(_, lag)| *lag);
    let others = shard.members().voters.into_iter().filter(|voter| *voter != cx.config.node);
    applied.saturating_sub(others.map(|voter| lag_of(voter).unwrap_or(u64::MAX)).max().unwrap_or(0))
}
