//! Logs, audits and possession checks.

mod acknowledgements;
mod advice;
mod archive;
pub(crate) mod audit;
mod continued;
mod first_page;
mod forger;
mod guide;
pub(crate) mod interop;
pub(crate) mod log;
mod periods;
pub(crate) mod possession;
mod releases;
mod restores;
pub(crate) mod retention;
pub(crate) mod verdicts;
