//! Replaces the damaged store of a stopped node, if no other node has the data.
//!
//! The intact rows become a snapshot, which the next start loads. Rows are given up only if the log
//! has lost its beginning, so a new node gets a snapshot too, and cannot compute another state.
//! The caller must [remove the present peers](crate::recover).
//!
//! Only listed tables may lose rows. In the others, a missing row can mean "allowed", or make
//! `apply` fail. A warning would not help, because nobody could say which tombstone or revocation
//! is lost.
//!
//! The log entries that the file lacks are applied again. The salvage refuses if one of them reads
//! a lost row, because an acknowledged deletion could then fail. Entries that the leader never
//! answered are exempt.

use crate::storage::log_store::LogStore;
use crate::storage::snapshot::{self, AppliedState, Reader};
use crate::storage::{Storage, group_dir};
use crate::store::damaged::DamagedStore;
use crate::store::{REDB_FILE, Txn, View, checksums, redb};
use crate::{GroupId, SnapshotFile, StoredMembership};
use openraft::{EntryPayload, RaftLogReader};
use quorate_core::migration::apply_command;
use quorate_core::types::ChatId;
use quorate_core::types::kv::{Kv, KvError};
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::table::TableId;
use quorate_deployment::pki::files::{self, Access};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// No repetition can succeed on these files.
    #[error("continuing would be unsafe, because {0}")]
    Unsafe(String),
    #[error("{0}; remove the cause, and run the command again")]
    Io(#[from] io::Error),
}

/// What a state machine can do without.
pub struct SalvageRules<'a> {
    pub machine: &'a dyn Machine,
    /// The tables in which a missing row gives nobody access, and undoes no deletion.
    pub expendable: &'a [TableId],
    /// Adapts the other rows to gaps in these tables, and counts each chat's lost items.
    pub repair: fn(&mut dyn Kv, &[Range<Vec<u8>>]) -> Result<BTreeMap<ChatId, u64>, KvError>,
}

/// What one group loses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Loss {
    pub tables: BTreeSet<&'static str>,
    /// The number of records at a home, and of shares at a custodian.
    pub chats: BTreeMap<ChatId, u64>,
}

/// A replacement for a store. It has no effect before [`Self::finish`].
pub struct Salvage {
    dir: PathBuf,
    /// `None` if the log alone gives the whole state.
    snapshot: Option<SnapshotFile>,
    /// If rows are lost: which ones, and the state of the snapshot.
    pub lost: Option<(Loss, AppliedState)>,
}

impl Salvage {
    /// Verifies a group's store, and prepares its replacement if it is damaged.
    pub async fn prepare(
        data_dir: &Path,
        storage: &Storage,
        group: GroupId,
        rules: &SalvageRules<'_>,
    ) -> Result<Option<Self>, SalvageError> {
        let dir = group_dir(data_dir, group);
        let (path, snapshots) = (dir.join(REDB_FILE), dir.join("snapshots"));
        let Some(Err(cause)) = path.try_exists()?.then(|| redb::verify(&path)) else {
            return Ok(None);
        };
        remove_files(&snapshots, |file| file.extension().is_some_and(|e| e == "tmp"))?;
        let log = LogStore::new(storage.wal().group(group));
        let (purged, last) = log.wal().bounds();
        let reaches_log =
            |s: &AppliedState| s.applied.map(|id| id.index) >= purged.map(|at| at.index);
        let snapshot = intact_snapshot(&snapshots, reaches_log)?;
        if snapshot.is_some() || purged.is_none() {
            return Ok(Some(Self { dir, snapshot, lost: None }));
        }

        let unknown =
            || SalvageError::Unsafe(format!("it is unknown which rows are lost ({cause})"));
        let refused = |e: KvError| SalvageError::Unsafe(e.0);
        let store = DamagedStore::open(&path).ok_or_else(unknown)?;
        let mut state = AppliedState::decode(&store.meta().map_err(refused)?.unwrap_or_default())?;
        reaches_log(&state).then_some(()).ok_or_else(unknown)?;
        let (gaps, mut txn) = (Vec::from_iter(store.gaps.values().cloned()), Txn::new(&store));
        let mut lost = None;
        if !gaps.is_empty() {
            let tables = rules.tables_in(&gaps)?;
            let end = last.map_or(0, |at| at.index + 1);
            let end = checksums::first_unanswered(&path).map_or(end, |first| first.min(end));
            replay(log, end, rules.machine, &mut txn, &mut state).await?;
            store.skip_gaps();
            let chats = (rules.repair)(&mut txn, &gaps).map_err(refused)?;
            lost = Some((Loss { tables, chats }, state.clone()));
        }
        let file = snapshot::write(&snapshots, group, &state, &txn).map_err(io::Error::from)?;
        snapshot::verify(&file.path).map_err(io::Error::from)?;
        Ok(Some(Self { dir, snapshot: Some(file), lost }))
    }

    /// Records the loss, and replaces the store. After a crash, prepare the salvage again.
    pub fn finish(&self) -> io::Result<()> {
        if let Some((loss, state)) = &self.lost {
            let name = format!("salvaged-{}.json", state.applied.map_or(0, |id| id.index));
            let text = serde_json::to_vec_pretty(loss)?;
            files::replace(&self.dir.join(name), &text, Access::Secret)
                .map_err(io::Error::other)?;
        }
        let snapshots = self.dir.join("snapshots");
        remove_files(&snapshots, |file| self.snapshot.as_ref().is_none_or(|own| own.path != file))?;
        if let Some(file) = &self.snapshot {
            snapshot::publish(&snapshots, file.clone())?;
        }
        std::fs::remove_file(self.dir.join(REDB_FILE))?;
        files::sync(&self.dir)
    }
}

impl SalvageRules<'_> {
    /// Names the tables that can have had rows in `gaps`. Fails if one is not expendable.
    fn tables_in(&self, gaps: &[Range<Vec<u8>>]) -> Result<BTreeSet<&'static str>, SalvageError> {
        let mut tables = self.machine.tables();
        tables.retain(|id| {
            gaps.iter().any(|gap| *gap.start < [id.number + 1][..] && *gap.end > [id.number][..])
        });
        let needed = tables.iter().filter(|id| !self.expendable.contains(id));
        let needed = Vec::from_iter(needed.map(|id| id.name)).join(", ");
        if !needed.is_empty() {
            return Err(SalvageError::Unsafe(format!(
                "rows of these tables may be lost: {needed}. That could bring back access or deleted content, or stop the node"
            )));
        }
        Ok(tables.iter().map(|id| id.name).collect())
    }
}

/// Applies the entries before `end` that the store lacks, unless one reads a lost row.
///
/// It could then have another result than the acknowledged one. For example, a deletion of two
/// messages deletes neither if one is missing.
async fn replay(
    mut log: LogStore,
    end: u64,
    machine: &dyn Machine,
    txn: &mut Txn<'_>,
    state: &mut AppliedState,
) -> Result<(), SalvageError> {
    for index in state.applied.map_or(0, |id| id.index + 1)..end {
        let failed = |why: &str| {
            SalvageError::Unsafe(format!(
                "log entry {index} may have been acknowledged, and cannot be repeated: {why}"
            ))
        };
        let entry = log.try_get_log_entries(index..=index).await?.pop();
        let entry = entry.ok_or_else(|| failed("it is missing"))?;
        state.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => {
                let at = Position { term: entry.log_id.leader_id.term, index };
                apply_command(machine, txn, at, &command.0).map_err(|e| failed(&e.0))?;
            }
            EntryPayload::Membership(m) => state.members = StoredMembership::new(state.applied, m),
        }
    }
    Ok(())
}

fn intact_snapshot(
    dir: &Path,
    fits: impl Fn(&AppliedState) -> bool,
) -> io::Result<Option<SnapshotFile>> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if Reader::open(&path).is_ok_and(|file| fits(&file.state) && file.verify().is_ok()) {
            let id = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            return Ok(Some(SnapshotFile { id, len: path.metadata()?.len(), path }));
        }
    }
    Ok(None)
}

fn remove_files(dir: &Path, is_obsolete: impl Fn(&Path) -> bool) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if is_obsolete(&path) {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}
