//! Queries about the log: its witnesses, its audits and its archive.

pub(crate) mod archive;
pub(crate) mod audits;
pub(crate) mod losses;
pub(crate) mod waiting;
pub(crate) mod witness;
