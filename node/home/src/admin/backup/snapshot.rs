//! Keeps a view of all shards at one instant while a backup reads it.

use super::shards::{catch_up, commit, commit_everywhere};
use crate::context::{Context, blocking};
use crate::error::{Result, invalid, not_done};
use crate::forward::Home;
use crate::shard::Shard;
use parking_lot::Mutex;
use quorate_core::types::{WallMs, codec};
use quorate_home::backup::parts;
use quorate_home::command::BackupStep;
use quorate_home::read;
use quorate_protocol::backup::{BACKUP_VERSION, Binary};
use quorate_raft::store::View;
use std::sync::Arc;

/// How long writes wait if this node fails while it takes a snapshot.
const HOLD_MS: u64 = 1_000;
const ATTEMPTS_MAX: usize = 16;
/// An unused snapshot ends after one or two of these, because the store cannot reuse its pages.
const IDLE_MS: u64 = 300_000;

#[derive(Default)]
struct Snapshot {
    at_ms: WallMs,
    /// Each view includes at least the log up to its index.
    indexes: Vec<u64>,
    views: Vec<Arc<dyn View>>,
    is_idle: bool,
}

/// The node's only snapshot.
#[derive(Default)]
pub struct Slot(Arc<Mutex<Snapshot>>);

pub fn require_newest(cx: &Context, at_ms: WallMs) -> Result<()> {
    let is_newest = cx.shards[0].view(read::meta)?.backup.begun_ms == Some(at_ms);
    is_newest.then_some(()).ok_or_else(|| invalid("another backup has begun; run one at a time"))
}

/// Refuses a backup of new nodes that were not restored.
///
/// It would become the newest backup, and those of the lost home would expire.
pub async fn require_same_home(home: &Home, first_ms: Option<WallMs>) -> Result<()> {
    catch_up(home, 0).await?;
    let shards = &home.parts.shards;
    let is_unused = |shard: &Shard| shard.view(read::meta).is_ok_and(|meta| meta.is_unused());
    let why = if shards.iter().all(is_unused) {
        "this home has no chats, so there is nothing to back up"
    } else if first_ms.is_some() && first_ms != shards[0].view(read::meta)?.backup.first_ms {
        "this home neither wrote the target's newest backup, nor was restored from that target"
    } else {
        return Ok(());
    };
    Err(invalid(format!(
        "{why}; if it replaces a lost home, run `quorate home restore` on empty nodes"
    )))
}

/// Takes the views between two equal readings of all commit indexes, so they show one instant.
async fn take(home: &Home, at_ms: WallMs) -> Result<Snapshot> {
    let shards = &home.parts.shards;
    let hold_ms = if shards.len() > 1 { HOLD_MS } else { 0 };
    for _ in 0..ATTEMPTS_MAX {
        let indexes = catch_up(home, hold_ms).await?;
        let views = shards.iter().map(|shard| shard.snapshot()).collect::<Result<_>>()?;
        if shards.len() == 1 || catch_up(home, hold_ms).await? == indexes {
            return Ok(Snapshot { at_ms, indexes, views, is_idle: false });
        }
    }
    Err(not_done("the shards kept changing while the snapshot was taken"))
}

impl Slot {
    pub async fn begin(&self, home: &Home) -> Result<WallMs> {
        let (cx, at_ms) = (home.parts.clone(), home.parts.clock.wall());
        commit_everywhere(home, &BackupStep::Begun { at_ms }).await?;
        let snapshot = take(home, at_ms).await;
        catch_up(home, 0).await?;
        *self.0.lock() = snapshot?;
        let slot = self.0.clone();
        tokio::spawn(async move {
            while cx.pause(IDLE_MS).await {
                let mut snapshot = slot.lock();
                if snapshot.at_ms != at_ms {
                    return;
                }
                if std::mem::replace(&mut snapshot.is_idle, true) {
                    break;
                }
            }
            slot.lock().views.clear();
        });
        Ok(at_ms)
    }

    pub fn keep_alive(&self) {
        self.0.lock().is_idle = false;
    }

    fn with<T>(&self, at_ms: WallMs, get: impl FnOnce(&mut Snapshot) -> Option<T>) -> Result<T> {
        let found =
            Some(&mut *self.0.lock()).filter(|snapshot| snapshot.at_ms == at_ms).and_then(get);
        found.ok_or_else(|| invalid("the node no longer has the snapshot; run the backup again"))
    }

    /// Encodes the index page or the part after a key.
    pub async fn read(
        &self,
        at_ms: WallMs,
        shard: u32,
        after: Binary,
        is_index: bool,
    ) -> Result<Binary> {
        let view = self.with(at_ms, |snapshot| snapshot.views.get(shard as usize).cloned())?;
        let file = blocking(move || match is_index {
            true => parts::index(&*view, &after.0).map(|page| codec::encode(BACKUP_VERSION, &page)),
            false => parts::part(&*view, &after.0),
        });
        file.await?.map(Binary).map_err(not_done)
    }

    pub async fn complete(&self, home: &Home, at_ms: WallMs) -> Result<()> {
        let indexes = self.with(at_ms, |snapshot| {
            snapshot.views.clear();
            Some(snapshot.indexes.clone())
        })?;
        quorate_net::failpoint!("home::backup_before_complete");
        for (shard, index) in (0..).zip(indexes) {
            commit(home, shard, &BackupStep::Completed { at_ms, index }).await?;
        }
        Ok(())
    }
}
