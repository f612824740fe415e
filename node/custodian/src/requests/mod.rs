//! Requests for shares: stores and releases by homes, possession checks by auditors.

pub(crate) mod cache;
pub(crate) mod departure;
pub(crate) mod pool;
pub(crate) mod possession;
pub(crate) mod service;
