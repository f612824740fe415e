//! How operations fail.

use quorate_authz::grant::GrantRefusal;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, NodeId, Outcome};
use quorate_home::command::Reply;
use quorate_home::quorum::NoQuorum;
use quorate_http::home_api::HomeError;
use quorate_net::peer::CallError;
use quorate_protocol::api::QuorumProblem;
use quorate_protocol::peer::Refusal;
use quorate_protocol::peer::StatementRefused;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The retry delay suggested to clients after a temporary error.
pub const RETRY_MS: u64 = 500;

pub type Result<T, E = OperationError> = std::result::Result<T, E>;

/// Why an attempt failed. The home retries all variants except `Home` until its deadline.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum OperationError {
    /// Nothing was done. Names the leader, if it is known.
    #[error("this node does not lead the shard")]
    NotLeader(Option<NodeId>),
    /// Nothing was done.
    #[error("{0}")]
    NotDone(String),
    /// The operation may have taken effect, or still may.
    #[error("{0}")]
    Unknown(String),
    /// A final error for the caller.
    #[error(transparent)]
    Home(#[from] HomeError),
}

impl OperationError {
    /// Makes the error final, like [`unavailable`].
    pub(crate) fn without_retry(self) -> Self {
        Self::Home(self.into())
    }
}

impl From<OperationError> for HomeError {
    /// Only for operations that write nothing: the outcome is reported as "not done".
    fn from(e: OperationError) -> Self {
        if let OperationError::Home(e) = e {
            return e;
        }
        Self::Unavailable { detail: e.to_string(), retry_ms: RETRY_MS, outcome: Outcome::NotDone }
    }
}

impl From<CallError> for OperationError {
    fn from(e: CallError) -> Self {
        if e.nothing_was_done() { not_done(e) } else { Self::Unknown(e.to_string()) }
    }
}

impl From<NoQuorum> for OperationError {
    fn from(e: NoQuorum) -> Self {
        quorum_error(e.to_string(), quorum_problem(&e))
    }
}

impl From<StatementRefused> for OperationError {
    fn from(why: StatementRefused) -> Self {
        Self::Home(HomeError::Statement { code: why.code, reason: why.reason })
    }
}

pub fn quorum_error(detail: String, problem: QuorumProblem) -> OperationError {
    OperationError::Home(HomeError::Quorum { detail, problem, outcome: Outcome::NotDone })
}

pub fn quorum_problem(e: &NoQuorum) -> QuorumProblem {
    let names = |set: &BTreeSet<CustodianId>| set.iter().map(ToString::to_string).collect();
    let frozen = e.refused.iter().filter(|(_, why)| *why == Refusal::Frozen);
    QuorumProblem {
        answered: names(&e.answered),
        refused: e.refused.iter().map(|(c, why)| (c.to_string(), why.to_string())).collect(),
        frozen: frozen.map(|(custodian, _)| custodian.to_string()).collect(),
        lied: names(&e.lied),
        unreachable: names(&e.unreachable),
        would_suffice: e.would_suffice.iter().map(names).collect(),
    }
}

/// Describes a failure in which too few custodians answered.
pub fn no_quorum(
    policy: &Policy,
    answered: BTreeSet<CustodianId>,
    unreachable: BTreeSet<CustodianId>,
) -> NoQuorum {
    let would_suffice = policy.what_would_suffice(&answered, &BTreeSet::new());
    NoQuorum { answered, unreachable, would_suffice, ..NoQuorum::default() }
}

pub fn not_done(why: impl ToString) -> OperationError {
    OperationError::NotDone(why.to_string())
}

/// Converts a shard's reply that the operation does not handle itself.
pub fn rejected(what: &str, reply: Reply) -> OperationError {
    match reply {
        Reply::Refused(why) => why.into(),
        Reply::Forbidden(why) => HomeError::Forbidden { why }.into(),
        Reply::Invalid { reason } => not_done(format!("the shard refused the {what}: {reason}")),
        other => not_done(format!("the shard refused the {what}: {other:?}")),
    }
}

pub fn invalid(detail: impl ToString) -> OperationError {
    OperationError::Home(HomeError::Invalid { detail: detail.to_string() })
}

/// Also used for things that exist, but that the caller must not learn about.
pub fn not_found(what: impl Into<String>) -> OperationError {
    OperationError::Home(HomeError::NotFound { what: what.into() })
}

pub fn denied(why: GrantRefusal) -> OperationError {
    OperationError::Home(HomeError::Denied { why, detail: why.to_string(), date_ms: None })
}

pub fn no_chat(chat: &ChatId) -> OperationError {
    not_found(format!("chat {chat}"))
}

/// A temporary error that the home does not retry.
///
/// Use it where each attempt adds an entry to custodians' logs or uses up a release budget.
pub fn unavailable(detail: impl ToString) -> OperationError {
    not_done(detail).without_retry()
}
