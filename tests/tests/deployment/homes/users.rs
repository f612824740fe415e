//! One account with chats at two homes: all commands, outages, exports and closing.

use crate::homes::topology;
use crate::world::{HOME, Ran, SECOND_HOME, World, eventually, node};
use quorate_client::deployment::ClientFile;
use quorate_tests::deployment::{Process, binary};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(30);
/// A client that waited for a home as it does for its only one would need 20 s.
const OUTAGE_DELAY_MAX: Duration = Duration::from_secs(15);

/// Runs a command line, and checks its exit code.
#[track_caller]
pub(super) fn run(w: &World, name: &str, code: i32, line: &str) -> Ran {
    let ran = w.quorate_as(name, &Vec::from_iter(line.split(' ')));
    assert_eq!(ran.code, Some(code), "{name}: {line}: {ran:?}");
    ran
}

#[track_caller]
pub(super) fn ok(w: &World, name: &str, line: &str) -> String {
    run(w, name, 0, line).out.trim_end().to_owned()
}

/// Returns the last line that a command prints with `--json`.
#[track_caller]
pub(super) fn json(w: &World, name: &str, code: i32, line: &str) -> Value {
    let ran = run(w, name, code, &format!("--json {line}"));
    serde_json::from_str(ran.out.lines().last().unwrap_or_default()).unwrap()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

fn field<'a>(list: &'a Value, name: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|item| item[name].as_str().unwrap()).collect()
}

/// Logs anna in at `ae` and bo at `us`. Returns her chats Family, at `ae`, and Work, at `us`.
pub(super) fn two_regions(w: &World) -> [String; 2] {
    assert_eq!(json(w, "anna", 0, "login --name anna")["home"], HOME);
    assert_eq!(json(w, "bo", 0, "login --name bo --home us")["home"], SECOND_HOME);
    let chats = ["chat create Family", "chat create Work --home us"].map(|l| ok(w, "anna", l));
    ok(w, "anna", "message send Family tea-in-ae");
    ok(w, "anna", "message send Work tea-in-us");
    chats
}

/// Adds a device that has only the account's card, and so must find the account's home itself.
fn add_phone(w: &World) {
    let [card, request] = ["card.json", "request.json"].map(|f| w.scratch().join(f));
    let (card, request) = (card.display(), request.display());
    ok(w, "bo", &format!("device card --out {card}"));
    let asked =
        json(w, "phone", 0, &format!("device request --card {card} --name phone --out {request}"));
    let device = asked["device"].as_str().unwrap();
    ok(w, "bo", &format!("device add --request {request} --device {device}"));
    ok(w, "phone", &format!("login --complete {request}"));
}

#[test]
#[ignore = "slow"]
fn every_command_finds_the_home_of_its_chat() {
    let Some(w) = &World::simulated(&topology("")) else { return };
    let [family, work] = two_regions(w);
    let inbox = json(w, "anna", 0, "inbox");
    assert_eq!(field(&inbox["chats"], "title"), ["Work", "Family"]);
    assert_eq!(field(&inbox["chats"], "home"), [SECOND_HOME, HOME]);
    assert_has(&ok(w, "anna", "inbox"), &["at home us"]);

    // Pages in order of id run through both homes.
    let mut ids = vec![family.clone(), work.clone()];
    ids.extend(["ae", "us", "us"].map(|h| ok(w, "anna", &format!("chat create More --home {h}"))));
    ids.sort();
    let (mut listed, mut after) = (Vec::new(), String::new());
    loop {
        let page = json(w, "anna", 0, &format!("chat list --limit 2 --profile{after}"));
        assert!(page["chats"].as_array().unwrap().iter().all(|c| c["profile"].is_object()));
        listed.extend(field(&page["chats"], "id").into_iter().map(str::to_owned));
        let Some(next) = page["next"].as_str() else { break };
        after = format!(" --after {next}");
    }
    assert_eq!(listed, ids);

    ok(w, "anna", "message send Family tea-again");
    let found = ok(w, "anna", "search tea");
    let at = ["again", "in-us", "in-ae"].map(|text| found.find(text).unwrap());
    assert!(at.is_sorted(), "{found}");
    assert_eq!(json(w, "anna", 0, "search tea --limit 2")["hits"], 2);
    assert_eq!(json(w, "anna", 0, "search tea --home us")["hits"], 1);

    // Links, ids, prefixes and public chats need no flag.
    let invite = json(w, "anna", 0, "chat invite Family --history");
    let link = invite["link"].as_str().unwrap();
    assert!(link.starts_with(&format!("quorate-join:ae:{family}:")), "{link}");
    run(w, "bo", 5, &format!("chat join {}", link.replace(":ae:", ":us:")));
    ok(w, "bo", &format!("chat join {link}"));
    assert_has(&ok(w, "bo", &format!("message history {family:.20}")), &["tea-in-ae"]);
    let square = ok(w, "bo", "chat create Square --public");
    ok(w, "anna", &format!("chat join {square}"));
    assert_eq!(json(w, "anna", 0, &format!("chat show {square}"))["home"], SECOND_HOME);
    run(w, "anna", 5, &format!("chat show {}", "ab".repeat(32)));

    // A dialogue exists once, also before it is accepted.
    let dialogue = ok(w, "bo", "chat create --with anna");
    ok(w, "bo", &format!("message send {dialogue} hello"));
    assert_eq!(json(w, "anna", 0, "inbox")["requests"][0]["unread"], 1);
    assert_eq!(ok(w, "anna", "chat create --with bo"), dialogue);
    ok(w, "anna", "contact add bo Boris");
    ok(w, "anna", "inbox read Boris");
    ok(w, "anna", "draft save Boris later");
    ok(w, "anna", "draft send Boris");
    assert_has(&ok(w, "bo", &format!("message history {dialogue}")), &["later"]);

    // A forward copies the file to the other home. A report stays at the home of its chat.
    let (file, copy) = (w.scratch().join("photo.bin"), w.scratch().join("copy.bin"));
    fs::write(&file, "pixels").unwrap();
    let sent = json(w, "anna", 0, &format!("message send Family look --file {}", file.display()));
    ok(w, "anna", &format!("message forward Family {} Work", sent["id"]));
    let object = json(w, "anna", 0, "object list Work")["objects"][0]["id"].clone();
    let object = object.as_str().unwrap();
    ok(w, "anna", &format!("object get Work {object} --out {}", copy.display()));
    assert_eq!(fs::read(copy).unwrap(), b"pixels");
    ok(w, "mod", "login --name mod");
    let report = json(w, "anna", 0, "message report Work 1 --reason spam --to mod");
    let reports = format!("chat show {}", report["chat"].as_str().unwrap());
    assert_eq!(json(w, "mod", 0, &reports)["home"], SECOND_HOME);

    ok(w, "anna", "chat ttl Work 1d");
    ok(w, "anna", "message delete Work 1 --now --wait unreadable");
    run(w, "anna", 5, "message get Work 1");

    // A bot's credential works at the home that issued it.
    let (bot, credential) = (json(w, "bot", 0, "login --name bot"), w.scratch().join("bot.json"));
    let (bot, credential) = (bot["account"].as_str().unwrap(), credential.display());
    ok(w, "anna", "bot add Work bot");
    ok(w, "anna", "bot ask Work bot /brew");
    let issue =
        format!("home service-credential issue --name b --account {bot} --out {credential}");
    run(w, "anna", 2, &issue);
    ok(w, "anna", &format!("{issue} --home us"));
    ok(w, "anna", &format!("bot answer {work} brewed --service {credential}"));
    assert_has(&ok(w, "anna", "message history Work"), &["brewed"]);

    // A block holds at every home.
    ok(w, "anna", "account block Boris");
    run(w, "bo", 7, &format!("message send {dialogue} again"));
    run(w, "bo", 7, "chat create Other --with anna --home ae");
    ok(w, "anna", "account unblock Boris");
    ok(w, "bo", &format!("message send {dialogue} again"));

    add_phone(w);
    assert_eq!(json(w, "phone", 0, "chat create Notes")["home"], SECOND_HOME);
    assert_has(&ok(w, "phone", &format!("message history {family}")), &["tea-in-ae"]);
    let device = json(w, "phone", 0, &format!("message send {family} bye"))["id"].clone();
    let device = json(w, "bo", 0, &format!("message get {family} {device}"))["device"].clone();
    ok(w, "bo", &format!("device revoke {}", device.as_str().unwrap()));
    for chat in [&family, &square] {
        run(w, "phone", 7, &format!("message history {chat}"));
    }
}

#[test]
#[ignore = "slow"]
fn an_export_names_a_home_that_client_toml_lacks() {
    let Some(w) = &World::simulated(&topology("")) else { return };
    let [family, work] = two_regions(w);
    let (mut file, dir) = (ClientFile::from_layout(&w.d.layout), w.scratch().join("export"));
    file.homes.truncate(1);
    file.write(w.dir()).unwrap();
    let export = format!("account export {}", dir.display());
    assert_eq!(json(w, "anna", 3, &export)["missing_homes"], json!(["us"]));
    assert_eq!(json(w, "anna", 0, "inbox")["missing_homes"], json!(["us"]));
    assert!(dir.join("chats").join(&family).exists() && !dir.join("chats").join(&work).exists());

    // Without a charter, only the custodians know of the other home.
    let bare = w.scratch().join("bare");
    fs::create_dir(&bare).unwrap();
    file.homes[0].ca = w.dir().join(&file.homes[0].ca);
    file.write(&bare).unwrap();
    let keystore = w.dir().join("keystores/anna");
    let line =
        format!("--deployment {} --keystore {} {export}", bare.display(), keystore.display());
    let ran = crate::world::run("quorate", &Vec::from_iter(line.split(' ')));
    assert_eq!(ran.code, Some(3), "{ran:?}");
    assert_has(&ran.err, &["the export is incomplete", "no addresses of home us"]);
    assert_has(&fs::read_to_string(dir.join("INCOMPLETE.json")).unwrap(), &["\"us\""]);
    let verify = format!("account verify-export {}", dir.display());
    assert_eq!(json(w, "anna", 6, &verify)["missing_homes"], json!(["us"]));

    // An edit changes neither the number of messages nor that of deleted ones.
    ok(w, "anna", &format!("message edit {family} 1 coffee-in-ae"));
    assert_eq!(json(w, "anna", 3, &export)["resumed"], 0);
    let edited = dir.join(format!("chats/{family}/telegram/result.json"));
    assert_has(&fs::read_to_string(edited).unwrap(), &["coffee-in-ae"]);

    fs::remove_file(w.dir().join("client.toml")).unwrap();
    let done = json(w, "anna", 0, &export);
    assert_eq!((&done["chats"], &done["resumed"]), (&json!(2), &json!(1)));
    let exported = dir.join(format!("chats/{work}/telegram/result.json"));
    assert_has(&fs::read_to_string(exported).unwrap(), &["tea-in-us"]);
    assert!(!dir.join("INCOMPLETE.json").exists());
    ok(w, "anna", &verify);
    run(w, "anna", 5, &export);
}

/// An import needs threads, which a simulated test lacks.
fn check_imports(w: &World) {
    let input = w.scratch().join("result.json");
    fs::write(&input, r#"{"id": 1, "messages": [{"id": 1, "text": "imported"}]}"#).unwrap();
    let import = format!("import telegram {} --no-files", input.display());
    for (flag, home) in [("", SECOND_HOME), (" --home ae", HOME)] {
        let archive = json(w, "bo", 0, &format!("{import}{flag}"))["archive"].clone();
        let archive = archive.as_str().unwrap();
        assert_eq!(json(w, "bo", 0, &format!("chat show {archive}"))["home"], home);
        assert_has(&ok(w, "bo", &format!("export telegram {archive} --out -")), &["imported"]);
    }
}

#[test]
#[ignore = "slow"]
fn a_home_that_is_down_is_named_and_the_other_keeps_working() {
    let mut world = World::start(&topology(""));
    let (w, own) = (&world, node(HOME, 1));
    let [family, work] = two_regions(w);
    check_imports(w);
    ok(w, "anna", "contact add bo Boris");
    let log = w.scratch().join("watched");
    let mut command = Command::new(binary("quorate").unwrap());
    command.arg("--deployment").arg(w.dir()).args(["--identity", "anna", "watch"]);
    let _watch = Process::spawn(&mut command, log.clone()).unwrap();
    let watched = |part: &str| {
        let look = || {
            let text = fs::read_to_string(&log)?;
            anyhow::ensure!(text.contains(part), "{part} is not in {text}");
            Ok(())
        };
        eventually(WAIT, look).unwrap();
    };
    watched("Watching 2 chats");

    let begun = w.scratch().join("begun");
    ok(w, "anna", &format!("account export {}", begun.display()));
    fs::remove_file(begun.join("signature.json")).unwrap();

    // The account's own home hangs.
    w.d.running[&own].signal("STOP").unwrap();
    let began = Instant::now();
    ok(w, "anna", "message send Work while-it-hangs");
    assert!(began.elapsed() < OUTAGE_DELAY_MAX, "{:?}", began.elapsed());
    watched("while-it-hangs");

    world.d.kill(&own);
    let w = &world;
    watched("home ae is left out");
    let inbox = run(w, "anna", 0, "inbox");
    assert_has(&inbox.err, &["home ae is left out"]);
    assert!(inbox.out.contains("Work") && !inbox.out.contains("Family"), "{inbox:?}");
    let found = json(w, "anna", 6, "search tea");
    assert_eq!((&found["hits"], &found["missing_homes"]), (&json!(1), &json!(["ae"])));
    // A cached contact still works, but its signature is at the account's home.
    ok(w, "anna", "chat unban Work Boris");
    assert_has(&run(w, "anna", 3, "chat add Work Boris").err, &["home ae"]);
    ok(w, "anna", "chat add Work bo");
    for line in [format!("message send {family} x"), "message send Family x".into()] {
        assert_has(&run(w, "anna", 3, &line).err, &["home ae"]);
    }
    for line in ["contact list", "account block Boris", "chat create --with Boris --home us"] {
        assert_has(&run(w, "anna", 3, line).err, &["home ae"]);
    }
    let dir = w.scratch().join("export");
    let export = format!("account export {}", dir.display());
    assert_eq!(json(w, "anna", 3, &export)["missing_homes"], json!(["ae"]));
    assert!(dir.join("chats").join(&work).exists());
    run(w, "anna", 3, &format!("account export {}", begun.display()));
    assert_has(&fs::read_to_string(begun.join("contacts.json")).unwrap(), &["Boris"]);
    assert!(!begun.join("signature.json").exists());
    let closed = w.quorate_as("bo", &["--json", "account", "close", "--yes"]);
    assert_eq!(closed.code, Some(3), "{closed:?}");
    assert_has(&closed.out, &["\"done\":true", "\"missing_homes\":[\"ae\"]"]);
    run(w, "bo", 7, &format!("message history {work} --home us"));

    world.d.start_node(&own).unwrap();
    world.wait_ready();
    let w = &world;
    watched("Home ae answers again");
    ok(w, "anna", "message send Family it-is-back");
    watched("it-is-back");
    assert_eq!(json(w, "anna", 0, &export)["resumed"], 1);
    assert_has(&fs::read_to_string(dir.join("contacts.json")).unwrap(), &["Boris"]);
    assert_eq!(json(w, "bo", 0, "account close --yes")["missing_homes"], json!([]));
}

#[test]
#[ignore = "slow"]
fn a_closing_needs_one_attempt_while_another_home_is_down() {
    let Some(mut world) = World::simulated(&topology("")) else { return };
    two_regions(&world);
    world.d.kill(&node(HOME, 1));
    assert_eq!(json(&world, "bo", 3, "account close --yes")["missing_homes"], json!(["ae"]));
}
