//! Accepts TCP connections for any plane, within a limit that addresses share fairly.
//!
//! A full listener goes on accepting. Otherwise one address could fill the kernel's queue, where
//! nothing tells callers apart.

use super::owner::{Origin, Owner, Principal};
use super::pool::{Activity, FairPool, Place, PoolLimits};
use quorate_deployment::config::ProxyRange;
use quorate_platform::{TcpListener, TcpStream};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// How long a new connection waits for a place.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Pause after `accept` failed, so that the loop does not spin.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// Sockets that neither hold a place nor wait for one: just accepted, or about to be closed.
const SPARE_SOCKETS: usize = 4;

/// Counts a connection that the node closed.
pub fn count_dropped(plane: &'static str, reason: &'static str) {
    let labels = [("plane", plane), ("reason", reason)];
    metrics::counter!("quorate_connections_dropped_total", &labels).increment(1);
}

pub struct Acceptor {
    plane: &'static str,
    listener: TcpListener,
    pool: Arc<FairPool>,
    /// Limits open files, because a connection closes a moment after it has lost its place.
    sockets: Arc<Semaphore>,
    proxies: Vec<ProxyRange>,
}

impl Acceptor {
    /// Serves `places` connections at once. An eighth as many may wait.
    pub fn new(
        plane: &'static str,
        listener: TcpListener,
        places: usize,
        proxies: &[ProxyRange],
    ) -> Self {
        let limits = PoolLimits::without_queue(places);
        let limits = PoolLimits { waiters_max: limits.share(), wait_max: WAIT_MAX, ..limits };
        let sockets = Arc::new(Semaphore::new(places + limits.waiters_max + SPARE_SOCKETS));
        let pool = FairPool::new(plane, "connections", limits);
        Self { plane, listener, pool, sockets, proxies: proxies.to_vec() }
    }

    /// Lets [`Place::enlarge_pool`] make room for up to this many more connections.
    pub fn allow_extra(&self, connections: usize) {
        self.sockets.add_permits(connections);
        self.pool.allow_extra(connections);
    }

    /// Names the setting that chooses the number of connections, for the log.
    pub fn set_by(&self, setting: &'static str) {
        self.pool.set_by(setting);
    }

    /// Returns the next connection. Cancelling the future loses none.
    pub async fn accept(&self) -> Incoming {
        let socket = self.sockets.clone().acquire_owned().await;
        let socket = socket.expect("the semaphore is never closed");
        let (stream, address) = loop {
            match self.listener.accept().await {
                Ok(accepted) => break accepted,
                Err(e) => {
                    crate::warn_throttled!("{} plane: cannot accept a connection: {e}", self.plane);
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        };
        let origin = Origin::of(address, &self.proxies);
        Incoming { plane: self.plane, stream, address, origin, pool: self.pool.clone(), socket }
    }
}

/// A connection that has no place yet.
pub struct Incoming {
    plane: &'static str,
    stream: TcpStream,
    address: SocketAddr,
    origin: Origin,
    pool: Arc<FairPool>,
    socket: OwnedSemaphorePermit,
}

/// The right to keep one connection open.
pub struct Admission {
    pub address: SocketAddr,
    pub origin: Origin,
    pub place: Place,
    /// Cancelled when the connection must be closed in favour of another caller.
    pub revoked: CancellationToken,
    _socket: OwnedSemaphorePermit,
}

impl Incoming {
    /// Waits for a place, then for the caller's first byte. `None` means that the connection is closed.
    pub async fn admit(self, silence_max: Duration) -> Option<(TcpStream, Admission)> {
        let plane = self.plane;
        self.try_admit(silence_max).await.inspect_err(|reason| count_dropped(plane, reason)).ok()
    }

    async fn try_admit(
        self,
        silence_max: Duration,
    ) -> Result<(TcpStream, Admission), &'static str> {
        let Self { stream, address, origin, pool, socket, .. } = self;
        let revoked = CancellationToken::new();
        let owner = Owner { origin, principal: Principal::Unknown };
        let place = pool.acquire(owner, Activity::Silent, revoked.clone()).await.ok_or("full")?;
        let first_byte = tokio::time::timeout(silence_max, stream.readable());
        if revoked.run_until_cancelled(first_byte).await.ok_or("revoked")?.is_err() {
            return Err("idle");
        }
        place.set_activity(Activity::Idle);
        Ok((stream, Admission { address, origin, place, revoked, _socket: socket }))
    }
}
