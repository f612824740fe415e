//! Unlocking a node's root key: by operators, a key file, a token or another node.

pub(crate) mod ceremonies;
pub(crate) mod handover;
pub(crate) mod provider;
pub(crate) mod signing_keys;
pub(crate) mod token;
pub(crate) mod transfer;
