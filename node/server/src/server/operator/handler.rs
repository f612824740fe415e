//! Argument and reply types of the operator plane's handlers.

use crate::server::state::NodeState;
use axum::Extension;
use quorate_http::operator::{OperatorCaller, OperatorError};
use quorate_http::problem::{Failure, HttpResult};
use quorate_http::routes::Handlers;
use quorate_protocol::api::operator::OperatorReply;

pub type Caller = Extension<OperatorCaller>;
pub type Reply<T = OperatorReply> = HttpResult<T>;

impl Handlers for NodeState {
    type Caller = Caller;
}

/// Confirms a change that has no entry in a custodian's log.
pub fn confirm(detail: String) -> Reply {
    Ok(OperatorReply { detail, entry: None, index: None, waits: None })
}

/// Converts an error with the operator plane's codes, which differ from the client plane's.
pub fn to_failure(error: impl Into<OperatorError>) -> Failure {
    error.into().into()
}
