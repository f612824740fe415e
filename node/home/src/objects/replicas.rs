//! Stores chunks on the home's nodes or in its bucket, and fetches them back.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::objects::Objects;
use crate::objects::bucket::to_client;
use crate::objects::store::SealedChunk;
use crate::objects::wire::{ChunkBytes, about_chunk, ask};
use crate::shard::{Shard, blocking};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_core::crypto::blob::chunk_tag;
use quorate_core::types::NodeId;
use quorate_home::objects::placement::Phase;
use quorate_home::objects::{ChunkRef, Placement};
use quorate_home::read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Timeout for one node to have a chunk durably.
const PUT_MS_MAX: u64 = 10_000;
/// Extra time for nodes that are slower than the majority. They fetch missed chunks later.
const BEHIND_MS_MAX: u64 = 1_000;
/// Timeout for a chunk from another node.
const GET_MS_MAX: u64 = 5_000;

type ChunkSends = FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), String>)>>;

/// Stores a new chunk durably, where the shard's placement says.
pub async fn store(
    objects: &Arc<Objects>,
    shard: &Shard,
    chunk: ChunkRef,
    sealed: SealedChunk,
    permit: OwnedSemaphorePermit,
) -> Result<()> {
    let (placement, sealed) = (shard.view(Placement::read)?, Arc::new(sealed));
    if placement.target().is_none() {
        return store_on_disks(objects, shard, chunk, sealed, permit).await;
    }
    let bucket = objects.buckets.open(shard.number, &placement.folder).await.map_err(to_client)?;
    bucket.put(chunk, sealed).await.map_err(to_client)
}

/// Sends a chunk to every node, and returns once a majority of voters has stored it durably.
///
/// The remaining sends continue in the background and hold the permit `permit` until they end.
pub async fn store_on_disks(
    objects: &Arc<Objects>,
    shard: &Shard,
    chunk: ChunkRef,
    sealed: Arc<SealedChunk>,
    permit: OwnedSemaphorePermit,
) -> Result<()> {
    let members = shard.group.members();
    let mut sends = ChunkSends::new();
    for node in members.voters.iter().chain(&members.learners).copied() {
        let (objects, sealed) = (objects.clone(), sealed.clone());
        sends.push(Box::pin(async move { (node, put(&objects, node, chunk, sealed).await) }));
    }
    drop(sealed);
    let (mut holders, mut refused) = (BTreeSet::new(), Vec::new());
    let (mut have, mut needed) = (0, 1);
    while let Some((node, done)) = sends.next().await {
        match done {
            Ok(()) => _ = holders.insert(node),
            Err(why) => refused.push(format!("node {node}: {why}")),
        }
        // The voters may have changed meanwhile, and that change has not checked this chunk.
        let voters = shard.group.members().voters;
        (have, needed) = ((&holders & &voters).len(), voters.len() / 2 + 1);
        if have >= needed {
            tokio::spawn(async move {
                let rest = async { while sends.next().await.is_some() {} };
                let _ = tokio::time::timeout(Duration::from_millis(BEHIND_MS_MAX), rest).await;
                drop(permit);
            });
            return Ok(());
        }
    }
    let refused = refused.join("; ");
    Err(not_done(format!("{have} nodes stored the chunk, {needed} are needed; {refused}")))
}

async fn put(
    objects: &Arc<Objects>,
    node: NodeId,
    chunk: ChunkRef,
    sealed: Arc<SealedChunk>,
) -> Result<(), String> {
    let cx = &objects.cx;
    if node == cx.config.node {
        return store_local(objects, chunk, sealed).await;
    }
    let sealed_ms = sealed.sealed_ms;
    let sealed = ChunkBytes(bytes::Bytes::from_owner(SharedChunk(sealed)));
    let reply = ask(cx, node, about_chunk::Put { chunk, sealed_ms, sealed }, PUT_MS_MAX).await;
    reply.map_err(|e| e.to_string())?
}

/// Lends a chunk's bytes to a request without copying them.
struct SharedChunk(Arc<SealedChunk>);

impl AsRef<[u8]> for SharedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// Writes a chunk to this node's own disk.
pub async fn store_local(
    objects: &Arc<Objects>,
    chunk: ChunkRef,
    sealed: Arc<SealedChunk>,
) -> Result<(), String> {
    let cx = &objects.cx;
    // A rolled-back node applies nothing, and deletes chunks that its state does not name.
    let out = cx.shards.first().map(|shard| shard.group.rolled_back()).unwrap_or_default();
    if let Some(why) = out.get(&cx.config.node) {
        return Err(format!("this node is excluded: {why}"));
    }
    let store = objects.store.clone();
    let written = blocking(move || store.put(&chunk, &sealed)).await;
    written.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}

/// Reads an undamaged chunk from this node's disk.
pub async fn load_local(objects: &Arc<Objects>, chunk: ChunkRef) -> Option<SealedChunk> {
    let store = objects.store.clone();
    blocking(move || store.get(&chunk)).await.ok()?
}

/// Reads a local chunk that passes `check`.
pub async fn read_local<T: Send + 'static>(
    objects: &Arc<Objects>,
    chunk: ChunkRef,
    check: &ChunkCheck<T>,
) -> Option<T> {
    run_check(check, &Arc::new(load_local(objects, chunk).await?)).await
}

/// Verifies an encrypted chunk and converts it, for example by decrypting it.
pub type ChunkCheck<T> = Arc<dyn Fn(&[u8]) -> Option<T> + Send + Sync>;

/// Checks only the tag. That is enough for a copy, whose file hash was verified when it was read.
pub fn has_tag(chunk: ChunkRef) -> ChunkCheck<()> {
    Arc::new(move |bytes| (chunk_tag(bytes) == Some(chunk.tag)).then_some(()))
}

/// Whether the state names this version of a chunk. It may have been replaced or deleted.
pub fn is_named(shard: &Shard, chunk: &ChunkRef) -> Result<bool> {
    Ok(shard.view(|kv| read::tag(kv, &chunk.of, chunk.index))? == Some(chunk.tag))
}

/// Fetches a chunk that passes `check` from the bucket or from another node.
///
/// Returns `None` only if every place that could have it answered.
pub async fn fetch<T: Send + 'static>(
    objects: &Arc<Objects>,
    shard: &Shard,
    chunk: ChunkRef,
    check: &ChunkCheck<T>,
) -> Result<Option<(T, Arc<SealedChunk>)>> {
    let placement = shard.view(Placement::read)?;
    let mut in_bucket = Ok(None);
    if placement.needs_bucket() {
        let bucket = objects.buckets.open(shard.number, &placement.folder);
        in_bucket = async { bucket.await?.get(chunk).await }.await;
    }
    if let Ok(Some(sealed)) = &in_bucket
        && let Some(made) = run_check(check, sealed).await
    {
        return Ok(Some((made, sealed.clone())));
    }
    if placement.phase != Phase::Bucket
        && let Some(found) = fetch_from_nodes(&objects.cx, shard, chunk, check).await?
    {
        return Ok(Some(found));
    }
    in_bucket.map_err(to_client)?;
    if shard.view(Placement::read)? != placement {
        return Err(not_done("the chunk is being moved"));
    }
    Ok(None)
}

/// Asks the other nodes in turn for a chunk that passes `check`.
///
/// Returns `None` only if all of them answered and none has it.
pub async fn fetch_from_nodes<T: Send + 'static>(
    cx: &Arc<Context>,
    shard: &Shard,
    chunk: ChunkRef,
    check: &ChunkCheck<T>,
) -> Result<Option<(T, Arc<SealedChunk>)>> {
    let members = shard.group.members();
    let mut silent = None;
    let others = members.voters.iter().chain(&members.learners);
    for node in others.filter(|n| **n != cx.config.node) {
        match ask(cx, *node, about_chunk::Get(chunk), GET_MS_MAX).await {
            Ok(Some((sealed_ms, bytes))) => {
                let sealed = Arc::new(SealedChunk { sealed_ms, bytes: bytes.into_vec() });
                if let Some(made) = run_check(check, &sealed).await {
                    return Ok(Some((made, sealed)));
                }
            }
            Ok(None) => {}
            Err(e) => {
                silent = Some(format!("cannot fetch chunk {} from node {node}: {e}", chunk.index))
            }
        }
    }
    silent.map_or(Ok(None), |why| Err(not_done(why)))
}

async fn run_check<T: Send + 'static>(
    check: &ChunkCheck<T>,
    sealed: &Arc<SealedChunk>,
) -> Option<T> {
    let (check, sealed) = (check.clone(), sealed.clone());
    blocking(move || check(&sealed.bytes)).await.ok()?
}
