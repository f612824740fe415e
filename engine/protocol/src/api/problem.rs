//! Errors of every plane.

use crate::api::schema;
use crate::code::ErrorCode;
use quorate_core::types::Outcome;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An error, as RFC 9457 `application/problem+json`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// `urn:quorate:problem:CODE`
    #[serde(rename = "type")]
    pub kind: String,
    /// Short and the same for every occurrence.
    pub title: String,
    /// HTTP status.
    pub status: u16,
    /// Stable code, for programs (`quorum_unreachable`, `revision_mismatch`, …).
    #[schema(value_type = String)]
    pub code: ErrorCode,
    /// What failed, and why.
    pub detail: String,
    /// What to do next.
    pub next_step: String,
    /// If present, repeating the request after this many milliseconds may succeed.
    pub retry_ms: Option<u64>,
    /// Whether the request may have had an effect.
    #[schema(value_type = schema::RequestOutcome)]
    pub outcome: Outcome,
    /// Echo of the request id.
    pub request: String,
    /// Present if too few custodians released their shares.
    pub quorum: Option<QuorumProblem>,
    /// With `grant_date`: the key's date, Unix milliseconds. Sign for it only if the user asks.
    #[serde(default)]
    pub date_ms: Option<u64>,
}

/// Why too few custodians released their shares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuorumProblem {
    /// Custodians that answered with a good share.
    pub answered: Vec<String>,
    /// Custodians that refused, with the reason.
    pub refused: Vec<(String, String)>,
    /// Those of the refusing custodians whose officers have frozen the key.
    #[serde(default)]
    pub frozen: Vec<String>,
    /// Custodians whose share did not match its commitment.
    pub lied: Vec<String>,
    /// Custodians that could not be reached in time.
    pub unreachable: Vec<String>,
    /// Each entry is a set of custodians that would suffice together with those that answered.
    pub would_suffice: Vec<Vec<String>>,
}
