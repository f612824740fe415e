//! The health plane: liveness, readiness, metrics and state hashes over plain HTTP.
//!
//! It needs no certificate and reveals no secrets. Bind it to loopback or a management network.

use crate::middleware::{Limits, wrap};
use crate::problem::{self, HttpResult};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;
use std::sync::Arc;

const RETRY_MS: u64 = 5_000;
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The hash of a raft group's replicated state. Replicas with equal `applied` must agree on it.
#[derive(Debug, Serialize)]
pub struct GroupHash {
    pub group: u32,
    pub applied: u64,
    pub hash: String,
}

pub trait HealthApi: Send + Sync + 'static {
    /// Fails with a reason if the process should be restarted.
    fn live(&self) -> Result<(), String>;
    /// Lists the reasons why the node should not get traffic. Empty if it is ready.
    fn not_ready(&self) -> Vec<String>;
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

async fn readyz(State(node): Node) -> impl IntoResponse {
    let reasons = node.not_ready();
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(serde_json::json!({ "ready": reasons.is_empty(), "reasons": reasons })))
}

async fn metrics_page(State(node): Node) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], node.metrics())
}

async fn state_hash(State(node): Node) -> HttpResult<Json<Vec<GroupHash>>> {
    // Hashing goes on after a request is cancelled, so callers could occupy all blocking threads.
    static HASHING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let guard = HASHING.lock().await;
    let hash = move || {
        let _guard = guard;
        node.state_hash()
    };
    let hashes = quorate_net::platform::spawn_blocking(hash).await;
    let hashes = hashes.unwrap_or_else(|e| Err(e.to_string()));
    hashes.map(Json).map_err(|why| problem::NO_STATE_HASH.because(why).retry(RETRY_MS))
}
