//! Authentication, errors and OpenAPI document of the operator plane. Its handlers are in `node/server`.
//!
//! The listener requires a client certificate from the cluster's own CA. As a second line of
//! defence, this module checks that the certificate's SAN URI is
//! `quorate://DEPLOYMENT/operator/CLUSTER/NUMBER` for this cluster. It checks revocation, expiry
//! and role for each request, because a connection can stay open for long.

use crate::home_api::HomeError;
use crate::middleware::{Limits, wrap};
use crate::openapi::Document;
use crate::problem::responses::{OPERATOR, OPERATOR_BODY, OperatorProblems};
use crate::problem::{self, Failure, HttpResult};
use crate::serve::client_certificate;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::map_request_with_state;
use axum::response::Redirect;
use axum::routing::get;
use axum::{Json, Router};
use quorate_core::types::{DeploymentId, NodeId, Outcome};
use quorate_deployment::pki::CertRole;
use quorate_deployment::pki::expiry::CredentialExpiry;
use quorate_deployment::pki::person::{Person, PersonRole, Roles};
use quorate_log::Operator;
use quorate_protocol::api::{self, planes};
use std::sync::Arc;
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
#[derive(Clone)]
pub struct OwnCluster {
    pub deployment: DeploymentId,
    pub cluster: String,
    /// The role in their certificates.
    pub role: CertRole,
    /// Tells whether the person with this number is revoked now.
    pub is_revoked: Arc<dyn Fn(u64) -> bool + Send + Sync>,
}

/// The authenticated sender of a request.
#[derive(Clone, Debug)]
pub struct OperatorCaller {
    pub name: String,
    /// Hash of the certificate.
    pub certificate: [u8; 32],
    pub roles: Roles,
}

impl OperatorCaller {
    /// Refuses a caller who lacks the role.
    pub fn require(&self, role: PersonRole) -> HttpResult<()> {
        let Self { name, roles, .. } = self;
        if roles.allow(role) {
            return Ok(());
        }
        count_refusal("role");
        quorate_net::warn_throttled!(operator = name, %role, "refused a person who lacks a role");
        let detail = format!("this needs the role {role}, and {name} has only {roles}");
        Err(problem::ROLE_MISSING.because(detail))
    }

    /// Returns the caller as a custodian's log records them.
    pub fn operator(&self) -> Operator {
        Operator { name: self.name.clone(), certificate: self.certificate }
    }
}

fn count_refusal(reason: &'static str) {
    metrics::counter!("quorate_operator_refused_total", "reason" => reason).increment(1);
}

/// Adds the console and the document to `routes`, for operators of `own` only.
///
/// Handlers get the caller as `Extension<OperatorCaller>`. The listener must verify client certificates.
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
Callers need a personal certificate of the node's own cluster, with the role for the operation (docs/operations/keys.md). \
A node answers the operations of the other role with 409 `not_here`. \
Errors are problem documents (RFC 9457): branch on `code`, follow `next_step`, and read `outcome` to learn whether the request had an effect."
    ),
    paths(serve_document),
    components(schemas(api::Problem, api::QuorumProblem)),
    tags(
        (name = "cluster", description = "At every node: status, members, key slots, upgrades and trust"),
        (name = "custodian", description = "At a custodian: freezes, officers, orders and erasures"),
        (name = "home", description = "At a home: backups, moves, service credentials, receipts and disclosures")
    )
)]
struct OperatorDocument;

async fn authenticate(
    State(own): State<OwnCluster>,
    route: MatchedPath,
    mut request: Request,
) -> HttpResult<Request> {
    let (caller, route) = (identify(&own, &request)?, route.as_str());
    // A browser shows its certificate also for the forms of other sites. The console only reads.
    let is_of_page =
        ["origin", "sec-fetch-site"].iter().any(|h| request.headers().contains_key(*h));
    if is_of_page && !request.method().is_safe() {
        return Err(problem::FROM_BROWSER.because("a web page sent this request"));
    }
    let role = crate::roles::needed_for(request.method(), route);
    caller.require(role)?;
    // Views and the steps of a backup are too many to log each one.
    if matches!(role, PersonRole::Operate | PersonRole::Freeze) {
        tracing::info!(operator = caller.name, route, "received an operator's request");
    }
    request.extensions_mut().insert(caller);
    Ok(request)
}

fn identify(own: &OwnCluster, request: &Request) -> HttpResult<OperatorCaller> {
    let cluster = &own.cluster;
    let stranger = || {
        let detail = format!("this is not an operator certificate of cluster {cluster}");
        problem::NOT_OPERATOR.because(detail)
    };
    let shown = client_certificate(request.extensions(), own.role, own.deployment);
    let (_, leaf) = shown.filter(|(id, _)| id.cluster == *cluster).ok_or_else(stranger)?;
    let certificate = blake3::hash(leaf).into();
    if own.role == CertRole::Drill {
        return Ok(OperatorCaller { name: "drill".into(), certificate, roles: Roles::all() });
    }
    let person = Person::of_certificate(leaf).ok_or_else(stranger)?;
    // A connection outlives its handshake, so this repeats the check of TLS with the same clock.
    let now_ms = rustls::pki_types::UnixTime::now().as_secs() * 1_000;
    let expiry = CredentialExpiry::of_person(cluster, &person);
    if (own.is_revoked)(person.number) {
        count_refusal("revoked");
        quorate_net::warn_throttled!(operator = person.name, "refused a revoked certificate");
        return Err(problem::CERTIFICATE_REVOKED.because(format!("{} was revoked", expiry.subject)));
    }
    if expiry.has_passed(now_ms) {
        return Err(problem::CERTIFICATE_EXPIRED.because(expiry.describe(now_ms)));
    }
    Ok(OperatorCaller { name: person.name, certificate, roles: person.roles })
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
