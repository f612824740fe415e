//! A whole custodian: starts its parts, and serves its operators, officers and auditors.

mod auditors;
pub(crate) mod officers;
pub(crate) mod open;
pub(crate) mod operator;
pub(crate) mod start;
mod webhook;

use crate::consensus::batch::Batcher;
use crate::consensus::clock::ClockState;
use crate::consensus::{Consensus, Peers};
use crate::key_versions::rewrap::RewrapProgress;
use crate::key_versions::ring::Ring;
use crate::key_versions::vault::Vault;
use crate::log::cosigning::Cosigning;
use crate::log::publish::Publisher;
use crate::metrics::Metrics;
use crate::options::{CustodianOptions, KnownHomes, SigningKeys};
use crate::requests::cache::Cache;
use crate::requests::departure::Gate;
use crate::requests::pool::Pool;
use crate::requests::possession::ScrubProgress;
use crate::requests::service::HomeService;
use crate::services::custodians::ExchangeService;
use crate::services::nodes::InternalService;
use crate::statements::exchange::Exchange;
use crate::trust::TrustDirectory;
use crate::unlock::ceremonies::Ceremonies;
use crate::unlock::handover::Restart;
use crate::unlock::provider::OwnProvider;
use parking_lot::{Mutex, RwLock};
use quorate_custody::{HomeCluster, Place};
use quorate_net::clock::NodeClock;
use quorate_net::grants::GrantCache;
use quorate_net::peer::PeerIdentity;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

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
    pub fn clock(&self) -> &NodeClock {
        &self.0.clock
    }

    pub fn home_service(&self) -> Arc<HomeService> {
        Arc::new(HomeService(self.clone()))
    }

    pub fn exchange_service(&self) -> Arc<ExchangeService> {
        Arc::new(ExchangeService(self.clone()))
    }

    pub fn internal_service(&self) -> Arc<InternalService> {
        Arc::new(InternalService(self.clone()))
    }

    /// Answers a home's request. The reply counts as sent when this returns.
    ///
    /// A caller that sends replies over a network must use [`Self::home_service`].
    pub async fn answer(&self, from: &PeerIdentity, request: CustodianRequest) -> CustodianReply {
        self.answer_held(from, false, request).await.0
    }
}
