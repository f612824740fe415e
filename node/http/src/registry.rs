//! The registry plane: identity authorities submit account statements directly to a custodian.
//!
//! The listener accepts only certificates of trusted authorities, and this module checks the role
//! again. The certificate only admits the caller: the signatures decide whether a statement is valid.

use crate::middleware::{Limits, request_id, wrap};
use crate::openapi::Document;
use crate::problem::responses::{REGISTRY, REGISTRY_BODY, RegistryProblems};
use crate::problem::{self, Failure, HttpResult};
use crate::routes::{Handle, Handlers, Routes};
use crate::serve::client_certificate;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::routing::get;
use axum::{Json, Router};
use futures::future::BoxFuture;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, AuthorityId, DeploymentId, NodeId, Outcome, RequestId};
use quorate_deployment::pki::{CertRole, Descriptor, TrustError, TrustStore};
use quorate_protocol::api::registry::{
    Account, AccountTip, AdvanceAccount, CreateAccount, GetAccount, PublishDescriptor,
    SignedDescriptor, TrustedDescriptors,
};
use quorate_protocol::api::{self, planes};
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

struct Registry {
    api: Arc<dyn RegistryApi>,
    own: DeploymentId,
    trust: Arc<TrustStore>,
}

/// Builds the registry plane. The listener must verify client certificates.
pub fn router(api: Arc<dyn RegistryApi>, trust: Arc<TrustStore>) -> Router {
    let routes = planes::registry_operations(Routes::<Registry>::default())
        .served_by(Arc::new(Registry { api, own: trust.own().deployment, trust }))
        .route("/v1/openapi.json", get(serve_registry));
    wrap("registry", Limits::default(), routes)
}

impl FromRequestParts<Arc<Registry>> for CallingAuthority {
    type Rejection = Failure;
    async fn from_request_parts(parts: &mut Parts, registry: &Arc<Registry>) -> HttpResult<Self> {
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

impl Handlers for Registry {
    type Caller = CallingAuthority;
}

impl Handle<CreateAccount> for Registry {
    async fn handle(&self, by: CallingAuthority, create: CreateAccount) -> HttpResult<AccountTip> {
        Ok(self.api.statement(by, None, Envelope::from(&create.body)).await?)
    }
}

impl Handle<AdvanceAccount> for Registry {
    async fn handle(&self, by: CallingAuthority, next: AdvanceAccount) -> HttpResult<AccountTip> {
        Ok(self.api.statement(by, Some(next.account), Envelope::from(&next.body)).await?)
    }
}

impl Handle<GetAccount> for Registry {
    async fn handle(&self, by: CallingAuthority, get: GetAccount) -> HttpResult<Account> {
        Ok(self.api.account(by, get.account).await?)
    }
}

impl Handle<PublishDescriptor> for Registry {
    async fn handle(
        &self,
        by: CallingAuthority,
        publish: PublishDescriptor,
    ) -> HttpResult<TrustedDescriptors> {
        let new: Descriptor = serde_json::from_str(publish.body.0.get())
            .map_err(|e| problem::BODY_INVALID.because(format!("invalid body: {e}")))?;
        if new.id != by.authority.as_str() {
            return Err(problem::STATEMENT_INVALID.because("this is another company's descriptor"));
        }
        let (trust, revision) = (self.trust.clone(), new.revision);
        let stored = quorate_platform::panics::catch_blocking(move || trust.update(&new)).await;
        stored.map_err(Failure::unavailable)?.map_err(|e| match e {
            TrustError::File(_) | TrustError::Descriptor(_) => {
                tracing::error!("cannot store a descriptor: {e}");
                Failure::unavailable("this node cannot store the descriptor")
            }
            _ => problem::STATEMENT_CONFLICT.because(e),
        })?;
        if self.trust.get(by.authority.as_str()).is_none_or(|known| known.revision != revision) {
            return Err(problem::STATEMENT_CONFLICT.because("a later revision is known here"));
        }
        Ok(TrustedDescriptors { descriptors: signed_descriptors(&self.trust) })
    }
}

/// Converts all trusted descriptors for a reply.
pub fn signed_descriptors(trust: &TrustStore) -> Vec<SignedDescriptor> {
    let all = trust.all().into_iter();
    all.filter_map(|d| serde_json::value::to_raw_value(&*d).ok()).map(SignedDescriptor).collect()
}

/// Get this document.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "accounts",
    responses((status = 200, body = Object, description = "OpenAPI 3.1"), RegistryProblems))]
async fn serve_registry() -> Json<utoipa::openapi::OpenApi> {
    let openapi = RegistryDocument::openapi();
    let start = Document { openapi, errors: REGISTRY, body_errors: REGISTRY_BODY };
    Json(planes::registry_operations(start).openapi)
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate registry plane",
        description = "Identity authorities create accounts and revoke devices at a custodian here. \
Callers need an authority's client certificate. Send each statement to every custodian. \
Errors are problem documents (RFC 9457): branch on `code`."
    ),
    paths(serve_registry),
    components(schemas(api::Problem, api::QuorumProblem)),
    tags((name = "accounts", description = "Accounts as chains of signed statements"),
        (name = "authorities", description = "The keys of identity authorities"))
)]
struct RegistryDocument;
