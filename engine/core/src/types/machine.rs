//! The interface that raft drives to apply commands to a state machine.

use super::kv::{Kv, KvError};
use super::table::TableId;
use serde::{Deserialize, Serialize};

/// A command's position in the raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// A deterministic state machine: equal commands give equal state and replies on all nodes.
pub trait Machine: Send + Sync + 'static {
    /// Applies one committed command and returns its encoded reply.
    ///
    /// # Errors
    /// Only if the store fails. A malformed command is already committed, so it must produce an
    /// encoded refusal on every node, never an error or a panic.
    fn apply(&self, kv: &mut dyn Kv, at: Position, command: &[u8]) -> Result<Vec<u8>, KvError>;

    /// Returns the tables, so that their rows can be [migrated](crate::migration).
    fn tables(&self) -> Vec<TableId> {
        Vec::new()
    }
}
