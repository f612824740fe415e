//! With default settings, people see only what they were given, and deleted means gone.

use crate::deletion::commands::User;
use crate::simulated::{skip, sleep};
use crate::world::{TESTER, World, topology};
use bytes::Bytes;
use quorate_client::{Deployment, Keystore, idempotency_key};
use quorate_protocol::api::CONTENT_BYTES_MAX;
use quorate_protocol::api::objects::BeginUpload;
use serde_json::{Value, json};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// The tester's new chat, in a deployment in which some other people have logged in.
struct Scene {
    world: World,
    chat: String,
}

impl Scene {
    fn start(others: &[&str], create: &str) -> Option<Self> {
        let world = World::simulated(&topology(1, [1; 3], ""))?;
        world.person();
        for name in others {
            world.wait(world.d.log_in(name)).unwrap();
        }
        let chat = User { world: &world, name: TESTER, chat: "" }.id(create);
        Some(Self { world, chat })
    }

    /// Starts with a group that Bo has accepted.
    fn group() -> Option<Self> {
        let scene = Self::start(&["bo"], "chat create team")?;
        scene.user(TESTER).exits(0, "chat add CHAT bo");
        scene.user("bo").exits(0, "inbox accept CHAT");
        Some(scene)
    }

    fn user<'a>(&'a self, name: &'a str) -> User<'a> {
        User { world: &self.world, name, chat: &self.chat }
    }

    /// Begins the tester's upload of the text "x" for a message, and returns its id.
    fn begin_upload(&self) -> String {
        let request = BeginUpload {
            idempotency_key: idempotency_key(),
            length: 1,
            chunk_bytes: None,
            name: None,
            media_type: None,
            seen_ttl_s: None,
            for_message: true,
        };
        self.world.wait(self.world.client().begin_upload(&self.chat, &request)).unwrap().id
    }

    fn complete_upload(&self, id: &str) {
        let client = self.world.client();
        self.world.wait(client.put_chunk(&self.chat, id, 0, Bytes::from("x"))).unwrap();
        self.world.wait(client.complete_upload(&self.chat, id)).unwrap();
    }

    fn send_upload(&self, id: &str) {
        let content = json!({"quorate:files": {"file": id}});
        self.user(TESTER).exits(0, &format!("message send CHAT --content {content}"));
    }
}

#[track_caller]
fn assert_refused(user: User<'_>, line: &str, code: &str) {
    let ran = user.exits(7, &format!("--json {line}"));
    assert!(ran.err.contains(&format!("\"{code}\"")), "{line}: {ran:?}");
}

/// Returns the inbox's row of the user's only chat, which the user must have accepted.
#[track_caller]
fn inbox_row(user: User<'_>) -> Value {
    user.json("inbox")["chats"][0].take()
}

/// Returns the command that joins with a new invite.
fn invite(admin: User<'_>, options: &str) -> String {
    let made = admin.json(&format!("chat invite CHAT {options}"));
    format!("chat join {}", made["link"].as_str().unwrap())
}

fn download(object: &str) -> String {
    format!("object get CHAT {object} --out -")
}

#[test]
#[ignore = "slow"]
fn a_new_member_gets_nothing_earlier_by_any_route_even_after_an_edit() {
    let Some(s) = Scene::start(&["bo", "cy", "di"], "chat create team") else { return };
    let [anna, added, invited, trusted] = [TESTER, "bo", "cy", "di"].map(|name| s.user(name));
    let attached = anna.send_file("earlier");
    let path = s.world.scratch().join("earlier");
    let loose = anna.id(&format!("object put CHAT {} --quiet", path.display()));
    anna.exits(0, "chat add CHAT bo");
    invited.exits(0, &invite(anna, "--uses 1"));
    anna.exits(0, "chat add CHAT di --history");
    anna.exits(0, "message edit CHAT 1 earlier-edited");
    anna.send("later");

    for (user, has_history) in [(added, false), (invited, false), (trusted, true)] {
        let (history, code, files) = match has_history {
            true => ("earlier-edited later", 0, vec![attached.clone(), loose.clone()]),
            false => ("later", 7, Vec::new()),
        };
        assert_eq!(user.history(9), history);
        for line in ["message get CHAT 1", &download(&attached), &download(&loose)] {
            user.exits(code, line);
        }
        user.assert_files(&files);
        for line in ["message history CHAT --from 1", "export telegram CHAT --out -"] {
            let out = user.exits(0, line).out;
            assert!(out.contains("later") && out.contains("earlier") == has_history, "{out}");
        }
        let found = user.exits(0, "search earlier --chat CHAT").out;
        assert_eq!(found.contains("«earlier»"), has_history, "{found}");
        user.exits(0, "inbox accept CHAT");
        assert_eq!(inbox_row(user)["first"], if has_history { 1 } else { 2 });
    }
}

#[test]
#[ignore = "slow"]
fn a_removed_member_returns_only_by_a_link_from_after_the_removal() {
    let Some(s) = Scene::start(&["bo", "cy"], "chat create team") else { return };
    let [anna, bo, cy] = [TESTER, "bo", "cy"].map(|name| s.user(name));
    anna.exits(0, "chat add CHAT bo");
    let older = invite(anna, "--uses 5");
    anna.exits(0, "chat remove CHAT bo");
    anna.send("meanwhile");
    assert_refused(bo, &older, "statement_invite");
    cy.exits(0, &older);

    bo.exits(0, &invite(anna, "--uses 1"));
    anna.send("welcome");
    assert_eq!(bo.history(9), "welcome");
}

#[test]
#[ignore = "slow"]
fn a_blocked_person_cannot_clear_and_a_pending_clear_is_unread_for_the_other() {
    let Some(s) = Scene::start(&["bo"], "chat create us --with bo") else { return };
    let [anna, bo] = [TESTER, "bo"].map(|name| s.user(name));
    bo.send("insult threat");
    anna.send("stop");
    anna.exits(0, "account block bo");
    for line in ["chat clear CHAT --yes", "chat delete CHAT --yes", "message delete CHAT 3"] {
        assert_refused(bo, line, "blocked");
    }
    bo.exits(0, "message delete CHAT 1");
    assert_eq!(anna.history(9), "threat stop");
    assert_eq!(inbox_row(anna)["unread"], 0);

    anna.exits(0, "account unblock bo");
    assert_eq!(bo.json("chat clear CHAT --yes")["level"], "pending");
    for (user, is_own, unread) in [(anna, false, 1), (bo, true, 0)] {
        let row = inbox_row(user);
        assert!(row["pending_deletion"]["own"] == is_own && row["unread"] == unread, "{row}");
    }
    anna.exits(0, "deletion cancel CHAT");
    assert_eq!(inbox_row(anna)["unread"], 0);
}

#[test]
#[ignore = "slow"]
fn a_file_is_private_until_its_message_is_stored_and_goes_with_it() {
    let Some(s) = Scene::group() else { return };
    let [anna, bo] = [TESTER, "bo"].map(|name| s.user(name));
    let [deleted, hidden, kept] = ["a", "b", "c"].map(|name| anna.send_file(name));
    bo.assert_files(&[deleted.clone(), hidden.clone(), kept.clone()]);
    anna.exits(0, "message delete CHAT 1");
    anna.exits(0, "message delete CHAT 2 --hide-only");
    anna.exits(0, "message delete CHAT 3 --keep-files");
    for gone in [deleted, hidden] {
        bo.exits(5, &download(&gone));
    }
    assert_eq!(bo.exits(0, &download(&kept)).out, "c");

    // Only the fields that describe the file make this message too large.
    let [long, file] = ["long.json", "a"].map(|name| s.world.scratch().join(name));
    std::fs::write(&long, json!({"text": "x".repeat(CONTENT_BYTES_MAX - 40)}).to_string()).unwrap();
    let send = ["message", "send", &s.chat, "--content", &format!("@{}", long.display())];
    let refused = s.world.quorate(&[&send[..], &["--file", file.to_str().unwrap()]].concat());
    assert_ne!(refused.code, Some(0), "{refused:?}");
    s.world.quorate_ok(&send);
    bo.assert_files(&[kept]);

    let unsent = s.begin_upload();
    s.complete_upload(&unsent);
    bo.exits(5, &download(&unsent));
    s.send_upload(&unsent);
    assert_eq!(bo.exits(0, &download(&unsent)).out, "x");
}

#[test]
#[ignore = "slow"]
fn a_file_has_the_timer_of_its_message_whenever_its_upload_began() {
    let Some(s) = Scene::group() else { return };
    let [anna, bo] = [TESTER, "bo"].map(|name| s.user(name));
    let lasting = anna.send_file("lasting");
    let early = s.begin_upload();
    anna.exits(0, "chat ttl CHAT 5m");
    let slow = s.begin_upload();
    // After this time, the key of the slow upload needs a successor.
    skip(40 * MINUTE);
    for upload in [&early, &slow] {
        s.complete_upload(upload);
        s.send_upload(upload);
    }

    skip(2 * MINUTE);
    for file in [&early, &slow] {
        assert_eq!(bo.exits(0, &download(file)).out, "x");
    }
    skip(4 * MINUTE);
    anna.assert_files(&[lasting]);
    assert_eq!(bo.history(9), "lasting");
}

#[test]
#[ignore = "slow"]
fn admins_read_removed_texts_only_after_they_have_turned_that_on() {
    let Some(s) = Scene::group() else { return };
    let [anna, bo] = [TESTER, "bo"].map(|name| s.user(name));
    bo.send("regret tpyo listed");
    bo.destroy("message delete CHAT 1");
    bo.destroy("message edit CHAT 2 typo");
    assert_eq!(anna.json("chat removed CHAT")["texts"], json!([]));
    assert_eq!(bo.json("chat show CHAT")["keeps_removed"], false);

    assert_refused(bo, "chat keep-removed CHAT on", "not_admin");
    anna.exits(0, "chat keep-removed CHAT on");
    assert_eq!(bo.json("chat show CHAT")["keeps_removed"], true);
    bo.exits(0, "message delete CHAT 3");
    let texts = anna.json("chat removed CHAT")["texts"].take();
    assert!(texts[0]["message"]["content"]["text"] == "listed" && texts[1].is_null(), "{texts}");
}

#[test]
#[ignore = "slow"]
fn deleted_messages_are_not_unread_and_the_inbox_finishes_a_hiding() {
    let Some(s) = Scene::group() else { return };
    let [anna, bo] = [TESTER, "bo"].map(|name| s.user(name));
    anna.send("a b c d e");
    assert_eq!(inbox_row(bo)["unread"], 5);
    anna.destroy("message delete CHAT 2 3");
    assert_eq!(inbox_row(bo)["unread"], 3);

    let show = format!("deletion show CHAT {}", anna.id("message delete CHAT 4 --hide-only"));
    sleep(2 * MINUTE);
    assert_eq!(anna.json(&show)["keys"][0]["stage"], "awaiting_statement");
    assert_eq!(inbox_row(bo)["unread"], 2);
    sleep(MINUTE);
    assert_eq!(anna.json(&show)["keys"][0]["shares"]["ch"]["state"], "destroyed");
    assert_eq!(bo.history(9), "a e");
}

#[test]
#[ignore = "slow"]
fn a_draft_that_two_devices_send_is_one_message() {
    let Some(s) = Scene::start(&[], "chat create team") else { return };
    let (laptop, dir) = (s.user(TESTER), s.world.scratch().join("phone"));
    laptop.exits(0, &format!("device add --to {}", dir.display()));
    let deployment = Deployment::find(Some(s.world.dir())).unwrap();
    let signer = deployment.signer(&Keystore::load(&dir).unwrap()).unwrap();
    let phone = s.world.client().with_signer(signer);

    // The second round is the control: another draft with the same text is another message.
    for history in ["hello", "hello hello"] {
        laptop.exits(0, "draft save CHAT hello");
        let inbox = s.world.wait(phone.inbox()).unwrap();
        let mut settings = s.world.wait(phone.settings(&inbox)).unwrap();
        let draft = settings.drafts()[0].clone();
        laptop.exits(0, "draft send CHAT");
        assert!(s.world.wait(settings.send_draft(&draft, &phone)).unwrap().repeated);
        assert_eq!(laptop.history(9), history);
    }
}

#[test]
#[ignore = "slow"]
fn a_search_finds_the_last_word_of_a_long_text() {
    let Some(s) = Scene::start(&[], "chat create team") else { return };
    s.world.send(&s.chat, &["hay ".repeat(4_400) + "needle"]);
    for (word, found) in [("needle", "Found 1 message."), ("thread", "Found 0 messages.")] {
        let out = s.world.quorate_ok(&["search", word]);
        assert!(out.contains(found), "{out}");
    }
}
