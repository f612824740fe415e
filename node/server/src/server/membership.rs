//! What a node needs before it votes, and what must stay when one leaves: key slots and keys.
//!
//! A learner takes the key slots of the voter that adds it. Of its own slots, it keeps only those
//! that it opens by itself, because a TPM or a token may belong to one machine.
//!
//! A custodian's founding nodes vote from their first start, because raft must run before a key
//! version can come into use. If the first node began alone, it would be a majority, and shares
//! could depend on one disk.

use super::state::NodeState;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_authz::unlock::{SlotSummary, TABLE_BYTES_MAX};
use quorate_core::types::{NodeId, codec};
use quorate_http::problem::{self, Failure};
use quorate_net::peer::{CallError, PeerClient, PeerIdentity, Service, ServiceError, services};
use quorate_net::workers::{Next, WorkResult, Workers};
use quorate_platform::join_few;
use quorate_raft::cluster::{Cluster, WeakCluster};
use quorate_raft::group::Group;
use quorate_vault::Slots;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) const IN_FLIGHT_MAX: usize = 4;
const FORMAT: u8 = 1;
/// Shorter than the client's timeout, so that the client learns the reason.
const WAIT_MAX: Duration = Duration::from_secs(10);
const COMPARE_EVERY: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

/// A learner becomes a voter of group 0 first.
fn voters(cluster: &Cluster) -> BTreeSet<NodeId> {
    cluster.group(0).iter().flat_map(|group| group.status().voters.into_keys()).collect()
}

/// Takes the key slots of a voter, while this node has no vote.
///
/// An empty request asks for this node's [`SlotSummary`] instead.
pub(super) struct SlotService {
    pub slots: Arc<Slots>,
    pub cluster: WeakCluster,
    pub peers: PeerClient,
}

impl SlotService {
    pub fn start(self: &Arc<Self>, workers: &Workers) {
        let worker = workers.add("compare-slots").start_after(COMPARE_EVERY);
        worker.backoff_max(COMPARE_EVERY).spawn_fn(self, Self::compare);
    }

    /// Fails while this node and another voter have different slots.
    async fn compare(self: Arc<Self>) -> WorkResult {
        let own = self.peers.own();
        let mut others = self.cluster.upgrade().map(|cluster| voters(&cluster)).unwrap_or_default();
        if !others.remove(&own.node) {
            return Ok(Next::After(COMPARE_EVERY));
        }
        for node in others {
            let to = PeerIdentity { node, ..own.clone() };
            let reply =
                self.peers.call(&to, services::SLOTS, Vec::<u8>::new(), COMPARE_EVERY).await;
            // The cluster's status reports unreachable nodes.
            let Some(reply) = reply.ok().filter(|r| r.len() <= TABLE_BYTES_MAX) else { continue };
            let theirs: SlotSummary = codec::decode("summary of key slots", FORMAT, &reply)?;
            if !self.slots.vault.lock().summary().agrees_with(&theirs) {
                let why = format!(
                    "nodes {} and {node} have different key slots, so a former secret may still open one; see \"A node missed a change\" in docs/operations/keys.md",
                    own.node
                );
                return Err(why.into());
            }
        }
        Ok(Next::After(COMPARE_EVERY))
    }
}

#[async_trait]
impl Service for SlotService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        if body.is_empty() {
            return Ok(codec::encode(FORMAT, &self.slots.vault.lock().summary()));
        }
        let is_joining = self.cluster.upgrade().is_some_and(|cluster| {
            let is_learner = |group: Group| group.status().learners.contains_key(&cluster.node());
            cluster.group(0).is_some_and(is_learner) && voters(&cluster).contains(&from.node)
        });
        if !is_joining || body.len() > TABLE_BYTES_MAX {
            return Err(ServiceError::Forbidden("only a learner takes a voter's slots".into()));
        }
        let slots = codec::decode("key slots", FORMAT, &body)
            .map_err(|e| ServiceError::Invalid(e.to_string()))?;
        self.slots.take_from_peer(slots).await.map_err(|e| ServiceError::Invalid(e.to_string()))?;
        Ok(Vec::new())
    }
}

/// Gives a learner this node's slots, and waits until it has a custodian's keys.
///
/// Returns false if `id` votes already.
pub(super) async fn equip_learner(node: &NodeState, id: NodeId) -> Result<bool, Failure> {
    let (to, until) =
        (PeerIdentity { node: id, ..node.peers.own().clone() }, Instant::now() + WAIT_MAX);
    let name = &node.config.cluster;
    while !voters(&node.cluster).contains(&id) {
        if !voters(&node.cluster).contains(&node.config.node) {
            return Err(Failure::unavailable("this node has no vote; ask another node"));
        }
        let body = codec::encode(FORMAT, &node.slots.in_use());
        let why = match (
            node.peers.call(&to, services::SLOTS, body, WAIT_MAX).await,
            node.custodian(),
        ) {
            (Ok(_), None) => return Ok(true),
            (Ok(_), Some(custodian)) => match custodian.has_keys(id).await {
                Ok(true) => return Ok(true),
                Ok(false) => "it has not received the keys yet".into(),
                Err(why) => why.to_string(),
            },
            (Err(CallError::Refused(ServiceError::Invalid(why))), _) => {
                let role = node.config.role;
                return Err(problem::REFUSED.because(format!("node {id} stays a learner: {why}")).next_step(format!(
                    "if its kind of slot is wrong, remove and revoke it, run `quorate {role} allow-slot DIR KIND` with the kind that {name} uses, and make another node"
                )));
            }
            (Err(e), _) => e.to_string(),
        };
        if Instant::now() > until {
            let failure = Failure::unavailable(format!("node {id} stays a learner: {why}"));
            return Err(
                failure.next_step(format!("see the log of node {id}, and repeat the command"))
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(false)
}

/// Refuses to let a custodian's voter go, unless another one confirms that it has all keys.
pub(super) async fn require_keys_without(node: &NodeState, id: NodeId) -> Result<(), Failure> {
    let mut others = voters(&node.cluster);
    // Raft refuses to remove the last voter.
    let applies = others.remove(&id) && !others.is_empty();
    let Some(custodian) = node.custodian().filter(|_| applies) else { return Ok(()) };
    let answers = join_few(others.into_iter().map(|other| custodian.has_keys(other))).await;
    if answers.contains(&Ok(true)) {
        return Ok(());
    }
    let what = format!("node {id} stays, because no other voter confirms that it has the keys");
    let failure = match answers.into_iter().find_map(Result::err) {
        Some(why) => Failure::unavailable(format!("{what}: {why}")),
        None => problem::REFUSED.because(what),
    };
    let name = &node.config.cluster;
    Err(failure
        .next_step(format!("see `quorate custodian status {name}`, and unlock or add a node")))
}
