//! A store on sled 0.34.7, for comparison.
//!
//! sled lost synced data in power cut tests (`docs/dependencies.md`). Unless a marker file shows a
//! clean stop, it is wiped and rebuilt from snapshot and log. Its iterators are not snapshots, so a
//! lock separates readers from commits, and a view is a copy.
//!
//! sled cannot be told to shrink. To return space, the store serves its rows from memory while it
//! deletes the directory and fills a new one. A crash meanwhile is an unclean stop like any other.
//!
//! sled rewrites a leaf of 16 values as a whole, even during reads. With large values, that would
//! fill a disk's reserve, so values are stored in pieces. They are not written in batches either,
//! because sled reuses no space while a batch runs.

use super::memory::{Image, MemoryStore};
use super::{
    Changes, RowSource, Store, StoreError, Usage, View, allocated_bytes, backend, row_bytes,
};
use crate::space::Space;
use parking_lot::{Mutex, RwLock};
use quorate_core::types::kv::{KvError, KvRead, Row};
use quorate_deployment::pki::files;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Present only between a clean stop and the next start.
const CLEAN_MARKER: &str = "clean";
const META_KEY: &[u8] = b"\0state";
/// A directory that is too large by less than this is not rebuilt.
const SPARE_BYTES: u64 = 4 << 20;
/// Keeps a leaf below 128 KiB. sled writes larger ones to separate files, which it deletes late.
const PIECE_BYTES: usize = 4 << 10;
/// A rebuild, or the removal of a large value, flushes after this many bytes. Both must free space,
/// but sled reuses it only after its threads have written, and on a busy machine these lag behind.
const FLUSH_BYTES: usize = 256 << 10;

pub struct SledStore {
    path: PathBuf,
    cache_bytes: usize,
    /// Held while the store is rebuilt, replaced or closed. Locked before `place`.
    upkeep: Mutex<Upkeep>,
    place: RwLock<Place>,
}

struct Upkeep {
    is_closed: bool,
    /// The size of the directory after the last rebuild, in percent of that of its rows.
    overhead_percent: u64,
    /// The size of the directory that a failed rebuild has deleted.
    wiped_bytes: u64,
}

/// Where the rows are.
enum Place {
    Disk(Database),
    /// With the changes since the running rebuild began.
    Memory(MemoryStore, Changes),
}

#[derive(Clone)]
struct Database {
    db: sled::Db,
    /// The first piece of each value. A value ends with its first piece that is not full.
    rows: sled::Tree,
    /// The other pieces, under [`piece_key`].
    pieces: sled::Tree,
    /// Set if a change was written only in part. The next start then wipes the directory.
    is_torn: bool,
    /// Set while a rebuild writes the rows.
    is_filling: bool,
}

fn kv(e: impl std::fmt::Display) -> KvError {
    KvError(format!("sled: {e}"))
}

fn marker(path: &Path) -> PathBuf {
    path.with_extension(CLEAN_MARKER)
}

/// Waits up to 10 s for sled's threads, which can keep the lock after a database was dropped.
fn wait_until_unlocked(path: &Path) -> Result<(), StoreError> {
    let Ok(file) = std::fs::File::open(path.join("db")) else { return Ok(()) };
    for _ in 0..1_000 {
        if file.try_lock().is_ok() {
            return Ok(());
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    Err(backend(path, "locking")("it is still in use"))
}

/// Returns the bytes that the files below `path` occupy.
pub(super) fn directory_bytes(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => directory_bytes(&entry.path()),
        found => found.map_or(0, |file| allocated_bytes(&file)),
    };
    entries.map(bytes).sum()
}

impl Database {
    fn open(path: &Path, cache_bytes: usize) -> Result<Self, StoreError> {
        wait_until_unlocked(path)?;
        let db = sled::Config::new()
            .path(path)
            .cache_capacity(cache_bytes as u64)
            .flush_every_ms(None)
            .open()
            .map_err(backend(path, "opening"))?;
        let rows = db.open_tree("rows").map_err(backend(path, "opening"))?;
        let pieces = db.open_tree("pieces").map_err(backend(path, "opening"))?;
        Ok(Self { db, rows, pieces, is_torn: false, is_filling: false })
    }

    /// Replaces or removes the value under `key`, with all its pieces.
    fn put(&self, key: &[u8], value: Option<&[u8]>) -> sled::Result<()> {
        let old = match value {
            Some(value) => self.rows.insert(key, &value[..value.len().min(PIECE_BYTES)])?,
            None => self.rows.remove(key)?,
        };
        let mut number: usize = 1;
        while let Some(rest) = value.and_then(|value| value.get(number * PIECE_BYTES..)) {
            self.pieces.insert(piece_key(key, number), &rest[..rest.len().min(PIECE_BYTES)])?;
            number += 1;
            if self.is_filling && (number * PIECE_BYTES).is_multiple_of(FLUSH_BYTES) {
                self.db.flush()?;
            }
        }
        if old.is_some_and(|first| first.len() == PIECE_BYTES) {
            while self.pieces.remove(piece_key(key, number))?.is_some() {
                number += 1;
                if (number * PIECE_BYTES).is_multiple_of(FLUSH_BYTES) {
                    self.db.flush()?;
                }
            }
        }
        Ok(())
    }

    /// Returns the whole value under `key`, given its first piece.
    fn join(&self, key: &[u8], first: &[u8]) -> Result<Vec<u8>, KvError> {
        let (mut value, mut number) = (first.to_vec(), 1);
        while value.len() == number * PIECE_BYTES {
            let piece = self.pieces.get(piece_key(key, number)).map_err(kv)?;
            value.extend_from_slice(&piece.ok_or_else(|| kv("a piece of a row is missing"))?);
            number += 1;
        }
        Ok(value)
    }

    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.rows.get(key).map_err(kv)?.map(|first| self.join(key, &first)).transpose()
    }

    fn collect(
        &self,
        found: impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>>,
        limit: usize,
    ) -> Result<Vec<Row>, KvError> {
        let rows = found.take(limit).map(|row| {
            let (key, first) = row.map_err(kv)?;
            Ok((key[1..].to_vec(), self.join(&key, &first)?))
        });
        rows.collect()
    }

    fn apply(&mut self, changes: Changes) -> sled::Result<()> {
        let was_torn = std::mem::replace(&mut self.is_torn, true);
        for (key, value) in changes.rows.into_pairs() {
            self.put(&row_key(&key), value.as_deref())?;
        }
        if let Some(meta) = changes.meta {
            self.put(META_KEY, Some(&meta))?;
        }
        self.is_torn = was_torn;
        Ok(())
    }

    fn copy(&self) -> Result<Image, KvError> {
        let mut image = Image { meta: self.meta()?, ..Image::default() };
        super::walk::<KvError>(self, |k, v| {
            image.rows.0.insert(k.to_vec(), v.to_vec());
            Ok(())
        })?;
        Ok(image)
    }
}

impl SledStore {
    fn err<E: std::fmt::Display>(&self, what: &'static str) -> impl Fn(E) -> StoreError {
        backend(&self.path, what)
    }

    /// Opens the directory at `path`; wipes it first unless it was stopped cleanly.
    pub fn open(path: &Path, cache_bytes: usize) -> Result<Self, StoreError> {
        let clean = marker(path);
        if path.exists() && !clean.exists() {
            tracing::warn!(store = %path.display(), "sled was not stopped cleanly: wiping it, the state is rebuilt from snapshot and log");
            std::fs::remove_dir_all(path).map_err(backend(path, "wiping"))?;
        }
        if clean.exists() {
            std::fs::remove_file(&clean).map_err(backend(path, "opening"))?;
        }
        files::sync_parent(path).map_err(backend(path, "syncing"))?;
        let place = RwLock::new(Place::Disk(Database::open(path, cache_bytes)?));
        let upkeep = Mutex::new(Upkeep { is_closed: false, overhead_percent: 100, wiped_bytes: 0 });
        Ok(Self { path: path.to_owned(), cache_bytes, upkeep, place })
    }

    /// Returns the rows on disk, for work that must not delay commits.
    fn disk(&self) -> Option<Database> {
        match &*self.place.read() {
            Place::Disk(disk) => Some(disk.clone()),
            Place::Memory(..) => None,
        }
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.disk().map_or(Ok(()), |disk| disk.db.flush().map(drop).map_err(self.err("flushing")))
    }

    fn is_short_of_space(&self) -> bool {
        Space::of(&self.path).is_some_and(Space::is_very_low)
    }

    fn move_to_memory(&self, place: &mut Place) -> Result<(), StoreError> {
        if let Place::Disk(disk) = place {
            let image = disk.copy().map_err(self.err("reading"))?;
            *place = Place::Memory(MemoryStore::with(image), Changes::default());
        }
        Ok(())
    }

    fn live_bytes(&self) -> Result<u64, StoreError> {
        if let Place::Memory(memory, _) = &*self.place.read() {
            return Ok(memory.reclaim(false)?.live_bytes);
        }
        let Some(disk) = self.disk() else { return self.live_bytes() };
        let rows = disk.rows.iter().map(|row| row.map(|(k, v)| row_bytes(&k[1..], &v)));
        let pieces = disk.pieces.iter().values().map(|piece| piece.map(|v| v.len() as u64));
        rows.chain(pieces).sum::<sled::Result<u64>>().map_err(self.err("reading"))
    }

    fn wipe(&self) -> Result<(), StoreError> {
        wait_until_unlocked(&self.path)?;
        match self.path.exists() {
            true => std::fs::remove_dir_all(&self.path).map_err(self.err("wiping")),
            false => Ok(()),
        }
    }

    fn fill(&self, image: &Image) -> Result<Database, StoreError> {
        let disk = Database { is_filling: true, ..Database::open(&self.path, self.cache_bytes)? };
        let mut unflushed_bytes = 0;
        for (k, v) in &image.rows.0 {
            if self.is_short_of_space() {
                return Err(self.err("rebuilding")(
                    "the disk is too full; the rows stay in memory",
                ));
            }
            disk.put(&row_key(k), Some(v)).map_err(self.err("writing"))?;
            unflushed_bytes += k.len() + v.len();
            if unflushed_bytes >= FLUSH_BYTES {
                disk.db.flush().map_err(self.err("flushing"))?;
                unflushed_bytes = 0;
            }
        }
        disk.put(META_KEY, image.meta.as_deref()).map_err(self.err("writing"))?;
        disk.db.flush().map_err(self.err("flushing"))?;
        Ok(Database { is_filling: false, ..disk })
    }

    /// Replaces the directory by one without removed rows. After an error, the rows stay in memory.
    fn rebuild(&self, upkeep: &mut Upkeep) -> Result<(), StoreError> {
        let image = {
            let mut place = self.place.write();
            self.move_to_memory(&mut place)?;
            let Place::Memory(memory, since) = &mut *place else { return Ok(()) };
            *since = Changes::default();
            memory.image()
        };
        self.wipe()?;
        let mut disk = self.fill(&image).or_else(|e| self.wipe().and(Err(e)))?;
        // Measured before the later changes, whose garbage would otherwise count as needed.
        let live_bytes: u64 = image.rows.0.iter().map(|(k, v)| row_bytes(k, v)).sum();
        let percent = 100 * directory_bytes(&self.path) / (live_bytes + SPARE_BYTES);
        upkeep.overhead_percent = percent.max(100);
        let mut place = self.place.write();
        if let Place::Memory(_, since) = &mut *place {
            disk.apply(std::mem::take(since)).map_err(self.err("writing"))?;
        }
        *place = Place::Disk(disk);
        Ok(())
    }
}

/// Rows get a prefix, because they share their trees with the metadata.
fn row_key(key: &[u8]) -> Vec<u8> {
    [&[1], key].concat()
}

fn piece_key(key: &[u8], number: usize) -> Vec<u8> {
    [key, &(number as u64).to_be_bytes()].concat()
}

impl Store for SledStore {
    fn name(&self) -> &'static str {
        "sled"
    }

    fn view(&self) -> Result<Arc<dyn View>, StoreError> {
        match &*self.place.read() {
            Place::Disk(disk) => Ok(Arc::new(disk.copy().map_err(self.err("reading"))?)),
            Place::Memory(memory, _) => memory.view(),
        }
    }

    fn read(&self, f: &mut dyn FnMut(&dyn View)) -> Result<(), StoreError> {
        match &*self.place.read() {
            Place::Disk(disk) => f(disk),
            Place::Memory(memory, _) => memory.read(f)?,
        }
        Ok(())
    }

    fn commit(&self, changes: Changes, durable: bool) -> Result<(), StoreError> {
        let mut place = self.place.write();
        // sled writes even to remove rows, so a large deletion would fill the reserve.
        if self.is_short_of_space() {
            self.move_to_memory(&mut place)?;
        }
        match &mut *place {
            Place::Disk(disk) => disk.apply(changes).map_err(self.err("committing"))?,
            Place::Memory(memory, since) => {
                since.rows.extend(changes.rows.clone().into_pairs());
                since.meta = changes.meta.clone().or(since.meta.take());
                memory.commit(changes, false)?;
            }
        }
        drop(place);
        if durable { self.flush() } else { Ok(()) }
    }

    fn reclaim(&self, is_urgent: bool) -> Result<Usage, StoreError> {
        let mut upkeep = self.upkeep.lock();
        let (before, live_bytes) = (directory_bytes(&self.path), self.live_bytes()?);
        let needed = (live_bytes + SPARE_BYTES) * upkeep.overhead_percent / 100;
        let spare = if is_urgent { SPARE_BYTES } else { needed };
        if upkeep.is_closed || (before <= needed + spare && self.disk().is_some()) {
            return Ok(Usage { allocated_bytes: before, live_bytes, returned_bytes: 0 });
        }
        upkeep.wiped_bytes = upkeep.wiped_bytes.max(before);
        self.rebuild(&mut upkeep)?;
        let (before, after) =
            (std::mem::take(&mut upkeep.wiped_bytes), directory_bytes(&self.path));
        Ok(Usage {
            allocated_bytes: after,
            live_bytes,
            returned_bytes: before.saturating_sub(after),
        })
    }

    fn replace(&self, source: RowSource<'_>, meta: Vec<u8>) -> Result<(), StoreError> {
        let _upkeep = self.upkeep.lock();
        match &mut *self.place.write() {
            Place::Memory(memory, _) => memory.replace(source, meta)?,
            Place::Disk(disk) => {
                disk.is_torn = true;
                disk.rows.clear().and(disk.pieces.clear()).map_err(self.err("emptying"))?;
                while let chunk = source()?
                    && !chunk.is_empty()
                {
                    for (key, value) in &chunk {
                        disk.put(&row_key(key), Some(value)).map_err(self.err("writing"))?;
                    }
                }
                disk.put(META_KEY, Some(&meta)).map_err(self.err("writing"))?;
                disk.is_torn = false;
            }
        }
        self.flush()
    }

    fn close(&self) -> Result<(), StoreError> {
        let mut upkeep = self.upkeep.lock();
        upkeep.is_closed = true;
        let place = self.place.write();
        // Without the marker, the next start rebuilds the state from snapshot and log.
        let Place::Disk(disk @ Database { is_torn: false, .. }) = &*place else { return Ok(()) };
        disk.db.flush().map_err(self.err("flushing"))?;
        // sled's flush does not reach the disk, so sync every file before writing the marker.
        for dir in [&self.path.join("blobs"), &self.path] {
            for entry in std::fs::read_dir(dir).map_err(self.err("syncing"))? {
                let path = entry.map_err(self.err("syncing"))?.path();
                match files::sync(&path) {
                    // sled's threads may still be deleting files that it no longer needs.
                    Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                    other => other.map_err(self.err("syncing"))?,
                }
            }
        }
        files::sync(&self.path).map_err(self.err("syncing"))?;
        let clean = marker(&self.path);
        std::fs::File::create(&clean).and_then(|f| f.sync_all()).map_err(self.err("syncing"))?;
        files::sync_parent(&self.path).map_err(self.err("syncing"))
    }
}

impl KvRead for Database {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.value(&row_key(key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let range = self.rows.range(row_key(from)..row_key(to));
        if reverse { self.collect(range.rev(), limit) } else { self.collect(range, limit) }
    }
}

impl View for Database {
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError> {
        self.value(META_KEY)
    }

    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError> {
        let from = match after {
            Some(a) => Bound::Excluded(row_key(a)),
            None => Bound::Included(vec![1]),
        };
        self.collect(self.rows.range::<Vec<u8>, _>((from, Bound::Unbounded)), limit)
    }
}
