//! Scrubs this node's chunk files: detects damage, fetches missing chunks, deletes orphans.

use crate::context::Context;
use crate::error::{OperationError, Result, not_done};
use crate::objects::store::SealedChunk;
use crate::objects::wire::{about_chunk, ask};
use crate::objects::{Objects, replicas};
use crate::shard::{Shard, blocking, sleep_ms};
use futures::StreamExt;
use quorate_home::objects::placement::{ChunkPlace, Phase};
use quorate_home::objects::{CHUNK_RECORD_MS_MAX, ChunkRef, Placement};
use quorate_home::read;
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::Arc;
use std::time::Duration;

/// Shortest pause between two rounds.
const ROUND_MS: u64 = 5_000;
/// The pause as a multiple of the previous round's duration, which limits scrubbing to 5% of the time.
const PAUSE_FACTOR: u64 = 20;
/// Chunks checked in one step.
const STEP: usize = 512;
/// Delay before a missing chunk is fetched, because it may be in flight.
const IN_FLIGHT_MS: u64 = 500;
/// Chunks fetched at once.
const FETCHES_MAX: usize = 4;
/// Files whose hash is verified in one round.
const CHECKED_MAX: usize = 16;
/// Timeout for a question to the leader.
const ASK_MS_MAX: u64 = 5_000;

/// Stores a chunk that was missing or damaged. Returns whether that succeeded.
pub async fn restore(
    objects: &Arc<Objects>,
    chunk: ChunkRef,
    sealed: Arc<SealedChunk>,
    found_by: &'static str,
) -> bool {
    if let Err(e) = replicas::store_local(objects, chunk, sealed).await {
        tracing::warn!("could not repair a chunk: {e}");
        return false;
    }
    metrics::counter!("quorate_home_chunks_repaired_total", "found_by" => found_by).increment(1);
    true
}

struct Scrubber {
    objects: Arc<Objects>,
    shard: Shard,
    checked: Option<ChunkRef>,
    pause_ms: u64,
}

pub fn start(objects: &Arc<Objects>, shard: &Shard, workers: &Workers) {
    let scrubber = Scrubber {
        objects: objects.clone(),
        shard: shard.clone(),
        checked: None,
        pause_ms: ROUND_MS,
    };
    workers.add("repair-chunks").start_after(Duration::from_millis(ROUND_MS)).spawn(scrubber);
}

impl Worker for Scrubber {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let began = self.objects.cx.clock.mono();
        match round(&self.objects, &self.shard, &mut self.checked).await {
            Ok(lacking) => {
                self.pause_ms = ROUND_MS.max((self.objects.cx.clock.mono() - began) * PAUSE_FACTOR);
                if lacking > 0 {
                    _ = step.failed(format!(
                        "{lacking} chunks of large objects are missing or damaged here, and could not be copied from another node; see docs/operations/buckets.md"
                    ));
                }
            }
            // A backoff would shorten the pause, and a bucket's timeout must not lengthen it.
            Err(e) => _ = step.failed(format!("could not check all chunks: {e}")),
        }
        Ok(Next::after_ms(self.pause_ms))
    }
}

/// Runs one round, and returns how many chunks are still missing.
///
/// `checked` is the cursor of the hash verification.
pub async fn round(
    objects: &Arc<Objects>,
    shard: &Shard,
    checked: &mut Option<ChunkRef>,
) -> Result<usize> {
    check(objects, shard, checked).await?;
    let lacking = fetch_missing(objects, shard).await?;
    let labels = [("shard", shard.number.to_string())];
    metrics::gauge!("quorate_home_chunks_lacking", &labels).set(lacking as f64);
    delete_unneeded(objects, shard).await.map(|()| lacking)
}

/// Returns the chunks that need a local file and have none.
async fn lacking(
    objects: &Objects,
    shard: &Shard,
    mut chunks: Vec<ChunkRef>,
) -> Result<Vec<ChunkRef>> {
    let (store, placement) = (objects.store.clone(), shard.view(Placement::read)?);
    chunks.retain(|chunk| placement.place_of(chunk) != ChunkPlace::Bucket);
    let absent: Vec<_> =
        blocking(move || chunks.into_iter().filter(|c| !store.has(c)).collect()).await?;
    let (mut lacking, mut bucket_answers) = (Vec::new(), true);
    for chunk in absent {
        if bucket_answers && placement.place_of(&chunk) == ChunkPlace::Either {
            let bucket = objects.buckets.open(shard.number, &placement.folder);
            let stored = async { bucket.await?.has(&chunk).await }.await;
            bucket_answers = stored.is_ok();
            if stored == Ok(true) {
                continue;
            }
        }
        lacking.push(chunk);
    }
    Ok(lacking)
}

/// Returns how many chunks are still missing afterwards.
async fn fetch_missing(objects: &Arc<Objects>, shard: &Shard) -> Result<usize> {
    let (mut after, mut left) = (None, 0);
    loop {
        let step = shard.view(|kv| read::chunks_after(kv, after.as_ref(), STEP))?;
        let Some(last) = step.last().copied() else {
            return Ok(left);
        };
        after = Some(last);
        let mut missing = lacking(objects, shard, step).await?;
        if missing.is_empty() {
            continue;
        }
        sleep_ms(IN_FLIGHT_MS).await;
        missing = lacking(objects, shard, missing).await?;
        let fetched = futures::stream::iter(missing)
            .map(|chunk| fetch(objects, shard, chunk))
            .buffer_unordered(FETCHES_MAX);
        left += fetched.filter(|there| std::future::ready(!there)).count().await;
    }
}

/// Fetches one chunk. Returns whether that succeeded.
async fn fetch(objects: &Arc<Objects>, shard: &Shard, chunk: ChunkRef) -> bool {
    match replicas::fetch_from_nodes(&objects.cx, shard, chunk, &replicas::has_tag(chunk)).await {
        Ok(Some((_, sealed))) => return restore(objects, chunk, sealed, "search").await,
        Err(e) => quorate_net::warn_throttled!("a chunk is still missing: {e}"),
        Ok(None) => {
            if matches!(replicas::is_named(shard, &chunk), Ok(true)) {
                let (blob, index) = (chunk.of.blob, chunk.index);
                tracing::error!(%blob, index, "no node has this chunk");
            }
        }
    }
    false
}

/// Verifies the next few files. A damaged one then counts as missing.
async fn check(objects: &Arc<Objects>, shard: &Shard, after: &mut Option<ChunkRef>) -> Result<()> {
    let step = shard.view(|kv| read::chunks_after(kv, after.as_ref(), CHECKED_MAX))?;
    *after = step.last().copied().filter(|_| step.len() == CHECKED_MAX);
    for chunk in &step {
        replicas::load_local(objects, *chunk).await;
    }
    Ok(())
}

/// Reads the phase linearisably. Fails on a follower.
pub async fn phase_at_leader(shard: &Shard) -> Result<Phase> {
    shard.led()?.read_index().await?;
    Ok(shard.view(Placement::read)?.phase)
}

/// Whether the bucket has all chunks. Only the leader knows that no move back has started.
async fn is_all_in_bucket(cx: &Context, shard: &Shard) -> Result<bool> {
    let (phase, leading) = (shard.view(Placement::read)?.phase, shard.group.leading());
    let (Phase::Bucket, Some(leader)) = (phase, leading.leader) else { return Ok(false) };
    if leading.here {
        return Ok(phase_at_leader(shard).await? == Phase::Bucket);
    }
    let reply = ask(cx, leader, about_chunk::Phase(shard.number), ASK_MS_MAX).await?;
    Ok(matches!(reply, Ok(Phase::Bucket)))
}

/// Deletes files that were moved to the bucket, or that the state does not name and that are too
/// old for `apply` to record.
async fn delete_unneeded(objects: &Arc<Objects>, shard: &Shard) -> Result<()> {
    let cx = &objects.cx;
    let store = objects.store.clone();
    // A move back that starts after the leader's answer changes `writes`, which stops the deletion.
    let (writes, all) = blocking(move || (store.writes(), store.all())).await?;
    let mut all = all.map_err(not_done)?;
    all.retain(|of| cx.shard(&of.chat).number == shard.number);
    let moved = !all.is_empty() && is_all_in_bucket(cx, shard).await?;
    for of in all {
        let (store, shard) = (objects.store.clone(), shard.clone());
        let swept = blocking(move || {
            for chunk in store.chunks(&of).map_err(not_done)? {
                let (named, time) = shard.view(|kv| {
                    let named = read::tag(kv, &of, chunk.index)?;
                    Ok((named, read::meta(kv)?.sweep_ms))
                })?;
                if moved {
                    store.delete_if_unchanged(&chunk, writes).map_err(not_done)?;
                } else if named != Some(chunk.tag) {
                    let before = time.saturating_sub(CHUNK_RECORD_MS_MAX);
                    store.delete_older(&chunk, before).map_err(not_done)?;
                }
            }
            store.remove_empty_dirs(&of);
            Ok::<_, OperationError>(())
        });
        swept.await??;
    }
    Ok(())
}
