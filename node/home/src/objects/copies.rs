//! Makes a change of voters wait until every chunk has enough copies.

use crate::error::{Result, not_done};
use crate::objects::Objects;
use crate::objects::wire::{about_chunk, ask};
use crate::shard::{Shard, blocking, sleep_ms};
use quorate_core::types::{Mono, NodeId};
use quorate_home::objects::copies::VoterChange;
use quorate_home::objects::placement::ChunkPlace;
use quorate_home::objects::{ChunkRef, Placement};
use quorate_home::read;
use quorate_platform::join_few;
use std::collections::BTreeSet;

/// Chunks in one question to a node.
const PAGE: usize = 512;
/// Timeout for that question.
const ASK_MS_MAX: u64 = 5_000;
/// Pause before a page is checked again.
const PAUSE_MS: u64 = 200;
/// For this long, a repeated command continues where the last one stopped.
const RESUME_MS_MAX: u64 = 600_000;

/// How far the chunks of a shard are checked. A request may time out before the last one.
pub struct CheckedChunks {
    change: VoterChange,
    through: ChunkRef,
    at: Mono,
}

/// Says for each chunk whether this node has its file.
pub async fn has_files(objects: &Objects, chunks: Vec<ChunkRef>) -> Result<Vec<bool>> {
    let (cx, store) = (&objects.cx, objects.store.clone());
    // A rolled-back node deletes chunks that its state does not name.
    if cx.shards.iter().any(|shard| shard.group.rolled_back().contains_key(&cx.config.node)) {
        return Err(not_done("this node is excluded"));
    }
    blocking(move || chunks.iter().take(PAGE).map(|chunk| store.has(chunk)).collect()).await
}

/// Waits until each chunk allows `change`. Gives up at a page that still fails after `wait_ms`.
pub async fn wait_for_copies(
    objects: &Objects,
    shard: &Shard,
    change: &VoterChange,
    wait_ms: u64,
) -> Result<()> {
    let (clock, mut asked) = (&objects.cx.clock, change.nodes());
    let until = clock.mono().saturating_add(wait_ms);
    let placement = shard.view(Placement::read)?;
    if placement.needs_bucket() && !change.voters.contains(&change.node) {
        let probe = about_chunk::Probe(placement.folder);
        while let Err(why) = ask(&objects.cx, change.node, probe.clone(), 4 * ASK_MS_MAX)
            .await
            .unwrap_or_else(|e| Err(e.to_string()))
        {
            if clock.mono() >= until {
                return Err(not_done(why));
            }
            sleep_ms(PAUSE_MS).await;
        }
    }
    let is_current = |last: &&CheckedChunks| {
        last.change == *change && clock.mono().saturating_sub(last.at) < RESUME_MS_MAX
    };
    let mut after =
        objects.checked.lock().get(&shard.number).filter(is_current).map(|last| last.through);
    loop {
        let page = shard.view(|kv| read::chunks_after(kv, after.as_ref(), PAGE))?;
        let Some(&through) = page.last() else { return Ok(()) };
        match check_page(objects, shard, change, page, &mut asked).await {
            Ok(()) => {
                let checked = CheckedChunks { change: change.clone(), through, at: clock.mono() };
                objects.checked.lock().insert(shard.number, checked);
                after = Some(through);
            }
            Err(e) if clock.mono() >= until => return Err(e),
            Err(_) => {
                asked = change.nodes();
                sleep_ms(PAUSE_MS).await;
            }
        }
    }
}

/// Drops the nodes that do not answer from `asked`, so that they do not delay every page.
async fn check_page(
    objects: &Objects,
    shard: &Shard,
    change: &VoterChange,
    mut page: Vec<ChunkRef>,
    asked: &mut BTreeSet<NodeId>,
) -> Result<()> {
    let (cx, placement) = (&objects.cx, shard.view(Placement::read)?);
    page.retain(|chunk| placement.place_of(chunk) != ChunkPlace::Bucket);
    if page.is_empty() {
        return Ok(());
    }
    let page = &page;
    let questions = asked.clone().into_iter().map(|node| async move {
        let files = match node == cx.config.node {
            true => has_files(objects, page.clone()).await,
            false => ask(cx, node, about_chunk::Has(page.clone()), ASK_MS_MAX).await.ok()?,
        };
        Some((node, files.ok().filter(|files| files.len() == page.len())?))
    });
    let answers = Vec::from_iter(join_few(questions).await.into_iter().flatten());
    *asked = answers.iter().map(|(node, _)| *node).collect();
    for (n, chunk) in page.iter().enumerate() {
        let holders = answers.iter().filter(|(_, files)| files[n]).map(|(node, _)| *node).collect();
        let Err(why) = change.check(asked, &holders) else { continue };
        if placement.place_of(chunk) == ChunkPlace::Either {
            let bucket = objects.buckets.open(shard.number, &placement.folder);
            if async { bucket.await?.has(chunk).await }.await == Ok(true) {
                continue;
            }
        }
        return Err(not_done(format!("chunk {} of object {}: {why}", chunk.index, chunk.of.blob)));
    }
    Ok(())
}
