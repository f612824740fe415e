//! Moves a shard's chunks to a bucket and back, in steps that an operator's command asks for.
//!
//! [`quorate_home::objects::placement`] describes the phases. The nodes free their disks in
//! [`super::repair`].

use crate::error::{OperationError, Result, not_done, rejected};
use crate::objects::bucket::{ChunkBucket, REQUESTS_MAX};
use crate::objects::wire::{about_chunk, ask};
use crate::objects::{Objects, replicas};
use crate::shard::{Shard, blocking};
use futures::{StreamExt, TryStreamExt, stream};
use quorate_home::command::Reply;
use quorate_home::objects::placement::Phase;
use quorate_home::objects::{
    BucketFolder, ChangePlacement, ChunkRef, CopyProgress, Placement, UploadStep,
};
use quorate_home::{Command, read};
use quorate_http::home_api::HomeError;
use quorate_platform::join_few;
use quorate_protocol::api::operator::MoveObjects;
use quorate_protocol::code::StatementCode;
use std::future::ready;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The time that all shards share for one step. After its part, a shard begins no further chunk.
const STEP_MS: u64 = 2_000;
/// Chunks that one step copies or deletes.
const STEP_CHUNKS_MAX: usize = 256;
/// Chunks that one step adds to the total.
const COUNTED_MAX: usize = 50_000;
const PROBE_MS_MAX: u64 = 10_000;

/// Stops the operator's command, instead of having it retry.
fn refuse(reason: String) -> OperationError {
    HomeError::Statement { code: StatementCode::MoveStopped, reason }.into()
}

/// Returns why nodes cannot read the folder.
pub async fn probe(objects: &Objects, shard: &Shard, folder: &BucketFolder) -> Vec<String> {
    let cx = &objects.cx;
    let members = shard.group.members();
    let probe = |node| async move {
        let result = if node == cx.config.node {
            objects.buckets.probe(folder).await
        } else {
            let reply = ask(cx, node, about_chunk::Probe(folder.clone()), PROBE_MS_MAX).await;
            reply.unwrap_or_else(|e| Err(e.to_string()))
        };
        result.err().map(|why| format!("node {node}: {why}"))
    };
    let nodes = &members.voters | &members.learners;
    join_few(nodes.into_iter().map(probe)).await.into_iter().flatten().collect()
}

/// Starts or continues a move on the leader, and commits its progress.
pub async fn step(objects: &Arc<Objects>, shard: &Shard, request: &MoveObjects) -> Result<()> {
    let cx = &objects.cx;
    // New nodes get their bucket before a restore, while custodians still serve the old home.
    if !cx.is_empty() {
        cx.require_served().await?;
    }
    let from = shard.view(Placement::read)?;
    let mut to = from.start(request.bucket.as_deref(), rand::random()).map_err(refuse)?;
    if request.start {
        if to.folder != from.folder {
            create_folder(objects, shard, &to.folder).await.map_err(refuse)?;
        }
    } else if to != from {
        return Err(refuse("another command has reversed this move".into()));
    } else if to.phase.is_moving() {
        // The marker is deleted before the last phase ends, and is lost with a lost bucket.
        let bucket = match to.phase {
            Phase::Emptying => open_without_marker(objects, shard, &to.folder).await,
            Phase::ToDisks if request.skip_lost => {
                open_without_marker(objects, shard, &to.folder).await
            }
            _ => objects.buckets.open(shard.number, &to.folder).await,
        };
        let (bucket, permits) = (bucket.map_err(refuse)?, Arc::new(Semaphore::new(REQUESTS_MAX)));
        let step = Step { objects, shard, request, bucket, permits };
        let done = match to.phase {
            Phase::Emptying => step.empty_bucket().await.map_err(refuse)?,
            _ => step.copy_batch(&mut to.progress).await?,
        };
        if done {
            to.end_phase();
        }
    }
    if to == from {
        return Ok(());
    }
    let change = UploadStep::Place(Box::new(ChangePlacement { from, to }));
    match shard.propose(Command::Upload(change)).await? {
        (_, Reply::Done) => Ok(()),
        (_, reply) => Err(rejected("move", reply)),
    }
}

/// Opens a folder whose marker may be gone. Fails if only other nodes see the marker.
///
/// This node then asks a wrong server, and would take all chunks for lost, or for deleted.
async fn open_without_marker(
    objects: &Objects,
    shard: &Shard,
    folder: &BucketFolder,
) -> Result<ChunkBucket, String> {
    if let Ok(bucket) = objects.buckets.open_checked(folder).await {
        return Ok(bucket);
    }
    let (members, problems) = (shard.group.members(), probe(objects, shard, folder).await);
    if !problems.is_empty() && problems.len() < (&members.voters | &members.learners).len() {
        return Err(problems.join("; "));
    }
    objects.buckets.open_unverified(folder).await
}

/// Checks that the leader can write, list and delete, and that every node sees the same server.
async fn create_folder(
    objects: &Objects,
    shard: &Shard,
    folder: &BucketFolder,
) -> Result<(), String> {
    let create = async {
        let bucket = objects.buckets.open_unverified(folder).await?;
        bucket.remove().await?;
        bucket.list().try_next().await?;
        bucket.create().await.map(|()| bucket)
    };
    let bucket = create.await.map_err(|why| format!("node {}: {why}", objects.cx.config.node))?;
    let problems = probe(objects, shard, folder).await;
    if problems.is_empty() {
        return Ok(());
    }
    bucket.remove().await?;
    Err(problems.join("; "))
}

struct Step<'a> {
    objects: &'a Arc<Objects>,
    shard: &'a Shard,
    request: &'a MoveObjects,
    bucket: ChunkBucket,
    /// Separate from the users' permits, so that users do not queue behind a move.
    permits: Arc<Semaphore>,
}

impl Step<'_> {
    /// Returns whether no chunk is left.
    async fn copy_batch(&self, progress: &mut CopyProgress) -> Result<bool> {
        let counted = self.chunks_after(progress.counted_to, COUNTED_MAX).await?;
        progress.total += counted.len() as u64;
        progress.counted_to = counted.last().copied().or(progress.counted_to);

        let chunks = self.chunks_after(progress.cursor, STEP_CHUNKS_MAX).await?;
        let (is_last, last) = (chunks.len() < STEP_CHUNKS_MAX, chunks.last().copied());
        let until =
            self.objects.cx.clock.mono() + STEP_MS / u64::from(self.objects.cx.shard_count());
        let mut copies = stream::iter(chunks)
            .take_while(|_| ready(self.objects.cx.clock.mono() < until))
            .map(|chunk| async move { (chunk, self.copy(chunk).await) })
            .buffered(REQUESTS_MAX)
            .boxed();
        while let Some((chunk, found)) = copies.next().await {
            if found? {
                progress.copied += 1;
                metrics::counter!("quorate_home_chunks_moved_total").increment(1);
            } else if replicas::is_named(self.shard, &chunk)? {
                let (index, blob, chat) = (chunk.index, chunk.of.blob, chunk.of.chat);
                let lost =
                    format!("chunk {index} of object {blob} in chat {chat} has no intact copy");
                tracing::error!("{lost}");
                if !self.request.skip_lost {
                    let url = self.bucket.url_of(&chunk);
                    return Err(refuse(format!("{lost}; restore {url}, or pass --skip-lost")));
                }
                progress.lost += 1;
            }
            progress.cursor = Some(chunk);
        }
        Ok(is_last && progress.cursor >= last)
    }

    async fn chunks_after(&self, after: Option<ChunkRef>, limit: usize) -> Result<Vec<ChunkRef>> {
        let shard = self.shard.clone();
        blocking(move || shard.view(|kv| read::chunks_after(kv, after.as_ref(), limit))).await?
    }

    /// Makes a chunk durable at the target. Returns whether it found an intact copy.
    async fn copy(&self, chunk: ChunkRef) -> Result<bool> {
        let Self { objects, shard, bucket, .. } = self;
        let mut found = replicas::load_local(objects, chunk).await.map(Arc::new);
        if found.is_none() {
            found = bucket.get(chunk).await.map_err(refuse)?;
        }
        if found.is_none() {
            let fetched =
                replicas::fetch_from_nodes(&objects.cx, shard, chunk, &replicas::has_tag(chunk))
                    .await?;
            found = fetched.map(|(_, sealed)| sealed);
        }
        let Some(sealed) = found else { return Ok(false) };
        if self.request.bucket.is_none() {
            // Also write files that exist: a node may be about to delete them.
            let permit = self.permits.clone().acquire_owned().await.map_err(not_done)?;
            return replicas::store_on_disks(objects, shard, chunk, sealed, permit)
                .await
                .map(|()| true);
        }
        bucket.put(chunk, sealed.clone()).await.map_err(refuse)?;
        if bucket.get(chunk).await.map_err(refuse)? != Some(sealed) {
            let url = bucket.url_of(&chunk);
            return Err(refuse(format!("{url} differs from what was written; check the server")));
        }
        Ok(true)
    }

    /// Returns whether the folder is gone.
    async fn empty_bucket(&self) -> Result<bool, String> {
        let chunks: Vec<_> = self.bucket.list().take(STEP_CHUNKS_MAX).try_collect().await?;
        if chunks.is_empty() {
            return self.bucket.remove().await.map(|()| true);
        }
        self.bucket.delete_all(chunks).await.map(|()| false)
    }
}
