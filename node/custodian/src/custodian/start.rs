//! Builds the parts of a custodian, and starts their workers.

use crate::consensus::batch::Batcher;
use crate::consensus::{self, Consensus, Peers};
use crate::custodian::{Custodian, Inner};
use crate::key_versions::ring::Ring;
use crate::key_versions::vault::Vault;
use crate::metrics::{self, Metrics};
use crate::options::{CustodianOptions, DRILL_REQUESTS_MAX, KnownHomes, REQUESTS_MAX, SigningKeys};
use crate::requests::departure::Gate;
use crate::requests::pool::Pool;
use crate::trust::TrustDirectory;
use crate::unlock::handover::Restart;
use crate::unlock::provider::OwnProvider;
use crate::{log, statements};
use parking_lot::{Mutex, RwLock};
use quorate_custody::Place;
use quorate_net::clock::NodeClock;
use quorate_net::grants::GrantCache;
use quorate_net::workers::Workers;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The dependencies of a [`Custodian`].
pub struct Parts {
    pub place: Place,
    pub signing: SigningKeys,
    pub consensus: Arc<dyn Consensus>,
    pub peers: Arc<dyn Peers>,
    pub homes: KnownHomes,
    pub trust_directory: Arc<dyn TrustDirectory>,
    pub clock: NodeClock,
    pub vault: Vault,
    /// Unlocks the node without an operator.
    pub provider: Option<Arc<dyn OwnProvider>>,
    pub options: CustodianOptions,
    /// SHA-256 of the configuration file. With `None`, this start is not logged.
    pub config: Option<[u8; 32]>,
}

/// Limit for long-polling feed requests. Further ones are answered immediately.
const FEEDS_HELD_MAX: usize = 256;

impl Custodian {
    /// Starts the custodian. Its background work runs until `workers` are stopped.
    pub fn start(parts: Parts, workers: &Workers) -> Self {
        metrics::describe();
        let ring = Arc::new(Ring::of(&parts.vault));
        let open = parts.vault.is_open();
        parts.consensus.may_lead(open);
        let metrics = Metrics::new(&parts.place.custodian, parts.consensus.node());
        let batcher =
            Batcher::start(parts.consensus.clone(), metrics.clone(), workers.stop_token());
        let inner = Arc::new(Inner {
            place: parts.place,
            signing: parts.signing,
            options: parts.options,
            consensus: parts.consensus,
            peers: parts.peers,
            homes: parts.homes,
            trust_directory: parts.trust_directory,
            exchange: Default::default(),
            reservations: Default::default(),
            cosigning: Default::default(),
            clock: parts.clock,
            clock_state: RwLock::default(),
            vault: Mutex::new(parts.vault),
            ring: RwLock::new(ring),
            open: AtomicBool::new(open),
            provider: parts.provider,
            ceremonies: Mutex::default(),
            restart: Mutex::new(Restart { may_ask: !open, ..Restart::default() }),
            rewrapping: Mutex::default(),
            scrub: Mutex::default(),
            ready_term: AtomicU64::new(0),
            gate: Gate::new(),
            batcher,
            cache: Default::default(),
            grants: GrantCache::default(),
            pool: Pool::new(),
            metrics,
            publisher: Default::default(),
            requests: tokio::sync::Semaphore::new(REQUESTS_MAX),
            drill_requests: tokio::sync::Semaphore::new(DRILL_REQUESTS_MAX),
            log_searches: tokio::sync::Semaphore::new(1),
            feeds_held: tokio::sync::Semaphore::new(FEEDS_HELD_MAX),
            restrictions: tokio::sync::watch::Sender::new(0),
        });
        let custodian = Self(inner, None);
        crate::maintenance::start(&custodian, workers);
        statements::exchange::start(&custodian, workers);
        statements::closing::start(&custodian, workers);
        crate::requests::takeover::start(&custodian, workers);
        log::cosigning::start(&custodian, workers);
        consensus::clock::start(&custodian, workers);
        if let Some(config) = parts.config {
            log::started::start(&custodian, workers, config);
        }
        custodian
    }
}
