//! A node stops at a damaged page, and its cluster goes on, or a salvage does without the page.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, eventually, node, run, run_node, topology};
use quorate_deployment::config::Config;
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow"]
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

/// Drops the beginning of a stopped node's log, which could otherwise rebuild its whole state.
fn purge_log(config: &Path) {
    let config = Config::load(config).unwrap();
    let storage = quorate_node::server::open_storage(&config).unwrap();
    for log in (0..config.groups()).map(|group| storage.wal().group(group)) {
        log.purge(log.read(1, 2, 0).unwrap()[0].0.pos).unwrap();
    }
    storage.close().unwrap();
}

/// Flips a bit in each leaf of redb that contains `key`. A second call undoes that.
fn flip_leaves(config: &Path, key: &[u8]) {
    for group in 0..Config::load(config).unwrap().groups() {
        let path = config.with_file_name(format!("data/group-{group}/state.redb"));
        let file = fs::File::options().write(true).open(&path).unwrap();
        for (page, n) in fs::read(&path).unwrap().chunks(4096).zip(0..) {
            let number =
                |at: usize| Some(usize::from(u16::from_le_bytes(*page.get(at..)?.first_chunk()?)));
            let keys = number(2).and_then(|rows| page.get(4 + 8 * rows..number(4 * rows)?));
            if page[0] == 1 && keys.is_some_and(|keys| keys.windows(key.len()).any(|k| k == key)) {
                file.write_all_at(&[page[1] ^ 1], n * 4096 + 1).unwrap();
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_scrub_stops_a_running_sole_node_and_a_salvage_loses_only_the_damaged_messages() {
    use quorate_home::rows::table::{CHAT, RECORD};
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (home, chat) = (node(HOME, 1), world.chat("salvaged"));
    let id: quorate_core::types::ChatId = chat.parse().unwrap();
    let random = |_| hex::encode(rand::random::<[u8; 32]>());
    let texts = Vec::from_iter((0..40).map(|_| String::from_iter((0..12).map(random))));
    world.send(&chat, &texts);
    let config = world.d.node(&home).config.clone();
    world.d.stop(&home).unwrap();
    purge_log(&config);
    world.d.start_node_with(&home, &[("FAILPOINTS", "scrub::pause=return")]).unwrap();
    world.wait_ready();

    // Nobody reads this message, so only the scrub can find its page.
    let mut process = world.d.running.remove(&home).unwrap();
    process.signal("STOP").unwrap();
    flip_leaves(&config, &RECORD.key((id, 20)));
    process.signal("CONT").unwrap();
    assert_eq!(process.wait(WAIT).unwrap(), Some(EXIT_DISK_FAILED));
    let restart = run_node(&config);
    assert_eq!(restart.code, Some(EXIT_DISK_FAILED), "{restart:?}");
    assert!(restart.err.contains("quorate-node salvage"), "{restart:?}");

    let shell = Shell::at(&world, HOME, 1);
    flip_leaves(&config, &CHAT.key(id));
    let refused = shell.try_run("nodes#salvage-a-node/2");
    assert!(refused.code == Some(1) && refused.err.contains("home restore"), "{refused:?}");
    flip_leaves(&config, &CHAT.key(id));
    let plan = shell.try_run("nodes#salvage-a-node/1");
    assert_eq!(plan.code, Some(2), "{plan:?}");
    assert!(shell.run("nodes#salvage-a-node/2").starts_with(&plan.out));

    world.d.start_node(&home).unwrap();
    world.wait_ready();
    shell.run("nodes#open-a-recovered-home");
    world.send(&chat, &["after".into()]);
    let page = world.wait(world.client().page(&chat, 1, 100)).unwrap().messages;
    let kept = Vec::from_iter(page.iter().map(|m| m.content["text"].as_str().unwrap().to_owned()));
    let lost = texts.iter().filter(|text| !kept.contains(text)).count();
    assert!(!kept.contains(&texts[19]) && lost < 10 && kept.len() == 41 - lost, "{lost}");
    assert!(plan.out.contains(&format!("records of chat {chat}: {lost}\n")), "{plan:?}");
    assert!(shell.execute("op $OPERATOR GET /v1/status").out.contains("SALVAGED"));
}

#[test]
#[ignore = "slow"]
fn a_salvaged_custodian_waits_for_its_officers_and_gets_its_shares_back_with_a_clean_audit() {
    use quorate_custody::tables::SHARE;
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (ch, chats) = (node("ch", 1), Vec::from_iter((0..50).map(|_| world.chat("a"))));
    let key = crate::audits::audit::auditor(&world);
    let config = world.d.node(&ch).config.clone();
    world.d.stop(&ch).unwrap();
    let held = || crate::world::offline(&config, 0, |kv| SHARE.all().keys(kv, 999).unwrap());
    let before = held();
    purge_log(&config);
    flip_leaves(&config, &SHARE.key(before[before.len() / 2]));
    let flag = "--i-accept-losing-acknowledged-writes";
    let done =
        run("quorate-node", &["salvage", "--config", config.to_str().unwrap(), flag, "--json"]);
    assert_eq!(done.code, Some(0), "{done:?}");
    let report: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    let lost = report["damaged"][0]["lost"]["chats"].as_object().unwrap();
    assert!(!lost.is_empty() && lost.keys().all(|chat| chats.contains(chat)), "{report}");
    assert_eq!(lost.len(), before.len() - held().len());

    world.d.start_node(&ch).unwrap();
    let is_closed = || {
        let status = world.quorate(&["custodian", "status", "ch"]).out;
        anyhow::ensure!(status.contains("CLOSED since") && status.contains("SALVAGED"), "{status}");
        Ok(())
    };
    eventually(WAIT, is_closed).unwrap();
    Shell::at(&world, "ch", 1)
        .set("CLOSED", "ch")
        .run_until("incidents#a-custodian-is-closed-after-a-rollback", "");
    world.wait_ready();

    let until = |args: &[&str], expected: &str| {
        let attempt = || {
            let ran = world.quorate(args);
            anyhow::ensure!(ran.code == Some(0) && ran.out.contains(expected), "{ran:?}");
            Ok(ran.out)
        };
        eventually(2 * WAIT, attempt).unwrap()
    };
    until(&["custodian", "refresh", "--yes", "--no-wait"], "");
    let waiting = until(&["move", "status"], "declare-lost --policy ");
    let policy = &waiting.split_once("declare-lost --policy ").unwrap().1[..64];
    for custodian in ["ch", "is", "sg"] {
        world.decide(custodian, &["declare-lost", "--policy", policy, "ch"]);
    }
    until(&["move", "status"], "Finished");
    let keep = world.scratch().join("kept");
    let [key, keep] = [&key, &keep].map(|path| path.to_str().unwrap());
    let audit = world.quorate_ok(&["--json", "audit", "run", "--key", key, "--keep", keep]);
    let audit: serde_json::Value = serde_json::from_str(&audit).unwrap();
    assert_eq!(audit["clean"], true, "{audit}");
    world.d.stop(&ch).unwrap();
    let after = held();
    assert!(before.iter().all(|id| after.contains(id)));
}
