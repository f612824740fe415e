//! Proves a backup with `home restore --drill` while the home runs.

use super::backups::{assert_ends, check_bucket_every, give_access};
use super::guide::Shell;
use super::restore::{assert_fails, files_in, own_chat, put_object, restore_args, start};
use super::takeover::{OtherCluster, REPLACED};
use crate::simulated;
use crate::world::{
    CUSTODIANS, HOME, Ran, TESTER, World, eventually, node, run, run_node, sleep, topology,
};
use anyhow::ensure;
use quorate_simulation::deployment::DRILL_DIR;
use quorate_tests::deployment::{Process, binary};
use quorate_tests::faulty_s3::FaultyS3;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
const IS_DRILL: &str = "this node is a restore drill";

/// Runs `quorate` at the drill in `dir`, as the tester.
fn in_drill(world: &World, dir: &str, args: &[&str]) -> Ran {
    let keystore = world.dir().join("keystores").join(TESTER);
    let own = ["--deployment", dir, "--keystore", keystore.to_str().unwrap()];
    run("quorate", &[&own[..], args].concat())
}

fn start_simulated_drill(world: &World) {
    world.quorate_ok(&["home", "new-drill", world.dir().join(HOME).to_str().unwrap(), DRILL_DIR]);
    simulated::start_drill();
}

#[test]
#[ignore = "slow"]
fn a_drill_decrypts_messages_shows_none_that_were_deleted_and_takes_no_write() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, cleared, timed) = (own_chat(&world), own_chat(&world), own_chat(&world));
    world.send(&chat, &["early".into(), "late".into(), "stays".into()]);
    world.quorate_ok(&["chat", "ttl", &timed, "1d"]);
    world.send(&timed, &["expires".into()]);
    let object = put_object(&world, &chat, "photo");
    world.quorate_ok(&["home", "backup", "target"]);
    world.quorate_ok(&["message", "delete", &chat, "3"]);
    world.send(&own_chat(&world), &["after the backup".into()]);
    start_simulated_drill(&world);
    let drill = |args: &[&str]| in_drill(&world, DRILL_DIR, args);
    let history = |chat: &str| drill(&["message", "history", chat]);

    // Neither kind of node takes the other's restore.
    let (prove, restore) =
        (["home", "restore", "target", "--drill"], restore_args(&world, "target"));
    assert_fails(&world.quorate(&prove), "not a drill's node");
    assert_fails(&drill(&restore.each_ref().map(String::as_str)), "cannot take over");
    assert_fails(&history(&chat), "no backup yet");

    for _ in 0..2 {
        assert_ends(&drill(&prove), 0, "messages decrypted in your chats: 9");
    }
    let shown = history(&chat).out;
    assert!(shown.contains("late") && !shown.contains("early"), "{shown}");
    assert!(history(&timed).out.contains("expires"));

    // Production goes on deleting while the drill has the keys.
    world.quorate_ok(&["message", "delete", &chat, "4"]);
    world.quorate_ok(&["chat", "clear", &cleared, "--yes"]);
    sleep(Duration::from_secs(2));
    let shown = history(&chat).out;
    assert!(shown.contains("stays") && !shown.contains("late"), "{shown}");
    assert_eq!(history(&cleared).out, "");

    let take_over = ["home", "take-over", &restore[3], &restore[4], "--yes"];
    for refused in [
        &["message", "send", &chat, "trial"][..],
        &["message", "delete", &chat, "5"],
        &["chat", "create", "trial"],
        &["object", "get", &chat, &object, "--out", "-"],
        &["home", "backup", "target"],
        &["home", "backup", "prune", "target", "--keep-days", "0"],
        &["home", "objects", "move", "s3://photos/ae"],
        &take_over,
    ] {
        assert_fails(&drill(refused), IS_DRILL);
    }
    assert!(drill(&["status"]).out.contains(IS_DRILL));
    world.send(&chat, &["production still writes".into()]);

    simulated::skip(Duration::from_secs(25 * 3_600));
    let shown = history(&timed);
    assert!(shown.code == Some(0) && !shown.out.contains("expires"), "{shown:?}");
}

#[test]
#[ignore = "slow"]
fn a_drill_learns_the_keys_that_custodians_have_renewed() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    own_chat(&world);
    world.quorate_ok(&["home", "backup", "target"]);
    for custodian in ["ch", "is"] {
        world.renew_keys(custodian);
    }
    sleep(Duration::from_secs(10));
    start_simulated_drill(&world);
    let prove = ["home", "restore", "target", "--drill"];
    assert_ends(&in_drill(&world, DRILL_DIR, &prove), 0, "passed");
}

#[test]
#[ignore = "slow"]
fn a_drill_works_after_a_takeover_and_fails_in_a_freeze_or_after_seven_days() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, restore) = (own_chat(&world), restore_args(&world, "target"));
    world.quorate_ok(&["home", "take-over", &restore[3], &restore[4], "--yes"]);
    world.quorate_ok(&["home", "backup", "target"]);
    start_simulated_drill(&world);
    let prove = || in_drill(&world, DRILL_DIR, &["home", "restore", "target", "--drill"]);

    for custodian in ["ch", "is"] {
        world.quorate_ok(&["custodian", "freeze", custodian, "--reason", "a test"]);
    }
    assert_ends(&prove(), 1, "does not open");
    for custodian in ["ch", "is"] {
        world.decide(custodian, &["thaw"]);
    }
    sleep(Duration::from_secs(10));
    assert_ends(&prove(), 0, "passed");

    // An account that can read nothing proves no key.
    world.quorate_ok(&["login", "--name", "stranger"]);
    let keystore = world.dir().join("keystores/stranger");
    let own = ["--deployment", DRILL_DIR, "--keystore", keystore.to_str().unwrap()];
    let ran = run("quorate", &[&own[..], &["home", "restore", "target", "--drill"]].concat());
    assert_ends(&ran, 1, "your account has no message");

    simulated::skip(Duration::from_secs(8 * 86_400));
    assert_fails(&prove(), "certificate");
    assert_eq!(world.texts(&chat), ["a", "b"]);
}

#[test]
#[ignore = "slow"]
fn neither_a_drill_nor_a_replaced_home_changes_the_bucket_or_the_target() {
    let (mut world, s3) = (World::lay_out(&topology(1, [1; 3], "")), FaultyS3::start());
    check_bucket_every(&world, 10);
    start(&mut world);
    let (chat, sh, target) = (own_chat(&world), Shell::of(&world), world.dir().join("target"));
    give_access(&world, 1, &s3);
    world.quorate_ok(&["home", "objects", "move", "s3://photos/ae"]);
    put_object(&world, &chat, "photo");
    let url = target.to_str().unwrap();
    world.quorate_ok(&["home", "backup", url]);
    let contents = |files: Vec<std::path::PathBuf>| {
        Vec::from_iter(files.into_iter().map(|path| (fs::read(&path).unwrap(), path)))
    };
    let backup = contents(files_in(&target));
    s3.state().requests.clear();

    // The drill's machine even has the credentials for the bucket.
    let (dir, place) = (world.dir().join("drill"), world.d.node(&node(HOME, 1)).clone());
    sh.set("NAME", HOME).set("DRILL", dir.display()).set("PORT", place.peer.port() + 110);
    sh.set("TARGET", url).set("KEYSTORE", format!("keystores/{TESTER}"));
    sh.run("restore#prove-a-backup-with-a-drill/1");
    let config = dir.join("config.toml");
    assert_eq!(sh.execute("grep -rl 'PRIVATE KEY' $DRILL | wc -l").out.trim(), "1");
    fs::copy(place.config.with_file_name("bucket.env"), dir.join("bucket.env")).unwrap();
    let mut command = Command::new(binary("quorate-node").unwrap());
    let mut drill = Process::spawn(command.arg("--config").arg(&config), dir.join("log")).unwrap();
    sh.run_until("restore#prove-a-backup-with-a-drill/2", "passed");
    let to_bucket = ["home", "objects", "move", "s3://photos/ae"];
    assert_fails(&in_drill(&world, dir.to_str().unwrap(), &to_bucket), IS_DRILL);
    drill.kill();
    check_drill_stays_one(&world, &sh, &config);

    let copy = OtherCluster::start(&world, 100);
    assert_ends(&copy.quorate(&restore_args(&world, url)), 0, "Restored");
    let to_disks = ["home", "objects", "move", "disks"];
    let is_replaced = || {
        ensure!(world.quorate(&["status"]).out.contains(REPLACED));
        Ok(())
    };
    eventually(WAIT, is_replaced).unwrap();

    // The old home would take this file for an orphan, and delete it at its next listing.
    let chunk = s3.state().files.keys().find(|name| !name.ends_with("marker")).unwrap().clone();
    let mut parts = Vec::from_iter(chunk.split('/'));
    let (blob, other) = (parts.len() - 2, "0".repeat(parts[parts.len() - 2].len()));
    parts[blob] = &other;
    let orphan = parts.join("/");
    s3.state().files.insert(orphan.clone(), vec![0]);
    let wait_for_listings = |count| {
        let listings = || s3.state().requests.iter().filter(|(method, _)| method == "LIST").count();
        let before = listings();
        let are_done = || {
            ensure!(listings() >= before + count);
            Ok(())
        };
        eventually(WAIT, are_done).unwrap();
    };
    assert_fails(&world.quorate(&to_disks), REPLACED);
    assert_fails(&world.quorate(&["home", "backup", url, "--keep-days=0"]), REPLACED);
    // After the second listing of one of the two shards, the first has had its effect.
    wait_for_listings(4);

    // After a restart without custodians, it does not know that it was replaced.
    CUSTODIANS.into_iter().chain([HOME]).for_each(|name| world.d.kill(&node(name, 1)));
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    assert_fails(&world.quorate(&to_disks), "cannot rule out");
    let mut requests = s3.state().requests.clone().into_iter();
    assert_eq!(requests.find(|(method, _)| method == "PUT" || method == "DELETE"), None);
    assert!(contents(files_in(&target)) == backup);

    // Once it is served again, it does delete the file.
    start(&mut world);
    let shell = Shell::of(&world);
    shell.set("NAME", HOME).run_until("restore#reverse-a-takeover", "too few shares: 0");
    let is_deleted = || {
        ensure!(!s3.state().files.contains_key(&orphan));
        Ok(())
    };
    eventually(WAIT, is_deleted).unwrap();
}

/// Neither another configuration nor a node's certificate turns a stopped drill into the home.
fn check_drill_stays_one(world: &World, sh: &Shell, config: &Path) {
    sh.execute("sed -i '/^drill = /d' $DRILL/config.toml");
    assert_fails(&run_node(config), "use this node's own certificate");
    let own = world.dir().join(HOME).join("node-1");
    for ending in ["crt", "key"] {
        let to = config.with_file_name(format!("drill.{ending}"));
        fs::copy(own.join(format!("node.{ending}")), to).unwrap();
    }
    assert_fails(&run_node(config), "restore drill of");
}
