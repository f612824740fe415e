//! The outputs of `audit watch`: events for a SIEM, and Prometheus metrics.

pub mod metrics;
pub mod sinks;
