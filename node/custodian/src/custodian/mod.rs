//! A whole custodian: starts its parts, and serves its operators, officers and auditors.

mod auditors;
mod health;
pub(crate) mod officers;
pub(crate) mod open;
pub(crate) mod operator;
pub(crate) mod start;
pub(crate) mod webhook;

use crate::consensus::internal::NodeError;
use crate::consensus::submit::{Proposer, Replica};
use crate::key_versions::loaded::LoadedKeys;
use crate::key_versions::rotation::Rotation;
use crate::log::archive::Archive;
use crate::log::audits::AuditRecords;
use crate::log::cosigning::Cosigning;
use crate::log::publish::Publisher;
use crate::log::witness::Witnessing;
use crate::requests::departure::Gate;
use crate::requests::erase::Erasures;
use crate::requests::possession::{PossessionChecks, Scrubber};
use crate::requests::readiness::Readiness;
use crate::requests::service::HomeService;
use crate::services::custodians::ExchangeService;
use crate::services::nodes::InternalService;
use crate::statements::chains::Registry;
use crate::statements::exchange::Exchange;
use crate::statements::inherited_freezes::InheritedFreezes;
use crate::trust::approved::Trust;
use crate::unlock::operator::Unlocking;
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::labels::SIGN_ENDORSEMENT;
use quorate_core::types::NodeId;
use quorate_core::types::kv::KvError;
use quorate_deployment::pki::charter::Charter;
use quorate_net::clock::NodeClock;
use quorate_net::peer::PeerIdentity;
use quorate_platform::boxed;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};
use std::sync::Arc;

/// A custodian on one node. Cheap to clone.
#[derive(Clone)]
pub struct Custodian {
    pub(crate) gate: Arc<Gate>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) keys: Arc<LoadedKeys>,
    pub(crate) rotation: Arc<Rotation>,
    pub(crate) unlocking: Arc<Unlocking>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) cosigning: Arc<Cosigning>,
    pub(crate) witness: Arc<Witnessing>,
    pub(crate) audits: Arc<AuditRecords>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) freezes: Arc<InheritedFreezes>,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) erasures: Arc<Erasures>,
    pub(crate) possession_checks: Arc<PossessionChecks>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) home_service: Arc<HomeService>,
    pub(crate) internal_service: Arc<InternalService>,
    pub(crate) exchange_service: Arc<ExchangeService>,
}

impl Custodian {
    /// Returns whether this node is the leader and ready to release shares.
    pub fn serves(&self) -> bool {
        self.readiness.serves()
    }

    /// Fails, with the next step, while this node lacks the log and witness keys.
    pub fn require_signing_keys(&self) -> Result<(), KvError> {
        self.publisher.signing.founding().map(drop)
    }

    /// Fails, with the next step, while this node has no keys whose signatures count.
    pub fn require_present_keys(&self) -> Result<(), KvError> {
        self.publisher.signing.keys_at(self.replica.confirmed_now()).map(drop)
    }

    /// Completes an endorsement with the founding key, but only while `charter` is in effect.
    pub fn endorse(&self, charter: &Charter, mut signed: Envelope) -> Option<Envelope> {
        self.charter().ok()?.filter(|in_effect| in_effect.hash == charter.hash())?;
        let founding = self.publisher.signing.founding().ok()?;
        signed.add(SIGN_ENDORSEMENT, &charter.deployment(), &founding.log);
        Some(signed)
    }

    /// Asks a member whether it has the log and witness keys, and every key version in use.
    #[boxed]
    pub async fn has_keys(&self, node: NodeId) -> Result<bool, NodeError> {
        self.rotation.has_keys(node).await
    }

    pub fn home_service(&self) -> Arc<HomeService> {
        self.home_service.clone()
    }

    pub fn exchange_service(&self) -> Arc<ExchangeService> {
        self.exchange_service.clone()
    }

    pub fn internal_service(&self) -> Arc<InternalService> {
        self.internal_service.clone()
    }

    /// Returns the service for identity authorities.
    pub fn registry(&self) -> Arc<Registry> {
        self.registry.clone()
    }

    pub fn clock(&self) -> &NodeClock {
        &self.replica.clock
    }

    /// Answers a home's request. The reply counts as sent when this returns.
    ///
    /// A caller that sends replies over a network must use [`Self::home_service`].
    pub async fn answer(&self, from: &PeerIdentity, request: CustodianRequest) -> CustodianReply {
        self.home_service.answer_held(from, false, request).await.0
    }
}
