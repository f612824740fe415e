//! Scrubs this node's chunk files: detects damage, fetches missing chunks, deletes orphans.

use crate::context::blocking;
use crate::error::{OperationError, Result, not_done};
use crate::objects::Objects;
use crate::objects::replicas::{self, ChunkCheck};
use crate::objects::store::SealedChunk;
use crate::shard::{Shard, sleep_ms};
use futures::StreamExt;
use quorate_core::crypto::blob::chunk_tag;
use quorate_home::objects::{CHUNK_RECORD_MS_MAX, ChunkRef};
use quorate_home::read;
use std::sync::Arc;

/// Shortest pause between two rounds.
const ROUND_MS: u64 = 5_000;
/// The pause as a multiple of the previous round's duration, which limits scrubbing to 5% of the time.
const PAUSE_FACTOR: u64 = 20;
/// Chunks checked in one step.
const STEP: usize = 512;
/// Delay before a missing chunk is fetched, because it may be in flight.
const SETTLE_MS: u64 = 500;
/// Chunks fetched at once.
const FETCHES_MAX: usize = 4;
/// Files whose hash is verified in one round.
const CHECKED_MAX: usize = 16;

/// Stores a chunk that was missing or damaged. Returns whether that succeeded.
pub async fn restore(
    cx: &Arc<Objects>,
    chunk: ChunkRef,
    sealed: Arc<SealedChunk>,
    found_by: &'static str,
) -> bool {
    if let Err(e) = replicas::store_local(cx, chunk, sealed).await {
        tracing::warn!("could not repair a chunk: {e}");
        return false;
    }
    metrics::counter!("quorate_home_chunks_repaired_total", "found_by" => found_by).increment(1);
    true
}

/// Runs until the node stops.
pub async fn run(cx: Arc<Objects>, shard: Shard) {
    let (mut checked, mut pause_ms) = (None, ROUND_MS);
    while cx.pause(pause_ms).await {
        let began = cx.clock.mono();
        let round = round(&cx, &shard, &mut checked);
        if let Some(Err(e)) = cx.stop.run_until_cancelled(round).await {
            tracing::warn!(shard = shard.number, "could not check all chunks: {e}");
        }
        pause_ms = ((cx.clock.mono() - began) * PAUSE_FACTOR).max(ROUND_MS);
    }
}

/// Runs one round. `checked` is the cursor of the hash verification.
pub async fn round(cx: &Arc<Objects>, shard: &Shard, checked: &mut Option<ChunkRef>) -> Result<()> {
    check(cx, shard, checked).await?;
    let lacking = fetch_missing(cx, shard).await?;
    let labels = [("shard", shard.number.to_string())];
    metrics::gauge!("quorate_home_chunks_lacking", &labels).set(lacking as f64);
    delete_unnamed(cx, shard).await
}

/// Returns the chunks that have no local file.
async fn lacking(cx: &Objects, chunks: Vec<ChunkRef>) -> Result<Vec<ChunkRef>> {
    let store = cx.store.clone();
    blocking(move || chunks.into_iter().filter(|c| !store.has(c)).collect()).await
}

/// Whether a chunk that the applied state names has no file here.
pub async fn lacks_any(cx: &Objects, shard: &Shard) -> Result<bool> {
    let mut after = None;
    loop {
        let step = shard.view(|kv| read::chunks_after(kv, after.as_ref(), STEP))?;
        let Some(last) = step.last().copied() else {
            return Ok(false);
        };
        if !lacking(cx, step).await?.is_empty() {
            return Ok(true);
        }
        after = Some(last);
    }
}

/// Returns how many chunks are still missing afterwards.
async fn fetch_missing(cx: &Arc<Objects>, shard: &Shard) -> Result<usize> {
    let (mut after, mut left) = (None, 0);
    loop {
        let step = shard.view(|kv| read::chunks_after(kv, after.as_ref(), STEP))?;
        let Some(last) = step.last().copied() else {
            return Ok(left);
        };
        after = Some(last);
        let mut missing = lacking(cx, step).await?;
        if missing.is_empty() {
            continue;
        }
        sleep_ms(SETTLE_MS).await;
        missing = lacking(cx, missing).await?;
        let fetched = futures::stream::iter(missing)
            .map(|chunk| fetch(cx, shard, chunk))
            .buffer_unordered(FETCHES_MAX);
        left += fetched.filter(|there| std::future::ready(!there)).count().await;
    }
}

/// Fetches one chunk. Checking its tag is enough, because the sender has verified the file's hash.
async fn fetch(cx: &Arc<Objects>, shard: &Shard, chunk: ChunkRef) -> bool {
    let same: ChunkCheck<()> = Arc::new(move |b| (chunk_tag(b) == Some(chunk.tag)).then_some(()));
    match replicas::fetch(cx, shard, chunk, &same).await {
        Ok(Some((_, sealed))) => return restore(cx, chunk, sealed, "search").await,
        Err(e) => tracing::debug!("a chunk is still missing: {e}"),
        Ok(None) => {
            // The chunk may have been replaced, or its upload may have ended meanwhile.
            let now = shard.view(|kv| read::tag(kv, &chunk.of, chunk.index));
            if matches!(now, Ok(Some(tag)) if tag == chunk.tag) {
                let (blob, index) = (chunk.of.blob, chunk.index);
                tracing::error!(%blob, index, "no node has this chunk");
            }
        }
    }
    false
}

/// Verifies the next few files. Reading a damaged file deletes it.
async fn check(cx: &Arc<Objects>, shard: &Shard, after: &mut Option<ChunkRef>) -> Result<()> {
    let step = shard.view(|kv| read::chunks_after(kv, after.as_ref(), CHECKED_MAX))?;
    *after = step.last().copied().filter(|_| step.len() == CHECKED_MAX);
    for chunk in step {
        replicas::load_local(cx, chunk).await;
    }
    Ok(())
}

/// Deletes files that the state does not name and that are too old for `apply` to record.
async fn delete_unnamed(cx: &Arc<Objects>, shard: &Shard) -> Result<()> {
    let store = cx.store.clone();
    let all = blocking(move || store.all()).await?.map_err(not_done)?;
    for of in all.into_iter().filter(|of| cx.shard(&of.chat).number == shard.number) {
        let (store, shard) = (cx.store.clone(), shard.clone());
        let swept = blocking(move || {
            for chunk in store.chunks(&of).map_err(not_done)? {
                let (named, time) = shard.view(|kv| {
                    let named = read::tag(kv, &of, chunk.index)?;
                    Ok((named, read::meta(kv)?.sweep_ms))
                })?;
                if named != Some(chunk.tag) {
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
