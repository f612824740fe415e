//! History from before the last 30 days opens only for the dates that a command names.

use crate::world::{CUSTODIANS, HOME, Ran, TESTER, World, node, topology};
use quorate_client::{Dates, Failure};
use quorate_protocol::code::ErrorCode;
use serde_json::{Value, json};

/// The messages of the chat, each with its age in days.
const TEXTS: [(&str, u64); 3] = [("note-oldest", 1_100), ("note-middle", 400), ("note-today", 0)];

#[track_caller]
fn run(w: &World, name: &str, code: i32, line: &str) -> Ran {
    let ran = w.quorate_as(name, &Vec::from_iter(line.split(' ')));
    assert_eq!(ran.code, Some(code), "{name}: {line}: {ran:?}");
    ran
}

#[track_caller]
fn ok(w: &World, line: &str) -> String {
    run(w, TESTER, 0, line).out
}

/// Returns which of the texts occur in `out`.
fn shown(out: &str) -> [bool; 3] {
    TEXTS.map(|(text, _)| out.contains(&text["note".len()..]))
}

/// Checks that a command is refused, and repeats it with the options that it has printed.
#[track_caller]
fn paste(w: &World, line: &str) -> String {
    let refused = run(w, TESTER, 7, line).err;
    ok(w, &format!("{line} {}", refused.split('`').nth(1).expect(&refused)))
}

#[test]
#[ignore = "slow"]
fn commands_open_old_history_only_for_the_dates_that_they_name() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, file) = (world.chat("diary"), world.scratch().join("result.json"));
    let messages = [json!({"id": 1, "type": "message", "text": "imported"})];
    let old = json!({"name": "old", "type": "private_group", "id": 1, "messages": messages});
    let export = json!({"personal_information": {"bio": "my-bio"}, "chats": {"list": [old]}});
    std::fs::write(&file, export.to_string()).unwrap();
    let (import, mut archive) =
        (format!("--json import telegram {} --quiet", file.display()), None);
    for (text, days) in TEXTS {
        let failpoint = format!("home::key_date=return({})", days * 86_400_000);
        world.d.stop(&node(HOME, 1)).unwrap();
        world.d.start_node_with(&node(HOME, 1), &[("FAILPOINTS", &failpoint)]).unwrap();
        world.wait_ready();
        world.send(&chat, &[text.into()]);
        archive.get_or_insert_with(|| serde_json::from_str::<Value>(&ok(&world, &import)).unwrap());
    }
    let w = &world;
    check_reads(w, &chat);
    check_members(w, &chat);

    let archive = archive.as_ref().unwrap()["archive"].as_str().unwrap();
    assert!(!ok(w, &format!("chat show {archive}")).contains("my-bio"));
    assert!(paste(w, &format!("message get {archive} 1")).contains("my-bio"));
    let exported = paste(w, &format!("export telegram {archive} --out -"));
    assert!(exported.contains("imported") && exported.contains("my-bio"), "{exported}");
    paste(w, &import);
    assert_eq!(shown(&ok(w, &format!("export telegram {chat} --out -"))), [true; 3]);
    let dir = w.scratch().join("account");
    ok(w, &format!("account export {}", dir.display()));
    let exported = std::fs::read_to_string(dir.join(format!("chats/{chat}/telegram/result.json")));
    assert_eq!(shown(&exported.unwrap()), [true; 3]);

    // The exports have left nothing open, and a range is not cut short silently.
    run(w, TESTER, 7, &format!("message delete {chat} 1-3"));
    paste(w, &format!("message delete {chat} 1 --now --wait unreadable"));
    let hidden = ok(w, &format!("message delete {chat} 1-2 --hide-only"));
    assert!(hidden.contains("\nHid message 2 for everyone\n"), "{hidden}");
    let left = ok(w, &format!("message history {chat} --since 2000-01-01"));
    assert_eq!(shown(&left), [false, false, true]);
    let retried = paste(w, &format!("deletion retry {chat} --yes --wait unreadable"));
    assert!(retried.contains("destroyed their share"), "{retried}");
}

fn check_reads(w: &World, chat: &str) {
    let count = |name| w.metric(&node(name, 1), "quorate_custodian_releases_total");
    let before = CUSTODIANS.map(count);
    for start in ["--from 1", "--before 9"] {
        let recent = run(w, TESTER, 0, &format!("message history {chat} {start}"));
        assert!(
            shown(&recent.out) == [false, false, true] && recent.err.contains("--since"),
            "{recent:?}"
        );
    }
    let refused = run(w, TESTER, 0, &format!("message history {chat}")).err;
    assert!(refused.contains("message 2 and earlier"), "{refused}");
    let other = w.client().with_old(&[Default::default()], Dates::ALL);
    assert_eq!(
        Failure::from(w.wait(other.message(chat, 2)).unwrap_err()).code,
        ErrorCode::GrantDate
    );
    assert_eq!(CUSTODIANS.map(count), before);

    let month = refused.split('`').nth(1).unwrap();
    for start in ["--from 1", "--before 9"] {
        let out = ok(w, &format!("message history {chat} {start} {month}"));
        assert_eq!(shown(&out), [false, true, false]);
    }
    assert_ne!(CUSTODIANS.map(count), before);
    let wider = run(w, TESTER, 7, &format!("message get {chat} 1 {month}")).err;
    for id in [1, 2] {
        ok(w, &format!("message get {chat} {id} {}", wider.split('`').nth(1).unwrap()));
    }
    run(w, TESTER, 7, &format!("export telegram {chat} --out - {month}"));
    assert!(paste(w, &format!("message get {chat} 1")).contains("oldest"));
    paste(w, &format!("message forward {chat} 1 {}", w.chat("copies")));

    let nothing =
        run(w, TESTER, 0, &format!("message history {chat} --since 2001-01-01 --until 2001-02-01"));
    assert!(nothing.out.is_empty() && nothing.err.contains(month), "{nothing:?}");
    let until = |line: String| {
        run(w, TESTER, 7, &line).err.split("--until ").nth(1).unwrap()[..10].to_owned()
    };
    assert_eq!(until(format!("message delete {chat} 1-2")), until(format!("message get {chat} 2")));

    let search = format!("search note --chat {chat} --all");
    let recent = ok(w, &search);
    assert!(
        shown(&recent) == [false, false, true] && recent.contains("Left out history"),
        "{recent}"
    );
    assert_eq!(shown(&ok(w, &format!("{search} --since 2000-01-01"))), [true; 3]);
}

/// An early first epoch alone gives no history.
fn check_members(w: &World, chat: &str) {
    for (name, option, gets_history) in [("bo", "--from-epoch=0", false), ("cy", "--history", true)]
    {
        w.wait(w.d.log_in(name)).unwrap();
        ok(w, &format!("chat add {chat} {name} {option}"));
        let read = run(w, name, 0, &format!("message history {chat} --since 2000-01-01"));
        assert_eq!(shown(&read.out), [gets_history; 3]);
    }
}

#[test]
#[ignore = "slow"]
fn an_account_that_has_left_hides_its_own_messages_and_no_others() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = w.chat("group");
    w.send(&chat, &["stays".into()]);
    w.wait(w.d.log_in("bo")).unwrap();
    ok(w, &format!("chat add {chat} bo"));
    run(w, "bo", 0, &format!("message send {chat} goes"));
    run(w, "bo", 0, &format!("chat leave {chat}"));
    run(w, "bo", 7, &format!("message delete {chat} 1 --hide-only"));
    run(w, "bo", 2, &format!("chat hide-own {chat}"));
    assert_eq!(w.texts(&chat), ["stays", "goes"]);
    let hidden = run(w, "bo", 0, &format!("chat hide-own {chat} --yes")).out;
    assert!(hidden.contains("next deletion"), "{hidden}");
    assert_eq!(w.texts(&chat), ["stays"]);
    let retried = ok(w, &format!("deletion retry {chat} --yes --wait unreadable"));
    assert!(retried.contains("destroyed their share"), "{retried}");
}

#[test]
#[ignore = "slow"]
fn an_import_writes_in_a_shared_chat_only_if_the_user_confirms_it() {
    let w = &World::start(&topology(1, [1; 3], ""));
    w.person();
    let dir = w.scratch().join("telegram");
    std::fs::create_dir(&dir).unwrap();
    let import = |code, messages: &[Value], option: &str| {
        let export = json!({"name": "old", "type": "private_group", "id": 1, "messages": messages});
        let file = dir.join("result.json");
        std::fs::write(&file, export.to_string()).unwrap();
        let line = format!("--json import telegram {} --quiet{option}", file.display());
        serde_json::from_str::<Value>(&run(w, TESTER, code, &line).out).unwrap()
    };
    let date = "2015-01-01T12:00:00";
    let messages = [
        json!({"id": 1, "type": "message", "date": date, "text": "repaired", "photo": "a.jpg"}),
        json!({"id": 2, "type": "message", "date": date, "text": "appended"}),
    ];
    import(6, &messages[..1], "");
    w.wait(w.d.log_in("bo")).unwrap();
    let added: Value = serde_json::from_str(&ok(w, "--json chat add old bo")).unwrap();
    let chat = added["chat"].as_str().unwrap();
    assert!(ok(w, "chat invite old").contains("nothing that was sent before"));
    let read = || run(w, "bo", 0, &format!("message history {chat}")).out;

    std::fs::write(dir.join("a.jpg"), "photo").unwrap();
    let skipped = import(6, &messages[..1], "");
    assert_eq!((&skipped["chats_shared"], &skipped["files_repaired"]), (&json!([chat]), &json!(0)));
    assert!(!read().contains("repaired"));
    assert_eq!(import(0, &messages[..1], " --into-shared")["files_repaired"], 1);

    for option in [" --prepare", ""] {
        assert_eq!(import(6, &messages, option)["chats_shared"], json!([chat]));
    }
    assert!(!read().contains("appended"));
    import(0, &messages, " --into-shared");
    assert!(read().contains("appended") && !read().contains("repaired"));
}
