//! One deployment goes through every large event of its life, with an audit after each.

use super::restore::{lose_home, restore, start, texts};
use crate::audits::audit::{auditor, text, value};
use crate::audits::verdicts::{run, select, state_of};
use crate::custody::officers::{Officers, wait_for_permissions};
use crate::custody::orders::fill;
use crate::simulated;
use crate::world::{HOME, Ran, World, eventually, node, topology};
use anyhow::ensure;
use quorate_audit::AuditorKey;
use serde_json::Value;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

/// Repeats a command until it succeeds, because nodes learn of changes in the background.
#[track_caller]
pub(super) fn succeeds(command: impl Fn() -> Ran) -> Ran {
    let ran = eventually(WAIT, || {
        let ran = command();
        ensure!(ran.code == Some(0), "{ran:?}");
        Ok(ran)
    });
    ran.unwrap()
}

/// Waits for an audit that ends with 0. An earlier one may lack an input, but must accuse nobody.
#[track_caller]
pub(super) fn assert_clean(world: &World, step: &str, more: &[&str]) -> Value {
    let [key, kept] = ["auditor.key", "kept"].map(|name| world.scratch().join(name));
    let run = ["--json", "audit", "run", "--key", text(&key), "--keep", text(&kept)];
    let audit = eventually(WAIT, || {
        let ran = world.quorate(&[&run[..], more].concat());
        let audit: Value =
            serde_json::from_str(&ran.out).unwrap_or_else(|_| panic!("{step}: {ran:?}"));
        assert_ne!(ran.code, Some(1), "after {step}: {:#}", audit["findings"]);
        ensure!(ran.code == Some(0), "after {step}: {:#}", audit["inconclusive"]);
        Ok(audit)
    });
    audit.unwrap()
}

pub(super) fn accept(world: &World, companies: &[&str], change: &[&str]) {
    let revision = world.revise(change);
    for company in companies {
        let accepted = world.accept(company, &revision);
        assert_eq!(accepted.code, Some(0), "{accepted:?}");
    }
}

/// Lets `new` join, moves all keys to it, and admits the auditor there.
pub(super) fn replace(world: &mut World, new: &str, working: &[&str], change: &[&str]) {
    let answer = world.join_custodian(new);
    accept(world, &[&[HOME, new], working].concat(), &[&[text(&answer)], change].concat());
    world.start_joined(new);
    succeeds(|| world.quorate(&["move", "start", "--yes", "--no-wait"]));
    succeeds(|| world.quorate(&["move", "status", "--wait"]));
    let public = AuditorKey::load(&world.scratch().join("auditor.key")).unwrap().public();
    world.decide(new, &["admit-auditor", &format!("Treuhand={public}")]);
    wait_for_permissions(world, new);
}

/// Has `ch` and `other` approve an order for `chat`, and executes it. Returns the audit's options.
pub(super) fn execute_order(world: &mut World, chat: &str, other: &str, code: i32) -> [String; 4] {
    let [key, order, result, served] =
        ["court.key", "order.json", "result", "served"].map(|name| world.scratch().join(name));
    let (ruling, recipient) = (served.join("ruling.pdf"), format!("{}.pub", text(&key)));
    std::fs::create_dir(&served).unwrap();
    std::fs::write(&ruling, "the ruling").unwrap();
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&key)]);
    let to = quorate_client::now_ms().to_string();
    fill(world, chat);
    let mut officers = Officers::new(world);
    officers.key("clerk");
    let mut open = vec!["order", "open", "ch", other, "--key", officers.file("clerk")];
    open.extend(["--issuer", "a court", "--legal-basis", "file 7", "--reason", "served"]);
    open.extend(["--document", text(&ruling), "--recipient", &recipient, "--out", text(&order)]);
    open.extend(["--chat", chat, "--from", "2020-01-01", "--to", &to]);
    let opened = officers.json(&open);
    for (custodian, officer) in [("ch", "anna"), ("ch", "bo"), (other, "anna"), (other, "bo")] {
        let approve = ["order", "approve", custodian, opened["order"].as_str().unwrap(), "--yes"];
        let by = ["--key", &world.officer_key(custodian, officer), "--reason", "lawful here"];
        world.quorate_ok(&[&approve[..], &by].concat());
    }
    world.d.names().iter().for_each(|name| world.d.stop(name).unwrap());
    simulated::skip(Duration::from_secs(2 * 3_600));
    start(world);
    let execute = ["order", "execute", text(&order), "--out", text(&result)];
    let executed = eventually(WAIT, || {
        let ran = world.quorate(&execute);
        ensure!(ran.code == Some(code), "{ran:?}");
        Ok(())
    });
    executed.unwrap();
    ["--result", text(&result), "--documents", text(&served)].map(String::from)
}

#[test]
#[ignore = "slow"]
fn an_honest_deployment_audits_as_clean_after_each_event_of_its_life() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("audited");
    world.send(&chat, &["goes".into(), "stays".into()]);
    auditor(&world);
    assert_clean(&world, "the start", &[]);

    let delete = ["--json", "message", "delete", &chat, "1", "--now", "--wait", "unreadable"];
    assert_eq!(value(world.quorate(&delete), 0)["level"], "unreadable");
    assert_clean(&world, "a deletion", &[]);

    replace(&mut world, "nz", &["ch", "is", "sg"], &["--replace", "sg=nz"]);
    assert_clean(&world, "a move", &[]);
    world.decide("sg", &["leave"]);
    assert_clean(&world, "the end of a log", &[]);
    accept(&world, &[HOME, "ch", "is", "nz"], &["--remove", "sg"]);
    world.d.kill(&node("sg", 1));
    let audit = assert_clean(&world, "leaving", &[]);
    assert_eq!(audit["custodians"]["sg"]["state"], "left");

    world.d.kill(&node("is", 1));
    replace(&mut world, "br", &["ch", "nz"], &["--replace", "is=br", "--lost", "is"]);
    accept(&world, &[HOME, "ch", "nz", "br"], &["--remove", "is"]);
    let audit = assert_clean(&world, "a loss", &[]);
    assert_eq!(audit["custodians"]["is"]["state"], "lost");

    let target = world.scratch().join("backups");
    std::fs::create_dir(&target).unwrap();
    world.quorate_ok(&["home", "backup", text(&target), "--keep-days", "7"]);
    world.send(&world.chat("lost in the restore"), &["too late".into()]);
    lose_home(&mut world);
    world.d.layout.clusters.retain(|cluster| !["sg", "is"].contains(&cluster.name.as_str()));
    start(&mut world);
    let restored = restore(&world, text(&target), &[]);
    assert_eq!(restored.code, Some(6), "{restored:?}");
    assert!(restored.out.contains("chats with known losses: 1"), "{restored:?}");
    world.wait_ready();
    let [key, kept] = ["auditor.key", "kept"].map(|name| world.scratch().join(name));
    let found = eventually(WAIT, || {
        let ran = run(&world, &kept, &[]);
        ensure!(ran.code == Some(1), "{ran:?}");
        Ok(value(ran, 1))
    });
    let found = found.unwrap();
    assert_eq!(select(&found["findings"], "code", "home_restored").len(), 1);
    assert_eq!(found["waiting"], 1, "{}", found["findings"]);
    let say = ["--by", "Ada", "--reason", "a test", "--key", text(&key), "--keep", text(&kept)];
    world.quorate_ok(&[&["audit", "acknowledge", "home_restored"][..], &say].concat());
    assert_clean(&world, "a restore", &[]);
    assert_eq!(texts(&world, &chat), ["stays"]);

    // The restore is a gap in the result.
    let inputs = execute_order(&mut world, &chat, "nz", 6);
    let audit = assert_clean(&world, "an order", &inputs.each_ref().map(String::as_str));
    assert_eq!(state_of(&audit, "order_results"), "done");
}
