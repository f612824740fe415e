//! The commands that delete: their effect, their output and their exit codes.

use crate::world::{HOME, Ran, World, eventually, message, node, run, topology};
use quorate_authz::deletion::Deletion;
use quorate_authz::identity::device_id;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::PublicKey;
use quorate_protocol::api::events::Event;
use quorate_protocol::api::registry::Statement;
use serde_json::{Value, json};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
const UNREADABLE: &str = "--now --wait unreadable";

/// One person's view of a chat.
#[derive(Clone, Copy)]
pub(crate) struct User<'a> {
    pub(crate) world: &'a World,
    pub(crate) name: &'a str,
    pub(crate) chat: &'a str,
}

impl User<'_> {
    /// Runs a command line in which `CHAT` stands for the chat, and checks its exit code.
    #[track_caller]
    pub(crate) fn exits(&self, code: i32, line: &str) -> Ran {
        let line = line.replace("CHAT", self.chat);
        let ran = self.world.quorate_as(self.name, &Vec::from_iter(line.split(' ')));
        assert_eq!(ran.code, Some(code), "{line}: {ran:?}");
        ran
    }

    /// Returns the last JSON value that the command prints.
    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        let out = self.exits(0, &format!("--json {line}")).out;
        serde_json::from_str(out.lines().last().unwrap()).unwrap()
    }

    #[track_caller]
    pub(crate) fn id(&self, line: &str) -> String {
        self.json(line)["id"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    pub(crate) fn destroy(&self, line: &str) {
        assert_eq!(self.json(&format!("{line} {UNREADABLE}"))["level"], "unreadable", "{line}");
    }

    pub(crate) fn send(&self, texts: &str) {
        for text in texts.split(' ') {
            self.exits(0, &format!("message send CHAT {text} --key {text}"));
        }
    }

    /// Sends a file that holds its own name. Returns the id of its object.
    pub(crate) fn send_file(&self, name: &str) -> String {
        let file = self.world.scratch().join(name);
        if !file.exists() {
            std::fs::write(&file, name).unwrap();
        }
        let sent = self.json(&format!("message send CHAT {name} --file {}", file.display()));
        self.file_of(&sent["id"])
    }

    fn file_of(&self, message: impl std::fmt::Display) -> String {
        let message = self.json(&format!("message get CHAT {message}"));
        message["content"]["quorate:files"]["file"].as_str().unwrap().to_owned()
    }

    #[track_caller]
    pub(crate) fn assert_files(&self, expected: &[String]) {
        let list = self.json("object list CHAT");
        let ids = list["objects"].as_array().unwrap().iter().map(|o| o["id"].as_str().unwrap());
        let mut expected = expected.to_vec();
        expected.sort();
        assert_eq!(Vec::from_iter(ids), expected);
    }

    /// Returns the texts of the newest messages.
    pub(crate) fn history(&self, limit: usize) -> String {
        let out = self.exits(0, &format!("--json message history CHAT --limit {limit}")).out;
        let messages = out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        Vec::from_iter(messages.map(|m| m["content"]["text"].as_str().unwrap().to_owned()))
            .join(" ")
    }
}

fn with_bad_input(anna: User<'_>, _: User<'_>) {
    anna.send("a b c d e f");
    let unknown = "0".repeat(64);
    for (code, line, reason) in [
        (2, "message delete CHAT 0", "profile"),
        (2, "message delete CHAT 1 3-2", "backwards"),
        (2, "message delete CHAT 3-2 --for-me", "backwards"),
        (2, "message delete CHAT one", "such as 7"),
        (2, "chat clear CHAT", "--yes"),
        (2, "deletion verify /dev/null", "not the proof"),
        (2, "deletion verify /no/such/proof", "cannot read"),
        (5, "message delete CHAT 1 99", "not found"),
        (5, "message delete CHAT 90-18446744073709551615", "no messages"),
        (5, &format!("object delete CHAT {unknown:.32}"), "not found"),
        (5, &format!("deletion show CHAT {unknown}"), "not found"),
    ] {
        let ran = anna.exits(code, line);
        assert!(ran.err.contains(reason), "{line}: {ran:?}");
    }
    assert_eq!(anna.json("deletion list CHAT")["deletions"], json!([]));
}

fn in_a_dialogue(anna: User<'_>, boris: User<'_>) {
    anna.send("a b c d e f");
    boris.destroy("message delete CHAT 5");
    anna.exits(5, "message get CHAT 5");
    let again = anna.json("message send CHAT e --key e");
    assert_eq!((&again["id"], &again["deleted"]), (&json!(5), &json!(true)));
    anna.destroy("message delete CHAT 4-9");
    assert_eq!(boris.history(2), "b c");
    assert!(boris.exits(0, "chat show CHAT").out.contains("messages: 3\n"));

    let kept = anna.exits(3, &format!("message delete CHAT 1-2 --for-me {UNREADABLE}"));
    assert!(kept.err.contains("their copy") && kept.err.contains("without --for-me"), "{kept:?}");
    assert_eq!([anna.history(9), boris.history(9)], ["c", "a b c"]);
    // The status does not tell Boris that Anna has hidden it, too, but the message is gone.
    assert_eq!(boris.json("message delete CHAT 1 --for-me")["kept_by_others"], true);
    anna.exits(5, "message delete CHAT 1 --keep-files");
    anna.destroy("message edit CHAT 3 new --key edit --revision 0");
    anna.destroy("message edit CHAT 3 new --key edit --revision 0");
    assert_eq!([anna.history(9), boris.history(9)], ["new", "b new"]);
    let listed = boris.json("deletion list CHAT");
    let kinds = listed["deletions"].as_array().unwrap().iter().map(|d| &d["target"]["what"]);
    assert!(kinds.eq(["anyone", "me", "rekey"]), "{listed}");

    let [first, second, third] = ["x", "y", "z"].map(|name| anna.send_file(name));
    anna.exits(0, "message delete CHAT 2");
    boris.exits(5, "message get CHAT 2");
    boris.destroy(&format!("object delete CHAT {first}"));
    anna.destroy("message delete CHAT 7 8");
    anna.exits(0, "message delete CHAT 9-10 --keep-files");
    for gone in [first, second] {
        anna.exits(5, &format!("object get CHAT {gone} --out -"));
    }
    assert_eq!(boris.exits(0, &format!("object get CHAT {third} --out -")).out, "z");

    assert_eq!(boris.json("chat clear CHAT --yes")["level"], "pending");
    anna.send("later");
    assert_eq!(boris.history(9), "later");
    assert_eq!(anna.json("object list CHAT")["objects"], json!([]));
    assert_eq!(anna.json("chat show CHAT")["profile"]["name"], "two");
    let ending = boris.id("chat delete CHAT --yes");
    assert_eq!(anna.history(9), "");
    anna.exits(0, &format!("deletion cancel CHAT {ending}"));
    assert_eq!(boris.history(9), "later");
}

fn in_a_group(admin: User<'_>, member: User<'_>) {
    admin.exits(0, "chat add CHAT boris");
    admin.exits(0, "chat keep-removed CHAT on");
    admin.send("a");
    member.send("b c");
    member.exits(7, "message delete CHAT 1");
    let own = member.exits(3, &format!("message delete CHAT 2 {UNREADABLE}"));
    assert!(own.err.contains("48 hours") && own.out.contains("admins:"), "{own:?}");
    admin.destroy("message delete CHAT 3");
    assert_eq!([admin.history(9), member.history(9)], ["a", "a"]);

    // A spammer names the admin's file, to have it deleted with the message.
    let path = admin.world.scratch().join("x");
    std::fs::write(&path, "x").unwrap();
    let put = format!("object put CHAT {} --quiet", path.display());
    let file = admin.id(&put);
    member.exits(
        0,
        &format!("message send CHAT --content {}", json!({"quorate:files": {"file": file}})),
    );
    assert!(admin.exits(0, "message delete CHAT 4").err.contains(&file));
    assert_eq!(admin.exits(0, &format!("object get CHAT {file} --out -")).out, "x");

    // A repeated upload brings nothing back, but the same file can be sent again.
    let keyed = admin.id(&format!("{put} --key once"));
    admin.exits(0, &format!("object delete CHAT {file} {keyed}"));
    assert!(admin.exits(5, &format!("{put} --key once")).err.contains("then deleted"));
    assert_ne!(admin.id(&put), file);
}

fn with_one_file_in_many_messages(anna: User<'_>, boris: User<'_>) {
    let files = [(); 7].map(|()| anna.send_file("x"));
    anna.assert_files(&files);
    let deleted = anna.json(&format!("message delete CHAT 1 {UNREADABLE}"));
    assert_eq!(deleted["target"]["objects"], json!([files[0]]), "one proof covers both");
    boris.exits(0, "message delete CHAT 1-2");
    anna.assert_files(&files[2..]);

    anna.exits(0, "message edit CHAT 3 caption");
    anna.assert_files(&files[2..]);
    anna.exits(0, r#"message edit CHAT 3 --content {"text":"none"}"#);
    anna.assert_files(&files[3..]);

    anna.exits(0, "message delete CHAT 4 --for-me");
    anna.assert_files(&files[4..]);
    boris.assert_files(&files[3..]);
    boris.exits(0, "message delete CHAT 4-5 --for-me");
    anna.assert_files(&files[4..]);
    // Boris cannot read the message any more, so he cannot know whether it names this object.
    let path = anna.world.scratch().join("x");
    let loose = anna.id(&format!("object put CHAT {} --quiet", path.display()));
    assert!(boris.exits(5, "message delete CHAT 5").err.contains("--keep-files"));
    anna.exits(0, &format!("object delete CHAT {loose}"));
    boris.exits(0, "message delete CHAT 5");
    anna.assert_files(&files[5..]);

    anna.exits(0, "message delete CHAT 6 --keep-files");
    anna.assert_files(&files[5..]);

    anna.exits(0, "chat ttl CHAT 1m");
    anna.send_file("x");
    // The count leaves out message 4, because it would tell that both have hidden it.
    let is_gone = || anna.json("chat show CHAT")["deleted"] == 5;
    eventually(WAIT, || is_gone().then_some(()).ok_or(anyhow::anyhow!("it has not expired")))
        .unwrap();
    anna.assert_files(&files[5..]);
}

#[test]
#[ignore = "slow"]
fn a_file_belongs_to_one_message_and_is_deleted_with_it() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    in_new_chat(world, "chat create two --with boris", with_one_file_in_many_messages);
}

#[test]
#[ignore = "slow"]
fn each_imported_message_has_files_of_its_own() {
    let world = World::start(&topology(1, [1; 3], ""));
    let (dir, client) = (world.scratch().join("import"), world.client());
    std::fs::create_dir(&dir).unwrap();
    let messages = Vec::from_iter((1..=3).map(|id| json!({"id": id, "file": "sticker"})));
    let export = json!({"name": "old", "messages": messages});
    std::fs::write(dir.join("result.json"), export.to_string()).unwrap();
    let mut user = User { world: &world, name: "tester", chat: "" };
    // The second import repairs the file.
    for content in ["damaged", "whole"] {
        std::fs::write(dir.join("sticker"), content).unwrap();
        user.exits(0, &format!("import telegram {}/result.json --quiet", dir.display()));
    }
    let inbox = world.wait(client.inbox()).unwrap();
    let id = inbox.rows().find(|row| row.kind == "group".into()).unwrap().chat;
    let chat = id.to_string();
    user.chat = &chat;
    let files = [1, 2, 3].map(|message| user.file_of(message));
    user.assert_files(&files);
    let first = world.wait(client.message(&chat, 1)).unwrap();
    world.wait(client.delete_messages(id, &[first], false)).unwrap();
    user.assert_files(&files[1..]);
}

#[test]
#[ignore = "slow"]
fn the_parts_that_a_member_sends_leave_an_export_complete() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    in_new_chat(world, "chat create two --with boris", |anna, boris| {
        for part in [json!(1), json!({"part": 0, "parts": 2, "json": "half"})] {
            boris.exits(
                0,
                &format!("message send CHAT --content {}", json!({"quorate:part": part})),
            );
        }
        let export = "export telegram CHAT --out -";
        assert!(anna.exits(0, export).out.contains("half"));
        boris.exits(6, export);
    });
}

#[test]
#[ignore = "slow"]
fn a_wrong_veto_and_a_last_admins_departure_get_advice_that_helps() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    in_new_chat(world, "chat create many", |anna, _| {
        let vetoed = anna.exits(5, &format!("recover veto {}", "1".repeat(64)));
        assert!(vetoed.err.contains("compare the hash"), "{vetoed:?}");
        anna.exits(0, "chat add CHAT boris");
        assert!(anna.exits(2, "chat leave CHAT").err.contains("quorate chat role"));
    });
}

/// Runs `scenario` for Anna and Boris, in a chat that Anna makes with the command `create`.
fn in_new_chat(world: World, create: &str, scenario: fn(User<'_>, User<'_>)) {
    let [anna, boris] = ["anna", "boris"].map(|name| {
        world.quorate_ok(&["login", "--name", name]);
        User { world: &world, name, chat: "" }
    });
    let chat = &anna.id(create);
    scenario(User { chat, ..anna }, User { chat, ..boris });
}

#[test]
fn bad_input_deletes_nothing() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    in_new_chat(world, "chat create two --with boris", with_bad_input);
}

#[test]
#[ignore = "slow"]
fn in_a_dialogue_either_person_deletes_messages_objects_and_the_chat() {
    let world = World::start(&topology(3, [1; 3], ""));
    in_new_chat(world, "chat create two --with boris", in_a_dialogue);
}

#[test]
#[ignore = "slow"]
fn a_range_is_deleted_for_oneself_however_much_the_other_person_has_hidden() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let client = world.client();
    world.quorate_ok(&["login", "--name", "boris"]);
    let tester = User { world: &world, name: "tester", chat: "" };
    let chat = &tester.id("chat create two --with boris");
    // One more than a statement can destroy.
    let ids = Vec::from_iter(1..=4_097);
    for batch in ids.chunks(256) {
        let messages = batch.iter().map(|n| message(&n.to_string())).collect();
        world.wait(client.append(chat, messages)).unwrap();
    }
    for (name, deletions) in [("boris", 1), ("tester", 2)] {
        let user = User { world: &world, name, chat };
        let out = user.exits(0, "--json message delete CHAT 1-20000 --for-me").out;
        assert_eq!((out.lines().count(), user.history(1)), (deletions, String::new()));
    }
}

#[test]
fn in_a_group_only_an_admin_deletes_what_others_sent() {
    let Some(world) = World::simulated(&topology(3, [1; 3], "")) else { return };
    in_new_chat(world, "chat create many", in_a_group);
}

#[test]
#[ignore = "slow"]
fn a_deletion_says_what_it_waits_for_and_its_proof_is_verified_offline() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = &world.chat("tea");
    world.send(chat, &["deleted".into(), "kept".into()]);
    let [early, proof] = ["early", "proof"].map(|n| world.scratch().join(n).display().to_string());

    let mut events = world.client().watch(vec![chat.parse().unwrap()]);
    assert!(matches!(world.wait(events.next()), Ok(Event::Opened { .. })));

    // Without sg, a new key would have less fault tolerance than the policy asks for.
    world.d.stop(&node("sg", 1)).unwrap();
    let user = User { world: &world, name: "tester", chat };
    let late = user.exits(3, &format!("--json message delete CHAT 1 {UNREADABLE} --timeout 1"));
    let status: Value = serde_json::from_str(&late.out).unwrap();
    assert!(status["level"] == "hidden" && late.err.contains("level_not_reached"), "{late:?}");
    let announced = async {
        while !matches!(events.next().await.unwrap(), Event::Deleted { messages, .. } if messages == [(1, 1)])
        {
        }
    };
    world.wait(async { tokio::time::timeout(WAIT, announced).await }).expect("an event");
    let show = format!("deletion show CHAT {}", status["id"].as_str().unwrap());
    let shows = |user: User<'_>, file: &str, text: &str| {
        let look = || {
            let out = user.exits(0, &format!("{show} --proof {file}")).out;
            anyhow::ensure!(out.contains(text), "{out}");
            Ok(())
        };
        eventually(WAIT, look).unwrap();
    };
    shows(user, &early, "Proven unreadable: no; waits for enough custodians");
    assert_eq!(user.history(9), "kept");

    world.d.start_node(&node("sg", 1)).unwrap();
    let user = User { world: &world, name: "tester", chat };
    shows(user, &proof, "ch, is, sg destroyed their share, 0 of the 2 needed are left");
    for (returned, opens) in [("ch", false), ("ch,is", true)] {
        assert_eq!(user.json(&format!("{show} --returned {returned}"))["returned"]["opens"], opens);
    }
    user.exits(2, &format!("{show} --returned xx"));

    for name in world.d.names() {
        world.d.kill(&name);
    }
    let verify = |file: &str, level| {
        let dir = world.dir().to_str().unwrap();
        run("quorate", &["--deployment", dir, "deletion", "verify", file, "--level", level]).code
    };
    assert_eq!(verify(&proof, "unreadable"), Some(0));
    assert_eq!([verify(&early, "unreadable"), verify(&proof, "purged")], [Some(3); 2]);
    let genuine: Value = serde_json::from_slice(&std::fs::read(&proof).unwrap()).unwrap();
    let signed: Value =
        serde_json::from_str(genuine["statement"]["payload"].as_str().unwrap()).unwrap();
    let dir = world.dir().to_str().unwrap();
    let shown = run("quorate", &["--deployment", dir, "deletion", "verify", proof.as_str()]);
    assert!(shown.out.contains(signed["device"].as_str().unwrap()), "{shown:?}");
    assert!(shown.out.starts_with("Proven unreadable: yes\n"), "{shown:?}");
    // A stranger signs that the other message was deleted, and attaches the real attestations.
    let stranger = SigningKey::generate(&mut rand::rng());
    let device = device_id(&PublicKey(stranger.public()));
    let foreign = Deletion { device, messages: vec![2], ..serde_json::from_value(signed).unwrap() };
    let foreign = Statement::from(&foreign.sign(&stranger).unwrap());
    for (field, value, code) in [
        ("/statement", json!(foreign), 1),
        ("/deletion/recorded_ms", json!(1), 1),
        ("/attestations/0/purged", json!(true), 0),
        ("/attestations", json!([]), 3),
    ] {
        let mut forged = genuine.clone();
        *forged.pointer_mut(field).unwrap() = value;
        std::fs::write(&proof, forged.to_string()).unwrap();
        assert_eq!(verify(&proof, "unreadable"), Some(code), "{field}");
        let shown = run("quorate", &["--deployment", dir, "deletion", "verify", proof.as_str()]);
        assert_eq!(shown.out.contains("left out an attestation of ch"), code == 0, "{shown:?}");
        assert_eq!(shown.out.starts_with("Proven unreadable: yes"), code == 0, "{shown:?}");
    }
}

/// With `QUORATE_WRITE_TABLE`, this writes the public vector. Simulated nodes have no P-256 keys.
#[test]
fn the_proof_of_a_real_deployment_verifies() {
    let world = &World::start(&topology(1, [1; 3], ""));
    let (chat, file) = (world.chat("notes"), world.scratch().join("proof.json"));
    world.send(&chat, &["deleted".into(), "kept".into()]);
    let delete = ["--json", "message", "delete", &chat, "1", "--now", "--wait=unreadable"];
    let deletion: Value =
        serde_json::from_str(world.quorate_ok(&delete).lines().last().unwrap()).unwrap();
    let (id, file) = (deletion["id"].as_str().unwrap(), file.to_str().unwrap());
    world.quorate_ok(&["deletion", "show", &chat, id, "--proof", file]);
    world.quorate_ok(&["deletion", "verify", file]);
    if std::env::var_os("QUORATE_WRITE_TABLE").is_some() {
        let dir = world.dir().join(HOME).join("trust");
        let proof: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let vector = json!({
            "level": proof["deletion"]["level"],
            "proof": proof,
            "trust": quorate_client::accounts::trust::trust_file_of_dir(&dir).unwrap(),
            "charter": quorate_deployment::pki::charter::Charter::in_dir(&dir).unwrap(),
        });
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/api/vectors/proof.json");
        std::fs::write(path, format!("{vector:#}\n")).unwrap();
    }
}
