//! The checks of an audit, one module for each kind of evidence.

pub(crate) mod batches;
pub(crate) mod charter;
pub(crate) mod documents;
pub(crate) mod drills;
pub(crate) mod entries;
pub(crate) mod fault_tolerance;
pub(crate) mod freezes;
pub(crate) mod governance;
pub(crate) mod homes;
pub(crate) mod log;
pub(crate) mod officers;
pub(crate) mod placement;
pub(crate) mod possession;
pub(crate) mod programs;
pub(crate) mod receipts;
pub(crate) mod register;
pub(crate) mod restores;
pub(crate) mod tenure;
pub(crate) mod witnesses;

/// A custodian must publish a receipt's entry within this time.
pub const PROOF_MS_MAX: u64 = 60_000;
