//! The permission to form a cluster, which a founding node has only once.
//!
//! ```text
//!  enrol ──writes──▶ first-start ──the cluster is formed, and any restore has ended──▶ no file
//! ```
//!
//! The file is outside the data directory. So a node whose data is lost, or is not mounted,
//! knows that it is not new.
//!
//! An option like etcd's `--initial-cluster-state` would stay in the configuration, and be wrong
//! for every later start. Asking the custodians would make a first start need a quorum, and a
//! custodian has nobody to ask.

use crate::pki::files::{self, Access, FileError};
use quorate_core::types::WallMs;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "first-start.json";

/// What a founding node may form if its data directory is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FirstStart {
    /// A cluster that has never existed.
    New,
    /// A home that serves no user until a restore has ended.
    Restore,
}

/// A company's decision that a node founds a cluster. Every token for that key repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::pki) struct Founding {
    pub kind: FirstStart,
    /// Orders decisions. A node follows only one that is later than all that it has followed.
    pub decided_ms: WallMs,
}

impl Founding {
    /// Makes a decision that is later than `earlier`, even if the clock was set back.
    pub(in crate::pki) fn after(earlier: Option<Self>, kind: FirstStart) -> Self {
        let first_ms = earlier.map_or(0, |earlier| earlier.decided_ms.saturating_add(1));
        Self { kind, decided_ms: quorate_platform::now_ms().max(first_ms) }
    }
}

impl FirstStart {
    /// Returns `None` if the node in `node_dir` must not form a cluster.
    pub fn load(node_dir: &Path) -> Result<Option<Self>, FileError> {
        let path = node_dir.join(FILE);
        path.exists().then(|| files::read_json(&path)).transpose()
    }

    pub fn save(self, node_dir: &Path) -> Result<(), FileError> {
        let json = serde_json::to_vec(&self).expect("a name");
        files::replace(&node_dir.join(FILE), &json, Access::Public)
    }

    /// Ends the permission durably. It can be repeated.
    pub fn end(node_dir: &Path) -> Result<(), FileError> {
        let path = node_dir.join(FILE);
        let removed = if path.exists() { std::fs::remove_file(&path) } else { Ok(()) };
        let synced = removed.and_then(|()| files::sync_parent(&path));
        synced.map_err(|source| FileError::Io { path, source })
    }
}
