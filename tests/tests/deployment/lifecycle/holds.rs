//! A court gets what was removed during a legal hold, and nobody else does.

use super::audited::{assert_clean, succeeds};
use super::restore::{act, lose_home, restore, start, texts};
use crate::audits::audit::{auditor, text};
use crate::simulated::{skip, sleep};
use crate::world::{HOME, Ran, TESTER, World, eventually, node, topology};
use quorate_client::Keystore;
use serde_json::{Value, json};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);

/// Runs a command in which `@` stands for the scratch directory.
fn run(world: &World, line: &str) -> Ran {
    let line = line.replace('@', text(world.scratch()));
    world.quorate(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn ok(world: &World, line: &str) -> String {
    let ran = run(world, line);
    assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    ran.out
}

fn own_chat(world: &World) -> String {
    world.person();
    act(world, &["chat", "create", "notes", "--kind", "own"])["id"].as_str().unwrap().to_owned()
}

/// Has these custodians decide on a hold, and waits until the home has `count` of them.
fn decide(world: &World, custodians: &[&str], options: &str, count: f64) {
    for custodian in custodians {
        ok(world, &format!("custodian hold {custodian} --reason file-7 --chat {options}"));
    }
    sleep(Duration::from_secs(20));
    let known = eventually(Duration::from_secs(60), || {
        anyhow::ensure!(world.metric(&node(HOME, 1), "quorate_home_legal_holds") == count);
        Ok(())
    });
    known.unwrap();
}

/// Lets time pass, and the nodes do what has become due.
fn pass(time: Duration) {
    skip(time);
    sleep(Duration::from_secs(60));
}

/// Submits an order for `scope` under this name, and has these custodians approve it.
fn order(world: &World, name: &str, scope: &str, approvers: &[&str]) {
    order_until(world, name, (scope, quorate_client::now_ms()), approvers);
}

/// Like [`order`], with dates that end at `to_ms`.
fn order_until(world: &World, name: &str, (scope, to_ms): (&str, u64), approvers: &[&str]) {
    let served = world.scratch().join("served");
    if std::fs::create_dir(&served).is_ok() {
        ok(world, "order recipient-key --no-passphrase --out @/court.key");
    }
    std::fs::write(served.join(name), name).unwrap();
    let key = world.officer_key("ch", "anna");
    // Custodians forget memberships after a year, so earlier dates would be a gap.
    let from_ms = to_ms - 30 * 86_400_000;
    let opened = ok(
        world,
        &format!(
            "--json order open ch is sg --key {key} --issuer court --legal-basis law --reason served \
             --document @/served/{name} --recipient @/court.key.pub --out @/{name}.json {scope} \
             --from {from_ms} --to {to_ms}"
        ),
    );
    let opened: Value = serde_json::from_str(&opened).unwrap();
    for custodian in approvers {
        // The submitter's approval would not count.
        approve_by(world, custodian, opened["order"].as_str().unwrap());
    }
    pass(2 * HOUR);
}

fn approve_by(world: &World, custodian: &str, order: &str) {
    for key in ["bo", "cy"].map(|name| world.officer_key(custodian, name)) {
        ok(world, &format!("order approve {custodian} {order} --key {key} --reason lawful --yes"));
    }
}

/// Executes an order. Returns what the court is told, and its texts, the preserved ones with a `*`.
#[track_caller]
fn result(world: &World, (name, dir): (&str, &str), code: i32) -> (String, Value) {
    let ran = run(world, &format!("order execute @/{name}.json --out @/{dir}"));
    assert_eq!(ran.code, Some(code), "{ran:?}");
    let ran = run(world, &format!("order open-result @/{dir} --key @/court.key"));
    assert_eq!(ran.code, Some(code), "{ran:?}");
    let dir = world.scratch().join(dir);
    let all: Value =
        serde_json::from_slice(&std::fs::read(dir.join("records.json")).unwrap()).unwrap();
    let marked = |item: &Value, text: &str| match item["preserved"].as_bool().unwrap() {
        true => format!("{text}*"),
        false => text.to_owned(),
    };
    let records = all["records"].as_array().unwrap().iter().filter(|r| r["message"] != 0);
    let records = records.map(|r| marked(r, r["content"]["text"].as_str().unwrap()));
    let files = all["objects"].as_array().unwrap().iter().map(|object| {
        let file = dir.join("records.files").join(object["file"].as_str().unwrap());
        marked(object, &std::fs::read_to_string(file).unwrap())
    });
    (ran.out, Value::from_iter(records.chain(files)))
}

fn put_file(world: &World, chat: &str) -> String {
    let file = world.scratch().join("file");
    std::fs::write(&file, "a file").unwrap();
    act(world, &["object", "put", chat, text(&file)])["id"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn a_court_gets_what_was_deleted_or_edited_during_a_hold_until_that_ends() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    auditor(&world);
    world.send(&chat, &["too early", "deleted", "edited", "stays"].map(String::from));
    let file = put_file(&world, &chat);
    // One custodian cannot open a key, so its hold preserves nothing.
    decide(&world, &["ch"], &chat, 0.0);
    ok(&world, &format!("message delete {chat} 1 --now --wait unreadable"));

    decide(&world, &["is"], &chat, 1.0);
    ok(&world, &format!("message edit {chat} 3 harmless"));
    ok(&world, &format!("object delete {chat} {file} --now"));
    let ran = run(&world, &format!("message delete {chat} 2 --now --wait unreadable --timeout 40"));
    assert!(ran.code == Some(3) && ran.out.starts_with("Proven unreadable: no"), "{ran:?}");
    assert_eq!(texts(&world, &chat), ["harmless", "stays"]);
    assert_ne!(run(&world, &format!("object get {chat} {file} --out @/got")).code, Some(0));

    // sg has destroyed its shares of the old keys, so both holders must approve.
    order(&world, "order", &format!("--chat {chat}"), &["ch", "sg"]);
    let (said, got) = result(&world, ("order", "partial"), 6);
    assert!(said.contains("the custodians with that hold must approve"), "{said}");
    assert_eq!(got, json!(["harmless", "stays"]));
    let id = std::fs::read(world.scratch().join("partial/records.json")).unwrap();
    approve_by(
        &world,
        "is",
        serde_json::from_slice::<Value>(&id).unwrap()["order"].as_str().unwrap(),
    );
    pass(2 * HOUR);
    // The order's version of a message is not withheld if a later edit has preserved it.
    ok(&world, &format!("message edit {chat} 4 later"));
    let (said, got) = result(&world, ("order", "whole"), 0);
    assert!(said.contains("under a legal hold"), "{said}");
    assert_eq!(got, json!(["deleted*", "edited*", "harmless", "stays*", "a file*"]));

    decide(&world, &["ch", "is"], &format!("{chat} --end"), 0.0);
    assert_eq!(result(&world, ("order", "after"), 6).1, json!(["harmless"]));
    let inputs = ["partial", "whole", "after", "served"].map(|dir| world.scratch().join(dir));
    let [partial, whole, after, served] = inputs.each_ref().map(|dir| text(dir));
    let inputs = ["--result", partial, "--result", whole, "--result", after, "--documents", served];
    assert_clean(&world, "a hold", &inputs);
}

#[test]
#[ignore = "slow"]
fn a_holder_that_was_down_still_gets_the_key_of_a_cleared_chat() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    decide(&world, &["ch", "is"], &chat, 1.0);
    world.d.kill(&node("is", 1));
    world.send(&chat, &["cleared".into()]);
    ok(&world, &format!("chat clear {chat} --yes"));
    sleep(Duration::from_secs(30));
    start(&mut world);
    sleep(Duration::from_secs(60));
    order(&world, "order", &format!("--chat {chat}"), &["ch", "is"]);
    assert_eq!(result(&world, ("order", "result"), 0).1, json!(["cleared*"]));
}

#[test]
#[ignore = "slow"]
fn a_holder_releases_a_share_that_arrived_after_the_dates_of_the_order() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    decide(&world, &["ch", "is"], &chat, 1.0);
    world.d.kill(&node("is", 1));
    world.send(&chat, &["cleared".into()]);
    ok(&world, &format!("chat clear {chat} --yes"));
    sleep(Duration::from_secs(10));
    let to_ms = quorate_client::now_ms();
    sleep(Duration::from_secs(20));
    start(&mut world);
    sleep(Duration::from_secs(60));
    order_until(&world, "order", (&format!("--chat {chat}"), to_ms), &["ch", "is"]);
    assert_eq!(result(&world, ("order", "result"), 0).1, json!(["cleared*"]));
}

#[test]
#[ignore = "slow"]
fn a_hold_that_was_decided_while_the_home_was_down_preserves_what_expired_meanwhile() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    ok(&world, &format!("chat ttl {chat} 1h"));
    ok(&world, &format!("message send {chat} expired"));
    sleep(Duration::from_secs(20));
    world.d.kill(&node(HOME, 1));
    for custodian in ["ch", "is"] {
        ok(&world, &format!("custodian hold {custodian} --reason file-7 --chat {chat}"));
    }
    sleep(Duration::from_secs(60));
    pass(3 * HOUR);
    start(&mut world);
    decide(&world, &[], &chat, 1.0);
    order(&world, "order", &format!("--chat {chat}"), &["ch", "is"]);
    assert_eq!(result(&world, ("order", "result"), 0).1, json!(["expired*"]));
}

#[test]
#[ignore = "slow"]
fn a_hold_outlasts_timers_and_the_closing_of_the_account() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    decide(&world, &["ch", "is"], &chat, 1.0);
    world.send(&chat, &["closed".into()]);
    put_file(&world, &chat);
    ok(&world, &format!("chat ttl {chat} 1h"));
    ok(&world, &format!("message send {chat} expired"));
    pass(3 * HOUR);
    let account = Keystore::load(&world.dir().join("keystores").join(TESTER)).unwrap().account;
    ok(&world, "account close --yes");
    [1, 50].into_iter().for_each(|hours| pass(hours * HOUR));
    assert_eq!(run(&world, &format!("account erasure {account}")).code, Some(3));

    for (name, scope) in
        [("chat", format!("--chat {chat}")), ("account", format!("--account {account}"))]
    {
        order(&world, name, &scope, &["ch", "is"]);
        assert_eq!(result(&world, (name, name), 0).1, json!(["closed*", "expired*", "a file*"]));
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_keeps_preserved_content_and_obeys_a_hold_that_is_newer_than_its_backup() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chats = [own_chat(&world), own_chat(&world)];
    chats.iter().for_each(|chat| world.send(chat, &["deleted".into(), "stays".into()]));
    let file = put_file(&world, &chats[0]);
    decide(&world, &["ch", "is", "sg"], &chats[0], 1.0);
    ok(&world, &format!("message delete {} 1 --now", chats[0]));
    ok(&world, &format!("object delete {} {file} --now", chats[0]));
    sleep(Duration::from_secs(30));
    let target = world.scratch().join("backups");
    std::fs::create_dir(&target).unwrap();
    ok(&world, "home backup @/backups --keep-days 7");
    decide(&world, &["ch", "is", "sg"], &chats[1], 2.0);
    ok(&world, &format!("message delete {} 1 --now", chats[1]));
    sleep(Duration::from_secs(30));

    lose_home(&mut world);
    start(&mut world);
    let restored = restore(&world, text(&target), &[]);
    assert!(matches!(restored.code, Some(0 | 6)), "{restored:?}");
    world.wait_ready();
    succeeds(|| run(&world, &format!("message get {} 2", chats[1])));
    assert_eq!(texts(&world, &chats[1]), ["stays"]);
    let expected = [json!(["deleted*", "stays", "a file*"]), json!(["deleted*", "stays"])];
    for ((name, chat), expected) in ["first", "second"].into_iter().zip(&chats).zip(expected) {
        order(&world, name, &format!("--chat {chat}"), &["ch", "is"]);
        let (said, got) = result(&world, (name, name), 6);
        assert_eq!((got, said.matches("INCOMPLETE").count()), (expected, 1), "{said}");
        assert!(said.contains("INCOMPLETE: home ae was restored"), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn a_court_gets_a_preserved_key_whose_shares_have_moved_since_the_restored_backup() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    world.send(&chat, &["deleted".into(), "stays".into()]);
    let target = world.scratch().join("backups");
    std::fs::create_dir(&target).unwrap();
    ok(&world, "home backup @/backups --keep-days 7");
    ok(&world, "custodian refresh --yes");
    decide(&world, &["ch", "is", "sg"], &chat, 1.0);

    lose_home(&mut world);
    start(&mut world);
    let restored = restore(&world, text(&target), &[]);
    assert!(matches!(restored.code, Some(0 | 6)), "{restored:?}");
    world.wait_ready();
    // The preserved row names shares that the refresh has destroyed.
    succeeds(|| run(&world, &format!("message delete {chat} 1 --now")));
    sleep(Duration::from_secs(30));
    order(&world, "moved", &format!("--chat {chat}"), &["ch", "is"]);
    assert_eq!(result(&world, ("moved", "moved"), 6).1, json!(["deleted*", "stays"]));
}

#[test]
#[ignore = "slow"]
fn the_revisions_of_one_message_can_fill_several_parts() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = own_chat(&world);
    decide(&world, &["ch", "is"], &chat, 1.0);
    world.send(&chat, &["0".into(), "last".into()]);
    let count = quorate_protocol::api::disclosure::PART_RECORDS_MAX + 2;
    (1..count).for_each(|n| drop(succeeds(|| run(&world, &format!("message edit {chat} 1 {n}")))));
    order(&world, "order", &format!("--chat {chat}"), &["ch", "is"]);
    let former = (0..count - 1).map(|n| format!("{n}*"));
    let expected = Value::from_iter(former.chain([(count - 1).to_string(), "last".into()]));
    assert_eq!(result(&world, ("order", "result"), 0).1, expected);
}
