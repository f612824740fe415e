//! Nodes whose log cannot be written, and background tasks that end.

use crate::world::{HOME, World, eventually, node, topology};
use anyhow::ensure;
use quorate_tests::deployment::{http_get, tail};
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
fn nodes_work_without_a_log_and_report_tasks_that_end() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let [home, ch, is, sg] = [HOME, "ch", "is", "sg"].map(|cluster| node(cluster, 1));
    let (blocked, _reader) = blocked_output();
    let (closed, _) = blocked_output();
    let full = std::fs::File::create("/dev/full").unwrap().into();
    for (name, output) in [(&home, blocked), (&ch, closed), (&is, full)] {
        world.d.start_node_logging_to(name, &[], output).unwrap();
    }
    world.d.start_node_with(&sg, &[("FAILPOINTS", "task::collect-cosignatures=2*return")]).unwrap();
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
            let status = world.quorate_ok(&["custodian", "status", custodian]);
            ensure!(!status.contains("FROZEN"), "{status}");
            Ok(())
        });
        thawed.unwrap();
    }
    world.d.stop(&home).unwrap();

    // A worker that keeps panicking keeps the node unready.
    world.d.start_node_with(&home, &[("FAILPOINTS", "task::start-feeds=return")]).unwrap();
    let reported = eventually(WAIT, || {
        let (status, body) = http_get(&world.d.node(&home).health.to_string(), "/readyz")?;
        ensure!(status == 503 && body.contains("worker start-feeds panicked"), "{body}");
        ensure!(tail(&world.d.log_of(&home)).contains("worker start-feeds failed: it panicked"));
        Ok(())
    });
    reported.unwrap();

    // A task that cannot be restarted ends the process.
    world.d.kill(&home);
    world.d.start_node_with(&home, &[("FAILPOINTS", "task::fetch-keys=return")]).unwrap();
    let process = world.d.running.get_mut(&home).unwrap();
    assert_eq!(process.wait(WAIT).unwrap(), Some(71));
    assert!(tail(&process.log).contains("fetch-keys failed"), "{}", tail(&process.log));
}
