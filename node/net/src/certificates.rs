//! The workers that keep a node's certificates and trusted descriptors up to date.

use crate::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_deployment::config::Config;
use quorate_deployment::pki::renewal::renew_due;
use quorate_deployment::pki::rotate::RotateError;
use quorate_deployment::pki::{CertSource, TrustStore};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// How often certificates and trusted descriptors are checked for changes.
const POLL: Duration = Duration::from_millis(1_500);
/// How often the warning about an expiring certificate is repeated.
const WARN_EVERY: Duration = Duration::from_secs(6 * 3_600);
/// How often the node checks whether to renew. A certificate that it made while its clock was ahead
/// is not valid yet, so nobody can reach the node until the next check replaces it.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Renews in the background. The node's certificate sources then reload the files.
pub fn spawn_renewer(config: &Config, trust: &Arc<TrustStore>, workers: &Workers) {
    let renewer = Renewer { config: config.clone(), trust: trust.clone() };
    workers.add("renew-certificates").spawn(renewer);
}

struct Renewer {
    config: Config,
    trust: Arc<TrustStore>,
}

impl Worker for Renewer {
    async fn work(&mut self, step: &Step) -> WorkResult {
        // A few small writes in 45 days are not worth a blocking thread.
        if let Err(e) = renew_due(&self.config, &self.trust.newest_own(), SystemTime::now()) {
            step.failed(format!("cannot renew this node's certificates: {e}"));
        }
        Ok(Next::After(CHECK_EVERY))
    }
}

/// Reloads in the background, and warns from `warn_days` before expiry.
pub fn spawn_reloader(source: &Arc<CertSource>, workers: &Workers, warn_days: u64) {
    publish_expiry(source);
    let reloader = Reloader { source: source.clone(), warn_days, warned: None, error: None };
    workers.scope(&source.label().replace(' ', "-")).add("reload-certificate").spawn(reloader);
}

/// Updates the metric of the remaining validity and returns its value.
fn publish_expiry(source: &CertSource) -> Duration {
    let left = source.ends().duration_since(SystemTime::now()).unwrap_or_default();
    metrics::gauge!("quorate_certificate_expires_seconds", "certificate" => source.label())
        .set(left.as_secs_f64());
    left
}

struct Reloader {
    source: Arc<CertSource>,
    warn_days: u64,
    warned: Option<tokio::time::Instant>,
    /// Why the files are not in use.
    error: Option<RotateError>,
}

impl Worker for Reloader {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let (source, certificate) = (&self.source, self.source.label());
        // A few stat calls and small reads are not worth a blocking thread.
        match source.reload() {
            Ok(true) => {
                tracing::info!(certificate, "certificate rotated");
                self.error = None;
            }
            Ok(false) => {}
            Err(e) => self.error = Some(e),
        }
        if let Some(e) = &self.error {
            step.failed(format!("keeping the old certificate: {e}"));
            // `chmod` and `chown` repair a pair without changing its stamp.
            source.mark_changed();
        }
        let days_left = publish_expiry(source).as_secs() / 86_400;
        if days_left < self.warn_days && self.warned.is_none_or(|at| at.elapsed() > WARN_EVERY) {
            tracing::warn!(certificate, days_left, "certificate expires soon; issue a new one");
            self.warned = Some(tokio::time::Instant::now());
        }
        Ok(Next::After(POLL))
    }
}

/// Reloads the trust directory in the background.
pub fn spawn_trust_reloader(trust: &Arc<TrustStore>, workers: &Workers) {
    workers.add("reload-trust").spawn_fn(trust, |store| async move {
        if store.reload().map_err(|e| format!("keeping the old trusted descriptors: {e}"))? {
            tracing::info!("reloaded the trusted descriptors");
        }
        Ok(Next::After(POLL))
    });
}
