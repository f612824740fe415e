//! How a node gets keys and how long it may keep them. None of this is replicated.

pub mod condition;
pub mod feed;
pub mod lease;
pub mod opening;
mod planted;
pub mod quorum;
pub mod rollbacks;
pub mod tolerance;
