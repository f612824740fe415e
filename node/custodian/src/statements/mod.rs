//! Signed statements about accounts and chats, and their exchange between custodians.

mod accounts;
mod branches;
pub(crate) mod chains;
pub(crate) mod closing;
pub(crate) mod exchange;
pub(crate) mod reservations;
