//! An error of a handler, and its conversion to a problem document.

use super::kinds::{self, ProblemKind};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use quorate_core::types::{NodeId, Outcome};
use quorate_protocol::api::Problem;
use quorate_protocol::code::ErrorCode;
use std::fmt::Display;

pub const PROBLEM_JSON: &str = "application/problem+json";
/// Default wait that a temporary error suggests.
pub const RETRY_MS: u64 = 1_000;
/// Details are truncated, because they may quote the caller's input.
const DETAIL_BYTES_MAX: usize = 2_048;

/// An error reply. The middleware adds the request id and serialises it.
#[derive(Clone, Debug)]
#[must_use]
pub struct Failure {
    /// Boxed, because each result of a handler has room for this error.
    pub(crate) problem: Box<Problem>,
    headers: HeaderMap,
}

pub type HttpResult<T> = Result<T, Failure>;

impl ProblemKind {
    /// Creates an error of this kind. By default it had no effect, and retrying does not help.
    pub fn because(self, detail: impl Display) -> Failure {
        let mut detail = detail.to_string();
        if detail.len() > DETAIL_BYTES_MAX {
            let end = (0..=DETAIL_BYTES_MAX).rfind(|at| detail.is_char_boundary(*at));
            detail.replace_range(end.unwrap_or(0).., "…");
        }
        let problem = Problem {
            kind: String::new(),
            title: self.title.into(),
            status: self.status,
            code: self.code.clone(),
            detail,
            next_step: self.next_step.into(),
            retry_ms: None,
            outcome: Outcome::NotDone,
            request: String::new(),
            quorum: None,
            date_ms: None,
        };
        Failure { problem: Box::new(problem), headers: HeaderMap::new() }
    }
}

impl Failure {
    /// Creates a temporary error that had no effect.
    pub fn unavailable(detail: impl Display) -> Self {
        kinds::UNAVAILABLE.because(detail).retry(RETRY_MS)
    }

    pub(crate) fn not_leader(detail: impl Display, leader: Option<NodeId>) -> Self {
        let failure = kinds::NOT_LEADER.because(detail).retry(RETRY_MS);
        match leader {
            Some(node) => failure.next_step(format!("send it to node {node}, which leads")),
            None => failure,
        }
    }

    /// Replaces the kind's code with a more specific one.
    pub(crate) fn code(mut self, code: impl Into<ErrorCode>) -> Self {
        self.problem.code = code.into();
        self
    }

    /// Replaces the kind's advice with more specific advice.
    pub fn next_step(mut self, advice: impl Into<String>) -> Self {
        self.problem.next_step = advice.into();
        self
    }

    pub fn outcome(mut self, outcome: Outcome) -> Self {
        self.problem.outcome = outcome;
        self
    }

    pub(crate) fn retry(mut self, after_ms: u64) -> Self {
        self.problem.retry_ms = Some(after_ms);
        self.header(header::RETRY_AFTER, after_ms.div_ceil(1000).max(1).into())
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    pub(crate) fn into_reply(self, request_id: &str) -> Response {
        let Self { mut problem, mut headers } = self;
        problem.kind = format!("urn:quorate:problem:{}", problem.code);
        problem.request = request_id.into();
        let status = StatusCode::from_u16(problem.status).expect("the table has valid statuses");
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        if status == StatusCode::UNAUTHORIZED {
            // RFC 6750, section 3.
            let challenge = HeaderValue::from_static("Bearer realm=\"quorate\"");
            headers.insert(header::WWW_AUTHENTICATE, challenge);
        }
        (status, headers, Json(problem)).into_response()
    }
}

impl IntoResponse for Failure {
    /// Returns a placeholder that the middleware replaces with the problem document.
    fn into_response(self) -> Response {
        (StatusCode::INTERNAL_SERVER_ERROR, Extension(self)).into_response()
    }
}
