//! Checks and cleans a shard's folder in the bucket, on the shard's leader.
//!
//! Requests and traffic cost money. So each chunk is read once in a period, and the folder is listed
//! only after a change, or once a day.

use crate::error::{Result, not_done};
use crate::objects::bucket::ChunkBucket;
use crate::objects::{Objects, replicas};
use crate::shard::{Shard, blocking};
use futures::TryStreamExt;
use quorate_core::types::WallMs;
use quorate_home::objects::placement::ChunkPlace;
use quorate_home::objects::{ChunkRef, Placement};
use quorate_home::read;
use quorate_home::rows::table;
use quorate_net::workers::{Next, Step, Wakeup, WorkResult, Worker, Workers};
use std::sync::Arc;
use std::time::Duration;

const ROUNDS_PER_PERIOD: u64 = 1_000;
/// Shortest and longest pause between two rounds.
const ROUND_MS: (u64, u64) = (5_000, 600_000);
/// Longest time between two listings. They also find files that a crash left.
const LISTING_MS_MAX: u64 = 24 * 3_600_000;
/// Chunks looked at in one step.
const STEP: usize = 512;

struct BucketCheck {
    objects: Arc<Objects>,
    shard: Shard,
    /// The chunks that were due until then are checked. A follower assumes that of its leader.
    checked_ms: WallMs,
    /// When the folder was last listed, unless chunks have changed since.
    listed_ms: Option<WallMs>,
    changes: Vec<Wakeup>,
}

pub fn start(objects: &Arc<Objects>, shard: &Shard, workers: &Workers) {
    let check = BucketCheck {
        objects: objects.clone(),
        shard: shard.clone(),
        checked_ms: objects.cx.clock.wall(),
        listed_ms: None,
        changes: shard
            .group
            .signals()
            .tables(&[table::CHUNK.id, table::UPLOAD.id, table::PLACEMENT.id], 0),
    };
    workers.add("check-bucket").start_after(Duration::from_millis(ROUND_MS.0)).spawn(check);
}

/// Whether a chunk's turn comes after `from_ms`, and until `to_ms`.
///
/// Its random tag fixes its time within the period, so a new leader needs no cursor.
fn is_due(tag: [u8; 16], period_ms: u64, (from_ms, to_ms): (WallMs, WallMs)) -> bool {
    let turns = |at_ms| (u128::from(at_ms) + u128::from_le_bytes(tag) / 2) / u128::from(period_ms);
    turns(to_ms) > turns(from_ms)
}

impl Worker for BucketCheck {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let checked = self.round().await;
        metrics::gauge!("quorate_home_bucket_failing", "shard" => self.shard.number.to_string())
            .set(u8::from(checked.is_err()));
        if let Err(e) = checked {
            _ = step.failed(format!("could not check the bucket: {e}"));
        }
        let pause_ms = self.objects.cx.config.bucket_check_period_ms / ROUNDS_PER_PERIOD;
        Ok(Next::after_ms(pause_ms.clamp(ROUND_MS.0, ROUND_MS.1)))
    }
}

impl BucketCheck {
    async fn round(&mut self) -> Result<()> {
        let (now_ms, placement) = (self.objects.cx.clock.wall(), self.shard.view(Placement::read)?);
        for changes in &mut self.changes {
            if changes.take() {
                self.listed_ms = None;
            }
        }
        if !placement.needs_bucket()
            || !self.shard.group.leading().here
            || self.shard.is_restoring()
        {
            self.checked_ms = now_ms;
            return Ok(());
        }
        // Without the marker, a missing chunk would say nothing about the right bucket.
        let bucket =
            self.objects.buckets.open_checked(&placement.folder).await.map_err(not_done)?;
        let listing_ms = LISTING_MS_MAX.min(self.objects.cx.config.bucket_check_period_ms);
        if self.listed_ms.is_none_or(|at_ms| now_ms.abs_diff(at_ms) >= listing_ms) {
            self.delete_orphans(&bucket).await?;
            self.listed_ms = Some(now_ms);
        }
        let unreadable = self.verify(&bucket, &placement, now_ms).await?;
        self.checked_ms = now_ms;
        unreadable.map_or(Ok(()), Err)
    }

    /// Reads the chunks that became due until `now_ms`.
    ///
    /// Returns the error of a single chunk, which must not hold the others up. Several in a row fail.
    async fn verify(
        &self,
        bucket: &ChunkBucket,
        placement: &Placement,
        now_ms: u64,
    ) -> Result<Option<crate::error::OperationError>> {
        const FAILURES_IN_A_ROW_MAX: u32 = 3;
        let (mut error, mut failures) = (None, 0);
        let (period_ms, mut after) =
            (self.objects.cx.config.bucket_check_period_ms, None::<ChunkRef>);
        loop {
            let shard = self.shard.clone();
            let read = move || shard.view(|kv| read::chunks_after(kv, after.as_ref(), STEP));
            let chunks = blocking(read).await??;
            let Some(last) = chunks.last() else { return Ok(error) };
            after = Some(*last);
            for chunk in chunks {
                if !is_due(chunk.tag, period_ms, (self.checked_ms, now_ms))
                    || placement.place_of(&chunk) != ChunkPlace::Bucket
                {
                    continue;
                }
                let read = bucket.get(chunk).await.map_err(not_done);
                failures = if read.is_ok() { 0 } else { failures + 1 };
                let is_missing = match read {
                    Ok(found) => found.is_none(),
                    Err(e) if failures >= FAILURES_IN_A_ROW_MAX => return Err(e),
                    Err(e) => {
                        error = Some(e);
                        continue;
                    }
                };
                if is_missing
                    && replicas::is_named(&self.shard, &chunk)?
                    && self.shard.view(Placement::read)?.generation == placement.generation
                {
                    metrics::counter!("quorate_home_bucket_damaged_total").increment(1);
                    let url = bucket.url_of(&chunk);
                    tracing::error!(
                        url,
                        "a chunk in the bucket is missing or damaged; restore this file"
                    );
                }
            }
        }
    }

    async fn delete_orphans(&self, bucket: &ChunkBucket) -> Result<()> {
        let (shard, mut pages) = (&self.shard, bucket.list().try_chunks(STEP));
        while let Some(page) = pages.try_next().await.map_err(|e| not_done(e.1))? {
            // An upload begins before its files exist, and records none after its end. So the state
            // from after the listing decides, without any clock.
            shard.read_index().await?;
            if shard.phase()?.is_restoring() {
                break;
            }
            let mut orphans = Vec::new();
            for chunk in page {
                let has_ended = shard.view(|kv| read::upload(kv, &chunk.of))?.is_none();
                if has_ended && !replicas::is_named(shard, &chunk)? {
                    orphans.push(chunk);
                }
            }
            if !orphans.is_empty() && self.objects.cx.require_served().await.is_err() {
                break;
            }
            bucket.delete_all(orphans).await.map_err(not_done)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_chunk_is_due_once_in_a_period_and_the_work_is_spread() {
        let tags = Vec::from_iter(
            (0..1_000u32)
                .map(|n| std::array::from_fn(|at| blake3::hash(&n.to_le_bytes()).as_bytes()[at])),
        );
        let rounds = Vec::from_iter((0..10).map(|n| (777 + n * 60_000, 777 + (n + 1) * 60_000)));
        for tag in &tags {
            assert_eq!(rounds.iter().filter(|round| is_due(*tag, 600_000, **round)).count(), 1);
        }
        let due = |round| tags.iter().filter(|tag| is_due(**tag, 600_000, round)).count();
        assert!(rounds.into_iter().all(|round| due(round) < 150));
    }
}
