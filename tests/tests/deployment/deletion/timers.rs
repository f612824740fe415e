//! Timers, the admin list and the home's metadata, over a year of shifted and wrong clocks.

use crate::audits::audit::text;
use crate::world::{HOME, TESTER, World, eventually, node, offline, quorate_shifted, topology};
use anyhow::{Context, ensure};
use quorate_core::types::kv::Row;
use quorate_home::rows::table;
use serde_json::{Value, json};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);
const YEAR_HOURS: i64 = 365 * 24;

/// Restarts clusters of one node with clocks that are `hours` ahead. Certificates stay valid.
pub(crate) fn restart_shifted(world: &mut World, clusters: &[&str], hours: i64) {
    let shift = format!("custodian-clock=return({})", hours * 3_600_000);
    for cluster in clusters {
        world.d.kill(&node(cluster, 1));
        world.d.start_node_with(&node(cluster, 1), &[("FAILPOINTS", &shift)]).unwrap();
    }
}

/// Repeats a command with a clock that is `hours` ahead, until its JSON satisfies `wanted`.
pub(crate) fn poll(
    world: &World,
    (name, hours): (&str, i64),
    args: &[&str],
    wanted: impl Fn(&Value) -> bool,
) -> Value {
    let attempt = || {
        let mut command = quorate_shifted(&format!("{hours:+}h"));
        command.arg("--deployment").arg(world.dir());
        let output = command.args(["--identity", name, "--json"]).args(args).output()?;
        let mut lines =
            serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().flatten();
        // A history has a line for each message.
        let printed = if args.contains(&"history") { Some(lines.collect()) } else { lines.next() };
        let printed = printed.filter(|printed| output.status.success() && wanted(printed));
        printed.with_context(|| format!("{args:?}: {output:?}"))
    };
    eventually(WAIT, attempt).unwrap()
}

/// Runs a command, and returns the last line of its JSON.
fn act(world: &World, name: &str, args: &[&str]) -> Value {
    let ran = world.quorate_as(name, &[&["--json"], args].concat());
    assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
    serde_json::from_str(ran.out.lines().last().unwrap()).unwrap()
}

fn id(printed: &Value) -> String {
    printed["id"].as_str().unwrap().to_owned()
}

fn texts(list: &Value, pointer: &str) -> Vec<Value> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| item.pointer(pointer).cloned())
        .collect()
}

/// Returns the first history that the home serves.
fn history(world: &World, hours: i64, chat: &str) -> Vec<Value> {
    let page = poll(world, (TESTER, hours), &["message", "history", chat], |_| true);
    texts(&page, "/content/text")
}

fn removed(world: &World, hours: i64, chat: &str) -> Vec<Value> {
    let page = poll(world, (TESTER, hours), &["chat", "removed", chat], |v| v["texts"].is_array());
    texts(&page["texts"], "/message/content/text")
}

/// Returns a group, and the deletion of a text that is on its admin list.
fn check_admin_list(world: &World) -> (String, String) {
    let chat = &world.chat("group");
    act(world, TESTER, &["chat", "add", chat, "bo"]);
    act(world, TESTER, &["chat", "keep-removed", chat, "on"]);
    for text in ["tpyo", "regret", "spam"] {
        act(world, "bo", &["message", "send", chat, text]);
    }
    act(world, "bo", &["message", "edit", chat, "1", "typo"]);
    let own = id(&act(world, "bo", &["message", "delete", chat, "2"]));
    assert_eq!(removed(world, 0, chat), ["tpyo", "regret"]);

    // An admin's deletion is not listed. It destroys the key that all three texts were under.
    act(world, TESTER, &["message", "delete", chat, "3", "--now", "--wait", "unreadable"]);
    assert_eq!(removed(world, 0, chat), ["tpyo", "regret"]);
    assert_eq!(history(world, 0, chat), ["typo"]);
    let shown = act(world, "bo", &["deletion", "show", chat, &own]);
    assert!(shown["level"] == "hidden" && shown["admins_until_ms"].is_u64(), "{shown}");
    (chat.clone(), own)
}

fn check_clearing_ends_the_admin_list(world: &World) {
    let chat = &world.chat("cleared");
    act(world, TESTER, &["chat", "keep-removed", chat, "on"]);
    world.send(chat, &["old".into(), "other".into()]);
    act(world, TESTER, &["message", "edit", chat, "1", "new"]);
    act(world, TESTER, &["message", "delete", chat, "2", "--now", "--wait", "unreadable"]);
    assert_eq!(removed(world, 0, chat), ["old"]);
    let cleared = act(world, TESTER, &["chat", "clear", chat, "--yes", "--wait", "unreadable"]);
    assert!(texts(&cleared["keys"], "/epoch").contains(&json!({"admin": 0})), "{cleared}");
    assert!(cleared["cleared_before_ms"].is_u64(), "{cleared}");
    assert!(removed(world, 0, chat).is_empty());
}

fn check_seen(world: &World, file: &str, group: &str) {
    let refused = world.quorate(&["object", "put", group, file, "--seen-ttl", "1s"]);
    assert!(refused.err.contains("in a dialogue"), "{refused:?}");
    let chat = &id(&act(world, TESTER, &["chat", "create", "photos", "--with", "bo"]));
    let put = |key, ttl| {
        id(&act(world, TESTER, &["object", "put", chat, file, "--key", key, "--seen-ttl", ttl]))
    };
    let (unseen, slow, quick) = (put("a", "1s"), put("b", "1h"), put("c", "1s"));
    let copy = format!("{file}.copy");
    let get = |name, object| {
        act(world, name, &["object", "get", chat, object, "--out", &copy, "--force", "--mark-seen"])
            ["expires_ms"]
            .as_u64()
    };
    let unasked = world.quorate_as("bo", &["object", "get", chat, &unseen, "--out", &copy]);
    assert!(unasked.code == Some(2) && unasked.err.contains("--mark-seen"), "{unasked:?}");
    // A reader that has left has not seen the file, so it is among those that are left below.
    let mut piped =
        std::process::Command::new(quorate_tests::deployment::binary("quorate").unwrap());
    piped.arg("--deployment").arg(world.dir()).args(["--identity", "bo", "object", "get"]);
    piped.args([chat, &unseen, "--mark-seen", "--out", "-"]).stdout(std::io::pipe().unwrap().1);
    assert_eq!(piped.status().unwrap().code(), Some(1));
    assert_eq!(get(TESTER, &unseen), None, "the sender starts no timer");
    assert_eq!(get("bo", &slow).unwrap(), get("bo", &slow).unwrap(), "the timer started again");
    get("bo", &quick).unwrap();
    poll(world, ("bo", 0), &["deletion", "list", chat], |v| {
        v.to_string().contains("\"unreadable\"")
    });
    let left = texts(&act(world, TESTER, &["object", "list", chat])["objects"], "/id");
    assert!(left.len() == 2 && !left.contains(&json!(quick)), "{left:?}");
}

/// Returns a chat in which only the second message has a timer, of one day.
fn check_chat_timer(world: &World, file: &str) -> String {
    let run = |args: &[&str]| act(world, TESTER, args);
    let chat = &id(&run(&["chat", "create", "notes", "--kind", "own"]));
    for bad in ["0s", "400d", "5"] {
        assert!(world.quorate(&["chat", "ttl", chat, bad]).err.contains("1s to 365d"));
    }
    world.send(chat, &["before".into()]);
    run(&["chat", "ttl", chat, "24h"]);
    world.send(chat, &["day".into()]);
    run(&["object", "put", chat, file]);
    run(&["chat", "ttl", chat, "1s"]);
    assert_eq!(run(&["chat", "ttl", chat])["ttl_s"], 1);
    world.send(chat, &["second".into()]);
    // An edit keeps the timer of its message, whatever the chat's timer is now.
    run(&["message", "edit", chat, "0", "title"]);
    run(&["message", "edit", chat, "1", "before!", "--now", "--wait", "unreadable"]);
    run(&["chat", "ttl", chat, "off"]);
    run(&["message", "edit", chat, "2", "day!", "--now", "--wait", "unreadable"]);
    world.send(chat, &["after".into()]);
    poll(world, (TESTER, 0), &["message", "history", chat], |v| texts(v, "/id") == [1, 2, 4]);
    chat.clone()
}

/// Stops the home, and returns all its rows.
fn stop_and_read(world: &mut World) -> Vec<Row> {
    world.d.stop(&node(HOME, 1)).unwrap();
    let config = &world.d.node(&node(HOME, 1)).config;
    let read = |shard| offline(config, shard, |kv| kv.scan(&[0], &[0xff], 100_000, false).unwrap());
    (0..2).flat_map(read).collect()
}

fn mentions((key, value): &Row, id: &str) -> bool {
    let id = hex::decode(id).unwrap();
    key.windows(id.len()).chain(value.windows(id.len())).any(|bytes| bytes == id)
}

fn check_metadata_after_a_year(world: &mut World, chat: &str, deletion: &str) {
    let past_events =
        [table::DELETION.id.number, table::REMOVED.id.number, table::IDEMPOTENCY.id.number];
    let rows = stop_and_read(world);
    assert!(past_events.iter().all(|table| rows.iter().any(|row| row.0[0] == *table)), "control");
    assert!(rows.iter().any(|row| mentions(row, deletion)), "control");
    // The last deletion, of a seen object, happened after 49 hours.
    let hours = 49 + YEAR_HOURS;
    restart_shifted(world, &["is", "sg"], hours);
    let mut uptime = Duration::ZERO;
    let swept = eventually(WAIT, || {
        restart_shifted(world, &[HOME], hours);
        world.wait_ready();
        // Only a stopped node's store can be read, so each attempt lets it run for longer.
        uptime += Duration::from_secs(1);
        std::thread::sleep(uptime);
        let rows = stop_and_read(world);
        let old =
            rows.iter().find(|row| past_events.contains(&row.0[0]) || mentions(row, deletion));
        ensure!(old.is_none(), "{old:?}");
        Ok(rows)
    });
    let mut receipts = swept.unwrap();
    receipts.retain(|row| [table::RECEIPT.id.number, table::PROOF.id.number].contains(&row.0[0]));
    let account = world.person().account().to_string();
    assert!(!receipts.is_empty(), "a late yearly audit needs them");
    assert!(!receipts.iter().any(|row| mentions(row, chat) || mentions(row, &account)));
}

#[test]
#[ignore = "slow"]
fn timers_end_on_time_despite_wrong_clocks_and_the_home_forgets_within_a_year() {
    if crate::world::libfaketime("timers").is_none() {
        return;
    }
    let world = &mut World::start(&topology(1, [1; 3], ""));
    world.wait(world.d.log_in("bo")).unwrap();
    let file = world.scratch().join("photo");
    std::fs::write(&file, "pixels").unwrap();
    let (group, deletion) = &check_admin_list(world);
    check_clearing_ends_the_admin_list(world);
    check_seen(world, text(&file), group);
    let timed = &check_chat_timer(world, text(&file));

    // The home's clock and one custodian's are wrong by ten years. That custodian stays unavailable.
    for hours in [-10 * YEAR_HOURS, 10 * YEAR_HOURS] {
        restart_shifted(world, &["ch", HOME], hours);
        assert_eq!(history(world, 0, timed), ["before!", "day!", "after"]);
        assert_eq!(removed(world, 0, group), ["tpyo", "regret"]);
    }

    // Without the home, custodians destroy the keys of three epochs and the admin key.
    let status = ["custodian", "status", "sg"];
    world.d.kill(&node(HOME, 1));
    let shares = act(world, TESTER, &status)[0]["versions"]["shares"].as_u64().unwrap();
    restart_shifted(world, &["is", "sg"], 49);
    poll(world, (TESTER, 49), &status, |v| {
        v[0]["versions"]["shares"].as_u64().is_some_and(|left| left + 4 <= shares)
    });

    restart_shifted(world, &[HOME], 49);
    assert_eq!(history(world, 49, timed), ["before!", "after"]);
    poll(world, (TESTER, 49), &["chat", "show", timed], |v| v["profile"]["name"] == "title");
    poll(world, (TESTER, 49), &["object", "list", timed], |v| v["objects"] == json!([]));
    assert!(removed(world, 49, group).is_empty());
    let shown = poll(world, ("bo", 49), &["deletion", "show", group, deletion], |v| {
        v["level"] == "unreadable"
    });
    assert!(texts(&shown["keys"], "/epoch").contains(&json!({"admin": 0})), "{shown}");

    check_metadata_after_a_year(world, timed, deletion);
}
