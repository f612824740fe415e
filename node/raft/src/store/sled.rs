//! A store on sled 0.34.7, for comparison.
//!
//! sled lost synced data in power cut tests (`docs/dependencies.md`). Unless a marker file shows a
//! clean stop, it is wiped and rebuilt from snapshot and log. Its iterators are not snapshots, so a
//! lock separates readers from commits, and a view is a copy.

use super::memory::Image;
use super::{Changes, RowSource, Store, StoreError, View, backend};
use parking_lot::RwLock;
use quorate_core::types::kv::{KvError, KvRead, Row};
use quorate_net::pki::files;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Present only between a clean stop and the next start.
const CLEAN_MARKER: &str = "clean";
const META_KEY: &[u8] = b"\0state";
/// Rows per batch when the store is replaced.
const REPLACE_ROWS_MAX: usize = 4096;

pub struct SledStore {
    db: sled::Db,
    rows: sled::Tree,
    path: PathBuf,
    gate: RwLock<()>,
}

struct SledView<'a>(&'a SledStore);

fn kv(e: impl std::fmt::Display) -> KvError {
    KvError(format!("sled: {e}"))
}

fn marker(path: &Path) -> PathBuf {
    path.with_extension(CLEAN_MARKER)
}

/// Waits up to 10 s for sled's threads, which can keep the lock after a database was dropped.
fn wait_until_unlocked(path: &Path) {
    let Ok(file) = std::fs::File::open(path.join("db")) else { return };
    for _ in 0..1_000 {
        if file.try_lock().is_ok() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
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
        wait_until_unlocked(path);
        let db = sled::Config::new()
            .path(path)
            .cache_capacity(cache_bytes as u64)
            .flush_every_ms(None)
            .open()
            .map_err(backend(path, "opening"))?;
        let rows = db.open_tree("rows").map_err(backend(path, "opening"))?;
        Ok(Self { db, rows, path: path.to_owned(), gate: RwLock::new(()) })
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.db.flush().map(drop).map_err(self.err("flushing"))
    }
}

/// Rows get a prefix and share a tree with the metadata, so that one batch covers both.
fn row_key(key: &[u8]) -> Vec<u8> {
    [&[1], key].concat()
}

impl Store for SledStore {
    fn name(&self) -> &'static str {
        "sled"
    }

    fn view(&self) -> Result<Arc<dyn View>, StoreError> {
        let _gate = self.gate.read();
        let v = SledView(self);
        let mut image = Image { meta: v.meta().map_err(self.err("reading"))?, ..Image::default() };
        let copied: Result<u64, KvError> = super::walk(&v, |k, val| {
            image.rows.0.insert(k.to_vec(), val.to_vec());
            Ok(())
        });
        copied.map_err(self.err("reading"))?;
        Ok(Arc::new(image))
    }

    fn read(&self, f: &mut dyn FnMut(&dyn View)) -> Result<(), StoreError> {
        let _gate = self.gate.read();
        f(&SledView(self));
        Ok(())
    }

    fn commit(&self, changes: Changes, durable: bool) -> Result<(), StoreError> {
        {
            let _gate = self.gate.write();
            let mut batch = sled::Batch::default();
            for (k, v) in changes.rows {
                match v {
                    Some(v) => batch.insert(row_key(&k), v),
                    None => batch.remove(row_key(&k)),
                }
            }
            if let Some(m) = changes.meta {
                batch.insert(META_KEY, m);
            }
            self.rows.apply_batch(batch).map_err(self.err("committing"))?;
        }
        if durable { self.flush() } else { Ok(()) }
    }

    fn replace(&self, source: RowSource<'_>, meta: Vec<u8>) -> Result<(), StoreError> {
        {
            let _gate = self.gate.write();
            self.rows.clear().map_err(self.err("emptying"))?;
            while let chunk = source()?
                && !chunk.is_empty()
            {
                for part in chunk.chunks(REPLACE_ROWS_MAX) {
                    let mut batch = sled::Batch::default();
                    for (k, v) in part {
                        batch.insert(row_key(k), &v[..]);
                    }
                    self.rows.apply_batch(batch).map_err(self.err("writing"))?;
                }
            }
            self.rows.insert(META_KEY, meta).map_err(self.err("writing"))?;
        }
        self.flush()
    }

    fn close(&self) -> Result<(), StoreError> {
        let _gate = self.gate.write();
        self.flush()?;
        // sled's flush does not reach the disk, so sync every file before writing the marker.
        for entry in std::fs::read_dir(&self.path).map_err(self.err("syncing"))? {
            let path = entry.map_err(self.err("syncing"))?.path();
            files::sync(&path).map_err(self.err("syncing"))?;
        }
        let clean = marker(&self.path);
        std::fs::File::create(&clean).and_then(|f| f.sync_all()).map_err(self.err("syncing"))?;
        files::sync_parent(&self.path).map_err(self.err("syncing"))
    }
}

impl SledView<'_> {
    fn collect(
        iter: impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>>,
        limit: usize,
    ) -> Result<Vec<Row>, KvError> {
        iter.take(limit)
            .map(|r| {
                let (k, v) = r.map_err(kv)?;
                Ok((k[1..].to_vec(), v.to_vec()))
            })
            .collect()
    }
}

impl KvRead for SledView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.0.rows.get(row_key(key)).map_err(kv)?.map(|v| v.to_vec()))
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
        let range = self.0.rows.range(row_key(from)..row_key(to));
        if reverse { Self::collect(range.rev(), limit) } else { Self::collect(range, limit) }
    }
}

impl View for SledView<'_> {
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.0.rows.get(META_KEY).map_err(kv)?.map(|v| v.to_vec()))
    }

    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError> {
        let from = match after {
            Some(a) => Bound::Excluded(row_key(a)),
            None => Bound::Included(vec![1]),
        };
        Self::collect(self.0.rows.range::<Vec<u8>, _>((from, Bound::Unbounded)), limit)
    }
}
