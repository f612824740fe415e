//! Commands about checkpoints and audits of logs.

use quorate_core::types::{AuditorId, CustodianId, HomeId, NodeId};
use quorate_log::archive::ArchivedEntry;
use quorate_log::{Hash, Operator};
use quorate_protocol::peer::RegisterCheckpoint;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audits {
    Signed(AuditSigned),
    Prune(Prune),
    Register(RegisterTip),
    /// Erases the oldest disclosed fields that have reached the retention limit.
    ExpireFields,
    SetArchive(SetArchive),
}

/// Starts the archive of the log, changes it, or begins to stop it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetArchive {
    pub operator: Operator,
    /// The URL, which the leader has checked, and how long entries stay in the state, in ms.
    pub target: Option<(String, u64)>,
}

/// Moves rows of the log between the state and the archive. It changes no entry, and adds none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveStep {
    /// Drops a bundle. The leader wrote its files with this tag to `url`, and read them back.
    ///
    /// `seen_by` has the nodes that have found the files since, and the leader.
    DropRows { url: String, bundle: u64, tag: Option<[u8; 16]>, seen_by: BTreeSet<NodeId> },
    /// Keeps the leaf hashes of an archived bundle in the state.
    RecallLeaves { bundle: u64, leaves: Vec<Hash> },
    /// Brings back the archived entries from `from` on. There are none if they were pruned.
    RestoreRows { from: u64, entries: Vec<ArchivedEntry> },
    /// Records that a bundle's file of disclosed fields was deleted, and perhaps that of entries.
    FilesDeleted { bundle: u64, with_entries: bool },
    /// Leaves out the bundle that should come back next. The leader found a bad file in it.
    SkipLost { bundle: u64 },
}

/// Records that an auditor signed for a prefix of this log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditSigned {
    /// A checkpoint with the auditor's cosignature.
    pub note: String,
}

/// Removes whole bundles of old entries that an auditor signed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prune {
    /// The first entry to keep.
    pub kept_from: u64,
    /// The retention period.
    pub keep_ms: u64,
}

/// Records the new tip of a home's register of metadata disclosures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterTip {
    pub home: HomeId,
    /// Hash of the CA that issued the home's certificate.
    pub ca: [u8; 32],
    pub tip: RegisterCheckpoint,
}

/// Records a peer's checkpoint before it is cosigned. The leader verified its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub log: CustodianId,
    /// The size that the peer believes was recorded last.
    pub old: u64,
    /// The consistency proof from `old`.
    pub proof: Vec<Hash>,
    /// The checkpoint, signed only by its log.
    pub note: String,
}

/// Stores this custodian's newest cosigned checkpoint. The leader verified the cosignatures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cosigned {
    pub note: String,
    /// When each witness cosigned, in Unix seconds.
    pub by: BTreeMap<CustodianId, u64>,
}

/// Stops releases because `witness` has a checkpoint that this log does not contain.
///
/// The leader verified that this custodian's log key signed the checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoseCheckpoint {
    pub witness: CustodianId,
    pub size: u64,
    pub root: Hash,
}

/// Records a possession check before any share is unwrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckPossession {
    /// The leader verified this auditor's token; `apply` checks the admission.
    pub auditor: AuditorId,
    /// Hash of the request.
    pub asked: [u8; 32],
    pub keys: u32,
}
