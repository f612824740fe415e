//! A stopped node's directory is copied, as when a machine is cloned, and both copies are started.

use crate::custody::rotation::{copy, dir_of};
use crate::lifecycle::guide::Shell;
use crate::operators::addresses::edit_config;
use crate::world::{HOME, World, eventually, node, topology};
use anyhow::Context;
use quorate_raft::wal::fatal::EXIT_STARTED_TWICE;
use quorate_tests::deployment::NodeName;
use std::net::Ipv4Addr;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);
/// The copy's number in the test's layout. Its node id is 3.
const COPY: u64 = 33;
const COPY_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Stops node 3, and copies it to another host with the same ports.
fn clone_node(world: &mut World, cluster: &str) {
    let original = node(cluster, 3);
    world.d.stop(&original).unwrap();
    let dir = world.scratch().join(cluster);
    copy(&dir_of(world, &original), &dir);
    let mut place = world.d.node(&original).clone();
    (place.id, place.config) = (COPY, dir.join("config.toml"));
    let planes = [place.client, place.registry, place.audit].into_iter().flatten();
    for at in planes.chain([place.peer, place.operator, place.health]) {
        edit_config(&place.config, at, (COPY_HOST, at.port()).into());
    }
    place.peer.set_ip(COPY_HOST.into());
    place.health.set_ip(COPY_HOST.into());
    world.d.layout.clusters.iter_mut().find(|c| c.name == cluster).unwrap().nodes.push(place);
}

/// Waits until one of the two copies stops and all logs name both. Returns the one that stopped.
fn wait_for_refusal(world: &mut World, cluster: &str) -> NodeName {
    let both = [node(cluster, 3), node(cluster, COPY)];
    let refused = eventually(WAIT, || {
        let ended = both.iter().find(|name| !world.d.running.get_mut(*name).unwrap().running());
        ended.cloned().context("both copies run")
    })
    .unwrap();
    let mut process = world.d.running.remove(&refused).unwrap();
    assert_eq!(process.wait(WAIT).unwrap(), Some(EXIT_STARTED_TWICE));
    let addresses = both.map(|name| world.d.node(&name).peer.to_string());
    for id in [1, 2, refused.1] {
        eventually(WAIT, || {
            let log = std::fs::read_to_string(world.d.log_of(&node(cluster, id)))?;
            assert!(!log.contains("replace-node"), "{log}");
            let mut lines = log.lines().filter(|line| line.contains("node 3 was started twice"));
            anyhow::ensure!(lines.any(|line| addresses.iter().all(|a| line.contains(a))), "{log}");
            Ok(())
        })
        .unwrap();
    }
    refused
}

#[test]
#[ignore = "slow"]
fn only_one_of_two_copies_of_a_node_takes_part() {
    let mut world = World::start(&topology(3, [3, 1, 1], ""));
    // At the custodian, an outdated copy starts beside the original.
    clone_node(&mut world, "ch");
    world.d.start_node(&node("ch", 3)).unwrap();
    world.wait_ready();
    let chat = world.chat("started twice");
    world.send(&chat, &["before".into()]);
    // At the home, both start at once, and each of the two peers is sent to another copy.
    clone_node(&mut world, HOME);
    (1..=2).for_each(|id| world.d.kill(&node(HOME, id)));
    let place = |id| world.d.node(&node(HOME, id));
    edit_config(&place(2).config, place(3).peer, place(COPY).peer);
    world.d.start_all().unwrap();

    assert_eq!(wait_for_refusal(&mut world, "ch"), node("ch", COPY));
    wait_for_refusal(&mut world, HOME);
    world.wait_ready();
    world.send(&chat, &["after".into()]);
    assert_eq!(world.texts(&chat), ["before", "after"]);
    world.wait_equal_states(HOME, WAIT);
    world.wait_equal_states("ch", WAIT);
    let status = Shell::of(&world).try_run("nodes#a-node-was-started-twice").out;
    assert!(status.contains("node 3 was started twice"), "{status}");
    // Control: nodes 1 and 2 were killed and restarted at once.
    assert_eq!(status.matches("started twice").count(), 1, "{status}");
}
