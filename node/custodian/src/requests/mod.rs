//! Requests for shares: stores, releases, moves and erasures by homes, and possession checks.

pub(crate) mod cache;
pub(crate) mod departure;
mod drill;
mod erase;
mod moves;
pub(crate) mod pool;
pub(crate) mod possession;
pub(crate) mod service;
pub(crate) mod takeover;
