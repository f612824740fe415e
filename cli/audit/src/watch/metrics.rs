//! Exposes the last audit as Prometheus metrics. No label names an account or a chat.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use quorate_client::exit::Failure;
use quorate_review::{AlarmKind, Audit, HomeAudit, LogView, Severity};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// How long an alarm counts: longer than the pause between two nightly audits.
const ALARM_MS: u64 = 26 * 60 * 60 * 1000;
const CONNECTIONS_MAX: usize = 16;
const SCRAPE_MAX: Duration = Duration::from_secs(10);

/// Renders the text format. `audit` is the last completed audit.
pub fn render(succeeded: bool, audit: Option<&Audit>) -> String {
    let mut out = String::new();
    let mut gauge = |name: &str, help: &str, values: Vec<(String, u64)>| {
        let name = format!("quorate_audit_{name}");
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} gauge");
        for (labels, value) in values {
            let _ = writeln!(out, "{name}{labels} {value}");
        }
    };
    let one = |value: u64| vec![(String::new(), value)];
    gauge("success", "Whether the last round ran and delivered its events.", one(succeeded.into()));
    let Some(audit) = audit else { return out };
    gauge("last_run_timestamp_seconds", "Time of the last audit.", one(audit.about.made_ms / 1000));
    let open = |name: &str, severity, unlisted: u64| {
        let open = audit.findings.iter().filter(|f| f.is_open() && f.severity == severity);
        (format!("{{severity=\"{name}\"}}"), open.count() as u64 + unlisted)
    };
    let open =
        vec![open("breach", Severity::Breach, audit.more), open("warning", Severity::Warning, 0)];
    gauge("open_findings", "Findings that nobody has acknowledged.", open);
    gauge("acknowledged_findings", "Acknowledged findings.", one(audit.acknowledged() as u64));
    gauge(
        "inconclusive_checks",
        "Checks that could not tell.",
        one(audit.inconclusive.len() as u64),
    );
    let journal = |(id, home): (_, &HomeAudit)| {
        (format!("{{home=\"{id}\"}}"), home.journal_ms.unwrap_or(0) / 1000)
    };
    let journals = audit.present_homes().map(journal).collect();
    gauge("journal_timestamp_seconds", "Time of each home's journal, or 0.", journals);
    let each = |value: fn(&LogView) -> u64| -> Vec<_> {
        audit.logs.iter().map(|(c, log)| (format!("{{custodian=\"{c}\"}}"), value(log))).collect()
    };
    gauge("log_entries", "Size of each log.", each(|log| log.size));
    gauge(
        "released_shares",
        "Shares released in each log.",
        each(|log| log.tally.released.values().sum()),
    );
    gauge("destroyed_shares", "Shares destroyed in each log.", each(|log| log.tally.destroyed));
    let (mut refused, mut alarms) = (Vec::new(), Vec::new());
    let recent_ms = audit.about.made_ms.saturating_sub(ALARM_MS);
    for (custodian, log) in &audit.logs {
        for (cause, count) in log.tally.alarms.refusals() {
            refused.push((format!("{{custodian=\"{custodian}\",cause=\"{cause}\"}}"), count));
        }
        for kind in AlarmKind::ALL {
            let raised = log.tally.alarms.raised().filter(|(alarm, severity)| {
                alarm.kind == kind && *severity != Severity::Note && alarm.last_ms >= recent_ms
            });
            let labels = format!("{{custodian=\"{custodian}\",kind=\"{}\"}}", kind.name());
            alarms.push((labels, raised.count() as u64));
        }
    }
    gauge("refused_requests", "Requests refused in each log, by cause.", refused);
    gauge("alarms", "Alarms with the severity warning in the last 26 hours.", alarms);
    if let Some(end_ms) = audit.keep_until_ms() {
        gauge("expiry_timestamp_seconds", "When `audit expire` is due.", one(end_ms / 1000));
    }
    out
}

/// Serves the newest text at `/metrics` until the process ends. Returns the bound address.
pub async fn serve(
    address: SocketAddr,
    text: watch::Receiver<String>,
) -> Result<SocketAddr, Failure> {
    let failed = |e: std::io::Error| {
        Failure::usage(
            format!("cannot listen on {address}: {e}"),
            "choose another --metrics-listen",
        )
    };
    let listener = tokio::net::TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    tokio::spawn(async move {
        while let Ok(place) = places.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            };
            let text = text.clone();
            let service =
                hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
                    let (status, body) = match request.uri().path() {
                        "/metrics" => (200, text.borrow().clone()),
                        _ => (404, String::new()),
                    };
                    let reply =
                        Response::builder().header(CONTENT_TYPE, "text/plain; version=0.0.4");
                    std::future::ready(reply.status(status).body(Full::new(Bytes::from(body))))
                });
            let scrape = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(async move {
                // The scraper reports its own failures.
                let _ = tokio::time::timeout(SCRAPE_MAX, scrape).await;
                drop(place);
            });
        }
    });
    Ok(bound)
}
