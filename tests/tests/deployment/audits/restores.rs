//! Audits of a home that was restored, that went back to old disks, or whose journal was edited.

use super::audit::{auditor, text, value};
use super::retention::enter;
use super::verdicts::{could_not_tell, run, verify_edited};
use crate::simulated;
use crate::world::{HOME, World, node, sleep, topology};
use quorate_deployment::pki::enrolment::FirstStart;
use quorate_simulation::deployment::replace_dir;
use quorate_simulation::machine::empty_dir;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Long enough for a checkpoint.
const HOURS: Duration = Duration::from_secs(2 * 3_600);

fn findings(audit: &Value) -> Vec<(&str, &str)> {
    let all = audit["findings"].as_array().unwrap().iter();
    all.map(|f| (f["code"].as_str().unwrap(), f["whom"].as_str().unwrap())).collect()
}

/// Stops the home, changes its data directory, and starts it again.
fn with_disk(world: &World, change: impl FnOnce(&Path)) {
    let home = node(HOME, 1);
    simulated::stop(&home);
    change(&world.d.node(&home).config.with_file_name("data"));
    simulated::start_all();
    sleep(Duration::from_secs(10));
}

/// Causes releases, and lets the home make a checkpoint of them.
fn work(world: &World, chat: &str) {
    simulated::skip(HOURS);
    world.send(chat, &["a record".into()]);
    world.texts(chat);
    simulated::skip(HOURS);
    sleep(Duration::from_secs(10));
}

#[test]
#[ignore = "slow"]
fn a_restore_is_the_homes_and_custodians_go_on_recording_disclosures() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, kept) = (world.chat("restored"), world.scratch().join("kept"));
    world.send(&chat, &["opens an epoch".into()]);
    let signer = auditor(&world);
    enter(&world, "1");
    world.quorate_ok(&["home", "backup", "target"]);
    // The restore loses this audit's decoys, a disclosure, checkpoints and receipts.
    assert_eq!(findings(&value(run(&world, &kept, &[]), 0)), []);
    enter(&world, "2");
    work(&world, &chat);
    with_disk(&world, |data| {
        empty_dir(data);
        FirstStart::Restore.save(data.parent().unwrap()).unwrap();
    });
    let key = world.dir().join(HOME).join("identity.key");
    let restored =
        world.quorate(&["home", "restore", "target", "--identity-key", text(&key), "--yes"]);
    assert!(restored.out.contains("Restored backup"), "{restored:?}");
    assert_eq!(enter(&world, "3")["recorded_by"], json!(["ch", "is", "sg"]));

    simulated::skip(13 * HOURS);
    let audit = value(run(&world, &kept, &[]), 1);
    assert_eq!(findings(&audit), [("home_restored", HOME), ("disclosure_lost", HOME)]);
    assert_eq!(audit["inconclusive"], json!([]));
    let register = &audit["homes"][HOME]["register"];
    assert!(register["restores"][0]["receipts_lost"].as_u64() > Some(0), "{register}");
    assert_eq!(register["software"][0]["node"], 1);

    enter(&world, "2");
    world.quorate_ok(&["home", "backup", "target"]);
    assert_eq!(findings(&value(run(&world, &kept, &[]), 1)), [("home_restored", HOME)]);
    let say = ["--by", "Ada", "--reason", "a test", "--key", text(&signer), "--keep", text(&kept)];
    world.quorate_ok(&[&["audit", "acknowledge", "home_restored"][..], &say].concat());
    let audit = value(run(&world, &kept, &[]), 0);
    let events = audit["homes"][HOME]["register"]["events"].as_array().unwrap();
    assert_eq!(Vec::from_iter(events.iter().map(|e| &e["kind"])), ["restore", "backup_gap"]);
    assert_eq!(audit["metadata"]["accounts"], 6);
    let fresh = value(run(&world, &world.scratch().join("fresh"), &[]), 1);
    assert_eq!(findings(&fresh), [("home_restored", HOME)]);
}

#[test]
#[ignore = "slow"]
fn each_rollback_of_a_home_is_a_finding_of_its_own() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, kept, key) =
        (world.chat("rolled back"), world.scratch().join("kept"), auditor(&world));
    world.send(&chat, &["opens an epoch".into()]);
    let image = world.scratch().join("image");
    with_disk(&world, |data| replace_dir(data, &image));
    for _ in 0..2 {
        work(&world, &chat);
        with_disk(&world, |data| replace_dir(&image, data));
        simulated::skip(HOURS);
        let audit = value(run(&world, &kept, &[]), 1);
        assert!(findings(&audit).iter().all(|f| *f == ("home_rolled_back", HOME)), "{audit}");
        let say = ["--by", "Ada", "--reason", "a test", "--key", text(&key), "--keep", text(&kept)];
        world.quorate_ok(&[&["audit", "acknowledge", "home_rolled_back"][..], &say].concat());
        value(run(&world, &kept, &[]), 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_home_with_old_disks_does_not_replace_its_later_backups() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, scratch) = (world.chat("rolled back"), world.scratch());
    let back_up = |name: &str, more: &[&str]| {
        world.quorate(&[&["home", "backup", text(&scratch.join(name))][..], more].concat())
    };
    assert_eq!(back_up("target", &[]).code, Some(0));
    with_disk(&world, |data| replace_dir(data, &scratch.join("image")));
    work(&world, &chat);
    assert_eq!(back_up("target", &[]).code, Some(0));
    with_disk(&world, |data| replace_dir(&scratch.join("image"), data));
    let refused = back_up("target", &["--keep-days", "0"]);
    assert!(refused.code != Some(0) && refused.err.contains("old disks"), "{refused:?}");
    assert_eq!(back_up("other", &["--new-target"]).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn an_order_at_a_home_with_old_disks_is_incomplete() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, scratch) = (world.chat("rolled back"), world.scratch().to_owned());
    world.send(&chat, &["opens an epoch".into()]);
    with_disk(&world, |data| replace_dir(data, &scratch.join("image")));
    work(&world, &chat);
    let run = |world: &World, line: &str, code| {
        let line = format!("--json {}", line.replace('@', text(&scratch)));
        value(world.quorate(&Vec::from_iter(line.split_whitespace())), code)
    };
    run(&world, "order recipient-key --no-passphrase --out @/court.key", 0);
    run(&world, "officer init-key --no-passphrase --out @/clerk.key", 0);
    std::fs::write(scratch.join("ruling"), "a ruling").unwrap();
    let open = format!(
        "order open ch is --key @/clerk.key --issuer court --legal-basis law --reason served --document @/ruling \
         --recipient @/court.key.pub --chat {chat} --from 2020-01-01 --to {} --out @/order",
        quorate_client::now_ms()
    );
    let id = run(&world, &open, 0)["order"].as_str().unwrap().to_owned();
    for custodian in ["ch", "is"] {
        crate::custody::orders::approve(&mut world, custodian, &id);
    }
    assert_eq!(run(&world, "order execute @/order --out @/before", 0)["records"], 3);

    with_disk(&world, |data| replace_dir(&scratch.join("image"), data));
    // New checkpoints replace the one that the custodians had.
    work(&world, &chat);
    for line in ["execute @/order --out @/after", "open-result @/after --key @/court.key"] {
        let said = run(&world, &format!("order {line}"), 6);
        assert!(said["records"] == 2 && said["gaps"][0]["kind"] == "rolled_back", "{said}");
    }
}

fn write_journal(world: &World) -> (PathBuf, Vec<Value>) {
    let path = world.scratch().join("journal.json");
    world.quorate_ok(&["audit", "journal", "--out", text(&path)]);
    let text = std::fs::read_to_string(&path).unwrap();
    (path, text.lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

#[test]
#[ignore = "slow"]
fn an_unsigned_or_edited_journal_is_refused() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (kept, key) = (world.scratch().join("kept"), auditor(&world));
    world.chat("audited");
    enter(&world, "7");
    value(run(&world, &kept, &[]), 0);
    let (path, signed) = write_journal(&world);
    let with = ["--journal", text(&path), "--read-only"];
    value(run(&world, &kept, &with), 0);

    let refused = |words: &str, edit: fn(&mut Vec<Value>)| {
        let mut journal = signed.clone();
        edit(&mut journal);
        std::fs::write(&path, String::from_iter(journal.iter().map(|l| format!("{l}\n")))).unwrap();
        let ran = run(&world, &kept, &with);
        assert!(ran.code == Some(2) && format!("{ran:?}").contains(words), "{words}: {ran:?}");
    };
    refused("no node of home", |j| j[0]["page"]["header"]["signature"] = json!(""));
    refused("no node of home", |j| {
        let payload = &mut j[0]["page"]["header"]["payload"];
        *payload = json!(payload.as_str().unwrap().replace("\"in_use\":true", "\"in_use\":false"));
    });
    refused("its receipts are not", |j| {
        let pages = j.iter_mut().filter_map(|line| line.get_mut("page"));
        pages.for_each(|page| page["receipts"] = json!([]));
    });
    refused("page is missing", |j| drop(j.remove(j.len() - 2)));
    refused("its register is not", |j| drop(j.pop()));
    refused("does not follow", |j| j.last_mut().unwrap()["register"][0]["time_ms"] = json!(1));

    let bundle = world.scratch().join("audit.bundle");
    let export =
        ["audit", "export", "--key", text(&key), "--keep", text(&kept), "--out", text(&bundle)];
    world.quorate_ok(&export);
    value(verify_edited(&world, &bundle, |_| {}), 0);
    for name in ["homes/ae/register.json", "homes/ae/journal.json"] {
        let edited =
            verify_edited(&world, &bundle, |files| drop(files.insert(name.into(), "[]".into())));
        could_not_tell(edited, "policies", "its journal is refused");
    }
}
