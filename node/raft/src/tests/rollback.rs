//! Tests that rolled-back nodes are excluded, and that nodes that were only offline are not.

use super::cluster::{ClusterNode, World, count, leader, propose, until};
use crate::acknowledged::Standing;
use crate::store::StoreKind;
use quorate_core::types::NodeId;
use std::fs;
use std::path::Path;
use std::time::Duration;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

/// Takes a node that does not lead `group` out of `nodes`.
async fn follower(nodes: &mut Vec<ClusterNode>, group: u32) -> ClusterNode {
    let leader = leader(nodes, group).await.id;
    let at = nodes.iter().position(|n| n.id != leader).unwrap();
    nodes.remove(at)
}

/// Three nodes with thirty commands, one of which has only the first ten on its disk, and is stopped.
async fn rolled_back(w: &mut World) -> (Vec<ClusterNode>, NodeId) {
    let mut nodes = w.start_all().await;
    for n in 1..=10 {
        assert_eq!(propose(&nodes, 0, b"x").await, n);
    }
    let victim = follower(&mut nodes, 0).await;
    let id = victim.id;
    until("it has them", || count(&victim.group(0)) == 10).await;
    victim.kill().await;
    w.freed(id, "data").await;
    let old = w.data(id, "old");
    copy(&w.data(id, "data"), &old);

    // A node that was only offline catches up, and its new acknowledgements count.
    for n in 11..=20 {
        assert_eq!(propose(&nodes, 0, b"x").await, n);
    }
    let victim = w.start(id).await;
    until("it catches up", || count(&victim.group(0)) == 20).await;
    assert_eq!(victim.cluster.standing(), Standing::Member);
    for n in 21..=30 {
        assert_eq!(propose(&nodes, 0, b"x").await, n);
    }
    until("it acknowledged all", || count(&victim.group(0)) == 30).await;
    assert!(nodes.iter().all(|n| n.cluster.status().rolled_back.is_empty()));
    victim.kill().await;
    w.freed(id, "data").await;
    let data = w.data(id, "data");
    fs::remove_dir_all(&data).unwrap();
    fs::rename(old, data).unwrap();
    (nodes, id)
}

fn closed(node: &ClusterNode) -> bool {
    matches!(node.cluster.standing(), Standing::RolledBack(_))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn a_node_with_an_old_disk_is_closed_and_replaced() {
    let mut w = World::new(3, 1, StoreKind::Redb).await;
    w.add_entity_node(4);
    let (mut nodes, id) = rolled_back(&mut w).await;
    let rejoin = w.start(id).await;
    until("it finds out", || closed(&rejoin)).await;
    let why = rejoin.cluster.status().rolled_back[&id].to_string();
    assert!(why.contains("comes back with"), "{why}");
    assert_eq!(propose(&nodes, 0, b"x").await, 31, "the others go on");
    until("all know of it", || {
        nodes.iter().all(|n| n.cluster.status().rolled_back.contains_key(&id))
    })
    .await;

    // The rolled-back node does not vote, so the one remaining healthy node cannot become leader.
    let leads = leader(&nodes, 0).await.id;
    let at = nodes.iter().position(|n| n.id == leads).unwrap();
    nodes.remove(at).kill().await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!nodes[0].group(0).is_leader() && !rejoin.group(0).is_leader());
    assert!(count(&rejoin.group(0)) <= 10, "nothing is sent to it");
    nodes.push(w.start(leads).await);
    assert_eq!(propose(&nodes, 0, b"x").await, 32);

    // It can rejoin only under a new id.
    let four = w.start_with(4, "data", Default::default()).await;
    nodes[0].cluster.remove_node(id, false).await.unwrap();
    nodes[0].cluster.add_node(4, &four.address).await.unwrap();
    nodes.push(four);
    rejoin.kill().await;
    let leads = leader(&nodes, 0).await.id;
    let at = nodes.iter().position(|n| n.id == leads).unwrap();
    nodes.remove(at).kill().await;
    assert_eq!(propose(&nodes, 0, b"x").await, 33, "the new node carries");
    let forgot = |n: &ClusterNode| n.cluster.status().rolled_back.is_empty();
    until("all forget the removed node", || nodes.iter().all(forgot)).await;
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn a_leader_outlives_a_node_that_does_not_ask() {
    let mut w = World::new(3, 1, StoreKind::Redb).await;
    let (nodes, id) = rolled_back(&mut w).await;
    let leads = leader(&nodes, 0).await.id;
    w.asks = false;
    let rejoin = w.start(id).await;
    until("it is told", || closed(&rejoin)).await;
    let group = leader(&nodes, 0).await.group(0);
    // The restored directory looks like a copy, so the leader first waits for the old process.
    until("the leader knows of it", || group.rolled_back().contains_key(&id)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(group.status().stopped, None);
    assert_eq!(propose(&nodes, 0, b"x").await, 31);
    assert_eq!(leader(&nodes, 0).await.id, leads, "the same leader goes on");
    assert!(count(&rejoin.group(0)) <= 10);
    for node in nodes.into_iter().chain([rejoin]) {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_that_starts_at_once_remembers_nothing_and_runs() {
    let mut w = World::new(3, 1, StoreKind::Redb).await;
    let nodes = w.start_all().await;
    assert_eq!(propose(&nodes, 0, b"x").await, 1);
    let ids: Vec<NodeId> = nodes.iter().map(|n| n.id).collect();
    for node in nodes {
        node.kill().await;
    }
    let mut nodes = Vec::new();
    for id in ids {
        nodes.push(w.start(id).await);
    }
    assert_eq!(propose(&nodes, 0, b"x").await, 2);
    until("all take part", || nodes.iter().all(|n| n.cluster.standing() == Standing::Member)).await;
    for node in nodes {
        node.kill().await;
    }
}
