//! A panic on a path that stores stops the node. A panic in a request only fails that request.

use crate::world::{HOME, World, eventually, message, node, topology};
use anyhow::ensure;
use quorate_client::client::ClientOptions;
use quorate_net::logging::EXIT_PANICKED;
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use quorate_tests::deployment::{Process, binary};
use std::process::Command;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow"]
fn a_panic_while_storing_stops_the_node_and_loses_no_acknowledged_message() {
    let mut world = World::start(&topology(1, [1; 3], "snapshot_entries = 100\n"));
    let (home, chat) = (node(HOME, 1), world.chat("kept"));
    let once = ClientOptions { attempts_max: 1, ..ClientOptions::default() };
    let client = world.client().with_options(once);
    let mut acknowledged = Vec::new();
    for (point, code) in [
        ("wal::sync", EXIT_PANICKED),
        ("state::commit", EXIT_PANICKED),
        ("state::move", EXIT_DISK_FAILED),
    ] {
        world.d.kill(&home);
        let passes = if point == "state::move" { 0 } else { 20 };
        let armed = format!("{point}={passes}*off->1*panic(a bug in {point})");
        world.d.start_node_with(&home, &[("FAILPOINTS", &armed)]).unwrap();
        let mut process = world.d.running.remove(&home).unwrap();
        let stopped = eventually(WAIT, || {
            let texts = (acknowledged.len()..).take(20).map(|n| format!("{point} {n}"));
            let send = |text: &String| world.wait(client.append(&chat, vec![message(text)]));
            acknowledged.extend(texts.take_while(|text| send(text).is_ok()));
            process.wait(Duration::ZERO)
        });
        let log = std::fs::read_to_string(&process.log).unwrap();
        assert_eq!(stopped.ok(), Some(Some(code)), "{point}: {log}");
        assert!(log.contains(&format!("a bug in {point}")), "{log}");
    }
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    let stored = world.texts(&chat);
    assert!(!acknowledged.is_empty() && acknowledged.iter().all(|text| stored.contains(text)));
}

#[test]
#[ignore = "slow"]
fn a_request_that_panics_stops_the_node_only_if_it_was_writing_a_file() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (home, chat) = (node(HOME, 1), world.chat("kept"));
    world.d.stop(&home).unwrap();
    let armed = "home::check_takedown=1*panic(a bug);home::chunk_half_written=panic(another)";
    world.d.start_node_with(&home, &[("FAILPOINTS", armed)]).unwrap();
    world.wait_ready();
    let client = world.client();
    let survived = eventually(WAIT, || {
        world.wait(client.page(&chat, 1, 1))?;
        let log = std::fs::read_to_string(world.d.log_of(&home))?;
        ensure!(log.contains("a request handler panicked"), "{log}");
        Ok(())
    });
    survived.unwrap();

    let file = world.scratch().join("file");
    std::fs::write(&file, "content").unwrap();
    let mut put = Command::new(binary("quorate").unwrap());
    put.arg("--deployment").arg(world.dir()).args(["object", "put", &chat]).arg(&file);
    let _put = Process::spawn(&mut put, file.with_extension("log")).unwrap();
    let process = world.d.running.get_mut(&home).unwrap();
    assert_eq!(process.wait(WAIT).unwrap(), Some(EXIT_PANICKED));
}
