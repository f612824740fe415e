//! The custodian's log: publishing, cosigning, witnessing, archiving and pruning.

pub(crate) mod archive;
pub(crate) mod audits;
pub(crate) mod cosigning;
pub(crate) mod losses;
pub(crate) mod publish;
pub(crate) mod started;
pub(crate) mod waiters;
pub(crate) mod waiting;
pub(crate) mod witness;
