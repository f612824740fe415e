//! Argument and reply types of the operator plane's handlers.

use crate::server::state::NodeState;
use axum::extract::State;
use axum::{Extension, Json};
use quorate_http::input::JsonBody;
use quorate_http::operator::OperatorError;
use quorate_http::problem::{self, Failure, HttpResult};
use quorate_protocol::api::operator::{OPERATOR_BODY_BYTES_MAX, OperatorReply};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

pub type ThisNode = State<Arc<NodeState>>;
pub type Caller = Extension<quorate_custody::Operator>;
pub type Body<T> = JsonBody<T, OPERATOR_BODY_BYTES_MAX>;
pub type Reply<T = OperatorReply> = HttpResult<Json<T>>;

/// Confirms a change that has no entry in a custodian's log.
pub fn confirm(detail: String) -> Reply {
    Ok(Json(OperatorReply { detail, entry: None, index: None, waits: None }))
}

pub fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> HttpResult<T> {
    let advice = "copy the id from `quorate status` or a log entry";
    text.parse()
        .map_err(|e| problem::BODY_INVALID.because(format!("{field}: {e}")).next_step(advice))
}

/// Converts an error with the operator plane's codes, which differ from the client plane's.
pub fn to_failure(error: impl Into<OperatorError>) -> Failure {
    error.into().into()
}
