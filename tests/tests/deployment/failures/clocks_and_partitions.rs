//! Nodes with wrong clocks, and nodes that are cut off from their cluster.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, eventually, message, node, run, topology};
use anyhow::ensure;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_client::accounts::Keystore;
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_core::types::Outcome;
use quorate_net::clock::system_clock;
use quorate_protocol::api::events::Event;
use quorate_tests::deployment::{NodeName, http_get};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(60);
const MONTH_S: i64 = 30 * 86_400;
const CLOCK_OFF: &str = "quorate_home_clock_off_seconds";

/// Makes a client that can only ask this node.
fn client_of(world: &World, name: &NodeName, attempts_max: u32) -> Client {
    let endpoint = format!("https://{}", world.d.node(name).client.unwrap());
    let ca = std::fs::read(&world.d.layout.home().ca).unwrap();
    let options = ClientOptions { attempts_max, ..ClientOptions::default() };
    Client::new(&[endpoint], &ca, Some(world.person()), options).unwrap()
}

fn clock_file(world: &World, name: &NodeName) -> PathBuf {
    world.d.node(name).config.with_file_name("clock")
}

fn shift_clock(world: &World, name: &NodeName, seconds: i64) {
    let new = world.scratch().join("clock");
    std::fs::write(&new, format!("{seconds:+}s\n")).unwrap();
    std::fs::rename(new, clock_file(world, name)).unwrap();
}

fn start_shifted(world: &mut World, library: &str, name: &NodeName, seconds: i64) {
    shift_clock(world, name, seconds);
    let file = clock_file(world, name);
    let env = [
        ("LD_PRELOAD", library),
        ("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap()),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    world.d.start_node_with(name, &env).unwrap();
}

fn json(world: &World, command: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&world.quorate(&[&["--json"], command].concat()).out)?)
}

fn make_leader(world: &World, name: &NodeName, groups: usize) {
    for group in 0..groups {
        let (number, to) = (group.to_string(), name.1.to_string());
        let moved = eventually(WAIT, || {
            world.quorate(&[
                "cluster",
                "transfer-leader",
                &name.0,
                "--group",
                &number,
                "--to",
                &to,
            ]);
            let view = json(world, &["cluster", "show", &name.0])?;
            ensure!(view["groups"][group]["leader"] == name.1, "{view}");
            Ok(())
        });
        moved.unwrap();
    }
}

fn assert_correctly_dated_write(world: &World, client: &Client, chat: &str) {
    let before = system_clock()();
    let at_ms = world.wait(client.append(chat, vec![message("x")])).unwrap().messages[0].at_ms;
    assert!((before - 3_000..system_clock()() + 3_000).contains(&at_ms), "{at_ms} at {before}");
}

fn wait_unready(world: &World, name: &NodeName) {
    let unready = eventually(WAIT, || {
        let (status, body) =
            http_get(&world.d.node(name).health.to_string(), "/readyz?scope=node")?;
        ensure!(status == 503 && body.contains("no leader"), "{name:?}: {body}");
        Ok(())
    });
    unready.unwrap();
}

/// Waits until the node refuses a write because it is cut off, and for no other reason.
fn wait_refusing(world: &World, name: &NodeName, chat: &str) {
    let client = client_of(world, name, 1);
    let refusing = eventually(WAIT, || {
        let error = world.wait(client.append(chat, vec![message("refused")])).unwrap_err();
        let ClientError::Problem(p) = error else { anyhow::bail!(error) };
        assert_eq!(p.status, 503, "{p:?}");
        ensure!(p.detail.contains("cut off") && p.outcome == Outcome::NotDone, "{p:?}");
        Ok(())
    });
    refusing.unwrap();
}

#[test]
#[ignore = "slow"]
fn wrong_clocks_cause_no_refusals_and_no_wrong_dates() {
    let Some(library) = crate::world::libfaketime("wrong clocks") else { return };
    let mut world = World::lay_out(&topology(3, [3, 1, 1], ""));
    let (home, custodian) = (node(HOME, 1), node("ch", 1));
    start_shifted(&mut world, &library, &home, 0);
    start_shifted(&mut world, &library, &custodian, 0);
    world.d.start_all().unwrap();
    world.wait_ready();
    let (chat, client) = (world.chat("clocks"), client_of(&world, &home, 6));
    make_leader(&world, &custodian, 1);
    make_leader(&world, &home, 2);
    assert!(world.metric(&home, CLOCK_OFF) < 3.0, "control");

    // The clocks of both leaders jump between two comparisons.
    for seconds in [MONTH_S, -600, 20, -MONTH_S, 600] {
        shift_clock(&world, &home, seconds);
        shift_clock(&world, &custodian, seconds);
        assert_correctly_dated_write(&world, &client, &chat);
        world.chat("new");
    }
    shift_clock(&world, &custodian, 0);
    let noticed = eventually(WAIT, || {
        ensure!((world.metric(&home, CLOCK_OFF) - 600.0).abs() < 3.0);
        let view = json(&world, &["cluster", "show", HOME])?;
        ensure!((0..2).all(|g| view["groups"][g]["leader"].as_u64() > Some(1)), "{view}");
        // Only node 1 reports its clock, and commands stay with another node after a failover.
        let _ = std::fs::remove_file(world.dir().join(format!("client/last-node-{HOME}")));
        let status = world.quorate(&["status"]).out;
        ensure!(status.contains("node 1 of this home: its clock is"), "{status}");
        Ok(())
    });
    noticed.unwrap();
    Shell::at(&world, HOME, 1).run_until("nodes#a-clock-is-wrong", CLOCK_OFF);
    assert_correctly_dated_write(&world, &client, &chat);
    let status = json(&world, &["custodian", "status", "ch"]).unwrap();
    assert!(status[0]["log"]["time_ms"].as_u64().unwrap() < system_clock()() + 3_000, "{status}");

    // A node that starts in the past accepts no certificate. It sends clients to the others.
    world.d.kill(&home);
    start_shifted(&mut world, &library, &home, -MONTH_S);
    wait_refusing(&world, &home, &chat);
    assert_correctly_dated_write(&world, &world.client(), &chat);
    shift_clock(&world, &home, MONTH_S);
    world.wait_ready();
    assert_correctly_dated_write(&world, &client, &chat);
}

/// Pauses the leader of all shards, and returns how much longer the next command takes.
fn delay_by_paused_leader(world: &World, chat: &str) -> Duration {
    let send = || {
        let began = Instant::now();
        world.quorate_ok(&["message", "send", chat, "hello"]);
        began.elapsed()
    };
    make_leader(world, &node(HOME, 1), 2);
    let usual = send();
    world.d.running[&node(HOME, 1)].signal("STOP").unwrap();
    send().saturating_sub(usual)
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_cut_off_is_not_ready_and_clients_avoid_it() {
    let mut world = World::start(&topology(3, [2, 1, 1], ""));
    let chat = world.chat("partition");
    let delay = delay_by_paused_leader(&world, &chat);
    assert!(delay < Duration::from_secs(19), "waited for a timeout: {delay:?}");

    // The next command does not even connect to the first node.
    let first = node(HOME, 1);
    world.d.kill(&first);
    let listener = std::net::TcpListener::bind(world.d.node(&first).client.unwrap()).unwrap();
    listener.set_nonblocking(true).unwrap();
    let asks_first = || {
        world.quorate_ok(&["message", "get", &chat, "1"]);
        std::iter::from_fn(|| listener.accept().ok()).count() > 0
    };
    // A slow command probes all nodes, so one quiet command is enough.
    assert!((0..10).any(|_| !asks_first()));
    std::fs::remove_file(world.dir().join(format!("client/last-node.{HOME}"))).unwrap();
    assert!(asks_first(), "control");
    drop(listener);

    // A custodian's leader and a home node lose their majority.
    let leader = world.leader("ch");
    let paused = [node(HOME, 2), node("ch", 3 - leader)];
    let signal = |name| paused.iter().try_for_each(|n| world.d.running[n].signal(name)).unwrap();
    signal("STOP");
    wait_unready(&world, &node("ch", leader));
    wait_unready(&world, &node(HOME, 3));
    Shell::at(&world, HOME, 3)
        .run_until("nodes#a-node-is-cut-off", "no leader that a majority confirms");
    wait_refusing(&world, &node(HOME, 3), &chat);
    signal("CONT");
    world.wait_ready();
    assert_eq!(world.texts(&chat)[..2], ["hello", "hello"]);
}

#[test]
#[ignore = "nightly: measures time, which needs a quiet machine"]
fn losing_the_leader_delays_a_command_by_at_most_two_seconds() {
    let measure = |_| {
        let world = World::start(&topology(3, [1; 3], "slow_elections = false\n"));
        delay_by_paused_leader(&world, &world.chat("failover"))
    };
    let mut delays: Vec<_> = (0..3).map(measure).collect();
    delays.sort();
    println!("delays: {delays:?}");
    assert!(delays[1] <= Duration::from_secs(2));
}

fn timed<T>(work: impl FnOnce() -> T) -> Duration {
    let began = Instant::now();
    work();
    began.elapsed()
}

/// Pauses the leading home node. Returns the delays of an event stream and of a revocation.
fn delays_of_stream_and_revocation(world: &World, chat: &str) -> [Duration; 2] {
    let as_device = |dir: &str| {
        let deployment = world.dir().to_str().unwrap();
        run(
            "quorate",
            &["--deployment", deployment, "--keystore", dir, "message", "get", chat, "0"],
        )
        .code
    };
    let [spare, phone] = ["spare", "phone"].map(|name| {
        let dir = world.scratch().join(name).to_str().unwrap().to_owned();
        world.quorate_ok(&["device", "add", "--to", &dir]);
        (Keystore::load(Path::new(&dir)).unwrap().device().unwrap().to_string(), dir)
    });
    let revoke = |id| timed(|| world.quorate_ok(&["device", "revoke", id]));
    make_leader(world, &node(HOME, 1), 2);
    let usual = revoke(&spare.0);
    assert_eq!(as_device(&phone.1), Some(0), "control");
    let mut stream = world.client().watch(vec![chat.parse().unwrap()]);
    let mut opened = || match world.wait(stream.next()).unwrap() {
        Event::Opened { stream, .. } => stream.split('.').next().unwrap().parse().unwrap(),
        other => panic!("{other:?}"),
    };
    let paused = &world.d.running[&node(HOME, opened())];
    paused.signal("STOP").unwrap();
    let delays = std::thread::scope(|scope| {
        let reopened = scope.spawn(|| timed(opened));
        let revoked = revoke(&phone.0).saturating_sub(usual);
        [reopened.join().unwrap(), revoked]
    });
    paused.signal("CONT").unwrap();
    assert_eq!(as_device(&phone.1), Some(7));
    delays
}

#[test]
#[ignore = "slow"]
fn event_streams_are_limited_at_each_node_and_leave_a_silent_one() {
    let world = World::start(&topology(3, [1; 3], ""));
    let chat = world.chat("streams");
    // Opens 20 streams at once, of which exactly `expected` must be accepted.
    let burst = |client: Client, expected| {
        let mut streams: Vec<_> =
            (0..20).map(|_| client.watch(vec![chat.parse().unwrap()])).collect();
        let mut opening: FuturesUnordered<_> = streams.iter_mut().map(|s| s.next()).collect();
        world.wait(async {
            for _ in 0..expected {
                opening.next().await.unwrap().unwrap();
            }
            let more = tokio::time::timeout(Duration::from_secs(1), opening.next()).await;
            assert!(!matches!(more, Ok(Some(Ok(_)))), "more than {expected} streams");
        });
    };
    burst(client_of(&world, &node(HOME, 3), 1), 16);
    // A client that one node refuses asks the next one.
    burst(world.client(), 20);
    let [stream, _] = delays_of_stream_and_revocation(&world, &chat);
    assert!(stream < Duration::from_secs(30), "waited for a timeout: {stream:?}");
}

#[test]
#[ignore = "nightly: measures time, which needs a quiet machine"]
fn streams_revocations_and_new_chats_wait_at_most_two_seconds_for_a_silent_leader() {
    let measure = |_| {
        let mut world = World::start(&topology(3, [3, 1, 1], "slow_elections = false\n"));
        let [stream, revocation] = delays_of_stream_and_revocation(&world, &world.chat("first"));
        world.wait_ready();
        // Each shard then has its seal sessions, as in a home that is in use.
        let usual = (0..6).map(|_| timed(|| world.chat("usual"))).sum::<Duration>() / 6;
        world.d.running[&node("ch", world.leader("ch"))].signal("STOP").unwrap();
        [stream, revocation, timed(|| world.chat("during an election")).saturating_sub(usual)]
    };
    let runs: Vec<_> = (0..3).map(measure).collect();
    println!("delays: {runs:?}");
    for case in 0..3 {
        assert!(runs.iter().filter(|run| run[case] <= Duration::from_secs(2)).count() >= 2);
    }
}
