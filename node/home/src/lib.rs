//! A home node: stores encrypted chats whose keys are held by custodians.
//!
//! ```text
//!  client ─▶ client_plane ─▶ forward ──(leader elsewhere)──▶ peer plane ─▶ forward there
//!                               │ this node leads the shard
//!                               └─▶ operations ─▶ access: may the caller?
//!                                     ├─ write_records ─▶ data_keys::create_epoch ─▶ custodians
//!                                     ├─ open_records ─▶ leases ◀─ data_keys::fetch ─▶ custodians
//!                                     ├─ search ─▶ leases, and text blocks in `context::scans`
//!                                     ├─ objects ─▶ chunks in files ◀─▶ other home nodes
//!                                     └─ shard (raft group of `quorate_home`)
//!  admin::maintenance: starts the workers; queue: delivers what custodians have not confirmed
//!  deletion: replaces keys after deletions, and has custodians destroy the old ones
//!  data_keys::moves: has custodians move the shares of all keys to another policy
//! ```
//!
//! A node consists of parts. Each has a field for every part that it uses (`◀─`), and all of them
//! use the `Context`. An operation gets them as the fields of a `Leader`.
//!
//! ```text
//!  Context ◀─ Access ◀─ DataKeys ◀─ Objects
//!               ▲
//!               └─ Inboxes ◀─ Events
//! ```
//!
//! The deterministic logic (state machine, choice of custodians, lease rules) is in `quorate_home`.
mod access;
mod admin;
mod client_plane;
mod context;
mod data_keys;
mod deletion;
mod error;
mod events;
mod forward;
mod moderation;
mod objects;
mod operations;
mod queue;
mod relay;
pub mod shard;
mod start;
mod sync;
#[cfg(test)]
mod tests;

pub use admin::backup::Backups;
pub use client_plane::client_plane;
pub use context::{HomeConfig, charter, custodians};
pub use error::OperationError;
pub use forward::{Home, Request as HomeRequest};
pub use objects::CHUNKS_IN_FLIGHT_MAX;
pub use objects::service::Chunks;
pub use objects::wire::{ChunkReply, ChunkRequest};

/// Deadline for an operation, including retries.
pub const OPERATION_MS_MAX: u64 = 20_000;
