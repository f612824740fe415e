//! The client plane: chats, messages and objects over HTTPS and JSON.
//!
//! One handler serves every [`Operation`], with preconditions as in RFC 9110 section 13. Object
//! content, sessions and the event stream have their own handlers.

mod errors;
mod events;
mod objects;
mod openapi;
pub(crate) mod session;

use crate::home_api::{At, HomeApi, Perform};
use crate::input;
use crate::middleware::{Limits, wrap_uncached};
use crate::problem::responses::{EDIT, READ, UPLOAD, WRITE};
use crate::problem::{self, HttpResult};
use crate::routes::BoxedReply;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on, post};
use futures::future::{FutureExt, Map};
use quorate_core::types::Outcome;
use quorate_protocol::api::LEADER_HEADER;
use quorate_protocol::api::planes::Register;
use quorate_protocol::api::sync::SYNC_PATH;
use quorate_protocol::operation::{Operation, RequestBody};
use session::{Authentication, Credential, open_session};
use std::sync::Arc;

/// Room for the headers of an operation's reply, with those that the middleware adds.
const REPLY_HEADERS: usize = 8;

/// The routes of a home's client plane, with the OpenAPI document that describes them.
pub struct ClientPlane<H> {
    routes: Router<Arc<H>>,
    document: utoipa::openapi::OpenApi,
}

impl<H: HomeApi> Default for ClientPlane<H> {
    /// Starts with the routes that are not an [`Operation`].
    fn default() -> Self {
        let routes = Router::new()
            .route("/v1/session", post(open_session::<H>))
            .route("/v1/events", get(events::events::<H>))
            .route(SYNC_PATH, get(events::sync::<H>))
            .merge(objects::routes());
        Self { routes, document: openapi::client_plane() }
    }
}

impl<H: HomeApi + Perform<O>, O: Operation> Register<O> for ClientPlane<H> {
    fn register(self) -> Self {
        self.with::<O>()
    }
}

impl<H: HomeApi> ClientPlane<H> {
    /// Adds an operation's route and OpenAPI entry.
    #[must_use]
    pub fn with<O: Operation>(mut self) -> Self
    where
        H: Perform<O>,
    {
        self =
            self.route(O::METHOD, O::PATH, |home, request| Box::pin(handle::<H, O>(home, request)));
        let problems: &[_] = match (O::Body::BYTES_MAX > 0, O::REPLACES, O::METHOD == Method::GET) {
            (true, true, _) => &[READ, WRITE, EDIT],
            (true, false, _) => &[READ, WRITE],
            // Steps of an upload.
            (false, _, false) if O::DESCRIPTION.tag == "objects" => &[READ, UPLOAD],
            (false, ..) => &[READ],
        };
        crate::openapi::describe::<O>(&mut self.document, problems);
        self
    }

    /// Takes a function pointer, so that axum's layers are compiled once for the whole plane.
    fn route(self, method: Method, path: &str, handle: fn(Arc<H>, Request) -> BoxedReply) -> Self {
        let method = MethodFilter::try_from(method).expect("an ordinary method");
        let handler = on::<_, (), Arc<H>>(method, OperationHandler(handle));
        Self { routes: self.routes.route(path, handler), document: self.document }
    }

    pub fn document(&self) -> &utoipa::openapi::OpenApi {
        &self.document
    }

    /// Returns the document that `GET /v1/openapi.json` serves, indented for the repository.
    pub fn published_document(&self) -> String {
        format!("{:#}\n", openapi::publish(&self.document))
    }

    pub fn router(self, home: Arc<H>, limits: Limits) -> Router {
        // All replies share one copy, because anybody may ask for it.
        // With indentation, it would take one of the few places for large replies.
        let document = openapi::publish(&self.document).to_string();
        let reply = ([(header::CONTENT_TYPE, "application/json")], bytes::Bytes::from(document));
        let serve = get(move || std::future::ready(reply.clone()));
        let routes = self.routes.route("/v1/openapi.json", serve);
        let routes = routes.with_state(home.clone());
        // Devices correct their clocks by this header, and hyper would take it from the system.
        let dated = tower::util::MapResponseLayer::new(move |mut reply: Response| {
            if let Some(date) = home.corrected_time_ms().and_then(http_date) {
                reply.headers_mut().insert(header::DATE, date);
            }
            reply
        });
        wrap_uncached("client", limits, routes.layer(dated))
    }
}

fn http_date(unix_ms: u64) -> Option<HeaderValue> {
    let date = time::OffsetDateTime::from_unix_timestamp((unix_ms / 1000).cast_signed()).ok()?;
    let text = date.format(&time::format_description::well_known::Rfc2822).ok()?;
    text.replace("+0000", "GMT").try_into().ok()
}

/// Passes a request to an operation. A closure as handler would box the future a second time.
#[derive(Clone)]
struct OperationHandler<S>(fn(S, Request) -> BoxedReply);

impl<S: Clone + 'static> Handler<(), S> for OperationHandler<S> {
    type Future = Map<BoxedReply, fn(HttpResult<Response>) -> Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        let convert: fn(HttpResult<Response>) -> Response = IntoResponse::into_response;
        FutureExt::map((self.0)(state, request), convert)
    }
}

async fn handle<H: Perform<O> + HomeApi, O: Operation>(
    home: Arc<H>,
    request: Request,
) -> HttpResult<Response> {
    let (mut parts, body) = request.into_parts();
    let accepted = match (O::NEEDS_GRANT, O::TAKES_COOKIE) {
        (false, _) => Authentication::None,
        (true, false) => Authentication::Grant,
        (true, true) => Authentication::GrantOrCookie,
    };
    let credential = Credential::of(&parts, &*home, accepted).await?;
    let operation = input::operation::<O>(&mut parts, body).await?;
    let done = home.perform(credential.caller.clone(), operation).await?;
    let mut reply = reply::<O>(&parts.headers, done)?;
    // Strangers need not learn which node is the best one to attack.
    if let Some(leads) = home.is_sole_leader().filter(|_| O::NEEDS_GRANT) {
        let value = HeaderValue::from_static(if leads { "true" } else { "false" });
        reply.headers_mut().insert(const { HeaderName::from_static(LEADER_HEADER) }, value);
    }
    Ok(credential.protect(reply))
}

fn reply<O: Operation>(asked: &HeaderMap, done: At<O::Sent>) -> HttpResult<Response> {
    let (etag, location) = (O::revision(&done.value).map(input::etag), O::location(&done.value));
    let tag = etag.as_ref().and_then(|tag| tag.to_str().ok());
    let status = match O::METHOD == Method::GET && tag.is_some_and(|t| input::is_cached(asked, t)) {
        true => StatusCode::NOT_MODIFIED,
        false => StatusCode::from_u16(O::STATUS).expect("operations have valid statuses"),
    };
    let position = done.position_header();
    let json = match status {
        StatusCode::NOT_MODIFIED | StatusCode::NO_CONTENT => None,
        _ => Some(O::encode_reply(done.value).map_err(unwritable)?),
    };
    Ok(assemble(status, position, etag, location, json))
}

fn unwritable(error: serde_json::Error) -> problem::Failure {
    problem::INTERNAL.because(format!("cannot write the reply: {error}")).outcome(Outcome::Unknown)
}

/// Holds the part of [`reply`] that need not be compiled for each operation.
fn assemble(
    status: StatusCode,
    position: Option<[(HeaderName, HeaderValue); 1]>,
    etag: Option<HeaderValue>,
    location: Option<String>,
    json: Option<Vec<u8>>,
) -> Response {
    let mut headers = HeaderMap::with_capacity(REPLY_HEADERS);
    if json.is_some() {
        let json = const { HeaderValue::from_static("application/json") };
        headers.insert(header::CONTENT_TYPE, json);
    }
    if let Some([(name, position)]) = position {
        headers.insert(name, position);
    }
    if let Some(etag) = etag {
        headers.insert(header::ETAG, etag);
    }
    if let Some(location) = location.and_then(|l| HeaderValue::try_from(l).ok()) {
        headers.insert(header::LOCATION, location);
    }
    let mut reply = Response::new(json.map_or_else(Body::empty, Body::from));
    *reply.status_mut() = status;
    *reply.headers_mut() = headers;
    reply
}
