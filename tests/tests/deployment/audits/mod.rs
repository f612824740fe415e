//! Logs, audits and possession checks.

pub(crate) mod audit;
mod forger;
mod guide;
pub(crate) mod interop;
pub(crate) mod log;
pub(crate) mod possession;
pub(crate) mod retention;
mod settling;
pub(crate) mod verdicts;
