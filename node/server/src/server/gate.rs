//! A locked node: it serves its health and the control of its unlocking, and nothing else.
//!
//! A thief of the disk could show any key that is on it. So the operator plane has a new key at
//! each start, whose fingerprint appears only on the node's own machine.
//!
//! No peer unlocks a node. There is no local socket for unlocking either, because the log would
//! lack the operator's name. `lock` replaces the process, so no cache has to be found and wiped.

use super::operator::handler::{Caller, Reply, confirm};
use super::operator::keys::check_freeze;
use super::{Plane, StartError, health, own_cluster};
use quorate_deployment::config::Config;
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::rotate::RotateError;
use quorate_deployment::pki::trust::bundle::Bundle;
use quorate_deployment::pki::{TrustStore, renewal, tls};
use quorate_http::health::{GroupHash, HealthApi, Scope};
use quorate_http::problem;
use quorate_http::routes::{Handle, Handlers, Routes};
use quorate_http::serve::{self, Listener, ServeLimits};
use quorate_net::certificates::spawn_trust_reloader;
use quorate_net::metrics::render_gauges;
use quorate_net::workers::{Next, Workers};
use quorate_platform::{join_few, spawn_blocking};
use quorate_protocol::api::keys::{
    CancelCeremony, GetKeys, KeysReply, KeysStep, KeysView, LockNode, OpenSlot,
};
use quorate_protocol::api::operator::InstallTrust;
use quorate_protocol::api::planes::Register;
use quorate_vault::{NoOfficers, Slots};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const FINGERPRINT_FILE: &str = "unlock.fingerprint";
const POLL: Duration = Duration::from_millis(100);
const RETRY_EVERY: Duration = Duration::from_secs(5);

struct Gate {
    config: Config,
    trust: Arc<TrustStore>,
    slots: Arc<Slots>,
    /// Why the node is not ready. It must not contain the fingerprint, which anybody could forge.
    outage: String,
}

/// Returns once the vault is open, or with [`StartError::Stopped`].
pub(super) async fn wait_for_unlock(
    config: &Config,
    trust: &Arc<TrustStore>,
    slots: &Arc<Slots>,
    limits: ServeLimits,
    stop: CancellationToken,
) -> Result<(), StartError> {
    let is_open = || slots.vault.try_lock().is_some_and(|vault| vault.is_open());
    if is_open() {
        return Ok(());
    }
    let (tls, fingerprint) = tls::locked_server(trust, renewal::certified_identity(config))
        .map_err(RotateError::from)?;
    let path = config.node_dir().join(FINGERPRINT_FILE);
    if let Err(e) = files::replace(&path, format!("{fingerprint}\n").as_bytes(), Access::Public) {
        tracing::warn!("the fingerprint is only in this log: {e}");
    }
    let (Config { role, cluster, listen, .. }, reason) = (config, slots.vault.lock().lock_reason());
    let since = match reason {
        Some(_) => "by an operator; rule out danger, and then",
        None => "since its start;",
    };
    let outage = format!(
        "locked {since} run `quorate {role} unlock {cluster} --fingerprint HEX`, with {FINGERPRINT_FILE} from the node's directory"
    );
    tracing::warn!(%fingerprint, reason, "{outage}");
    let gate = Arc::new(Gate {
        config: config.clone(),
        trust: trust.clone(),
        slots: slots.clone(),
        outage,
    });
    let routes = Register::<GetKeys>::register(Routes::<Gate>::default());
    let routes = Register::<CancelCeremony>::register(Register::<OpenSlot>::register(routes));
    let routes = Register::<InstallTrust>::register(Register::<LockNode>::register(routes));
    let operator =
        quorate_http::operator::router(routes.served_by(gate.clone()), own_cluster(config, trust));
    let mut listeners = Vec::new();
    for (plane, address, tls, router) in [
        (Plane::Operator, listen.operator, Some(tokio::sync::watch::channel(tls).1), operator),
        (Plane::Health, listen.health, None, quorate_http::health::router(gate)),
    ] {
        let started = serve::spawn(plane.name(), address, tls, router, limits.clone()).await;
        listeners.push(started.map_err(|source| StartError::Listen { address, plane, source })?);
    }
    let workers = Workers::new(stop.child_token());
    spawn_trust_reloader(trust, &workers);
    if slots.may_retry() {
        let worker = workers.add("unlock").start_after(RETRY_EVERY).backoff_max(RETRY_EVERY);
        worker.spawn_fn(slots, |slots| async move {
            spawn_blocking(move || slots.unlock_by_provider()).await??;
            Ok(Next::Done)
        });
    }
    while !is_open() && !stop.is_cancelled() {
        tokio::time::sleep(POLL).await;
    }
    join_few(listeners.into_iter().map(Listener::stop)).await;
    workers.stop().await;
    let _ = std::fs::remove_file(path);
    if stop.is_cancelled() { Err(StartError::Stopped) } else { Ok(()) }
}

impl Gate {
    /// No step of a locked node changes a slot, so none needs an approval.
    async fn step(&self, by: Caller, step: KeysStep) -> Reply<KeysReply> {
        check_freeze(&self.config, &by, &step)?;
        self.slots
            .step(by.operator(), step, &NoOfficers)
            .await
            .map_err(|why| problem::REFUSED.because(why))
    }
}

impl Handlers for Gate {
    type Caller = Caller;
}

impl Handle<GetKeys> for Gate {
    async fn handle(&self, _: Caller, _: GetKeys) -> Reply<KeysView> {
        Ok(self.slots.view())
    }
}

impl Handle<OpenSlot> for Gate {
    async fn handle(&self, by: Caller, open: OpenSlot) -> Reply<KeysReply> {
        self.step(by, KeysStep::Open(open.body)).await
    }
}

impl Handle<CancelCeremony> for Gate {
    async fn handle(&self, by: Caller, cancel: CancelCeremony) -> Reply<KeysReply> {
        self.step(by, KeysStep::Cancel(cancel.body)).await
    }
}

impl Handle<LockNode> for Gate {
    async fn handle(&self, by: Caller, lock: LockNode) -> Reply<KeysReply> {
        let kept = self.slots.keep_locked(by.operator(), &lock.body.reason);
        kept.map_err(|why| problem::REFUSED.because(why))
    }
}

impl Handle<InstallTrust> for Gate {
    /// Takes revocations. Another charter needs checks against the node's state.
    async fn handle(&self, _: Caller, install: InstallTrust) -> Reply {
        let bundle: Bundle = serde_json::from_str(install.body.0.get())
            .map_err(|e| problem::BODY_INVALID.because(format!("invalid body: {e}")))?;
        let stored = Bundle::accepted(&self.config.trust.dir, self.trust.own())
            .map_err(|e| problem::REFUSED.because(e))?;
        let revision = |of: &Bundle| of.charter.as_ref().map(|charter| charter.revision);
        if revision(&bundle) != revision(&stored) {
            let why = "a locked node takes another charter only from `quorate-node enrol`";
            return Err(problem::REFUSED.because(why));
        }
        bundle.install(&self.trust).map_err(|e| problem::REFUSED.because(e))?;
        confirm(format!("Installed the bundle at locked node {}.", self.config.node))
    }
}

impl HealthApi for Gate {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn not_ready(&self, _: Scope) -> Vec<String> {
        vec![self.outage.clone()]
    }

    fn metrics(&self) -> String {
        render_gauges(|| health::set_basic_gauges(&self.config, false, |_| false))
    }

    fn state_hash(&self) -> Result<Vec<GroupHash>, String> {
        Err(self.outage.clone())
    }
}
