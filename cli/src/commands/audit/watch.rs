//! `quorate audit watch|expire`: keeps an audit directory current, and erases its old metadata.

use super::fetch::{lock, read_findings};
use super::run::{self, Fetch};
use super::{conclusion, examine};
use crate::commands::Context;
use quorate_audit::files::damaged;
use quorate_audit::watch::{metrics, sinks::Sinks};
use quorate_audit::{Dir, retention};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_deployment::pki::files::{self, Access};
use quorate_review::{Audit, Delivered, EXPIRY_MS, Event, EventName, Period, Severity, read_json};
use quorate_terminal::output::{moment, remark};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The file in the audit directory that lists the delivered events.
const DELIVERED: &str = "delivered.json";

#[derive(Debug, clap::Args)]
pub struct Watch {
    #[command(flatten)]
    fetch: Fetch,
    /// Directory that `audit run` keeps
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Pause between two audits
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// Audit once and end with the exit code of `audit run`; for timers
    #[arg(long, conflicts_with_all = ["every", "metrics_listen"])]
    once: bool,
    /// End with exit code 1 at the first new finding
    #[arg(long)]
    exit_on_finding: bool,
    /// Run `audit expire` after each audit
    #[arg(long)]
    expire: bool,
    #[command(flatten)]
    sinks: Sinks,
    /// Write Prometheus metrics to this file after each audit
    #[arg(long, value_name = "FILE")]
    metrics_file: Option<PathBuf>,
    /// Serve Prometheus metrics at /metrics, as plain HTTP
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
}

#[derive(Debug, clap::Args)]
pub struct Expire {
    /// Directory that `audit run` keeps
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Erase requests before this date. Audits are inconclusive until it is 12 months ago [default: 12 months ago]
    #[arg(long, value_parser = moment, value_name = "DATE")]
    before: Option<u64>,
}

pub(super) fn expire(args: &Expire, context: &Context) -> CommandResult {
    let dir = super::kept(&args.keep)?;
    let _lock = lock(&dir)?;
    let (_, audit) = examine(&args.keep, None, Period::ALL, context)?;
    let before_ms = args.before.unwrap_or(now_ms().saturating_sub(EXPIRY_MS));
    let expired = retention::expire(&dir, &audit, before_ms)?;
    context.done(&expired, || expired.to_string())
}

/// Audits, stores the result in `last`, and delivers events. Returns whether a finding is new.
async fn round(args: &Watch, last: &mut Option<Audit>, context: &Context) -> Result<bool, Failure> {
    let dir = Dir::open(&args.keep)?;
    let _lock = lock(&dir)?;
    let (case, audit) = run::audit(&args.fetch, &args.keep, context).await?;
    let audit = last.insert(audit);
    let mut delivered: Delivered = read_json(&dir, DELIVERED).map_err(damaged)?.unwrap_or_default();
    let events = delivered.advance(&case, audit, &read_findings(&dir)?);
    args.sinks.send(&events).await?;
    // Saved after the delivery, so that a crash repeats events instead of losing them.
    dir.write_json(DELIVERED, &delivered)?;
    if args.expire {
        // Nobody supervises this, so one wrong clock must not erase anything early.
        let now_ms = audit.present_logs().map(|(_, log)| log.last_ms).fold(now_ms(), u64::min);
        let expired = retention::expire(&dir, audit, now_ms.saturating_sub(EXPIRY_MS))?;
        if expired.requests + expired.superseded > 0 {
            let what = expired.to_string();
            remark(&what);
            let made_ms = audit.about.made_ms;
            let event = Event::of_watch(EventName::Expired, Severity::Note, made_ms, &what);
            args.sinks.send(&[event]).await?;
        }
    }
    Ok(events.iter().any(Event::is_alert))
}

pub(super) async fn watch(args: &Watch, context: &Context) -> CommandResult {
    let (served, receiver) = tokio::sync::watch::channel(String::new());
    if let Some(address) = args.metrics_listen {
        remark(format!("Serving metrics at {}", metrics::serve(address, receiver).await?));
    }
    let mut last = None;
    loop {
        let outcome = round(args, &mut last, context).await;
        let text = metrics::render(outcome.is_ok(), last.as_ref());
        if let Some(path) = &args.metrics_file {
            // Collectors such as node_exporter run as another user.
            files::replace(path, text.as_bytes(), Access::Public)?;
        }
        served.send_replace(text);
        match outcome {
            Ok(true) if args.exit_on_finding => return Ok(Exit::Failed),
            Ok(_) => {}
            Err(e) => {
                let event =
                    Event::of_watch(EventName::Failure, Severity::Warning, now_ms(), &e.what);
                let sent = args.sinks.send(&[Event { next: Some(e.next.clone()), ..event }]).await;
                // A first audit fails because of its arguments, and a closed pipe never opens again.
                if args.once || last.is_none() || (sent.is_err() && args.sinks.is_stdout()) {
                    return Err(e);
                }
                remark(e);
            }
        }
        if let Some(audit) = last.as_ref().filter(|_| args.once) {
            return Ok(conclusion(audit));
        }
        tokio::time::sleep(Duration::from_secs(args.every)).await;
    }
}
