//! Nodes whose log cannot be written, and background work that fails.

use crate::world::{HOME, World, eventually, node, topology};
use anyhow::{Context, ensure};
use quorate_tests::deployment::{http_get, tail};
use serde_json::Value;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);
const DROPPED: &str = "quorate_log_lines_dropped_total";

/// Returns a socket on which every write blocks, and the end that nobody reads.
fn blocked_output() -> (OwnedFd, UnixStream) {
    let (mut writer, reader) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(&[0; 1024]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (writer.into(), reader)
}

#[test]
#[ignore = "slow"]
fn nodes_work_without_a_log_and_report_workers_that_panic() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let [home, ch, is, sg] = [HOME, "ch", "is", "sg"].map(|cluster| node(cluster, 1));
    let (blocked, _reader) = blocked_output();
    let (closed, _) = blocked_output();
    let full = std::fs::File::create("/dev/full").unwrap().into();
    for (name, output) in [(&home, blocked), (&ch, closed), (&is, full)] {
        world.d.start_node_logging_to(name, &[], output).unwrap();
    }
    world
        .d
        .start_node_with(&sg, &[("FAILPOINTS", "worker::collect-cosignatures=2*panic(a bug)")])
        .unwrap();
    world.wait_ready();
    let chat = world.chat("no log");
    world.send(&chat, &["written".into()]);
    assert_eq!(world.metric(&sg, "quorate_worker_panics_total"), 2.0);
    assert!(world.metric(&ch, DROPPED) > 0.0 && world.metric(&is, DROPPED) > 0.0);
    assert_eq!(world.metric(&sg, DROPPED), 0.0, "control");

    // A thaw takes effect only if the custodian still collects cosignatures.
    for custodian in ["is", "sg"] {
        world.quorate_ok(&["custodian", "freeze", custodian, "--reason", "test"]);
        world.decide(custodian, &["thaw"]);
        let thawed = eventually(WAIT, || {
            let status = world.custodian_status(custodian);
            ensure!(!status.contains("FROZEN"), "{status}");
            Ok(())
        });
        thawed.unwrap();
    }
    world.d.stop(&home).unwrap();

    // A worker that keeps panicking keeps the node unready.
    world.d.start_node_with(&home, &[("FAILPOINTS", "worker::start-feeds=panic(a bug)")]).unwrap();
    let reported = eventually(WAIT, || {
        let (status, body) = http_get(&world.d.node(&home).health.to_string(), "/readyz")?;
        ensure!(status == 503 && body.contains("worker start-feeds panicked"), "{body}");
        ensure!(tail(&world.d.log_of(&home)).contains("worker start-feeds failed: it panicked"));
        Ok(())
    });
    reported.unwrap();
}

#[test]
#[ignore = "slow"]
fn missing_custodians_are_an_outage_only_after_the_start() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let home = node(HOME, 1);
    world.d.start_node_with(&home, &[("QUORATE_LOG", "info")]).unwrap();
    let path = world.d.log_of(&home);
    let log_before = |text: &str| {
        let found = eventually(WAIT, || {
            let log = std::fs::read_to_string(&path)?;
            Ok(log.split_once(text).with_context(|| log.clone())?.0.to_owned())
        });
        found.unwrap()
    };
    log_before("starting: no key can be opened");
    let custodians = ["ch", "is"].map(|cluster| node(cluster, 1));
    custodians.iter().for_each(|name| world.d.start_node(name).unwrap());
    let start = log_before("problem_log: ready");
    assert!(!start.contains("outage"), "{start}");
    world.d.kill(&custodians[0]);
    log_before("outage: no key can be opened");
}

#[test]
#[ignore = "slow"]
fn status_and_metrics_show_a_worker_that_keeps_failing() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let [home, ch, is, sg] = [HOME, "ch", "is", "sg"].map(|cluster| node(cluster, 1));
    let failing = [("FAILPOINTS", "worker::close-accounts=return")];
    for (name, env) in [(&home, &failing[..]), (&ch, &failing), (&is, &[]), (&sg, &[])] {
        world.d.start_node_with(name, env).unwrap();
    }
    world.wait_ready();
    let commands: [(&[&str], _, _); 2] = [
        (&["status"], &home, "close-accounts/shard-0"),
        (&["custodian", "status", "ch"], &ch, "close-accounts"),
    ];
    for (command, name, worker) in commands {
        let reported = eventually(WAIT, || {
            let text = world.quorate(command).out;
            let is_warning = |line: &&str| line.contains("warning: ") && line.contains(worker);
            let warning = text.lines().find(is_warning).unwrap_or_default();
            ensure!(warning.ends_with(" failing: a failpoint is set"), "{text}");
            ensure!(text.contains("FAILING") && !text.contains("compare-clocks"), "{text}");
            Ok(())
        });
        reported.unwrap();
        assert!(world.quorate(&[command, &["--workers"]].concat()).out.contains("compare-clocks"));
        let series = |gauge, worker| format!("quorate_worker_{gauge}{{worker=\"{worker}\"}}");
        assert!(world.metric(name, &series("failing_seconds", worker)) >= 10.0);
        assert!(world.metric(name, &series("consecutive_failures", worker)) >= 3.0);
        let log = std::fs::read_to_string(world.d.log_of(name)).unwrap();
        assert!(log.contains(&format!("worker {worker} failed: a failpoint is set")));
    }
    assert!(!world.custodian_status("is").contains("close-accounts"), "control");

    let status: Value = serde_json::from_str(&world.quorate(&["--json", "status"]).out).unwrap();
    let workers = status["clusters"][0]["nodes"][0]["workers"].as_array().unwrap();
    let find = |name| workers.iter().find(|worker| worker["name"] == name).unwrap();
    let (failing, healthy) = (find("close-accounts/shard-0"), find("expire-leases"));
    assert!(failing["state"] == "failing" && failing["last_progress_age_ms"].is_null());
    assert_eq!(failing["last_error"], "a failpoint is set");
    assert!(healthy["last_error"].is_null() && healthy["last_progress_age_ms"].is_u64());
}
