//! The handle that all request handlers and background tasks share.

use crate::consensus::{Consensus, Peers, batch::Batcher};
use crate::key_versions::{ring::Ring, vault::Vault};
use crate::metrics::Metrics;
use crate::requests::{cache::Cache, departure::Gate, pool::Pool};
use crate::task_state::{
    Ceremonies, ClockState, Cosigning, Exchange, Publisher, Restart, RewrapProgress, ScrubProgress,
};
use crate::trust::TrustDirectory;
use crate::unlock::provider::OwnProvider;
use parking_lot::{Mutex, RwLock};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{HomeId, WallMs};
use quorate_custody::{HANDOVER_MS_MIN, HomeCluster, Place};
use quorate_net::clock::NodeClock;
use quorate_net::grants::GrantCache;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Limit for concurrent requests from homes. Further ones get `Busy`.
pub const REQUESTS_MAX: usize = 2_048;
/// The same for all restore drills, which must not take the places of homes.
pub const DRILL_REQUESTS_MAX: usize = 128;
/// The retry delay that a `Busy` reply suggests.
pub(crate) const RETRY_MS: u64 = 200;

/// The result of background work, whose errors are only logged or passed on as text.
pub(crate) type TaskResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns the currently known homes, each with the hash of its CA.
pub type KnownHomes = Arc<dyn Fn() -> BTreeMap<HomeId, [u8; 32]> + Send + Sync>;

/// Settings for key rotation and background maintenance.
#[derive(Clone, Debug)]
pub struct CustodianOptions {
    /// The validity of a sealing key, at most seven days.
    pub sealing_life: Duration,
    pub sealing_rotate: Duration,
    pub wrapping_rotate: Duration,
    /// From 1 to 256.
    pub rewraps_per_tick: usize,
    /// How many stored shares the node verifies per tick. 0 disables the check.
    pub rechecks_per_tick: usize,
    /// How long an unused wrapping version is kept for releases that are still in flight.
    pub drop_after: Duration,
    /// The maintenance interval.
    pub tick: Duration,
    /// How long after its last proof of possession a restarted node can get keys from a peer.
    pub handover_max: Duration,
    /// The retention period of audited log entries.
    pub keep_entries: Duration,
    /// Signed statements of officers that the leader submits at the first start.
    pub first_statements: Vec<quorate_authz::envelope::Envelope>,
    /// The Unix time at which this node was recovered without a majority.
    pub recovered_s: Option<u64>,
}

impl Default for CustodianOptions {
    fn default() -> Self {
        Self {
            sealing_life: Duration::from_secs(6 * 24 * 60 * 60),
            sealing_rotate: Duration::from_secs(24 * 60 * 60),
            wrapping_rotate: Duration::from_secs(30 * 24 * 60 * 60),
            rewraps_per_tick: 256,
            rechecks_per_tick: 64,
            recovered_s: None,
            drop_after: Duration::from_secs(10),
            tick: Duration::from_secs(1),
            handover_max: Duration::from_millis(HANDOVER_MS_MIN),
            keep_entries: Duration::from_secs(365 * 24 * 60 * 60),
            first_statements: Vec::new(),
        }
    }
}

/// The online signing keys. The descriptor certifies them, so the identity key stays offline.
pub struct SigningKeys {
    /// Signs checkpoints, receipts and sealing key statements.
    pub log: SigningKey,
    /// Only cosigns the checkpoints of peer custodians.
    pub witness: SigningKey,
}

pub(crate) struct Inner {
    pub place: Place,
    pub signing: SigningKeys,
    pub options: CustodianOptions,
    pub consensus: Arc<dyn Consensus>,
    pub peers: Arc<dyn Peers>,
    pub homes: KnownHomes,
    pub trust_directory: Arc<dyn TrustDirectory>,
    pub exchange: Exchange,
    pub reservations: crate::statements::reservations::Reservations,
    pub cosigning: Cosigning,
    pub clock: NodeClock,
    /// The latest clock comparison and its term.
    pub clock_state: RwLock<(u64, ClockState)>,
    pub vault: Mutex<Vault>,
    pub ring: RwLock<Arc<Ring>>,
    /// Whether the vault is open.
    pub open: AtomicBool,
    pub provider: Option<Arc<dyn OwnProvider>>,
    pub ceremonies: Mutex<Ceremonies>,
    pub restart: Mutex<Restart>,
    pub rewrapping: Mutex<RewrapProgress>,
    pub scrub: Mutex<ScrubProgress>,
    /// The term in which this leader confirmed that it has all live key versions, or 0.
    pub ready_term: AtomicU64,
    pub gate: Arc<Gate>,
    pub batcher: Batcher,
    pub cache: Cache,
    /// Grants whose signatures this node has verified.
    pub grants: GrantCache,
    pub pool: Pool,
    pub metrics: Metrics,
    pub publisher: Publisher,
    pub requests: tokio::sync::Semaphore,
    pub drill_requests: tokio::sync::Semaphore,
    pub feeds_held: tokio::sync::Semaphore,
    pub log_searches: tokio::sync::Semaphore,
    /// Wakes long-polling feed requests when a freeze or thaw may have been committed.
    pub restrictions: tokio::sync::watch::Sender<u64>,
}

/// A custodian on one node. Cheap to clone.
///
/// While it answers a home, the second field names the cluster that asked.
#[derive(Clone)]
pub struct Custodian(pub(crate) Arc<Inner>, pub(crate) Option<Arc<HomeCluster>>);

impl Custodian {
    /// Returns whether this node is the leader and ready to release shares.
    ///
    /// It must have all live key versions, and have compared its chains and its log with the peer
    /// custodians that it can reach.
    pub fn serves(&self) -> bool {
        let lead = self.0.consensus.lead();
        self.unlocked()
            && lead.is_leader
            && self.0.ready_term.load(Ordering::Acquire) == lead.term
            && self.0.exchange.compared(lead.term)
            && self.0.cosigning.compared(lead.term)
    }

    pub fn unlocked(&self) -> bool {
        self.0.open.load(Ordering::Acquire)
    }

    pub(crate) fn now(&self) -> WallMs {
        self.0.clock.now()
    }

    pub fn clock(&self) -> &NodeClock {
        &self.0.clock
    }

    pub(crate) fn ring(&self) -> Arc<Ring> {
        self.0.ring.read().clone()
    }
}

pub(crate) fn ms(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
