//! The calling side of the peer plane.

use super::frame::BODY_BYTES_MAX;
use super::link::{self, Dialer, Link, Outgoing, Ticket};
use super::{CallError, NodeGuard, PeerIdentity, PeerTarget, RefusedCertificate, ServiceId};
use parking_lot::{Mutex, RwLock};
use quorate_deployment::pki::{CertSource, TrustStore};
use quorate_protocol::limits::ADDRESS_BYTES_MAX;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::oneshot;

/// Maximum number of addresses learned from peers.
const LEARNED_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
pub struct PeerClientOptions {
    /// Requests waiting or in flight towards one peer.
    pub in_flight_max: usize,
}

impl Default for PeerClientOptions {
    fn default() -> Self {
        Self { in_flight_max: 1_024 }
    }
}

/// Calls peers over one connection each. The connections close with the last clone.
#[derive(Clone)]
pub struct PeerClient(Arc<Dialer>);

impl std::fmt::Debug for PeerClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PeerClient({})", self.0.certs.identity())
    }
}

/// Withdraws a request that is still queued when its caller is dropped.
struct CancelOnDrop(Arc<Ticket>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl PeerClient {
    /// Creates a client. Each connection is opened by the first call that needs it.
    pub fn new(trust: Arc<TrustStore>, certs: Arc<CertSource>, options: PeerClientOptions) -> Self {
        Self(Arc::new(Dialer {
            trust,
            certs,
            in_flight_max: options.in_flight_max,
            addresses: RwLock::default(),
            learned: RwLock::default(),
            links: Mutex::default(),
            ends: Mutex::default(),
            refused: Mutex::default(),
            guard: Default::default(),
        }))
    }

    /// Checks later connections to this node's own cluster. Only the first call has an effect.
    pub fn set_guard(&self, guard: Arc<dyn NodeGuard>) {
        let _ = self.0.guard.set(guard);
    }

    pub fn trust(&self) -> &Arc<TrustStore> {
        &self.0.trust
    }

    pub fn certs(&self) -> &CertSource {
        &self.0.certs
    }

    pub fn own(&self) -> PeerIdentity {
        let own = self.0.trust.own();
        PeerIdentity { role: own.role, cluster: own.id.clone(), node: self.0.certs.identity().node }
    }

    /// Returns `None` if the cluster is not trusted.
    pub fn target(&self, cluster: &str, node: u64) -> Option<PeerTarget> {
        let role = self.0.trust.get(cluster)?.role;
        Some(PeerTarget { role, cluster: cluster.into(), node })
    }

    /// Sets the address of `to`, overriding its descriptor.
    pub fn set_address(&self, to: PeerTarget, address: String) {
        let before = self.0.address(&to);
        self.0.addresses.write().insert(to.clone(), address.clone());
        if before.as_ref() != Some(&address) {
            // A link to the old address would fail the next request.
            self.hang_up(&to);
        }
    }

    /// Closes the connection to `to`. Requests in flight have an unknown outcome.
    pub(super) fn hang_up(&self, to: &PeerTarget) {
        let link = self.0.links.lock().remove(to);
        if let Some(link) = link {
            link.hang_up.cancel();
        }
    }

    /// Stores an address that another node of `to`'s cluster reported.
    ///
    /// This is only a hint: the server there must still present `to`'s certificate. Returns false
    /// if the address exceeds a limit.
    pub fn learn_address(&self, to: &PeerTarget, address: &str) -> bool {
        if address.is_empty() || address.len() > ADDRESS_BYTES_MAX {
            return false;
        }
        let mut learned = self.0.learned.write();
        if learned.len() >= LEARNED_MAX && !learned.contains_key(to) {
            return false;
        }
        let before = learned.insert(to.clone(), address.into());
        drop(learned);
        if before.is_some_and(|b| b != address) {
            self.hang_up(to);
        }
        true
    }

    pub fn address(&self, to: &PeerTarget) -> Option<String> {
        self.0.address(to)
    }

    /// Returns the expiry of the certificate that `to` presented last.
    pub fn certificate_ends(&self, to: &PeerTarget) -> Option<SystemTime> {
        if *to == self.own() {
            return Some(self.0.certs.ends());
        }
        self.0.ends.lock().get(to).copied()
    }

    /// Returns the certificate because of which the latest attempt to connect failed, if any.
    pub fn refused_certificate(&self, to: &PeerTarget) -> Option<RefusedCertificate> {
        self.0.refused.lock().get(to).copied().flatten()
    }

    fn link(&self, to: &PeerTarget) -> Arc<Link> {
        let start = || Arc::new(link::spawn(&self.0, to.clone()));
        self.0.links.lock().entry(to.clone()).or_insert_with(start).clone()
    }

    /// Calls `service` at `to`. `timeout` includes the time to connect.
    pub async fn call(
        &self,
        to: &PeerTarget,
        service: ServiceId,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        if body.len() > BODY_BYTES_MAX {
            let why = format!("{} bytes, a peer request has at most {BODY_BYTES_MAX}", body.len());
            return Err(CallError::NotSent(why));
        }
        let link = self.link(to);
        let busy = || {
            let max = self.0.in_flight_max;
            CallError::NotSent(format!("{to}: {max} requests in flight already"))
        };
        let _permit = link.in_flight.try_acquire().map_err(|_| busy())?;
        let ticket = Arc::new(Ticket::default());
        let _cancel = CancelOnDrop(ticket.clone());
        let (answer, rx) = oneshot::channel();
        let out = Outgoing { service, body, ticket: ticket.clone(), answer };
        link.queue.try_send(out).map_err(|_| busy())?;
        let unanswered = |why: String| {
            if ticket.cancel() { CallError::NotSent(why) } else { CallError::Unknown(why) }
        };
        match tokio::time::timeout(timeout, rx).await {
            Ok(Ok(answer)) => answer.map(Vec::from),
            Ok(Err(_)) => Err(unanswered(format!("{to}: the connection ended"))),
            Err(_) => Err(unanswered(format!("{to}: no answer within {} ms", timeout.as_millis()))),
        }
    }
}
