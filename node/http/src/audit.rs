//! The audit plane publishes a custodian's log.
//!
//! Checkpoints and hashes are public, because they identify nobody. Entries and disclosed fields need
//! the token of an admitted auditor. Paths and formats follow C2SP tlog-tiles and tlog-witness, so
//! tools for other transparency logs work with this one.
//!
//! This is the only plane of a custodian that devices can reach, so it also takes their revocations.

use crate::input::{self, JsonBody};
use crate::middleware::{Limits, wrap};
use crate::places::Places;
use crate::problem::{self, Failure, HttpResult};
use crate::registry::RegistryResult;
use crate::routes::{Handle, Handlers, Routes};
use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::{StatusCode, header, request::Parts};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_authz::auditor::AuditorRefusal;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, AuditorId, OrderId};
use quorate_log::publish::{SUBMISSION_BYTES_MAX, Tile, TileKind, WitnessRefusal};
use quorate_protocol::api::audit::{
    self, AUDIT_NOTE_BYTES_MAX, AccountErasure, BundleFields, CharterProgress, GetAccountErasure,
    GetCharter, GetNews, SubmitRevocation, SubmittedOrders,
};
use quorate_protocol::api::registry::{AccountTip, SignedDescriptor, TrustedDescriptors};
use quorate_protocol::api::{TrustNews, planes};
use quorate_protocol::possession::{
    POSSESSION_BODY_BYTES_MAX, PossessionAnswer, PossessionRequest,
};
use std::sync::Arc;

/// Concurrent requests. The limit is low, so that readers cannot slow down releases.
const REQUESTS_MAX: usize = 32;

const CHECKPOINT_CACHE: &str = "max-age=1";
const TLOG_SIZE: &str = "text/x.tlog.size";
const TILE_CACHE: &str = "public, max-age=31536000, immutable";
const ENTRIES_CACHE: &str = "private, max-age=31536000, immutable";

#[derive(Clone, Debug, thiserror::Error)]
pub enum AuditError {
    /// The tile or bundle is not in the published tree.
    #[error("{0}")]
    Unknown(String),
    /// The entries or disclosed fields have been deleted.
    #[error("{0}")]
    Pruned(String),
    /// The custodian's officers have declared their files in the archive lost.
    #[error("{0}")]
    Lost(String),
    /// The custodian refused an auditor's signed checkpoint.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
}

pub type AuditResult<T> = Result<T, AuditError>;

pub trait AuditApi: Send + Sync + 'static {
    /// Returns the newest checkpoint as a signed note.
    fn checkpoint(&self) -> BoxFuture<'_, AuditResult<String>>;
    /// Cosigns the checkpoint of another log, and returns the signature lines.
    fn add_checkpoint(
        &self,
        body: Bytes,
    ) -> BoxFuture<'_, AuditResult<Result<String, WitnessRefusal>>>;
    /// Returns the newest recorded checkpoint of another log, with a current cosignature.
    fn witnessed(&self, log: String) -> BoxFuture<'_, AuditResult<Option<String>>>;
    /// Verifies an auditor's token.
    fn admits(&self, token: &str) -> AuditResult<Result<AuditorId, AuditorRefusal>>;
    /// Returns the number of log entries that this node has.
    fn size(&self) -> AuditResult<u64>;
    /// Returns a tile of hashes or a bundle of entries under the newest checkpoint.
    fn tile(&self, tile: Tile) -> BoxFuture<'_, AuditResult<Bytes>>;
    /// Returns the disclosed fields that are still stored for a bundle.
    fn disclosed_fields(&self, bundle: u64) -> BoxFuture<'_, AuditResult<BundleFields>>;
    /// Unwraps the shares that the auditor names, and signs the result.
    fn possession(
        &self,
        token: String,
        asked: PossessionRequest,
    ) -> BoxFuture<'_, AuditResult<Result<PossessionAnswer, AuditorRefusal>>>;
    /// Records a checkpoint of this log that an auditor has cosigned.
    fn audit_signed(&self, note: String) -> BoxFuture<'_, AuditResult<()>>;
    /// Returns a page of the submitted disclosure orders, with their signatures.
    fn orders(&self, after: Option<OrderId>) -> AuditResult<SubmittedOrders>;
    /// Returns which charter is in effect.
    fn charter(&self) -> AuditResult<CharterProgress>;
    /// Attests the erasure of a closed account, if it is complete.
    fn account_erasure(&self, account: AccountId) -> AuditResult<AccountErasure>;
    /// Submits a revocation or veto that bypasses the home. Idempotent.
    fn revocation(&self, statement: Envelope) -> BoxFuture<'_, RegistryResult<AccountTip>>;
}

type Api = State<Arc<dyn AuditApi>>;

/// Builds the routes. `newest` returns this node's descriptors of all companies.
pub fn router(
    api: Arc<dyn AuditApi>,
    newest: impl Fn() -> Vec<SignedDescriptor> + Clone + Send + Sync + 'static,
    news: impl Fn(u64) -> TrustNews + Send + Sync + 'static,
) -> Router {
    let descriptors = move |_: Auditor| {
        let body = Json(TrustedDescriptors { descriptors: newest() });
        std::future::ready(reply("application/json", "no-store", body))
    };
    let limits = Limits { requests_max: REQUESTS_MAX, ..Limits::default() };
    let operations = planes::audit_operations(Routes::<Operations>::default());
    let routes = Router::new()
        .route(audit::CHECKPOINT.0, get(checkpoint))
        .route(audit::ADD_CHECKPOINT.0, post(add_checkpoint))
        .route(audit::WITNESSED.0, get(witnessed))
        .route("/tile/entries/{*path}", get(entries))
        .route("/tile/{level}/{*path}", get(tile))
        .route(audit::DISCLOSED_FIELDS.0, get(disclosed_fields))
        .route(audit::ORDERS.0, get(orders))
        .route(audit::DESCRIPTORS.0, get(descriptors))
        .route(audit::POSSESSION.0, post(possession))
        .route(audit::AUDITED.0, post(audited))
        .with_state(api.clone())
        .merge(operations.served_by(Arc::new(Operations(api, Box::new(news)))));
    wrap("audit", limits, routes)
}

impl From<AuditError> for Failure {
    fn from(error: AuditError) -> Self {
        match error {
            AuditError::Unknown(_) => problem::TILE_UNKNOWN.because(error),
            AuditError::Pruned(_) => problem::ENTRIES_PRUNED.because(error),
            AuditError::Lost(_) => problem::ENTRIES_LOST.because(error),
            AuditError::Refused(_) => problem::AUDIT_REFUSED.because(error),
            AuditError::Unavailable(_) => Self::unavailable(error),
        }
    }
}

impl From<AuditorRefusal> for Failure {
    fn from(why: AuditorRefusal) -> Self {
        problem::AUDITOR_REFUSED.because(why.text()).code(why.code())
    }
}

fn parse_tile(path: &str) -> HttpResult<Tile> {
    path.parse().map_err(|_| problem::TILE_UNKNOWN.because(format!("invalid path {path:.100}")))
}

/// Extracts the verified token of an admitted auditor.
struct Auditor(String);

impl FromRequestParts<Arc<dyn AuditApi>> for Auditor {
    type Rejection = Failure;
    async fn from_request_parts(parts: &mut Parts, api: &Arc<dyn AuditApi>) -> HttpResult<Self> {
        let token = input::header_text(&parts.headers, header::AUTHORIZATION)
            .and_then(|text| text.strip_prefix("Bearer "))
            .ok_or_else(|| problem::AUDITOR_REQUIRED.because("the request has no auditor token"))?;
        let auditor = api.admits(token)??;
        Places::of(&parts.extensions).verified(auditor.0).await?;
        Ok(Self(token.to_owned()))
    }
}

/// Refuses a request with `?size=N` while this node has fewer entries.
///
/// Unlike a tile, a list that grows with the log does not show that it is incomplete.
struct CaughtUp {
    /// The cursor in a list of orders.
    after: Option<OrderId>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    #[serde(default)]
    size: u64,
    after: Option<OrderId>,
}

impl FromRequestParts<Arc<dyn AuditApi>> for CaughtUp {
    type Rejection = Failure;
    async fn from_request_parts(parts: &mut Parts, api: &Arc<dyn AuditApi>) -> HttpResult<Self> {
        let (ListQuery { size, after }, has) = (input::query(parts)?, api.size()?);
        if has < size {
            let why = format!("this node has only {has} of {size} entries");
            return Err(problem::TILE_UNKNOWN.because(why));
        }
        Ok(Self { after })
    }
}

fn reply(kind: &'static str, cache: &'static str, body: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, cache),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, body).into_response()
}

async fn checkpoint(State(api): Api) -> HttpResult<Response> {
    let note = api.checkpoint().await?;
    Ok(reply("text/plain; charset=utf-8", CHECKPOINT_CACHE, note))
}

async fn witnessed(api: Api, Path(log): Path<String>) -> HttpResult<Response> {
    let unknown = || problem::LOG_UNKNOWN.because("no checkpoint of this log is recorded here");
    let note = api.witnessed(log).await?.ok_or_else(unknown)?;
    Ok(reply("text/plain; charset=utf-8", "no-store", note))
}

/// Implements C2SP tlog-witness. The signature on the checkpoint is the only authentication.
async fn add_checkpoint(State(api): Api, body: Body) -> HttpResult<Response> {
    let body = axum::body::to_bytes(body, SUBMISSION_BYTES_MAX).await;
    let body = body.map_err(|e| problem::SUBMISSION_INVALID.because(e))?;
    let why = match api.add_checkpoint(body).await? {
        Ok(lines) => return Ok(reply("text/plain; charset=utf-8", "no-store", lines)),
        Err(why) => why,
    };
    let kind = match why {
        WitnessRefusal::OldSize { seen: size } | WitnessRefusal::TwoRoots { size } => {
            let size = reply(TLOG_SIZE, "no-store", format!("{size}\n"));
            return Ok((StatusCode::CONFLICT, size).into_response());
        }
        WitnessRefusal::Form(_) | WitnessRefusal::Shrunk { .. } | WitnessRefusal::Unrecognised => {
            problem::SUBMISSION_INVALID
        }
        WitnessRefusal::UnknownLog => problem::LOG_UNKNOWN,
        WitnessRefusal::Signature => problem::LOG_SIGNATURE,
        WitnessRefusal::Proof(_) => problem::NOT_CONSISTENT,
    };
    Err(kind.because(why))
}

async fn tile(api: Api, Path((level, rest)): Path<(String, String)>) -> HttpResult<Response> {
    let tile = parse_tile(&format!("tile/{level}/{rest}"))?;
    // A percent-encoded `entries` matches this route, which asks for no token.
    if tile.kind == TileKind::Entries {
        return Err(problem::TILE_UNKNOWN.because("entries are served under /tile/entries/"));
    }
    Ok(reply("application/octet-stream", TILE_CACHE, api.tile(tile).await?))
}

async fn entries(api: Api, Path(rest): Path<String>, _: Auditor) -> HttpResult<Response> {
    let tile = parse_tile(&format!("tile/entries/{rest}"))?;
    Ok(reply("application/octet-stream", ENTRIES_CACHE, api.tile(tile).await?))
}

async fn disclosed_fields(
    api: Api,
    Path(bundle): Path<u64>,
    _: Auditor,
    _: CaughtUp,
) -> HttpResult<Response> {
    Ok(reply("application/json", "no-store", Json(api.disclosed_fields(bundle).await?)))
}

/// Records how far the log was audited. Entries up to there can be pruned once they are old enough.
async fn audited(api: Api, _: Auditor, body: Body) -> HttpResult<StatusCode> {
    let body = axum::body::to_bytes(body, AUDIT_NOTE_BYTES_MAX).await.ok();
    let note = body.and_then(|b| String::from_utf8(b.into()).ok()).ok_or_else(|| {
        let advice = "send a cosigned checkpoint with `quorate audit sign --tell`";
        problem::BODY_INVALID.because("the body is not a signed checkpoint").next_step(advice)
    })?;
    api.audit_signed(note).await?;
    Ok(StatusCode::NO_CONTENT)
}

struct Operations(Arc<dyn AuditApi>, Box<dyn Fn(u64) -> TrustNews + Send + Sync>);

impl Handlers for Operations {
    /// Anybody may call: a statement's signatures are the only authentication.
    type Caller = ();
}

impl Handle<SubmitRevocation> for Operations {
    async fn handle(&self, (): (), submit: SubmitRevocation) -> HttpResult<AccountTip> {
        Ok(self.0.revocation(Envelope::from(&submit.body)).await?)
    }
}

impl Handle<GetCharter> for Operations {
    async fn handle(&self, (): (), _: GetCharter) -> HttpResult<CharterProgress> {
        Ok(self.0.charter()?)
    }
}

impl Handle<GetAccountErasure> for Operations {
    async fn handle(&self, (): (), get: GetAccountErasure) -> HttpResult<AccountErasure> {
        Ok(self.0.account_erasure(get.account)?)
    }
}

impl Handle<GetNews> for Operations {
    async fn handle(&self, (): (), get: GetNews) -> HttpResult<TrustNews> {
        Ok((self.1)(get.query.after))
    }
}

async fn orders(api: Api, _: Auditor, CaughtUp { after }: CaughtUp) -> HttpResult<Response> {
    Ok(reply("application/json", "no-store", Json(api.orders(after)?)))
}

async fn possession(
    api: Api,
    Auditor(token): Auditor,
    JsonBody(request): JsonBody<PossessionRequest, POSSESSION_BODY_BYTES_MAX>,
) -> HttpResult<Json<PossessionAnswer>> {
    let advice = "ask for up to 256 different keys at once";
    request.check().map_err(|why| problem::BODY_INVALID.because(why).next_step(advice))?;
    Ok(Json(api.possession(token, request).await??))
}
