//! Unattended restart: a peer hands the keys to a node that had them recently.
//!
//! Nodes regularly challenge each other to prove that they have a key. A restarted node asks its
//! peers for the keys. A peer that saw a proof within the last 15 minutes logs the handover and
//! then sends them. The proof counts once, and `apply` refuses a second handover within 15 minutes
//! from any peer. A node that an operator locked does not ask.
//!
//! An attacker who steals a running node's disk and certificate and replaces it within that window
//! gets the keys; the threat model lists this.
//!
//! The same proof protects transfers of single key versions.

use crate::consensus::internal::{KeyBytes, NodeReply, NodeRequest, Report, ask};
use crate::custodian::{Custodian, TaskResult};
use crate::key_versions::vault::draw;
use quorate_core::crypto::keyslot;
use quorate_core::types::NodeId;
use quorate_custody::unlock::SlotPublic;
use quorate_custody::{KeyKind, VersionState};
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;

const PROVE_EVERY: Duration = Duration::from_secs(20);
const PEER_WAIT_MAX: Duration = Duration::from_secs(2);
/// Limit for the key versions that a node is challenged with.
const TRIES_MAX: usize = 8;
const ASK_EVERY: Duration = Duration::from_secs(2);

impl Custodian {
    /// Computes the proof that `prover` owes `verifier`, if this node has the key.
    pub(crate) fn key_proof(
        &self,
        prover: NodeId,
        verifier: NodeId,
        kind: KeyKind,
        version: u32,
        challenge: &[u8; 32],
    ) -> Option<[u8; 32]> {
        let vault = self.0.vault.lock();
        let key = vault.get(kind, version)?;
        Some(keyslot::key_held(key, prover, verifier, kind.as_str(), version, challenge))
    }

    /// Challenges `node` with keys that it attested. Returns `None` for a new node without any.
    async fn proves(&self, node: NodeId) -> Option<bool> {
        let own = self.0.consensus.node();
        let mut attested = Vec::new();
        for kind in [KeyKind::Wrapping, KeyKind::Sealing] {
            let rows = self.view(|kv| quorate_custody::versions(kv, kind));
            let Ok(rows) = rows else { return Some(false) };
            let of = rows.into_iter().rev().filter(|(_, r)| r.attested.contains(&node));
            attested.extend(of.map(|(v, r)| (kind, v, r.state)));
        }
        if attested.is_empty() {
            return None;
        }
        attested.retain(|(_, _, state)| *state != VersionState::Dropped);
        for (kind, version, _) in attested.into_iter().take(TRIES_MAX) {
            let Ok(challenge) = draw().map(|random| *random.expose()) else { return Some(false) };
            let Some(expected) = self.key_proof(node, own, kind, version, &challenge) else {
                continue;
            };
            let request = NodeRequest::Prove { kind, version, challenge };
            let call = ask(&*self.0.peers, node, &request);
            // A node that does not answer is not asked about its other versions.
            let Ok(reply) = tokio::time::timeout(PEER_WAIT_MAX, call).await else {
                return Some(false);
            };
            if let Ok(NodeReply::Proof(proof)) = reply
                && bool::from(proof.ct_eq(&expected))
            {
                self.0.restart.lock().proved.insert(node, Instant::now());
                return Some(true);
            }
        }
        Some(false)
    }

    /// Returns whether `node` may receive keys: it is new, or proves that it has one.
    ///
    /// With `window`, a recent proof also counts. That is logged as a handover.
    pub(crate) async fn may_have_keys(&self, node: NodeId, window: bool) -> bool {
        match self.proves(node).await {
            None | Some(true) => true,
            Some(false) if window => self.handover(node).await.is_ok(),
            Some(false) => false,
        }
    }

    /// Logs a handover to `node`, if this node saw its proof within the window.
    async fn handover(&self, node: NodeId) -> TaskResult {
        if !self.unlocked() {
            return Err("this node is also locked".into());
        }
        let at = self.0.restart.lock().proved.remove(&node);
        let at = at.filter(|at| at.elapsed() < self.0.options.handover_max);
        let at = at.ok_or("it did not prove its keys here within the window")?;
        self.report(Report::HandingOver(node)).await.inspect_err(|_| {
            // No keys were sent, so the proof stays valid until its original deadline.
            self.0.restart.lock().proved.entry(node).or_insert(at);
        })
    }

    pub(crate) async fn hand_keys_to(&self, node: NodeId) -> TaskResult<NodeReply> {
        self.handover(node).await?;
        let vault = self.0.vault.lock();
        if !vault.is_open() {
            return Err("this node is also locked".into());
        }
        let keys = vault.keys().map(|(kind, version, key)| (kind, version, KeyBytes::of(key)));
        let slots = vault.slots().map(|s| serde_bytes::ByteBuf::from(s.encode()));
        Ok(NodeReply::HandedOver { keys: keys.collect(), slots: slots.collect() })
    }

    /// Challenges all peers, at most once in [`PROVE_EVERY`].
    pub(crate) async fn challenge_peers(&self) {
        if !self.unlocked() {
            return;
        }
        {
            let mut r = self.0.restart.lock();
            if r.challenged.is_some_and(|at| at.elapsed() < PROVE_EVERY) {
                return;
            }
            r.challenged = Some(Instant::now());
            let max = self.0.options.handover_max;
            r.proved.retain(|_, at| at.elapsed() < max);
        }
        futures::future::join_all(self.other_nodes().into_iter().map(|n| self.proves(n))).await;
    }

    /// Asks the peers for this node's keys. Returns whether the node is now unlocked.
    pub(crate) async fn request_handover(&self) -> bool {
        {
            let mut r = self.0.restart.lock();
            let max = self.0.options.handover_max;
            let until = *r.asks_until.get_or_insert_with(|| Instant::now() + max);
            let early = r.asked.is_some_and(|at| at.elapsed() < ASK_EVERY);
            if !r.may_ask || early || Instant::now() > until {
                return false;
            }
            r.asked = Some(Instant::now());
        }
        {
            let vault = self.0.vault.lock();
            if vault.is_new() || vault.is_locked_by_operator() {
                return false;
            }
        }
        for node in self.other_nodes() {
            let reply = self.ask_node(node, &NodeRequest::HandOver, PEER_WAIT_MAX * 2).await;
            let Ok(NodeReply::HandedOver { keys, slots }) = reply else { continue };
            // An operator may have locked the node in the meantime.
            if !self.0.restart.lock().may_ask {
                return false;
            }
            let slots: Result<Vec<_>, _> = slots.iter().map(|s| SlotPublic::decode(s)).collect();
            let keys = keys.into_iter().map(|(kind, v, key)| ((kind, v), key.take())).collect();
            match self.with_vault(move |vault| vault.restore(&slots?, keys)).await {
                Ok(()) => {
                    self.0.restart.lock().may_ask = false;
                    self.0.consensus.may_lead(true);
                    tracing::warn!("keys: node {node} handed them over; this node is unlocked");
                    return true;
                }
                Err(e) => tracing::error!("cannot store the keys from node {node}: {e}"),
            }
        }
        false
    }

    /// After an operator's lock, stops asking for keys and tells the peers to forget the proof.
    pub(crate) async fn stay_locked(&self) {
        self.0.restart.lock().may_ask = false;
        self.0.restart.lock().proved.clear();
        // The proof at an unreachable peer expires with the window.
        let forget = |node| self.ask_node(node, &NodeRequest::Forget, PEER_WAIT_MAX);
        futures::future::join_all(self.other_nodes().into_iter().map(forget)).await;
    }

    pub(crate) fn forget_proof(&self, node: NodeId) {
        self.0.restart.lock().proved.remove(&node);
    }
}
