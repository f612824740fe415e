//! Starts and stops the service's listeners.

use crate::authority::Authority;
use crate::provider::Provider;
use crate::service::{Rate, Service};
use crate::settings::Settings;
use crate::staff::{self, DataDir};
use crate::store::Store;
use crate::{browser, calls, maintenance, pages};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::AccountId;
use quorate_core::types::kv::MemKv;
use quorate_deployment::pki::{CertSource, tls};
use quorate_http::middleware::{Limits, Requester, wrap};
use quorate_http::serve::{self, Listener, ServeLimits};
use quorate_net::limits::{ConnectionLimits, SYNC_STREAMS_MAX, raise_open_files};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_signin::api::{CALLS_PATH, SERVICE_PATH};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinSet;

const METRICS: [(&str, &str); 6] = [
    ("quorate_sign_in_calls_total", "Calls of devices, by call and result."),
    (
        "quorate_sign_in_logins_total",
        "Logins that came back from a provider, by provider and result.",
    ),
    ("quorate_sign_in_signatures_total", "Statements that the service has signed, by change."),
    ("quorate_sign_in_provider_up", "1 if the provider answered the last request for its keys."),
    ("quorate_sign_in_ready", "1 if enough custodians answer and the statement key is valid."),
    (
        "quorate_sign_in_expiry_timestamp_seconds",
        "When the statement key or the certificate expires.",
    ),
];

fn failed(what: impl std::fmt::Display, next: &str) -> Failure {
    Failure::new(Exit::Failed, "sign_in", what, next)
}

fn providers(settings: &Settings) -> Result<Vec<Provider>, Failure> {
    settings.provider.iter().map(|provider| Provider::new(provider, &settings.url)).collect()
}

fn certificate(settings: &Settings) -> Result<Option<Arc<CertSource>>, Failure> {
    let loaded = settings.tls.as_ref().map(|t| CertSource::load_public("sign-in", &t.cert, &t.key));
    loaded.transpose().map_err(|e| Failure::usage(e, "correct the files of [tls]"))
}

/// Checks the certificate, every provider and the custodians. Returns the redirect URIs.
#[boxed]
pub async fn check(settings: &Settings, authority: Authority) -> Result<Vec<String>, Failure> {
    if certificate(settings)?.is_some_and(|source| source.ends() < std::time::SystemTime::now()) {
        return Err(failed("the certificate of [tls] has expired", "renew it"));
    }
    if authority.key_expires_ms() <= quorate_client::now_ms() {
        return Err(failed("the statement key has expired", "run `quorate identity rotate`"));
    }
    let unavailable = |what, next| Failure::new(Exit::Unavailable, "sign_in", what, next);
    let mut uris = Vec::new();
    for provider in providers(settings)? {
        if let Err(error) = provider.discover(None).await {
            let what = format!("provider {}: {}", provider.settings.name, error.detail);
            return Err(unavailable(what, "check its issuer and CA, and this machine's network"));
        }
        uris.push(provider.redirect.to_string());
    }
    let standing = Arc::new(authority).standing(AccountId::default()).await;
    standing.map_err(|e| {
        unavailable(e.detail, "check the custodians with `quorate identity publish`")
    })?;
    Ok(uris)
}

/// A running service.
pub struct Server {
    service: Arc<Service>,
    listeners: Vec<Listener>,
    tasks: JoinSet<()>,
}

impl Server {
    /// Opens the store in `authority_dir`, or creates it, and listens.
    #[boxed]
    pub async fn start(
        settings: Settings,
        authority_dir: &Path,
        authority: Authority,
    ) -> Result<Self, Failure> {
        let (providers, certificate) = (providers(&settings)?, certificate(&settings)?);
        let (limits, files) = (&settings.limits, raise_open_files());
        let connections = ConnectionLimits::for_open_files(
            files,
            limits.connections_max,
            limits.sync_streams_max,
        )
        .map_err(|e| failed(e, "start the service again afterwards"))?;
        let next = "stop another service of this authority, and check the directory and its disk";
        let data = DataDir::of(authority_dir);
        data.create().map_err(|e| Failure::file("create a directory in", authority_dir, &e))?;
        if !data.store().exists() {
            Store::create(&data.store(), &MemKv::default()).map_err(|e| failed(e, next))?;
        }
        let store = Store::open(&data.store()).map_err(|e| failed(e, next))?;
        let socket =
            data.listen().map_err(|e| failed(format!("cannot listen for staff: {e}"), next))?;
        let service = Arc::new(Service::new(settings, providers, authority, store));
        let Settings { listen, metrics, proxies, .. } = service.settings.clone();
        let taken = |at: SocketAddr| {
            move |e| {
                failed(format!("cannot listen on {at}: {e}"), "free the address, or choose another")
            }
        };
        let mut listeners = Vec::new();
        if let Some(at) = metrics {
            let spawned =
                serve::spawn("health", at, None, health(&service), ServeLimits::default());
            listeners.push(spawned.await.map_err(taken(at))?);
        }
        let tls = certificate.as_ref().map(tls::client_plane_server);
        let tls = tls.map(|config| tokio::sync::watch::channel(config).1);
        let limits = ServeLimits {
            proxies,
            connections_max: connections.public,
            setting: Some("limits.connections_max"),
            streams_max: connections.streams,
            ..ServeLimits::default()
        };
        let spawned = serve::spawn("sign-in", listen, tls, router(&service), limits);
        listeners.push(spawned.await.map_err(taken(listen))?);
        let mut tasks = JoinSet::new();
        tasks.spawn(staff::serve(socket, service.store.clone()));
        tasks.spawn(maintenance::run(service.clone(), certificate));
        Ok(Self { service, listeners, tasks })
    }

    /// Uses another key, certificate or list of custodians from now on.
    pub fn replace_authority(&self, authority: Authority) {
        self.service.replace_authority(authority);
    }

    /// Returns when the service cannot go on.
    pub async fn failure(&self) -> Failure {
        self.service.store.broken.cancelled().await;
        failed("the sign-in service cannot write its store", "check the disk, and start it again")
    }

    /// Stops accepting, and waits up to ten seconds for running requests.
    #[boxed]
    pub async fn stop(mut self) {
        self.service.stop.cancel();
        join_few(self.listeners.into_iter().map(Listener::stop)).await;
        self.tasks.shutdown().await;
    }
}

type Shared = State<Arc<Service>>;

fn router(service: &Arc<Service>) -> Router {
    let api = Router::new()
        .route(SERVICE_PATH, get(async |State(service): Shared| Json(service.info())))
        .route(CALLS_PATH, post(calls::post));
    let limited = |routes: Router<_>| {
        let routes = routes.layer(from_fn_with_state(service.clone(), limit_address));
        routes.with_state(service.clone())
    };
    // Another origin must not read the pages: the one that confirms a code has a ticket.
    let api = limited(api).layer(quorate_http::cors::layer(&service.settings.origins()));
    let routes = api.merge(limited(browser::routes(service)));
    let limits = Limits {
        requests_max: service.settings.limits.client_in_flight_max,
        sync_streams_max: service.settings.limits.sync_streams_max.unwrap_or(SYNC_STREAMS_MAX),
        is_configured: true,
        ..Limits::default()
    };
    wrap("sign-in", limits, routes).layer(map_response(pages::protect))
}

async fn limit_address(State(service): Shared, request: Request, next: Next) -> Response {
    let address = calls::address_of(&Requester::of(request.extensions()));
    match service.count(Rate::Address, &address) {
        Ok(()) => next.run(request).await,
        Err(refusal) if request.uri().path().starts_with("/v1/") => {
            calls::problem(refusal, request.extensions())
        }
        Err(_) => pages::failed(
            StatusCode::TOO_MANY_REQUESTS,
            "Too many requests came from your network.",
        ),
    }
}

fn health(service: &Arc<Service>) -> Router {
    let recorder = quorate_net::metrics::handle();
    for (name, text) in METRICS {
        // The exporter keeps one description for each name, whatever the type.
        metrics::describe_gauge!(name, text);
    }
    let page =
        async move || ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], recorder.render());
    let routes = Router::new()
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(page));
    wrap("health", Limits::default(), routes.with_state(service.clone()))
}

async fn ready(State(service): Shared) -> Response {
    let reasons = Vec::from_iter(service.not_ready.lock().clone());
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(serde_json::json!({"ready": reasons.is_empty(), "reasons": reasons})))
        .into_response()
}
