//! Crashes and graceful stops of nodes under write load.

use crate::load::{Load, check, longest};
use crate::world::{CUSTODIANS, HOME, World, eventually, node, topology};
use quorate_deployment::config::Config;
use std::time::Duration;

/// Maximum request latency when one node of every cluster crashes. Allows for failure detection,
/// two election rounds and the client's failover.
const PAUSE_MAX: Duration = Duration::from_secs(20);

#[test]
fn kill_9_of_one_node_in_every_cluster_at_once_loses_nothing_acknowledged() {
    let mut world = World::start(&topology(3, [3; 3], ""));
    let chats: Vec<String> = (0..4).map(|i| world.chat(&format!("chat {i}"))).collect();
    let load = Load::start(&world, &chats);
    load.wait_for(40, Duration::from_secs(60));
    // Home node 1 leads at least one group. Each custodian loses its leader too.
    let mut victims = vec![node(HOME, 1)];
    victims.extend(CUSTODIANS.map(|c| node(c, world.leader(c))));
    for name in &victims {
        world.d.kill(name);
    }
    // The survivors must serve all requests. Chats with a lease continue first; a new chat has to
    // wait for the custodians' elections to store its shares.
    load.wait_for(40, Duration::from_secs(60));
    for custodian in CUSTODIANS {
        let led = eventually(Duration::from_secs(20), || {
            let leader = node(custodian, world.leader(custodian));
            anyhow::ensure!(!victims.contains(&leader), "{leader:?} is dead");
            Ok(())
        });
        led.unwrap();
    }
    let fresh = world.chat("made while a node of every cluster is down");
    world.send(&fresh, &["first".into(), "second".into()]);
    for name in &victims {
        world.d.start_node(name).unwrap();
    }
    world.wait_ready();
    load.wait_for(20, Duration::from_secs(60));
    let ledgers = load.stop(&world);
    let (write, read) = longest(&ledgers);
    assert!(
        write < PAUSE_MAX && read < PAUSE_MAX,
        "longest write {write:?}, longest read {read:?}"
    );
    assert!(check(&world, &ledgers) >= 100);
    assert_eq!(world.texts(&fresh), ["first", "second"]);
    for cluster in [&[HOME], &CUSTODIANS[..]].concat() {
        world.wait_equal_states(cluster, Duration::from_secs(60));
    }
}

#[test]
#[ignore = "slow"]
fn sigterm_hands_leaders_over_and_exits_0_without_an_election_pause() {
    let mut world = World::lay_out(&topology(3, [1; 3], ""));
    // An election begins at least 11 s after the last heartbeat, so a slow request is not
    // mistaken for one.
    for id in 1..=3 {
        let path = &world.d.node(&node(HOME, id)).config;
        let mut config = Config::load(path).unwrap();
        (config.raft.election_ms_min, config.raft.election_ms_max) = (5_000, 6_000);
        std::fs::write(path, config.to_toml()).unwrap();
    }
    world.d.start_all().unwrap();
    world.wait_ready();
    stop_each_home_node(world, Duration::from_secs(9));
}

#[test]
#[ignore = "nightly: measures time, which needs a quiet machine"]
fn no_request_takes_three_seconds_while_a_node_stops_gracefully() {
    stop_each_home_node(World::start(&topology(3, [1; 3], "")), Duration::from_secs(3));
}

/// Restarts the home's nodes in turn, and checks the latency while each stops.
fn stop_each_home_node(mut world: World, latency_max: Duration) {
    let chats: Vec<String> = (0..4).map(|i| world.chat(&format!("chat {i}"))).collect();
    for id in 1..=3 {
        let load = Load::start(&world, &chats);
        load.wait_for(10, Duration::from_secs(60));
        // `stop` fails on any exit code but 0.
        world.d.stop(&node(HOME, id)).unwrap();
        load.wait_for(20, Duration::from_secs(60));
        let ledgers = load.stop(&world);
        let (write, read) = longest(&ledgers);
        assert!(
            write < latency_max && read < latency_max,
            "stopping node {id}: longest write {write:?}, longest read {read:?}"
        );
        world.d.start_node(&node(HOME, id)).unwrap();
        world.wait_ready();
    }
}
