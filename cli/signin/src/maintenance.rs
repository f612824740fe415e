//! Background work: asks the custodians about accounts, reloads the certificate, expires pairings.

use crate::service::Service;
use quorate_client::now_ms;
use quorate_core::types::AccountId;
use quorate_deployment::pki::CertSource;
use quorate_signin::directory;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep, sleep_until};

const TICK: Duration = Duration::from_secs(2);
const PROBE_EVERY: Duration = Duration::from_secs(30);
/// A million accounts take six days.
const SWEEP_PAUSE: Duration = Duration::from_millis(500);
const SWEEP_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// Pauses between questions about a statement that the client still has to submit, in seconds.
const FOLLOW_S: [u64; 5] = [2, 10, 60, 600, 3_600];

pub(crate) async fn run(service: Arc<Service>, certificate: Option<Arc<CertSource>>) {
    let all = async { tokio::join!(tick(&service, certificate), probe(&service), sweep(&service)) };
    service.stop.run_until_cancelled(all).await;
}

async fn tick(service: &Service, certificate: Option<Arc<CertSource>>) {
    loop {
        service.relay.lock().expire(now_ms());
        let expiry = |of| metrics::gauge!("quorate_sign_in_expiry_timestamp_seconds", "of" => of);
        expiry("statement_key").set((service.authority().key_expires_ms() / 1000) as f64);
        if let Some(certificate) = &certificate {
            if let Err(e) = certificate.reload() {
                quorate_net::warn_throttled!("the old certificate stays in use: {e}");
                certificate.mark_changed();
            }
            expiry("certificate")
                .set(certificate.ends().duration_since(UNIX_EPOCH).unwrap_or_default());
        }
        sleep(TICK).await;
    }
}

async fn probe(service: &Service) {
    loop {
        let authority = service.authority();
        let problem = match authority.standing(AccountId::default()).await {
            Err(refusal) => Some(refusal.detail),
            Ok(_) if authority.key_expires_ms() <= now_ms() => {
                Some("the statement key has expired; run `quorate identity rotate`".into())
            }
            Ok(_) => None,
        };
        metrics::gauge!("quorate_sign_in_ready").set(u8::from(problem.is_none()));
        let pause = if problem.is_none() { PROBE_EVERY } else { TICK };
        *service.not_ready.lock() = problem;
        sleep(pause).await;
    }
}

/// Visits every account, to free the names and logins of those that have closed by themselves.
async fn sweep(service: &Service) {
    // A service that restarts often would otherwise never reach the last accounts.
    let mut after = AccountId(rand::random());
    let mut started = None;
    loop {
        sleep(SWEEP_PAUSE).await;
        match service.store.read(|kv| Ok(directory::next_account(kv, &after)?)) {
            Ok(Some(account)) => {
                let _ = service.standing(account, None).await;
                after = account;
            }
            Ok(None) | Err(_) => {
                purge_names(service).await;
                sleep_until(started.map_or_else(Instant::now, |at| at + SWEEP_EVERY)).await;
                (after, started) = (AccountId::default(), Some(Instant::now()));
            }
        }
    }
}

async fn purge_names(service: &Service) {
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        let purged = service.write(move |kv| Ok(directory::purge_names(kv, &from, now_ms())?));
        next = purged.await.ok().flatten();
    }
}

/// Waits for a signed statement to close an account, or to change its authorities.
pub(crate) async fn follow(service: Arc<Service>, account: AccountId) {
    let all = async {
        for pause_s in FOLLOW_S {
            sleep(Duration::from_secs(pause_s)).await;
            let _ = service.standing(account, None).await;
        }
    };
    service.stop.run_until_cancelled(all).await;
}
