//! The write-ahead log: one per node, for all of its raft groups.
//!
//! ```text
//!  group 0 ─┐ append, vote, truncate, purge
//!  group 1 ─┼──▶ queue ──▶ writer thread ──▶ 000…1.wal 000…2.wal …   one fdatasync a batch
//!  group 2 ─┘      ▲                │
//!                  └── acknowledged ┘        ledger: what is durable, oldest segment
//! ```
//!
//! Groups share one log because an fdatasync costs about the same for one record as for a hundred.
//! Records that arrive during a sync form the next batch. See [`mod@format`] for the layout and
//! [`recovery`] for restarts.
//!
//! The log knows only positions and opaque bytes, and never retries a failed write.

pub mod advice;
pub mod disk;
pub mod dump;
pub(crate) mod error;
pub mod fatal;
pub mod format;
pub mod group;
mod handle;
pub mod recovery;
mod writer;

#[cfg(test)]
mod testdisk;
#[cfg(test)]
mod tests;

pub use self::disk::{Disk, DiskFile, RealDisk};
pub use self::fatal::Fatal;
pub use self::format::{EntryHeader, EntryKind, LogPos};
pub use self::group::Floor;
pub use self::handle::{GroupWal, NewEntry};
pub use self::recovery::Report;
pub use error::{WalError, WriteCallback};

use self::format::{Kind, WalId};
use self::group::{Cell, GroupLog};
use self::writer::{GroupSlot, Op, Start, Writer};
use crate::GroupId;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Bytes that may be queued for the writer before `append` waits.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Payload bytes put into one record before the next one is begun.
pub const RECORD_BYTES_MAX: usize = 32 << 20;
/// How long a committed position waits for a batch that it can be written with.
const COMMITTED_DELAY_MAX: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct WalOptions {
    /// Size at which a new segment is begun, in bytes.
    pub segment_bytes: u64,
    /// Maximum zeros preallocated after the records. Overwriting them changes no file metadata,
    /// which makes fdatasync cheaper.
    pub ahead_bytes: u64,
    /// Entry payloads kept in memory after they were written, in bytes, for all groups together.
    pub cache_bytes: usize,
    pub fatal: Fatal,
    /// A write that takes this long counts as a disk failure.
    pub hung_after: Duration,
    pub disk: Arc<dyn Disk>,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            ahead_bytes: 1 << 20,
            cache_bytes: 8 << 20,
            fatal: Fatal::default(),
            hung_after: Duration::from_secs(30),
            disk: Arc::new(RealDisk),
        }
    }
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub records: u64,
    pub bytes: u64,
    pub syncs: u64,
    /// Completion callbacks that reported success.
    pub acks: u64,
    pub segments_removed: u64,
}

#[derive(Default)]
struct Queue {
    ops: VecDeque<Op>,
    bytes: usize,
    /// Whether the writer waits for longer than [`COMMITTED_DELAY_MAX`].
    asleep: bool,
    closed: bool,
    failed: Option<String>,
}

/// The state that the writer shares with the handles.
pub struct Shared {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    options: WalOptions,
    wal_id: WalId,
    groups: Mutex<BTreeMap<GroupId, GroupSlot>>,
    files: RwLock<BTreeMap<u64, Arc<dyn DiskFile>>>,
    queue: Mutex<Queue>,
    wake: Condvar,
    /// Replaces `wake` in a simulation, where the writer is a task.
    queued: tokio::sync::Notify,
    room: tokio::sync::Notify,
    stats: Mutex<Stats>,
    /// Incremented before and after each batch, so it is odd while one is being written.
    turns: AtomicU64,
}

/// How many checks in a row must see the same batch before the disk counts as hung.
const HANG_CHECKS: u32 = 30;

/// Stops the node if a write hangs, or if the log's files were deleted.
///
/// Counts checks instead of time, so that a paused process does not blame its disk. Writes to
/// deleted files succeed, but would be lost when the process ends.
fn watch(shared: &Weak<Shared>, every: Duration) {
    let (mut seen, mut checks) = (0, 0);
    // `None` until the ledger has been seen.
    let mut missed: Option<u32> = None;
    loop {
        std::thread::sleep(every);
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let turn = shared.turns.load(Ordering::Acquire);
        checks = if turn % 2 == 1 && turn == seen { checks + 1 } else { 0 };
        seen = turn;
        let ledger = shared.dir.join(recovery::LEDGER_FILE);
        let there = shared.disk.open(&ledger);
        let gone = there.is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        missed = match gone {
            true => missed.map(|times| times + 1),
            false => Some(0),
        };
        // Wait for a second miss, in case the log is just being closed.
        if missed == Some(2) {
            let why = io::Error::new(io::ErrorKind::NotFound, "the file was removed");
            shared.fail(&WalError::io("keep", &ledger, why));
            return;
        }
        if checks >= HANG_CHECKS {
            let why = format!("the disk has not answered for {:?}", every * HANG_CHECKS);
            shared.fail(&WalError::io(
                "write to",
                &shared.dir,
                io::Error::new(io::ErrorKind::TimedOut, why),
            ));
            return;
        }
    }
}

impl Shared {
    fn group_slot(&self, id: GroupId) -> GroupSlot {
        self.groups
            .lock()
            .entry(id)
            .or_insert_with(|| Arc::new(Mutex::new(GroupLog::new(id))))
            .clone()
    }

    fn all_groups(&self) -> Vec<(GroupId, GroupSlot)> {
        self.groups.lock().iter().map(|(k, v)| (*k, v.clone())).collect()
    }

    fn file(&self, segment: u64) -> Option<Arc<dyn DiskFile>> {
        self.files.read().get(&segment).cloned()
    }

    fn add_file(&self, segment: u64, file: Arc<dyn DiskFile>) {
        self.files.write().insert(segment, file);
    }

    fn forget_file(&self, segment: u64) {
        self.files.write().remove(&segment);
    }

    fn count(&self, f: impl FnOnce(&mut Stats)) {
        f(&mut self.stats.lock());
    }

    /// Waits for operations and takes a batch of them. `None` once closed and empty.
    ///
    /// The batch is empty if nothing came for a third of [`WalOptions::hung_after`].
    fn next_batch(&self) -> Option<Vec<Op>> {
        let mut q = self.queue.lock();
        if !q.closed && q.ops.iter().all(|op| op.kind == Kind::Committed) {
            self.wake.wait_for(&mut q, COMMITTED_DELAY_MAX);
        }
        while q.ops.is_empty() {
            if q.closed {
                return None;
            }
            q.asleep = true;
            let waited = self.wake.wait_for(&mut q, self.options.hung_after / 3);
            q.asleep = false;
            if waited.timed_out() {
                break;
            }
        }
        Some(self.take_batch(q))
    }

    fn take_batch(&self, mut q: parking_lot::MutexGuard<'_, Queue>) -> Vec<Op> {
        let mut out = Vec::with_capacity(q.ops.len());
        let mut bytes = 0;
        while let Some(op) = q.ops.front() {
            if !out.is_empty() && bytes + op.body.len() > writer::BATCH_BYTES_MAX {
                break;
            }
            bytes += op.body.len();
            out.extend(q.ops.pop_front());
        }
        q.bytes -= bytes;
        drop(q);
        self.room.notify_waiters();
        out
    }

    fn drain(&self) -> Vec<Op> {
        let mut q = self.queue.lock();
        q.bytes = 0;
        q.ops.drain(..).collect()
    }

    /// Marks the log as permanently failed and calls the fatal handler.
    fn fail(&self, e: &WalError) {
        self.queue.lock().failed = Some(e.to_string());
        self.room.notify_waiters();
        self.options.fatal.report(&e.to_string());
    }

    fn submit(&self, g: &mut GroupLog, op: Op) -> Result<(), WalError> {
        let mut q = self.queue.lock();
        if let Some(reason) = &q.failed {
            return Err(WalError::Stopped(reason.clone()));
        }
        if q.closed {
            return Err(WalError::Stopped("closed".into()));
        }
        g.queued += 1;
        g.cuts_queued += usize::from(op.kind.is_cut());
        q.bytes += op.body.len();
        let wake = q.asleep || op.kind != Kind::Committed;
        q.ops.push_back(op);
        drop(q);
        if wake {
            self.wake.notify_one();
            self.queued.notify_one();
        }
        Ok(())
    }

    /// An entry's payload, from memory or file.
    fn payload(&self, cell: &Cell) -> Result<Bytes, WalError> {
        let mut gone = None;
        // Try twice, because the entry may move to a newer segment during the read.
        for _ in 0..2 {
            let place = cell.place();
            if let Some(data) = place.data {
                return Ok(data);
            }
            let Some(loc) = place.loc else { continue };
            let path = recovery::segment_path(&self.dir, loc.segment);
            let Some(file) = self.file(loc.segment) else {
                gone = Some(path);
                continue;
            };
            let mut bytes = vec![0u8; cell.header.len as usize];
            file.read_exact_at(&mut bytes, loc.offset)
                .map_err(|e| WalError::io("read", &path, e))?;
            if crc32fast::hash(&bytes) != cell.header.crc {
                return Err(WalError::Corrupt {
                    file: path,
                    offset: loc.offset,
                    reason: format!("entry {} does not match its checksum", cell.header.pos),
                });
            }
            return Ok(Bytes::from(bytes));
        }
        Err(WalError::MissingSegment { file: gone.unwrap_or_else(|| self.dir.clone()) })
    }
}

struct WriterThread {
    shared: Arc<Shared>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    report: Report,
}

impl WriterThread {
    fn close(&self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake.notify_all();
        let Some(t) = self.thread.lock().take() else {
            return;
        };
        // A callback may hold the last handle: the writer cannot wait for itself.
        if t.thread().id() != std::thread::current().id() {
            let _ = t.join();
        }
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        // Only ends the thread. Everything acknowledged is durable already.
        self.close();
    }
}

/// An open log. Clones are handles to the same one.
#[derive(Clone)]
pub struct Wal(Arc<WriterThread>);

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Wal({})", self.0.shared.dir.display())
    }
}

impl Wal {
    /// Opens the log in `dir`, which is created if missing, and recovers it.
    pub fn open(dir: &Path, options: WalOptions) -> Result<Self, WalError> {
        let disk = options.disk.clone();
        disk.create_dir(dir).map_err(|e| WalError::io("create", dir, e))?;
        let files = disk.list(dir).map_err(|e| WalError::io("list", dir, e))?;
        let fresh = !files.iter().any(|f| f.ends_with(recovery::LEDGER_FILE))
            && recovery::list_segments(&*disk, dir)?.is_empty();
        if fresh {
            let shared = Shared::new(dir, options.clone(), rand::random(), BTreeMap::new());
            writer::create_ledger(&shared)?;
            if let Some(parent) = dir.parent() {
                disk.sync_dir(parent).map_err(|e| WalError::io("sync", parent, e))?;
            }
        }
        let r = match recovery::recover(&*disk, dir) {
            // A crash interrupted the creation of the ledger, so the log is still empty.
            Err(WalError::Damaged { seq: 0, durable: 0, offset: 0, file })
                if file.ends_with(recovery::LEDGER_FILE)
                    && recovery::list_segments(&*disk, dir)?.is_empty()
                    && is_unfinished_ledger(&*disk, &file)? =>
            {
                disk.remove(&file).map_err(|e| WalError::io("remove", &file, e))?;
                return Self::open(dir, options);
            }
            other => other?,
        };
        let oldest = r.files.keys().next().copied();
        let start = Start {
            ledger_turn: r.ledger_turn,
            oldest: oldest.unwrap_or(1),
            active: r.files.keys().next_back().copied(),
            len: r.active_len,
            next_seq: r.next_seq.max(1),
        };
        let mut shared = Shared::new(dir, options, r.wal_id, r.groups);
        shared.files = RwLock::new(r.files);
        let shared = Arc::new(shared);
        let writer = Writer::new(shared.clone(), &start)?;
        let thread = if let Some(simulator) = quorate_platform::simulator() {
            tokio::spawn(writer.run_as_task(simulator));
            None
        } else {
            Some(start_threads(&shared, writer)?)
        };
        let report = r.report;
        Ok(Self(Arc::new(WriterThread { shared, thread: Mutex::new(thread), report })))
    }

    pub fn group(&self, id: GroupId) -> GroupWal {
        GroupWal { slot: self.0.shared.group_slot(id), wal: self.clone(), id }
    }

    pub fn groups(&self) -> Vec<GroupId> {
        self.0.shared.all_groups().into_iter().map(|(id, _)| id).collect()
    }

    /// Returns the result of the recovery at start.
    pub fn report(&self) -> Report {
        self.0.report.clone()
    }

    pub fn stats(&self) -> Stats {
        *self.0.shared.stats.lock()
    }

    pub fn segments(&self) -> usize {
        self.0.shared.files.read().len()
    }

    /// Writes and syncs what is queued, then ends the writer. Later operations are refused.
    pub fn close(&self) {
        self.0.close();
    }
}

/// Starts the writer and its watcher, and returns the writer's thread.
fn start_threads(
    shared: &Arc<Shared>,
    writer: Writer,
) -> Result<std::thread::JoinHandle<()>, WalError> {
    let thread = std::thread::Builder::new()
        .name("wal".into())
        .spawn(move || writer.run())
        .map_err(|e| WalError::io("start the writer of", &shared.dir, e))?;
    let (watched, every) = (Arc::downgrade(shared), shared.options.hung_after / HANG_CHECKS);
    std::thread::Builder::new()
        .name("wal-watch".into())
        .spawn(move || watch(&watched, every))
        .map_err(|e| WalError::io("start the watcher of", &shared.dir, e))?;
    Ok(thread)
}

/// Whether the ledger's creation was interrupted, so that no log can have used it.
fn is_unfinished_ledger(disk: &dyn Disk, path: &Path) -> Result<bool, WalError> {
    let io = |e| WalError::io("read", path, e);
    let bytes = disk::read_all(&*disk.open(path).map_err(io)?).map_err(io)?;
    Ok(bytes.iter().all(|b| *b == 0) || bytes.len() <= format::LEDGER_SLOT_BYTES)
}

impl Shared {
    fn new(
        dir: &Path,
        options: WalOptions,
        wal_id: WalId,
        groups: BTreeMap<GroupId, GroupLog>,
    ) -> Self {
        Self {
            dir: dir.to_owned(),
            disk: options.disk.clone(),
            options,
            wal_id,
            groups: Mutex::new(
                groups.into_iter().map(|(k, v)| (k, Arc::new(Mutex::new(v)))).collect(),
            ),
            files: RwLock::default(),
            queue: Mutex::default(),
            wake: Condvar::new(),
            queued: tokio::sync::Notify::new(),
            room: tokio::sync::Notify::new(),
            stats: Mutex::default(),
            turns: AtomicU64::new(0),
        }
    }
}
