//! Requests between the nodes of one custodian: clocks, key transfers and forwarding.
//!
//! Keys travel over mutual TLS, and are stored nowhere but in the vaults.

use crate::consensus::{PEER_WAIT_MAX, Peers, unexpected};
use crate::custodian::{Custodian, TaskResult};
use crate::key_versions::ring::fingerprint_of;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_core::types::{NodeId, Secret, WallMs, codec};
use quorate_custody::{AttestKey, Command, Effect, KeyEvent, KeyEventKind, KeyKind, NodeStarted};
use quorate_log::publish::WitnessRefusal;
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use zeroize::{ZeroizeOnDrop, Zeroizing};

const FORMAT: u8 = 1;

/// A key in a message. It deliberately has no `Debug`.
#[derive(Serialize, Deserialize, ZeroizeOnDrop)]
pub struct KeyBytes([u8; 32]);

impl KeyBytes {
    pub(crate) fn of(key: &Secret<32>) -> Self {
        Self(*key.expose())
    }
    pub(crate) fn take(mut self) -> Secret<32> {
        Secret::take(&mut self.0)
    }
}

#[derive(Serialize, Deserialize)]
pub enum NodeRequest {
    Clock,
    /// Store this key version durably.
    Keep {
        kind: KeyKind,
        version: u32,
        key: KeyBytes,
    },
    /// Send this key version.
    Fetch {
        kind: KeyKind,
        version: u32,
    },
    Report(Report),
    IsUnlocked,
    /// Prove possession of this key version.
    Prove {
        kind: KeyKind,
        version: u32,
        challenge: [u8; 32],
    },
    /// Send all keys: the sender has restarted and is locked.
    HandOver,
    /// Forget the sender's proof of possession: an operator has locked it.
    Forget,
    AddCheckpoint(serde_bytes::ByteBuf),
    AuditSigned(String),
    /// List the key versions in the vault, even if it is locked.
    Versions,
}

/// A fact about a node that it asks the leader to record.
#[derive(Serialize, Deserialize)]
pub enum Report {
    Attested(AttestKey),
    Event(KeyEvent),
    Started(NodeStarted),
    /// The sender is about to hand its keys to this restarted node.
    HandingOver(NodeId),
}

#[derive(Serialize, Deserialize)]
pub enum NodeReply {
    Clock { now_ms: WallMs },
    Kept { fingerprint: [u8; 32] },
    Key { key: Option<KeyBytes> },
    Recorded,
    IsUnlocked(bool),
    Proof([u8; 32]),
    HandedOver { keys: Vec<(KeyKind, u32, KeyBytes)>, slots: Vec<serde_bytes::ByteBuf> },
    Cosigned(Result<String, WitnessRefusal>),
    AuditSigned(Result<(), String>),
    Versions(BTreeSet<(KeyKind, u32)>),
}

pub(crate) async fn ask(
    peers: &dyn Peers,
    node: NodeId,
    request: &NodeRequest,
) -> Result<NodeReply, String> {
    let body = Zeroizing::new(peers.call(node, codec::encode(FORMAT, request)).await?);
    let reply: Result<NodeReply, String> =
        codec::decode("reply of a custodian's node", FORMAT, &body).map_err(|e| e.to_string())?;
    reply.map_err(|reason| format!("node {node}: {reason}"))
}

/// Serves this custodian's other nodes. Register it only with `Allow::SameCluster`.
pub struct InternalService(pub(crate) Custodian);

#[async_trait]
impl Service for InternalService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let request = codec::decode("request of a custodian's node", FORMAT, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        let reply = self.0.answer_node(from.node, request).await.map_err(|e| e.to_string());
        Ok(codec::encode(FORMAT, &reply))
    }
}

impl Custodian {
    pub(crate) async fn ask_node(
        &self,
        node: NodeId,
        request: &NodeRequest,
        timeout: Duration,
    ) -> Result<NodeReply, String> {
        let reply = tokio::time::timeout(timeout, ask(&*self.0.peers, node, request)).await;
        reply.map_err(|_| format!("node {node} does not answer"))?
    }

    async fn answer_node(&self, from: NodeId, request: NodeRequest) -> TaskResult<NodeReply> {
        // A removed node keeps a valid certificate for some time, and must get no keys with it.
        if !self.0.consensus.members().contains(&from) && !matches!(request, NodeRequest::Clock) {
            return Err(format!("node {from} is not a member of this cluster").into());
        }
        Ok(match request {
            NodeRequest::Clock => NodeReply::Clock { now_ms: self.0.clock.system_ms() },
            NodeRequest::Prove { kind, version, challenge } => {
                let proof =
                    self.key_proof(self.0.consensus.node(), from, kind, version, &challenge);
                NodeReply::Proof(proof.ok_or("this key version is not loaded")?)
            }
            NodeRequest::Forget => {
                self.forget_proof(from);
                NodeReply::Recorded
            }
            NodeRequest::HandOver => self.hand_keys_to(from).await?,
            NodeRequest::Report(report) => {
                self.commit_report(from, report).await?;
                NodeReply::Recorded
            }
            NodeRequest::AddCheckpoint(body) => {
                NodeReply::Cosigned(self.add_checkpoint(&body).await?)
            }
            NodeRequest::AuditSigned(note) => {
                NodeReply::AuditSigned(self.audit_signed(note).await?)
            }
            NodeRequest::Versions => NodeReply::Versions(self.0.vault.lock().stored_versions()),
            NodeRequest::IsUnlocked => NodeReply::IsUnlocked(self.unlocked()),
            NodeRequest::Keep { kind, version, key } => {
                let key = key.take();
                let fingerprint = fingerprint_of(kind, &key);
                self.with_vault(move |vault| vault.keep(kind, version, key)).await?;
                NodeReply::Kept { fingerprint }
            }
            NodeRequest::Fetch { .. } if !self.may_have_keys(from, true).await => {
                return Err("the caller no longer has its keys; an operator must unlock it".into());
            }
            NodeRequest::Fetch { kind, version } => {
                NodeReply::Key { key: self.0.vault.lock().get(kind, version).map(KeyBytes::of) }
            }
        })
    }

    /// Records a report in the log, through the leader if this node is a follower.
    pub(crate) async fn report(&self, report: Report) -> TaskResult {
        let lead = self.0.consensus.lead();
        if lead.is_leader {
            return self.commit_report(self.0.consensus.node(), report).await;
        }
        let leader = lead.leader.ok_or("no leader is known")?;
        self.ask_node(leader, &NodeRequest::Report(report), PEER_WAIT_MAX).await?;
        Ok(())
    }

    async fn commit_report(&self, from: NodeId, report: Report) -> TaskResult {
        let command = match report {
            Report::Attested(c) if c.node == from => Command::AttestKey(c),
            Report::Event(c) if c.node == from => Command::KeyEvent(c),
            Report::Started(c) if c.node == from => Command::NodeStarted(c),
            Report::HandingOver(node) => {
                let reason = format!("node {from} hands its keys to node {node}, which restarted");
                tracing::warn!("keys: {reason}");
                let what = KeyEventKind::HandedOver;
                Command::KeyEvent(KeyEvent { node, operator: None, what, reason })
            }
            _ => return Err("a node may report only about itself".into()),
        };
        match self.submit(command).await?.into_value().effect {
            Effect::Done | Effect::Unchanged => Ok(()),
            other => Err(unexpected(other).into()),
        }
    }
}
