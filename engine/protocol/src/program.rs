//! The program and configuration that a node reports when it starts.

use crate::limits::PROGRAM_VERSION_BYTES_MAX;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{NodeId, WallMs};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

/// The version and the commit, as `--version` prints them.
///
/// Only `.ci/package` names the commit, so that a new commit recompiles nothing for developers.
pub const VERSION_TEXT: &str = match option_env!("QUORATE_VERSION_TEXT") {
    Some(text) => text,
    None => concat!(env!("CARGO_PKG_VERSION"), " (commit unknown)"),
};

/// Incremental SHA-256 of a file. The result equals that of `sha256sum`.
#[derive(Default)]
pub struct FileHash(Sha256);

impl FileHash {
    pub fn add(&mut self, part: &[u8]) {
        self.0.update(part);
    }
    pub fn finish(self) -> [u8; 32] {
        self.0.finalize().into()
    }
}

/// The program that a node reports to run. Its operator could lie, so this proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    #[serde(with = "AtMost::<PROGRAM_VERSION_BYTES_MAX>")]
    pub version: String,
    /// SHA-256 of the running program's file.
    pub binary: [u8; 32],
    /// SHA-256 of the configuration file that it read.
    pub config: [u8; 32],
}

/// A node's latest start. It is deleted when the node is no longer a voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedRow {
    /// Random, so that one start is recorded once.
    pub run: u64,
    pub program: Program,
    /// The log entry that records it.
    pub entry: u64,
    pub time_ms: WallMs,
}

/// The program that a node reported at its start. This is not verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProgramStatus {
    pub node: u64,
    pub version: String,
    /// SHA-256 of the program, hex.
    pub binary: String,
    /// SHA-256 of the configuration file, hex.
    pub config: String,
    /// The log entry that records the start.
    pub entry: u64,
    /// When it was recorded, Unix milliseconds.
    pub since_ms: u64,
}

pub fn program_status(node: NodeId, row: &StartedRow) -> ProgramStatus {
    ProgramStatus {
        node,
        version: row.program.version.clone(),
        binary: hex::encode(row.program.binary),
        config: hex::encode(row.program.config),
        entry: row.entry,
        since_ms: row.time_ms,
    }
}
