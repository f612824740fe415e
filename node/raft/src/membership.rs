//! Adds and removes nodes in all groups of a running cluster, and finalizes its upgrades.
//!
//! Node ids are never reused.

use super::GroupId;
use super::cluster::{Cluster, caught_up};
use super::group::{Change, Group, GroupStatus};
use super::network::protocol::{RequestError, to_member};
use super::network::router::ASK_WAIT_MAX;
use super::network::service::other_members;
use futures::future::try_join_all;
use quorate_core::types::NodeId;
use quorate_core::version::{Build, FeatureLevel, Version};
use quorate_platform::boxed;
use quorate_platform::join_few;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Time for one step in one group. It allows for two elections, and is shorter than the client's
/// timeout, so that the client learns the reason.
const STEP_WAIT_MAX: Duration = Duration::from_secs(20);
/// Longest wait for a new node to get all of a group's state.
pub const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(3_600);
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// Why a membership change failed. A partial change can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("node {node} cannot join: {reason}")]
    Refused { node: NodeId, reason: String },
    #[error("node {node} at {address} does not answer: {reason}")]
    Unreachable { node: NodeId, address: String, reason: String },
    #[error("node {0} is not a member of this cluster")]
    NoMember(NodeId),
    #[error("node {0} is the only voter left; add another one first")]
    LastVoter(NodeId),
    #[error(
        "removing node {node} would leave no majority, because node {silent} does not answer; start or remove that one first"
    )]
    NoMajority { node: NodeId, silent: NodeId },
    #[error("node {node} cannot join or leave the voters of group {group} yet: {reason}")]
    TooFewCopies { node: NodeId, group: GroupId, reason: String },
    #[error("group {group}: {reason}; repeat the command to resume")]
    Step { group: GroupId, reason: String },
}

/// Why an upgrade was not finalized.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FinalizeError {
    #[error("this node is not an active member of its cluster; ask another one")]
    NoMember,
    #[error(
        "node {node} does not answer: {reason}; start it or remove it, then repeat the command"
    )]
    Unreachable { node: NodeId, reason: String },
    #[error("node {node} still runs version {version}; upgrade it to {newest} first")]
    Outdated { node: NodeId, version: Version, newest: Version },
    #[error("node {node} has not stored the new feature level: {reason}; repeat the command")]
    Unconfirmed { node: NodeId, reason: String },
}

impl Cluster {
    /// Raises the feature level to the highest that the nodes support, if all support the same.
    ///
    /// Returns the level once all nodes have stored it. Safe to repeat.
    #[boxed]
    pub async fn finalize_upgrade(&self) -> Result<FeatureLevel, FinalizeError> {
        let (router, own) = (&self.0.router, (self.node(), Build::current()));
        if !self.groups().iter().all(|group| group.status().has_member(own.0)) {
            return Err(FinalizeError::NoMember);
        }
        let others = other_members(&self.0.groups);
        let builds = try_join_all(others.keys().map(|&node| async move {
            match router.identify(node).await {
                Ok((_, process)) => Ok((node, process.build)),
                Err(e) => Err(FinalizeError::Unreachable { node, reason: e.to_string() }),
            }
        }));
        let mut builds = builds.await?;
        builds.push(own);
        builds.sort_by_key(|(node, build)| (build.level_max, *node));
        let ((node, oldest), (_, newest)) = (builds[0], builds[builds.len() - 1]);
        if oldest.level_max < newest.level_max {
            let (version, newest) = (oldest.version, newest.version);
            return Err(FinalizeError::Outdated { node, version, newest });
        }
        let level = FeatureLevel::new(oldest.level_max);
        let unconfirmed = |node, reason| FinalizeError::Unconfirmed { node, reason };
        router.processes.level.raise(level).map_err(|reason| unconfirmed(own.0, reason))?;
        for node in others.into_keys() {
            let stored = router.exchange_presence(node, CHANGE_WAIT_MAX).await;
            stored.map_err(|e| unconfirmed(node, e.to_string()))?;
        }
        Ok(level)
    }

    /// Adds `node` to every group as a learner, and promotes it once it has caught up.
    ///
    /// Takes as long as copying the state. Calling it again resumes.
    pub async fn add_node(&self, node: NodeId, address: &str) -> Result<(), MembershipError> {
        self.add_learner(node, address).await?;
        self.promote(node).await
    }

    /// Does the first half of [`Self::add_node`]: `node` has caught up, but gets no vote.
    #[boxed]
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), MembershipError> {
        let router = &self.0.router;
        let refused = |reason: String| MembershipError::Refused { node, reason };
        if node == 0 {
            return Err(refused("node ids start at 1".into()));
        }
        let statuses = self.status().groups;
        for s in &statuses {
            if let Some(other) = s.voters.get(&node).filter(|a| *a != address) {
                return Err(refused(format!(
                    "the id is in use at {other}; to give that node a new address, use `move-node`"
                )));
            }
        }
        router.set_address(node, address);
        let (incarnation, process) = router.identify(node).await.map_err(|e| {
            MembershipError::Unreachable { node, address: address.into(), reason: e.to_string() }
        })?;
        router.known.may_join(node, incarnation).map_err(|e| refused(e.to_string()))?;
        let level = router.processes.level.get();
        process.build.check(level).map_err(|e| refused(e.to_string()))?;
        if process.level.number > level.number {
            return Err(refused("a later version created its data directory; empty it".into()));
        }
        let members: BTreeSet<NodeId> =
            statuses.iter().flat_map(|s| s.voters.keys().copied()).collect();
        for member in members.into_iter().filter(|m| *m != self.node() && *m != node) {
            // Members that are down cannot object; those that answer must agree.
            let question = to_member::MayJoin(node, incarnation);
            if let Err(RequestError::Answer(why)) = router.ask(member, question, ASK_WAIT_MAX).await
            {
                return Err(refused(format!("node {member} objects: {why}")));
            }
        }
        for group in self.groups() {
            self.step(&group, Change::AddLearner(node, address.into()), false).await?;
        }
        for group in self.groups() {
            self.wait_caught_up(&group, node).await?;
        }
        Ok(())
    }

    /// Makes a learner a voter of every group.
    #[boxed]
    pub async fn promote(&self, node: NodeId) -> Result<(), MembershipError> {
        for group in self.groups() {
            self.wait_caught_up(&group, node).await?;
            self.step(&group, Change::Promote(node), false).await?;
        }
        Ok(())
    }

    /// Removes `node` from every group. Its id is refused permanently.
    ///
    /// `skip_lost` gives up external data that only `node` may have, if it does not answer.
    #[boxed]
    pub async fn remove_node(&self, node: NodeId, skip_lost: bool) -> Result<(), MembershipError> {
        self.note_removals();
        let statuses: Vec<GroupStatus> = self.groups().iter().map(Group::status).collect();
        // An earlier attempt may have left the removal uncommitted.
        let has_applied =
            |group: &Group| group.reader().members().nodes().any(|(id, _)| *id == node);
        if !statuses.iter().any(|s| s.has_member(node)) && !self.groups().iter().any(has_applied) {
            return Err(MembershipError::NoMember(node));
        }
        if statuses.iter().any(|s| s.voters.len() == 1 && s.voters.contains_key(&node)) {
            return Err(MembershipError::LastVoter(node));
        }
        self.check_majority_without(node, &statuses).await?;
        // A refusal should leave the node in all groups.
        for group in self.groups() {
            self.wait_for_copies(&group, &Change::Remove(node), skip_lost).await?;
        }
        for group in self.groups() {
            self.step(&group, Change::Remove(node), skip_lost).await?;
        }
        if node != self.node() {
            self.0.router.known.mark_removed(&BTreeSet::from([node]));
        }
        Ok(())
    }

    /// Checks whether `node` answers now.
    #[boxed]
    pub async fn is_reachable(&self, node: NodeId) -> bool {
        node == self.node() || self.0.router.identify(node).await.is_ok()
    }

    /// Raft cannot cancel a change of voters, and commits nothing until most new voters answer.
    async fn check_majority_without(
        &self,
        node: NodeId,
        groups: &[GroupStatus],
    ) -> Result<(), MembershipError> {
        let others = other_members(&self.0.groups).into_keys().filter(|id| *id != node);
        let probes =
            others.map(|id| async move { self.0.router.identify(id).await.err().map(|_| id) });
        let down: Vec<NodeId> = join_few(probes).await.into_iter().flatten().collect();
        for voters in groups.iter().map(|s| &s.voters).filter(|v| v.contains_key(&node)) {
            let down: Vec<_> = down.iter().filter(|id| voters.contains_key(id)).collect();
            if let Some(&&silent) = down.first().filter(|_| 2 * down.len() + 1 >= voters.len()) {
                return Err(MembershipError::NoMajority { node, silent });
            }
        }
        Ok(())
    }

    /// Executes one step at the group's leader, retrying across elections.
    async fn step(
        &self,
        group: &Group,
        change: Change,
        skip_lost: bool,
    ) -> Result<(), MembershipError> {
        let (mut until, mut last_reason) = (None, String::new());
        loop {
            let checked = self.wait_for_copies(group, &change, skip_lost).await?;
            let until = *until.get_or_insert(Instant::now() + STEP_WAIT_MAX);
            self.update_addresses(&group.status());
            let leader = group.leadership().borrow().leader;
            let result = match leader {
                Some(l) if l == self.node() => group.change(change.clone(), checked).await,
                Some(l) => {
                    let message = to_member::Change(group.id(), change.clone(), checked);
                    let sent = self.0.router.ask(l, message, CHANGE_WAIT_MAX).await;
                    sent.map_err(|e| e.to_string())
                }
                None => Err("no leader".into()),
            };
            let Err(reason) = result else { return Ok(()) };
            if Instant::now() > until {
                return Err(MembershipError::Step { group: group.id(), reason });
            }
            if reason != last_reason {
                tracing::info!(group = group.id(), ?change, "retrying membership change: {reason}");
                last_reason = reason;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until the group's external data allow `change`. Returns the voters that this relies on.
    ///
    /// Data that are newer than this node's applied state are on a majority of these voters,
    /// which is enough for one change.
    async fn wait_for_copies(
        &self,
        group: &Group,
        change: &Change,
        skip_lost: bool,
    ) -> Result<Option<BTreeSet<NodeId>>, MembershipError> {
        let Some(external_data) = self.0.external_data.get() else { return Ok(None) };
        let voters = BTreeSet::from_iter(group.reader().members().voter_ids());
        let (node, wait) = match *change {
            Change::Promote(node) if !voters.contains(&node) => (node, CATCH_UP_WAIT_MAX),
            Change::Remove(node) if voters.contains(&node) => (node, STEP_WAIT_MAX),
            _ => return Ok(Some(voters)),
        };
        let group = group.id();
        match external_data.wait_for_copies(group, voters.clone(), node, skip_lost, wait).await {
            Ok(()) => Ok(Some(voters)),
            Err(reason) => Err(MembershipError::TooFewCopies { node, group, reason }),
        }
    }

    /// Waits until `node` has caught up.
    async fn wait_caught_up(&self, group: &Group, node: NodeId) -> Result<(), MembershipError> {
        let until = Instant::now() + CATCH_UP_WAIT_MAX;
        loop {
            let leader = group.leadership().borrow().leader;
            let status = match leader {
                Some(l) if l == self.node() => Some(group.status()),
                Some(l) => self.0.router.status(l, group.id()).await.ok(),
                None => None,
            };
            let there = |s: &GroupStatus| s.voters.contains_key(&node) || caught_up(s, node);
            if status.as_ref().is_some_and(there) {
                return Ok(());
            }
            if Instant::now() > until {
                let reason = format!("node {node} has not caught up");
                return Err(MembershipError::Step { group: group.id(), reason });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
