//! Disks that are full, that hang, and that somebody empties: their node acknowledges nothing any more, stops and
//! says why, and holds nobody up.

use super::disk_space::fill;
use super::old_disks::not_ready;
use crate::load::{Load, check};
use crate::world::{HOME, World, eventually, node, run_within, state_of, topology};
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use quorate_tests::deployment::{NodeName, tail};
use quorate_tests::powercut::{Image, run, skipped};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const IMAGE_MIB: u64 = 256;
/// A disk that has not answered for half a minute has failed; a busy machine notices it later.
const HUNG_MAX: Duration = Duration::from_secs(90);
/// Whoever needs a custodian that does not answer has another one, or is told, within.
const HELD_UP_MAX: Duration = Duration::from_secs(20);
/// The client gives up after six attempts of 30 s, with pauses between them.
const RETRIES_MAX: Duration = Duration::from_secs(240);

/// Thaws a file system even if the test fails: a process that waits for it cannot be killed.
struct FrozenDisk<'a>(&'a str);

impl<'a> FrozenDisk<'a> {
    fn new(mount: &'a str) -> Self {
        run("fsfreeze", &["--freeze", mount]).unwrap();
        Self(mount)
    }
}

impl Drop for FrozenDisk<'_> {
    fn drop(&mut self) {
        let _ = run("fsfreeze", &["--unfreeze", self.0]);
    }
}

/// Lays out one node of each custodian but three of the first, with logs where no test breaks the disk.
fn lay_out(first: usize) -> World {
    let mut world = World::lay_out(&topology(1, [first, 1, 1], ""));
    let logs = world.scratch().join("logs");
    std::fs::create_dir_all(&logs).unwrap();
    world.d.logs = Some(logs);
    world
}

fn place_of(world: &World, name: &NodeName) -> PathBuf {
    let config = &world.d.node(name).config;
    config.parent().unwrap().to_owned()
}

#[test]
#[ignore = "nightly: mostly waits, for over a minute"]
fn a_custodian_whose_disk_hangs_stops_and_holds_nobody_up() {
    if skipped("hung disk") {
        return;
    }
    let mut world = lay_out(1);
    let (ch, home) = (node("ch", 1), node(HOME, 1));
    let place = place_of(&world, &ch);
    let mut image = Image::over(&place, world.scratch(), "hung", IMAGE_MIB, true).unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();
    let chat = world.chat("read while a disk hangs");
    world.send(&chat, &["a record".into()]);
    // A home that starts again has no lease, and has to ask custodians.
    world.d.stop(&home).unwrap();
    let frozen = FrozenDisk::new(place.to_str().unwrap());
    let hung = Instant::now();
    world.d.start_node(&home).unwrap();
    let first = eventually(HELD_UP_MAX, || {
        let client = world.client();
        let read = world.wait(client.page(&chat, 1, 10));
        Ok(read.map(|page| page.messages.len())?)
    });
    assert_eq!(first.unwrap(), 1);
    // Its own people are told that it is not done, and do not wait for ever.
    let freeze = ["custodian", "freeze", "ch", "--reason", "while it hangs"];
    let deployment = ["--deployment", world.dir().to_str().unwrap()];
    let answer = run_within(RETRIES_MAX, "quorate", &[&deployment[..], &freeze].concat());
    assert!(matches!(answer.code, Some(code) if code != 0), "{answer:?}");
    let log = world.d.log_of(&ch);
    let why = eventually(HUNG_MAX.saturating_sub(hung.elapsed()), || {
        let said = tail(&log);
        anyhow::ensure!(said.contains("the disk has not answered for"), "{said}");
        Ok(())
    });
    drop(frozen);
    why.unwrap();
    let mut process = world.d.running.remove(&ch).unwrap();
    let code = process.wait(Duration::from_secs(20)).unwrap();
    assert_eq!(code, Some(EXIT_DISK_FAILED), "{}", tail(&log));

    world.d.start_node(&ch).unwrap();
    world.wait_ready();
    assert_eq!(world.texts(&chat), ["a record"]);
    drop(world);
    image.unmount().unwrap();
}

#[test]
#[ignore = "slow"]
fn a_node_whose_files_somebody_removed_does_not_go_on_as_if_they_were_there() {
    let mut world = lay_out(3);
    world.d.start_all().unwrap();
    world.wait_ready();
    let chat = world.chat("kept");
    let victim = node("ch", world.leader("ch"));
    std::fs::remove_dir_all(place_of(&world, &victim).join("data/wal")).unwrap();
    let mut process = world.d.running.remove(&victim).unwrap();
    let until = Instant::now() + Duration::from_secs(60);
    let code = loop {
        // Each of these operations makes the custodians write to disk.
        world.chat("made meanwhile");
        if let Ok(code) = process.wait(Duration::from_millis(300)) {
            break code;
        }
        assert!(Instant::now() < until, "it works on without its files");
    };
    let log = tail(&process.log);
    assert_eq!(code, Some(EXIT_DISK_FAILED), "{log}");
    assert!(log.contains("the file was removed"), "{log}");
    world.send(&chat, &["written without it".into()]);
    assert_eq!(world.texts(&chat), ["written without it"]);
}

#[test]
#[ignore = "slow"]
fn a_node_whose_disk_is_nearly_full_stops_copying_until_there_is_space() {
    if skipped("full disk") {
        return;
    }
    for (cluster, id) in [(HOME, 2), ("ch", 3)] {
        let mut world = World::lay_out(&topology(3, [3, 1, 1], "snapshot_entries = 100\n"));
        let logs = world.scratch().join("logs");
        std::fs::create_dir_all(&logs).unwrap();
        world.d.logs = Some(logs);
        let victim = node(cluster, id);
        let place = world.d.node(&victim).config.clone();
        let place = place.parent().unwrap();
        let mut image = Image::over(place, world.scratch(), "small", IMAGE_MIB, true).unwrap();
        world.d.start_all().unwrap();
        world.wait_ready();
        let chats: Vec<String> = (0..2).map(|i| world.chat(&format!("{i}"))).collect();
        let load = Load::start(&world, &chats);
        load.wait_for(10, Duration::from_secs(60));

        // With only its reserve left, the node stops copying, and the others continue.
        let filler = place.join("filler");
        fill(&filler, 16);
        not_ready(&world, &victim, "disk is nearly full");
        world.chat("makes the custodians write, too");
        load.wait_for(20, Duration::from_secs(60));
        let ledgers = load.stop(&world);
        assert!(check(&world, &ledgers) >= 30);
        let applied = |id| {
            let groups = state_of(&world.d.node(&node(cluster, id)).health.to_string())?;
            anyhow::Ok(groups.iter().map(|(_, index, _)| index).sum::<u64>())
        };
        let behind = eventually(Duration::from_secs(60), || {
            anyhow::ensure!(applied(1)? > applied(id)?, "{victim:?} still copies entries");
            Ok(())
        });
        behind.unwrap();

        std::fs::remove_file(&filler).unwrap();
        world.wait_ready();
        world.wait_equal_states(cluster, Duration::from_secs(60));
        drop(world);
        image.unmount().unwrap();
    }
}
