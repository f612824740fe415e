//! A leader's background work during a move. `quorate_home::moves` describes the steps.

mod batch;
mod retire;

use crate::context::Context;
use crate::data_keys::DataKeys;
use crate::error::Result;
use crate::shard::{Shard, sleep_ms};
use batch::{Candidate, Mover};
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_core::types::{KeyId, Mono};
use quorate_home::command::MoveStep;
use quorate_home::moves::state::{self, MoveRow};
use quorate_home::{BATCH_ITEMS_MAX, Command, read};
use quorate_protocol::api::moves::MoveState;
use quorate_protocol::peer::KEYS_PER_REQUEST_MAX;
use std::collections::HashSet;

/// Pause between two looks at the state of the move.
const POLL_MS: u64 = 250;
/// Batches in flight. More than one hide the round trips to the custodians.
const BATCHES_MAX: usize = 8;
/// Longest pause after failures. Each attempt may be an entry in the custodians' logs.
const BACKOFF_MS_MAX: u64 = 16_000;
/// Pause after reading rows of which none has to move.
const SCAN_PAUSE_MS: u64 = 2;

/// Runs until it is cancelled.
pub async fn run(cx: &DataKeys, shard: &Shard) {
    tokio::join!(follow_commands(cx, shard), retire::run(cx, shard), record_first_reads(cx, shard));
}

/// Returns the move and its number, if it has keys left and is not paused.
fn running(shard: &Shard) -> Option<(MoveRow, u32)> {
    let found = shard.view(|kv| {
        let is_moving = state::progress(kv)?.state == MoveState::Moving;
        Ok(state::latest(kv)?.zip(is_moving.then_some(read::meta(kv)?.move_number)))
    });
    found.ok()?
}

async fn follow_commands(cx: &DataKeys, shard: &Shard) {
    loop {
        let (job, notes) = (running(shard), &cx.move_notes[shard.number as usize]);
        notes.lock().since = job.as_ref().map(|(job, _)| (cx.clock.mono(), job.moved));
        notes.lock().waits_for = None;
        if let Some((job, number)) = job
            && let Ok(mover) = Mover::new(cx, shard, &job, number)
        {
            let changed = async {
                while running(shard).is_some_and(|(now, _)| now.start == job.start) {
                    sleep_ms(POLL_MS).await;
                }
            };
            let walk = Walk::new(mover, &job);
            tokio::select! {
                () = changed => {}
                _ = join_all(Vec::from_iter((0..BATCHES_MAX).map(|_| walk.work()))) => {}
            }
        }
        sleep_ms(POLL_MS).await;
    }
}

/// Goes through all keys of a shard again and again, at a limited rate.
struct Walk<'a> {
    mover: Mover<'a>,
    keys_per_second: u64,
    /// The cursor, and the earliest time of the next batch. Held while a worker waits for that.
    turn: tokio::sync::Mutex<(Vec<u8>, Mono)>,
    in_flight: Mutex<HashSet<KeyId>>,
    backoff_ms: Mutex<u64>,
}

impl<'a> Walk<'a> {
    fn new(mover: Mover<'a>, job: &MoveRow) -> Self {
        let (in_flight, backoff_ms) = Default::default();
        let keys_per_second = job.start.keys_per_second.max(1).into();
        Self { mover, keys_per_second, turn: (job.cursor.clone(), 0).into(), in_flight, backoff_ms }
    }

    async fn work(&self) {
        loop {
            let (keys, cursor) = self.next_batch().await;
            let ids = Vec::from_iter(keys.iter().map(|one| one.key.key_id));
            let moved = self.mover.move_keys(keys, &cursor).await;
            ids.iter().for_each(|id| _ = self.in_flight.lock().remove(id));
            let mut backoff_ms = self.backoff_ms.lock();
            *backoff_ms = if moved { 0 } else { (2 * *backoff_ms).clamp(POLL_MS, BACKOFF_MS_MAX) };
        }
    }

    async fn next_batch(&self) -> (Vec<Candidate>, Vec<u8>) {
        let (cx, mut turn) = (self.mover.cx, self.turn.lock().await);
        let ((cursor, due), shards) = (&mut *turn, u64::from(cx.shard_count()));
        let size = ((self.keys_per_second / shards) as usize).clamp(1, KEYS_PER_REQUEST_MAX);
        sleep_ms(due.saturating_sub(cx.clock.mono())).await;
        let backoff_ms = *self.backoff_ms.lock();
        sleep_ms(backoff_ms).await;
        let mut keys = Vec::new();
        loop {
            if let Err(e) = self.add_keys(&mut keys, cursor, size) {
                self.mover.wait_for(&e);
                sleep_ms(BACKOFF_MS_MAX).await;
            }
            if 2 * keys.len() >= size || (cursor.is_empty() && !keys.is_empty()) {
                break;
            }
            sleep_ms(if cursor.is_empty() { POLL_MS } else { SCAN_PAUSE_MS }).await;
        }
        *due = cx.clock.mono() + 1_000 * shards * keys.len() as u64 / self.keys_per_second;
        (keys, cursor.clone())
    }

    /// Adds keys that are in use, and then the next ones after `cursor`.
    fn add_keys(&self, keys: &mut Vec<Candidate>, cursor: &mut Vec<u8>, size: usize) -> Result<()> {
        let Mover { cx, shard, number, .. } = self.mover;
        let in_use = cx.move_notes[shard.number as usize].lock().in_use.take(size - keys.len());
        let rows = shard.view(|kv| {
            let mut rows = Vec::new();
            for key in &in_use {
                let row = state::live_split(kv, key)?.filter(|row| row.is_unmoved(number));
                rows.extend(row.map(|row| (state::describe(key.chat, key.epoch, &row), row)));
            }
            if let room @ 1.. = size - keys.len() - rows.len() {
                rows.extend(state::next_splits(kv, cursor, room)?);
            }
            Ok(rows)
        })?;
        for (key, row) in rows {
            // A share that is still on its way would arrive after the old ones were destroyed.
            let is_ready = row.is_unmoved(number) && !cx.openings.is_running(&key.key_id);
            if is_ready && self.in_flight.lock().insert(key.key_id) {
                keys.push(Candidate::new(key, &row));
            }
        }
        Ok(())
    }
}

/// Records how keys opened that had moved without redundancy.
async fn record_first_reads(cx: &Context, shard: &Shard) {
    let notes = &cx.move_notes[shard.number as usize];
    loop {
        sleep_ms(4 * POLL_MS).await;
        let proven = notes.lock().proven.take(BATCH_ITEMS_MAX);
        let disproven = notes.lock().disproven.take(BATCH_ITEMS_MAX);
        let mut steps = Vec::from_iter(disproven.into_iter().map(MoveStep::Revert));
        if !steps.is_empty() {
            let text = "keys that moved without redundancy opened only with their old shares: a custodian lied";
            tracing::error!(keys = steps.len(), "{text}");
            steps.push(MoveStep::Finding(text.into()));
        }
        steps.extend((!proven.is_empty()).then_some(MoveStep::Proven(proven)));
        for step in steps {
            if let Err(e) = shard.propose(Command::Move(step)).await {
                tracing::debug!("could not record first reads: {e}");
            }
        }
    }
}
