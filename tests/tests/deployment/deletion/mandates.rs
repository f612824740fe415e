//! A deletion finishes under its own statement, or under a member's. Nobody has to read the chat.

use super::pending::{group, users};
use crate::simulated::{self, skip, sleep};
use crate::world::{CUSTODIANS, HOME, World, node, topology};
use serde_json::json;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
const A_WHILE: Duration = Duration::from_secs(20);

/// Runs `meanwhile` while the home can get no key, and then takes all its leases.
fn while_frozen(world: &World, meanwhile: impl FnOnce()) {
    for custodian in CUSTODIANS {
        world.quorate_ok(&["custodian", "freeze", custodian, "--reason", "a raid"]);
    }
    sleep(A_WHILE);
    meanwhile();
    simulated::kill(&node(HOME, 1));
    simulated::start_all();
    CUSTODIANS.iter().for_each(|custodian| drop(world.decide(custodian, &["thaw"])));
    sleep(3 * A_WHILE);
}

#[test]
#[ignore = "slow"]
fn two_deletions_outlast_a_freeze_of_three_days_their_keys_month_and_their_signers_departure() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [_, anna, _] = users(&world, &chat);
    skip(28 * DAY);
    // The device would expire during the freeze, and could not ask for the status.
    anna.exits(0, "device renew");
    let mut ids = Vec::new();
    while_frozen(&world, || {
        ids.extend([1, 2].map(|id| anna.id(&format!("message delete CHAT {id} --now"))));
        anna.exits(0, "chat leave CHAT");
        skip(3 * DAY);
        assert_eq!(anna.json(&format!("deletion show CHAT {}", ids[0]))["level"], "hidden");
    });
    for id in ids {
        anna.exits(0, &format!("deletion show CHAT {id} --wait unreadable"));
    }
}

#[test]
#[ignore = "slow"]
fn a_deletion_outlasts_the_closing_of_its_signers_account() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [tester, anna, boris] = users(&world, &chat);
    // A hiding opens no key, so its status shows when Anna's statement has destroyed that key.
    let show = format!("deletion show CHAT {}", boris.id("message delete CHAT 1 --hide-only"));
    while_frozen(&world, || {
        anna.exits(0, "message delete CHAT 2 --now");
        anna.exits(0, "account close --yes");
        assert_eq!(boris.json(&show)["keys"][0]["stage"], "opening");
    });
    assert_eq!(boris.json(&show)["keys"][0]["shares"]["ch"]["state"], "destroyed");
    assert_eq!(tester.json("deletion retry CHAT --yes")["stalled"], false);
}

#[test]
#[ignore = "slow"]
fn any_member_retries_the_deletion_of_a_removed_member() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [tester, anna, boris] = users(&world, &chat);
    let mut show = String::new();
    while_frozen(&world, || {
        show = format!("deletion show CHAT {}", anna.id("message delete CHAT 1 --now"));
        sleep(A_WHILE);
        tester.exits(0, "chat remove CHAT anna");
    });
    // Opening the chat lends the deletion no grant.
    boris.exits(0, "chat show CHAT");
    sleep(A_WHILE);
    assert!(anna.exits(0, &show).out.contains("can retry the deletion"));
    anna.exits(7, "deletion retry CHAT --yes");
    boris.exits(0, "deletion retry CHAT --yes --wait unreadable --timeout 10");
    anna.exits(0, &format!("{show} --wait unreadable"));
    assert_eq!(boris.history(9), "b");
}

#[test]
#[ignore = "slow"]
fn somebody_who_has_left_hides_their_messages_and_files_for_everybody() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [tester, anna, boris] = users(&world, &chat);
    let photo = world.scratch().join("photo");
    std::fs::write(&photo, "private").unwrap();
    boris.exits(0, &format!("object put CHAT {} --quiet", photo.display()));
    anna.send("c");
    tester.exits(0, "chat remove CHAT anna");
    boris.exits(0, "chat leave CHAT");
    anna.exits(7, "chat hide-own CHAT --yes");
    boris.exits(7, "message delete CHAT 3 --hide-only");
    boris.exits(0, "chat hide-own CHAT --yes");
    assert_eq!(tester.history(9), "c");
    assert_eq!(tester.json("object list CHAT")["objects"], json!([]));
    sleep(3 * A_WHILE);
    let waits = || boris.json("deletion list CHAT").to_string().contains("deletion retry");
    assert!(waits());
    tester.exits(0, "message delete CHAT 3 --now --wait unreadable");
    assert!(!waits());
}
