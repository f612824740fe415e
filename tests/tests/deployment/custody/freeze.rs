//! A freeze stops releases immediately and makes the home drop its leases.

use crate::custody::officers::wait_for_permissions;
use crate::lifecycle::guide::Shell;
use crate::world::{
    CUSTODIANS, Slot, World, eventually, run_within, sleep, topology, topology_text,
};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Limit from the freeze's confirmation to the end of the first refused read.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(2);
const WAIT: Duration = Duration::from_secs(10);
/// Timeout for the drill: start, stop and three cases, one waiting out the feed grace.
const DRILL_MAX: Duration = Duration::from_secs(300);
/// Exit code for too few custodians.
const NO_QUORUM: Option<i32> = Some(4);

#[test]
fn a_frozen_blocking_set_stops_reads_under_a_lease_and_names_who_until_thawed() {
    let Some(world) = World::simulated(&topology(3, [1; 3], "")) else { return };
    let chat = world.chat("to be frozen");
    world.send(&chat, &["before".into()]);
    let get = ["message", "get", &chat, "1"];
    assert!(world.quorate_ok(&get).contains("before"));

    // One frozen custodian of three does not block reads.
    let reason = ["--reason", "a court asks"];
    let freeze = |c: &str| {
        let args = [&["custodian", "freeze", c][..], &reason].concat();
        world.quorate_ok(&args);
    };
    freeze(CUSTODIANS[0]);
    sleep(UNAVAILABLE_MAX);
    assert!(world.quorate_ok(&get).contains("before"));

    // Two frozen custodians block reads.
    freeze(CUSTODIANS[1]);
    let frozen = Instant::now();
    let refused = eventually(WAIT, || {
        let ran = world.quorate(&get);
        anyhow::ensure!(ran.code != Some(0), "still read: {ran:?}");
        Ok(ran)
    });
    let (refused, took) = (refused.unwrap(), frozen.elapsed());
    assert!(took < UNAVAILABLE_MAX, "refused only {took:?} after the freeze");
    assert_eq!(refused.code, NO_QUORUM, "{refused:?}");
    for custodian in &CUSTODIANS[..2] {
        let said = format!("{custodian} refused");
        assert!(refused.err.contains(&said), "{refused:?}");
    }
    assert!(!refused.err.contains(&format!("{} refused", CUSTODIANS[2])));
    assert!(!refused.out.contains("before"));
    let status = world.custodian_status(CUSTODIANS[0]);
    assert!(
        status.contains("OUTAGE")
            && status.contains("FROZEN all")
            && status.contains("a court asks")
    );

    world.decide(CUSTODIANS[1], &["thaw"]);
    let back = eventually(WAIT, || {
        let ran = world.quorate(&get);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran)
    });
    assert!(back.unwrap().out.contains("before"));
}

#[test]
#[ignore = "slow"]
fn a_drill_times_a_freeze_notified_cut_off_and_through_a_restart() {
    let slot = Slot::acquire();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("small.toml");
    // An election drops the leases that a cut-off home serves from. A restart needs the same ports.
    let options = format!("slow_elections = true\nbase_port = {}\n", slot.base_port());
    std::fs::write(&file, topology_text(3, [1; 3], &options)).unwrap();
    let deployment = dir.path().join("d");
    let args = ["--json", "freeze", "drill", "--topology"];
    let places = [file.to_str().unwrap(), "--dir", deployment.to_str().unwrap()];
    let ran = run_within(DRILL_MAX, "quorate", &[&args[..], &places].concat());
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let cases: Vec<Value> = ran.out.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    let names: Vec<&str> = cases.iter().filter_map(|c| c["case"].as_str()).collect();
    assert_eq!(names, ["told", "cut_off", "restarted"], "{ran:?}");
    for case in &cases {
        assert_eq!(case["held"], true, "{case}");
        assert_eq!(case["frozen"].as_array().unwrap().len(), 2, "{case}");
        assert!(case["unavailable_ms"].as_u64() <= case["limit_ms"].as_u64());
    }
    // Control: a home that is not notified keeps serving until the grace period ends.
    assert!(cases[1]["unavailable_ms"].as_u64() > cases[0]["limit_ms"].as_u64());
    assert!(cases[1]["reads_after"].as_u64() > Some(50), "{ran:?}");
}

#[test]
#[ignore = "slow"]
fn a_drill_on_a_running_deployment_fails_when_those_who_freeze_do_not_block() {
    let world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("canary");
    world.send(&chat, &["sung".into()]);
    let why = ["--chat", &chat, "--reason", "drill"];
    let drill = |custodians: &[&str]| {
        let mut args = [&["freeze", "drill"][..], &why].concat();
        for c in custodians {
            args.extend(["--at", c]);
        }
        world.quorate(&args)
    };
    let good = Shell::of(&world).set("CHAT", &chat).try_run("monitor#freeze-drills");
    assert_eq!(good.code, Some(0), "{good:?}");
    assert!(good.out.contains("ok   told: ch, is froze in"), "{good:?}");
    // One thaw is enough to end the drill, so the other one may still wait.
    CUSTODIANS[..2].iter().for_each(|custodian| wait_for_permissions(&world, custodian));
    let bad = drill(&CUSTODIANS[..1]);
    assert_eq!(bad.code, Some(1), "{bad:?}");
    assert!(bad.err.contains("did not stop reads in time"), "{bad:?}");
    // By default the drill leaves nothing frozen.
    wait_for_permissions(&world, CUSTODIANS[0]);
    let status = world.custodian_status(CUSTODIANS[0]);
    assert!(!status.contains("FROZEN"), "{status}");
    let mut last = [&["freeze", "drill", "--leave-frozen"][..], &why].concat();
    last.extend(["--at", CUSTODIANS[0], "--at", CUSTODIANS[1]]);
    let left = world.quorate(&last);
    assert_eq!(left.code, Some(0), "{left:?}");
    let status = world.custodian_status(CUSTODIANS[0]);
    assert!(status.contains(&format!("FROZEN {chat}")), "{status}");
}
