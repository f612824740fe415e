//! The state store: one ordered key space per raft group, behind one trait.
//!
//! A write transaction ([`Txn`]) is an overlay on a consistent view. It is committed as one batch
//! together with the *metadata*: the applied position and members. Commits must be durable only for
//! snapshots, because the log holds the entries.
//!
//! | store | keeps | for |
//! |---|---|---|
//! | redb | one file and its checksums, copy-on-write, crash-safe | the default |
//! | sled | a directory; wiped and rebuilt after an unclean stop | comparison |
//! | memory | nothing; rebuilt from snapshot and log | tests, trying out |
//! | crash | what a power cut would leave | tests |

pub(crate) mod checksums;
#[cfg(test)]
pub mod crash;
pub(crate) mod damaged;
mod filters;
mod free_pages;
mod lookups;
pub mod memory;
mod packing;
pub mod redb;
pub mod sled;
mod sparse_file;
mod txn;

#[cfg(test)]
mod tests;

pub use self::txn::Txn;
pub use quorate_core::types::layers::Rows;
pub use quorate_deployment::config::StoreKind;

use crate::wal::disk::create_dir_durably;
use quorate_core::types::kv::{KvError, KvRead, Row};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) const REDB_FILE: &str = "state.redb";
/// Rows read at once when a whole store is walked.
pub const WALK_ROWS_MAX: usize = 512;

#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    #[error("state store {file}: {what} failed: {reason}")]
    Backend { file: PathBuf, what: &'static str, reason: String },
    #[error(
        "state store {file}: format version {version}, this build reads {max}; start the newer build again"
    )]
    Newer { file: PathBuf, version: u8, max: u8 },
}

/// Returns a function that wraps a database error with the file and the failed action.
fn backend<E: std::fmt::Display>(path: &Path, what: &'static str) -> impl Fn(E) -> StoreError {
    move |e| StoreError::Backend { file: path.to_owned(), what, reason: e.to_string() }
}

impl From<StoreError> for KvError {
    fn from(e: StoreError) -> Self {
        KvError(e.to_string())
    }
}

impl From<StoreError> for std::io::Error {
    fn from(e: StoreError) -> Self {
        std::io::Error::other(e)
    }
}

/// A consistent view of a store's rows and metadata.
pub trait View: KvRead + Send + Sync {
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError>;

    /// Up to `limit` rows after `after`, ascending; from the first row for `None`.
    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError>;
}

/// Hands every row of `view` to `each`, ascending, and returns their number.
pub fn walk<E: From<KvError>>(
    view: &dyn View,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
) -> Result<u64, E> {
    let mut after: Option<Vec<u8>> = None;
    let mut count = 0;
    loop {
        let rows = view.rows_after(after.as_deref(), WALK_ROWS_MAX)?;
        for (k, v) in &rows {
            each(k, v)?;
        }
        count += rows.len() as u64;
        match rows.into_iter().next_back() {
            Some((k, _)) => after = Some(k),
            None => return Ok(count),
        }
    }
}

/// The changes of one commit.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    pub rows: Rows,
    /// `None` keeps the current metadata.
    pub meta: Option<Vec<u8>>,
}

/// A store's disk space, after [`Store::reclaim`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The blocks of its files.
    pub allocated_bytes: u64,
    /// What its rows and open views need.
    pub live_bytes: u64,
    /// What this call gave back to the file system.
    pub returned_bytes: u64,
}

impl Usage {
    pub fn unused_bytes(self) -> u64 {
        self.allocated_bytes.saturating_sub(self.live_bytes)
    }
}

/// The size of a row in a snapshot file.
fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (8 + key.len() + value.len()) as u64
}

/// Returns the bytes that a file occupies. A file with holes is longer than that.
fn allocated_bytes(file: &std::fs::Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::blocks(file) * 512
}

/// Yields rows in chunks. An empty chunk marks the end.
pub type RowSource<'a> = &'a mut dyn FnMut() -> Result<Vec<Row>, StoreError>;

pub trait Store: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Whether durable commits survive a crash. If not, each snapshot needs a file.
    fn is_crash_safe(&self) -> bool {
        false
    }

    /// The size on disk, or 0 if it is unknown.
    fn stored_bytes(&self) -> u64 {
        0
    }

    /// Whether the next small commit may have to wait for the disk.
    fn is_congested(&self) -> bool {
        false
    }

    /// A view that later commits do not change.
    fn view(&self) -> Result<Arc<dyn View>, StoreError>;

    /// Reads the current state. Cheaper than [`Store::view`] where views are copies.
    fn read(&self, f: &mut dyn FnMut(&dyn View)) -> Result<(), StoreError> {
        f(&*self.view()?);
        Ok(())
    }

    /// Commits atomically. With `durable`, this and all earlier commits survive a power cut.
    ///
    /// # Errors
    /// After an error, the state on disk is unknown and the node must stop.
    fn commit(&self, changes: Changes, durable: bool) -> Result<(), StoreError>;

    /// Returns the error after which the node must stop. Does not block.
    ///
    /// A background write has failed, or a read has met damage.
    fn failure(&self) -> Option<StoreError> {
        None
    }

    /// Durably replaces all content. After an error, a restart finds the old state or none.
    fn replace(&self, rows: RowSource<'_>, meta: Vec<u8>) -> Result<(), StoreError>;

    /// Returns the space of removed rows to the file system, while reads and commits go on.
    ///
    /// It needs free space only to commit buffered rows. Unless `is_urgent`, small amounts stay
    /// for new rows.
    fn reclaim(&self, _is_urgent: bool) -> Result<Usage, StoreError> {
        Ok(Usage::default())
    }

    /// Checks the next 4 MiB on the disk. Returns whether that has finished a pass.
    ///
    /// A store that cannot check itself returns `None`.
    ///
    /// # Errors
    /// If a needed page is damaged. [`Store::failure`] then says so, too.
    fn scrub(&self) -> Result<Option<bool>, StoreError> {
        Ok(None)
    }

    /// Flushes before a clean stop, so that the next start need not replay the log.
    fn close(&self) -> Result<(), StoreError> {
        self.commit(Changes::default(), true)
    }
}

/// Opens a store of `kind` in the directory `dir`, which is created if missing.
///
/// Without `punch_holes`, redb keeps its free pages for new rows.
pub fn open(
    kind: StoreKind,
    dir: &Path,
    cache_bytes: usize,
    punch_holes: bool,
) -> Result<Arc<dyn Store>, StoreError> {
    create_dir_durably(dir).map_err(backend(dir, "creating the directory"))?;
    Ok(match kind {
        StoreKind::Redb => {
            let mut store = redb::RedbStore::open(&dir.join(REDB_FILE), cache_bytes)?;
            store.punch_holes = punch_holes;
            Arc::new(store)
        }
        StoreKind::Sled => Arc::new(sled::SledStore::open(&dir.join("state.sled"), cache_bytes)?),
        StoreKind::Memory => Arc::new(memory::MemoryStore::default()),
    })
}
