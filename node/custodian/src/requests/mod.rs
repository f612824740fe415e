//! Requests for shares: stores, releases, moves and erasures by homes, and possession checks.

pub(crate) mod cache;
pub(crate) mod departure;
mod drill;
pub(crate) mod erase;
pub(crate) mod moves;
pub(crate) mod pool;
pub(crate) mod possession;
pub(crate) mod readiness;
pub(crate) mod service;
pub(crate) mod takeover;
