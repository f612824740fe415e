//! Checkers for the consistency of messages and replicas.

pub(crate) mod convergence;
pub(crate) mod deletions;
pub(crate) mod imports;
pub(crate) mod inboxes;
pub mod linearizable;
pub(crate) mod list_append;
pub(crate) mod no_cross_chat;
pub(crate) mod set_full;
