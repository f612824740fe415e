//! A leader's background work during a move. `quorate_home::moves` describes the steps.

mod batch;
mod repair;
mod requests;
mod retire;

use crate::context::LedShard;
use crate::data_keys::DataKeys;
use crate::error::Result;
use crate::queue::Recipient;
use crate::shard::{Shard, sleep_ms};
use batch::{Candidate, Mover};
use parking_lot::Mutex;
use quorate_core::types::{KeyId, Mono};
use quorate_home::command::MoveStep;
use quorate_home::moves::pace::batch_ms;
use quorate_home::moves::rows::MoveRow;
use quorate_home::moves::state;
use quorate_home::rows::{EpochRow, table};
use quorate_home::{BATCH_ITEMS_MAX, Command, read};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::join_few;
use quorate_protocol::api::moves::MoveState;
use quorate_protocol::peer::SHARES_PER_REQUEST_MAX;
use quorate_protocol::reshare::MovedKey;
use std::collections::HashSet;
use std::sync::Arc;

/// Pause between two looks at the state of a running move.
const POLL_MS: u64 = 250;
/// Batches in flight. More than one hide the round trips to the custodians.
const BATCHES_MAX: usize = 8;
/// Longest pause after failures. Each attempt may be an entry in the custodians' logs.
const BACKOFF_MS_MAX: u64 = 16_000;
/// Rows that one view reads. Each may come from the disk, and a commit waits for the view, and
/// all later reads for that commit.
const ROWS_AT_ONCE: usize = 16;
/// Pause after reading rows of which none has to move.
const SCAN_PAUSE_MS: u64 = 2;
/// Delay of a command about first reads, so that many share it.
const FIRST_READS_MS: u64 = 1_000;
/// Delay of a repair, so that many keys share it.
const REPAIR_MS: u64 = 5_000;

pub fn start(led @ (cx, shard): &LedShard, data_keys: &Arc<DataKeys>, workers: &Workers) {
    let commands = shard.group.signals().tables(&[table::MOVE.id, table::KEY_COUNT.id], POLL_MS);
    workers
        .add("move-shares")
        .woken_by(commands)
        .spawn(MoveRunner((data_keys.clone(), shard.clone())));
    let read = cx.move_notes[shard.number as usize].lock().first_read.wakeup(FIRST_READS_MS);
    workers.add("record-first-reads").woken_by([read]).spawn_fn(led, record_first_reads);
    let queued = shard.group.signals().tables(&[table::RETIRE_QUEUE.id], POLL_MS);
    workers.add("give-up-lost-shares").woken_by(queued).spawn_fn(led, retire::give_up_lost);
}

pub fn start_queue(to: &Recipient, data_keys: &Arc<DataKeys>, workers: &Workers) {
    let changes = (&[table::RETIRE_QUEUE.id, table::MOVE.id][..], POLL_MS);
    to.deliver(workers, "retire-shares", changes, retire::OldShares::default());
    let changes = (&[table::MISSING_SHARE.id][..], REPAIR_MS);
    to.deliver(
        workers,
        "repair-shares",
        changes,
        repair::MissingShares::new(data_keys.openings.clone()),
    );
}

/// Returns the move and its number, if it has keys left and is not paused.
fn running(shard: &Shard) -> Result<Option<(MoveRow, u32)>> {
    shard.view(|kv| {
        let is_moving = state::progress(kv)?.state == MoveState::Moving;
        Ok(state::latest(kv)?.zip(is_moving.then_some(read::meta(kv)?.move_number)))
    })
}

struct MoveRunner(LedShard<DataKeys>);

impl Worker for MoveRunner {
    /// Moves keys until the move ends, pauses or is replaced.
    async fn work(&mut self, step: &Step) -> WorkResult {
        let (data_keys, shard) = &self.0;
        let cx = &data_keys.cx;
        let (job, notes) = (running(shard)?, &cx.move_notes[shard.number as usize]);
        notes.lock().since = job.as_ref().map(|(job, _)| (cx.clock.mono(), job.moved));
        notes.lock().waits_for = None;
        let Some((job, number)) = job else { return Ok(Next::Idle) };
        let changed = async {
            while running(shard)?.is_some_and(|(now, _)| now.start == job.start) {
                sleep_ms(POLL_MS).await;
            }
            Ok(Next::Again)
        };
        let walk = Walk::new(Mover::new(cx, &data_keys.openings, shard, &job, number)?, &job, step);
        tokio::select! {
            next = changed => next,
            _ = join_few(Vec::from_iter((0..BATCHES_MAX).map(|_| walk.work()))) => Ok(Next::Again),
        }
    }
}

/// Goes through all keys of a shard again and again, at a limited rate.
struct Walk<'a> {
    mover: Mover<'a>,
    step: &'a Step,
    keys_per_second: u32,
    /// The cursor, and the earliest time of the next batch. Held while a batch waits for that.
    turn: tokio::sync::Mutex<(Vec<u8>, Mono)>,
    in_flight: Mutex<HashSet<KeyId>>,
    backoff_ms: Mutex<u64>,
}

impl<'a> Walk<'a> {
    fn new(mover: Mover<'a>, job: &MoveRow, step: &'a Step) -> Self {
        let (in_flight, backoff_ms) = Default::default();
        Self {
            mover,
            step,
            keys_per_second: job.start.keys_per_second,
            turn: (job.cursor.clone(), 0).into(),
            in_flight,
            backoff_ms,
        }
    }

    async fn work(&self) {
        loop {
            let (keys, cursor) = self.next_batch().await;
            let ids = Vec::from_iter(keys.iter().map(|one| one.key.key_id));
            let moved = self.mover.move_keys(keys, &cursor).await;
            ids.iter().for_each(|id| _ = self.in_flight.lock().remove(id));
            let notes = &self.mover.cx.move_notes[self.mover.shard.number as usize];
            match notes.lock().waits_for.as_ref().filter(|_| !moved) {
                Some(why) => _ = self.step.failed(why),
                None => self.step.progressed(),
            }
            let mut backoff_ms = self.backoff_ms.lock();
            *backoff_ms = if moved { 0 } else { (2 * *backoff_ms).clamp(POLL_MS, BACKOFF_MS_MAX) };
        }
    }

    async fn next_batch(&self) -> (Vec<Candidate>, Vec<u8>) {
        let (cx, mut turn) = (self.mover.cx, self.turn.lock().await);
        let ((cursor, due), shards) = (&mut *turn, cx.shard_count());
        let size = ((self.keys_per_second / shards) as usize).clamp(1, SHARES_PER_REQUEST_MAX);
        sleep_ms(due.saturating_sub(cx.clock.mono())).await;
        let backoff_ms = *self.backoff_ms.lock();
        sleep_ms(backoff_ms).await;
        let mut keys = Vec::new();
        loop {
            // Reading the keys is a part of the batch's time, or the move would stay below its rate.
            let began = cx.clock.mono();
            if let Err(e) = self.add_keys(&mut keys, cursor, size).await {
                self.mover.wait_for(&e);
                self.step.failed(e);
                sleep_ms(BACKOFF_MS_MAX).await;
            }
            if 2 * keys.len() >= size || (cursor.is_empty() && !keys.is_empty()) {
                *due = began + batch_ms(keys.len(), shards, self.keys_per_second);
                break;
            }
            sleep_ms(if cursor.is_empty() { POLL_MS } else { SCAN_PAUSE_MS }).await;
        }
        (keys, cursor.clone())
    }

    /// Adds keys that are in use, and then the next ones after `cursor`.
    async fn add_keys(
        &self,
        keys: &mut Vec<Candidate>,
        cursor: &mut Vec<u8>,
        size: usize,
    ) -> Result<()> {
        let Mover { cx, shard, .. } = self.mover;
        let in_use = cx.move_notes[shard.number as usize].lock().in_use.take(size - keys.len());
        for (key, _) in in_use {
            if let Some(row) = shard.view(|kv| state::live_split(kv, &key))? {
                keys.extend(self.claim(state::describe(key.chat, key.epoch, &row), &row));
            }
        }
        let mut room = size - keys.len();
        while room > 0 {
            let limit = room.min(ROWS_AT_ONCE);
            let rows = shard.view(|kv| state::next_splits(kv, cursor, limit))?;
            keys.extend(rows.iter().filter_map(|(key, row)| self.claim(*key, row)));
            room = if cursor.is_empty() { 0 } else { room - limit };
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Reserves a key for one batch, if it has to move. Nothing may be awaited since `row` was read.
    fn claim(&self, key: MovedKey, row: &EpochRow) -> Option<Candidate> {
        let Mover { openings, number, .. } = self.mover;
        // A share that is still on its way would arrive after the old ones were destroyed.
        let is_ready = row.is_unmoved(number) && !openings.is_running(&key.key_id);
        (is_ready && self.in_flight.lock().insert(key.key_id)).then(|| Candidate::new(key, row))
    }
}

/// Records with which shares unproven keys opened.
async fn record_first_reads((cx, shard): LedShard) -> WorkResult {
    let notes = &cx.move_notes[shard.number as usize];
    let proven = notes.lock().proven.take(BATCH_ITEMS_MAX);
    let disproven = notes.lock().disproven.take(BATCH_ITEMS_MAX);
    let mut steps =
        Vec::from_iter(disproven.into_iter().map(|(key, opened)| MoveStep::Revert { key, opened }));
    if !steps.is_empty() {
        let text = "keys that moved without a full check opened only with their old shares: a custodian lied";
        tracing::error!(keys = steps.len(), "{text}");
        steps.push(MoveStep::Finding(text.into()));
    }
    if !proven.is_empty() {
        steps.push(MoveStep::Proven(proven.into_iter().map(|(key, _)| key).collect()));
    }
    // The notes no longer have these steps, so one failure must not drop the others.
    let mut result = Ok(Next::Idle);
    for step in steps {
        if let Err(e) = shard.propose(Command::Move(step)).await {
            result = Err(e.into());
        }
    }
    result
}
