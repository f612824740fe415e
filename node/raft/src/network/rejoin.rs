//! Exchanges the messages that detect rolled-back nodes; see [`crate::acknowledged`].

use super::protocol::{Admission, to_member};
use super::router::Router;
use super::service::{Groups, Member, other_members};
use crate::GroupId;
use crate::acknowledged::{LogEnds, Standing};
use crate::group::Group;
use crate::processes::{Process, Sighting};
use quorate_core::types::NodeId;
use quorate_platform::join_few;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Pause before nodes that did not answer are asked again; doubles up to [`ASK_AGAIN_MAX`].
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// The backoff limits how often a removed node appears in its peers' logs.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(2);
/// Shorter than the interval between two broadcasts.
const BROADCAST_WAIT_MAX: Duration = Duration::from_millis(900);

impl Member {
    /// Returns the other nodes of the newest membership, with their addresses.
    async fn others(&self) -> Result<BTreeMap<NodeId, String>, String> {
        let read = self.group.raft().with_raft_state(|s| {
            let members = s.membership_state.effective();
            let all = members.nodes().map(|(id, n)| (*id, n.addr.clone()));
            all.collect::<BTreeMap<_, _>>()
        });
        let mut all = read.await.map_err(|e| e.to_string())?;
        all.remove(&self.group.node());
        Ok(all)
    }
}

/// Asks for admission whenever this process needs it. Runs until the cluster stops.
pub async fn request(groups: BTreeMap<GroupId, Arc<Member>>, router: Router) {
    let mut pause = ASK_AGAIN;
    loop {
        // Only between two rounds, so that no answer from before a suspension counts after it.
        router.processes.resume();
        if router.acknowledged.standing() != Standing::Asking {
            pause = ASK_AGAIN;
        } else if let Err(e) = ask_all(&groups, &router).await {
            tracing::error!("cannot rejoin the cluster: {e}");
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ASK_AGAIN_MAX);
    }
}

/// Admits this process if a peer agrees and none objects. Excludes it if it was rolled back.
async fn ask_all(groups: &BTreeMap<GroupId, Arc<Member>>, router: &Router) -> Result<(), String> {
    let mut others = BTreeMap::new();
    for member in groups.values() {
        others.extend(member.others().await?);
    }
    for (node, address) in &others {
        router.set_default_address(*node, address);
    }
    // The log may name only nodes that have left. Their successors call this node every second.
    let own = router.processes.describe().node;
    for Sighting { process: Process { node, address, listen, .. }, .. } in
        router.processes.running()
    {
        if node != own && !others.contains_key(&node) && router.known.has_met(node) {
            let address = address.unwrap_or_else(|| listen.to_string());
            router.set_address(node, &address);
            others.insert(node, address);
        }
    }
    let has: LogEnds = groups.iter().map(|(id, m)| (*id, m.end())).collect();
    let answers = join_few(others.keys().map(|node| router.rejoin(*node, has.clone()))).await;
    let heard: Vec<Admission> = answers.into_iter().flatten().collect();
    if heard.contains(&Admission::Contested) || (heard.is_empty() && !others.is_empty()) {
        return Ok(());
    }
    match heard.iter().find(|answer| **answer != Admission::Granted) {
        Some(Admission::RolledBack(why)) => router.acknowledged.exclude(*why),
        _ => router.processes.admit(),
    }
    Ok(())
}

/// Keeps this rolled-back node out of elections, and reports its logs to all members.
///
/// Called every second, so that peers that restart learn of the rollback too.
pub fn exclude(groups: &Groups, router: &Router) {
    let others = other_members(groups);
    let groups = groups.read().clone();
    let has: LogEnds = groups.iter().map(|(id, m)| (*id, m.end())).collect();
    groups.values().for_each(|member| member.group.may_lead(false));
    for node in others.into_keys() {
        let (router, has) = (router.clone(), has.clone());
        tokio::spawn(async move { router.rejoin(node, has).await });
    }
}

/// Tells the members of `group`, if this node leads it, what each of them acknowledged.
pub fn broadcast_acknowledged(group: &Group, router: &Router) {
    let ends = group.acknowledged();
    for (node, end) in &ends {
        router.acknowledged.learn(*node, group.id(), end);
    }
    for &(node, _) in ends.iter().filter(|(n, _)| *n != group.node()) {
        let (router, message) = (router.clone(), to_member::Acknowledged(group.id(), ends.clone()));
        // Errors are ignored: the next broadcast follows in a second.
        tokio::spawn(async move { router.ask(node, message, BROADCAST_WAIT_MAX).await.map(drop) });
    }
}
