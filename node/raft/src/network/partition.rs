//! Finds out whether a node without a confirmed leader is cut off, or only awaits an election.
//!
//! Requests wait for an election, but are refused by a node that is cut off.

use super::router::Router;
use crate::acknowledged::Standing;
use crate::group::Group;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_deployment::config::RaftOptions;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Pause between two rounds of questions once the node is cut off.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Keeps [`Group::is_cut_off`] current. Sends nothing while the leader is confirmed.
pub async fn watch(group: Group, router: Router, options: RaftOptions) {
    let contact = group.contact();
    let confirmed = async || {
        while contact.age_ms().is_none_or(|ms| ms > options.election_ms_max) {
            sleep(CHECK_EVERY / 4).await;
        }
    };
    loop {
        tokio::select! {
            biased;
            () = confirmed() => contact.set_cut_off(false),
            () = keep_asking(&group, &router, &options) => {}
        }
        sleep(CHECK_EVERY).await;
    }
}

async fn keep_asking(group: &Group, router: &Router, options: &RaftOptions) {
    let grace = Duration::from_millis(options.election_ms_min);
    let mut connected_at = Instant::now();
    loop {
        if timeout(grace, awaits_election(group, router, options)).await == Ok(true) {
            connected_at = Instant::now();
        }
        let cut_off = connected_at.elapsed() >= grace;
        group.contact().set_cut_off(cut_off);
        sleep(if cut_off { ASK_AGAIN } else { CHECK_EVERY }).await;
    }
}

/// Whether this node reaches a majority, and that majority has no leader either.
async fn awaits_election(group: &Group, router: &Router, options: &RaftOptions) -> bool {
    let own = group.status();
    if !own.has_member(group.node()) || router.acknowledged.standing() != Standing::Member {
        return false;
    }
    let others = own.voters.keys().filter(|node| **node != group.node());
    let mut answers: FuturesUnordered<_> = others.map(|n| router.status(*n, own.group)).collect();
    let mut reached = usize::from(own.voters.contains_key(&group.node()));
    // A peer may have received one more heartbeat from a leader that is gone.
    let newer_ms = own.confirmed_ms.unwrap_or(u64::MAX).saturating_sub(options.election_ms_min);
    let has_leader = |age_ms: u64| age_ms < newer_ms.min(options.election_ms_max);
    while reached <= own.voters.len() / 2 {
        match answers.next().await {
            Some(Ok(peer)) if peer.confirmed_ms.is_some_and(has_leader) => return false,
            Some(Ok(_)) => reached += 1,
            Some(Err(_)) => {}
            None => return false,
        }
    }
    true
}
