//! Checkers for availability, and for how nodes handle errors.

pub(crate) mod fsync_discipline;
pub(crate) mod liveness;
pub(crate) mod node_logs;
pub(crate) mod responses;
pub(crate) mod stats;
