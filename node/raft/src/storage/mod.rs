//! A node's data directory, and openraft's storage traits on top of it.
//!
//! ```text
//! DATA/FORMAT              feature level and kind of store
//! DATA/OWNER               the node that it belongs to
//! DATA/LOCK                held while a process uses it
//! DATA/wal/                the log of all groups
//! DATA/group-N/state.*     the store of group N
//! DATA/group-N/snapshots/  a copy of the state, if one was needed
//! DATA/group-N/incoming/   snapshots being received
//! DATA/objects/            sealed chunks of large objects, at a home
//! ```

pub mod log_store;
pub mod snapshot;
pub mod state_error;
pub mod state_machine;

use self::log_store::LogStore;
use self::snapshot::SnapshotError;
use self::state_machine::{StateMachine, StateReader};
use crate::GroupId;
use crate::space::Space;
use crate::store::{self, StoreError, StoreKind};
use crate::wal::disk::create_dir_durably;
use crate::wal::recovery::LEDGER_FILE;
use crate::wal::{Wal, WalError, WalOptions};
use parking_lot::Mutex;
use quorate_core::types::machine::Machine;
use quorate_core::version::{Build, FeatureLevel, VersionMismatch};
use quorate_deployment::pki::files;
use state_error::StateError;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A home's chunks of large objects, which are not in any log or snapshot.
pub const OBJECTS_DIR: &str = "objects";
pub use quorate_deployment::pki::credentials::VAULT_FILE;
const FORMAT_FILE: &str = "FORMAT";
const OWNER_FILE: &str = "OWNER";
const LOCK_FILE: &str = "LOCK";
/// The number of the first release candidate of 0.2.0 whose data this version reads.
const FIRST_READABLE_CANDIDATE: u32 = 8;
const FORMAT_TITLE: &str = "quorate data directory";

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("data directory {dir}: cannot {what}: {source}")]
    Io { dir: PathBuf, what: &'static str, source: io::Error },
    #[error("data directory {dir} is in use by another process; stop it, or use another directory")]
    InUse { dir: PathBuf },
    #[error(
        "{dir} is not empty and has no valid FORMAT file; restore that file if this is the node's \
         data, otherwise correct data_dir"
    )]
    Foreign { dir: PathBuf },
    #[error("data directory {dir}: {mismatch}")]
    Version { dir: PathBuf, mismatch: VersionMismatch },
    #[error(
        "data directory {dir} uses store {was:?}, but {now:?} is configured; change the setting \
         back"
    )]
    OtherStore { dir: PathBuf, was: String, now: &'static str },
    #[error(
        "data directory {dir} has state, but its write-ahead log is missing; restore wal/ if it \
         was moved away"
    )]
    MissingLog { dir: PathBuf },
    #[error(
        "data directory {dir} belongs to {was}, but the configuration is for {now}; delete \
         nothing, and correct data_dir or the setting that differs"
    )]
    OtherOwner { dir: PathBuf, was: String, now: String },
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    State(#[from] StateError),
}

impl StorageError {
    /// Whether the disk or its data is at fault, and not the configuration or the build.
    pub fn is_disk_error(&self) -> bool {
        match self {
            Self::Io { .. } | Self::MissingLog { .. } => true,
            Self::Wal(e) => !matches!(e, WalError::Newer { .. } | WalError::Stray { .. }),
            Self::Store(e) => !matches!(e, StoreError::Newer { .. }),
            Self::State(e) => !matches!(e, StateError::Snapshot(SnapshotError::Newer { .. })),
            Self::InUse { .. }
            | Self::Foreign { .. }
            | Self::Version { .. }
            | Self::OtherOwner { .. }
            | Self::OtherStore { .. } => false,
        }
    }
}

#[derive(Clone, Default)]
pub struct StorageOptions {
    pub store: StoreKind,
    /// Its fatal handler also applies to the stores.
    pub wal: WalOptions,
    /// Cache of all state stores together, in bytes; 0 for [`STORE_CACHE_BYTES`].
    pub cache_bytes: usize,
    /// Number of groups that share the cache; 0 counts as 1.
    pub groups: usize,
    /// See [`store::open`].
    pub punch_holes: bool,
}

pub const STORE_CACHE_BYTES: usize = 128 << 20;
const STORE_CACHE_BYTES_MIN: usize = 4 << 20;

/// An open data directory.
pub struct Storage {
    dir: PathBuf,
    wal: Wal,
    options: StorageOptions,
    readers: Mutex<Vec<StateReader>>,
    // Held as long as anything of the directory is used.
    _lock: File,
}

pub struct OpenGroup {
    pub log: LogStore,
    pub state: StateMachine,
    pub reader: StateReader,
}

impl Storage {
    /// Opens `dir`, which is created if missing: takes its lock, checks its format, recovers the log.
    pub fn open(dir: &Path, options: StorageOptions) -> Result<Self, StorageError> {
        let io = |what| move |source| StorageError::Io { dir: dir.to_owned(), what, source };
        create_dir_durably(dir).map_err(io("create it"))?;
        let held = lock(dir)?;
        check_format(dir, options.store)?;
        let wal_dir = dir.join("wal");
        // The log is created before any group. A new one would lack votes and the newest writes.
        if !wal_dir.join(LEDGER_FILE).try_exists().map_err(io("read wal/"))?
            && !groups_in(dir).map_err(io("list it"))?.is_empty()
        {
            return Err(StorageError::MissingLog { dir: dir.to_owned() });
        }
        let wal = Wal::open(&wal_dir, options.wal.clone())?;
        let report = wal.report();
        if report.cut_bytes > 0 {
            tracing::warn!(bytes = report.cut_bytes, "truncated an unfinished tail of the log");
        }
        tracing::info!(records = report.records, "log recovered");
        Ok(Self { dir: dir.to_owned(), wal, options, readers: Mutex::default(), _lock: held })
    }

    /// Records `owner` in the directory, or fails if it already has another one.
    pub fn claim(&self, owner: &str) -> Result<(), StorageError> {
        let (dir, path) = (self.dir.clone(), self.dir.join(OWNER_FILE));
        if has_owner(&dir, owner)? {
            return Ok(());
        }
        let tmp = path.with_extension("tmp");
        std::fs::write(&tmp, format!("{owner}\n"))
            .and_then(|()| files::rename_durably(&tmp, &path))
            .map_err(|source| StorageError::Io { dir, what: "write OWNER", source })
    }

    pub fn group(&self, id: GroupId, machine: Arc<dyn Machine>) -> Result<OpenGroup, StorageError> {
        let dir = group_dir(&self.dir, id);
        let cache = match self.options.cache_bytes {
            0 => STORE_CACHE_BYTES,
            bytes => bytes,
        };
        let cache = Space::of(&self.dir).map_or(cache, |disk| cache.min(disk.cache_bytes_max()));
        let cache = (cache / self.options.groups.max(1)).max(STORE_CACHE_BYTES_MIN);
        let store = store::open(self.options.store, &dir, cache, self.options.punch_holes)?;
        let fatal = self.options.wal.fatal.clone();
        let state = StateMachine::open(store, machine, &dir, id, self.wal.group(id), fatal)?;
        let reader = state.reader();
        self.readers.lock().push(reader.clone());
        Ok(OpenGroup { log: LogStore::new(self.wal.group(id)), state, reader })
    }

    pub fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Flushes and closes everything. Raft must have shut down first.
    ///
    /// This only speeds up the next start: acknowledged writes are already durable.
    pub fn close(&self) -> Result<(), StorageError> {
        for r in self.readers.lock().drain(..) {
            r.close()?;
        }
        self.wal.close();
        Ok(())
    }
}

pub fn group_dir(data: &Path, id: GroupId) -> PathBuf {
    data.join(format!("group-{id}"))
}

/// Groups that have a directory in `data`, ascending.
pub fn groups_in(data: &Path) -> io::Result<Vec<GroupId>> {
    let mut out = Vec::new();
    for e in std::fs::read_dir(data)? {
        let name = e?.file_name();
        out.extend(name.to_str().and_then(|n| n.strip_prefix("group-")?.parse::<GroupId>().ok()));
    }
    out.sort_unstable();
    Ok(out)
}

/// Checks format and owner of a data directory without changing it. It need not exist yet.
pub fn check_directory(dir: &Path, kind: StoreKind, owner: &str) -> Result<(), StorageError> {
    has_format(dir, kind)?;
    has_owner(dir, owner).map(drop)
}

/// Returns false if the directory has no owner yet, and an error if it has another one.
fn has_owner(dir: &Path, owner: &str) -> Result<bool, StorageError> {
    let dir = dir.to_owned();
    match std::fs::read_to_string(dir.join(OWNER_FILE)) {
        Ok(was) if was.trim_end() == owner => Ok(true),
        Ok(was) => {
            Err(StorageError::OtherOwner { dir, was: was.trim_end().into(), now: owner.into() })
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(StorageError::Io { dir, what: "read OWNER", source }),
    }
}

/// Takes the directory's lock, held until the file is dropped.
pub fn lock(dir: &Path) -> Result<File, StorageError> {
    let io = |source| StorageError::Io { dir: dir.to_owned(), what: "take its lock", source };
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(dir.join(LOCK_FILE))
        .map_err(io)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StorageError::InUse { dir: dir.to_owned() }),
        Err(TryLockError::Error(e)) => Err(io(e)),
    }
}

/// Returns the feature level and the store kind, or `None` if the file is missing.
///
/// # Errors
/// [`StorageError::Version`] if this build does not support the level.
pub fn read_format(dir: &Path) -> Result<Option<(FeatureLevel, String)>, StorageError> {
    let text = match std::fs::read_to_string(dir.join(FORMAT_FILE)) {
        Ok(t) => t,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(StorageError::Io { dir: dir.to_owned(), what: "read its format", source });
        }
    };
    let foreign = || StorageError::Foreign { dir: dir.to_owned() };
    let mut lines = text.lines();
    if lines.next() != Some(FORMAT_TITLE) {
        return Err(foreign());
    }
    let field = |line: Option<&str>, name: &str| {
        line.and_then(|l| l.strip_prefix(name)).map(str::to_owned).ok_or_else(foreign)
    };
    let level = FeatureLevel {
        number: field(lines.next(), "level ")?.parse().map_err(|_| foreign())?,
        since: field(lines.next(), "since ")?.parse().map_err(|_| foreign())?,
    };
    let supported = Build::current().check(level);
    supported.map_err(|mismatch| StorageError::Version { dir: dir.to_owned(), mismatch })?;
    let store = field(lines.next(), "store ")?;
    // Candidates with other formats had the same level as 0.2.0. The first ones did not write this line.
    let is_early = |writer: &str| {
        let number = writer.strip_prefix("0.2.0-rc.").and_then(|n| n.parse::<u32>().ok());
        number.is_some_and(|number| number < FIRST_READABLE_CANDIDATE)
    };
    if field(lines.next(), "written by ").map_or(true, |writer| is_early(&writer)) {
        let mismatch = VersionMismatch::Unreadable;
        return Err(StorageError::Version { dir: dir.to_owned(), mismatch });
    }
    Ok(Some((level, store)))
}

pub(crate) fn write_format(
    dir: &Path,
    level: FeatureLevel,
    store: &str,
) -> Result<(), StorageError> {
    let (FeatureLevel { number, since }, tmp) = (level, dir.join("FORMAT.tmp"));
    let text = format!(
        "{FORMAT_TITLE}\nlevel {number}\nsince {since}\nstore {store}\nwritten by {}\n",
        quorate_core::version::full_version()
    );
    std::fs::write(&tmp, text)
        .and_then(|()| files::rename_durably(&tmp, &dir.join(FORMAT_FILE)))
        .map_err(|source| StorageError::Io {
            dir: dir.to_owned(),
            what: "write its format",
            source,
        })
}

fn check_format(dir: &Path, kind: StoreKind) -> Result<(), StorageError> {
    if has_format(dir, kind)? { Ok(()) } else { write_format(dir, initial_level(), kind.as_str()) }
}

/// Returns false for a new directory, and an error for one that this node cannot use.
fn has_format(dir: &Path, kind: StoreKind) -> Result<bool, StorageError> {
    let io = |what| move |source| StorageError::Io { dir: dir.to_owned(), what, source };
    match read_format(dir)? {
        Some((_, was)) if was == kind.as_str() => Ok(true),
        None if !dir.exists() => Ok(false),
        Some((_, was)) => {
            Err(StorageError::OtherStore { dir: dir.to_owned(), was, now: kind.as_str() })
        }
        None => {
            // Never overwrite a log or state that has no format file.
            if dir.join("wal").exists() || !groups_in(dir).map_err(io("list it"))?.is_empty() {
                return Err(StorageError::Foreign { dir: dir.to_owned() });
            }
            Ok(false)
        }
    }
}

/// The level of a new node: the lowest, so that joining never finalizes an upgrade.
pub fn initial_level() -> FeatureLevel {
    FeatureLevel::new(Build::current().level_min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::kv::{Kv, KvError};
    use quorate_core::types::machine::Position;

    struct Echo;
    impl Machine for Echo {
        fn apply(&self, _: &mut dyn Kv, _: Position, c: &[u8]) -> Result<Vec<u8>, KvError> {
            Ok(c.to_vec())
        }
    }

    fn open(dir: &Path, store: StoreKind) -> Result<Storage, StorageError> {
        Storage::open(dir, StorageOptions { store, ..StorageOptions::default() })
    }

    #[test]
    fn state_without_its_log_is_refused_until_the_log_is_back() {
        let dir = tempfile::tempdir().unwrap();
        let s = open(dir.path(), StoreKind::Redb).unwrap();
        s.group(0, Arc::new(Echo)).unwrap();
        s.close().unwrap();
        drop(s);
        let (wal, moved) = (dir.path().join("wal"), dir.path().join("moved"));
        std::fs::rename(&wal, &moved).unwrap();
        let e = open(dir.path(), StoreKind::Redb).err().unwrap();
        assert!(matches!(e, StorageError::MissingLog { .. }) && e.is_disk_error(), "{e}");
        std::fs::rename(&moved, &wal).unwrap();
        open(dir.path(), StoreKind::Redb).unwrap();
    }

    #[test]
    fn two_processes_newer_formats_other_stores_and_foreign_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let s = open(dir.path(), StoreKind::Redb).unwrap();
        assert!(matches!(open(dir.path(), StoreKind::Redb), Err(StorageError::InUse { .. })));
        s.group(0, Arc::new(Echo)).unwrap();
        s.close().unwrap();
        drop(s);
        assert!(matches!(open(dir.path(), StoreKind::Sled), Err(StorageError::OtherStore { .. })));
        assert_eq!(groups_in(dir.path()).unwrap(), [0]);
        let mark = dir.path().join(FORMAT_FILE);
        std::fs::write(&mark, "quorate data directory\nlevel 99\nsince 7.1.0\nother lines\n")
            .unwrap();
        let e = open(dir.path(), StoreKind::Redb).err().unwrap();
        assert!(e.to_string().ends_with("too old for feature level 99; use version 7.1.0"), "{e}");
        let write = |level: u32, last_line: &str| {
            let text = format!("quorate data directory\nlevel {level}\nsince 0.2.0\nstore redb\n");
            std::fs::write(&mark, text + last_line).unwrap();
        };
        for writer in ["0.2.0-rc.8", "0.2.0-rc.10", "0.2.0", "0.2.1-rc.1"] {
            write(3, &format!("written by {writer}\n"));
            assert!(read_format(dir.path()).is_ok(), "{writer}");
        }
        for (level, last_line) in
            [(2, ""), (3, ""), (3, "written by 0.2.0-rc.4\n"), (3, "written by 0.2.0-rc.7\n")]
        {
            write(level, last_line);
            let e = open(dir.path(), StoreKind::Redb).err().unwrap();
            assert!(matches!(
                e,
                StorageError::Version { mismatch: VersionMismatch::Unreadable, .. }
            ));
        }
        std::fs::write(&mark, "something else\n").unwrap();
        assert!(matches!(open(dir.path(), StoreKind::Redb), Err(StorageError::Foreign { .. })));
        std::fs::remove_file(&mark).unwrap();
        assert!(matches!(open(dir.path(), StoreKind::Redb), Err(StorageError::Foreign { .. })));
    }
}
