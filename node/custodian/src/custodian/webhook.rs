//! Notifies officers over HTTPS that a disclosure order waits for their decision.
//!
//! ```text
//! {"event":"order_waits","deployment":"…","custodian":"ch","order":"…","expires_ms":1800000000000}
//! ```
//!
//! The notification reveals nothing about the order; officers read it with `quorate order show`.
//! Delivery is best effort. A new leader may repeat it, so receivers deduplicate by order id.

use crate::custodian::Custodian;
use crate::options::TaskResult;
use axum::body::{Body, Bytes};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use quorate_authz::orders::{OrderState, OrderStatus};
use quorate_core::types::OrderId;
use quorate_core::types::kv::KvError;
use quorate_deployment::config;
use quorate_deployment::pki::credentials::Credentials;
use quorate_deployment::pki::files::{self, FileError};
use quorate_deployment::pki::tls;
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::TcpStream;
use rustls_pki_types::ServerName;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio_rustls::TlsConnector;

/// The delay from a new log entry to the next look at the orders.
const DELAY_MS: u64 = 1_000;
/// The timeout for one delivery, including the connection setup.
const POST_MAX: Duration = Duration::from_secs(10);
/// The first retry delay. It doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(300);
const TRIES_MAX: u32 = 12;
const NOTES: &str = "quorate_custodian_order_notes_total";

#[derive(Debug, thiserror::Error)]
pub enum WebhookProblem {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("webhook.ca: {0}; name a PEM file with the CA of the webhook's server")]
    Ca(String),
    /// The message omits the URL, which may contain a token.
    #[error("webhook.url_file must contain https://HOST[:PORT]/PATH")]
    Url,
}

#[derive(Debug, Serialize)]
struct Note<'a> {
    event: &'static str,
    deployment: String,
    custodian: &'a str,
    order: String,
    expires_ms: u64,
}

pub struct Webhook {
    /// `HOST:PORT`, also if the URL has no port.
    address: String,
    authority: String,
    path: String,
    name: ServerName<'static>,
    tls: TlsConnector,
}

impl Webhook {
    pub fn of(
        configured: &config::Webhook,
        credentials: &Credentials,
    ) -> Result<Self, WebhookProblem> {
        let wrong = || WebhookProblem::Url;
        let url = credentials.read(&configured.url_file)?;
        let uri = Uri::try_from(url.trim_ascii()).map_err(|_| wrong())?;
        let authority = uri.authority().ok_or_else(wrong)?;
        if uri.scheme_str() != Some("https") || authority.as_str().contains('@') {
            return Err(wrong());
        }
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(|_| wrong())?;
        let ca = files::read(&configured.ca)?;
        let ca = String::from_utf8(ca).map_err(|_| WebhookProblem::Ca("it is not text".into()))?;
        let tls = tls::client_plane_client(&ca).map_err(|e| WebhookProblem::Ca(e.to_string()))?;
        let path = uri.path_and_query().map_or("/", |p| p.as_str());
        Ok(Self {
            address: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(443)),
            authority: authority.to_string(),
            path: path.to_owned(),
            name,
            tls: TlsConnector::from(tls),
        })
    }

    async fn post(&self, body: Bytes) -> TaskResult {
        let tcp = TcpStream::connect(&self.address).await?;
        let stream = TokioIo::new(self.tls.connect(self.name.clone(), tcp).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let request = Request::post(&self.path)
            .header(HOST, &self.authority)
            .header(CONTENT_TYPE, "application/json")
            .body(Body::from(body))?;
        // Only the status matters. Dropping the sender then closes the connection.
        let exchange = async move { sender.send_request(request).await.map(|r| r.status()) };
        let status = tokio::join!(exchange, connection).0?;
        if status.is_success() { Ok(()) } else { Err(format!("it answered {status}").into()) }
    }
}

/// The state of one order's notification.
struct Delivery {
    tries: u32,
    /// `None` after success or after the last attempt.
    next_try: Option<Instant>,
    /// Why the last attempt failed.
    error: Option<String>,
}

struct Notifier {
    custodian: Custodian,
    webhook: Webhook,
    deliveries: BTreeMap<OrderId, Delivery>,
}

pub(crate) fn start(custodian: &Custodian, workers: &Workers, webhook: Webhook) {
    let signals = custodian.replica.consensus.signals();
    let worker = workers.add("notify-officers").woken_by([signals.leadership.wakeup(DELAY_MS)]);
    let notifier = Notifier { custodian: custodian.clone(), webhook, deliveries: BTreeMap::new() };
    worker.woken_by(signals.tables(&[quorate_log::TIP.id], DELAY_MS)).spawn(notifier);
}

impl Worker for Notifier {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let Self { custodian, webhook, deliveries } = self;
        let orders =
            if custodian.readiness.serves() { custodian.open_orders().await? } else { Vec::new() };
        deliveries.retain(|id, _| orders.iter().any(|o| o.id() == *id));
        for order in &orders {
            let new = Delivery { tries: 0, next_try: Some(Instant::now()), error: None };
            let delivery = deliveries.entry(order.id()).or_insert(new);
            if delivery.next_try.is_some_and(|at| at <= Instant::now()) {
                *delivery = deliver(custodian, webhook, order, delivery.tries + 1).await;
            }
            if let Some(why) = &delivery.error {
                step.failed(format!("cannot notify the officers of order {}: {why}", order.id()));
            }
        }
        let next = deliveries.values().filter_map(|delivery| delivery.next_try).min();
        Ok(next.map_or(Next::Idle, |at| Next::Within(at.saturating_duration_since(Instant::now()))))
    }
}

async fn deliver(
    custodian: &Custodian,
    webhook: &Webhook,
    order: &OrderState,
    tries: u32,
) -> Delivery {
    let note = Note {
        event: "order_waits",
        deployment: custodian.place().deployment.to_string(),
        custodian: custodian.place().custodian.as_str(),
        order: order.id().to_string(),
        expires_ms: order.expires_ms,
    };
    let body = serde_json::to_vec(&note).expect("strings and a number");
    let sent = tokio::time::timeout(POST_MAX, webhook.post(body.into())).await;
    let error = sent.unwrap_or_else(|_| Err("timed out".into())).err().map(|e| e.to_string());
    let (outcome, next_try) = match &error {
        None => ("sent", None),
        Some(why) if tries >= TRIES_MAX => {
            tracing::error!(order = %order.id(), tries, "gave up notifying the officers: {why}");
            ("given_up", None)
        }
        Some(_) => {
            let wait = RETRY_MIN.saturating_mul(1 << (tries - 1).min(16)).min(RETRY_MAX);
            ("failed", Some(Instant::now() + wait))
        }
    };
    metrics::counter!(NOTES, "outcome" => outcome).increment(1);
    Delivery { tries, next_try, error }
}

impl Custodian {
    /// Returns the orders that still need approvals.
    async fn open_orders(&self) -> Result<Vec<OrderState>, KvError> {
        let (mut open, mut after) = (Vec::new(), None);
        loop {
            let seen = self.orders(after)?;
            let (Some(roster), (orders, next)) = seen.value else { return Ok(open) };
            let waits = |o: &OrderState| {
                let status = o.status(&roster, Self::cool_off_ms(), seen.now_ms);
                matches!(status, OrderStatus::Open { .. })
            };
            open.extend(orders.into_iter().filter(waits));
            if next.is_none() {
                return Ok(open);
            }
            after = next;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_https_and_names_its_host() {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path().join("ca.pem");
        let key = rcgen::generate_simple_self_signed(["hooks.example".to_owned()]).unwrap();
        std::fs::write(&ca, key.cert.pem()).unwrap();
        let of = |url: &str| {
            let (url_file, credentials) = (dir.path().join("url"), Credentials::default());
            credentials.write(&url_file, url.as_bytes()).unwrap();
            Webhook::of(&config::Webhook { url_file, ca: ca.clone() }, &credentials)
        };
        let good = of("https://hooks.example:8443/a?b=c").unwrap();
        assert_eq!((good.address.as_str(), good.path.as_str()), ("hooks.example:8443", "/a?b=c"));
        assert_eq!(of("https://[::1]").unwrap().address, "[::1]:443");
        assert_eq!(of("https://hooks.example").unwrap().address, "hooks.example:443");
        for bad in [
            "http://hooks.example/",
            "hooks.example",
            "https://",
            "https://name:word@hooks.example/",
            "/orders",
            "",
        ] {
            assert!(matches!(of(bad), Err(WebhookProblem::Url)), "{bad}");
        }
        std::fs::write(&ca, "no certificate").unwrap();
        let none = of("https://hooks.example/");
        assert!(matches!(none, Err(WebhookProblem::Ca(_))));
        std::fs::remove_file(&ca).unwrap();
        assert!(matches!(of("https://hooks.example/"), Err(WebhookProblem::File(_))));
    }
}
