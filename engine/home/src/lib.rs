//! A home's logic without I/O: the state of its shards, opening epochs, collecting shares, leases.
//!
//! ```text
//!   opening ──Command──▶     apply      ──Reply──▶ opening ──Send──▶ custodians
//!      ▲  (shares are sent only after the intent commits)     │
//!      └──────────────── StoreOutcome ────────────────────────┘
//!   lease ◀── keys that were opened or recombined;  feed ──▶ drops them
//! ```
//!
//! [`apply`] turns a [`command`] into [`rows`], which [`read`] queries. [`view`] decides what a reader gets of them.
//! [`quorum`] decides which
//! custodians to ask for shares. Consensus, sockets, clocks and locked memory are in the node crates.
#![forbid(unsafe_code)]
pub mod annotations;
pub mod apply;
pub mod backup;
pub mod command;
pub mod dates;
pub mod deletion;
pub mod events;
pub mod inbox;
mod keys;
mod limits;
pub mod listed_statements;
pub mod marks;
pub mod moderation;
pub mod moves;
pub mod objects;
pub mod proofs;
pub mod quota;
pub mod read;
pub mod register;
pub mod reserve;
pub mod rows;
pub mod salvage;
pub mod search;
pub mod statements;
pub mod view;

#[cfg(test)]
mod tests;

pub use apply::HomeMachine;
pub use command::{Command, Proposal, Reply};
pub use keys::{condition, feed, lease, opening, quorum, rollbacks, tolerance};
pub use limits::*;
