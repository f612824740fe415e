//! Commands and the status count the copies that exist, and not the nodes that answer.

use crate::world::{HOME, World, eventually, node, topology};
use anyhow::ensure;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

fn start_home_node(world: &mut World, id: u64, failpoints: &str) {
    world.d.start_node_with(&node(HOME, id), &[("FAILPOINTS", failpoints)]).unwrap();
    world.wait_ready();
}

/// Repeats a command until it ends with `code` and prints `text`.
fn until(world: &World, args: &[&str], code: i32, text: &str) {
    let ended = eventually(WAIT, || {
        let ran = world.quorate(args);
        ensure!(ran.code == Some(code) && ran.out.contains(text), "{ran:?}");
        Ok(())
    });
    ended.unwrap();
}

#[test]
#[ignore = "slow"]
fn a_node_with_the_last_copy_of_a_chunk_stays_until_another_has_it() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let (chat, file) = (world.chat("files"), world.scratch().join("file"));
    let path = file.to_str().unwrap();
    std::fs::write(&file, "the only copy").unwrap();
    world.d.kill(&node(HOME, 3));
    world.wait_ready();
    let object = world.quorate_ok(&["object", "put", &chat, path, "--quiet"]);
    std::fs::remove_file(&file).unwrap();
    start_home_node(&mut world, 3, "worker::repair-chunks=return");

    let remove = |id| ["cluster", "remove-node", HOME, "--node", id, "--yes"];
    until(&world, &remove("1"), 0, "");
    world.d.kill(&node(HOME, 1));
    let refused = world.quorate(&remove("2"));
    assert!(refused.err.contains("0 of the resulting voters confirm a copy"), "{refused:?}");

    world.d.kill(&node(HOME, 3));
    start_home_node(&mut world, 3, "");
    until(&world, &remove("2"), 0, "");
    world.d.kill(&node(HOME, 2));
    until(&world, &["object", "get", &chat, object.trim(), "--out", path], 0, "");
    assert_eq!(std::fs::read(&file).unwrap(), b"the only copy");
}

#[test]
#[ignore = "slow"]
fn a_custodian_counts_for_the_fault_tolerance_only_with_its_shares() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    until(&world, &["status"], 0, "fault tolerance: 1");
    world.d.kill(&node("sg", 1));
    world.send(&world.chat("without sg"), &["one".into()]);
    world.d.kill(&node(HOME, 1));
    start_home_node(&mut world, 1, "worker::deliver-shares=return;worker::repair-shares=return");
    world.d.start_node(&node("sg", 1)).unwrap();
    until(&world, &["--json", "status"], 0, r#""available":["ch","is","sg"]"#);
    let status = world.quorate_ok(&["status"]);
    assert!(status.contains("fault tolerance: 0"), "{status}");
    assert_eq!(world.metric(&node(HOME, 1), "quorate_home_fault_tolerance"), 0.0);

    world.d.kill(&node(HOME, 1));
    start_home_node(&mut world, 1, "");
    until(&world, &["status"], 0, "fault tolerance: 1");
}
