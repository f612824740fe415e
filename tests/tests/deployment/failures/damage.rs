//! A node stops at a damaged page, and its cluster goes on.

use crate::world::{HOME, World, eventually, node, topology};
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use std::fs;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

#[test]
fn a_node_with_damaged_pages_stops_keeps_its_files_and_names_the_next_command() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let (victim, chat) = (node(HOME, world.leader(HOME)), world.chat("kept"));
    world.send(&chat, &["before".into()]);
    let is_scrubbed = || {
        anyhow::ensure!(world.metric(&victim, "quorate_state_scrubs_total") > 0.0, "no pass");
        Ok(())
    };
    eventually(WAIT, is_scrubbed).unwrap();
    world.d.stop(&victim).unwrap();

    // Under another key, the chat's rows would seem not to exist.
    let (data, id) =
        (world.d.node(&victim).config.with_file_name("data"), hex::decode(&chat).unwrap());
    let files = [0, 1].map(|group| data.join(format!("group-{group}/state.redb")));
    for file in &files {
        let mut bytes = fs::read(file).unwrap();
        for end in 1..=bytes.len() {
            bytes[end - 1] ^= u8::from(bytes[..end].ends_with(&id));
        }
        fs::write(file, bytes).unwrap();
    }
    world.d.start_node(&victim).unwrap();
    let mut process = world.d.running.remove(&victim).unwrap();
    assert_eq!(process.wait(WAIT).unwrap(), Some(EXIT_DISK_FAILED));
    let log = fs::read_to_string(&process.log).unwrap();
    for text in ["state.redb", "is damaged: it does not match", "quorate cluster replace-node"] {
        assert!(log.contains(text), "{log}");
    }
    assert!(files.iter().all(|file| file.exists()));
    world.send(&chat, &["after".into()]);
    assert_eq!(world.texts(&chat), ["before", "after"]);
}
