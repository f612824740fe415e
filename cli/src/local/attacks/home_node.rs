//! Sends requests to custodians with a home node's certificate, for attacks and benchmarks.

use quorate_authz::grant::{GrantHash, split_token};
use quorate_client::now_ms;
use quorate_core::crypto::seal::{
    Receiver, RecipientKey, ReleaseBinding, ShareBinding, release_info,
};
use quorate_core::types::{
    CustodianId, DeploymentId, HomeId, KeyPurpose, NodeId, PolicyId, RequestId, Share,
};
use quorate_deployment::config::Config;
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::{CertSource, TrustStore};
use quorate_home_node::custodians::Custodians;
use quorate_home_node::shard::Clock;
use quorate_net::peer::{PeerClient, client::PeerClientOptions};
use quorate_protocol::peer::{
    CustodianRequest, KeyRef, Reason, ReleaseReply, ReleaseRequest, SealingKeyStatement,
    ShareResult, to_custodian,
};
use quorate_protocol::request::Request;
use std::error::Error;
use std::sync::Arc;

const ANSWER_MS_MAX: u64 = 10_000;
/// Requests in flight on the one connection.
const IN_FLIGHT_MAX: usize = 2_048;

pub struct HomeNode {
    pub custodians: Custodians,
    pub trust: Arc<TrustStore>,
    pub deployment: DeploymentId,
    pub home: HomeId,
    node: NodeId,
    lease_key: RecipientKey,
}

impl HomeNode {
    /// Acts as the home's first node.
    pub fn of(layout: &Layout) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let config =
            Config::load(&layout.home().nodes.first().ok_or("the home has no node")?.config)?;
        Self::with(&config)
    }

    /// Acts as the node of `config`. If its key is sealed, unlock its vault first.
    pub fn with(config: &Config) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let trust = TrustStore::load(&config.trust.own, &config.trust.dir)?;
        let Config { tls, credentials, .. } = config;
        let certs = CertSource::open("peer", &tls.cert, &tls.key, false, credentials)?;
        let options = PeerClientOptions { in_flight_max: IN_FLIGHT_MAX };
        let client = PeerClient::new(trust.clone(), certs, options);
        Ok(Self {
            custodians: Custodians::new(config.deployment, Arc::new(client), Clock::default()),
            trust,
            deployment: config.deployment,
            home: HomeId::new(&config.cluster)?,
            node: config.node,
            lease_key: RecipientKey::generate(&mut rand::rng()),
        })
    }

    pub async fn ask<R: Request<CustodianRequest>>(
        &self,
        custodian: &CustodianId,
        request: R,
    ) -> Result<R::Reply, String> {
        self.custodians.ask(custodian, request, ANSWER_MS_MAX).await.map_err(|e| e.to_string())
    }

    /// Returns the custodian's verified sealing key.
    ///
    /// [`Custodians::sealing_key`] gives up early, because a home has a connection and an older key
    /// to fall back on. A program that has just started has neither.
    pub async fn sealing_key(
        &self,
        custodian: &CustodianId,
    ) -> Result<SealingKeyStatement, String> {
        let log_key = self.custodians.log_key(custodian).ok_or("the custodian has no log key")?;
        let key = self.ask(custodian, to_custodian::SealingKey).await?;
        key.verify(&self.deployment, custodian, &log_key, now_ms()).map_err(|e| e.to_string())?;
        Ok(key)
    }

    /// Asks for the custodian's shares with an access token. Fails unless it releases all of them.
    pub async fn release(
        &self,
        custodian: &CustodianId,
        reason: Reason,
        token: &str,
        keys: Vec<KeyRef>,
    ) -> Result<(RequestId, ReleaseReply), String> {
        let (request, count) = (RequestId::generate(now_ms(), &mut rand::rng()), keys.len());
        let ((grant, secret), lease_key) = (split_token(token), self.lease_key.public());
        let signed = secret.map(|secret| secret.sign_lease(custodian, &lease_key.hash()));
        let asked = to_custodian::Release(ReleaseRequest {
            request,
            home: self.home.clone(),
            node: self.node,
            deployment: self.deployment,
            lease_key,
            lease_signature: signed.unwrap_or_default(),
            reason,
            grant: grant.to_owned(),
            keys,
        });
        let reply = self.ask(custodian, asked).await?;
        if reply.shares.len() != count {
            return Err("the custodian's answer does not match the request".into());
        }
        let refused = reply.shares.iter().find_map(|share| match share {
            ShareResult::Refused(why) => Some(why.to_string()),
            ShareResult::Share { .. } | ShareResult::Generations(_) => None,
        });
        refused.map_or(Ok((request, reply)), Err)
    }

    /// Opens the shares that [`Self::release`] got for `keys`, in their order.
    pub fn open(
        &self,
        custodian: &CustodianId,
        token: &str,
        reply: &ReleaseReply,
        policy: PolicyId,
        keys: &[KeyRef],
    ) -> Result<Vec<Share>, Box<dyn Error + Send + Sync>> {
        let info = release_info(&self.deployment, custodian);
        let receiver = Receiver::new(&self.lease_key, &reply.encapsulated, &info)?;
        let (authority, lease_key) =
            (GrantHash::of(split_token(token).0).0, self.lease_key.public().hash());
        let release = ReleaseBinding { authority, node: self.node, lease_key };
        let mut out = Vec::new();
        for (key, result) in keys.iter().zip(&reply.shares) {
            if let ShareResult::Share { sealed } = result {
                let binding = self.binding(custodian, *key, policy);
                out.push(receiver.open(&binding, &release, sealed)?);
            }
        }
        Ok(out)
    }

    /// The associated data under which a share of a content key is sealed.
    pub fn binding(&self, custodian: &CustodianId, key: KeyRef, policy: PolicyId) -> ShareBinding {
        let (deployment, custodian) = (self.deployment, custodian.clone());
        ShareBinding {
            deployment,
            custodian,
            chat: key.chat,
            key_id: key.key_id,
            purpose: KeyPurpose::Content,
            policy,
        }
    }
}
