//! Exchanges the messages that detect rolled-back nodes; see [`crate::acknowledged`].

use super::protocol::Message;
use super::router::Router;
use super::service::{Groups, Member};
use crate::GroupId;
use crate::acknowledged::{LogEnds, Standing};
use crate::group::Group;
use futures::future::join_all;
use quorate_core::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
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

/// Asks until a peer has checked this node's logs, then admits or excludes this node.
pub async fn request(groups: BTreeMap<GroupId, Arc<Member>>, router: Router) {
    let known = &router.acknowledged;
    let mut pause = ASK_AGAIN;
    while known.standing() == Standing::Asking {
        let mut others = BTreeMap::new();
        for member in groups.values() {
            match member.others().await {
                Ok(of) => others.extend(of),
                Err(e) => return tracing::error!("cannot rejoin the cluster: {e}"),
            }
        }
        if others.is_empty() {
            return known.admit(); // No other node relied on this one.
        }
        for (node, address) in &others {
            router.set_address(*node, address);
        }
        let has: LogEnds = groups.iter().map(|(id, m)| (*id, m.end())).collect();
        let answers = join_all(others.keys().map(|node| router.rejoin(*node, has.clone()))).await;
        let heard: Vec<_> = answers.into_iter().flatten().collect();
        if let Some(why) = heard.iter().flatten().next() {
            return known.exclude(*why);
        }
        if !heard.is_empty() {
            return known.admit();
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ASK_AGAIN_MAX);
    }
}

/// Keeps this rolled-back node out of elections, and reports its logs to all members.
///
/// Called every second, so that peers that restart learn of the rollback too.
pub fn exclude(groups: &Groups, router: &Router) {
    let groups = groups.read().clone();
    let has: LogEnds = groups.iter().map(|(id, m)| (*id, m.end())).collect();
    let mut others = BTreeSet::new();
    for group in groups.values().map(|m| &m.group) {
        group.may_lead(false);
        let status = group.status();
        others.extend(status.voters.into_keys().chain(status.learners.into_keys()));
        others.remove(&group.node());
    }
    for node in others {
        let (router, has) = (router.clone(), has.clone());
        tokio::spawn(async move { router.rejoin(node, has).await.map(drop) });
    }
}

/// Tells the members of `group`, if this node leads it, what each of them acknowledged.
pub fn broadcast_acknowledged(group: &Group, router: &Router) {
    let ends = group.acknowledged();
    for (node, end) in &ends {
        router.acknowledged.learn(*node, group.id(), end);
    }
    for &(node, _) in ends.iter().filter(|(n, _)| *n != group.node()) {
        let (router, message) = (router.clone(), Message::Acknowledged(group.id(), ends.clone()));
        // Errors are ignored: the next broadcast follows in a second.
        tokio::spawn(async move { router.ask(node, message, BROADCAST_WAIT_MAX).await.map(drop) });
    }
}
