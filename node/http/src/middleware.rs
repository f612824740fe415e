//! Middleware of all planes: request id, places in pools, deadline, panics, errors, metrics.

use crate::connection::Connection;
pub use crate::places::Limits;
use crate::places::{Places, Pool, Pools, SMALL_BYTES_MAX};
use crate::problem::{self, Failure, HttpResult, RETRY_MS};
use axum::Router;
use axum::body::HttpBody;
use axum::extract::{MatchedPath, Request};
use axum::http::{Extensions, HeaderName, HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};
use axum::routing::Route;
use axum::routing::future::RouteFuture;
use futures::future::BoxFuture;
use metrics::{Counter, Histogram};
use parking_lot::Mutex;
use quorate_core::types::{Outcome, RequestId};
use quorate_net::limits::{ExtraPlace, Origin};
use quorate_platform::panics;
use quorate_protocol::api::REQUEST_HEADER;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tower::Service;
use tower::layer::layer_fn;

struct PlaneState {
    name: &'static str,
    limits: Limits,
    forbids_caching: bool,
    pools: Arc<Pools>,
    /// By status and method. Building the labels for each request would cost more than counting.
    metrics: Mutex<BTreeMap<(u16, &'static str), MetricsByRoute>>,
}

type MetricsByRoute = BTreeMap<String, (Counter, Histogram)>;

impl PlaneState {
    fn count(&self, route: &str, method: &'static str, status: u16, took: Duration) {
        let mut all = self.metrics.lock();
        let routes = all.entry((status, method)).or_default();
        if !routes.contains_key(route) {
            let labels = [
                ("plane", self.name.to_owned()),
                ("route", route.to_owned()),
                ("method", method.to_owned()),
                ("status", status.to_string()),
            ];
            let requests = metrics::counter!("quorate_http_requests_total", &labels);
            let seconds = metrics::histogram!("quorate_http_request_seconds", &labels);
            routes.insert(route.to_owned(), (requests, seconds));
        }
        let (requests, seconds) = &routes[route];
        requests.increment(1);
        seconds.record(took);
    }
}

/// Adds the middleware to `router`, and replies for unknown routes and methods.
pub fn wrap(name: &'static str, limits: Limits, router: Router) -> Router {
    add_layer(name, limits, false, router)
}

/// Like [`wrap`], but keeps replies out of browsers' caches and proxies' buffers.
///
/// Content would outlive its deletion there, and a buffer holds the events of a stream back.
pub(crate) fn wrap_uncached(name: &'static str, limits: Limits, router: Router) -> Router {
    add_layer(name, limits, true, router)
}

/// There is only one layer, because each one clones all inner ones for every request.
fn add_layer(name: &'static str, limits: Limits, forbids_caching: bool, router: Router) -> Router {
    let (pools, metrics) = (Pools::new(name, &limits), Mutex::default());
    let state = Arc::new(PlaneState { name, limits, forbids_caching, pools, metrics });
    router
        .fallback(unknown_route)
        .method_not_allowed_fallback(wrong_method)
        .layer(layer_fn(move |route: Route| Middleware { plane: state.clone(), route }))
}

/// Returns the id of a request inside a [`wrap`]ped router.
pub(crate) fn request_id(extensions: &Extensions) -> RequestId {
    *extensions.get().expect("the middleware sets the request id")
}

/// The sender of a request inside a [`wrap`]ped router, for planes in other crates.
pub struct Requester(Arc<Places>);

impl Requester {
    pub fn of(extensions: &Extensions) -> Self {
        Self(Places::of(extensions).clone())
    }

    /// Returns its network, or the one that a configured proxy names.
    pub fn origin(&self) -> Origin {
        self.0.origin()
    }

    /// Counts the request for the account `id`, so that anonymous callers cannot displace it.
    pub async fn verified(&self, id: [u8; 32]) -> HttpResult<()> {
        self.0.verified(id).await
    }

    /// Moves a request that waits for an event out of the others' way, while the result is kept.
    pub async fn wait(&self) -> HttpResult<Option<ExtraPlace>> {
        self.0.move_to(Pool::SyncStreams).await?;
        Ok(self.0.enlarge_listener())
    }
}

async fn unknown_route(request: Request) -> Failure {
    let (method, path) = (request.method(), request.uri().path());
    problem::ROUTE_UNKNOWN.because(format!("{method} {path:.200} is not a route of this listener"))
}

async fn wrong_method(request: Request) -> Failure {
    problem::METHOD_NOT_ALLOWED.because(format!("{} {}", request.method(), request.uri().path()))
}

/// The middleware around one route.
///
/// `axum::middleware::from_fn` would clone and box the route again for each request.
#[derive(Clone)]
struct Middleware {
    plane: Arc<PlaneState>,
    route: Route,
}

impl Service<Request> for Middleware {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request) -> Self::Future {
        let (plane, started) = (self.plane.clone(), Instant::now());
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        let exchange = connection.clone().map(Connection::begin);
        let places = Places::new(plane.pools.clone(), connection, request.headers());
        let method = method_label(request.method());
        // An interrupted read has no effect, but an interrupted write may have been proposed.
        let outcome = if request.method().is_safe() { Outcome::NotDone } else { Outcome::Unknown };
        let route = request.extensions().get::<MatchedPath>().cloned();
        let given = request.headers().get(const { HeaderName::from_static(REQUEST_HEADER) });
        let given: Option<Option<RequestId>> = given.map(|id| id.to_str().ok()?.parse().ok());
        let id = given.flatten().unwrap_or_else(|| RequestId(rand::random()));
        request.extensions_mut().insert(id);
        request.extensions_mut().insert(places.clone());
        // The handler does not start before this future is polled.
        let handler = self.route.call(request);
        Box::pin(async move {
            let reply = if given == Some(None) {
                let detail = format!("the header {REQUEST_HEADER} must be 32 hex characters");
                Err(problem::REQUEST_ID_INVALID.because(detail))
            } else {
                run_within_limits(&plane, id, &places, outcome, handler).await
            };
            let mut reply = finish(reply.into_response(), id);
            if plane.forbids_caching {
                let no_store = const { HeaderValue::from_static("no-store") };
                reply.headers_mut().insert(header::CACHE_CONTROL, no_store);
                let buffering = const { HeaderName::from_static("x-accel-buffering") };
                reply.headers_mut().insert(buffering, const { HeaderValue::from_static("no") });
            }
            let route = route.as_ref().map_or("unmatched", MatchedPath::as_str);
            plane.count(route, method, reply.status().as_u16(), started.elapsed());
            Ok(match exchange {
                Some(exchange) => reply.map(|body| exchange.reply(body, places.take())),
                None => reply,
            })
        })
    }
}

/// Callers can send any method, but the set of metric labels must be bounded.
fn method_label(method: &Method) -> &'static str {
    let known = ["GET", "HEAD", "POST", "PUT", "DELETE"];
    known.into_iter().find(|name| *name == method.as_str()).unwrap_or("other")
}

async fn run_within_limits(
    plane: &PlaneState,
    id: RequestId,
    places: &Arc<Places>,
    outcome: Outcome,
    handler: RouteFuture<Infallible>,
) -> HttpResult<Response> {
    let request_ms_max = plane.limits.request_ms_max;
    places.acquire(Pool::Anonymous).await?;
    let work = async {
        let Ok(reply) = handler.await;
        if reply.body().size_hint().lower() > SMALL_BYTES_MAX {
            places.acquire_for_large_reply().await.map_err(|full| full.outcome(outcome))?;
        }
        Ok(reply)
    };
    // Pinned here, or each wrapper below would hold a copy of it.
    let work = pin!(work);
    let work = pin!(places.revoked.run_until_cancelled(work));
    let work = panics::catch_async(work);
    match tokio::time::timeout(Duration::from_millis(request_ms_max), work).await {
        Ok(Ok(Some(reply))) => reply,
        Ok(Ok(None)) => {
            // A reply that holds a revoked place would close the connection.
            drop(places.take());
            let detail = "this address or account has too many requests running while others wait";
            Err(problem::OVERLOADED.because(detail).outcome(outcome).retry(RETRY_MS))
        }
        Ok(Err(_panic)) => {
            // The panic hook has printed the location. This line ties it to the request.
            tracing::error!(request = %id, plane = plane.name, "a request handler panicked");
            let detail = "the request hit a bug; search the node's log for the request id";
            Err(problem::INTERNAL.because(detail).outcome(outcome))
        }
        Err(_elapsed) => {
            let detail = format!("no answer within {request_ms_max} ms");
            Err(problem::TIMEOUT.because(detail).outcome(outcome).retry(RETRY_MS))
        }
    }
}

fn finish(mut reply: Response, id: RequestId) -> Response {
    if let Some(failure) = reply.extensions_mut().remove::<Failure>() {
        let allowed = reply.headers_mut().remove(header::ALLOW);
        reply = failure.into_reply(&id.to_string());
        reply.headers_mut().extend(allowed.map(|methods| (header::ALLOW, methods)));
    }
    let value = HeaderValue::try_from(id.to_string()).expect("hex is a valid header value");
    reply.headers_mut().insert(const { HeaderName::from_static(REQUEST_HEADER) }, value);
    reply
}
