//! One stolen phone cannot end a chat: large deletions are pending for a day.

use super::commands::User;
use crate::simulated::{self, skip, sleep};
use crate::world::{CUSTODIANS, HOME, World, message, node, topology};
use quorate_net::failpoints::fail;
use quorate_protocol::api::events::Event;
use serde_json::json;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);
const A_WHILE: Duration = Duration::from_secs(20);

/// Returns a group of the tester, with the admin anna and the member boris, who wrote "a" and "b".
pub(super) fn group(world: &World) -> String {
    let chat = world.chat("team");
    for name in ["anna", "boris"] {
        world.quorate(&["login", "--name", name]);
        world.quorate_ok(&["chat", "add", &chat, name, "--from-epoch", "0"]);
    }
    let [tester, _, boris] = users(world, &chat);
    tester.exits(0, "chat role CHAT anna admin");
    boris.send("a b");
    chat
}

pub(super) fn users<'a>(world: &'a World, chat: &'a str) -> [User<'a>; 3] {
    ["tester", "anna", "boris"].map(|name| User { world, name, chat })
}

/// Runs a command on a new device of the tester, and revokes that device. Returns the deletion.
fn as_thief(tester: User<'_>, line: &str) -> String {
    let (world, phone) = (tester.world, tester.world.scratch().join("phone"));
    tester.exits(0, &format!("device add --to {}", phone.display()));
    sleep(Duration::from_secs(2));
    let (dir, line) = (world.dir().display(), line.replace("CHAT", tester.chat));
    let line = format!("--deployment {dir} --keystore {} {line}", phone.display());
    let ran = simulated::quorate(&Vec::from_iter(line.split(' ')));
    assert!(ran.code == Some(3) && ran.out.contains("pending:    until"), "{ran:?}");
    let listed = &tester.json("deletion pending CHAT")["deletions"][0];
    tester.exits(0, &format!("device revoke {}", listed["device"].as_str().unwrap()));
    listed["id"].as_str().unwrap().to_owned()
}

pub(crate) fn lose_and_restore_home(world: &World, backup: &str) {
    sleep(A_WHILE);
    simulated::kill(&node(HOME, 1));
    let config = &world.d.layout.home().nodes[0].config;
    crate::lifecycle::restore::empty_for_restore(config);
    simulated::start_all();
    sleep(A_WHILE);
    let key = world.dir().join(HOME).join("identity.key").display().to_string();
    let ran = world.quorate(&["home", "restore", backup, "--identity-key", &key, "--yes"]);
    assert!(matches!(ran.code, Some(0 | 6)), "{ran:?}");
}

#[test]
#[ignore = "slow"]
fn a_stolen_phone_ends_no_chat_even_if_the_home_is_lost_twice() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, backup) = (group(&world), world.scratch().join("backup").display().to_string());
    let [tester, anna, boris] = users(&world, &chat);
    let file = world.scratch().join("file");
    std::fs::write(&file, "the plan").unwrap();
    let object = boris.id(&format!("object put CHAT {} --quiet", file.display()));
    let get = format!("object get CHAT {object} --out {}.copy --force", file.display());
    world.quorate_ok(&["home", "backup", &backup]);

    let id = as_thief(tester, "chat delete CHAT --yes --wait unreadable");
    assert_eq!(boris.history(9), "");
    assert_eq!(boris.json("object list CHAT")["objects"], json!([]));
    assert_eq!(boris.json("chat show CHAT")["profile"], json!(null));
    boris.exits(5, &get);
    assert!(boris.exits(7, "message send CHAT c").err.contains("deletion cancel"));
    assert!(boris.exits(0, "chat show CHAT").out.contains("a deletion destroys content at"));
    assert!(boris.exits(7, "deletion cancel CHAT").err.contains("only an admin"));

    skip(23 * HOUR);
    lose_and_restore_home(&world, &backup);
    world.quorate_ok(&["home", "backup", &backup]);
    skip(23 * HOUR);
    assert_eq!(boris.history(9), "");
    assert!(anna.exits(0, "deletion cancel CHAT").out.contains(&id));
    assert_eq!(boris.history(9), "a b");

    // The newest backup has the deletion, and only the custodians have its cancellation.
    lose_and_restore_home(&world, &backup);
    skip(50 * HOUR);
    assert_eq!(boris.history(9), "a b");
    boris.exits(0, &get);
    assert!(boris.exits(0, "deletion pending CHAT").out.contains("cancelled at"));
    assert!(tester.exits(5, &format!("deletion show CHAT {id}")).out.contains("Did not delete"));
    anna.exits(5, "deletion cancel CHAT");
}

#[test]
#[ignore = "slow"]
fn an_only_admin_deletes_much_only_with_the_recovery_code_or_after_two_weeks() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (first, second) = (world.chat("diary"), world.chat("notes"));
    let ([with_code, ..], [waiting, ..]) = (users(&world, &first), users(&world, &second));
    let batch = Vec::from_iter((1..=102).map(|id| message(&id.to_string())));
    world.wait(world.client().append(&first, batch)).unwrap();
    waiting.send("a");
    skip(25 * HOUR);
    let is_refused = |user: User<'_>, line: &str| user.exits(7, line).err.contains("announce");

    with_code.exits(0, "message delete CHAT 1-99");
    with_code.exits(0, "message edit CHAT 100 changed");
    let lines =
        ["message edit CHAT 101 changed", "message delete CHAT 102", "chat clear CHAT --yes"];
    assert!(lines.iter().all(|line| is_refused(with_code, line)));
    with_code.exits(0, "chat announce CHAT");
    for line in lines {
        with_code.exits(0, line);
    }

    waiting.exits(0, "chat announce CHAT --without-code");
    skip(13 * 24 * HOUR);
    assert!(is_refused(waiting, "chat delete CHAT --yes"));
    assert_eq!(waiting.history(9), "a");
    skip(25 * HOUR);
    waiting.exits(0, "chat delete CHAT --yes --wait unreadable");
}

#[test]
#[ignore = "slow"]
fn each_custodian_destroys_its_share_a_day_after_it_got_the_statement() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (cleared, ended) = (group(&world), group(&world));
    let ([tester, _, boris], [creator, admin, _]) =
        (users(&world, &cleared), users(&world, &ended));
    let clear = format!("deletion show CHAT {}", tester.id("chat clear CHAT --yes"));
    boris.send("later");
    sleep(A_WHILE);
    simulated::stop(&node("sg", 1));
    let id = creator.id("chat delete CHAT --yes");
    let end = format!("deletion show CHAT {id}");
    sleep(A_WHILE);
    skip(12 * HOUR);
    simulated::start_all();
    sleep(3 * A_WHILE);
    skip(11 * HOUR);
    assert_eq!([&tester.json(&clear)["level"], &creator.json(&end)["level"]], ["pending"; 2]);

    skip(HOUR);
    tester.exits(0, &format!("{clear} --wait unreadable"));
    assert_eq!(boris.history(9), "later");
    assert_eq!(boris.json("chat show CHAT")["profile"]["text"], "team");
    assert!(tester.exits(5, "deletion cancel CHAT").err.contains("no deletion is pending"));
    creator.exits(0, &format!("{end} --wait unreadable"));
    assert_eq!(admin.json("chat list")["chats"].as_array().unwrap().len(), 1);
    let share_of_sg = || creator.json(&end)["keys"][0]["shares"]["sg"]["state"].clone();
    sleep(A_WHILE);
    assert_eq!(share_of_sg(), "waiting");
    skip(13 * HOUR);
    sleep(A_WHILE);
    assert_eq!(share_of_sg(), "destroyed");
}

#[test]
#[ignore = "slow"]
fn beyond_a_hundred_foreign_messages_a_deletion_is_pending_and_members_are_told() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let ([tester, anna, boris], client) = (users(&world, &chat), world.client());
    let batch = Vec::from_iter((3..=104).map(|id| message(&id.to_string())));
    world.wait(client.append(&chat, batch)).unwrap();
    assert_eq!(anna.json("message delete CHAT 1-100")["level"], "hidden");
    let mut events = client.watch(vec![chat.parse().unwrap()]);
    assert!(matches!(world.wait(events.next()), Ok(Event::Opened { .. })));
    let [first, second] =
        ["101-103", "104"].map(|ids| anna.id(&format!("message delete CHAT {ids}")));
    assert_eq!(boris.history(200), "");
    assert!(boris.exits(5, "message get CHAT 101").err.contains("quorate deletion pending"));
    assert!(boris.exits(5, "message get CHAT 100").err.contains("check the id"));
    assert!(boris.exits(7, "deletion cancel CHAT").err.contains("lists the admins"));
    // The author does not have to wait, and a freeze does not prevent a cancellation.
    assert_eq!(tester.json("message delete CHAT 102")["level"], "hidden");
    for custodian in CUSTODIANS {
        world.quorate_ok(&["custodian", "freeze", custodian, "--reason", "a theft"]);
    }
    tester.exits(0, &format!("deletion cancel CHAT {first}"));
    let names = [(); 6].map(|()| {
        let all = std::iter::repeat_with(|| world.wait(events.next()).unwrap().name());
        all.into_iter().find(|name| *name != "unavailable").unwrap()
    });
    let (hidden, pending) = ("deleted", "deletion_pending");
    assert_eq!(names, [hidden, pending, hidden, pending, hidden, "deletion_cancelled"]);
    drop(events);
    CUSTODIANS.iter().for_each(|custodian| drop(world.decide(custodian, &["thaw"])));
    sleep(3 * A_WHILE);
    assert_eq!(boris.history(200), "101 103");

    let proof = world.scratch().join("proof").display().to_string();
    anna.exits(0, &format!("deletion show CHAT {second} --proof {proof}"));
    let offline = anna.exits(3, &format!("deletion verify {proof}"));
    assert!(offline.out.contains("no server was asked"), "{offline:?}");
    assert!(offline.err.contains("a proof never changes"), "{offline:?}");

    // Nobody opens the chat, so the home needs the statement's mandate to replace the key.
    skip(25 * HOUR);
    anna.exits(0, &format!("deletion show CHAT {second} --wait unreadable"));
    assert_eq!(boris.history(200), "101 103");
}

#[test]
#[ignore = "slow"]
fn a_pending_deletion_ends_although_its_epoch_got_a_new_key_after_the_revocation() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [tester, _, boris] = users(&world, &chat);
    tester.exits(0, "chat keep-removed CHAT on");
    let earlier = format!("deletion show CHAT {}", boris.id("message delete CHAT 1"));
    let id = as_thief(tester, "chat clear CHAT --yes --wait unreadable");
    assert_eq!(boris.json(&earlier)["keys"][0]["stage"], "collecting");
    sleep(3 * A_WHILE);
    assert_ends_without_retry(tester, &id);
}

#[test]
#[ignore = "slow"]
fn a_pending_deletion_that_a_restore_postponed_destroys_the_keys_of_that_time() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, backup) = (group(&world), world.scratch().join("backup").display().to_string());
    let [tester, _, boris] = users(&world, &chat);
    tester.exits(0, "chat keep-removed CHAT on");
    world.quorate_ok(&["home", "backup", &backup]);
    let id = tester.id("chat clear CHAT --yes");
    sleep(A_WHILE);
    simulated::kill(&node(HOME, 1));
    skip(30 * HOUR);
    lose_and_restore_home(&world, &backup);
    skip(20 * HOUR);
    world.quorate_ok(&["home", "backup", "--disable"]);
    boris.exits(0, "message delete CHAT 1 --now");
    sleep(A_WHILE);
    assert_ends_without_retry(tester, &id);
}

/// Waits for the end of the pending day, for custodians that get no new key, and for the admin key.
#[track_caller]
fn assert_ends_without_retry(signer: User<'_>, id: &str) {
    let show = format!("deletion show CHAT {id}");
    assert_eq!(signer.json(&show)["level"], "pending");
    skip(25 * HOUR);
    sleep(A_WHILE);
    skip(36 * HOUR);
    let ended = signer.json(&format!("{show} --wait unreadable"));
    let of_first_epoch = ended["keys"].as_array().unwrap().iter().filter(|key| key["epoch"] == 0);
    assert_eq!(of_first_epoch.count(), 2, "{ended}");
}

#[test]
#[ignore = "slow"]
fn a_confirmed_cancellation_survives_a_restore_with_any_two_custodians() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, backup) = (group(&world), world.scratch().join("backup").display().to_string());
    let [tester, anna, _] = users(&world, &chat);
    let id = tester.id("chat clear CHAT --yes");
    sleep(A_WHILE);
    world.quorate_ok(&["home", "backup", &backup]);
    simulated::kill(&node("sg", 1));
    anna.exits(0, &format!("deletion cancel CHAT {id}"));
    simulated::kill(&node(HOME, 1));

    // Of the two custodians that answer, only one has the cancellation.
    crate::lifecycle::restore::empty_for_restore(&world.d.layout.home().nodes[0].config);
    simulated::start_all();
    sleep(A_WHILE);
    simulated::kill(&node("ch", 1));
    sleep(A_WHILE);
    let key = world.dir().join(HOME).join("identity.key").display().to_string();
    let ran = world.quorate(&["home", "restore", &backup, "--identity-key", &key, "--yes"]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    skip(25 * HOUR);
    sleep(A_WHILE);
    assert_eq!(world.texts(&chat), ["a", "b"]);
}

#[test]
#[ignore = "slow"]
fn a_cancellation_is_not_confirmed_before_enough_custodians_have_it() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [tester, anna, _] = users(&world, &chat);
    let cancel = format!("deletion cancel CHAT {}", tester.id("chat clear CHAT --yes"));
    fail::cfg("custodian-keeps-no-deletion", "return").unwrap();
    let ran = anna.exits(3, &cancel);
    assert!(ran.err.contains("too few custodians have stored that"), "{ran:?}");
    fail::remove("custodian-keeps-no-deletion");
    anna.exits(0, &cancel);
}

#[test]
#[ignore = "slow"]
fn a_restore_of_a_skipped_backup_keeps_the_messages_whose_ids_were_used_again() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [_, _, boris] = users(&world, &chat);
    let [older, newer] = ["older", "newer"].map(|n| world.scratch().join(n).display().to_string());
    world.quorate_ok(&["home", "backup", &older]);
    boris.send("skipped");
    world.quorate_ok(&["home", "backup", &newer, "--new-target"]);
    lose_and_restore_home(&world, &older);
    boris.send("again");
    boris.exits(0, "message delete CHAT 1 3");
    lose_and_restore_home(&world, &newer);
    boris.exits(5, "message get CHAT 1");
    assert!(boris.exits(0, "message get CHAT 3").out.contains("skipped"));
}

#[test]
#[ignore = "slow"]
fn an_order_says_that_a_deletion_is_pending_and_a_timer_does_not_delay_a_clear() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = group(&world);
    let [tester, _, _] = users(&world, &chat);
    let (dir, scratch) = (world.dir().display(), world.scratch().display());
    std::fs::write(world.scratch().join("ruling"), "a ruling").unwrap();
    tester.exits(0, "chat ttl CHAT 30d");
    assert!(tester.exits(0, "chat show CHAT").out.contains("timer:    30d"));
    tester.exits(0, &format!("order recipient-key --no-passphrase --out {scratch}/court.key"));
    let id = tester.id("chat clear CHAT --yes");
    let opened = tester.json(&format!(
        "order open ch is sg --key {dir}/officers/ch/anna.key --issuer court --legal-basis law --reason theft \
         --document {scratch}/ruling --chat CHAT --from 2020-01-01 --to {} --recipient {scratch}/court.key.pub --out {scratch}/order",
        quorate_client::now_ms()
    ));
    let order = opened["order"].as_str().unwrap();
    for (custodian, officer) in CUSTODIANS.iter().flat_map(|c| [(c, "bo"), (c, "cy")]) {
        let key = format!("--key {dir}/officers/{custodian}/{officer}.key");
        tester.exits(0, &format!("order approve {custodian} {order} {key} --reason lawful --yes"));
    }
    skip(2 * HOUR);
    tester.exits(6, &format!("order execute {scratch}/order --out {scratch}/result"));
    let keys = format!("--key {scratch}/court.key");
    let shown = tester.exits(6, &format!("order open-result {scratch}/result {keys}")).out;
    assert!(shown.contains("a pending deletion hides content"), "{shown}");
    assert!(shown.contains("ask the custodians for a legal hold"), "{shown}");
    assert!(shown.contains("INCOMPLETE") && !shown.contains("complete:"), "{shown}");
    let result = std::fs::read(world.scratch().join("result/records.json")).unwrap();
    let result: serde_json::Value = serde_json::from_slice(&result).unwrap();
    assert!(result["records"].as_array().unwrap().iter().all(|record| record["message"] == 0));

    skip(23 * HOUR);
    tester.exits(0, &format!("deletion show CHAT {id} --wait unreadable"));
}

#[test]
#[ignore = "slow"]
fn officers_are_told_how_many_erasures_they_cancelled() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = &world.chat("notes");
    world.send(chat, &["goes".into()]);
    world.quorate_ok(&["custodian", "hold", "ch", "--chat", chat, "--reason", "file 7"]);
    sleep(A_WHILE);
    world.quorate_ok(&["message", "delete", chat, "1", "--now"]);
    sleep(A_WHILE);
    for expected in ["; 1 erasure was cancelled", "; NO erasure was cancelled"] {
        let said = world.decide("ch", &["cancel-erasures", "--chat", chat]);
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn a_pending_deletion_can_be_cancelled_and_ends_after_its_shares_have_moved() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (kept, cleared) = (group(&world), group(&world));
    let ([tester, anna, boris], [signer, _, reader]) =
        (users(&world, &kept), users(&world, &cleared));
    let [_, id] = [tester, signer].map(|user| user.id("chat clear CHAT --yes"));
    sleep(A_WHILE);
    let refreshed = world.quorate_ok(&["custodian", "refresh", "--yes"]);
    assert!(refreshed.contains("Finished") && !refreshed.contains("moved 0"), "{refreshed}");
    anna.exits(0, "deletion cancel CHAT");
    sleep(A_WHILE);

    skip(25 * HOUR);
    signer.exits(0, &format!("deletion show CHAT {id} --wait unreadable"));
    assert_eq!([boris.history(9), reader.history(9)], ["a b", ""]);
}
