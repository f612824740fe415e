//! Backs up a home, loses it, and restores it as `docs/operations/restore.md` says.

use super::guide::Shell;
use crate::operators::addresses::edit_config;
use crate::simulated;
use crate::world::{HOME, Ran, TESTER, World, eventually, message, node, topology};
use anyhow::Context;
use quorate_core::types::codec;
use quorate_deployment::pki::enrolment::FirstStart;
use quorate_home::rows::table;
use quorate_protocol::backup::{BACKUP_VERSION, CHATS_PER_PAGE, PartRows, SignedFile};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);

fn last_json(out: &str) -> Value {
    serde_json::from_str(out.lines().last().unwrap()).unwrap()
}

pub(super) fn act(world: &World, args: &[&str]) -> Value {
    last_json(&world.quorate_ok(&[&["--json"], args].concat()))
}

fn id_of(world: &World, args: &[&str]) -> String {
    act(world, args)["id"].as_str().unwrap().to_owned()
}

pub(super) fn texts(world: &World, chat: &str) -> Vec<String> {
    let page = world.wait(world.client().page(chat, 1, 200)).unwrap();
    page.messages.iter().map(|m| m.content["text"].as_str().unwrap().to_owned()).collect()
}

/// Creates a chat without an admin list, with the messages `a` and `b`.
pub(super) fn own_chat(world: &World) -> String {
    // This logs the tester in.
    world.person();
    let chat = id_of(world, &["chat", "create", "notes", "--kind", "own"]);
    world.send(&chat, &["a".into(), "b".into()]);
    chat
}

pub(super) fn put_object(world: &World, chat: &str, content: &str) -> String {
    let file = world.scratch().join("object");
    std::fs::write(&file, content).unwrap();
    id_of(world, &["object", "put", chat, file.to_str().unwrap(), "--quiet"])
}

/// Deletes a message, and returns the deletion's id once only a backup is missing.
pub(crate) fn delete_until_backup(world: &World, chat: &str, message: u64) -> String {
    let id = id_of(world, &["message", "delete", chat, &message.to_string(), "--now"]);
    let waits = || {
        let shown = world.quorate(&["deletion", "show", chat, &id]).out;
        anyhow::ensure!(shown.contains("the home's next backup (at most a day)"), "{shown}");
        Ok(())
    };
    eventually(WAIT, waits).unwrap();
    id
}

pub(super) fn lose_home(world: &mut World) {
    for place in world.d.layout.home().nodes.clone() {
        world.d.kill(&node(HOME, place.id));
        empty_for_restore(&place.config);
    }
}

/// Deletes the data of the node with this configuration, and does what a restore's token would.
pub(crate) fn empty_for_restore(config: &Path) {
    std::fs::remove_dir_all(config.with_file_name("data")).unwrap();
    FirstStart::Restore.save(config.parent().unwrap()).unwrap();
}

/// Returns the command line that restores the newest backup and takes over.
pub(super) fn restore_args(world: &World, target: &str) -> [String; 6] {
    let key = world.dir().join(HOME).join("identity.key").display().to_string();
    ["home", "restore", target, "--identity-key", &key, "--yes"].map(String::from)
}

pub(super) fn restore(world: &World, target: &str, more: &[&str]) -> Ran {
    world.quorate(&[&restore_args(world, target).each_ref().map(String::as_str)[..], more].concat())
}

pub(super) fn start(world: &mut World) {
    world.d.start_all().unwrap();
    world.wait_ready();
}

#[track_caller]
fn assert_losses(ran: &Ran, expected: &[(&str, &str)]) {
    let listed = ran.out.lines().filter_map(|line| line.strip_prefix("chat ")?.split_once(": "));
    assert_eq!(
        BTreeMap::from_iter(listed),
        BTreeMap::from_iter(expected.iter().copied()),
        "{ran:?}"
    );
    assert_eq!(ran.code, Some(6), "{ran:?}");
}

#[track_caller]
pub(super) fn assert_fails(ran: &Ran, why: &str) {
    assert!(ran.code != Some(0) && ran.err.contains(why), "{ran:?}");
}

pub(super) fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Reads the parts in a target whose first row is of `table`, as a thief would.
pub(crate) fn parts_of(target: &Path, table: u8) -> Vec<(PathBuf, PartRows)> {
    let read = |path: PathBuf| {
        let rows: PartRows =
            codec::decode("part", BACKUP_VERSION, &std::fs::read(&path).unwrap()).ok()?;
        (rows.first()?.0.0.first() == Some(&table)).then_some((path, rows))
    };
    files_in(target).into_iter().filter_map(read).collect()
}

pub(super) fn flip(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[20] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_home_is_restored_from_s3_at_new_addresses_and_later_removals_hold() {
    let Some(s3) = quorate_tests::s3::S3Server::start() else { return };
    let mut world = World::start(&topology(3, [1; 3], ""));
    let (group, sh) = (world.chat("group"), Shell::of(&world));
    sh.set("TARGET", s3.url("backups")).set("NAME", HOME);
    sh.set("QUORATE_KEYSTORE", world.dir().join("keystores").join(TESTER).display());
    s3.env().into_iter().for_each(|(name, value)| _ = sh.set(name, value));
    world.wait(world.d.log_in("anna")).unwrap();
    world.quorate_ok(&["chat", "add", &group, "anna", "--from-epoch", "0"]);
    let (notes, ended, video) = (own_chat(&world), own_chat(&world), "frame ".repeat(200_000));
    let object = put_object(&world, &group, &video);
    let key = world.scratch().join("service.key");
    let account = world.person().account().to_string();
    world.quorate_ok(&[
        "home",
        "service-credential",
        "issue",
        "--name=bot",
        "--account",
        &account,
        "--out",
        key.to_str().unwrap(),
    ]);
    assert!(world.quorate_ok(&["status"]).contains("newest backup: none"));
    sh.run("restore#backups/1");
    assert!(sh.run("restore#backups/3").contains(" old"));
    let deletion = delete_until_backup(&world, &notes, 1);

    // One writer alternates between two shards during the backup.
    let shard = |chat: &str| chat < "8";
    let other =
        std::iter::repeat_with(|| world.chat("other")).find(|c| shard(c) != shard(&group)).unwrap();
    let (client, done) = (world.client(), AtomicBool::new(false));
    let second = std::thread::scope(|scope| {
        scope.spawn(|| {
            for chat in [&group, &other]
                .into_iter()
                .cycle()
                .take(300)
                .take_while(|_| !done.load(Ordering::Relaxed))
            {
                world.wait(client.append(chat, vec![message("load")])).unwrap();
            }
        });
        (sh.try_run("restore#backups/2"), done.store(true, Ordering::Relaxed)).0
    });
    assert!(second.code == Some(0) && !second.out.contains("), 0 reused"), "{second:?}");
    world.quorate_ok(&["deletion", "show", &notes, &deletion, "--wait", "unreadable"]);
    assert_fails(&sh.try_run("restore#restore/4"), "has other data");

    // The backup knows nothing of what follows.
    sh.run_until("companies#refresh-all-shares", "Finished");
    let anna_reads =
        |world: &World| world.quorate_as("anna", &["chat", "show", &group]).code == Some(0);
    assert!(anna_reads(&world));
    world.quorate_ok(&["chat", "remove", &group, "anna"]);
    world.quorate_ok(&["chat", "delete", &ended, "--yes", "--wait", "unreadable"]);
    let late = world.chat("late");
    lose_home(&mut world);
    let places = world.d.layout.home().nodes.clone();
    let address_of = |peer: SocketAddr| SocketAddr::from(([127, 0, 0, 3], peer.port()));
    let requests = places.iter().map(|place| {
        sh.on_node(place.config.parent().unwrap()).set("ADDRESS", address_of(place.peer));
        format!("{}={}", place.id, sh.run("restore#restore/1").trim())
    });
    sh.set("NODES", Vec::from_iter(requests).join(",")).run("restore#restore/2");
    for place in &places {
        let address = address_of(place.peer);
        sh.on_node(place.config.parent().unwrap()).set("NODE", place.id).run("restore#restore/3");
        edit_config(&place.config, ([0, 0, 0, 0], address.port()).into(), address);
    }
    start(&mut world);
    assert_fails(&sh.try_run("restore#backups/1"), "nothing to back up");
    let restored = sh.try_run("restore#restore/4");
    assert_losses(
        &restored,
        &[(&late, "created after the backup"), (&ended, "deleted after the backup")],
    );
    // The sample covers everything, and lacks only the deleted chat's profile and messages.
    assert!(
        restored.out.contains("), 3 lost") && !restored.out.contains("(0 also"),
        "{restored:?}"
    );

    let [first, second] = [&group, &other].map(|chat| texts(&world, chat).len());
    assert!(first == second || first == second + 1, "no instant had {first} and {second} messages");
    assert!(
        world.quorate_ok(&["object", "get", &group, &object, "--out", "-", "--quiet"]) == video
    );
    assert_eq!(world.quorate(&["chat", "show", &ended]).code, Some(5));
    assert!(
        act(&world, &["home", "service-credential", "list"])["services"][0]["ended_ms"].is_u64()
    );
    assert!(!anna_reads(&world));
    world.quorate_ok(&["chat", "add", &group, "anna", "--from-epoch", "0"]);
    eventually(WAIT, || anna_reads(&world).then_some(()).ok_or(anyhow::anyhow!("refused")))
        .unwrap();
    world.send(&notes, &["c".into()]);
    assert_eq!(texts(&world, &notes), ["b", "c"]);
    let deletion = delete_until_backup(&world, &notes, 2);
    assert!(world.metric(&node(HOME, 1), "quorate_home_backup_age_seconds") > 0.0);
    sh.run("restore#deletions-wait-for-the-next-backup");
    world.quorate_ok(&["deletion", "show", &notes, &deletion, "--wait", "unreadable"]);
    world.wait_equal_states(HOME, WAIT);
}

#[test]
#[ignore = "slow"]
fn interrupted_backups_and_restores_resume_and_damage_is_listed_by_chat() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let crash_at = |world: &mut World, point: &str| {
        simulated::crash_at(&node(HOME, 1), &format!("home::{point}"), 0);
        start(world);
    };
    let restart = |world: &mut World| {
        world.d.kill(&node(HOME, 1));
        start(world);
    };
    crash_at(&mut world, "backup_before_complete");
    let dir = world.scratch().join("target");
    let target = dir.to_str().unwrap();
    let chat = world.chat("damaged");
    // A message above the mean size of a part always ends one.
    let long = ["1", "2", "3", "4"].map(|digit| digit.repeat(270_000));
    world.send(&chat, &long);
    put_object(&world, &chat, "photo");
    assert_eq!(world.quorate(&["home", "backup", target]).code, Some(3));
    restart(&mut world);
    assert_eq!(act(&world, &["status"])["backup_age_ms"], Value::Null);

    let part_of = |id: u8| {
        let parts = parts_of(&dir, table::RECORD.id.number).into_iter();
        parts
            .filter(|(_, rows)| rows.len() == 1 && rows[0].1.0.len() > 270_000)
            .find(|(_, rows)| rows[0].0.0[40] == id)
            .unwrap()
            .0
    };
    let [flipped, missing] = [2, 3].map(part_of);
    flip(&flipped);
    let resumed = act(&world, &["home", "backup", target, "--verify-all", "--keep-days=0"]);
    assert_eq!(json!([resumed["files_repaired"], resumed["backups_removed"]]), json!([1, 1]));
    assert!(resumed["bytes_written"].as_u64() < Some(2 * 270_000), "{resumed}");
    let used = ["files_written", "files_reused"].map(|n| resumed[n].as_u64().unwrap() as usize);
    let files = files_in(&dir).into_iter().filter(|path| !path.ends_with("catalog"));
    assert!(files.count() <= used[0] + used[1], "files of the removed backup are left");

    // The first deletion becomes unreadable. The others still wait when the home is lost.
    let [destroyed, waiting, edited] = [(); 3].map(|()| own_chat(&world));
    let older = act(&world, &["home", "backup", target])["backup"].to_string();
    let deletion = delete_until_backup(&world, &destroyed, 1);
    let newest = act(&world, &["home", "backup", target])["backup"].to_string();
    world.quorate_ok(&["deletion", "show", &destroyed, &deletion, "--wait", "unreadable"]);
    let handed_over = || world.metric(&node(HOME, 1), "quorate_home_deletions_handed_over_total");
    let before = handed_over();
    delete_until_backup(&world, &waiting, 1);
    world.quorate_ok(&["message", "edit", &edited, "1", "changed"]);
    world.quorate_ok(&["message", "delete", &edited, "2", "--for-me"]);
    let at_all = || (handed_over() >= before + 9.0).then_some(()).context("3 at 3 custodians");
    eventually(WAIT, at_all).unwrap();
    lose_home(&mut world);
    crash_at(&mut world, "restore_after_part");

    let named = |name: &str| files_in(&dir).into_iter().find(|path| path.ends_with(name)).unwrap();
    flip(&named(&newest));
    std::fs::copy(named(&older), named(&format!("{newest}.copy"))).unwrap();
    assert_fails(&world.quorate(&["home", "restore", target]), "damaged, or not from this home");
    let is_chunk = |path: &PathBuf| {
        let file = codec::decode::<SignedFile>("", BACKUP_VERSION, &std::fs::read(path).unwrap());
        // The hashes in an index page can pass for three lengths, but its count is no date.
        let is_signed = file.is_ok_and(|file| file.made_ms > u32::MAX.into());
        is_signed && !path.parent().unwrap().ends_with("manifests")
    };
    let mut victims = Vec::from_iter(files_in(&dir).into_iter().filter(is_chunk));
    assert_eq!(victims.len(), 1, "the object has one chunk: {victims:?}");
    victims.extend([flipped, named(&older)]);
    victims.extend(
        parts_of(&dir, table::META.id.number)
            .into_iter()
            .map(|(path, _)| path)
            .filter(|path| path.extension().is_none()),
    );
    victims.iter().for_each(|path| flip(path));
    std::fs::remove_file(missing).unwrap();

    let restore = |world: &World| restore(world, target, &["--backup", &older, "--skip-lost"]);
    assert_eq!(restore(&world).code, Some(3));
    restart(&mut world);
    assert!(world.quorate(&["status"]).out.contains("OUTAGE: the home is being restored"));
    assert!(world.metrics(&node(HOME, 1)).contains(r#"quorate_ready{scope="cluster"} 0"#));
    assert_fails(&world.quorate(&["chat", "show", &waiting]), "is being restored");
    let losses = [
        (&*chat, "damaged records: 2; damaged objects: 1"),
        (&*destroyed, "records and objects with a destroyed key: 1"),
        (&*edited, "messages lost because of a later edit: 1"),
    ];
    assert_losses(&restore(&world), &losses);
    assert_losses(&restore(&world), &losses);
    assert!(texts(&world, &chat) == [&*long[0], &*long[3]]);
    let shown = act(&world, &["chat", "show", &chat]);
    assert_eq!(shown["messages"].as_u64(), shown["deleted"].as_u64().map(|deleted| deleted + 2));
    assert_eq!((texts(&world, &waiting), texts(&world, &edited)), (vec!["b".into()], vec![]));
    world.send(&destroyed, &["c".into()]);
    assert_eq!(texts(&world, &destroyed), ["c"]);
    world.quorate_ok(&["chat", "show", &destroyed]);

    // The key that only the lost home knew is destroyed too.
    world.quorate_ok(&["home", "backup", "--disable"]);
    let deletion =
        act(&world, &["message", "delete", &waiting, "2", "--now", "--wait", "unreadable"]);
    assert!(deletion["keys"].as_array().unwrap().len() >= 2, "{deletion}");
}

#[test]
#[ignore = "slow"]
fn a_restore_pages_through_many_chats_and_a_home_without_one_cannot_replace_the_backups() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let target = world.scratch().join("target").display().to_string();
    let chats = Vec::from_iter((0..CHATS_PER_PAGE + 2).map(|_| world.chat("many")));
    let (first, last) = (chats.iter().min().unwrap(), chats.iter().max().unwrap());
    world.quorate_ok(&["home", "backup", &target]);
    for chat in [first, last] {
        world.quorate_ok(&["chat", "delete", chat, "--yes", "--wait", "unreadable"]);
    }

    // Users reach nodes that were enrolled as a new home by mistake.
    lose_home(&mut world);
    FirstStart::New.save(&world.dir().join("ae/node-1")).unwrap();
    start(&mut world);
    let early = world.chat("too early");
    assert_fails(&world.quorate(&["home", "backup", &target]), "neither wrote");

    lose_home(&mut world);
    start(&mut world);
    let deleted = "deleted after the backup";
    let losses = [(&**first, deleted), (&**last, deleted), (&*early, "created after the backup")];
    assert_losses(&restore(&world, &target, &["--verify", "1000"]), &losses);
    assert_eq!(act(&world, &["home", "backup", &target])["records"], CHATS_PER_PAGE);
}
