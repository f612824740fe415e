//! The health plane: liveness, readiness, metrics and state hashes over plain HTTP.
//!
//! It needs no certificate and reveals no secrets. Bind it to loopback or a management network.

use crate::middleware::{Limits, wrap};
use crate::problem::{self, HttpResult};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Mutex;

const RETRY_MS: u64 = 5_000;
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The hash of a raft group's replicated state. Replicas with equal `applied` must agree on it.
#[derive(Debug, Serialize)]
pub struct GroupHash {
    pub group: u32,
    pub applied: u64,
    pub hash: String,
}

/// How much a readiness check covers. Each scope includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The node takes part in its cluster.
    Node,
    /// Its cluster is the one that users should reach.
    Cluster,
    /// Messages can be read and written, or shares released and stored.
    #[default]
    Service,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadyQuery {
    #[serde(default)]
    scope: Scope,
}

pub trait HealthApi: Send + Sync + 'static {
    /// Fails with a reason if the process should be restarted.
    fn live(&self) -> Result<(), String>;
    /// Lists the reasons why the node is not ready in `scope`.
    fn not_ready(&self, scope: Scope) -> Vec<String>;
    /// Renders the metrics in the Prometheus text format.
    fn metrics(&self) -> String;
    /// Hashes the state of every group. May block for a long time.
    fn state_hash(&self) -> Result<Vec<GroupHash>, String>;
}

pub fn router(node: Arc<dyn HealthApi>) -> Router {
    let routes = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics_page))
        .route("/state-hash", get(state_hash))
        .with_state(node);
    wrap("health", Limits::default(), routes)
}

type Node = State<Arc<dyn HealthApi>>;

async fn livez(State(node): Node) -> HttpResult<&'static str> {
    node.live().map(|()| "ok\n").map_err(|why| problem::NOT_LIVE.because(why).retry(RETRY_MS))
}

async fn readyz(State(node): Node, parts: Parts) -> HttpResult<impl IntoResponse> {
    static TURN: Mutex<()> = Mutex::const_new(());
    let ReadyQuery { scope } = crate::input::query(&parts)?;
    let reasons = in_turn(&TURN, move || node.not_ready(scope)).await.unwrap_or_else(|e| vec![e]);
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok((status, Json(serde_json::json!({ "ready": reasons.is_empty(), "reasons": reasons }))))
}

async fn metrics_page(State(node): Node) -> HttpResult<impl IntoResponse> {
    static TURN: Mutex<()> = Mutex::const_new(());
    let page = in_turn(&TURN, move || node.metrics()).await;
    let page = page.map_err(|why| problem::NOT_LIVE.because(why).retry(RETRY_MS))?;
    Ok(([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], page))
}

/// Reads the store on a blocking thread, for one caller at a time.
///
/// The work goes on after a request is cancelled, so callers could otherwise occupy all threads.
async fn in_turn<T: Send + 'static>(
    turn: &'static Mutex<()>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let guard = turn.lock().await;
    let work = move || {
        let _guard = guard;
        work()
    };
    quorate_platform::panics::catch_blocking(work).await.map_err(|e| e.to_string())
}

async fn state_hash(State(node): Node) -> HttpResult<Json<Vec<GroupHash>>> {
    static TURN: Mutex<()> = Mutex::const_new(());
    let hashes = in_turn(&TURN, move || node.state_hash()).await.unwrap_or_else(Err);
    hashes.map(Json).map_err(|why| problem::NO_STATE_HASH.because(why).retry(RETRY_MS))
}
