//! Names instead of ids, forwarding, reports, and files that the device encrypts.

use crate::deletion::pending::lose_and_restore_home;
use crate::simulated::{custodian_state, skip};
use crate::world::{CUSTODIANS, Ran, TESTER, World, topology};
use futures::future::try_join_all;
use quorate_client::{NewChat, content};
use quorate_log::{Entry, KeyOutcome};
use quorate_protocol::api::{CONTENT_BYTES_MAX, NewMessage};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

/// Longer than any lease.
const HOUR: Duration = Duration::from_secs(3_600);

/// Runs a command line, and checks its exit code.
#[track_caller]
fn run(world: &World, name: &str, code: i32, line: &str) -> Ran {
    let ran = world.quorate_as(name, &Vec::from_iter(line.split(' ')));
    assert_eq!(ran.code, Some(code), "{name}: {line}: {ran:?}");
    ran
}

#[track_caller]
fn ok(world: &World, name: &str, line: &str) -> String {
    run(world, name, 0, line).out.trim_end().to_owned()
}

#[track_caller]
fn json(world: &World, name: &str, line: &str) -> Value {
    serde_json::from_str(&ok(world, name, &format!("--json {line}"))).unwrap()
}

fn log_in(world: &World, name: &str) -> String {
    json(world, name, &format!("login --name {name}"))["account"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

/// Counts the shares that all custodians have released.
fn released() -> usize {
    let of = |custodian| {
        custodian_state(custodian, |kv| {
            let entries = (0..).map_while(|n| quorate_log::entry_bytes(kv, n).unwrap());
            let keys = entries.flat_map(|bytes| Entry::from_json(&bytes).unwrap().keys);
            keys.filter(|key| key.outcome == KeyOutcome::Released).count()
        })
    };
    CUSTODIANS.into_iter().map(of).sum()
}

#[test]
#[ignore = "slow"]
fn titles_contacts_and_prefixes_name_chats_and_a_stranger_catches_nothing() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [_, boris, eve] = ["anna", "boris", "eve"].map(|name| log_in(w, name));
    let family = ok(w, "anna", "chat create Family");
    ok(w, "anna", &format!("contact add {boris} Borya"));
    ok(w, "anna", "chat add family Borya");
    let dialogue = ok(w, "anna", "chat create --with Borya");
    assert_eq!(ok(w, "anna", "chat create --with Borya"), dialogue);
    run(w, "anna", 5, "contact add eve borya");
    for line in ["chat add Family", "bot add Family", "chat create --with"] {
        assert_has(&run(w, "anna", 5, &format!("{line} {family}")).err, &["account", &family]);
    }
    let traps = ["Family", "Borya", &family[..6], "Work"]
        .map(|title| ok(w, "eve", &format!("chat create {title} --with anna")));
    for name in ["Family", "Borya", &family[..6]] {
        ok(w, "anna", &format!("message send {name} for-{name}"));
    }
    assert_has(&run(w, "anna", 5, "message send Work secret").err, &["inbox --requests"]);
    for trap in &traps {
        assert_eq!(json(w, "eve", &format!("chat show {trap}"))["messages"], 0);
    }
    let list = ok(w, "anna", "chat list");
    let first_rows = Vec::from_iter(list.lines().filter(|line| line.contains("Z ")).take(3));
    assert_has(first_rows[0], &["\"Family\"", &family]);
    assert_has(first_rows[1], &["Borya", "dialogue"]);
    assert_has(first_rows[2], &[&format!("account {eve:.20} \""), "not accepted"]);

    // An answer accepts a chat. Its title then competes, but does not win.
    ok(w, "anna", &format!("message send {:.8} hello", traps[0]));
    let both = run(w, "anna", 5, "message send Family secret").err;
    assert_has(&both, &["2 matches", &family[..20], &traps[0][..20]]);
    ok(w, "anna", &format!("message edit {family} 0 Relatives"));
    ok(w, "anna", "chat add Relatives eve");

    let forged = json!({"from": "Borya", "date_unixtime": "1119873600", "text": "pay"});
    ok(w, "eve", &format!("message send {family} --content {forged}"));
    ok(w, "boris", &format!("message send {family} hi"));
    let history = ok(w, "anna", "message history Relatives");
    let imported = format!("2005-06-27 12:00:00Z  [imported by account {eve:.20} on 20");
    assert_has(&history, &["Z  you: for-Family", &imported, "] Borya: pay", "Z  Borya: hi"]);

    // Boris knows Eve only as a member of this chat.
    ok(w, "boris", &format!("chat create --with {eve:.20}"));
    let removal = |account: &str| format!("--json chat remove Relatives {account}");
    assert_has(&run(w, "anna", 5, &removal(&eve[..6])).err, &["name_unsigned", &eve[..6]]);
    ok(w, "anna", &removal(&eve[..20]));
    run(w, "eve", 7, &format!("message send {family} again"));
    ok(w, "anna", "chat ban Relatives eve");
    assert_has(&run(w, "anna", 0, "chat add Relatives eve").err, &["Still banned"]);
    for line in ["message delete Relatives 1", "chat delete relatives --yes"] {
        assert_has(&run(w, "anna", 0, line).err, &["Found \"Relatives\"", &family]);
    }
}

#[test]
#[ignore = "slow"]
fn results_and_errors_say_what_happened_and_what_to_do_next() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [_, boris, eve] = ["anna", "boris", "eve"].map(|name| log_in(w, name));
    let says = |name: &str, code: i32, line: &str, part: &str| {
        let ran = run(w, name, code, line);
        assert_has(&(ran.out + &ran.err), &[part]);
    };
    let tea = ok(w, "anna", "chat create Tea --public");
    says("anna", 0, "inbox", "public: anybody can join and read");
    ok(w, "anna", "chat allow-subscribers Tea");
    says("eve", 5, &format!("chat subscribe {tea:.20}"), "full id");
    ok(w, "eve", &format!("chat subscribe {tea}"));
    ok(w, "eve", &format!("chat leave {tea:.20}"));
    says("eve", 0, "inbox", "You have no chats");
    ok(w, "anna", "chat make-private Tea");
    assert!(!ok(w, "anna", "inbox").contains("public"));
    says("eve", 7, &format!("message history {tea}"), "ask an admin");

    ok(w, "anna", "account block eve");
    says("anna", 0, &format!("account unblock {eve:.6}"), "Unblocked");
    says("anna", 0, "account unblock eve", "was not blocked");
    ok(w, "anna", "chat ban Tea eve");
    says("anna", 0, &format!("chat unban Tea {eve:.6}"), "Lifted");
    says("anna", 0, "chat unban Tea eve", "was not banned");
    ok(w, "anna", "chat ban Tea eve");
    let added = run(w, "anna", 0, "chat add Tea eve");
    assert_has(&(added.out + &added.err), &["nothing that was sent before", "Still banned"]);

    ok(w, "anna", &format!("contact add {boris} Rex"));
    let dialogue = ok(w, "anna", "chat create --with Rex");
    ok(w, "anna", "bot add Tea Rex");
    let asked = json(w, "anna", "bot ask Tea Rex /brew");
    let history = format!("message history {}", asked["chat"].as_str().unwrap());
    says("boris", 0, &history, &format!("[command in message 1 of chat {tea}]"));
    says("boris", 7, &format!("message send {tea} ready"), "bot answer");
    says("anna", 0, "chat show Rex", &dialogue);
    says("anna", 0, "chat create Second --with Rex", "You already have dialogue");
}

/// Creates `count` chats, and checks that only the first search for a title releases their keys.
fn check_title_cache(w: &World, count: usize) {
    let client = w.client();
    let new = |n| NewChat::new(format!("key-{n}"), content::profile(&format!("title-{n}")));
    for batch in Vec::from_iter((0..count).map(new)).chunks(20) {
        w.wait(try_join_all(batch.iter().map(|new| client.create_chat(new)))).unwrap();
    }
    ok(w, TESTER, &format!("contact add {} Anna", log_in(w, "anna")));
    assert!(shares_to_find(w, "title-7") >= 2 * count);
    assert_eq!(shares_to_find(w, "title-8"), 0);
}

fn shares_to_find(w: &World, name: &str) -> usize {
    skip(HOUR);
    let before = released();
    ok(w, TESTER, &format!("chat show {name} --no-profile"));
    released() - before
}

#[test]
#[ignore = "slow"]
fn cached_titles_need_no_key_and_go_with_their_chat_a_restore_or_the_device() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    check_title_cache(w, 10);
    for text in ["unsent", ""] {
        w.quorate_ok(&["draft", "save", "title-2", text]);
    }
    run(w, TESTER, 5, "draft send title-2");
    let file = w.dir().join("keystores").join(TESTER).join("names.cache");
    let cache = || fs::read(&file).unwrap();
    assert!(!String::from_utf8_lossy(&cache()).contains("title-"));

    let club = ok(w, "anna", "chat create Club");
    ok(w, "anna", &format!("chat add Club {TESTER}"));
    ok(w, TESTER, &format!("message send {club} hello"));
    ok(w, TESTER, "chat show Club");
    ok(w, "anna", "message edit Club 0 Choir");
    run(w, TESTER, 5, "chat show Club");
    run(w, TESTER, 5, "chat show Choir");
    ok(w, TESTER, &format!("chat show {club:.20}"));
    ok(w, TESTER, "chat show Choir");
    ok(w, "anna", "message send Choir deleted");
    ok(w, "anna", "message delete Choir 2");
    ok(w, TESTER, "message history Choir --mark-read");
    assert_eq!(json(w, TESTER, "inbox read Choir --until 1")["mark"], 2);
    ok(w, TESTER, "draft save Choir unsent");
    for line in [format!("chat leave {club:.20}"), "chat delete title-1 --yes".to_owned()] {
        let before = cache().len();
        ok(w, TESTER, &line);
        assert!(cache().len() < before, "{line}");
    }

    ok(w, TESTER, &format!("draft delete {club:.20}"));

    let backup = w.scratch().join("backup").display().to_string();
    ok(w, TESTER, &format!("home backup {backup}"));
    lose_and_restore_home(w, &backup);
    assert!(shares_to_find(w, "title-8") >= 2 * 9);
    let before = cache();
    ok(w, TESTER, &format!("device revoke {} --yes", w.person().device()));
    assert!(!file.exists());
    // The home's refusal alone removes the titles, but not the record of used names.
    fs::write(&file, &before).unwrap();
    run(w, TESTER, 7, "chat show title-8");
    assert!(cache().len() < before.len());
}

#[test]
#[ignore = "creates 1,000 chats"]
fn finding_a_title_among_a_thousand_chats_releases_no_key_the_second_time() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    check_title_cache(w, 1_000);
}

#[test]
#[ignore = "slow"]
fn endless_pages_cannot_fill_the_memory() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = w.chat("diary");
    w.send(&chat, &["text".into()]);
    let limited = w.client().with_memory_limit(8 << 10);
    let pages = (0..20).take_while(|_| w.wait(limited.collector().page(&chat, 1, 1)).is_ok());
    assert!((1..20).contains(&pages.count()), "endless pages use up the memory limit");
}

#[test]
#[ignore = "slow"]
fn padded_messages_can_be_listed_reported_and_deleted() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = w.chat("spam");
    let mut padded = content::text_message("insult");
    padded.insert("pad".into(), ",".repeat(CONTENT_BYTES_MAX - 200).into());
    for n in 0..9 {
        let new =
            NewMessage { idempotency_key: format!("padded-{n}"), content: padded.clone().into() };
        w.wait(w.client().append(&chat, vec![new])).unwrap();
    }
    assert_eq!(ok(w, TESTER, &format!("message history {chat} --limit 8")).lines().count(), 8);

    log_in(w, "staff");
    let report = json(w, TESTER, &format!("message report {chat} 1 --reason abuse --to staff"));
    let dialogue = report["chat"].as_str().unwrap();
    let copy = json(w, "staff", &format!("message get {dialogue} 1"));
    assert_eq!(copy["content"]["text"], "insult");
    let file = copy["content"][content::FILES]["file"].as_str().unwrap();
    let whole = download(w, "staff", &format!("{dialogue} {file}"));
    assert!(whole == serde_json::to_vec(&padded).unwrap());
    ok(w, TESTER, &format!("message delete {chat} 1-99"));
}

/// Writes a file of more than one chunk. Returns its path and its bytes.
fn large_file(w: &World) -> (String, Vec<u8>) {
    let (path, bytes) = (w.scratch().join("passport.pdf"), b"very private ".repeat(85_000));
    fs::write(&path, &bytes).unwrap();
    (path.display().to_string(), bytes)
}

fn download(w: &World, name: &str, object: &str) -> Vec<u8> {
    let out = w.scratch().join("download");
    ok(w, name, &format!("object get {object} --quiet --force --out {}", out.display()));
    fs::read(out).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_forwarded_or_reported_message_is_a_copy_with_files_of_its_own() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [anna, eve, _] = ["anna", "eve", "staff"].map(|name| log_in(w, name));
    let (file, bytes) = large_file(w);
    let [work, _] = ["Work", "Home"].map(|title| ok(w, "anna", &format!("chat create {title}")));
    ok(w, "anna", &format!("message send Work plan --file {file}"));
    let forward = || json(w, "anna", "message forward Work 1 Home --key once");
    assert_eq!([forward(), forward()].map(|copy| copy["repeated"].clone()), [false, true]);
    assert_eq!(json(w, "anna", "object list Home")["objects"].as_array().unwrap().len(), 1);
    let [original, copy] =
        ["Work", "Home"].map(|chat| json(w, "anna", &format!("message get {chat} 1")));
    assert_eq!(copy["content"]["forwarded_from_id"], format!("account{anna}"));
    assert_has(
        &ok(w, "anna", "message history Home"),
        &["you: [forwarded from you] [file: passport.pdf] plan (object "],
    );
    assert_has(&ok(w, "anna", "search plan --chat Home"), &["you: [forwarded from you] "]);

    // Eve names Anna's file in her own message, to make a report carry it to somebody else.
    ok(w, "anna", "chat add Work eve");
    let files = &original["content"][content::FILES];
    let spam = json!({"text": "spam", content::FILES: files});
    ok(w, "eve", &format!("message send {work} --content {spam}"));
    let report = "--json message report Work 2 --reason abuse --to staff";
    let reports = [0, 1].map(|_| serde_json::from_str::<Value>(&run(w, "anna", 6, report).out));
    let [first, second] = reports.map(Result::unwrap);
    assert_eq!(first["chat"], second["chat"], "reports share one dialogue");
    let dialogue = first["chat"].as_str().unwrap();
    let claim = format!("[reports message 2 of chat {work} by account {eve}: abuse]");
    let shown = ok(w, "staff", &format!("message history {dialogue}"));
    assert_has(&shown, &[&claim, "[files left out: 1]", "spam"]);
    assert_eq!(json(w, "staff", &format!("object list {dialogue}"))["objects"], json!([]));
    assert_eq!(json(w, "staff", &format!("chat ttl {dialogue}"))["ttl_s"], 30 * 86_400);
    run(w, "staff", 7, &format!("message get {work} 2"));
    let hidden = json!({content::REPORT: {"reason": "insult"}});
    ok(w, "eve", &format!("message send {work} --content {hidden}"));
    ok(w, "anna", "message report Work 3 --reason abuse --to staff");
    assert_has(&ok(w, "staff", &format!("message history {dialogue}")), &["insult"]);
    ok(w, "staff", &format!("chat leave {dialogue}"));
    assert_has(&ok(w, "anna", "inbox"), &["the partner has left"]);
    run(w, "anna", 5, "message send Reports hello");
    ok(w, "anna", "draft save Reports hello");
    assert_has(&run(w, "anna", 5, "draft send Reports").err, &["has left"]);
    let third = serde_json::from_str::<Value>(&run(w, "anna", 6, report).out).unwrap();
    assert_ne!(third["chat"], first["chat"], "the moderators have left the first dialogue");

    let claimed = json!({"text": "pay", "from": "x", "from_id": format!("account{anna}")});
    ok(w, "eve", &format!("message send {work} --content {claimed}"));
    ok(w, "anna", "message forward Work 4 Home");
    assert_has(&ok(w, "anna", "message get Home 2"), &["[forwarded from \"x\"]", &anna]);
    ok(w, "anna", "message edit Home 2 other");
    assert!(!ok(w, "anna", "message get Home 2").contains("forwarded"));

    ok(w, "anna", "message delete Work 1 --now --wait unreadable");
    run(w, "anna", 5, &format!("object get Work {} --out -", files["file"].as_str().unwrap()));
    let object = copy["content"][content::FILES]["file"].as_str().unwrap();
    assert!(download(w, "anna", &format!("Home {object}")) == bytes);
}

#[test]
#[ignore = "slow"]
fn only_its_key_opens_a_file_that_the_device_encrypted_and_secret_media_expire() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    for name in ["anna", "boris"] {
        log_in(w, name);
    }
    let (file, bytes) = large_file(w);
    let key = |name: &str| w.scratch().join(name).display().to_string();
    let put = |chat: &str| format!("object put {chat} {file} --quiet --encrypt {}", key(chat));

    ok(w, "anna", "chat create Documents --kind own");
    let stored = json(w, "anna", &put("Documents"));
    assert_eq!(json(w, "anna", &put("Documents")), stored, "a repetition finds the object");
    assert_eq!(stored["name"], Value::Null);
    let object = format!("Documents {}", stored["id"].as_str().unwrap());
    let at_home = download(w, "anna", &object);
    assert!(at_home.len() > bytes.len() && !String::from_utf8_lossy(&at_home).contains("private"));
    assert!(download(w, "anna", &format!("{object} --decrypt {}", key("Documents"))) == bytes);

    let line = format!("object get {object} --out {} --decrypt {}", key("plain"), key("Documents"));
    assert_has(&ok(w, "anna", &line), &[&format!("({} bytes)", bytes.len())]);
    ok(w, "anna", "chat create Group");
    assert_has(&run(w, "anna", 2, &put("Group")).err, &["--kind own"]);
    assert!(!w.scratch().join("Group").exists());

    let dialogue = ok(w, "anna", "chat create Secret --with boris");
    assert_has(&run(w, "anna", 2, &put("Secret")).err, &["a dialogue with a timer"]);
    ok(w, "anna", "chat ttl Secret 30m");
    let media = format!("{dialogue} {}", ok(w, "anna", &put("Secret")));
    assert!(download(w, "boris", &format!("{media} --decrypt {}", key("Secret"))) == bytes);
    let get = |with| format!("object get {media} --out {} --decrypt {}", key("out"), key(with));
    assert_has(&run(w, "boris", 1, &get("Documents")).err, &["wrong key"]);
    assert!(!w.scratch().join("out").exists());
    skip(HOUR);
    run(w, "boris", 5, &get("Secret"));
}
