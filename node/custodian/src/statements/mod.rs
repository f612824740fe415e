//! Signed statements about accounts and chats, and what custodians exchange with each other.

mod accounts;
mod branches;
mod budget;
pub(crate) mod chains;
pub(crate) mod closing;
pub(crate) mod exchange;
pub(crate) mod inherited_freezes;

/// Bytes of statements per peer, chain and round.
const PAYLOADS_BYTES_MAX: usize = 64 << 20;
