//! Backups meet wrong, full and slow targets, and restores meet incomplete copies.

use super::guide::{Shell, script};
use super::restore::{
    act, delete_until_backup, files_in, flip, lose_home, own_chat, parts_of, put_object, restore,
    start,
};
use crate::world::{HOME, Ran, World, eventually, node, topology};
use anyhow::ensure;
use quorate_authz::deletion::DeletionScope;
use quorate_home::rows::table;
use quorate_protocol::api::DeletionTarget;
use quorate_protocol::api::objects::{BeginUpload, CHUNK_BYTES_MIN};
use quorate_protocol::backup::DELETIONS_PER_PAGE;
use quorate_tests::deployment::{Process, binary, tail};
use quorate_tests::faulty_s3::FaultyS3;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(90);

#[track_caller]
pub(super) fn assert_ends(ran: &Ran, code: i32, text: &str) {
    assert!(
        ran.code == Some(code) && (ran.err.contains(text) || ran.out.contains(text)),
        "{ran:?}"
    );
}

fn content_of(world: &World, chat: &str, object: &str) -> String {
    world.quorate_ok(&["object", "get", chat, object, "--out", "-", "--quiet"])
}

/// Uploads an object of `count` small chunks, and returns its id.
fn put_chunks(world: &World, chat: &str, count: u32) -> String {
    let request = BeginUpload {
        idempotency_key: hex::encode(rand::random::<[u8; 16]>()),
        length: u64::from(count * CHUNK_BYTES_MIN),
        chunk_bytes: Some(CHUNK_BYTES_MIN),
        name: None,
        media_type: None,
        seen_ttl_s: None,
        for_message: false,
    };
    let client = world.client();
    let id = world.wait(client.begin_upload(chat, &request)).unwrap().id;
    for index in 0..count {
        let chunk = vec![b'x'; CHUNK_BYTES_MIN as usize].into();
        world.wait(client.put_chunk(chat, &id, index, chunk)).unwrap();
    }
    world.wait(client.complete_upload(chat, &id)).unwrap().id
}

/// Sets `home.bucket_check_period_s` for the next start of the home's nodes.
pub(super) fn check_bucket_every(world: &World, seconds: i64) {
    for place in &world.d.layout.home().nodes {
        let mut config: toml::Table = fs::read_to_string(&place.config).unwrap().parse().unwrap();
        let home = config.get_mut("home").unwrap().as_table_mut().unwrap();
        home.insert("bucket_check_period_s".into(), seconds.into());
        fs::write(&place.config, toml::to_string(&config).unwrap()).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_to_another_target_is_refused_and_releases_no_key() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, sh) = (own_chat(&world), Shell::of(&world));
    let back_up = |target: &str| sh.execute(&format!("quorate home backup {target}"));
    assert_ends(&back_up("s3//bucket"), 2, "invalid URL");
    assert_ends(&back_up("list"), 2, "--list");
    assert_ends(&back_up("disk"), 0, "Wrote");
    sh.execute("cp -a disk outdated");
    assert_ends(&back_up("disk"), 0, "Wrote");
    let deletion = delete_until_backup(&world, &chat, 1);

    sh.execute("mv disk unmounted; mkdir disk");
    for target in ["disk", "typo", "outdated", "disk --follow", "prune outdated --keep-days 0"] {
        assert_ends(&back_up(target), 5, "not the home's target");
    }
    assert!(files_in(&world.dir().join("disk")).is_empty());
    let shown = world.quorate_ok(&["deletion", "show", &chat, &deletion]);
    assert!(shown.contains("the home's next backup"), "{shown}");

    sh.set("TARGET", "new").run("restore#change-the-target");
    world.quorate_ok(&["deletion", "show", &chat, &deletion, "--wait", "unreadable"]);
    assert_ends(&sh.try_run("restore#change-the-target"), 2, "without --new-target");
    assert_ends(&back_up("unmounted"), 5, "not the home's target");

    // New nodes cannot tell whose backups these are, so they must not let them expire.
    let is_manifest = |path: &PathBuf| path.parent().unwrap().ends_with("manifests");
    files_in(&world.dir().join("new")).into_iter().filter(is_manifest).for_each(|path| flip(&path));
    lose_home(&mut world);
    start(&mut world);
    assert_ends(&back_up("new"), 5, "damaged or from another CA");
}

#[test]
fn a_restore_waits_for_missing_files_and_verify_finds_them_without_a_home() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, sh, dir) = (own_chat(&world), Shell::of(&world), world.dir().join("copy"));
    let photo = "photo ".repeat(20_000);
    let object = put_object(&world, &chat, &photo);
    sh.set("TARGET", "copy").set("DESCRIPTOR", "ae/descriptor.json").run("restore#backups/1");
    let chunk = files_in(&dir).into_iter().max_by_key(|path| path.metadata().unwrap().len());
    let (marker, chunk) = (chunk.as_ref().unwrap().with_extension("absent"), chunk.unwrap());
    // An outdated marker would let a restore give the chunk up.
    fs::write(&marker, "").unwrap();
    sh.execute("quorate home backup copy --keep-days 0");
    assert!(!marker.exists());
    let records = parts_of(&dir, table::RECORD.id.number).remove(0).0;
    flip(&records);
    assert_ends(&sh.execute("quorate home backup prune copy --keep-days 0"), 1, "no older one");
    flip(&records);
    lose_home(&mut world);

    let verify = || sh.try_run("restore#check-a-copy");
    assert_ends(&verify(), 0, "is intact");
    let spare = files_in(&dir).into_iter().find(|path| path.extension().is_some()).unwrap();
    flip(&spare);
    assert_ends(&sh.execute("quorate home backup verify copy"), 6, "with an intact copy");
    let name = |path: &std::path::Path| path.file_name().unwrap().to_str().unwrap().to_owned();

    start(&mut world);
    let restore = || restore(&world, dir.to_str().unwrap(), &[]);
    for path in [&chunk, &records] {
        let bytes = fs::read(path).unwrap();
        fs::remove_file(path).unwrap();
        assert_ends(&verify(), 1, &name(path));
        assert_ends(&restore(), 1, &name(path));
        fs::write(path, bytes).unwrap();
    }
    assert!(!world.quorate(&["status"]).out.contains("is being restored"));
    // Only reading finds these, so the restore has begun when it stops.
    for path in [&records, &chunk] {
        flip(path);
        assert_ends(&verify(), 1, &name(path));
        assert_ends(&restore(), 1, &name(path));
        flip(path);
    }
    assert_ends(&restore(), 0, "Restored");
    assert_eq!(world.texts(&chat), ["a", "b"]);
    assert!(content_of(&world, &chat, &object) == photo);
}

#[test]
#[ignore = "slow"]
fn a_restore_continues_with_the_deletions_of_a_chat_where_its_last_request_ended() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, count) = (own_chat(&world), 2 * DELETIONS_PER_PAGE + 1);
    let target = world.scratch().join("target").display().to_string();
    world.send(&chat, &vec!["goes".to_owned(); count]);
    world.quorate_ok(&["home", "backup", &target]);
    let client = world.client();
    for id in (3..).take(count) {
        let message = DeletionTarget::new(DeletionScope::Own, &[id]);
        world.wait(client.delete(chat.parse().unwrap(), &message, false)).unwrap();
    }
    let handed_over = || {
        let total = world.metric(&node(HOME, 1), "quorate_home_deletions_handed_over_total");
        ensure!(total >= 3.0 * count as f64, "{total}");
        Ok(())
    };
    eventually(WAIT, handed_over).unwrap();

    // Each request has time for one page, as with distant custodians.
    lose_home(&mut world);
    let failpoint = [("FAILPOINTS", "home::restore_out_of_time=return")];
    world.d.start_node_with(&node(HOME, 1), &failpoint).unwrap();
    start(&mut world);
    assert_ends(&restore(&world, &target, &[]), 0, "Restored");
    assert_eq!(act(&world, &["chat", "show", &chat])["deleted"], count);
}

#[test]
#[ignore = "slow"]
fn an_incomplete_listing_neither_ruins_a_backup_nor_hides_the_newest() {
    let (world, s3) = (World::start(&topology(1, [1; 3], "")), FaultyS3::start());
    let (chat, sh) = (own_chat(&world), Shell::of(&world));
    s3.env().into_iter().for_each(|(name, value)| _ = sh.set(name, value));
    sh.set("TARGET", "s3://locked/backups");
    let back_up = || {
        world.send(&chat, &["later".into()]);
        sh.execute("quorate --json home backup $TARGET | jq -j '.backup // empty'").out
    };
    let mut backups = vec![back_up(), back_up()];
    for unlisted in [backups[0].clone(), "manifests".into(), "data".into()] {
        s3.state().unlisted = Some(unlisted);
        backups.push(back_up());
        assert_ends(&sh.execute("quorate home backup prune $TARGET --keep-days 7"), 0, "Removed 0");
    }
    s3.state().unlisted = backups.last().cloned();
    for backup in &backups {
        let verify = format!("quorate home backup verify $TARGET --backup {backup}");
        assert_ends(&sh.execute(&verify), 0, "is intact");
    }
    assert_ends(&sh.execute("quorate home backup verify $TARGET"), 0, &backups[4]);

    s3.state().files.retain(|name, _| !name.ends_with("catalog"));
    assert_ends(&sh.execute("quorate home backup $TARGET"), 3, "neither its listing nor");
}

#[test]
#[ignore = "slow"]
fn a_backup_writes_a_truncated_chunk_again() {
    let world = World::start(&topology(1, [1; 3], ""));
    let (chat, sh) = (own_chat(&world), Shell::of(&world));
    put_object(&world, &chat, &"photo ".repeat(20_000));
    sh.execute("quorate home backup disk");
    let size = |path: &PathBuf| path.metadata().unwrap().len();
    let chunk = files_in(&world.dir().join("disk")).into_iter().max_by_key(size).unwrap();
    for (length, repaired) in [(size(&chunk), 0), (size(&chunk) - 1, 1), (4_096, 1), (0, 1)] {
        fs::File::options().write(true).open(&chunk).unwrap().set_len(length).unwrap();
        assert_ends(&sh.execute("quorate home backup disk"), 0, &format!(" {repaired} repaired"));
        assert_ends(&sh.execute("quorate home backup verify disk"), 0, "is intact");
    }
}

#[test]
#[ignore = "slow"]
fn a_target_that_cannot_sync_directories_is_refused_with_the_reason() {
    const LIKE_SMB: &str = "#include <errno.h>\n#include <sys/stat.h>\n\
        int fsync(int fd) { struct stat s; fstat(fd, &s); errno = EINVAL; return -S_ISDIR(s.st_mode); }";
    let world = World::start(&topology(1, [1; 3], ""));
    own_chat(&world);
    fs::write(world.dir().join("smb.c"), LIKE_SMB).unwrap();
    let line = "cc -shared -fPIC -o smb.so smb.c && LD_PRELOAD=./smb.so quorate home backup share";
    let ran = Shell::of(&world).execute(line);
    assert_ends(&ran, 1, "cannot sync directories");
    assert_ends(&ran, 1, "choose a target");
}

#[test]
#[ignore = "slow"]
fn verify_gives_no_verdict_on_a_backup_that_is_pruned_meanwhile() {
    let (world, s3) = (World::start(&topology(1, [1; 3], "")), FaultyS3::start());
    let (chat, sh) = (own_chat(&world), Shell::of(&world));
    s3.env().into_iter().for_each(|(name, value)| _ = sh.set(name, value));
    sh.set("TARGET", "s3://locked/backups");
    assert_ends(&sh.execute("quorate home backup $TARGET"), 0, "Wrote");
    let first = sh.execute("quorate --json home backup verify $TARGET | jq -j '.backup // empty'");
    world.send(&chat, &["later".into()]);
    assert_ends(&sh.execute("quorate home backup $TARGET"), 0, "Wrote");
    let verify = format!("quorate home backup verify $TARGET --backup {}", first.out.trim());
    s3.state().requests.clear();
    assert_ends(&sh.execute(&verify), 0, "is intact");
    let requests = s3.state().requests.len();
    let before = s3.state().files.clone();
    assert_ends(&sh.execute("quorate home backup prune $TARGET --keep-days 0"), 0, "Removed 1");
    let after = s3.state().files.clone();
    for at in [1, 2, requests / 2, requests - 1] {
        let mut state = s3.state();
        state.requests.clear();
        (state.files, state.later_files) = (before.clone(), Some((at, after.clone())));
        drop(state);
        let ran = sh.execute(&verify);
        assert_eq!(ran.code, Some(5), "after {at} of {requests} requests: {ran:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_waits_for_a_throttled_bucket_makes_room_in_a_full_one_and_asks_little() {
    let (mut world, s3) = (World::start(&topology(1, [1; 3], "")), FaultyS3::start());
    let (chat, sh) = (own_chat(&world), Shell::of(&world));
    s3.env().into_iter().for_each(|(name, value)| _ = sh.set(name, value));
    sh.set("TARGET", "s3://locked/backups");
    let back_up =
        |days: u32| sh.execute(&format!("quorate home backup $TARGET --keep-days {days}"));
    let mut object = put_chunks(&world, &chat, 30);
    let path_style = sh.execute("AWS_S3_ADDRESSING_STYLE= quorate home backup $TARGET");
    assert_ends(&path_style, 3, "AWS_S3_ADDRESSING_STYLE=virtual");
    s3.state().next_outage = Some((Duration::from_secs(4), 503, "SlowDown"));
    assert_ends(&back_up(7), 0, "Waiting for the target");

    s3.state().requests.clear();
    let before = Vec::from_iter(s3.state().files.clone());
    assert_ends(&back_up(7), 0, "Wrote");
    let is_chunk = |name: &String| {
        before.iter().any(|(old, file)| old == name && file.len() > CHUNK_BYTES_MIN as usize)
    };
    assert_eq!(before.iter().filter(|(name, _)| is_chunk(name)).count(), 30);
    assert_eq!(s3.state().requests.iter().find(|(_, name)| is_chunk(name)), None);

    // The bucket has room for two and a half objects.
    s3.state().bytes_max = Some(75 * CHUNK_BYTES_MIN as usize);
    let mut replace_object = |world: &World| {
        world.quorate_ok(&["object", "delete", &chat, &object]);
        // Every 16th command drops the rows of deleted objects.
        (0..16).for_each(|_| world.send(&chat, &["text".into()]));
        object = put_chunks(world, &chat, 30);
    };
    replace_object(&world);
    assert_ends(&back_up(7), 0, "Wrote");
    replace_object(&world);
    assert_ends(&back_up(7), 1, "home backup prune");
    assert!(sh.run("restore#when-the-target-is-full").contains("Removed 2 older"));
    assert_ends(&back_up(7), 0, "Wrote");
    replace_object(&world);
    assert_ends(&back_up(0), 0, "The target is full");
    assert_ends(&sh.execute("quorate home backup verify $TARGET"), 0, "is intact");

    // A node restarts while the backup waits for the bucket.
    s3.state().next_outage = Some((Duration::from_secs(5), 503, "SlowDown"));
    let interrupted = std::thread::scope(|scope| {
        let backup = scope.spawn(|| back_up(0));
        let waits = || s3.state().next_outage.map_or(Ok(()), |_| Err(anyhow::anyhow!("no write")));
        eventually(WAIT, waits).unwrap();
        world.d.kill(&node(HOME, 1));
        start(&mut world);
        backup.join().unwrap()
    });
    assert_eq!(interrupted.code, Some(3), "{interrupted:?}");
}

pub(super) fn give_access(world: &World, node: u64, s3: &FaultyS3) {
    let lines = String::from_iter(s3.env().map(|(name, value)| format!("{name}={value}\n")));
    Shell::of(world).execute(&format!("umask 077; echo '{lines}' >ae/node-{node}/bucket.env"));
}

#[test]
#[ignore = "slow"]
fn a_leader_that_asks_a_wrong_server_gives_up_no_chunk() {
    let world = World::start(&topology(2, [1; 3], ""));
    let (chat, right, wrong) = (own_chat(&world), FaultyS3::start(), FaultyS3::start());
    (1..=2).for_each(|node| give_access(&world, node, &right));
    world.quorate_ok(&["home", "objects", "move", "s3://photos/ae"]);
    let object = put_object(&world, &chat, "photo");
    let (leader, back) = (world.leader(HOME), ["home", "objects", "move", "disks", "--skip-lost"]);
    give_access(&world, leader, &wrong);
    assert_ends(&world.quorate(&back), 5, "marker does not exist");
    give_access(&world, leader, &right);
    world.quorate_ok(&back);
    assert_eq!(content_of(&world, &chat, &object), "photo");
}

#[test]
#[ignore = "slow"]
fn a_home_uses_a_slow_bucket_and_reads_it_only_as_often_as_its_operator_says() {
    let (mut world, s3) = (World::start(&topology(1, [1; 3], "")), FaultyS3::start());
    let chat = own_chat(&world);
    give_access(&world, 1, &s3);
    world.quorate_ok(&["home", "objects", "move", "s3://photos/ae"]);
    put_chunks(&world, &chat, 9);
    s3.state().write_delay = Duration::from_secs(10);
    put_object(&world, &chat, "slow");

    // Each round of each of the two shards begins with the marker.
    let reads_in_two_rounds = |world: &mut World, period_s| {
        check_bucket_every(world, period_s);
        world.d.kill(&node(HOME, 1));
        s3.state().requests.clear();
        start(world);
        let count = |is_wanted: fn(&str, &str) -> bool| {
            s3.state().requests.iter().filter(|(method, name)| is_wanted(method, name)).count()
        };
        let rounds = || {
            ensure!(count(|_, name| name.ends_with("marker")) >= 6, "the third has not begun");
            Ok(())
        };
        eventually(WAIT, rounds).unwrap();
        let chunks = count(|method, name| method == "GET" && !name.ends_with("marker"));
        (chunks, count(|method, _| method == "LIST"))
    };
    let (chunks, listings) = reads_in_two_rounds(&mut world, 5_000);
    assert!(chunks <= 2 && listings == 2, "{chunks} chunks, {listings} listings");
    s3.state()
        .files
        .iter_mut()
        .filter(|(name, _)| !name.ends_with("marker"))
        .for_each(|(_, file)| file[20] ^= 1);
    // A chunk that cannot be read must not hide the damage of the others.
    let first = s3.state().files.keys().find(|name| !name.ends_with("marker")).cloned();
    s3.state().unreadable = first;
    check_bucket_every(&world, 10);
    world.d.kill(&node(HOME, 1));
    start(&mut world);
    let found = || {
        ensure!(world.metric(&node(HOME, 1), "quorate_home_bucket_damaged_total") >= 9.0);
        Ok(())
    };
    eventually(WAIT, found).unwrap();
}

#[test]
#[ignore = "nightly: mostly waits, for over a minute"]
fn a_following_backup_has_every_change_within_thirty_seconds_and_survives_a_restart() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, dir) = (own_chat(&world), world.scratch().join("target"));
    let follow = |world: &World, options: &str| {
        let line = format!("exec {} {options}", script("restore#follow-the-changes"));
        let programs = binary("quorate").unwrap().with_file_name("");
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &line]).env("PATH", programs).env("TARGET", &dir);
        Process::spawn(command.env("QUORATE_DEPLOYMENT", world.dir()), world.scratch().join("log"))
            .unwrap()
    };
    let wait_for_backup = |world: &World, follower: &Process| {
        let began = Instant::now();
        let is_newer = || {
            let waited_ms = began.elapsed().as_millis() as u64;
            let age_ms = world.wait(world.client().status())?.backup_age_ms;
            ensure!(age_ms.is_some_and(|age_ms| age_ms < waited_ms), "{}", tail(&follower.log));
            Ok(())
        };
        eventually(Duration::from_secs(30), is_newer).unwrap();
    };
    let full_backups = |of: &Process| fs::read_to_string(&of.log).unwrap().matches("Wrote").count();
    let folder = || {
        let first = fs::read_dir(&dir).ok().and_then(|mut entries| entries.next()?.ok());
        first.map(|entry| entry.path()).unwrap_or_default()
    };
    let manifests = RefCell::new(BTreeMap::new());
    let wait_for_full = |follower: &Process, count| {
        let is_written = || {
            // A restore resumes by the numbers of parts, so a backup's id must keep its manifest.
            for entry in fs::read_dir(folder().join("manifests")).into_iter().flatten().flatten() {
                let path = entry.path();
                if let (Some("copy"), Ok(file)) =
                    (path.extension().and_then(|suffix| suffix.to_str()), fs::read(&path))
                {
                    let before = manifests.borrow_mut().insert(path, file.clone());
                    assert!(before.is_none_or(|before| before == file), "a manifest has changed");
                }
            }
            ensure!(full_backups(follower) >= count, "{}", tail(&follower.log));
            Ok(())
        };
        eventually(WAIT, is_written).unwrap();
    };

    let follower = follow(&world, "--full-every 1");
    wait_for_full(&follower, 2);
    assert!(!manifests.borrow().is_empty());
    drop(follower);
    let mut follower = follow(&world, "");
    wait_for_full(&follower, 1);
    world.d.kill(&node(HOME, 1));
    start(&mut world);
    wait_for_full(&follower, 2);

    // The target loses the files of some changes, which all later backups would need.
    let data = || BTreeSet::from_iter(files_in(&folder().join("data")));
    let before = data();
    world.quorate_ok(&["message", "edit", &own_chat(&world), "1", "lost"]);
    wait_for_backup(&world, &follower);
    data().difference(&before).for_each(|path| _ = fs::remove_file(path));
    wait_for_full(&follower, 3);

    // All of this is only in the changes, and the deletion destroys the key of the full backup.
    let (late, object) = (own_chat(&world), put_object(&world, &chat, "photo"));
    world.quorate_ok(&["message", "edit", &late, "2", "edited"]);
    world.quorate_ok(&["message", "delete", &chat, "1", "--now", "--wait", "unreadable"]);
    world.send(&chat, &["c".into()]);
    wait_for_backup(&world, &follower);
    assert_eq!(full_backups(&follower), 3);
    follower.kill();

    lose_home(&mut world);
    let target = dir.to_str().unwrap();
    world.quorate_ok(&["home", "backup", "verify", target]);
    start(&mut world);
    assert_ends(&restore(&world, target, &["--verify", "100"]), 0, "Restored");
    let texts = |chat| super::restore::texts(&world, chat);
    assert_eq!([texts(&chat), texts(&late)], [["b", "c"], ["a", "edited"]]);
    assert_eq!(content_of(&world, &chat, &object), "photo");
}
