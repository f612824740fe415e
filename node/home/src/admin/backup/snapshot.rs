//! Keeps views of all shards at one instant while a backup reads them.
//!
//! A continuous backup writes the present values of the changed rows, so every round is an ordinary
//! backup. It does not copy the raft log: only the version that wrote a log can replay it, the logs
//! of the shards have no common instant, and they contain refused content. The keys of the changed
//! rows are only in one node's memory, so a restart or an overflow leads to a full backup.

use super::served::ServedPages;
use super::shards::{catch_up, catch_up_with, commit, commit_everywhere};
use crate::error::{OperationError, Result, invalid, not_done, unavailable};
use crate::forward::Home;
use crate::shard::{Shard, blocking};
use parking_lot::Mutex;
use quorate_core::types::{WallMs, codec};
use quorate_home::backup::parts::{self, RowChanges};
use quorate_home::command::BackupStep;
use quorate_home::read;
use quorate_protocol::backup::{BACKUP_VERSION, BackupPurpose, IndexPage, Manifest, SnapshotRows};
use quorate_protocol::binary::Binary;
use quorate_raft::store::View;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long writes wait if this node fails while it takes a snapshot.
const HOLD_MS: u64 = 1_000;
const ATTEMPTS_MAX: usize = 16;
/// An unused snapshot ends after one or two of these, because the store cannot reuse its pages.
const IDLE_MS: u64 = 300_000;

struct Snapshot {
    /// Each view includes at least the log up to its index.
    indexes: Vec<u64>,
    views: Vec<Arc<dyn View>>,
    /// For each shard, at least the keys that changed since the previous snapshot.
    changed: Vec<Arc<[Vec<u8>]>>,
}

/// One run of `quorate home backup`.
#[derive(Default)]
struct Run {
    begun_ms: WallMs,
    /// By time: the latest one, and at most one more that a full backup still reads.
    snapshots: BTreeMap<WallMs, Snapshot>,
    served: ServedPages,
    /// The time of the last manifest that was approved for signing.
    signed_ms: Option<WallMs>,
    is_following: bool,
    is_idle: bool,
}

/// The node's only run.
#[derive(Default)]
pub struct Slot(Arc<Mutex<Run>>);

fn lost_snapshot() -> OperationError {
    unavailable(
        "the node has lost the backup's snapshot, for example in a restart; run the backup again",
    )
}

/// Fails if another run has begun. While backups are disabled, only pruning may go on.
pub async fn require_newest(home: &Home, begun_ms: WallMs, is_pruning: bool) -> Result<()> {
    let latest = || home.parts.cx.shards[0].view(read::meta).map(|meta| meta.backup.begun_ms);
    // A node that is behind must neither permit a removal, nor end a run that is the newest.
    if is_pruning || latest()? != Some(begun_ms) {
        catch_up_with(home, 0).await?;
    }
    let is_newest = latest()?.map_or(is_pruning, |latest| latest == begun_ms);
    let why = "another backup has begun, or backups were disabled; run one at a time";
    is_newest.then_some(()).ok_or_else(|| invalid(why))
}

/// Refuses a backup of new nodes that were not restored.
///
/// It would become the newest backup, and those of the lost home would expire.
pub async fn require_same_home(home: &Home, first_ms: Option<WallMs>) -> Result<()> {
    catch_up(home, 0).await?;
    let shards = &home.parts.cx.shards;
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

/// Fails if the home has no record of the backups up to `reached_ms`. Its own would replace them.
pub fn require_no_rollback(home: &Home, reached_ms: WallMs) -> Result<()> {
    let state = home.parts.cx.shards[0].view(read::meta)?.backup;
    // Without a backup that has begun, backups were disabled.
    let Some(begun_ms) = state.begun_ms else { return Ok(()) };
    let newest_ms = state.newest.map_or(0, |(at_ms, _)| at_ms);
    if reached_ms <= begun_ms.max(newest_ms).max(state.restored_ms) {
        return Ok(());
    }
    Err(invalid(
        "the target has later backups than this home knows of, so the home was started on old disks; \
         restore the newest backup, or keep the old state and back it up to another target with --new-target",
    ))
}

/// Takes a snapshot, and lets the writes go on that it has held.
async fn take_and_release(home: &Home) -> Result<Snapshot> {
    let snapshot = take(home).await;
    catch_up(home, 0).await?;
    snapshot
}

/// Takes the views between two equal readings of all commit indexes, so they show one instant.
async fn take(home: &Home) -> Result<Snapshot> {
    let shards = &home.parts.cx.shards;
    let hold_ms = if shards.len() > 1 { HOLD_MS } else { 0 };
    for _ in 0..ATTEMPTS_MAX {
        let indexes = catch_up(home, hold_ms).await?;
        let views = shards.iter().map(|shard| shard.group.snapshot()).collect::<Result<_>>()?;
        if shards.len() == 1 || catch_up(home, hold_ms).await? == indexes {
            return Ok(Snapshot { indexes, views, changed: Vec::new() });
        }
    }
    Err(not_done("the shards kept changing while the snapshot was taken"))
}

impl Slot {
    pub async fn begin(&self, home: &Home, purpose: BackupPurpose) -> Result<WallMs> {
        let (cx, begun_ms) = (home.parts.cx.clone(), home.parts.cx.clock.wall());
        let is_following = purpose == BackupPurpose::Follow;
        {
            let mut run = self.0.lock();
            *run = Run { begun_ms, is_following, ..Run::default() };
            // The command below then separates the noted changes from those in the first snapshot.
            cx.shards.iter().for_each(|shard| shard.group.signals().keys.reset(is_following));
        }
        let slot = self.0.clone();
        tokio::spawn(async move {
            loop {
                let is_running = cx.pause(IDLE_MS).await;
                let mut run = slot.lock();
                if run.begun_ms != begun_ms {
                    return;
                }
                if !is_running || std::mem::replace(&mut run.is_idle, true) {
                    *run = Run::default();
                    return cx
                        .shards
                        .iter()
                        .for_each(|shard| shard.group.signals().keys.reset(false));
                }
            }
        });
        let is_pruning = purpose == BackupPurpose::Prune;
        // Pruning must not make deletions wait again after `--disable`.
        if !is_pruning || home.parts.cx.shards[0].view(read::meta)?.backup.begun_ms.is_some() {
            commit_everywhere(home, &BackupStep::Begun { at_ms: begun_ms }).await?;
        }
        if !is_pruning {
            let snapshot = take_and_release(home).await?;
            self.with(begun_ms, |run| {
                run.served.add_snapshot(begun_ms, snapshot.views.len(), None);
                Some(run.snapshots.insert(begun_ms, snapshot))
            })?;
        }
        Ok(begun_ms)
    }

    /// Takes the snapshot after that of `since_ms`, unless an earlier attempt did.
    pub async fn advance(
        &self,
        home: &Home,
        begun_ms: WallMs,
        since_ms: WallMs,
        keep_ms: Option<WallMs>,
    ) -> Result<WallMs> {
        let at_ms = home.parts.cx.clock.wall().max(since_ms.saturating_add(1));
        // Otherwise concurrent requests could put an older snapshot after a newer one.
        self.with(begun_ms, |run| run.snapshots.range(since_ms..).next().map(drop))?;
        let mut snapshot = take_and_release(home).await?;
        self.with(begun_ms, |run| {
            let latest_ms = *run.snapshots.last_key_value()?.0;
            if latest_ms != since_ms {
                return (latest_ms > since_ms).then_some(Ok(latest_ms));
            }
            let shards = home.parts.cx.shards.iter().zip(&snapshot.indexes);
            let changed =
                shards.map(|(shard, at)| shard.group.signals().keys.take(*at).map(Arc::from));
            let Some(changed) = changed.collect() else {
                let why = "the node could not note all changes, so the next backup is a full one";
                return Some(Err(unavailable(why)));
            };
            snapshot.changed = changed;
            run.snapshots.retain(|at_ms, _| Some(*at_ms) == keep_ms);
            run.served.add_snapshot(at_ms, snapshot.views.len(), keep_ms);
            run.snapshots.insert(at_ms, snapshot);
            Some(Ok(at_ms))
        })?
    }

    pub fn keep_alive(&self) {
        self.0.lock().is_idle = false;
    }

    fn with<T>(&self, begun_ms: WallMs, get: impl FnOnce(&mut Run) -> Option<T>) -> Result<T> {
        let mut run = self.0.lock();
        let found = Some(&mut *run).filter(|run| run.begun_ms == begun_ms).and_then(get);
        found.ok_or_else(lost_snapshot)
    }

    /// Returns the manifest to sign, if `claimed` has exactly the pages that this node served.
    pub fn approve(&self, begun_ms: WallMs, claimed: &Manifest) -> Result<Manifest> {
        let own = self.with(begun_ms, |run| {
            Some(run.served.manifest(claimed).inspect(|own| run.signed_ms = Some(own.at_ms)))
        })?;
        own.ok_or_else(|| {
            invalid(
                "the manifest differs from the pages that this node served; run the backup again",
            )
        })
    }

    /// Encodes the index page or the part after a key.
    pub async fn read(
        &self,
        begun_ms: WallMs,
        of: SnapshotRows,
        after: Binary,
        is_index: bool,
    ) -> Result<Binary> {
        let (view, keys) = self.with(begun_ms, |run| {
            let (snapshot, shard) = (run.snapshots.get(&of.at_ms)?, of.shard as usize);
            let keys = match of.only_changes {
                true => snapshot.changed.get(shard)?.clone(),
                false => Arc::default(),
            };
            Some((snapshot.views.get(shard)?.clone(), keys))
        })?;
        let from = after.0.clone();
        let read = blocking(move || {
            let changes = RowChanges { kv: &*view, keys: &keys };
            let encode = |page: IndexPage| (codec::encode(BACKUP_VERSION, &page), Some(page));
            match (is_index, of.only_changes) {
                (true, true) => changes.index(&from).map(encode),
                (true, false) => parts::index(&*view, &from).map(encode),
                (false, true) => parts::part(&changes, &from).map(|file| (file, None)),
                (false, false) => parts::part(&*view, &from).map(|file| (file, None)),
            }
        });
        let (file, page) = read.await?.map_err(not_done)?;
        if let Some(page) = page {
            let hash = blake3::hash(&file).into();
            self.with(begun_ms, |run| {
                run.served.add_page(of, &after, &page, hash);
                Some(())
            })?;
        }
        Ok(Binary(file))
    }

    pub async fn complete(&self, home: &Home, begun_ms: WallMs, at_ms: WallMs) -> Result<()> {
        if self.with(begun_ms, |run| Some(run.signed_ms))? != Some(at_ms) {
            return Err(invalid("this backup has no signed manifest; run the backup again"));
        }
        let indexes = self.with(begun_ms, |run| {
            let snapshot = run.snapshots.get_mut(&at_ms)?;
            if !run.is_following {
                snapshot.views.clear();
            }
            Some(snapshot.indexes.clone())
        })?;
        quorate_net::failpoint!("home::backup_before_complete");
        for (shard, index) in (0..).zip(indexes) {
            commit(home, shard, &BackupStep::Completed { begun_ms, at_ms, index }).await?;
        }
        Ok(())
    }
}
