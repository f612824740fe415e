//! Exporting, restricting and closing accounts, and accounts that close after an absence.

use super::rights::person::{Person, outcome};
use crate::audits::audit::{auditor, text, value};
use crate::simulated::skip;
use crate::world::{CUSTODIANS, HOME, World, eventually, message, node, sleep, topology};
use anyhow::ensure;
use quorate_authz::identity::{AccountChange, Intent, absence_ms};
use quorate_client::accounts::enrolment::{
    LocalAuthorities, SigningRequest, sign_restriction, sign_statement,
};
use quorate_client::{now_ms, small_file};
use quorate_protocol::api::{
    Annotation, Append, AppendMessages, PostStatement, SubmitAccountStatement,
};
use quorate_protocol::releases::ListKeyReleases;
use quorate_tests::deployment::http_get;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;

fn act(world: &World, name: &str, args: &[&str]) -> Value {
    let mut ran = world.quorate_as(name, &[&["--json"], args].concat());
    // Earlier lines report progress.
    ran.out = ran.out.lines().last().unwrap_or_default().to_owned();
    value(ran, 0)
}

/// Creates a chat with two keys: one for its profile, and one for its only message.
fn create(world: &World, name: &str, options: &[&str]) -> String {
    let chat = act(world, name, &[&["chat", "create", "title"], options].concat());
    let chat = chat["id"].as_str().unwrap();
    act(world, name, &["message", "send", chat, "hello"]);
    chat.to_owned()
}

fn wait_for_shares(world: &World, custodians: &[&str], count: u64) {
    for custodian in custodians {
        let counted = eventually(WAIT, || {
            let ran = world.quorate(&["--json", "custodian", "status", custodian]);
            let status: Value = serde_json::from_str(&ran.out)?;
            ensure!(status[0]["versions"]["shares"] == count, "expected {count} shares: {status}");
            Ok(())
        });
        counted.unwrap();
    }
}

/// Returns how many requests of a kind the custodians have received.
fn requests(world: &World, kind: &str) -> u64 {
    let metrics =
        |c| http_get(&world.d.node(&node(c, 1)).health.to_string(), "/metrics").unwrap().1;
    let (all, label) = (CUSTODIANS.map(metrics).join("\n"), format!("kind=\"{kind}\""));
    let lines = all.lines().filter(|l| l.contains("requests_total") && l.contains(&label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// Anna has four chats, among them `own` and a dialogue with `bo`.
fn check_export(world: &mut World, chats: [&String; 4], own: &str, bo: &Person) {
    let (dir, file) = (world.scratch().join("export"), world.scratch().join("note.txt"));
    fs::write(&file, "attached").unwrap();
    act(world, "anna", &["message", "send", own, "see", "--file", text(&file)]);
    fs::write(&file, "not attached").unwrap();
    let loose = act(world, "anna", &["object", "put", own, text(&file)]);
    let deletion = act(world, "anna", &["message", "delete", chats[3], "1", "--for-me"]);
    act(world, "anna", &["account", "restrict"]);
    // Without leases, the export causes releases.
    world.d.stop(&node(HOME, 1)).unwrap();
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();

    // A file in the place of the last chat's directory interrupts the first run.
    let account = act(world, "anna", &["message", "get", own, "1"])["account"].take();
    let obstacle = dir.join("chats").join(chats.iter().max().unwrap());
    fs::create_dir_all(dir.join("chats")).unwrap();
    fs::write(&obstacle, "").unwrap();
    fs::write(dir.join("account.json"), format!("{{\"account\":{account}}}")).unwrap();
    let [export, verify] = ["export", "verify-export"].map(|verb| ["account", verb, text(&dir)]);
    assert_ne!(world.quorate_as("anna", &export).code, Some(0));
    assert!(world.quorate(&verify).err.contains("does not sign"));
    assert!(world.quorate_as("bo", &export).err.contains("other files"));
    fs::remove_file(obstacle).unwrap();
    // A chat whose files are gone is not complete, whatever its `resume.json` says.
    let lost = dir.join("chats").join(chats.iter().min().unwrap()).join("telegram/result.json");
    fs::remove_file(&lost).unwrap();
    let done = act(world, "anna", &export);
    assert!(done["chats"] == 4 && done["resumed"] == 2 && lost.exists(), "{done}");

    let folder = dir.join("chats").join(own);
    let messages = read_json(&folder.join("telegram/result.json"))["messages"].take();
    assert_eq!(messages[0]["text"], "hello");
    assert!(messages[0]["id"] == 1 && messages[0]["date_unixtime"].is_string(), "{messages}");
    let attached = folder.join("telegram").join(messages[1]["file"].as_str().unwrap());
    assert_eq!(fs::read(&attached).unwrap(), b"attached");
    let loose = folder.join(format!("telegram/files/{}-note.txt", loose["id"].as_str().unwrap()));
    assert_eq!(fs::read(loose).unwrap(), b"not attached");
    let signed = act(world, "anna", &verify);
    let all = |folders: &[PathBuf], name: &str| -> String {
        folders.iter().filter_map(|folder| fs::read_to_string(folder.join(name)).ok()).collect()
    };
    let (top, folders) = ([dir.clone()], chats.map(|chat| dir.join("chats").join(chat)));
    let releases = CUSTODIANS.map(|c| all(&top, &format!("key-releases/{HOME}/{c}.jsonl")));
    for (name, found, expected) in [
        ("partner", all(&folders, "chat.json"), &*bo.account.to_string()),
        ("settings", all(&top, "settings.json"), "\"restricted\": true"),
        ("devices", all(&top, "devices.json"), signed["device"].as_str().unwrap()),
        ("membership", all(&folders, "chat.json"), "\"role\": \"creator\""),
        ("deletions", all(&folders, "deletions.jsonl"), deletion["id"].as_str().unwrap()),
        ("key-releases", releases.concat(), own),
    ] {
        assert!(found.contains(expected), "{name} lacks {expected}: {found}");
    }
    fs::write(attached, "Attached").unwrap();
    assert!(world.quorate(&verify).err.contains("note.txt was changed"));
}

#[test]
#[ignore = "slow"]
fn a_continued_export_has_nothing_that_was_deleted_meanwhile() {
    let world = World::start(&topology(1, [1; 3], ""));
    let [dir, file] = ["export", "note.txt"].map(|name| world.scratch().join(name));
    let [deleted, unfinished, kept] = ["a", "b", "c"].map(|title| world.chat(title));
    fs::write(&file, "secret").unwrap();
    let object = world.quorate_ok(&["--json", "object", "put", &unfinished, text(&file)]);
    let object: Value = serde_json::from_str(object.lines().last().unwrap()).unwrap();
    let body =
        Append { messages: vec![message("vote")], annotation: Some(Annotation { target: None }) };
    world.wait(world.client().call(&AppendMessages { chat: kept.parse().unwrap(), body })).unwrap();
    let export = || {
        world.quorate_ok(&["account", "export", text(&dir)]);
        let signed = fs::read_to_string(dir.join("BLAKE3SUMS")).unwrap();
        [&deleted, "note.txt", &unfinished, &kept].map(|name| signed.contains(name))
    };
    assert_eq!(export(), [true; 4]);
    let annotation = read_json(&dir.join(format!("chats/{kept}/annotations.jsonl")));
    assert_eq!(annotation["content"]["text"], "vote");

    // A power cut can leave this.
    fs::remove_file(dir.join("signature.json")).unwrap();
    fs::remove_file(dir.join(format!("chats/{unfinished}/resume.json"))).unwrap();
    world.quorate_ok(&["chat", "delete", &deleted, "--yes"]);
    world.quorate_ok(&["object", "delete", &unfinished, object["id"].as_str().unwrap()]);
    assert_eq!(export(), [false, false, true, true]);
    assert_eq!(fs::read_dir(dir.with_extension("removed")).unwrap().count(), 1);

    // As at a mount point, nothing can move beside the export.
    fs::remove_dir_all(dir.with_extension("removed")).unwrap();
    fs::rename(dir.join("signature.json"), dir.with_extension("removed")).unwrap();
    world.quorate_ok(&["chat", "delete", &kept, "--yes"]);
    assert_eq!(export(), [false, false, true, false]);
    assert_eq!(fs::read_dir(dir.join("UNSIGNED")).unwrap().count(), 1);
}

/// An imported archive keeps its contacts, and its messages are not written twice.
fn check_export_of_archive(world: &World, name: &str) {
    let [input, dir] = ["import/result.json", "archive"].map(|name| world.scratch().join(name));
    let archive = r#"{"contacts": {"list": [{"first_name": "Dora"}]},
        "chats": {"list": [{"id": 1, "messages": [{"id": 1, "text": "imported"}]}]}}"#;
    fs::create_dir(input.parent().unwrap()).unwrap();
    fs::write(&input, archive).unwrap();
    let summary = act(world, name, &["import", "telegram", text(&input)]);
    let archive = summary["archive"].as_str().unwrap();
    let lists = |args: &[&str]| world.quorate_as(name, args).out.contains(archive);
    assert!(!lists(&["chat", "list"]));
    // The genesis of the imported chat names the archive. Nothing else in the inbox may.
    let inbox = world.quorate_as(name, &["--json", "inbox"]).out;
    let in_genesis = format!(r#"\"archive\":\"{archive}\""#);
    assert_eq!([archive, &in_genesis].map(|text| inbox.matches(text).count()), [1, 1], "{inbox}");
    assert!(lists(&["chat", "list", "--by-id"]));
    act(world, name, &["account", "export", text(&dir)]);
    let chats = fs::read_dir(dir.join("chats")).unwrap().map(|chat| chat.unwrap().path());
    let all: String =
        chats.map(|chat| read_json(&chat.join("telegram/result.json")).to_string()).collect();
    assert_eq!(["Dora", "imported"].map(|word| all.matches(word).count()), [1, 1], "{all}");
}

/// The control is the closing that follows, by the same device with the recovery code.
fn attack_with_stolen_phone(world: &World, victim: &Person) {
    let (layout, account) = (&world.d.layout, victim.account);
    let card = world.wait(LocalAuthorities::of(layout).unwrap().registry.card(account)).unwrap();
    let (key, device) = (victim.keystore.key().unwrap(), victim.keystore.device().unwrap());
    let signed =
        sign_statement((layout.deployment, account), card.tip(), AccountChange::Close, &[&key]);
    let body = PostStatement { statement: (&signed).into() };
    let answer = world.wait(victim.client.call(&SubmitAccountStatement { account, body }));
    assert_eq!(outcome(answer), "statement_unsigned");

    // The thief tells an authority that the request is a renewal.
    let of = (layout.deployment, account);
    let changes = [
        AccountChange::Announce { device, intent: Intent::Close, code: None },
        AccountChange::SetAuthorities { authorities: [].into() },
        AccountChange::Close,
    ];
    let changes = changes.map(|c| (c.name(), sign_statement(of, card.tip(), c, &[&key])));
    let revoke = sign_restriction(of, now_ms(), victim.keystore.revocation(device), &[&key]);
    let (file, device) = (world.scratch().join("renewal.json"), device.to_string());
    let authority = text(&layout.authorities[0].dir);
    let enrol = ["identity", "enrol", text(&file), "--authority", authority, "--device", &device];
    for (name, signed) in [("revoke", revoke)].into_iter().chain(changes) {
        let needed = format!("--confirm {name}");
        let request = SigningRequest::new("anna", layout.deployment, Some(account), &signed);
        small_file::save(&file, &request).unwrap();
        let refused = world.quorate(&enrol);
        assert!(refused.err.contains(&needed), "{refused:?}");
    }
    // An authority that believes the thief is not enough either.
    let believed = world.quorate(&[&enrol[..], &["--confirm", "close", "--json"]].concat());
    assert!(believed.err.contains("statement_unannounced"), "{believed:?}");
    act(world, "anna", &["chat", "list"]);
    act(world, "anna", &["account", "close", "--yes"]);
}

#[test]
#[ignore = "slow"]
fn an_account_is_exported_and_closed_by_its_owner_but_not_by_a_thief() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let [anna, bo, cem] = ["anna", "bo", "cem"].map(|name| Person::log_in(&world, name));
    let [own, with_bo, with_cem, group] =
        [["--kind", "own"], ["--with", "bo"], ["--with", "cem"], ["--kind", "group"]]
            .map(|options| create(&world, "anna", &options));
    for name in ["cem", "bo"] {
        act(&world, "anna", &["chat", "add", &group, name, "--history"]);
    }
    check_export(&mut world, [&own, &with_bo, &with_cem, &group], &own, &bo);
    let world = &world;
    let releases = ListKeyReleases { account: anna.account, query: Default::default() };
    assert_eq!(outcome(world.wait(bo.client.call(&releases))), "device_unknown");
    wait_for_shares(world, &CUSTODIANS, 8);

    attack_with_stolen_phone(world, &anna);
    assert_eq!(outcome(world.wait(anna.client.message(&group, 1))), "device_revoked");
    assert!(world.quorate_as("anna", &["device", "renew"]).err.contains("closed"));
    wait_for_shares(world, &CUSTODIANS, 6);
    let succeeded = eventually(WAIT, || {
        let members = world.wait(bo.client.members(&group, None, 10))?.members;
        let role = |p: &Person| {
            &*members.iter().find(|m| m.account == p.account.to_string()).unwrap().role
        };
        ensure!([&anna, &cem, &bo].map(role) == ["closed", "admin", "member"], "{members:?}");
        Ok(())
    });
    succeeded.unwrap();
    let remove = ["chat", "remove", &group, "anna"];
    assert!(world.quorate_as("bo", &remove).err.contains("only an admin"));
    act(world, "cem", &remove);

    fs::remove_dir_all(&anna.keystore.dir).unwrap();
    let again = Person::log_in(world, "anna");
    for chat in [&with_bo, &group] {
        assert_eq!(outcome(world.wait(again.client.message(chat, 1))), "not_member");
        assert_eq!(world.wait(bo.client.message(chat, 1)).unwrap().content["text"], "hello");
    }

    act(
        world,
        "bo",
        &["message", "delete", &with_bo, "1", "--for-me", "--now", "--wait", "unreadable"],
    );

    // A dialogue goes when its other side closes, or leaves.
    assert_eq!(world.quorate_as("bo", &["account", "close"]).code, Some(2));
    act(world, "bo", &["account", "close", "--yes"]);
    assert_eq!(act(world, "bo", &["account", "close", "--yes"])["repeated"], true);
    wait_for_shares(world, &CUSTODIANS, 4);
    act(world, "cem", &["chat", "leave", &with_cem]);
    wait_for_shares(world, &CUSTODIANS, 2);
    act(world, "cem", &["message", "get", &group, "1"]);
    check_export_of_archive(world, "cem");
    // Imported chats are groups. They go with their last member, like the group of all three.
    act(world, "cem", &["account", "close", "--yes"]);
    wait_for_shares(world, &CUSTODIANS, 0);
    let (key, kept) = (auditor(world), world.scratch().join("kept"));
    let ran =
        world.quorate(&["--json", "audit", "run", "--key", text(&key), "--keep", text(&kept)]);
    assert_eq!(value(ran, 0)["clean"], true);
}

#[test]
#[ignore = "slow"]
fn a_chat_loses_its_keys_when_its_last_member_leaves() {
    let Some(world) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [_anna, _bo] = ["anna", "bo"].map(|name| Person::log_in(world, name));
    let options: [&[&str]; 3] = [&[], &["--public"], &["--with", "bo"]];
    let chats = options.map(|options| create(world, "anna", options));
    wait_for_shares(world, &CUSTODIANS, 6);
    for chat in &chats {
        act(world, "anna", &["chat", "leave", chat]);
    }
    wait_for_shares(world, &CUSTODIANS, 2);
    act(world, "bo", &["message", "get", &chats[2], "1"]);
    let (key, kept) = (auditor(world), world.scratch().join("kept"));
    let ran =
        world.quorate(&["--json", "audit", "run", "--key", text(&key), "--keep", text(&kept)]);
    assert_eq!(value(ran, 0)["clean"], true);
}

#[test]
#[ignore = "slow"]
fn custodians_erase_a_closed_account_without_its_home_and_prove_it() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let [anna, bo] = ["anna", "bo"].map(|name| Person::log_in(&world, name));
    let [own, dialogue] =
        [["--kind", "own"], ["--with", "bo"]].map(|options| create(&world, "anna", &options));
    wait_for_shares(&world, &CUSTODIANS, 4);
    let (account, proof) = (anna.account.to_string(), world.scratch().join("erasure.json"));
    let answers = |world: &World, args: &[&str], code: i32, line: &str| {
        let ran = world.quorate(&[&["account"], args].concat());
        let first = if code == 0 { "Proven erased: yes" } else { "Proven erased: no" };
        let is_expected = ran.out.starts_with(first) && ran.out.contains(line);
        assert!(ran.code == Some(code) && is_expected, "{line}: {ran:?}");
    };
    let ask = ["erasure", &account, "--proof", text(&proof)];
    answers(&world, &ask, 3, "ch: has not attested");

    // The freezes keep the home's own requests from having any effect until it is gone.
    for custodian in CUSTODIANS {
        world.quorate_ok(&["custodian", "freeze", custodian, "--chat", &own, "--reason", "test"]);
    }
    act(&world, "anna", &["account", "close", "--yes"]);
    sleep(Duration::from_secs(30));
    world.d.stop(&node(HOME, 1)).unwrap();
    world.decide("ch", &["thaw", "--chat", &own]);
    skip(Duration::from_millis(DAY_MS));
    wait_for_shares(&world, &CUSTODIANS, 4);
    let pass = |hours: u64| {
        skip(Duration::from_secs(hours * 3_600));
        sleep(Duration::from_secs(30));
    };
    [25, 2].into_iter().for_each(pass);
    wait_for_shares(&world, &["ch"], 2);
    answers(&world, &ask, 3, "sg: has not attested");
    assert!(!proof.exists());
    for custodian in ["is", "sg"] {
        world.decide(custodian, &["thaw", "--chat", &own]);
    }
    [2, 2].into_iter().for_each(pass);
    wait_for_shares(&world, &CUSTODIANS, 2);
    answers(&world, &ask, 0, "sg: destroyed its shares");
    answers(&world, &["erasure", &bo.account.to_string()], 3, "is: has not attested");

    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    act(&world, "bo", &["message", "get", &dialogue, "1"]);
    let (key, kept) = (auditor(&world), world.scratch().join("kept"));
    let ran =
        world.quorate(&["--json", "audit", "run", "--key", text(&key), "--keep", text(&kept)]);
    assert_eq!(value(ran, 0)["clean"], true);
    let log = world.quorate_ok(&[
        "log",
        "show",
        "ch",
        "--key",
        text(&key),
        "--from",
        "0",
        "--count",
        "999",
    ]);
    assert!(log.contains("by its own timer"), "{log}");

    world.d.stop(&node("sg", 1)).unwrap();
    answers(&world, &ask, 0, "sg: did not answer");
    let (verify, genuine) = (["verify-erasure", text(&proof)], read_json(&proof));
    answers(&world, &verify, 0, "is: destroyed its shares");
    let first = &genuine["attestations"][0];
    for (field, forged, line) in [
        ("/account", json!(bo.account), "ch: has not attested"),
        ("/attestations", json!([first, first, first]), "is: has not attested"),
        ("/attestations/0/time_ms", json!(1), "ch: its signature matches no key"),
    ] {
        let mut file = genuine.clone();
        *file.pointer_mut(field).unwrap() = forged;
        fs::write(&proof, file.to_string()).unwrap();
        answers(&world, &verify, 3, line);
    }
}

fn restart_ahead(world: &mut World, cluster: &str, ms: u64) {
    let failpoint = format!("custodian-clock=return({ms})");
    world.d.stop(&node(cluster, 1)).unwrap();
    world.d.start_node_with(&node(cluster, 1), &[("FAILPOINTS", &failpoint)]).unwrap();
}

#[test]
#[ignore = "slow"]
fn an_absent_account_closes_by_the_clocks_of_a_majority() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let [anna, bo, cem] = ["anna", "bo", "cem"].map(|name| Person::log_in(&world, name));
    let [chat, ..] = ["anna", "bo"].map(|name| create(&world, name, &["--kind", "own"]));
    act(&world, "anna", &["account", "inactivity", "6"]);
    act(&world, "bo", &["account", "inactivity", "12"]);
    wait_for_shares(&world, &CUSTODIANS, 4);
    let registry = LocalAuthorities::of(&world.d.layout).unwrap().registry;
    let closed_at = |world: &World, person: &Person| {
        let count = eventually(WAIT, || {
            let views = world.wait(registry.views(&person.account))?;
            ensure!(views.len() == CUSTODIANS.len());
            Ok(views.values().filter(|view| view.closed_ms.is_some()).count())
        });
        count.unwrap()
    };

    // One clock is ten years ahead. Meanwhile, the feeds keep active devices free of lookups.
    restart_ahead(&mut world, "sg", 3_650 * DAY_MS);
    world.wait_ready();
    let mut quiet = (0, Instant::now());
    let unasked = eventually(WAIT, || {
        world.wait(anna.client.message(&chat, 1))?;
        world.wait(cem.client.list_chats(None, 1, false))?;
        let lookups = requests(&world, "lookup");
        if lookups != quiet.0 {
            quiet = (lookups, Instant::now());
        }
        ensure!(lookups > 0 && quiet.1.elapsed() > Duration::from_secs(6), "{lookups} lookups");
        Ok(())
    });
    unasked.unwrap();
    assert_eq!(closed_at(&world, &anna), 0);

    // Only the feeds tell the home of a revocation that bypasses it.
    let keystore = &cem.keystore;
    let revoke = keystore.revocation(keystore.device().unwrap());
    let revoke = sign_restriction(
        (keystore.deployment, cem.account),
        now_ms(),
        revoke,
        &[&keystore.key().unwrap()],
    );
    world.wait(registry.submit_restriction(&cem.account, &revoke, |acks| !acks.acks.is_empty()));
    let refused = eventually(WAIT, || {
        ensure!(outcome(world.wait(cem.client.list_chats(None, 1, false))).starts_with("device_"));
        Ok(())
    });
    refused.unwrap();

    for cluster in ["ch", "is", "sg", HOME] {
        restart_ahead(&mut world, cluster, absence_ms(6) + DAY_MS);
    }
    wait_for_shares(&world, &CUSTODIANS, 2);
    assert_eq!([&anna, &bo, &cem].map(|person| closed_at(&world, person)), [3, 0, 0]);
}
