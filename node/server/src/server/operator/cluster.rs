//! Changes the members, leaders and feature level of the node's own cluster.

use super::handler::{Caller, Reply, confirm};
use crate::server::membership::{equip_learner, require_keys_without};
use crate::server::problems::has_majority;
use crate::server::state::NodeState;
use quorate_core::types::Outcome;
use quorate_deployment::pki::TrustError;
use quorate_deployment::pki::files::FILE_BYTES_MAX;
use quorate_deployment::pki::trust::bundle::Bundle;
use quorate_http::operator::OperatorError;
use quorate_http::problem::{self, Failure};
use quorate_http::routes::Handle;
use quorate_protocol::api::operator::*;
use quorate_raft::membership::{FinalizeError, MembershipError};
use std::time::Duration;

/// Longest wait for another node to become leader.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(5);

impl NodeState {
    /// Sends the caller to another node if this one is no member, and so has an outdated view.
    pub(super) fn require_membership(&self) -> Result<(), Failure> {
        let status = self.cluster.status();
        let is_alone = status.groups.iter().all(|group| !has_majority(self, group));
        let why = match status.refused {
            _ if status.removed => "is not a member".into(),
            Some(by) if is_alone => format!("is refused {by}"),
            _ => return Ok(()),
        };
        Err(Failure::unavailable(format!("node {} {why}; ask another node", status.node)))
    }
}

impl Handle<AddClusterNode> for NodeState {
    async fn handle(&self, by: Caller, add: AddClusterNode) -> Reply {
        self.require_membership()?;
        // The nodes of a restore are exactly those that `move-node --restore` has named.
        if self.home().is_some_and(|home| home.awaits_restore()) {
            let refusal = problem::REFUSED.because("this home has not finished its restore");
            return Err(refusal.next_step("run `quorate home restore` first, then add the node"));
        }
        let AddNode { node: id, address } = add.body;
        tracing::warn!(operator = by.name, node = id, "adding a node");
        self.cluster.add_learner(id, &address).await.map_err(membership_failure)?;
        let has_taken_slots = equip_learner(self, id).await?;
        self.cluster.promote(id).await.map_err(membership_failure)?;
        let mut done = format!("Added node {id} at {address}. It votes in every group.");
        if has_taken_slots && self.slots.in_use().iter().any(|slot| !slot.provider.kind().is_own())
        {
            let (role, name, own) = (self.config.role, &self.config.cluster, self.config.node);
            done += &format!(
                " It has the passphrases and unlock shares of node {own} instead of its own; try them with `quorate {role} keys check {name}`."
            );
        }
        confirm(done)
    }
}

impl Handle<RemoveClusterNode> for NodeState {
    async fn handle(&self, by: Caller, remove: RemoveClusterNode) -> Reply {
        self.require_membership()?;
        let RemoveNode { node: id, skip_lost } = remove.body;
        tracing::warn!(operator = by.name, node = id, skip_lost, "removing a node");
        let own = self.trust_sync.store().newest_own();
        let exists = own.endpoints.contains_key(&id) || own.removed_nodes.contains(&id);
        let is_current =
            self.cluster.status().groups.iter().all(|g| has_majority(self, g) && !g.is_behind);
        require_keys_without(self, id).await?;
        let done = match self.cluster.remove_node(id, skip_lost).await {
            Ok(()) => format!("Removed node {id}. Its id cannot be used again."),
            Err(MembershipError::NoMember(_)) if !is_current => {
                return Err(Failure::unavailable(
                    "this node may not know the newest members; ask another node",
                ));
            }
            // The reply to an earlier attempt may have been lost.
            Err(MembershipError::NoMember(_)) if exists => {
                format!("Node {id} is not a member, so nothing has changed.")
            }
            Err(error) => return Err(membership_failure(error)),
        };
        let revoke = self.revoke_command(id);
        confirm(format!(
            "{done} Next, stop its service for good, and revoke its certificate: {revoke}"
        ))
    }
}

impl Handle<RaiseFeatureLevel> for NodeState {
    async fn handle(&self, by: Caller, _: RaiseFeatureLevel) -> Reply {
        tracing::warn!(operator = by.name, "finalizing an upgrade");
        let (name, before) = (&self.config.cluster, self.cluster.feature_level());
        let level = self.cluster.finalize_upgrade().await.map_err(|error| match error {
            FinalizeError::Outdated { .. } | FinalizeError::Unreachable { .. } => {
                problem::REFUSED.because(error)
            }
            FinalizeError::NoMember => Failure::unavailable(error),
            FinalizeError::Unconfirmed { .. } => {
                Failure::unavailable(error).outcome(Outcome::Unknown)
            }
        })?;
        let (level, since) = (level.number, level.since);
        confirm(match level > before {
            true => format!(
                "Raised the feature level of {name} to {level}. Versions before {since} no longer start."
            ),
            false => format!(
                "{name} is already at feature level {level}, the highest that its nodes support."
            ),
        })
    }
}

impl Handle<ChangeLeader> for NodeState {
    async fn handle(&self, _: Caller, change: ChangeLeader) -> Reply {
        let TransferLeader { group: id, to } = change.body;
        let unknown = || problem::INVALID.because(format!("there is no group {id}"));
        let group = self.cluster.group(id).ok_or_else(unknown)?;
        let status = group.status();
        if !group.is_leader() {
            return Err(OperatorError::NotLeader { leader: status.leader }.into());
        }
        if !status.voters.contains_key(&to) {
            let voters: Vec<_> = status.voters.keys().map(u64::to_string).collect();
            let detail = format!("node {to} is not a voter; the voters are {}", voters.join(", "));
            return Err(problem::INVALID.because(detail));
        }
        if !self.cluster.is_reachable(to).await {
            return Err(
                problem::REFUSED.because(format!("node {to} does not answer; start it first"))
            );
        }
        group.transfer_to(to).await.map_err(|e| problem::REFUSED.because(e))?;
        let mut leadership = group.leadership();
        let elected = leadership.wait_for(|l| l.leader == Some(to));
        if !matches!(tokio::time::timeout(TRANSFER_WAIT_MAX, elected).await, Ok(Ok(_))) {
            let detail = format!("node {to} has not become the leader of group {id} yet");
            return Err(Failure::unavailable(detail).outcome(Outcome::Unknown));
        }
        confirm(format!("Made node {to} the leader of group {id}."))
    }
}

// Every bundle that fits into a file must fit into a request.
const _: () = assert!(FILE_BYTES_MAX as usize <= OPERATOR_BODY_BYTES_MAX);

impl Handle<GetTrust> for NodeState {
    async fn handle(&self, _: Caller, _: GetTrust) -> Reply<TrustView> {
        Ok(self.trust_sync.view())
    }
}

impl Handle<InstallTrust> for NodeState {
    async fn handle(&self, by: Caller, install: InstallTrust) -> Reply {
        let bundle: Bundle = serde_json::from_str(install.body.0.get())
            .map_err(|e| problem::BODY_INVALID.because(format!("invalid body: {e}")))?;
        super::home::require_needed_custodians(self, &bundle)?;
        let signed = bundle.members[&bundle.issuer].descriptor.level;
        if signed > self.cluster.feature_level() {
            let (name, level) = (&self.config.cluster, self.cluster.feature_level());
            return Err(problem::REFUSED
                .because(format!(
                    "the descriptor has feature level {signed}, but {name} has {level}"
                ))
                .next_step(format!(
                    "upgrade all nodes, and run `quorate cluster finalize-upgrade {name}`"
                )));
        }
        let names = bundle.members.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let revoked = &bundle.members[&bundle.issuer].descriptor.revoked_people;
        let people = bundle.people.iter().filter(|person| !revoked.contains(&person.number));
        let people = people.map(|person| person.name.as_str()).collect::<Vec<_>>().join(", ");
        tracing::warn!(operator = by.name, names, "installing a trust bundle");
        self.trust_sync.install(bundle).await.map_err(|e| match e {
            TrustError::Bundle(_) => problem::REFUSED
                .because(e)
                .next_step("use the newest copy of the company's directory, or repair this one as docs/operations/join.md says"),
            _ => Failure::unavailable(e).outcome(Outcome::Unknown),
        })?;
        confirm(format!("Node {} trusts {names}. People with access: {people}.", self.config.node))
    }
}

fn membership_failure(error: MembershipError) -> Failure {
    use MembershipError::*;
    match error {
        Refused { .. } | LastVoter(_) | NoMajority { .. } => problem::REFUSED.because(error),
        TooFewCopies { .. } => problem::REFUSED.because(error).next_step(
            "the nodes copy missing chunks in the background; check that they run and have free space, then repeat the command",
        ),
        NoMember(_) => problem::INVALID.because(error),
        Unreachable { node, .. } => Failure::unavailable(error).next_step(format!(
            "if node {node} is not running, start it with `quorate-node enrol node-{node}.token`; otherwise unlock it, or check its address and log. Then repeat the command"
        )),
        Step { .. } => Failure::unavailable(error).outcome(Outcome::Unknown),
    }
}
