//! The home: chats and messages, sealed, with their keys at the custodians.
//!
//! ```text
//!  client ─▶ client_plane ─▶ forward ──(leader elsewhere)──▶ peer plane ─▶ forward there
//!                               │ this node leads the shard
//!                               └─▶ operations ─▶ access: may the caller?
//!                                     ├─ write_records ─▶ data_keys::create_epoch ─▶ custodians
//!                                     ├─ open_records ─▶ leases ◀─ data_keys::fetch ─▶ custodians
//!                                     ├─ objects ─▶ chunks in files ◀─▶ other home nodes
//!                                     └─ shard (raft group of `quorate_home`)
//!  admin::maintenance: lease sweep, outbox delivery, intents left by other leaders
//! ```
//!
//! [`context`] says which part may use which.
//!
//! Deliberately not here: decisions. Who is asked, when an epoch is open, what
//! a repetition means and which lease must go is `quorate_home` and `quorum`.
mod access;
mod admin;
mod client_plane;
mod context;
pub mod custodians;
mod data_keys;
mod disclosure;
mod events;
mod forward;
mod objects;
mod operations;
pub mod shard;
mod start;
#[cfg(test)]
mod tests;

pub use context::HomeConfig;
pub use forward::{Home, OPERATION_MS_MAX};
pub use objects::{CHUNKS_IN_FLIGHT_MAX, Chunks};
pub use operations::client_plane;
