//! Unattended restart: a peer hands the keys to a node that had them recently.
//!
//! Nodes regularly challenge each other to prove that they have a key. A restarted node asks its
//! peers for the keys. A peer that saw a proof within the last 15 minutes logs the handover and
//! then sends them. The proof counts once, and `apply` refuses a second handover within 15 minutes
//! from any peer. A node that an operator locked does not ask.
//!
//! The keys are sealed to the transfer key that the proof covered. So an attacker who steals a
//! running node's disk and replaces it within that window gets them; the threat model lists this.

use crate::consensus::internal::{Report, SealedKeys, to_node};
use crate::key_versions::ring::fingerprint_of;
use crate::options::TaskResult;
use crate::unlock::transfer::{Recipient, SentKeys, Transfers};
use quorate_core::types::NodeId;
use quorate_custody::is_key_in_use;
use quorate_platform::join_few;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const PROVE_EVERY: Duration = Duration::from_secs(20);
const PEER_WAIT_MAX: Duration = Duration::from_secs(2);
const ASK_EVERY: Duration = Duration::from_secs(2);

impl Transfers {
    /// Logs a handover, if this node saw a proof for the same transfer key within the window.
    pub(crate) async fn handover(&self, to: &Recipient) -> TaskResult {
        if !self.keys.unlocked() {
            return Err("this node is also locked".into());
        }
        let proof = {
            let mut r = self.restart.lock();
            let is_valid = r.proved.get(&to.node).is_some_and(|(at, key)| {
                at.elapsed() < self.options.handover_max && *key == to.transfer_key.hash()
            });
            if is_valid { r.proved.remove(&to.node) } else { None }
        };
        let proof = proof.ok_or("it did not prove its keys here within the window")?;
        self.proposer.report(Report::HandingOver(to.node)).await.inspect_err(|_| {
            // No keys were sent, so the proof stays valid until its original deadline.
            self.restart.lock().proved.entry(to.node).or_insert(proof);
        })
    }

    pub(crate) async fn hand_keys_to(&self, node: NodeId) -> TaskResult<SealedKeys> {
        let to = self.challenge(node).await?;
        if to.shared.is_some() {
            return Err(format!("node {node} still has its keys").into());
        }
        self.handover(&to).await?;
        self.seal_keys(&to, None)
    }

    /// Unlocks this node with the keys and slots of `from`, if that knows a key that is in use.
    pub(crate) async fn accept_handover(&self, from: NodeId, sealed: &SealedKeys) -> TaskResult {
        let SentKeys { keys, slots } = self.unseal_keys(from, sealed)?;
        let keys = BTreeMap::from_iter(keys.into_iter().map(|(id, key)| (id, key.take())));
        let is_ours = keys.iter().any(|(id, key)| {
            self.replica
                .view(|kv| is_key_in_use(kv, *id, &fingerprint_of(id.0, key)))
                .unwrap_or(false)
        });
        if !is_ours {
            return Err("none of them is in use here".into());
        }
        self.keys.with_vault(move |vault| vault.restore(&slots, keys)).await
    }

    /// Challenges all peers, at most once in [`PROVE_EVERY`].
    pub(crate) async fn challenge_peers(&self) {
        if !self.keys.unlocked() {
            return;
        }
        {
            let mut r = self.restart.lock();
            if r.challenged.is_some_and(|at| at.elapsed() < PROVE_EVERY) {
                return;
            }
            r.challenged = Some(Instant::now());
            let max = self.options.handover_max;
            r.proved.retain(|_, (at, _)| at.elapsed() < max);
        }
        join_few(self.replica.other_nodes().into_iter().map(|n| self.challenge(n))).await;
    }

    /// Asks the peers for this node's keys. Returns whether the node is now unlocked.
    pub(crate) async fn request_handover(&self) -> bool {
        {
            let mut r = self.restart.lock();
            let max = self.options.handover_max;
            let until = *r.asks_until.get_or_insert_with(|| Instant::now() + max);
            let early = r.asked.is_some_and(|at| at.elapsed() < ASK_EVERY);
            if !r.may_ask || early || Instant::now() > until {
                return false;
            }
            r.asked = Some(Instant::now());
        }
        {
            let vault = self.keys.vault.lock();
            if vault.is_new() || vault.is_locked_by_operator() {
                return false;
            }
        }
        // A handover works once, so first apply enough of the log to check the keys.
        if !self.replica.view(quorate_custody::overview).is_ok_and(|state| state.wrapping.is_some())
        {
            return false;
        }
        for node in self.replica.other_nodes() {
            let reply = self.replica.ask_node(node, to_node::HandOver, PEER_WAIT_MAX * 2).await;
            let Ok(sealed) = reply else { continue };
            // An operator may have locked the node in the meantime.
            if !self.restart.lock().may_ask {
                return false;
            }
            match self.accept_handover(node, &sealed).await {
                Ok(()) => {
                    self.restart.lock().may_ask = false;
                    self.replica.consensus.may_lead(true);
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
        self.restart.lock().may_ask = false;
        self.restart.lock().proved.clear();
        // The proof at an unreachable peer expires with the window.
        let forget = |node| self.replica.ask_node(node, to_node::Forget, PEER_WAIT_MAX);
        join_few(self.replica.other_nodes().into_iter().map(forget)).await;
    }

    pub(crate) fn forget_proof(&self, node: NodeId) {
        self.restart.lock().proved.remove(&node);
    }
}
