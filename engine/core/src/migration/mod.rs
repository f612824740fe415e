//! Changes the format of stored rows while a raft group keeps serving.
//!
//! ```text
//!  new program          first step                    further steps             last step
//!  reads both versions, raises the level in the       each rewrites a bounded   all rows have
//!  writes the old one ─▶ state: writes use the new ─▶ number of old rows ─────▶ the new version
//! ```
//!
//! A step is a raft command, and its cursor is a row. So all nodes change the same rows at the same
//! log index, and a migration continues after a crash, under a new leader, or from a snapshot.
//!
//! A row type names its predecessor with [`Migrate`](crate::types::table::Migrate),
//! as in Garage's `src/util/migrate.rs`.
//!
//! Old row types are never deleted, because a backup can be older than any running version, and a
//! lagging node has older rows than its leader. A conversion sees only the value of one row. To
//! change a key or to combine rows, add a new table and a command that fills it.

#[cfg(test)]
mod tests;

use crate::types::codec;
use crate::types::kv::{Kv, KvError};
use crate::types::machine::{Machine, Position};
use crate::types::table::{PROGRESS, Progress, TableId, Versions};
use serde::{Deserialize, Serialize};

/// Starts a [`MigrationStep`]. A machine's own commands start with a small version byte.
const STEP_PREFIX: &[u8] = b"\xffmigrate";
const STEP_VERSION: u8 = 1;
/// Rows held in memory at a time. Each can have a mebibyte.
const PAGE_ROWS: usize = 8;

/// The command that raises a group's level, and rewrites its next rows. Safe to repeat.
///
/// It carries its limits, so that all versions of the program stop at the same row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationStep {
    /// The level of the leader's node. It never lowers the group's level.
    pub level: u32,
    /// The step reads this many rows at most.
    pub rows_max: u32,
    /// The step ends with the row that reaches this number of bytes.
    pub bytes_max: u32,
}

/// Applies a committed command: a [`MigrationStep`], whose reply is empty, or one of `machine`.
pub fn apply_command(
    machine: &dyn Machine,
    kv: &mut dyn Kv,
    at: Position,
    command: &[u8],
) -> Result<Vec<u8>, KvError> {
    match MigrationStep::decode(command) {
        Some(step) => step.apply(kv, machine.tables()).map(|()| Vec::new()),
        None => machine.apply(kv, at, command),
    }
}

impl MigrationStep {
    pub fn encode(&self) -> Vec<u8> {
        [STEP_PREFIX, &codec::encode(STEP_VERSION, self)].concat()
    }

    fn decode(command: &[u8]) -> Option<Self> {
        codec::decode("migration step", STEP_VERSION, command.strip_prefix(STEP_PREFIX)?).ok()
    }

    fn apply(mut self, kv: &mut dyn Kv, mut tables: Vec<TableId>) -> Result<(), KvError> {
        let mut progress = Progress::read(kv)?;
        if self.level > progress.level {
            // An unfinished migration starts again, and then covers the tables of both levels.
            progress = Progress { level: self.level, rows: 0, next_key: Vec::new(), ..progress };
        }
        if progress.has_reached(progress.level) {
            return Ok(());
        }
        tables.sort_by_key(|table| table.number);
        for table in tables {
            let Some(versions) = table.versions() else { continue };
            let has_changed = versions.at(progress.migrated_level) != versions.at(progress.level);
            if has_changed && !self.rewrite(kv, table.number, versions, &mut progress)? {
                return PROGRESS.put(kv, (), &progress);
            }
        }
        let ended = Progress { migrated_level: progress.level, next_key: Vec::new(), ..progress };
        PROGRESS.put(kv, (), &ended)
    }

    /// Rewrites a table's next rows, and uses up the limits. Returns whether it reached the end.
    ///
    /// No old row can appear behind the cursor: since the first step, writes use the new version.
    fn rewrite(
        &mut self,
        kv: &mut dyn Kv,
        table: u8,
        versions: Versions,
        progress: &mut Progress,
    ) -> Result<bool, KvError> {
        let end = vec![table + 1];
        progress.next_key = std::mem::take(&mut progress.next_key).max(vec![table]);
        while progress.next_key < end {
            let page = kv.scan(&progress.next_key, &end, PAGE_ROWS, false)?;
            if page.is_empty() {
                break;
            }
            for (key, value) in page {
                if self.rows_max == 0 || self.bytes_max == 0 {
                    return Ok(false);
                }
                self.rows_max -= 1;
                let bytes = u32::try_from(key.len() + value.len()).unwrap_or(u32::MAX);
                self.bytes_max = self.bytes_max.saturating_sub(bytes);
                if let Some(upgraded) = versions.upgrade(&value, progress.level) {
                    kv.put(&key, &upgraded)?;
                    progress.rows += 1;
                }
                progress.next_key = [&key[..], &[0]].concat();
            }
        }
        Ok(true)
    }
}
