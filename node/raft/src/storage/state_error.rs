//! The errors of a state machine and its store.

use super::snapshot::SnapshotError;
use crate::GroupId;
use crate::store::StoreError;
use crate::wal::error::WalError;
use quorate_core::types::kv::KvError;

#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Kv(#[from] KvError),
    #[error("group {group}: {reason}; the store is damaged or from a newer build")]
    AppliedState { group: GroupId, reason: String },
    #[error(
        "group {group}: the state ends at {applied} but the log begins after {purged}; the \
         entries in between are lost on this node", applied = describe_index(*applied)
    )]
    Behind { group: GroupId, applied: Option<u64>, purged: u64 },
}

fn describe_index(i: Option<u64>) -> String {
    i.map_or_else(|| "nothing".into(), |i| format!("index {i}"))
}
