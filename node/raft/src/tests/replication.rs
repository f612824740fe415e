//! Reads at a replaced leader, pipelined appends, and followers that are behind the log.

use super::cluster::{World, count, leader, propose, until};
use crate::network::pipeline::Append;
use crate::plain::PlainAppendReply;
use crate::protocol::to_member;
use crate::{Entry, LogId};
use futures::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_deployment::config::StoreKind;
use std::collections::BTreeMap;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_missed_its_replacement_confirms_no_read() {
    let mut w = World::new(3, 1, StoreKind::Memory).await;
    let mut nodes = w.start_all().await;
    propose(&nodes, 0, b"old").await;
    let id = leader(&nodes, 0).await.id;
    let old = nodes.remove(id as usize - 1);
    // It can still call the others, but has no reason to, and they cannot call it.
    old.group(0).raft().runtime_config().tick(false);
    old.group(0).may_lead(false);
    old.stop.cancel();
    assert_eq!(propose(&nodes, 0, b"new").await, 2);
    assert!(count(&old.group(0)) < 2);
    assert!(old.group(0).read_index().await.is_err());
    for node in nodes.into_iter().chain([old]) {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_continues_from_a_copy_that_is_newer_than_the_snapshot() {
    let mut w = World::new(1, 1, StoreKind::Redb).await;
    w.raft.keep_entries = 0;
    w.add_entity_node(2);
    let mut nodes = w.start_all().await;
    let first = nodes[0].group(0);
    propose(&nodes, 0, b"before").await;
    first.raft().trigger().snapshot().await.unwrap();
    until("the log is purged", || first.raft().metrics().borrow_watched().purged.is_some()).await;
    for _ in 0..5 {
        propose(&nodes, 0, b"between").await;
    }
    assert_eq!(first.reader().snapshot(), None);

    nodes.push(w.start_with(2, "data", BTreeMap::new()).await);
    nodes[0].cluster.add_node(2, &nodes[1].address).await.unwrap();
    let second = nodes[1].group(0);
    assert_eq!(propose(&nodes, 0, b"after").await, 7);
    until("the states are equal", || first.state_hash() == second.state_hash()).await;
    assert!(second.status().snapshot >= first.status().snapshot + 5);
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_accepts_appends_that_arrive_in_the_wrong_order() {
    let mut w = World::new(3, 1, StoreKind::Memory).await;
    let nodes = w.start_all().await;
    propose(&nodes, 0, b"x").await;
    until("all have applied it", || nodes.iter().all(|n| count(&n.group(0)) == 1)).await;
    let at = leader(&nodes, 0).await;
    let (last, router) = (at.group(0).reader().applied().unwrap(), &at.cluster.0.router);
    let vote = at.group(0).raft().metrics().borrow_watched().vote;
    let id = move |ahead: u64| LogId::new(last.leader_id, last.index + ahead);
    let send = |ahead: u64, pause_ms: u64| async move {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let append = Append {
            vote,
            prev_log_id: Some(id(ahead - 1)),
            entries: vec![Entry { log_id: id(ahead), payload: EntryPayload::Blank }],
            leader_commit: None,
        };
        let message = to_member::Append(0, append.into(), None, ahead > 1);
        router.ask(at.id % 3 + 1, message, Duration::from_secs(10)).await.unwrap()
    };
    for answer in join_all([send(2, 0), send(1, 50)]).await {
        assert!(matches!(answer, PlainAppendReply::Success), "{answer:?}");
    }
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_group_reaches_every_follower_and_outlives_one() {
    let mut w = World::new(3, 1, StoreKind::Memory).await;
    let mut nodes = w.start_all().await;
    propose(&nodes, 0, b"x").await;
    let id = leader(&nodes, 0).await.id;
    let group = &nodes[id as usize - 1].group(0);
    let client = || async move {
        for _ in 0..40 {
            group.propose(b"x".to_vec()).await.unwrap();
        }
    };
    join_all([client(), client(), client()]).await;
    until("all have applied them", || nodes.iter().all(|n| count(&n.group(0)) == 121)).await;
    let follower = nodes.remove(id as usize % 3);
    let fail = async {
        until("the group is busy", || count(group) > 150).await;
        follower.kill().await
    };
    tokio::join!(join_all([client(), client(), client()]), fail);
    until("both have applied them", || nodes.iter().all(|n| count(&n.group(0)) == 241)).await;
    for node in nodes {
        node.kill().await;
    }
}
