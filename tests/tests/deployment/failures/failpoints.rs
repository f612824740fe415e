//! A crash at every durable step of opening, writing, storing and releasing.
//!
//! Each failpoint crashes the leader while clients write, read and open epochs. A failpoint that
//! is never hit fails the test.

use crate::load::{Ledger, Load};
use crate::simulated;
use crate::world::{
    CUSTODIANS, HOME, World, content, eventually, message, node, offline, topology,
};
use quorate_client::client::{Client, NewChat};
use quorate_core::types::{ChatId, CustodianId, KeyId, PROFILE_EPOCH};
use quorate_home::read;
use quorate_home::rows::LeafState;
use quorate_raft::wal::fatal::EXIT_CONSENSUS_ENDED;
use quorate_tests::deployment::{NodeName, tail};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The home's failpoints on the path of a request, and after how many hits each fires.
const HOME_POINTS: [(&str, &str, u32); 8] = [
    ("home::intent_committed", HOME, 1),
    ("home::before_send", HOME, 4),
    ("home::after_send", HOME, 1),
    ("home::before_decide", HOME, 1),
    ("home::after_decide", HOME, 2),
    ("home::before_write", HOME, 3),
    ("home::after_write", HOME, 3),
    ("home::before_reply", HOME, 3),
];
/// The custodian's failpoints, in the same format.
const CUSTODIAN_POINTS: [(&str, &str, u32); 5] = [
    ("custodian-store-before-propose", "ch", 1),
    ("custodian-store-after-commit", "ch", 1),
    ("custodian-before-reply", "ch", 5),
    ("custodian-release-before-propose", "ch", 0),
    ("custodian-release-after-commit", "ch", 0),
];
/// Timeout for an armed node to hit its failpoint.
const HIT_MAX: Duration = Duration::from_secs(60);
const SHARDS: u32 = 2;

fn transfer(world: &World, to: &NodeName) {
    let groups = if to.0 == HOME { 0..SHARDS } else { 0..1 };
    for group in groups {
        // This fails if the node already leads. Only hitting the failpoint matters.
        let (group, id) = (group.to_string(), to.1.to_string());
        world.quorate(&["cluster", "transfer-leader", &to.0, "--group", &group, "--to", &id]);
    }
}

/// Creates and reads a chat. Idempotency keys make retries return the same chat.
async fn open_one(client: &Client) -> String {
    let request = NewChat::new(
        hex::encode(rand::random::<[u8; 16]>()),
        content("opened while a failpoint is armed"),
    );
    let began = Instant::now();
    let chat = loop {
        match client.create_chat(&request).await {
            Ok(chat) => break chat.id,
            Err(e) => assert!(began.elapsed() < HIT_MAX, "{e:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let one = message("only");
    let first = loop {
        match client.append(&chat, vec![one.clone()]).await {
            Ok(done) => break done.messages[0].id,
            Err(e) => assert!(began.elapsed() < HIT_MAX, "{e:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let again = loop {
        match client.append(&chat, vec![one.clone()]).await {
            Ok(done) => break done.messages[0].id,
            Err(e) => assert!(began.elapsed() < HIT_MAX, "{e:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(first, again, "one idempotency key, two messages");
    chat
}

#[test]
#[ignore = "slow"]
fn a_home_that_crashes_at_any_step_loses_nothing_and_deals_no_epoch_twice() {
    crash_at_each(&HOME_POINTS);
}

#[test]
#[ignore = "slow"]
fn a_custodian_that_crashes_at_any_step_loses_nothing_and_keeps_no_second_share() {
    crash_at_each(&CUSTODIAN_POINTS);
}

#[test]
#[ignore = "slow"]
fn a_node_whose_raft_group_ended_stops_and_is_started_again() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let chat = world.chat("goes on");
    let victim = node(HOME, 2);
    world.d.stop(&victim).unwrap();
    // When the state store cannot commit, openraft shuts the group down.
    let ends = ("FAILPOINTS", "state::commit=20*off->return");
    world.d.start_node_with(&victim, &[ends]).unwrap();
    let mut process = world.d.running.remove(&victim).unwrap();
    let until = Instant::now() + HIT_MAX;
    let mut sent = Vec::new();
    let code = loop {
        sent.push(format!("message {}", sent.len()));
        world.send(&chat, &sent[sent.len() - 1..]);
        if let Ok(code) = process.wait(Duration::from_millis(50)) {
            break code;
        }
        assert!(Instant::now() < until, "its group never ended");
    };
    let log = tail(&process.log);
    assert_eq!(code, Some(EXIT_CONSENSUS_ENDED), "{log}");
    assert!(log.contains("start this node again"), "{log}");
    world.d.start_node(&victim).unwrap();
    world.wait_ready();
    world.wait_equal_states(HOME, Duration::from_secs(60));
    assert_eq!(world.texts(&chat), sent);
}

fn crash_at_each(points: &[(&str, &str, u32)]) {
    let Some(mut world) = World::simulated(&topology(3, [3, 1, 1], "snapshot_entries = 200\n"))
    else {
        return;
    };
    // Computing takes no simulated time, so only the distance limits the rate of the load.
    simulated::delay(HOME, Duration::from_millis(40));
    let standing: Vec<String> = (0..2).map(|i| world.chat(&format!("standing {i}"))).collect();
    let mut opened: Vec<String> = Vec::new();
    for (i, (point, cluster, skip)) in points.iter().copied().enumerate() {
        let victim = node(cluster, 1 + i as u64 % 3);
        let releases = point.contains("release");
        let load = Load::start(&world, &standing);
        world.d.stop(&victim).unwrap();
        simulated::crash_at(&victim, point, skip);
        world.d.start_node(&victim).unwrap();
        world.wait_ready();
        if releases {
            world.d.stop(&node("sg", 1)).unwrap();
        }
        let client = world.client();
        let until = Instant::now() + HIT_MAX;
        let mut home_leader = 1;
        while world.d.is_running(&victim) {
            assert!(Instant::now() < until, "{point} was never hit on {victim:?}");
            transfer(&world, &victim);
            if releases {
                // The new leader has no lease and, with sg down, must ask ch.
                home_leader = if home_leader == 3 { 1 } else { 3 };
                transfer(&world, &node(HOME, home_leader));
                let reader = world.client();
                for chat in opened.iter().rev().take(4) {
                    let _ = world.wait(reader.page(chat, 1, 10));
                }
            } else {
                opened.push(world.wait(open_one(&client)));
            }
        }
        world.d.start_all().unwrap();
        world.wait_ready();
        load.wait_for(4, HIT_MAX);
        let ledgers = load.stop(&world);
        check(&world, &ledgers);
    }
    for chat in &opened {
        assert_eq!(world.texts(chat), ["only"]);
    }
    for cluster in [&[HOME], &CUSTODIANS[..]].concat() {
        world.wait_equal_states(cluster, Duration::from_secs(60));
    }
    no_epoch_has_two_keys(&mut world);
}

/// Checks that every live share belongs to an opened epoch, and that custodians hold all shares
/// they acknowledged. A custodian that was down during a key split has no share; the home reports
/// the reduced fault tolerance.
fn no_epoch_has_two_keys(world: &mut World) {
    let gone = eventually(Duration::from_secs(30), || {
        let outbox: f64 =
            (1..=3).map(|id| world.metric(&node(HOME, id), "quorate_home_outbox")).sum();
        anyhow::ensure!(outbox == 0.0, "{outbox} shares are on their way");
        Ok(())
    });
    gone.unwrap();
    for name in world.d.names() {
        world.d.stop(&name).unwrap();
    }
    let mut keys: BTreeMap<KeyId, (ChatId, u32)> = BTreeMap::new();
    let mut states: BTreeMap<(CustodianId, KeyId), LeafState> = BTreeMap::new();
    let mut epochs = 0;
    for shard in 0..SHARDS {
        let config = world.d.node(&node(HOME, 1)).config.clone();
        offline(&config, shard, |kv| {
            epochs += read::meta(kv).unwrap().epochs;
            for (chat, row) in read::chats(kv, None, 10_000).unwrap() {
                for epoch in (0..=row.last.map_or(0, |(n, _)| n)).chain([PROFILE_EPOCH]) {
                    let Some(row) = read::epoch(kv, &chat, epoch).unwrap() else {
                        continue;
                    };
                    for leaf in &row.leaves {
                        states.insert((leaf.custodian.clone(), row.key_id), leaf.state);
                    }
                    let before = keys.insert(row.key_id, (chat, epoch));
                    assert!(before.is_none(), "one key, two epochs: {before:?}");
                }
            }
        });
    }
    let opened: BTreeSet<_> = keys.values().collect();
    assert_eq!(opened.len(), keys.len());
    for custodian in CUSTODIANS {
        let config = world.d.node(&node(custodian, 1)).config.clone();
        offline(&config, 0, |kv| {
            let live: u64 =
                quorate_custody::overview(kv).unwrap().live.iter().map(|(_, n)| n).sum();
            assert!(live <= epochs, "{custodian} holds {live} shares for {epochs} epochs");
            let id = CustodianId::new(custodian).unwrap();
            let mut acked = 0;
            for (key, (chat, epoch)) in &keys {
                let held = quorate_custody::share(kv, key).unwrap();
                let named = matches!(&held, quorate_custody::Held::Share(row) if row.chat == *chat);
                let state = states[&(id.clone(), *key)];
                acked += u32::from(state == LeafState::Acked);
                assert!(
                    named || state == LeafState::Expired,
                    "{custodian} on epoch {epoch} of {chat}: {held:?}, the home says {state:?}"
                );
            }
            assert!(acked > 0, "{custodian} acknowledged nothing");
        });
    }
}

/// Checks that acknowledged messages exist exactly once, allowing for earlier loads.
fn check(world: &World, ledgers: &[Ledger]) {
    for ledger in ledgers {
        let texts = world.texts(&ledger.chat);
        let distinct: BTreeSet<&String> = texts.iter().collect();
        assert_eq!(distinct.len(), texts.len(), "a message stands twice");
        for (id, text) in &ledger.acked {
            assert_eq!(texts.get(*id as usize - 1), Some(text), "message {id}");
        }
    }
}
