//! The registry plane: identity authorities submit account statements directly to a custodian.
//!
//! The listener accepts only certificates of trusted authorities, and this module checks the role
//! again. The certificate only admits the caller: the signatures decide whether a statement is valid.

use crate::input::{JsonBody, Segments};
use crate::middleware::{Limits, request_id, wrap};
use crate::problem::{self, Failure, HttpResult, responses::RegistryProblems};
use crate::serve::client_certificate;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::future::BoxFuture;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, AuthorityId, DeploymentId, NodeId, Outcome, RequestId};
use quorate_net::pki::CertRole;
use quorate_protocol::api;
use quorate_protocol::api::registry::{Account, AccountTip, REGISTRY_BODY_BYTES_MAX, Statement};
use quorate_protocol::code::StatementCode;
use std::sync::Arc;
use utoipa::OpenApi;

/// The identity authority that sent a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallingAuthority {
    pub authority: AuthorityId,
    pub request: RequestId,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum RegistryError {
    /// The custodian refused the statement.
    #[error("{reason}")]
    Refused { code: StatementCode, reason: String },
    #[error("no account {0} that relies on this authority")]
    NotFound(AccountId),
    #[error("this node does not lead")]
    NotLeader { leader: Option<NodeId> },
    #[error("{detail}")]
    Unavailable { detail: String, retry_ms: u64, outcome: Outcome },
}

pub type RegistryResult<T> = Result<T, RegistryError>;
pub(crate) type StatementBody = JsonBody<Statement, REGISTRY_BODY_BYTES_MAX>;

pub trait RegistryApi: Send + Sync + 'static {
    /// Submits a statement about `account`, or a genesis if it is `None`. Idempotent.
    fn statement(
        &self,
        by: CallingAuthority,
        account: Option<AccountId>,
        statement: Envelope,
    ) -> BoxFuture<'_, RegistryResult<AccountTip>>;
    /// Returns an account that relies on the calling authority.
    fn account(
        &self,
        by: CallingAuthority,
        account: AccountId,
    ) -> BoxFuture<'_, RegistryResult<Account>>;
}

#[derive(Clone)]
struct Registry {
    api: Arc<dyn RegistryApi>,
    own: DeploymentId,
}

/// Builds the registry plane. The listener must verify client certificates.
pub fn router(api: Arc<dyn RegistryApi>, own: DeploymentId) -> Router {
    let routes = Router::new()
        .route("/v1/accounts", post(create))
        .route("/v1/accounts/{account}", get(show))
        .route("/v1/accounts/{account}/statements", post(advance))
        .route("/v1/openapi.json", get(serve_registry))
        .with_state(Registry { api, own });
    wrap("registry", Limits::default(), routes)
}

impl FromRequestParts<Registry> for CallingAuthority {
    type Rejection = Failure;
    async fn from_request_parts(parts: &mut Parts, registry: &Registry) -> HttpResult<Self> {
        let detail = "this is not the certificate of an identity authority of this deployment";
        let authority = client_certificate(&parts.extensions, CertRole::Authority, registry.own)
            .and_then(|(identity, _)| AuthorityId::new(&identity.cluster).ok())
            .ok_or_else(|| problem::NOT_AUTHORITY.because(detail))?;
        Ok(Self { authority, request: request_id(&parts.extensions) })
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Refused { code, reason } => {
                let failure = match code {
                    StatementCode::Fork | StatementCode::Behind => {
                        problem::STATEMENT_CONFLICT.because(reason)
                    }
                    // Without `retry_ms`, so that a client reports it instead of retrying silently.
                    StatementCode::Unconfirmed => {
                        problem::UNAVAILABLE.because(reason).outcome(Outcome::Unknown)
                    }
                    _ => problem::STATEMENT_INVALID.because(reason),
                };
                // Unlike a home, a custodian puts no prefix before the code.
                failure.code(code.to_string().as_str())
            }
            RegistryError::NotFound(_) => problem::ACCOUNT_UNKNOWN.because(error),
            RegistryError::NotLeader { leader } => Self::not_leader(error, leader),
            RegistryError::Unavailable { retry_ms, outcome, .. } => {
                problem::UNAVAILABLE.because(error).outcome(outcome).retry(retry_ms)
            }
        }
    }
}

/// Create an account from a genesis statement, signed by one of its authorities and the device.
#[utoipa::path(post, path = "/v1/accounts", operation_id = "found", request_body = Statement, tag = "accounts",
    responses((status = 200, body = AccountTip, description = "The tip, signed by the custodian"), RegistryProblems))]
async fn create(
    registry: State<Registry>,
    by: CallingAuthority,
    JsonBody(statement): StatementBody,
) -> HttpResult<Json<AccountTip>> {
    Ok(Json(registry.api.statement(by, None, Envelope::from(&statement)).await?))
}

/// Submit a revocation or veto that the home ignored. Repeating it returns the same reply.
#[utoipa::path(post, path = "/v1/accounts/{account}/statements", request_body = Statement, tag = "accounts",
    params(("account" = String, Path, description = "Account id, 64 hex characters")),
    responses((status = 200, body = AccountTip, description = "The tip, signed by the custodian"), RegistryProblems))]
async fn advance(
    registry: State<Registry>,
    by: CallingAuthority,
    Segments(account): Segments<AccountId>,
    JsonBody(statement): StatementBody,
) -> HttpResult<Json<AccountTip>> {
    Ok(Json(registry.api.statement(by, Some(account), Envelope::from(&statement)).await?))
}

/// Get the tip, devices and pending recovery of an account that relies on the calling authority.
#[utoipa::path(get, path = "/v1/accounts/{account}", tag = "accounts",
    params(("account" = String, Path, description = "Account id, 64 hex characters")),
    responses((status = 200, body = Account, description = "The account as this custodian stores it"), RegistryProblems))]
async fn show(
    registry: State<Registry>,
    by: CallingAuthority,
    Segments(account): Segments<AccountId>,
) -> HttpResult<Json<Account>> {
    Ok(Json(registry.api.account(by, account).await?))
}

/// Get this document.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "accounts",
    responses((status = 200, body = Object, description = "OpenAPI 3.1"), RegistryProblems))]
async fn serve_registry() -> Json<utoipa::openapi::OpenApi> {
    Json(RegistryDocument::openapi())
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate registry plane",
        description = "Identity authorities create accounts and revoke devices at a custodian here. \
Callers need an authority's client certificate. Send each statement to every custodian. \
Errors are problem documents (RFC 9457): branch on `code`."
    ),
    paths(create, advance, show, serve_registry),
    components(schemas(api::Problem, api::QuorumProblem)),
    tags((name = "accounts", description = "Accounts as chains of signed statements"))
)]
struct RegistryDocument;
