//! The reference to a log's checkpoint that statements and log entries contain.

use super::ids::{CustodianId, LogRoot};
use serde::{Deserialize, Serialize};

/// The size and RFC 6962 root of a custodian's log, without signatures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckpointRef {
    pub log: CustodianId,
    pub size: u64,
    pub root: LogRoot,
}
