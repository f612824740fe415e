//! The server process, and whole deployments in one process.
//!
//! ```text
//!  client plane ─▶ http ─▶ home ─┐              ┌─▶ custodian ◀─ http ◀─ operator plane
//!                                ├─▶ raft ─▶ wal, store
//!  peer plane  ─▶ peer ──────────┘              └─▶ raft …
//! ```
//!
//! The node crates never decide who may read what. The engine does, so that these decisions can be
//! tested without sockets or disks.

pub mod dump;
pub mod embedded;
pub mod server;
