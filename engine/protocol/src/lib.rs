//! Messages between processes.
//!
//! [`peer`] is the binary protocol between homes and custodians, and [`api`] is the JSON of the HTTP
//! planes. The crates that receive these messages decide what to do with them.
#![forbid(unsafe_code)]

#[macro_use]
pub mod operation;
pub mod api;
pub mod backup;
pub mod binary;
pub mod code;
mod dates;
pub mod erasure;
pub mod known_trust;
pub mod limits;
pub mod order_chats;
pub mod peer;
pub mod possession;
pub mod program;
pub mod receipt_proof;
pub mod releases;
pub mod request;
pub mod reshare;
pub mod signature;
pub mod signers;
pub mod statement;
pub mod takeover;
#[cfg(test)]
mod tests;
mod tip;

pub use dates::time;

/// Format version of requests and replies.
pub const PROTOCOL_VERSION: u8 = 1;
