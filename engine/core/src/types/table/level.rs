//! The feature level in replicated state, which decides the version of written rows.

use super::Table;
use crate::types::kv::{KvError, KvRead};
use crate::version::OLDEST_LEVEL;
use serde::{Deserialize, Serialize};

/// One row in every state machine, which exists once its level has been raised.
pub const PROGRESS: Table<(), Progress> =
    Table::new(0xfd, "migration").up_to(2 * super::KEY_BYTES_MAX);

/// A group's feature level, and how far its rows have followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Determines the versions in which rows are written.
    pub level: u32,
    /// The rows that were rewritten since the level was last raised.
    pub rows: u64,
    /// The level of the last migration that has ended.
    pub(crate) migrated_level: u32,
    /// The stored key at which the next step continues.
    pub(crate) next_key: Vec<u8>,
}

impl Progress {
    pub fn read(kv: &dyn KvRead) -> Result<Self, KvError> {
        let (level, migrated_level) = (OLDEST_LEVEL, OLDEST_LEVEL);
        Ok(PROGRESS.get(kv, ())?.unwrap_or(Self {
            level,
            rows: 0,
            migrated_level,
            next_key: vec![],
        }))
    }

    /// Whether the group has this feature level, and all rows have its versions.
    pub fn has_reached(&self, level: u32) -> bool {
        self.migrated_level >= level
    }
}

/// Returns the feature level in the replicated state.
///
/// `apply` must use only this level. A node's own level rises at a different log index on each node.
pub fn level(kv: &dyn KvRead) -> Result<u32, KvError> {
    Ok(Progress::read(kv)?.level)
}
