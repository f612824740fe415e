//! The outputs of `audit watch`: events for a SIEM, and Prometheus metrics.

pub(crate) mod metrics;
pub(crate) mod sinks;
