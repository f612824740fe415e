//! Checkers for the completeness and integrity of the custodians' logs.

pub(crate) mod audit;
pub(crate) mod audit_before_release;
pub(crate) mod audit_truth;
mod causes;
pub(crate) mod logs_agree;
pub(crate) mod releases_counted;
pub(crate) mod rollback_detected;
pub(crate) mod split_view;
