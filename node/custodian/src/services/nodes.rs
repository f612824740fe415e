//! Answers the requests of this custodian's other nodes.

use crate::consensus::internal::{FORMAT, NodeCall, NodeReply, NodeRequest};
use crate::custodian::Custodian;
use crate::key_versions::ring::fingerprint_of;
use crate::options::TaskResult;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_core::types::{NodeId, codec};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use quorate_protocol::request::Replied;

/// Serves this custodian's other nodes. Register it only with `Allow::SameCluster`.
pub struct InternalService(pub(crate) Custodian);

#[async_trait]
impl Service for InternalService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let request = codec::decode("request of a custodian's node", FORMAT, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        let reply = self.0.answer_node(from.node, request).await.map_err(|e| e.to_string());
        Ok(codec::encode(FORMAT, &reply.map(Replied::into_wire)))
    }
}

impl Custodian {
    async fn answer_node(
        &self,
        from: NodeId,
        request: NodeRequest,
    ) -> TaskResult<Replied<NodeReply>> {
        // A removed node keeps a valid certificate for some time, and must get no keys with it.
        if !self.0.consensus.members().contains(&from) && !matches!(request, NodeRequest::Clock) {
            return Err(format!("node {from} is not a member of this cluster").into());
        }
        Ok(match request.into() {
            NodeCall::Clock(reply) => reply.send(self.0.clock.system_ms()),
            NodeCall::Prove(challenge, only, reply) => {
                reply.send(self.prove_keys(from, &challenge, only)?)
            }
            NodeCall::Allows(access, reply) => reply.send(self.leader_allows(&access).await?),
            NodeCall::Forget(reply) => {
                self.forget_proof(from);
                reply.send(())
            }
            NodeCall::HandOver(reply) => reply.send(self.hand_keys_to(from).await?),
            NodeCall::Report(report, reply) => {
                self.commit_report(from, report).await?;
                reply.send(())
            }
            NodeCall::AddCheckpoint(body, reply) => reply.send(self.add_checkpoint(&body).await?),
            NodeCall::AuditSigned(note, reply) => reply.send(self.audit_signed(note).await?),
            NodeCall::Versions(reply) => reply.send(self.0.vault.lock().stored_versions()),
            NodeCall::IsUnlocked(reply) => reply.send(self.unlocked()),
            NodeCall::Keep(sealed, reply) => {
                let ((kind, version), key) = self.accept_key(from, &sealed).await?;
                let fingerprint = fingerprint_of(kind, &key);
                self.with_vault(move |vault| vault.keep(kind, version, key)).await?;
                reply.send(fingerprint)
            }
            NodeCall::Fetch(kind, version, reply) => {
                let is_loaded = self.ring().fingerprint(kind, version).is_some();
                let key = match is_loaded {
                    true => Some(self.seal_key_for(from, (kind, version), true).await?),
                    false => None,
                };
                reply.send(key)
            }
        })
    }
}
