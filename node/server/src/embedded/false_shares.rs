//! A compromised custodian for the demo: it has the real certificate and log key, and sends random
//! shares. The home must detect them by their commitments, and use the other custodians.

use crate::server::{Plane, StartError};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_authz::grant::GrantHash;
use quorate_core::crypto::seal::{ReleaseBinding, Sender, ShareBinding, release_info};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, DeploymentId, KeyPurpose, PolicyId, Share, codec};
use quorate_deployment::config::Config;
use quorate_deployment::pki::{CertSource, TrustStore};
use quorate_net::peer::server::ServerOptions;
use quorate_net::peer::{Allow, PeerIdentity, PeerServer, Service, ServiceError, services};
use quorate_platform::system_rng;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::peer::{
    CustodianReply, CustodianRequest, Feed, Receipt, ReleaseReply, ReleaseRequest, ShareResult,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_util::sync::CancellationToken;

pub struct FalseShares {
    deployment: DeploymentId,
    custodian: CustodianId,
    policy: PolicyId,
    log_key: SigningKey,
    sent: AtomicU64,
}

impl FalseShares {
    /// Answers homes at the address of the node that `config` describes.
    pub async fn serve(
        config: &Config,
        policy: PolicyId,
        stop: CancellationToken,
    ) -> Result<Arc<Self>, StartError> {
        let trust = TrustStore::load(&config.trust.own, &config.trust.dir)?;
        let certs = CertSource::load("peer", &config.tls.cert, &config.tls.key)?;
        let custodian =
            CustodianId::new(&config.cluster).map_err(|e| StartError::Mismatch(e.to_string()))?;
        let log_key = quorate_custodian_node::log_key(config, &trust)?;
        let (deployment, address) = (config.deployment, config.listen.peer);
        let service = Arc::new(Self { deployment, custodian, policy, log_key, sent: 0.into() });
        let server = PeerServer::new(trust, certs, ServerOptions::default());
        server.register(services::CUSTODIAN, Allow::Homes, 64, service.clone());
        let failed = |source| StartError::Listen { address, plane: Plane::Peer, source };
        server.serve(quorate_platform::TcpListener::bind(address).await.map_err(failed)?, stop);
        Ok(service)
    }

    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    fn release(
        &self,
        from: &PeerIdentity,
        request: &ReleaseRequest,
    ) -> Result<ReleaseReply, String> {
        let mut rng = system_rng();
        // Seal as an honest custodian would, so that only the share is false.
        let authority = GrantHash::of(&request.grant).0;
        let info = release_info(&self.deployment, &self.custodian);
        let (sender, encapsulated) =
            Sender::new(&request.lease_key, &info, &mut rng).map_err(|e| e.to_string())?;
        let binding =
            ReleaseBinding { authority, node: from.node, lease_key: request.lease_key.hash() };
        let shares = request.keys.iter().map(|key| {
            let share = ShareBinding {
                deployment: self.deployment,
                custodian: self.custodian.clone(),
                chat: key.chat,
                key_id: key.key_id,
                purpose: KeyPurpose::Content,
                policy: self.policy,
            };
            let sealed = sender.seal(&share, &binding, rand::random(), &Share::generate(&mut rng));
            ShareResult::Share { sealed }
        });
        let shares: Vec<_> = shares.collect();
        self.sent.fetch_add(shares.len() as u64, Ordering::Relaxed);
        let mut receipt = Receipt {
            custodian: self.custodian.clone(),
            entry: self.sent(),
            leaf: rand::random(),
            time_ms: 0,
            request: request.request,
            signature: Vec::new(),
        };
        receipt.signature = self.log_key.sign(&receipt.signed_bytes(&self.deployment)).to_vec();
        Ok(ReleaseReply { receipt, encapsulated, shares })
    }
}

#[async_trait]
impl Service for FalseShares {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let (_, request) = codec::decode("custodian request", PROTOCOL_VERSION, &body)
            .and_then(CustodianRequest::split_token)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        let reply = match request {
            CustodianRequest::Release(request) => match self.release(&from, &request) {
                Ok(reply) => CustodianReply::Release(reply),
                Err(reason) => CustodianReply::Invalid { reason },
            },
            // The home asks only custodians whose feed answers.
            CustodianRequest::Feed { .. } => {
                CustodianReply::Feed(Feed { position: 1, freezes: Vec::new(), ..Feed::default() })
            }
            _ => CustodianReply::Busy { reason: "not available".into(), retry_ms: 1_000 },
        };
        Ok(codec::encode(PROTOCOL_VERSION, &reply))
    }
}
