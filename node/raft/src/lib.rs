//! Consensus: openraft over our own log store, state machine and network.
//!
//! Every group of every cluster uses one type configuration: a command and a
//! reply are opaque bytes that only the engine's [`Machine`] understands.
//!
//! [`Machine`]: quorate_core::types::machine::Machine

pub mod acknowledged;
pub mod cluster;
mod contact;
pub mod group;
pub mod membership;
mod migrate;
mod network;
mod plain;
mod planted;
mod processes;
mod reclaim;
pub mod recover;
pub mod salvage;
mod scrub;
pub mod space;
pub mod storage;
pub mod store;
#[cfg(test)]
mod tests;
pub mod wal;

pub use network::protocol;

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A raft group on a node: shard number at a home, 0 at a custodian.
pub type GroupId = u32;

/// An encoded command of the engine. Prints only its length.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command(#[serde(with = "serde_bytes")] pub Vec<u8>);

/// An encoded reply of the engine. Empty for entries that are not commands.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply(#[serde(with = "serde_bytes")] pub Vec<u8>);

macro_rules! opaque {
    ($name:ident) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, concat!(stringify!($name), "({} bytes)"), self.0.len())
            }
        }
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Debug::fmt(self, f)
            }
        }
    };
}
opaque!(Command);
opaque!(Reply);

openraft::declare_raft_types!(
    pub TypeConfig:
        D = Command,
        R = Reply,
);

/// A file with the whole state of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// Group, last applied log id and a random suffix. Identifies a transfer to resume.
    pub id: String,
    pub path: PathBuf,
    pub len: u64,
}

pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub type LogId = openraft::LogId<LeaderId>;
pub type Vote = openraft::Vote<LeaderId>;
pub type Entry = <TypeConfig as openraft::RaftTypeConfig>::Entry;
pub type Membership = openraft::Membership<u64, openraft::BasicNode>;
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
