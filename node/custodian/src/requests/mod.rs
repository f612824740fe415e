//! Requests for shares: stores, releases and erasures by homes, possession checks by auditors.

pub(crate) mod cache;
pub(crate) mod departure;
mod erase;
pub(crate) mod pool;
pub(crate) mod possession;
pub(crate) mod service;
