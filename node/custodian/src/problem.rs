//! The error of an operator's change, and its conversions.

use crate::consensus::SubmitError;
use crate::options::RETRY_MS;
use quorate_core::types::{NodeId, Outcome};
use quorate_http::operator::OperatorError;

/// Why an operator's change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorProblem {
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was done; a retry may succeed.
    #[error("{reason}")]
    Busy { reason: String, retry_ms: u64 },
    #[error("{0}")]
    Invalid(String),
    /// It may have been done; repeating is safe.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// Not allowed in this state, and recorded as refused.
    #[error("{0}")]
    Refused(String),
}

impl From<SubmitError> for OperatorProblem {
    fn from(e: SubmitError) -> Self {
        match e {
            SubmitError::NotLeader { leader } => Self::NotLeader { leader },
            SubmitError::Busy(reason) => Self::Busy { reason, retry_ms: RETRY_MS },
            SubmitError::Invalid(reason) => Self::Invalid(reason),
            SubmitError::Unknown(reason) => Self::Unknown(reason),
        }
    }
}

impl From<OperatorProblem> for OperatorError {
    fn from(e: OperatorProblem) -> Self {
        match e {
            OperatorProblem::NotLeader { leader } => Self::NotLeader { leader },
            OperatorProblem::Busy { reason, retry_ms } => {
                Self::Unavailable { detail: reason, retry_ms, outcome: Outcome::NotDone }
            }
            OperatorProblem::Invalid(why) => Self::Invalid(why),
            OperatorProblem::Refused(why) => Self::Refused(why),
            OperatorProblem::Unknown(detail) => {
                Self::Unavailable { detail, retry_ms: RETRY_MS, outcome: Outcome::Unknown }
            }
        }
    }
}

/// Returns a line for the status if a list has reached its limit, and so may be incomplete.
pub(crate) fn cut_off(what: &str, shown: usize, limit: usize) -> Option<String> {
    (shown >= limit).then(|| format!("the status covers only {limit} {what}; there may be more"))
}
