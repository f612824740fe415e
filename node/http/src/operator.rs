//! Authentication, errors and OpenAPI document of the operator plane. Its handlers are in `node/server`.
//!
//! The listener requires a client certificate from the cluster's own CA. As a second line of
//! defence, this module checks that the certificate's SAN URI is
//! `quorate://DEPLOYMENT/operator/CLUSTER/NUMBER` for this cluster.

use crate::home_api::HomeError;
use crate::middleware::{Limits, wrap};
use crate::openapi::Document;
use crate::problem::responses::{OPERATOR, OPERATOR_BODY, OperatorProblems};
use crate::problem::{self, Failure, HttpResult};
use crate::serve::client_certificate;
use axum::extract::{Request, State};
use axum::middleware::map_request_with_state;
use axum::response::Redirect;
use axum::routing::get;
use axum::{Json, Router};
use quorate_core::types::{DeploymentId, NodeId, Outcome};
use quorate_custody::Operator;
use quorate_net::pki::CertRole;
use quorate_protocol::api::{self, planes};
use utoipa::OpenApi;

#[derive(Clone, Debug, thiserror::Error)]
pub enum OperatorError {
    /// The route is for nodes of the other role.
    #[error("{0}")]
    NotHere(String),
    #[error("{0}")]
    Invalid(String),
    /// The request is valid, but not allowed in the current state.
    #[error("{0}")]
    Refused(String),
    /// Too few custodians released their shares.
    #[error("{0}")]
    NoQuorum(String),
    #[error("{0}")]
    NotFound(String),
    /// Another cluster has taken the home over.
    #[error("{0}")]
    Replaced(String),
    #[error("this node does not lead the group")]
    NotLeader { leader: Option<NodeId> },
    #[error("{detail}")]
    Unavailable { detail: String, retry_ms: u64, outcome: Outcome },
}

pub type OperatorResult<T> = Result<T, OperatorError>;

/// The cluster whose operators are admitted.
#[derive(Clone, Debug)]
pub struct OwnCluster {
    pub deployment: DeploymentId,
    pub cluster: String,
    /// The role in their certificates.
    pub role: CertRole,
}

/// Adds the console and the document to `routes`, for operators of `own` only.
///
/// Handlers get the caller as `Extension<Operator>`. The listener must verify client certificates.
pub fn router(routes: Router, own: OwnCluster) -> Router {
    let routes = routes
        .route("/console", get(async || Redirect::permanent("/console/")))
        .route("/console/", get(crate::console::page))
        .route("/v1/openapi.json", get(serve_document))
        .route_layer(map_request_with_state(own, authenticate));
    wrap("operator", Limits::default(), routes)
}

/// Returns the OpenAPI document. Homes and custodians have the same one.
pub fn document() -> utoipa::openapi::OpenApi {
    let openapi = OperatorDocument::openapi();
    let start = Document { openapi, errors: OPERATOR, body_errors: OPERATOR_BODY };
    planes::operator_operations(start).openapi
}

/// Get this document.
#[utoipa::path(get, path = "/v1/openapi.json", operation_id = "openapi", tag = "cluster",
    responses((status = 200, body = Object, description = "OpenAPI 3.1"), OperatorProblems))]
async fn serve_document() -> Json<utoipa::openapi::OpenApi> {
    Json(document())
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate operator plane",
        description = "Operators manage the nodes of a home or a custodian here. \
Callers need an operator's client certificate of the node's own cluster. \
A node answers the operations of the other role with 409 `not_here`. \
Errors are problem documents (RFC 9457): branch on `code`, follow `next_step`, and read `outcome` to learn whether the request had an effect."
    ),
    paths(serve_document),
    components(schemas(api::Problem, api::QuorumProblem)),
    tags(
        (name = "cluster", description = "At every node: status, members, upgrades and trust"),
        (name = "custodian", description = "At a custodian: freezes, key slots, officers, orders and erasures"),
        (name = "home", description = "At a home: backups, moves, service credentials, receipts and disclosures")
    )
)]
struct OperatorDocument;

async fn authenticate(State(own): State<OwnCluster>, mut request: Request) -> HttpResult<Request> {
    let caller = client_certificate(request.extensions(), own.role, own.deployment);
    let Some((identity, leaf)) = caller.filter(|(id, _)| id.cluster == own.cluster) else {
        let detail = format!("this is not an operator certificate of cluster {}", own.cluster);
        return Err(problem::NOT_OPERATOR.because(detail));
    };
    let certificate = blake3::hash(leaf).into();
    request.extensions_mut().insert(Operator { name: identity.node.to_string(), certificate });
    Ok(request)
}

impl From<OperatorError> for Failure {
    fn from(error: OperatorError) -> Self {
        match error {
            OperatorError::NotHere(_) => problem::WRONG_ROLE.because(error),
            OperatorError::Invalid(_) => problem::INVALID.because(error),
            OperatorError::Refused(_) => problem::REFUSED.because(error),
            OperatorError::Replaced(_) => problem::HOME_REPLACED.because(error),
            OperatorError::NoQuorum(_) => problem::NO_QUORUM.because(error),
            OperatorError::NotFound(_) => problem::NOT_SUBMITTED.because(error),
            OperatorError::NotLeader { leader } => Self::not_leader(error, leader),
            OperatorError::Unavailable { retry_ms, outcome, .. } => {
                problem::UNAVAILABLE.because(error).outcome(outcome).retry(retry_ms)
            }
        }
    }
}

impl From<HomeError> for OperatorError {
    fn from(error: HomeError) -> Self {
        let detail = error.to_string();
        match error {
            HomeError::NotFound { .. } => Self::NotFound(detail),
            HomeError::Invalid { .. } => Self::Invalid(detail),
            HomeError::Replaced { .. } => Self::Replaced(detail),
            HomeError::Quorum { detail, .. } => Self::NoQuorum(detail),
            HomeError::Unavailable { retry_ms, outcome, .. } => {
                Self::Unavailable { detail, retry_ms, outcome }
            }
            _ => Self::Refused(detail),
        }
    }
}
