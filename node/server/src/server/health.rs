//! Liveness, readiness, metrics and state hashes of one node.

use super::state::NodeState;
use quorate_http::health::{GroupHash, HealthApi};
use quorate_raft::acknowledged::{Standing, advice};
use quorate_raft::group::NoSpace;

/// A node is ready if a majority confirmed its leaders within this many election timeouts.
const CONFIRMED_TIMEOUTS_MAX: u64 = 2;

pub(super) fn not_ready(node: &NodeState) -> Vec<String> {
    let mut reasons = node.workers.panics();
    reasons.extend(quorate_net::tasks::failure());
    let confirmed_ms_max = CONFIRMED_TIMEOUTS_MAX * node.config.raft.election_ms_max;
    let status = node.cluster.status();
    match node.cluster.standing() {
        Standing::Member => {}
        Standing::Asking => reasons.push("waiting for a peer to rule out a rollback".into()),
        Standing::Duplicate => reasons.push("another process runs as this node".into()),
        Standing::RolledBack(why) => {
            let advice = advice(&status.cluster, status.node);
            reasons
                .push(format!("closed: this node lost what it had acknowledged: {why}; {advice}"));
        }
    }
    for g in &status.groups {
        if let Some(why) = &g.stopped {
            reasons.push(format!("group {} stopped: {why}", g.group));
        } else if g.leader.is_none() {
            reasons.push(format!("group {} has no leader", g.group));
        } else if g.confirmed_ms.is_none_or(|ms| ms > confirmed_ms_max) {
            reasons.push(format!("group {} has no leader that a majority confirms", g.group));
        } else if g.last_applied == 0 {
            reasons.push(format!("group {} has applied nothing yet", g.group));
        }
    }
    if node.cluster.is_out_of_space() {
        reasons.push(NoSpace::Here.to_string());
    }
    if status.removed
        || node.trust_sync.store().is_removed(&status.cluster, status.node)
            && !node.config.is_drill()
    {
        reasons.push("this node was removed from its cluster".into());
    }
    if let Some(custodian) = node.custodian() {
        reasons.extend(custodian.require_signing_keys().err());
        if !custodian.unlocked() {
            reasons.push("locked: this node's keys are not loaded".into());
        }
        match custodian.status() {
            Err(e) => reasons.push(format!("the state cannot be read: {e}")),
            Ok(s) if s.closed.is_some() => reasons.push(
                "closed: it lost a part of its log that others cosigned, or its majority; its officers must accept the loss (docs/operations/incidents.md)".into(),
            ),
            // A member that the policy does not name still serves as a witness.
            Ok(s) if s.overview.policies.is_empty() && !matches!(custodian.charter(), Ok(Some(_))) => {
                reasons.push("no policy is approved yet".into())
            }
            Ok(s) if s.overview.sealing_expires_ms.is_none() => {
                reasons.push("no sealing key is in use yet".into())
            }
            Ok(s) if custodian.unlocked() && s.wrapping_loaded.is_empty() => {
                reasons.push("no key version is loaded here yet".into())
            }
            Ok(_) => {}
        }
    }
    reasons
}

impl HealthApi for NodeState {
    fn live(&self) -> Result<(), String> {
        let stopped: Vec<String> =
            self.cluster.status().groups.into_iter().filter_map(|g| g.stopped).collect();
        if stopped.is_empty() { Ok(()) } else { Err(stopped.join("; ")) }
    }

    fn not_ready(&self) -> Vec<String> {
        not_ready(self)
    }

    fn metrics(&self) -> String {
        quorate_net::metrics::handle().render()
            + &self.workers.metrics()
            + &super::expiry::metrics(self)
    }

    fn state_hash(&self) -> Result<Vec<GroupHash>, String> {
        let hashes = self.cluster.groups().into_iter().map(|g| {
            let (applied, hash) = g.state_hash().map_err(|e| e.to_string())?;
            Ok(GroupHash { group: g.id(), applied: applied.unwrap_or(0), hash: hex::encode(hash) })
        });
        hashes.collect()
    }
}
