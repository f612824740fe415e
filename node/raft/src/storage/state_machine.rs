//! openraft's state machine: the engine's [`Machine`] over a state store.
//!
//! Each batch of entries is applied in one transaction that includes the applied position. These
//! commits are not durable. A snapshot is a durable commit, after which the log may be purged.
//!
//! The state is copied into a file only for a follower that is behind the log, or if the store
//! does not survive crashes. The file is written from a consistent view while applying continues.

use super::snapshot::{self, AppliedState, Reader, SnapshotError};
use super::state_error::StateError;
use crate::planted;
use crate::space::{Reservation, Space};
use crate::store::{Changes, REDB_FILE, Store, StoreError, Txn, Usage, View, checksums, walk};
use crate::wal::disk::create_dir_durably;
use crate::wal::{Fatal, Floor, GroupWal, WalError};
use crate::{
    GroupId, LeaderId, LogId, Reply, SnapshotFile, SnapshotMeta, StoredMembership, TypeConfig,
};
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use quorate_core::migration;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::transaction::count_rows;
use quorate_net::workers::{ChangeSignals, ChangedRows};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Entries applied in one transaction, at most.
pub const APPLY_ENTRIES_MAX: usize = 512;
/// Command bytes applied in one transaction, at most (one entry may exceed it).
pub const APPLY_BYTES_MAX: usize = 8 << 20;
/// A batch up to this size is applied on the runtime's thread, which saves two thread switches.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// After a batch that took longer, the next one is applied on a blocking thread.
const INLINE_TIME_MAX: Duration = Duration::from_millis(5);
/// The interval of durable commits while a transfer postpones snapshots.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// A copy of the state that is too large by less than this stays until the next snapshot.
const OUTDATED_BYTES_MIN: u64 = 1 << 20;

/// Held while applying on the runtime, so that a slow disk blocks at most one of its threads.
static APPLYING_INLINE: Mutex<()> = Mutex::new(());

pub type Snapshot = openraft::Snapshot<LeaderId, crate::Membership, SnapshotSource>;

/// The handle that openraft passes around instead of a snapshot's content.
#[derive(Clone, Debug)]
pub enum SnapshotSource {
    Local(StateReader),
    Received(SnapshotFile),
}

impl SnapshotSource {
    /// Returns a file that is at least as new as the snapshot. May copy the whole state.
    pub fn into_file(self) -> io::Result<(SnapshotMeta, SnapshotFile)> {
        let file = match self {
            Self::Local(reader) => reader.0.export()?,
            Self::Received(file) => file,
        };
        Ok((Reader::open(&file.path)?.state.snapshot_meta(), file))
    }

    /// Postpones new snapshots while the result lives, which keeps the log after this one.
    ///
    /// Otherwise a follower of a busy group would be behind the log again after each transfer.
    pub(crate) fn hold_log(&self) -> Option<Arc<()>> {
        match self {
            Self::Local(reader) => Some(reader.0.transfers.clone()),
            Self::Received(_) => None,
        }
    }
}

struct MachineState {
    group: GroupId,
    store: Arc<dyn Store>,
    machine: Arc<dyn Machine>,
    snapshots: PathBuf,
    incoming: PathBuf,
    wal: GroupWal,
    fatal: Fatal,
    state: Mutex<AppliedState>,
    /// The newest snapshot. Locked before `file`.
    durable: Mutex<Option<AppliedState>>,
    /// A copy of the state that is at least as new as that snapshot.
    file: Mutex<Option<(AppliedState, SnapshotFile)>>,
    /// Held while a file is written for followers, so that they share it.
    exporting: Mutex<()>,
    /// Each transfer to a follower holds a clone.
    transfers: Arc<()>,
    /// When the last durable commit during a transfer ended. Locked while one runs.
    synced: Mutex<Instant>,
    /// The last result of [`Store::reclaim`], and the applied index before it.
    usage: Mutex<Option<(u64, Usage)>>,
    /// Whether the last batch took longer than [`INLINE_TIME_MAX`].
    slow: AtomicBool,
    signals: Arc<ChangeSignals>,
}

pub struct StateMachine(Arc<MachineState>);

/// Reads a group's applied state. Clones are handles to the same one.
#[derive(Clone)]
pub struct StateReader(Arc<MachineState>);

impl std::fmt::Debug for StateReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StateReader(group {}, {})", self.0.group, self.0.store.name())
    }
}

/// Like [`Store::read`], but returns the result of `f`.
fn read<R>(store: &dyn Store, f: impl FnOnce(&dyn View) -> R) -> Result<R, KvError> {
    let (mut f, mut out) = (Some(f), None);
    store.read(&mut |view| out = f.take().map(|f| f(view)))?;
    out.ok_or_else(|| KvError("the store returned no view".into()))
}

fn applied_state(group: GroupId, view: &dyn View) -> Result<AppliedState, StateError> {
    match view.meta()? {
        None => Ok(AppliedState::default()),
        Some(bytes) => AppliedState::decode(&bytes)
            .map_err(|e| StateError::AppliedState { group, reason: e.to_string() }),
    }
}

impl StateMachine {
    /// Opens a group's state, and loads the newest snapshot in `dir` if the store is older.
    ///
    /// # Errors
    /// [`StateError::Behind`] if the log was purged beyond the state.
    pub fn open(
        store: Arc<dyn Store>,
        machine: Arc<dyn Machine>,
        dir: &Path,
        group: GroupId,
        wal: GroupWal,
        fatal: Fatal,
    ) -> Result<Self, StateError> {
        let (snapshots, incoming) = (dir.join("snapshots"), dir.join("incoming"));
        for d in [&snapshots, &incoming] {
            create_dir_durably(d)
                .map_err(|source| SnapshotError::Io { file: d.clone(), source })?;
        }
        let current = newest_snapshot(&snapshots, group)?;
        let state = read(&*store, |view| applied_state(group, view))??;
        let inner = MachineState {
            group,
            store,
            machine,
            snapshots,
            incoming,
            wal,
            fatal,
            state: Mutex::new(state),
            durable: Mutex::default(),
            file: Mutex::default(),
            exporting: Mutex::default(),
            transfers: Arc::default(),
            synced: Mutex::new(Instant::now()),
            usage: Mutex::default(),
            slow: AtomicBool::new(false),
            signals: Arc::default(),
        };
        if let Some((s, file)) = current {
            if s.applied > inner.state.lock().applied {
                tracing::info!(group, snapshot = %file.id, "rebuilding the state from a snapshot");
                inner.load(&s, &file)?;
            }
            *inner.durable.lock() = Some(s.clone());
            *inner.file.lock() = Some((s, file));
        }
        planted::forget_tombstones(&*inner.machine, &*inner.store, &inner.state)?;
        let applied = inner.state.lock().applied.map(|l| l.index);
        if let (Some(purged), _) = inner.wal.bounds()
            && applied.is_none_or(|a| a < purged.index)
        {
            return Err(StateError::Behind { group, applied, purged: purged.index });
        }
        // The store was just opened or loaded, so all of it is durable.
        if applied.is_some() && inner.store.is_crash_safe() {
            let state = inner.state.lock().clone();
            inner.set_durable(state)?;
        }
        inner.wal.set_floor(Floor::Applied(applied))?;
        Ok(Self(Arc::new(inner)))
    }

    pub fn reader(&self) -> StateReader {
        StateReader(self.0.clone())
    }
}

impl StateReader {
    /// Runs `f` on a consistent view of the applied state.
    pub fn view<R>(&self, f: impl FnOnce(&dyn KvRead) -> R) -> Result<R, KvError> {
        read(&*self.0.store, |view| count_rows(view, f))
    }

    /// Returns a view that later entries do not change, and that does not delay them.
    pub fn fixed_view(&self) -> Result<Arc<dyn View>, KvError> {
        Ok(self.0.store.view()?)
    }

    /// Returns the signals that tell workers what has changed.
    pub fn signals(&self) -> &Arc<ChangeSignals> {
        &self.0.signals
    }

    pub fn applied(&self) -> Option<LogId> {
        self.0.state.lock().applied
    }

    pub fn members(&self) -> StoredMembership {
        self.0.state.lock().members.clone()
    }

    /// The log index of the applied membership.
    pub(crate) fn members_index(&self) -> Option<u64> {
        self.0.state.lock().members.log_id().map(|id| id.index)
    }

    /// Returns the applied index and a BLAKE3 hash of all rows, to compare nodes.
    ///
    /// Reads the whole store, so call it on a blocking thread.
    pub fn state_hash(&self) -> Result<(Option<u64>, [u8; 32]), KvError> {
        let view = self.0.store.view()?;
        let s = applied_state(self.0.group, &*view).map_err(|e| KvError(e.to_string()))?;
        let mut h = blake3::Hasher::new();
        walk::<KvError>(&*view, |k, v| {
            for part in [k, v] {
                h.update(&(part.len() as u64).to_le_bytes());
                h.update(part);
            }
            Ok(())
        })?;
        Ok((s.applied.map(|l| l.index), *h.finalize().as_bytes()))
    }

    /// The directory for incoming snapshots, on the same file system as finished ones.
    pub fn incoming_dir(&self) -> &Path {
        &self.0.incoming
    }

    pub fn snapshot(&self) -> Option<SnapshotFile> {
        self.0.file()
    }

    /// The bytes that the last snapshot had to copy.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.0.file().filter(|_| !self.0.store.is_crash_safe()).map_or(0, |file| file.len)
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.0.store.stored_bytes()
    }

    /// See [`Store::reclaim`]. Call it on a blocking thread.
    pub(crate) fn reclaim(&self, is_urgent: bool) -> Result<Usage, StoreError> {
        let index = self.applied().map_or(0, |id| id.index);
        let usage = self.0.store.reclaim(is_urgent)?;
        *self.0.usage.lock() = Some((index, usage));
        Ok(usage)
    }

    /// See [`Store::scrub`]. Call it on a blocking thread.
    pub(crate) fn scrub(&self) -> Result<Option<bool>, StoreError> {
        self.0.store.scrub()
    }

    /// Reports a [`Store::failure`] to the fatal handler. Returns whether there was one.
    pub(crate) fn report_failure(&self) -> bool {
        self.0.store.failure().map(self.0.fatal("using the state")).is_some()
    }

    /// Returns the store's disk space, as it was last measured.
    pub fn usage(&self) -> Usage {
        self.0.usage.lock().map(|(_, usage)| usage).unwrap_or_default()
    }

    /// Whether a new snapshot would delete the copy of the state, or replace it by a smaller one.
    pub(crate) fn has_outdated_copy(&self, is_urgent: bool) -> bool {
        let live_bytes = if self.0.store.is_crash_safe() { 0 } else { self.usage().live_bytes };
        let spare = OUTDATED_BYTES_MIN + if is_urgent { 0 } else { live_bytes / 4 };
        let (applied, is_in_use) = (self.applied(), Arc::strong_count(&self.0.transfers) > 1);
        let file = self.0.file.lock();
        !is_in_use
            && file.as_ref().is_some_and(|(s, f)| s.applied < applied && f.len > live_bytes + spare)
    }

    /// Makes the state durable and marks a clean stop. Nothing may be applied afterwards.
    pub fn close(&self) -> Result<(), StoreError> {
        self.0.store.close()
    }
}

/// The newest readable snapshot in `dir`; unfinished and older files are removed.
fn newest_snapshot(
    dir: &Path,
    group: GroupId,
) -> Result<Option<(AppliedState, SnapshotFile)>, SnapshotError> {
    let io = |source| SnapshotError::Io { file: dir.to_owned(), source };
    let mut best: Option<(AppliedState, SnapshotFile)> = None;
    for entry in std::fs::read_dir(dir).map_err(io)? {
        let path = entry.map_err(io)?.path();
        if path.extension().is_some_and(|e| e == "tmp") {
            std::fs::remove_file(&path).map_err(io)?;
            continue;
        }
        let Some(id) = path
            .file_stem()
            .and_then(|s| s.to_str())
            .filter(|_| path.extension().is_some_and(|e| e == snapshot::EXT))
        else {
            continue;
        };
        let r = match Reader::open(&path) {
            Ok(r) if r.group == group => r,
            Ok(r) => {
                let reason = format!("it belongs to group {}, not {group}", r.group);
                return Err(SnapshotError::Damaged { file: path, reason });
            }
            Err(e @ SnapshotError::Damaged { .. }) => {
                // If this snapshot was needed, comparing the log with the state fails later.
                tracing::error!(error = %e, "a snapshot cannot be used");
                continue;
            }
            Err(e) => return Err(e),
        };
        let len = std::fs::metadata(&path).map_err(io)?.len();
        let file = SnapshotFile { id: id.to_owned(), path: path.clone(), len };
        if best.as_ref().is_none_or(|(s, _)| s.applied < r.state.applied) {
            remove(best.replace((r.state, file)).map(|(_, older)| older));
        } else {
            remove(Some(file));
        }
    }
    Ok(best)
}

impl MachineState {
    /// Reports a storage failure to the fatal handler and converts it for openraft.
    fn fatal<E: std::fmt::Display>(&self, what: &str) -> impl Fn(E) -> io::Error {
        move |e| {
            // Only the first error names the cause, which decides the advice for the operator.
            let cause = self.store.failure().map_or_else(|| e.to_string(), |e| e.to_string());
            let reason = format!("group {}: {what}: {cause}", self.group);
            self.fatal.report(&reason);
            io::Error::other(reason)
        }
    }

    /// Verifies a snapshot and replaces the store with it.
    fn load(&self, state: &AppliedState, file: &SnapshotFile) -> Result<(), StateError> {
        Reader::open(&file.path)?.verify()?;
        let mut r = Reader::open(&file.path)?;
        self.signals.keys.reset(false);
        self.store.replace(&mut || Ok(r.next_rows()?), state.encode())?;
        *self.state.lock() = state.clone();
        self.signals.report(ChangedRows::All);
        Ok(())
    }

    fn apply_batch(&self, batch: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let began = Instant::now();
        let mut state = self.state.lock().clone();
        let (changes, replies) = read(&*self.store, |view| self.run(view, &batch, &mut state))
            .map_err(self.fatal("reading the state"))?
            .inspect_err(|_| self.note_unanswered(&batch))
            .map_err(self.fatal("applying an entry"))?;
        quorate_net::failpoint!("state::commit", |_| Err(io::Error::other("failpoint")));
        let changed = ChangedRows::of(changes.rows.keys());
        let last = batch.last().map_or(0, |(entry, _)| entry.log_id.index);
        self.signals.keys.note(last, changes.rows.keys());
        self.store.commit(changes, false).map_err(self.fatal("committing applied entries"))?;
        *self.state.lock() = state;
        self.slow.store(began.elapsed() > INLINE_TIME_MAX, Ordering::Relaxed);
        for ((_, responder), reply) in batch.into_iter().zip(replies) {
            if let Some(r) = responder {
                r.send(reply);
            }
        }
        self.signals.report(changed);
        Ok(())
    }

    /// Tells a later salvage that it need not repeat a failed batch exactly.
    fn note_unanswered(&self, batch: &[EntryResponder<TypeConfig>]) {
        // Without a responder, another leader or an earlier process may have answered.
        if let Some((entry, _)) = batch.iter().find(|(_, responder)| responder.is_some()) {
            let database = self.snapshots.with_file_name(REDB_FILE);
            // Without the note, a salvage is only more careful.
            let _ = checksums::note_unanswered(&database, entry.log_id.index);
        }
    }

    fn run(
        &self,
        view: &dyn View,
        batch: &[EntryResponder<TypeConfig>],
        state: &mut AppliedState,
    ) -> Result<(Changes, Vec<Reply>), KvError> {
        let mut txn = Txn::new(view);
        let mut replies = Vec::with_capacity(batch.len());
        for (entry, responder) in batch {
            let id = entry.log_id;
            replies.push(match &entry.payload {
                EntryPayload::Blank => Reply::default(),
                EntryPayload::Normal(_) if planted::skips_entry(responder.is_some()) => {
                    Reply::default()
                }
                EntryPayload::Normal(c) => {
                    let at = Position { term: id.leader_id.term, index: id.index };
                    Reply(migration::apply_command(&*self.machine, &mut txn, at, &c.0)?)
                }
                EntryPayload::Membership(m) => {
                    state.members = StoredMembership::new(Some(id), m.clone());
                    Reply::default()
                }
            });
            state.applied = Some(id);
        }
        Ok((txn.into_changes(Some(state.encode())), replies))
    }

    fn file(&self) -> Option<SnapshotFile> {
        self.file.lock().as_ref().map(|(_, file)| file.clone())
    }

    fn sync(&self) -> io::Result<()> {
        self.store.commit(Changes::default(), true).map_err(self.fatal("making the state durable"))
    }

    /// Makes `state` survive a crash: in the store, or in a file with the rows of `copy`.
    fn build(&self, state: AppliedState, copy: Option<&dyn View>) -> io::Result<()> {
        match copy {
            Some(view) => drop(self.write_file(view)?),
            None => self.sync()?,
        }
        Ok(self.set_durable(state)?)
    }

    /// Returns a file for a follower, and writes one if there is no sound one.
    fn export(&self) -> io::Result<SnapshotFile> {
        let _exporting = self.exporting.lock();
        if let Some(file) = self.file() {
            match snapshot::verify(&file.path) {
                Ok(()) => return Ok(file),
                Err(e) => tracing::warn!("{e}; writing a new one"),
            }
        }
        let bytes = self.store.stored_bytes();
        let _space = Reservation::new(&self.snapshots, bytes).ok_or_else(|| {
            let mib = bytes >> 20;
            io::Error::other(format!("a follower needs a snapshot; free {mib} MiB on this disk"))
        })?;
        self.write_file(&*self.store.view()?)
    }

    fn write_file(&self, view: &dyn View) -> io::Result<SnapshotFile> {
        let state = applied_state(self.group, view).map_err(io::Error::other)?;
        let tmp = snapshot::write(&self.snapshots, self.group, &state, view)
            .map_err(self.fatal("writing a snapshot"))?;
        // A restart would load a file that is newer than the store.
        self.sync()?;
        let file =
            snapshot::publish(&self.snapshots, tmp).map_err(self.fatal("publishing a snapshot"))?;
        self.set_file(state, file.clone());
        Ok(file)
    }

    /// Keeps `new` unless a newer snapshot was taken or installed meanwhile. Deletes the other file.
    fn set_file(&self, state: AppliedState, new: SnapshotFile) {
        let (durable, mut file) = (self.durable.lock(), self.file.lock());
        let known = durable.iter().chain(file.iter().map(|(s, _)| s));
        let obsolete = if known.map(|s| s.applied).max() > Some(state.applied) {
            Some(new)
        } else {
            let path = new.path.clone();
            file.replace((state, new)).map(|(_, old)| old).filter(|old| old.path != path)
        };
        drop((durable, file));
        remove(obsolete);
    }

    /// Records a snapshot, deletes an older file, and lets the log purge the covered entries.
    fn set_durable(&self, state: AppliedState) -> Result<(), WalError> {
        let mut durable = self.durable.lock();
        // A snapshot that was installed while this one was built is newer.
        if durable.as_ref().is_some_and(|s| s.applied > state.applied) {
            return Ok(());
        }
        self.wal.set_floor(Floor::Applied(state.applied.map(|l| l.index)))?;
        let obsolete = self.file.lock().take_if(|(s, _)| s.applied < state.applied);
        *durable = Some(state);
        drop(durable);
        remove(obsolete.map(|(_, file)| file));
        Ok(())
    }

    /// Limits the replay after a crash while a transfer postpones snapshots.
    fn sync_if_due(self: Arc<Self>) {
        if self.synced.try_lock().is_some_and(|at| at.elapsed() >= SYNC_EVERY) {
            quorate_platform::spawn_blocking(move || {
                // A failure has been reported to the fatal handler.
                if let Some(mut at) = self.synced.try_lock()
                    && self.sync().is_ok()
                {
                    *at = Instant::now();
                }
            });
        }
    }

    fn install(&self, meta: &SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        let r = Reader::open(&file.path)?;
        let state = r.state.clone();
        if r.group != self.group || state.snapshot_meta() != *meta {
            let reason = format!("it is not the snapshot announced for group {}", self.group);
            return Err(SnapshotError::Damaged { file: file.path, reason }.into());
        }
        r.verify()?;
        // Publish first, so that a restart after a crash finds the file and loads it.
        let file =
            snapshot::publish(&self.snapshots, file).map_err(self.fatal("keeping a snapshot"))?;
        self.load(&state, &file).map_err(self.fatal("installing a snapshot"))?;
        self.set_file(state.clone(), file);
        Ok(self.set_durable(state)?)
    }
}

/// Deletes a file. If that fails, the next start tries again.
fn remove(file: Option<SnapshotFile>) {
    if let Some(file) = file {
        let _ = std::fs::remove_file(file.path);
    }
}

async fn off_runtime<R: Send + 'static>(
    f: impl FnOnce() -> io::Result<R> + Send + 'static,
) -> io::Result<R> {
    quorate_platform::spawn_blocking(f).await.map_err(io::Error::other)?
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let s = self.0.state.lock().clone();
        Ok((s.applied, s.members))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.len() < APPLY_ENTRIES_MAX && bytes < APPLY_BYTES_MAX {
                let Some(next) = entries.next().await else {
                    break;
                };
                let (entry, responder) = next?;
                if let EntryPayload::Normal(c) = &entry.payload {
                    bytes += c.0.len();
                }
                batch.push((entry, responder));
            }
            if batch.is_empty() {
                return Ok(());
            }
            let inner = self.0.clone();
            if bytes <= INLINE_BYTES_MAX
                && !inner.slow.load(Ordering::Relaxed)
                && !inner.store.is_congested()
                && let Some(_only) = APPLYING_INLINE.try_lock()
            {
                inner.apply_batch(batch)?;
                continue;
            }
            off_runtime(move || inner.apply_batch(batch)).await?;
        }
    }

    /// Postpones a snapshot during a transfer, or if it might fill the disk.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let inner = self.0.clone();
        let transferring = Arc::strong_count(&inner.transfers) > 1;
        if transferring && !force && !Space::of(&inner.snapshots).is_some_and(Space::is_low) {
            inner.sync_if_due();
            return None;
        }
        let applied = inner.durable.lock().as_ref().and_then(|s| s.applied);
        let index = applied.map_or(0, |l| l.index);
        let mut bytes = self.reader().copied_bytes() + inner.wal.bytes_after(index);
        // After a deletion, the new copy is much smaller than the last one.
        let usage = inner.usage.lock().filter(|_| !inner.store.is_crash_safe());
        if let Some((measured_at, usage)) = usage.filter(|(at, _)| *at >= index) {
            bytes = bytes.min(usage.live_bytes + inner.wal.bytes_after(measured_at));
        }
        let space = Reservation::new(&inner.snapshots, bytes);
        if space.is_none() && !force {
            return None;
        }
        Some(Builder { _space: space, ..self.get_snapshot_builder().await })
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let store = self.0.store.clone();
        let view = match store.is_crash_safe() {
            true => None,
            false => Some(off_runtime(move || Ok(store.view()?)).await),
        };
        Builder { inner: self.0.clone(), state: self.0.state.lock().clone(), view, _space: None }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        source: SnapshotSource,
    ) -> io::Result<()> {
        let (inner, meta) = (self.0.clone(), meta.clone());
        off_runtime(move || inner.install(&meta, source.into_file()?.1)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let meta = self.0.durable.lock().as_ref().map(AppliedState::snapshot_meta);
        Ok(meta.map(|meta| Snapshot { meta, snapshot: SnapshotSource::Local(self.reader()) }))
    }
}

pub struct Builder {
    inner: Arc<MachineState>,
    /// The applied state when openraft asked for the snapshot.
    state: AppliedState,
    /// The rows at that time, if they have to be copied.
    view: Option<io::Result<Arc<dyn View>>>,
    _space: Option<Reservation>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotSource;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let view = match &self.view {
            Some(Ok(view)) => Some(view.clone()),
            Some(Err(e)) => return Err(io::Error::other(e.to_string())),
            None => None,
        };
        let (inner, state) = (self.inner.clone(), self.state.clone());
        off_runtime(move || inner.build(state, view.as_deref())).await?;
        let snapshot = SnapshotSource::Local(StateReader(self.inner.clone()));
        Ok(Snapshot { meta: self.state.snapshot_meta(), snapshot })
    }
}
