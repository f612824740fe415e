//! Between the nodes of one custodian: clocks, and key versions on their way
//! from the node that drew them to the others. Mutual TLS inside the cluster;
//! a key is in memory at both ends and on disk nowhere but in the vaults.

use crate::key_versions::ring::fingerprint_of;
use crate::key_versions::vault::VaultProblem;
use crate::log::witness::Cosignature;
use crate::{Custodian, Peers, Ring};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_core::types::{NodeId, Secret, WallMs, codec};
use quorate_custody::{AttestKey, Command, KeyEvent, KeyKind, NodeStarted};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use zeroize::{Zeroize, Zeroizing};

const FORMAT: u8 = 1;

/// 32 key bytes on the wire; wiped when dropped, printed by nobody.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyBytes([u8; 32]);

impl KeyBytes {
    pub(crate) fn of(key: &Secret<32>) -> Self {
        Self(*key.expose())
    }
    pub(crate) fn take(mut self) -> Secret<32> {
        Secret::take(&mut self.0)
    }
}
impl Drop for KeyBytes {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

/// What one node asks another.
#[derive(Serialize, Deserialize)]
pub(crate) enum Ask {
    /// What time is it?
    Clock,
    /// Make this key version durable.
    Keep { kind: KeyKind, version: u32, key: KeyBytes },
    /// Give me this key version.
    Fetch { kind: KeyKind, version: u32 },
    /// I made this key version durable: record it (to the leader).
    Attested { kind: KeyKind, version: u32, fingerprint: [u8; 32] },
    /// Are your keys loaded?
    Standing,
    /// This happened to my keys: record it (to the leader).
    Event { event: KeyEvent },
    /// Prove that you hold this key version.
    Prove { kind: KeyKind, version: u32, challenge: [u8; 32] },
    /// I restarted and am locked: hand me the keys.
    HandOver,
    /// My operators locked me: forget what I proved.
    Forget,
    /// I hand keys to a restarted node: record it first (to the leader).
    HandingOver { node: NodeId },
    /// Somebody asks this custodian to cosign a checkpoint (to the leader).
    AddCheckpoint { body: serde_bytes::ByteBuf },
    /// I started and run this: record it (to the leader).
    Started { started: NodeStarted },
    /// An auditor signed for the log: record it (to the leader).
    AuditSigned { note: String },
}

/// One key version on the wire.
#[derive(Serialize, Deserialize)]
pub(crate) struct Handed {
    pub(crate) kind: KeyKind,
    pub(crate) version: u32,
    pub(crate) key: KeyBytes,
}

/// What it answers.
#[derive(Serialize, Deserialize)]
pub(crate) enum Told {
    Clock {
        now_ms: WallMs,
    },
    /// Durable here, under this fingerprint.
    Kept {
        fingerprint: [u8; 32],
    },
    Key {
        key: Option<KeyBytes>,
    },
    Recorded,
    No {
        reason: String,
    },
    Standing {
        open: bool,
    },
    Proof {
        proof: [u8; 32],
    },
    /// Every key version, and the key slots that the giver has.
    HandedOver {
        keys: Vec<Handed>,
        slots: Vec<serde_bytes::ByteBuf>,
    },
    /// Signature lines, or why there are none.
    Cosigned {
        answer: Cosignature,
    },
    /// Recorded, unless it was refused for this.
    AuditSigned {
        refused: Option<String>,
    },
}

/// Asks `node` and reads its answer.
pub(crate) async fn ask(peers: &dyn Peers, node: NodeId, what: &Ask) -> Result<Told, String> {
    let body = codec::encode(FORMAT, what);
    let answer = Zeroizing::new(peers.call(node, body).await?);
    let told = codec::decode("answer of a custodian's node", FORMAT, &answer);
    match told.map_err(|e| e.to_string())? {
        Told::No { reason } => Err(format!("node {node}: {reason}")),
        told => Ok(told),
    }
}

/// The service other nodes of this custodian call. Register it for
/// [`Allow::SameCluster`](quorate_net::peer::Allow::SameCluster) only.
pub struct InternalService(pub(crate) Custodian);

#[async_trait]
impl Service for InternalService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let what = codec::decode("question of a custodian's node", FORMAT, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        let told = self.0.tell(&from, what).await;
        Ok(codec::encode(FORMAT, &told))
    }
}

pub(crate) fn no(reason: impl Into<String>) -> Told {
    Told::No { reason: reason.into() }
}

impl Custodian {
    async fn tell(&self, from: &PeerIdentity, what: Ask) -> Told {
        // A node that was removed keeps a valid certificate for a while, and gets no key with it.
        let member = self.0.consensus.members().contains(&from.node);
        if !member && !matches!(what, Ask::Clock) {
            return no(format!("node {} is no member of this cluster", from.node));
        }
        match what {
            Ask::Clock => Told::Clock { now_ms: self.now() },
            Ask::Prove { kind, version, challenge } => {
                self.prove(from.node, kind, version, &challenge)
            }
            Ask::Forget => {
                self.forget_proof(from.node);
                Told::Recorded
            }
            Ask::HandOver => self.hand_keys_to(from.node).await,
            Ask::HandingOver { node } => match self.record_handover(node, from.node).await {
                Ok(()) => Told::Recorded,
                Err(e) => no(e),
            },
            Ask::AddCheckpoint { body } => match self.add_checkpoint(&body).await {
                Ok(answer) => Told::Cosigned { answer },
                Err(e) => no(e.to_string()),
            },
            Ask::AuditSigned { note } => match self.audit_signed(note).await {
                Ok(taken) => Told::AuditSigned { refused: taken.err() },
                Err(e) => no(e.to_string()),
            },
            Ask::Standing => Told::Standing { open: self.unlocked() },
            Ask::Event { event } if event.node != from.node => no("a node speaks for itself only"),
            Ask::Started { started } if started.node != from.node => {
                no("a node speaks for itself only")
            }
            Ask::Started { started } => match self.submit(Command::NodeStarted(started)).await {
                Ok(_) => Told::Recorded,
                Err(e) => no(e.to_string()),
            },
            Ask::Event { event } => match self.submit(Command::KeyEvent(event)).await {
                Ok(_) => Told::Recorded,
                Err(e) => no(e.to_string()),
            },
            Ask::Keep { kind, version, key } => {
                let key = key.take();
                let fingerprint = fingerprint_of(kind, &key);
                match self.keep_key(kind, version, key).await {
                    Ok(()) => Told::Kept { fingerprint },
                    Err(e) => no(e.to_string()),
                }
            }
            Ask::Fetch { .. } if !self.may_have_keys(from.node, true).await => {
                no("it does not hold the keys that it held; its people must unlock it")
            }
            Ask::Fetch { kind, version } => {
                let vault = self.0.vault.lock().expect("no holder panics");
                let key = vault.get(kind, version).map(KeyBytes::of);
                Told::Key { key }
            }
            Ask::Attested { kind, version, fingerprint } => {
                let command =
                    Command::AttestKey(AttestKey { kind, version, fingerprint, node: from.node });
                match self.submit(command).await {
                    Ok(_) => Told::Recorded,
                    Err(e) => no(e.to_string()),
                }
            }
        }
    }

    /// Makes a key version durable here and loads it.
    pub(crate) async fn keep_key(
        &self,
        kind: KeyKind,
        version: u32,
        key: Secret<32>,
    ) -> Result<(), VaultProblem> {
        self.with_vault(move |vault| vault.keep(kind, version, key)).await
    }

    /// Destroys a key version here and unloads it.
    pub(crate) async fn destroy_key(
        &self,
        kind: KeyKind,
        version: u32,
    ) -> Result<(), VaultProblem> {
        self.with_vault(move |vault| vault.destroy(kind, version)).await?;
        if kind == KeyKind::Sealing {
            self.0.cache.forget_sealing(version);
        }
        Ok(())
    }

    /// Changes the vault off the async threads (it syncs files), then the ring.
    pub(crate) async fn with_vault<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut crate::Vault) -> Result<T, VaultProblem> + Send + 'static,
    ) -> Result<T, VaultProblem> {
        let inner = self.0.clone();
        let work = move || {
            let mut vault = inner.vault.lock().expect("no holder panics");
            let done = change(&mut vault)?;
            *inner.ring.write().expect("no writer panics") = Arc::new(Ring::of(&vault));
            inner.open.store(vault.is_open(), Ordering::Release);
            Ok(done)
        };
        tokio::task::spawn_blocking(work)
            .await
            .unwrap_or_else(|e| Err(VaultProblem::Random(format!("the vault's task ended: {e}"))))
    }
}
