//! Logs, audits and possession checks.

pub(crate) mod audit;
mod forger;
pub(crate) mod interop;
pub(crate) mod log;
pub(crate) mod possession;
pub(crate) mod retention;
pub(crate) mod verdicts;
