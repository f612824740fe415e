//! The only node of a home runs out of space or inodes, gets space back, and keeps its log small.

use crate::custody::rotation::dir_of;
use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, content, eventually, message, node, topology};
use quorate_client::client::ClientError;
use quorate_raft::space::Space;
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use quorate_tests::deployment::tail;
use quorate_tests::powercut::{Tmpfs, run, skipped};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Creates `file` so large that `left_mib` stay free.
pub(super) fn fill(file: &Path, left_mib: u64) {
    // A running node can take some of the measured space before `fallocate` does.
    let filled = eventually(WAIT, || {
        let bytes = Space::of(file.parent().unwrap()).unwrap().free_bytes - (left_mib << 20);
        run("fallocate", &["-l", &bytes.to_string(), file.to_str().unwrap()])
    });
    filled.unwrap();
}

/// Returns 800 kB of text that does not compress.
fn large_text() -> String {
    let mut bytes = vec![0; 800_000];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes.into_iter().map(|byte| char::from(b'a' + byte % 26)).collect()
}

fn assert_disk_full(error: &ClientError) {
    assert!(
        matches!(error, ClientError::Problem(p) if p.code.to_string() == "disk_full"),
        "{error:?}"
    );
}

#[test]
#[ignore = "slow"]
fn an_only_node_refuses_writes_before_its_disk_is_full_and_gives_safe_advice() {
    if skipped("full disk") {
        return;
    }
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let home = node(HOME, 1);
    let data = dir_of(&world, &home).join("data");
    let disk = Tmpfs::mount(&data, 60).unwrap();
    let remount = |option: &str| {
        run("mount", &["-o", &format!("remount,{option}"), data.to_str().unwrap()]).unwrap();
    };
    world.d.start_all().unwrap();
    world.wait_ready();
    let (chat, client, text) = (world.chat("full"), world.client(), large_text());
    let send = |text: &str| world.wait(client.append(&chat, vec![message(text)]));
    let unused = world.chat("unused");

    remount("nr_inodes=100");
    assert_disk_full(&send("no inodes").unwrap_err());
    remount("nr_inodes=10000");
    fill(&data.join("filler"), 23);
    let (stored, error) = (0..30).find_map(|n| Some((n, send(&text).err()?))).unwrap();
    assert_disk_full(&error);
    assert!(stored > 0);
    assert_disk_full(&world.wait(client.append(&unused, vec![message("first")])).unwrap_err());
    assert_eq!(world.wait(client.chat(&unused, false)).unwrap().epochs, 0, "its key takes space");
    let invented = quorate_core::types::AccountId([7; 32]);
    assert_disk_full(&world.wait(client.block(invented)).unwrap_err());
    assert_disk_full(&world.wait(client.ban(chat.parse().unwrap(), invented)).unwrap_err());
    let status = world.quorate(&["status"]).out;
    assert!(status.contains("the disk of node 1 is nearly full"), "{status}");

    world.d.kill(&home);
    let assert_start_fails = |cause: &str| {
        let ran = Shell::at(&world, HOME, 1).try_run("nodes#a-disk-fails");
        assert_eq!(ran.code, Some(EXIT_DISK_FAILED), "{ran:?}");
        assert!(ran.err.contains(cause), "{ran:?}");
        assert!(
            !["replace", "remove", "other nodes"].iter().any(|w| ran.err.contains(w)),
            "{ran:?}"
        );
    };
    fill(&data.join("rest"), 0);
    (0..2).for_each(|_| assert_start_fails("the disk is full"));
    std::fs::remove_file(data.join("rest")).unwrap();
    let ledger = data.join("wal/ledger");
    let intact = std::fs::read(&ledger).unwrap();
    std::fs::write(&ledger, "damaged").unwrap();
    assert_start_fails("the only node of its cluster");
    std::fs::write(&ledger, intact).unwrap();
    remount("ro");
    assert_start_fails("the file system is read-only");
    remount("rw");

    // The reserve is enough to start and to read. Writes resume without a restart.
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    assert_eq!(world.texts(&chat).len(), stored);
    assert!(Shell::at(&world, HOME, 1).run("nodes#a-disk-is-full").contains("node-1/data"));
    disk.grow(300).unwrap();
    world.send(&chat, &["there is space again".into()]);
}

/// Returns the mebibytes that the files below `path` occupy, without their holes.
fn allocated_mib(path: &Path) -> u64 {
    fn blocks(path: &Path) -> u64 {
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        let below: u64 = entries.map(|entry| blocks(&entry.path())).sum();
        below + path.metadata().map_or(0, |file| file.blocks())
    }
    blocks(path) / 2_048
}

/// Two chats fill a disk in turns, so that neither lies at the end of a file. One is deleted.
///
/// The other gets one message in each `turn`.
fn a_full_home_deletes_and_writes_again(store: &str, disk_mib: u64, messages_max: u64, turn: u64) {
    if skipped("full disk") {
        return;
    }
    let mut topology = topology(1, [1; 3], &format!("store = \"{store}\"\n"));
    topology.options.shards = Some(1);
    let mut world = World::lay_out(&topology);
    let home = node(HOME, 1);
    let data = dir_of(&world, &home).join("data");
    let _disk = Tmpfs::mount(&data, disk_mib).unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();
    let (kept, deleted, client) = (world.chat("kept"), world.chat("deleted"), world.client());
    let text = large_text();
    world.send(&kept, &["mistake".into()]);
    // sled deletes its directory while it rebuilds it, so only the peak size is reliable.
    let (mut written, mut full_mib) = (0, 0);
    while written < messages_max {
        let chat = if written % turn == 0 { &kept } else { &deleted };
        let result = world.wait(client.append(chat, vec![message(&text)]));
        full_mib = allocated_mib(&data.join("group-0")).max(full_mib);
        if result.inspect_err(assert_disk_full).is_err() {
            break;
        }
        written += 1;
    }
    // A running node may be writing a snapshot into the space that the filler takes.
    world.d.stop(&home).unwrap();
    full_mib = allocated_mib(&data.join("group-0")).max(full_mib);
    // The log swings by some mebibytes, which must not be what makes room.
    let free_mib = disk_mib.saturating_sub(full_mib + allocated_mib(&data.join("wal")));
    if free_mib > 29 {
        std::fs::write(data.join("filler"), vec![0; (free_mib as usize - 27) << 20]).unwrap();
    }
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    let client = world.client();
    eventually(WAIT, || {
        let gap = data.join("gap");
        if Space::of(&data).unwrap().has(30 << 20, 0) {
            fill(&gap, 25);
        }
        let result = world.wait(client.append(&deleted, vec![message("too much")]));
        let _ = std::fs::remove_file(gap);
        anyhow::ensure!(result.inspect_err(assert_disk_full).is_err(), "the disk is not full");
        Ok(())
    })
    .unwrap();
    let wait = ["--now", "--wait", "unreadable"];
    world.quorate_ok(&[&["message", "delete", &kept, "1"], &wait[..]].concat());
    world.quorate_ok(&["chat", "delete", &deleted, "--yes"]);
    eventually(2 * WAIT, || {
        let read = world.wait(client.message(&kept, 2)).expect("reads go on");
        assert!(read.content == content(&text));
        let mib = allocated_mib(&data.join("group-0"));
        anyhow::ensure!(mib < full_mib * 2 / 3, "the state still has {mib} of {full_mib} MiB");
        world.wait(client.append(&kept, vec![message("there is space again")]))?;
        let returned = world.metric(&home, "quorate_state_returned_bytes_total");
        anyhow::ensure!(returned > 0.0 && world.metric(&home, "quorate_disk_low") == 0.0);
        Ok(())
    })
    .unwrap();
    assert!(allocated_mib(&data.join("wal")) <= 50);
    let shown = world.quorate_ok(&["cluster", "show", HOME]);
    assert!(shown.contains("MiB unused)") && !shown.contains("state 0 MiB"), "{shown}");

    world.d.kill(&home);
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    let (client, last) = (world.client(), 1 + u64::div_ceil(written, turn));
    for id in 2..=last {
        assert!(world.wait(client.message(&kept, id)).unwrap().content == content(&text), "{id}");
    }
}

#[test]
#[ignore = "slow"]
fn a_full_home_on_redb_finishes_deletions_and_then_accepts_writes() {
    a_full_home_deletes_and_writes_again("redb", 110, 300, 3);
}

#[test]
#[ignore = "slow"]
fn a_full_home_on_sled_finishes_deletions_and_then_accepts_writes() {
    // During a rebuild the disk looks empty, so writing until a refusal can store more than fits.
    // A rebuild in the middle of the deletion can free enough space to be the last one. sled may then
    // keep twice what it needs, so little must stay for the state to shrink by a third in every run.
    a_full_home_deletes_and_writes_again("sled", 160, 30, 6);
}

#[test]
#[ignore = "slow"]
fn a_running_node_that_cannot_write_names_the_cause_and_loses_nothing() {
    if skipped("full disk") {
        return;
    }
    let mut world = World::start(&topology(1, [1; 3], ""));
    let home = node(HOME, 1);
    world.d.stop(&home).unwrap();
    // The node measures its data directory, so it does not see that this volume fills up.
    let (wal, moved) = (dir_of(&world, &home).join("data/wal"), world.scratch().join("wal"));
    std::fs::rename(&wal, &moved).unwrap();
    let _disk = Tmpfs::mount(&wal, 200).unwrap();
    run("cp", &["-aT", moved.to_str().unwrap(), wal.to_str().unwrap()]).unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();
    let (chat, text) = (world.chat("full"), large_text());
    world.send(&chat, &["first".into()]);
    for cause in ["the disk is full", "ulimit -f"] {
        let (before, client) = (world.texts(&chat).len(), world.client());
        let mut process = world.d.running.remove(&home).unwrap();
        match cause {
            "ulimit -f" => drop(
                run("prlimit", &["--fsize=500000", "--pid", &process.pid().to_string()]).unwrap(),
            ),
            _ => fill(&wal.join("filler"), 0),
        }
        let fails = |_| world.wait(client.append(&chat, vec![message(&text)])).is_err();
        let acknowledged = (0..30).position(fails).unwrap();
        let (code, log) = (process.wait(WAIT).unwrap(), tail(&process.log));
        assert!(code == Some(EXIT_DISK_FAILED) && log.contains(cause), "{code:?}: {log}");
        let _ = std::fs::remove_file(wal.join("filler"));
        world.d.start_node(&home).unwrap();
        world.wait_ready();
        assert!(world.texts(&chat).len() >= before + acknowledged);
    }
}

#[test]
#[ignore = "slow"]
fn a_node_whose_disk_another_program_fills_stops_at_once_or_continues_afterwards() {
    if skipped("full disk") {
        return;
    }
    let mut topology = topology(1, [1; 3], "");
    topology.options.shards = Some(1);
    let mut world = World::lay_out(&topology);
    let home = node(HOME, 1);
    let data = dir_of(&world, &home).join("data");
    // On a disk of this size, the store's write buffer holds all four texts.
    let _disk = Tmpfs::mount(&data, 1_000).unwrap();
    let (filler, texts) = (data.join("filler"), vec![large_text(); 4]);
    world.d.start_all().unwrap();
    world.wait_ready();
    let chat = world.chat("full");
    // Fills the disk for `duration`. If the node stops meanwhile, restarts it and returns true.
    let stops = |world: &mut World, left_mib: u64, duration: Duration| {
        let process = world.d.running.get_mut(&home).unwrap();
        // Filling takes about a second. A running node could use that time to empty its buffer.
        process.signal("STOP").unwrap();
        fill(&filler, left_mib);
        process.signal("CONT").unwrap();
        let exit = process.wait(duration);
        std::fs::remove_file(&filler).unwrap();
        let (Ok(code), log) = (exit, tail(&process.log)) else { return false };
        assert!(
            code == Some(EXIT_DISK_FAILED) && log.contains("the disk is full"),
            "{code:?}: {log}"
        );
        world.d.running.remove(&home);
        world.d.start_node(&home).unwrap();
        world.wait_ready();
        true
    };

    // The node tries to return space, but its buffer does not fit. No client waits for that write.
    world.send(&chat, &texts);
    assert!(stops(&mut world, 2, WAIT), "the node hides the failed write");

    // Without any free space, it does not try. It still stops if a write had already begun, so
    // there are three attempts.
    let continued = (0..3).any(|_| {
        world.send(&chat, &texts);
        // After a batch of 40 kB, the log preallocates enough for the leader's own entries.
        world.send(&chat, &[texts[0][..40_000].into()]);
        !stops(&mut world, 0, Duration::from_secs(3))
    });
    assert!(continued, "the node writes to a disk without free space");
    let log = &world.d.running[&home].log;
    let client = world.client();
    let append = || Ok(world.wait(client.append(&chat, vec![message(&texts[0])]))?);
    for _ in &texts {
        eventually(WAIT, append).unwrap_or_else(|e| panic!("{e}: {}", tail(log)));
    }
    for id in 1..=8 {
        assert!(world.wait(client.message(&chat, id)).unwrap().content == content(&texts[0]));
    }
}

#[test]
#[ignore = "nightly: writes 100 MB"]
fn edits_of_one_message_do_not_let_the_log_grow() {
    let world = World::start(&topology(1, [1; 3], ""));
    let (chat, client, text) = (world.chat("edits"), world.client(), large_text());
    world.send(&chat, &["first".into()]);
    for revision in 0..120 {
        let key = format!("edit-{revision}");
        world.wait(client.edit(&chat, 1, revision, key, content(&text))).unwrap();
    }
    eventually(WAIT, || {
        let mut bytes = 0;
        for file in std::fs::read_dir(dir_of(&world, &node(HOME, 1)).join("data/wal"))? {
            bytes += file?.metadata()?.len();
        }
        // Three segments can stay. Each ends with the entry that reaches 16 MiB.
        anyhow::ensure!(bytes < (3 * 17) << 20, "the log has {bytes} bytes");
        Ok(())
    })
    .unwrap();
}
