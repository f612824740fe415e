//! The service's records and log in one redb file. A commit is on disk when it returns.
//!
//! The store is not replicated, because an outage stops only logins and renewals, and devices renew
//! long before they expire. It is the only record of who has which account, so it needs backups.

use quorate_core::types::kv::Row;
use quorate_core::types::{Kv, KvError, KvRead};
use quorate_core::version::{NEWEST_LEVEL, OLDEST_LEVEL, UNREADABLE};
use quorate_deployment::pki::files;
use quorate_signin::Refusal;
use redb::backends::FileBackend;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use tokio_util::sync::CancellationToken;

type Bytes = &'static [u8];

const ROWS: TableDefinition<Bytes, Bytes> = TableDefinition::new("rows");
/// Has `level`: the feature level of the rows.
const META: TableDefinition<&str, u32> = TableDefinition::new("meta");
const CACHE_BYTES: usize = 64 << 20;
/// A copy commits after this many rows, to bound its memory.
const COPY_ROWS: usize = 50_000;

fn failed(error: impl std::fmt::Display) -> KvError {
    KvError(error.to_string())
}

/// A table, and whether it was changed.
struct Rows<T>(T, bool);

impl<T: ReadableTable<Bytes, Bytes>> KvRead for Rows<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.0.get(key).map_err(failed)?.map(|value| value.value().to_vec()))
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
        let rows = self.0.range(from..to).map_err(failed)?.map(|row| {
            row.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())).map_err(failed)
        });
        if reverse { rows.rev().take(limit).collect() } else { rows.take(limit).collect() }
    }
}

impl Kv for Rows<redb::Table<'_, Bytes, Bytes>> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        self.1 = true;
        self.0.insert(key, value).map(drop).map_err(failed)
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.1 = true;
        self.0.remove(key).map(drop).map_err(failed)
    }
}

pub(crate) struct Store {
    database: Database,
    /// Cancelled when a commit has failed. redb must then be opened again.
    pub broken: CancellationToken,
}

impl Store {
    /// Opens an existing store, and locks it against other processes.
    pub fn open(path: &Path) -> Result<Self, KvError> {
        let database = Database::builder().set_cache_size(CACHE_BYTES).open(path);
        let database = database.map_err(|e| failed(format!("{}: {e}", path.display())))?;
        check_level(&database).map_err(|e| failed(format!("{}: {}", path.display(), e.0)))?;
        Ok(Self { database, broken: CancellationToken::new() })
    }

    /// Creates a store with the rows of `source`. It gets its name only when it is complete.
    pub fn create(path: &Path, source: &dyn KvRead) -> Result<(), KvError> {
        let about = |e: std::io::Error| failed(format!("{}: {e}", path.display()));
        let partial = path.with_extension(format!("{:016x}.partial", rand::random::<u64>()));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let filled = fill(options.open(&partial).map_err(about)?, source);
        // Unlike a rename, a link never replaces a file.
        let linked = filled.and_then(|()| std::fs::hard_link(&partial, path).map_err(about));
        std::fs::remove_file(&partial).map_err(about)?;
        linked.and_then(|()| files::sync_parent(path).map_err(about))
    }

    pub fn read<T>(
        &self,
        read: impl FnOnce(&dyn KvRead) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let transaction = self.database.begin_read().map_err(failed)?;
        read(&Rows(transaction.open_table(ROWS).map_err(failed)?, false))
    }

    /// Runs one transaction, and blocks until it is on disk. A refusal changes nothing.
    pub fn write<T>(
        &self,
        write: impl FnOnce(&mut dyn Kv) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let broke = |error: redb::Error| {
            tracing::error!("cannot write the sign-in service's store: {error}");
            self.broken.cancel();
            failed(error)
        };
        let mut transaction = self.database.begin_write().map_err(|e| broke(e.into()))?;
        transaction.set_quick_repair(true);
        let mut rows = Rows(transaction.open_table(ROWS).map_err(|e| broke(e.into()))?, false);
        let (result, is_changed) = (write(&mut rows)?, rows.1);
        drop(rows);
        if is_changed {
            transaction.commit().map_err(|e| broke(e.into()))?;
        }
        Ok(result)
    }
}

fn check_level(database: &Database) -> Result<(), KvError> {
    let level = match database.begin_read().map_err(failed)?.open_table(META) {
        Err(redb::TableError::TableDoesNotExist(_)) => None,
        meta => meta.map_err(failed)?.get("level").map_err(failed)?.map(|level| level.value()),
    };
    match level {
        Some(level) if (OLDEST_LEVEL..=NEWEST_LEVEL).contains(&level) => Ok(()),
        Some(level) => Err(failed(format!("it has feature level {level}; use a later version"))),
        None => Err(failed(UNREADABLE)),
    }
}

fn fill(file: std::fs::File, source: &dyn KvRead) -> Result<(), KvError> {
    let database =
        Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(FileBackend::new(file));
    let (database, mut from) = (database.map_err(failed)?, Vec::new());
    loop {
        let page = source.scan(&from, &[u8::MAX], COPY_ROWS, false)?;
        let transaction = database.begin_write().map_err(failed)?;
        let mut rows = Rows(transaction.open_table(ROWS).map_err(failed)?, false);
        page.iter().try_for_each(|(key, value)| rows.put(key, value))?;
        drop(rows);
        transaction
            .open_table(META)
            .map_err(failed)?
            .insert("level", OLDEST_LEVEL)
            .map_err(failed)?;
        transaction.commit().map_err(failed)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        from = [last, &[0][..]].concat();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::kv::MemKv;
    use quorate_signin::SignInCode;

    #[test]
    fn a_store_without_a_level_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        drop(Database::create(&path).unwrap());
        assert!(Store::open(&path).err().unwrap().0.contains(UNREADABLE));
    }

    #[test]
    fn a_refusal_changes_nothing_and_a_copy_replaces_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let [path, copy] = ["store", "copy"].map(|name| dir.path().join(name));
        Store::create(&path, &MemKv::default()).unwrap();
        let store = Store::open(&path).unwrap();
        assert!(Store::open(&path).is_err());
        store.write(|kv| Ok(kv.put(b"a", b"1")?)).unwrap();
        let refused = store.write(|kv| {
            kv.put(b"b", b"2")?;
            SignInCode::TooMany.unless(false, "")
        });
        assert!(refused.is_err());
        store.read(|kv| Ok(Store::create(&copy, kv)?)).unwrap();
        assert!(Store::create(&copy, &MemKv::default()).is_err());
        let rows = Store::open(&copy).unwrap().read(|kv| Ok(kv.scan(b"a", b"z", 9, true)?));
        assert_eq!(rows.unwrap(), [(b"a".to_vec(), b"1".to_vec())]);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
