//! Reads at a replaced leader, and followers that are behind the log.

use super::cluster::{World, count, leader, propose, until};
use openraft::async_runtime::watch::WatchReceiver;
use quorate_net::config::StoreKind;
use std::collections::BTreeMap;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_missed_its_replacement_confirms_no_read() {
    let mut w = World::new(3, 1, StoreKind::Memory).await;
    let mut nodes = w.start_all().await;
    propose(&nodes, 0, b"old").await;
    let id = leader(&nodes, 0).await.id;
    let old = nodes.remove(id as usize - 1);
    // It can still call the others, but has no reason to, and they cannot call it.
    old.group(0).raft().runtime_config().tick(false);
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
