//! What each node runs: recorded at every start, by the node's own word.
//!
//! | row | written by | value |
//! |---|---|---|
//! | `0x44`, node | [`NodeStarted`] | [`StartedRow`] |

use crate::VOTERS_MAX;
use crate::command::at_most;
use crate::state::rows::{STARTED, decode};
use quorate_core::types::NodeId;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_protocol::program::{Program, StartedRow};
use serde::{Deserialize, Serialize};

/// Longest version, in bytes.
const VERSION_BYTES_MAX: usize = 64;

/// See [`Command::NodeStarted`](crate::Command::NodeStarted).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStarted {
    /// The node.
    pub node: NodeId,
    /// Drawn at the start, so that one start is recorded once.
    pub run: u64,
    /// What it runs.
    pub program: Program,
}

impl NodeStarted {
    pub(crate) fn within_limits(&self) -> Result<(), String> {
        at_most("bytes of version", self.program.version.len(), VERSION_BYTES_MAX)
    }
}

/// What each node runs, ascending by node.
///
/// # Errors
/// [`KvError`] when the store fails or a row is damaged.
pub fn programs<K: KvRead + ?Sized>(kv: &K) -> Result<Vec<(NodeId, StartedRow)>, KvError> {
    // Voters, and as many that learn.
    let found = kv.scan(&[STARTED], &[STARTED + 1], 2 * VOTERS_MAX, false)?;
    let one = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let node = key.get(1..).and_then(|n| <[u8; 8]>::try_from(n).ok());
        let shape = || KvError("start row with a key of another shape".into());
        Ok((NodeId::from_be_bytes(node.ok_or_else(shape)?), decode(value)?))
    };
    found.iter().map(one).collect()
}
