//! Whole companies, and devices, whose clocks are wrong.

use crate::audits::audit::auditor;
use crate::audits::verdicts::with_clock;
use crate::simulated;
use crate::world::{HOME, World, node, sleep, topology};
use quorate_client::now_ms;
use serde_json::Value;
use std::time::Duration;

/// Long enough for a new sealing key.
const OFF_MS: i64 = 30 * 3_600_000;

fn log_ms(custodian: &str) -> u64 {
    simulated::custodian_state(custodian, |kv| quorate_log::Log::load(kv).unwrap().time_ms())
}

fn assert_unavailable(world: &World, custodian: &str, why: &str) {
    let own = world.quorate(&["custodian", "status", custodian]);
    assert!(own.out.contains("OUTAGE") && own.out.contains(why), "{own:?}");
    assert_eq!(world.metric(&node(custodian, 1), "quorate_custodian_time_wrong"), 1.0);
    let status = world.quorate(&["--json", "status"]).out;
    let status: Value = serde_json::from_str(status.lines().next().unwrap()).unwrap();
    let shown = status["clusters"].as_array().unwrap().iter().find(|c| c["name"] == custodian);
    assert_eq!(shown.unwrap()["state"], "wrong_clock", "{status}");
}

/// Reads a chat with new shares of ch and is.
fn read_without_sg(world: &mut World, chat: &str) -> Vec<String> {
    world.d.kill(&node("sg", 1));
    world.d.kill(&node(HOME, 1));
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    world.texts(chat)
}

#[test]
#[ignore = "slow"]
fn a_custodian_with_a_wrong_clock_keeps_its_time_and_serves_once_the_clock_is_right() {
    let Some(mut world) = World::simulated(&topology(1, [3, 1, 1], "")) else { return };
    let (chat, other) = (world.chat("clocks"), world.chat("frozen"));
    world.send(&chat, &["first".into()]);
    for (by_ms, why) in [(-300_000, "clock is behind"), (OFF_MS, "clock is ahead")] {
        simulated::skew(&["ch"], by_ms);
        assert_unavailable(&world, "ch", why);
    }
    let nodes = [1, 2, 3].map(|id| node("ch", id));
    nodes.iter().for_each(|at| world.d.kill(at));
    nodes.iter().for_each(|at| world.d.start_node(at).unwrap());
    sleep(Duration::from_secs(30));
    assert_unavailable(&world, "ch", "clock is ahead");
    world.quorate_ok(&["custodian", "freeze", "ch", "--chat", &other, "--reason", "a test"]);
    assert!(log_ms("ch").abs_diff(now_ms()) < 20_000);
    simulated::skew(&[], 0);
    assert_eq!(read_without_sg(&mut world, &chat), ["first"]);
}

#[test]
#[ignore = "slow"]
fn officers_set_back_two_logs_that_ran_ahead_and_the_audit_accepts_it() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, key) = (world.chat("clocks"), auditor(&world));
    world.send(&chat, &["first".into()]);
    simulated::skew(&["ch", "is"], OFF_MS);
    simulated::skew(&[], 0);
    for custodian in ["ch", "is"] {
        let from_ms = log_ms(custodian).to_string();
        assert_unavailable(&world, custodian, &format!("set-time-back {from_ms}"));
        world.decide(custodian, &["set-time-back", &from_ms]);
        sleep(Duration::from_secs(20));
        assert!(log_ms(custodian) <= now_ms());
    }
    world.send(&world.chat("new keys"), &["second".into()]);
    let keep = world.scratch().join("audit");
    let [key, keep] = [&key, &keep].map(|path| path.to_str().unwrap());
    let audit = world.quorate_ok(&["--json", "audit", "run", "--key", key, "--keep", keep]);
    assert!(audit.contains("set the time of its log back"), "{audit}");
    assert_eq!(read_without_sg(&mut world, &chat), ["first"]);
}

#[test]
#[ignore = "slow"]
fn a_device_with_a_fast_clock_takes_the_time_of_its_home() {
    let world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("clocks");
    let device = world.person().device().to_string();
    for (offset, command) in [
        ("+90", &["message", "send", &chat, "one"][..]),
        ("+3h", &["message", "send", &chat, "two"]),
        ("+3m", &["message", "delete", &chat, "1"]),
        ("+3m", &["chat", "create", "another"]),
        ("+3m", &["device", "revoke", &device, "--yes"]),
    ] {
        let Some(ran) = with_clock(&world, offset, command) else { return };
        assert_eq!(ran.code, Some(0), "{command:?}: {ran:?}");
    }
}
