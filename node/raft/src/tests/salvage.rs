//! A salvage keeps every intact row, or refuses.

use crate::salvage::{Salvage, SalvageError, SalvageRules};
use crate::storage::{Storage, StorageOptions};
use crate::store::checksums::note_unanswered;
use crate::{Command, Entry, LeaderId, LogId};
use openraft::EntryPayload;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use quorate_core::types::kv::{Kv, KvError};
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::table::{Raw, Table, TableId};
use std::fs;
use std::sync::Arc;

const TEXTS: TableId = Table::<u8, Raw>::new(1, "texts").id;
const BANS: TableId = Table::<u8, Raw>::new(2, "bans").id;

/// A command is a key. It adds that row, or removes it if it exists.
struct Toggler;
impl Machine for Toggler {
    fn apply(&self, kv: &mut dyn Kv, _: Position, key: &[u8]) -> Result<Vec<u8>, KvError> {
        match kv.scan(&key[..1], &[key, &[0]].concat(), 1, true)?.pop() {
            Some((found, _)) if found == key => kv.delete(key)?,
            _ => kv.put(key, &key.repeat(400))?,
        }
        Ok(Vec::new())
    }

    fn tables(&self) -> Vec<TableId> {
        vec![TEXTS, BANS]
    }
}

fn keys() -> impl Iterator<Item = [u8; 2]> {
    [1, 2].into_iter().flat_map(|table| (10..30).map(move |n| [table, n]))
}

struct Past {
    is_purged: bool,
    is_killed: bool,
}

const USUAL: Past = Past { is_purged: true, is_killed: true };

struct Scene(tempfile::TempDir);

impl Scene {
    /// Stores all [`keys`]. Entry 40 removes the row `last`, and is only in the log.
    async fn new(last: [u8; 2], Past { is_purged, is_killed }: Past) -> Self {
        let scene = Self(tempfile::tempdir().unwrap());
        let storage = scene.storage();
        let mut group = storage.group(0, Arc::new(Toggler)).unwrap();
        let id = |index| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let entries = || {
            keys().chain([last]).zip(0..).map(|(key, index)| Entry {
                log_id: id(index),
                payload: EntryPayload::Normal(Command(key.to_vec())),
            })
        };
        group.log.blocking_append(entries()).await.unwrap();
        let applied = entries().take(40).map(|entry| Ok((entry, None)));
        group.state.apply(futures::stream::iter(applied)).await.unwrap();
        if is_purged {
            group.log.wal().set_floor(crate::wal::Floor::Unbounded).unwrap();
            group.log.purge(id(5)).await.unwrap();
        }
        storage.close().unwrap();
        // A node that stops at damage does not drop its database.
        let files = [scene.file(), scene.file().with_extension("sums")];
        let killed = files.map(|path| (fs::read(&path).unwrap(), path));
        drop((group, storage));
        if is_killed {
            killed.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
        }
        scene
    }

    fn storage(&self) -> Storage {
        Storage::open(self.0.path(), StorageOptions::default()).unwrap()
    }

    fn file(&self) -> std::path::PathBuf {
        self.0.path().join("group-0/state.redb")
    }

    /// Damages the page of a row, and returns the rows of that page.
    fn damage(&self, key: [u8; 2]) -> Vec<[u8; 2]> {
        let has = |page: &[u8], key: [u8; 2]| page.windows(8).any(|bytes| bytes == key.repeat(4));
        let mut bytes = fs::read(self.file()).unwrap();
        let page = bytes.chunks_mut(4096).find(|page| page[0] == 1 && has(page, key)).unwrap();
        let lost = keys().filter(|key| has(page, *key)).collect();
        page.fill(0);
        fs::write(self.file(), bytes).unwrap();
        lost
    }

    /// Returns whether rows were given up, and the keys that a start then lacks.
    async fn salvage(&self) -> Result<(bool, Vec<[u8; 2]>), SalvageError> {
        let rules =
            SalvageRules { machine: &Toggler, expendable: &[TEXTS], repair: |_, _| Ok([].into()) };
        let storage = self.storage();
        let salvage = Salvage::prepare(self.0.path(), &storage, 0, &rules).await?.unwrap();
        assert!(storage.group(0, Arc::new(Toggler)).is_err());
        salvage.finish()?;
        let view = storage.group(0, Arc::new(Toggler)).unwrap().reader.fixed_view().unwrap();
        let missing = keys().filter(|key| view.get(key).unwrap() != Some(key.repeat(400)));
        Ok((salvage.lost.is_some(), missing.collect()))
    }
}

#[tokio::test]
async fn only_the_rows_of_a_damaged_page_are_lost_and_never_a_needed_one() {
    for key in keys().step_by(2) {
        let scene = Scene::new([2, 29], USUAL).await;
        let lost = scene.damage(key);
        match scene.salvage().await {
            Ok(result) => {
                assert!(lost.iter().all(|[table, _]| *table == 1));
                assert_eq!(result, (true, [lost, vec![[2, 29]]].concat()));
            }
            Err(e) => {
                assert!(e.to_string().contains("bans") && lost.last() >= Some(&[1, 29]), "{e}")
            }
        }
    }
}

#[tokio::test]
async fn an_entry_that_needs_a_lost_row_prevents_a_salvage_unless_it_was_never_answered() {
    let scene = Scene::new([1, 18], Past { is_killed: false, ..USUAL }).await;
    let lost = scene.damage([1, 18]);
    let refusal = scene.salvage().await.unwrap_err().to_string();
    assert!(refusal.contains("log entry 40"), "{refusal}");
    note_unanswered(&scene.file(), 40).unwrap();
    assert_eq!(scene.salvage().await.unwrap(), (true, lost));
}

#[tokio::test]
async fn a_whole_log_or_an_intact_snapshot_replaces_any_damaged_page() {
    let scene = Scene::new([2, 29], Past { is_purged: false, ..USUAL }).await;
    scene.damage([2, 18]);
    assert_eq!(scene.salvage().await.unwrap(), (false, keys().collect()), "raft repeats the log");

    let scene = Scene::new([2, 29], USUAL).await;
    scene.damage([1, 18]);
    let (_, missing) = scene.salvage().await.unwrap();
    scene.damage([2, 18]);
    assert_eq!(scene.salvage().await.unwrap(), (false, missing));
}
