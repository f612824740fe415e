//! The default store: redb, a copy-on-write B-tree in one file.
//!
//! A restart begins at the last durable commit, so other commits need not reach the tree at once.
//! They are buffered in memory, where rewriting a hot row is cheap. A thread then moves the buffer
//! into the tree while a new one fills. A move copies each page that it changes once, so a larger
//! buffer costs less for each row.
//!
//! ```text
//!  commit ──▶ recent rows ──(enough of them, or durable)──▶ moving rows ──▶ redb
//!                  └──────────────────── read as one ─────────────┴───────────┘
//! ```
//!
//! `docs/dependencies.md` has the power cut tests that led to this choice.
//!
//! The buffer is large because chat ids are hashes, so writes to different chats rarely share a
//! page. Storing all rows of a chat together would help, but deletions, backups and migrations rely
//! on keys that begin with their table. A log-structured store would need its own tests of power
//! cuts, and would return space later.

use super::checksums::{self, BLOCK_PAGES, Checksums, DiskReader};
use super::filters::{Fence, Fences, KeyFilter, hash};
use super::free_pages::{Allocation, PAGE_BYTES, PageSet};
use super::lookups::LookupCache;
use super::packing;
use super::sparse_file::{TrackedFile, WrittenPages, punch};
use super::{Changes, RowSource, Store, StoreError, Usage, View, allocated_bytes, backend};
use crate::space::Space;
use parking_lot::{Mutex, RwLock};
use quorate_core::types::kv::{KvError, KvRead, Row, RowVisitor};
use quorate_core::types::layers::{Rows, Span, merged};
use quorate_deployment::pki::files::{rename_durably, sync_parent};
use quorate_platform::panics;
use redb::backends::FileBackend;
use redb::{Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

const ROWS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("rows");
/// Format version, applied position and members.
const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
const META_KEY: &str = "state";
const VERSION_KEY: &str = "format";
const VERSION: u8 = 1;

const RECENT_BYTES_MIN: usize = 256 << 10;
/// Usable disk space for each buffered byte. A small row can need a page of 24 times its size, and
/// the buffers can together have four times the size of one.
const DISK_BYTES_PER_BUFFERED_BYTE: u64 = 128;
/// Scans may waste this much work, however small the buffer is.
const WASTED_WORK_MIN: usize = 256 << 10;
const REPAIR_CACHE_BYTES: usize = 16 << 20;
/// While a buffer is moving, the next may grow to this multiple before commits block.
const WAITING_MAX: usize = 2;
/// Approximate overhead of a buffered row.
const ROW_BYTES: usize = 96;
/// Free pages stay for new rows, up to this many bytes or a sixteenth of the file's blocks.
const SPARE_BYTES: u64 = 8 << 20;
/// The same on a nearly full disk. Each durable commit frees some pages that the next one needs.
const SPARE_BYTES_URGENT: u64 = 1 << 20;
/// A quiet store keeps this many bytes, or a 256th of the file's blocks.
const SPARE_BYTES_QUIET: u64 = 2 << 20;
/// A store is quiet if it has written less than this since it last looked for free pages.
const QUIET_BYTES_MAX: usize = 64 << 10;

pub struct RedbStore {
    shared: Arc<Backend>,
    /// The thread that moves changes into the tree, if there was one.
    mover: Mutex<Option<JoinHandle<()>>>,
    /// Held while free pages are returned, which relies on all of [`Backend::written`].
    reclaiming: Mutex<()>,
    scrubbing: Mutex<Option<ScrubPass>>,
    /// If false, the list of free pages serves only to measure the [`Usage`].
    pub(super) punch_holes: bool,
}

/// A pass of [`Store::scrub`] through the file.
struct ScrubPass {
    reader: DiskReader,
    next_block: u64,
    /// It can be outdated, so it only selects the mismatches that get a second look.
    allocation: Allocation,
}

struct Backend {
    db: Database,
    /// A second handle to the database's file.
    file: File,
    written: WrittenPages,
    checksums: Arc<Checksums>,
    path: PathBuf,
    /// The size of a write buffer while the disk has enough free space.
    buffer_bytes: usize,
    /// The size of a write buffer for the free space at the last move.
    recent_bytes_max: AtomicUsize,
    /// The size of the buffers that moved into the tree since the last [`Store::reclaim`].
    moved_bytes: AtomicUsize,
    /// Serialises writers of the tree, and holds the error if one failed.
    writing: Mutex<Result<(), StoreError>>,
    now: RwLock<Layers>,
}

/// The current state. `recent` shadows `moving`, which shadows `tree`.
struct Layers {
    tree: Arc<Tree>,
    moving: Arc<WriteBuffer>,
    recent: Arc<WriteBuffer>,
}

/// One read transaction's tables.
struct Tree {
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    meta: ReadOnlyTable<&'static str, &'static [u8]>,
    lookups: LookupCache,
    fences: Fences,
}

/// Changes that are not in the tree yet.
#[derive(Clone, Default)]
struct WriteBuffer {
    rows: Rows,
    filter: KeyFilter,
    meta: Option<Vec<u8>>,
    bytes: usize,
    /// The work that scans have spent on passing its removals. See [`merged`].
    wasted: Arc<AtomicUsize>,
}

impl WriteBuffer {
    /// Whether scans have lost about as much time as it takes to move the buffer.
    ///
    /// A scan of a queue passes all removals that are still buffered, again and again.
    fn slows_scans(&self) -> bool {
        self.wasted.load(Ordering::Relaxed) >= self.bytes.max(WASTED_WORK_MIN)
    }

    fn add(&mut self, changes: Changes) {
        for (k, v) in changes.rows.into_pairs() {
            let (key, value) = (k.len(), v.as_ref().map_or(0, Vec::len));
            self.filter.insert(hash(&k));
            self.bytes += match self.rows.insert(k, v) {
                // The key was counted before.
                Some(old) => value.saturating_sub(old.map_or(0, |v| v.len())),
                None => ROW_BYTES + key + value,
            };
        }
        if changes.meta.is_some() {
            self.meta = changes.meta;
        }
    }
}

struct Layered<T, R> {
    tree: T,
    moving: R,
    recent: R,
}

fn kv(e: impl std::fmt::Display) -> KvError {
    KvError(format!("redb: {e}"))
}

/// Turns a panic into an error that names the file, because redb can panic on a damaged page.
fn catch_damage<T>(
    path: &Path,
    work: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    panics::catch(work).map_err(backend(path, "the database"))?
}

/// Like [`catch_damage`], for a read of the tree.
fn catch_read<T>(read: impl FnOnce() -> Result<T, KvError>) -> Result<T, KvError> {
    panics::catch(read).map_err(|_| kv("a read of state.redb panicked; the file may be damaged"))?
}

/// Returns options with which redb checks its own checksums of all pages when it opens `path`.
fn verifying(path: &Path) -> redb::Builder {
    // The page cache can have an intact copy of a damaged page. If this fails, the open says why.
    let _ = File::open(path).map(|file| fadvise(file, 0, None, Advice::DontNeed));
    let mut builder = Database::builder();
    builder.set_cache_size(REPAIR_CACHE_BYTES).set_check_integrity_on_open(true);
    builder
}

/// Lets redb verify a closed file, and then writes its checksums anew.
///
/// After a failure, the file is marked as damaged, and keeps its checksums for a salvage.
pub(crate) fn verify(path: &Path) -> Result<(), StoreError> {
    // redb commits without our checksums, so a crash must lead here again.
    checksums::mark(path, "state.sums is not verified").map_err(backend(path, "verifying"))?;
    let check = || verifying(path).open(path).map(drop).map_err(|e| e.to_string());
    panics::catch(check).unwrap_or_else(|panic| Err(panic.to_string())).map_err(|cause| {
        let earlier = std::fs::read_to_string(checksums::marker_for(path)).unwrap_or_default();
        backend(path, "verifying")(format!("{cause}; {}", earlier.lines().next().unwrap_or("")))
    })?;
    let rebuilt = checksums::rebuild(path).and_then(|()| checksums::unmark(path));
    rebuilt.map_err(backend(path, "writing its checksums"))
}

impl RedbStore {
    pub fn open(path: &Path, cache_bytes: usize) -> Result<Self, StoreError> {
        let sums = checksums::path_for(path);
        // A power cut while redb lays out a new file leaves one that it cannot
        // open again, so a new one gets its name only once it is complete.
        if !path.exists() {
            let new = path.with_extension("new");
            if new.exists() {
                std::fs::remove_file(&new).map_err(backend(path, "creating"))?;
            }
            File::create(&sums)
                .and_then(|_| sync_parent(&sums))
                .map_err(backend(&sums, "creating"))?;
            checksums::unmark(path).map_err(backend(path, "creating"))?;
            drop(Backend::open(&new, cache_bytes)?);
            rename_durably(&new, path).map_err(backend(path, "creating"))?;
        } else if !sums.exists() || checksums::marker_for(path).exists() {
            tracing::warn!(file = %sums.display(), "checksums are missing or have failed; verifying the whole store");
            verify(path)?;
        }
        let shared = Arc::new(catch_damage(path, || Backend::open(path, cache_bytes))?);
        Ok(Self {
            shared,
            mover: Mutex::default(),
            reclaiming: Mutex::default(),
            scrubbing: Mutex::default(),
            punch_holes: false,
        })
    }

    /// Starts moving the buffer into the tree. Waits for a running move only if it is full.
    fn move_soon(&self, recent_bytes: usize) -> Result<(), StoreError> {
        let mut mover = self.mover.lock();
        let room = recent_bytes < WAITING_MAX * self.shared.recent_bytes_max();
        if room && mover.as_ref().is_some_and(|m| !m.is_finished()) {
            return Ok(());
        }
        join(mover.take());
        // Report the previous move's failure, but do not wait for a snapshot that is writing.
        self.failure().map_or(Ok(()), Err)?;
        let shared = self.shared.clone();
        let work = move || {
            // An error stays in `writing`, where `Store::failure` finds it.
            let _ = shared.flush(false);
        };
        if quorate_platform::simulator().is_some() {
            work();
            return Ok(());
        }
        let thread = std::thread::Builder::new().name("state".into());
        *mover = Some(thread.spawn(work).map_err(self.shared.err("moving"))?);
        Ok(())
    }
}

/// Returns the size of a write buffer, and that of redb's cache. Two buffers can exist at once.
fn divide_cache(cache_bytes: usize, disk: Option<Space>) -> (usize, usize) {
    let fitting = disk.map_or(u64::MAX, Space::buffered_bytes_max);
    let buffer_bytes = (fitting.min(cache_bytes as u64 / 4) as usize).max(RECENT_BYTES_MIN);
    (buffer_bytes, cache_bytes.saturating_sub(2 * buffer_bytes))
}

/// Shrinks a write buffer as the disk fills, because admitting a write counts no buffered rows.
fn fit_buffer(buffer_bytes: usize, disk: Option<Space>) -> usize {
    let fitting = disk.map_or(u64::MAX, |disk| disk.usable_bytes() / DISK_BYTES_PER_BUFFERED_BYTE);
    (fitting.min(buffer_bytes as u64) as usize).max(RECENT_BYTES_MIN)
}

fn join(mover: Option<JoinHandle<()>>) {
    if let Some(mover) = mover {
        // Its failure is in `Backend::writing`, even if redb panicked.
        let _ = mover.join();
    }
}

impl Drop for RedbStore {
    /// The file can be opened again once this returns.
    fn drop(&mut self) {
        join(self.mover.get_mut().take());
    }
}

impl Backend {
    fn err<E: std::fmt::Display>(&self, what: &'static str) -> impl Fn(E) -> StoreError {
        backend(&self.path, what)
    }

    fn open(path: &Path, cache_bytes: usize) -> Result<Self, StoreError> {
        let open = || {
            let file =
                File::options().read(true).write(true).create(true).truncate(false).open(path);
            file.map_err(backend(path, "opening"))
        };
        let written = WrittenPages::default();
        let sums = File::options().read(true).write(true).open(checksums::path_for(path));
        let checksums =
            Arc::new(Checksums::new(sums.map_err(backend(path, "opening its checksums"))?, path));
        checksums.verify_commit(&open()?).map_err(backend(path, "opening"))?;
        let file = TrackedFile {
            file: FileBackend::new(open()?),
            written: written.clone(),
            checksums: checksums.clone(),
        };
        let disk = Space::of(path);
        let (buffer_bytes, page_cache_bytes) = divide_cache(cache_bytes, disk);
        let db = Database::builder()
            .set_cache_size(page_cache_bytes)
            .create_with_backend(file)
            .map_err(backend(path, "opening"))?;
        check_format(&db, path)?;
        let tree = Arc::new(Tree::of(&db, path)?);
        Ok(Self {
            db,
            file: open()?,
            written,
            checksums,
            path: path.to_owned(),
            buffer_bytes,
            recent_bytes_max: AtomicUsize::new(fit_buffer(buffer_bytes, disk)),
            moved_bytes: AtomicUsize::new(0),
            writing: Mutex::new(Ok(())),
            now: RwLock::new(Layers::only(tree)),
        })
    }

    fn recent_bytes_max(&self) -> usize {
        self.recent_bytes_max.load(Ordering::Relaxed)
    }

    /// Moves all that was committed until now into the tree.
    ///
    /// After a failure, every later call fails, too. It would otherwise overwrite the moving rows.
    fn flush(&self, durable: bool) -> Result<(), StoreError> {
        let disk = Space::of(&self.path);
        self.recent_bytes_max.store(fit_buffer(self.buffer_bytes, disk), Ordering::Relaxed);
        // Only a durable commit lets redb reuse pages, so a deletion would otherwise fill the reserve.
        let durable = durable || disk.is_some_and(Space::is_low);
        let mut writing = self.writing.lock();
        writing.clone()?;
        let moving = {
            let mut now = self.now.write();
            now.moving = std::mem::take(&mut now.recent);
            now.moving.clone()
        };
        *writing = catch_damage(&self.path, || {
            quorate_net::failpoint!("state::move");
            self.put(&moving, durable)?;
            let tree = Arc::new(Tree::of(&self.db, &self.path)?);
            let mut now = self.now.write();
            now.tree = tree;
            now.moving = Arc::default();
            Ok(())
        });
        writing.clone()
    }

    /// Runs `look` with the allocator's state at the last durable commit, while no commit runs.
    fn with_allocation<T>(&self, look: impl FnOnce(Allocation) -> T) -> Result<T, StoreError> {
        let writing = self.writing.lock();
        writing.clone()?;
        let unknown = || self.err("listing free pages")("unreadable, or in an unknown format");
        let is_intact = |offset, pages: &[u8]| self.checksums.verify(offset, pages).is_ok();
        Allocation::read(&self.file, &is_intact).map(look).ok_or_else(unknown)
    }

    /// Returns an error for damage that a scrub has found, and makes the node stop.
    fn damaged(&self, cause: &io::Error) -> StoreError {
        self.checksums.note_damage(cause);
        self.err("reading")(cause)
    }

    /// Checks the next block of a pass.
    fn scrub(&self, pass: &mut ScrubPass) -> Result<(), StoreError> {
        let first_mismatch = |pass: &ScrubPass| {
            let pages = pass.reader.mismatches(pass.next_block).map_err(|e| self.damaged(&e))?;
            Ok::<_, StoreError>(pages.into_iter().find(|page| pass.allocation.is_used(*page)))
        };
        if first_mismatch(pass)?.is_some() {
            // The page may have been freed or rewritten meanwhile. And a crash can tear a page that
            // only an older commit needed, which two more commits list as free.
            self.flush(true)?;
            self.flush(true)?;
            let confirmed = self.with_allocation(|allocation| {
                let _no_writes = self.written.lock();
                pass.allocation = allocation;
                first_mismatch(pass)
            });
            if let Some(page) = confirmed?? {
                return Err(self.damaged(&checksums::mismatch(page)));
            }
        }
        pass.next_block += 1;
        Ok(())
    }

    fn put(&self, changes: &WriteBuffer, durable: bool) -> Result<(), StoreError> {
        self.moved_bytes.fetch_add(changes.bytes, Ordering::Relaxed);
        self.write(durable, |txn| {
            let mut rows = txn.open_table(ROWS).map_err(self.err("opening a table"))?;
            packing::write(&mut rows, &changes.rows).map_err(self.err("writing"))?;
            match &changes.meta {
                Some(m) => self.put_meta(txn, m),
                None => Ok(()),
            }
        })
    }

    fn write(
        &self,
        durable: bool,
        f: impl FnOnce(&redb::WriteTransaction) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut txn = self.db.begin_write().map_err(self.err("beginning a transaction"))?;
        let durability = if durable { Durability::Immediate } else { Durability::None };
        txn.set_durability(durability).map_err(self.err("beginning a transaction"))?;
        // Avoids scanning the whole file when it is opened after a crash.
        txn.set_quick_repair(durable);
        f(&txn)?;
        txn.commit().map_err(self.err("committing"))?;
        if durable {
            self.checksums.note_commit(&self.file).map_err(self.err("committing"))?;
        }
        Ok(())
    }

    fn put_meta(&self, txn: &redb::WriteTransaction, value: &[u8]) -> Result<(), StoreError> {
        let mut meta = txn.open_table(META).map_err(self.err("opening a table"))?;
        meta.insert(META_KEY, value).map_err(self.err("writing"))?;
        Ok(())
    }
}

impl Layers {
    fn only(tree: Arc<Tree>) -> Self {
        Self { tree, moving: Arc::default(), recent: Arc::default() }
    }
}

fn check_format(db: &Database, path: &Path) -> Result<(), StoreError> {
    let mut txn = db.begin_write().map_err(backend(path, "opening"))?;
    txn.set_quick_repair(true);
    {
        txn.open_table(ROWS).map_err(backend(path, "opening"))?;
        let mut meta = txn.open_table(META).map_err(backend(path, "opening"))?;
        let found = meta.get(VERSION_KEY).map_err(backend(path, "opening"))?;
        let found = found.map(|v| v.value().first().copied().unwrap_or(0));
        match found {
            Some(VERSION) => return Ok(()),
            Some(version) => {
                return Err(StoreError::Newer { file: path.to_owned(), version, max: VERSION });
            }
            None => {
                meta.insert(VERSION_KEY, &[VERSION][..]).map_err(backend(path, "opening"))?;
            }
        }
    }
    txn.commit().map_err(backend(path, "opening"))
}

/// Verifies and opens a file that is not in use, without changing it.
///
/// A file that was not closed cleanly is repaired in a temporary copy.
pub fn read_only(path: &Path) -> Result<Arc<dyn View>, StoreError> {
    let db = match verifying(path).open_read_only(path) {
        Ok(db) => db,
        Err(_) => open_repaired_copy(path)?,
    };
    Ok(Arc::new(Layered {
        tree: Arc::new(Tree::of(&db, path)?),
        moving: Arc::<WriteBuffer>::default(),
        recent: Arc::default(),
    }))
}

fn open_repaired_copy(path: &Path) -> Result<redb::ReadOnlyDatabase, StoreError> {
    let name = format!("quorate-{:016x}.redb", rand::random::<u64>());
    let copy = std::env::temp_dir().join(name);
    let open = || {
        // Permissions are copied, too.
        std::fs::copy(path, &copy).map_err(backend(path, "copying to repair"))?;
        drop(verifying(&copy).open(&copy).map_err(backend(path, "verifying"))?);
        redb::ReadOnlyDatabase::open(&copy).map_err(backend(path, "opening for reading"))
    };
    let opened = open();
    // The open file stays readable after it is unlinked.
    let _ = std::fs::remove_file(&copy);
    opened
}

impl Store for RedbStore {
    fn name(&self) -> &'static str {
        "redb"
    }

    fn is_crash_safe(&self) -> bool {
        true
    }

    fn stored_bytes(&self) -> u64 {
        self.shared.file.metadata().map_or(0, |file| allocated_bytes(&file))
    }

    fn is_congested(&self) -> bool {
        self.shared.now.read().recent.bytes
            >= self.shared.recent_bytes_max() / 2 * (1 + WAITING_MAX)
    }

    fn view(&self) -> Result<Arc<dyn View>, StoreError> {
        let now = self.shared.now.read();
        Ok(Arc::new(Layered {
            tree: now.tree.clone(),
            moving: now.moving.clone(),
            recent: now.recent.clone(),
        }))
    }

    fn read(&self, f: &mut dyn FnMut(&dyn View)) -> Result<(), StoreError> {
        let now = self.shared.now.read();
        f(&Layered { tree: &*now.tree, moving: &*now.moving, recent: &*now.recent });
        Ok(())
    }

    fn commit(&self, changes: Changes, durable: bool) -> Result<(), StoreError> {
        let (recent_bytes, slows_scans) = {
            let mut now = self.shared.now.write();
            // Copies the buffer only if a view still holds it.
            let recent = Arc::make_mut(&mut now.recent);
            recent.add(changes);
            (recent.bytes, recent.slows_scans())
        };
        if durable {
            // Writes most pages while buffers can still move into the tree.
            if let Err(e) = self.shared.file.sync_data() {
                let mut writing = self.shared.writing.lock();
                *writing = writing.clone().and(Err(self.shared.err("syncing")(e)));
            }
            return self.shared.flush(true);
        }
        match slows_scans || recent_bytes >= self.shared.recent_bytes_max() {
            true => self.move_soon(recent_bytes),
            false => Ok(()),
        }
    }

    fn failure(&self) -> Option<StoreError> {
        let damage = self.shared.checksums.damage().map(self.shared.err("reading"));
        damage.or_else(|| self.shared.writing.try_lock()?.clone().err())
    }

    fn scrub(&self) -> Result<Option<bool>, StoreError> {
        let (shared, mut scrubbing) = (&self.shared, self.scrubbing.lock());
        let mut pass = match scrubbing.take() {
            Some(pass) => pass,
            None => {
                // This rewrites the header, which has no checksum here, and the list of free pages.
                shared.flush(true)?;
                let reader = DiskReader::open(&shared.path).map_err(shared.err("scrubbing"))?;
                ScrubPass { reader, next_block: 0, allocation: shared.with_allocation(|all| all)? }
            }
        };
        shared.scrub(&mut pass)?;
        let is_finished = pass.next_block * BLOCK_PAGES >= pass.allocation.end_page;
        *scrubbing = (!is_finished).then_some(pass);
        Ok(Some(is_finished))
    }

    fn reclaim(&self, is_urgent: bool) -> Result<Usage, StoreError> {
        let (shared, _only) = (&self.shared, self.reclaiming.lock());
        let file = shared.file.metadata().map_err(shared.err("measuring"))?;
        let buffered_bytes = shared.now.read().recent.bytes as u64;
        if file.len() + buffered_bytes <= SPARE_BYTES && !is_urgent {
            let bytes = allocated_bytes(&file);
            return Ok(Usage { allocated_bytes: bytes, live_bytes: bytes, returned_bytes: 0 });
        }
        // A commit lists pages as free only if an earlier one has stopped using them.
        self.commit(Changes::default(), true)?;
        let written_bytes = std::mem::take::<PageSet>(&mut shared.written.lock()).bytes();
        shared.flush(true)?;
        let allocation = shared.with_allocation(|allocation| allocation)?;
        let (before, live_bytes) = (self.stored_bytes(), allocation.used_pages * PAGE_BYTES);
        let is_quiet = shared.moved_bytes.swap(0, Ordering::Relaxed) < QUIET_BYTES_MAX;
        let spare = match (is_urgent, is_quiet) {
            (true, _) => SPARE_BYTES_URGENT,
            (false, true) => SPARE_BYTES_QUIET.max(before / 256),
            // Each rewritten page frees its old copy, and the next writes will need as many.
            (false, false) => SPARE_BYTES.max(before / 16).max(written_bytes),
        };
        if !self.punch_holes || before <= live_bytes + spare {
            return Ok(Usage { allocated_bytes: before, live_bytes, returned_bytes: 0 });
        }
        punch(&shared.file, &allocation.free, &shared.written)
            .map_err(shared.err("punching holes to return space"))?;
        let after = self.stored_bytes();
        Ok(Usage {
            allocated_bytes: after,
            live_bytes,
            returned_bytes: before.saturating_sub(after),
        })
    }

    fn replace(&self, source: RowSource<'_>, meta: Vec<u8>) -> Result<(), StoreError> {
        let shared = &self.shared;
        let writing = shared.writing.lock();
        writing.clone()?;
        shared.write(true, |txn| {
            txn.delete_table(ROWS).map_err(shared.err("emptying"))?;
            let mut rows = txn.open_table(ROWS).map_err(shared.err("opening a table"))?;
            while let chunk = source()?
                && !chunk.is_empty()
            {
                for (k, v) in chunk {
                    rows.insert(&k[..], &v[..]).map_err(shared.err("writing"))?;
                }
            }
            shared.put_meta(txn, &meta)
        })?;
        let tree = Arc::new(Tree::of(&shared.db, &shared.path)?);
        *shared.now.write() = Layers::only(tree);
        Ok(())
    }
}

impl Tree {
    fn of(db: &impl ReadableDatabase, path: &Path) -> Result<Self, StoreError> {
        let txn = db.begin_read().map_err(backend(path, "reading"))?;
        Ok(Self {
            rows: txn.open_table(ROWS).map_err(backend(path, "reading"))?,
            meta: txn.open_table(META).map_err(backend(path, "reading"))?,
            lookups: LookupCache::new(),
            fences: Fences::new(),
        })
    }

    fn fence(&self, table: u8) -> Result<Fence, KvError> {
        let next = table.checked_add(1);
        let to = next.as_ref().map(std::slice::from_ref);
        let end = |reverse| self.first_key(Span { from: &[table], to, limit: 1, reverse });
        Ok(end(false)?.zip(end(true)?))
    }

    /// Returns the first key in the span's direction, without copying its value.
    fn first_key(&self, span: Span<'_>) -> Result<Option<Vec<u8>>, KvError> {
        let mut first = None;
        self.visit(Span { limit: 1, ..span }, &mut |key, _| {
            first = Some(key.to_vec());
            Ok(())
        })?;
        Ok(first)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        if self.fences.exclude_key(key, |table| self.fence(table)) {
            return Ok(None);
        }
        let read = || Ok(self.rows.get(key).map_err(kv)?.map(|v| v.value().to_vec()));
        self.lookups.get(key, || catch_read(read))
    }

    fn span(&self, span: Span<'_>) -> Result<Vec<Row>, KvError> {
        let mut rows = Vec::new();
        self.lend(span, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(())
        })?;
        Ok(rows)
    }

    fn lend(&self, span: Span<'_>, visit: RowVisitor<'_>) -> Result<(), KvError> {
        if span.is_empty() || self.fences.exclude_span(span, |table| self.fence(table)) {
            return Ok(());
        }
        self.visit(span, visit)
    }

    fn visit(&self, span: Span<'_>, visit: RowVisitor<'_>) -> Result<(), KvError> {
        let mut range = catch_read(|| self.rows.range(span.bounds()).map_err(kv))?;
        let mut next = || if span.reverse { range.next_back() } else { range.next() };
        for _ in 0..span.limit {
            let Some((key, value)) = catch_read(|| next().transpose().map_err(kv))? else { break };
            visit(key.value(), value.value())?;
        }
        Ok(())
    }
}

impl<T: Deref<Target = Tree>, R: Deref<Target = WriteBuffer>> Layered<T, R> {
    fn span(&self, span: Span<'_>) -> Result<Vec<Row>, KvError> {
        let mut wasted = 0;
        let rows = merged(&self.recent.rows, span, &mut wasted, |s| {
            merged(&self.moving.rows, s, &mut 0, |s| self.tree.span(s))
        });
        if wasted > 0 {
            self.recent.wasted.fetch_add(wasted, Ordering::Relaxed);
        }
        rows
    }
}

impl<T: Deref<Target = Tree>, R: Deref<Target = WriteBuffer>> KvRead for Layered<T, R> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let hash = hash(key);
        for changes in [&self.recent, &self.moving] {
            if !changes.rows.is_empty()
                && changes.filter.may_contain(hash)
                && let Some(value) = changes.rows.get(key)
            {
                return Ok(value.clone());
            }
        }
        self.tree.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        self.span(Span { from, to: Some(to), limit, reverse })
    }

    fn scan_with(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
        visit: RowVisitor<'_>,
    ) -> Result<(), KvError> {
        let span = Span { from, to: Some(to), limit, reverse };
        if self.recent.rows.touches(span) || self.moving.rows.touches(span) {
            return self.span(span)?.iter().try_for_each(|(key, value)| visit(key, value));
        }
        self.tree.lend(span, visit)
    }
}

impl<T, R> View for Layered<T, R>
where
    T: Deref<Target = Tree> + Send + Sync,
    R: Deref<Target = WriteBuffer> + Send + Sync,
{
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError> {
        let newer = self.recent.meta.as_ref().or(self.moving.meta.as_ref());
        if newer.is_some() {
            return Ok(newer.cloned());
        }
        let found = self.tree.meta.get(META_KEY).map_err(kv)?;
        Ok(found.map(|v| v.value().to_vec()))
    }

    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError> {
        let from = after.map_or(Vec::new(), |a| [a, &[0][..]].concat());
        self.span(Span { from: &from, to: None, limit, reverse: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_grow_with_the_cache_unless_the_disk_is_small() {
        for (cache_mib, disk_mib, kib) in [
            (128usize, 1u64 << 20, (32usize << 10, 64usize << 10)),
            (1_024, 1 << 20, (256 << 10, 512 << 10)),
            (128, 1_024, (4 << 10, 56 << 10)),
            (128, 256, (1 << 10, 30 << 10)),
            (1, 20, (256, 512)),
        ] {
            let disk = Space { total_bytes: disk_mib << 20, free_bytes: 0, free_inodes: None };
            let cache_bytes = disk.cache_bytes_max().min(cache_mib << 20);
            assert_eq!(divide_cache(cache_bytes, Some(disk)), (kib.0 << 10, kib.1 << 10));
        }
    }

    #[test]
    fn a_damaged_page_fails_the_store_and_drops_no_buffered_row() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.redb");
        let change = |numbers: &[u8], length| {
            let row = |n: &u8| (vec![1, *n], Some(vec![*n; length]));
            Changes { rows: numbers.iter().map(row).collect(), meta: None }
        };
        let open = || RedbStore::open(&path, 0).unwrap();
        open().commit(change(&Vec::from_iter(1..200), 500), true).unwrap();
        // Debug builds of redb read every page when they open a file, so the damage comes later.
        let store = open();
        let mut file = std::fs::read(&path).unwrap();
        let mut pages = file.chunks_mut(PAGE_BYTES as usize);
        pages.find(|page| page.windows(500).any(|row| row == [100; 500])).unwrap().fill(0);
        std::fs::write(&path, file).unwrap();

        store.commit(change(&[100, 250], RECENT_BYTES_MIN), false).unwrap();
        join(store.mover.lock().take());
        let next_move = store.commit(Changes::default(), true);
        assert!(store.view().unwrap().get(&[1, 250]).unwrap().is_some());
        assert!(next_move.is_err() && store.failure().unwrap().to_string().contains("s.redb"));
        assert!(store.view().unwrap().rows_after(None, 200).is_err());
    }

    #[test]
    fn buffers_shrink_before_their_pages_could_use_up_the_reserve() {
        for (free_mib, kib) in [(8_192u64, 32usize << 10), (1_024, 4 << 10), (512, 256), (0, 256)] {
            let disk =
                Space { total_bytes: 1 << 40, free_bytes: free_mib << 20, free_inodes: None };
            assert_eq!(fit_buffer(32 << 20, Some(disk)), kib << 10);
        }
    }

    #[test]
    fn scans_that_keep_passing_removed_rows_make_the_buffer_move_early() {
        let dir = tempfile::tempdir().unwrap();
        let store = RedbStore::open(&dir.path().join("s.redb"), 64 << 20).unwrap();
        let change_all = |value: Option<Vec<u8>>| {
            let rows = (0..200u8).map(|n| (vec![1, n], value.clone())).collect();
            Changes { rows, meta: None }
        };
        store.commit(change_all(Some(vec![7])), true).unwrap();
        store.commit(change_all(None), false).unwrap();
        for (scans, stays) in [(1, true), (4, false)] {
            for _ in 0..scans {
                let first = store.view().unwrap().scan(&[1], &[2], 1, false).unwrap();
                assert!(first.is_empty());
            }
            store.commit(Changes::default(), false).unwrap();
            join(store.mover.lock().take());
            assert_eq!(store.shared.now.read().recent.bytes > 0, stays);
        }
    }
}
