//! Signed statements about accounts and chats, and their exchange between custodians.

pub(crate) mod chains;
pub(crate) mod exchange;
