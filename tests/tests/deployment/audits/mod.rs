//! Logs, audits and possession checks.

pub(crate) mod audit;
pub(crate) mod interop;
pub(crate) mod log;
pub(crate) mod possession;
pub(crate) mod retention;
