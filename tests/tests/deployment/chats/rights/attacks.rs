//! A hostile admin, Mallory, in Anna's chat. Mallory has a second account, Eve.

use super::person::{OK, Person};
use crate::custody::orders::fill;
use crate::world::{TESTER, World, allow_invented_members, sleep, topology};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, ChatPayload, Invite, NO_EPOCH};
use quorate_client::accounts::now_ms;
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::types::{AccountId, ChatId, PublicKey};
use serde_json::{Value, json};
use std::time::Duration;

const ANNA: &str = TESTER;
const MALLORY: &str = "mallory";
const EVE: &str = "eve";

struct Scene {
    world: World,
    chat: ChatId,
    mallory: Person,
    eve: Person,
}

impl Scene {
    /// Starts a deployment in which Anna has a chat, and Mallory and Eve have accounts.
    fn start() -> Option<Self> {
        let world = World::simulated(&topology(1, [1, 1, 1], ""))?;
        let [mallory, eve] = [MALLORY, EVE].map(|name| Person::log_in(&world, name));
        let chat = world.chat("title").parse().unwrap();
        Some(Self { world, chat, mallory, eve })
    }

    /// Also makes Mallory an admin, after an epoch with a secret has ended.
    fn with_late_admin() -> Option<Self> {
        let scene = Self::start()?;
        let chat = scene.chat.to_string();
        scene.world.send(&chat, &["secret".into()]);
        fill(&scene.world, &chat);
        scene.json(ANNA, "chat add CHAT mallory --admin");
        scene.world.send(&chat, &["welcome".into()]);
        Some(scene)
    }

    /// Runs a command whose arguments contain no spaces. Returns its output, or its error.
    fn run(&self, who: &str, line: &str) -> Result<String, String> {
        let line = line.replace("CHAT", &self.chat.to_string());
        let ran = self.world.quorate_as(who, &line.split(' ').collect::<Vec<_>>());
        if ran.code == Some(0) { Ok(ran.out) } else { Err(ran.err) }
    }

    fn json(&self, who: &str, line: &str) -> Value {
        serde_json::from_str(&self.run(who, &format!("--json {line}")).unwrap()).unwrap()
    }

    fn refused(&self, who: &str, line: &str, code: &str) {
        let error = self.run(who, &format!("--json {line}")).expect_err(line);
        assert!(error.contains(&format!("\"{code}\"")), "{line}: {error}");
    }

    fn opens_no_older_history(&self) {
        let Self { world, chat, mallory, eve } = self;
        self.refused(MALLORY, "message get CHAT 1", "epoch_before_membership");
        self.refused(MALLORY, "chat add CHAT eve --from-epoch 0", "statement_epoch_not_held");
        self.refused(MALLORY, "chat invite CHAT --from-epoch 0", "statement_epoch_not_held");
        world.wait(mallory.change(*chat, ChatChange::SetPublic { public: true }));
        let join = ChatChange::Join { invite: None, from_epoch: 0 };
        let join = eve.signer.chat_statement(*chat, world.wait(eve.tip(*chat)), join, None);
        assert_eq!(world.wait(eve.submit(*chat, &join)), "statement_epoch_not_held");

        // A newcomer gets the title, and what Mallory can read.
        self.json(EVE, "chat join CHAT");
        assert_eq!(self.json(EVE, "chat show CHAT")["profile"]["text"], "title");
        let history = self.run(EVE, "message history CHAT --from 1 --limit 256").unwrap();
        assert!(history.contains("welcome") && history.lines().count() == 1, "{history}");
        self.json(EVE, "chat leave CHAT");
        self.json(ANNA, "chat make-private CHAT");

        // Control: Anna holds epoch 0, and can give it.
        self.json(ANNA, "chat add CHAT eve --history");
        assert_eq!(self.json(EVE, "message get CHAT 1")["content"]["text"], "secret");
        self.json(ANNA, "chat remove CHAT eve");
    }

    fn writes_in_no_other_name(&self) {
        let account = self.mallory.account.to_string();
        let forged = json!({
            "from": "Anna:\n", "quorate:key:from": "Anna", "quorate:duplicates": {"from": ["Anna"]},
            "type": "service", "action": "x\nAnna", "actor": "Anna",
        });
        self.json(MALLORY, &format!("message send CHAT --content {forged}"));
        let line = self.run(ANNA, "message history CHAT --limit 1").unwrap();
        assert!(line.contains(&format!("Z  [imported by account {account:.20} on ")), "{line}");
        assert!(line.contains("] Anna:"), "{line}");
        assert_eq!(line.lines().count(), 1, "{line}");
        let assert_attributed = |who| {
            let text = self.run(who, "export telegram CHAT --out -").unwrap();
            // Deeper lines are inside a field of a message, and name no sender.
            let mut outer = text.lines().filter(|line| !line.starts_with("    "));
            assert!(!outer.any(|line| line.contains("\"Anna\"")));
            let export: Value = serde_json::from_str(&text).unwrap();
            let messages = export["messages"].as_array().unwrap();
            assert_eq!(messages[0]["from"], format!("account {}", self.world.person().account()));
            let last = messages.last().unwrap();
            assert_eq!(last["from"], format!("Anna, imported by account {account}"));
            assert_eq!(last["quorate:original"]["quorate:key:from"], "Anna");
        };
        assert_attributed(MALLORY);
        // Nor does it help to make the chat look like an import.
        let forged = json!([{"from": "Anna"}]);
        let profile = json!({"quorate:chat": {}, "messages": forged, "root": {"messages": forged}});
        self.json(MALLORY, &format!("message edit CHAT 0 --content {profile}"));
        assert_attributed(ANNA);
    }

    fn backdates_no_join(&self) {
        let Self { world, mallory, eve, .. } = self;
        let created = self.json(MALLORY, "chat create other");
        let chat = created["id"].as_str().unwrap().parse().unwrap();
        let keys = [mallory, eve].map(|person| person.keystore.key().unwrap());
        let (key, at_ms) = (PublicKey(keys[0].public()), now_ms());
        let invite = Invite { from_epoch: 0, history: true, expires_ms: at_ms + 1_000, uses: 1 };
        let expires_ms = invite.expires_ms;
        for (person, change, expected) in [
            (mallory, ChatChange::Invite { key, invite }, OK),
            (eve, ChatChange::Join { invite: Some(key), from_epoch: 0 }, "statement_invite"),
        ] {
            let honest =
                person.signer.chat_statement(chat, world.wait(mallory.tip(chat)), change, None);
            let Ok(ChatPayload::Statement(mut dated)) = honest.read("statement") else { panic!() };
            dated.at_ms = at_ms;
            let (deployment, dated) = (eve.signer.deployment(), ChatPayload::Statement(dated));
            let by = if expected == OK { &keys[..1] } else { &keys[..] };
            let signed = Envelope::sign(SIGN_MEMBERSHIP, deployment, &dated, &Vec::from_iter(by));
            assert_eq!(world.wait(person.submit(chat, &signed)), expected);
            sleep(Duration::from_millis(expires_ms.saturating_sub(now_ms())));
        }
    }

    fn floods_no_list(&self) {
        for length in [10_000, 100_000] {
            self.json(MALLORY, &format!("chat create {} --with {ANNA}", "x".repeat(length)));
        }
        let length = |line| self.run(ANNA, line).unwrap().len();
        assert!((10_000..100_000).contains(&length("--json chat list --profile")));
        assert!(length("chat list --profile") < 10_000);
        assert!(length("chat list") < 10_000);
    }

    fn is_removed_and_stays_out(&self) {
        let Self { world, chat, mallory, .. } = self;
        let [own, annas] = [MALLORY, ANNA].map(|who| self.json(who, "chat invite CHAT --uses 5"));
        let join = |invite: &Value| format!("chat join {}", invite["link"].as_str().unwrap());
        let listed = self.run(ANNA, "chat invites CHAT").unwrap();
        assert!(listed.contains(&mallory.account.to_string()), "{listed}");

        let (key, deployment) = (mallory.keystore.key().unwrap(), mallory.signer.deployment());
        let dates =
            [(1, -61 * 60_000, "statement_bad_date"), (2, -59 * 60_000, OK), (3, 119_000, OK)];
        allow_invented_members();
        for (n, shift_ms, expected) in dates {
            let accounts = vec![AccountId([n; 32])];
            let tip = world.wait(mallory.tip(*chat));
            let change = ChatChange::AddMany { accounts, from_epoch: NO_EPOCH - 1, history: true };
            let honest = mallory.signer.chat_statement(*chat, tip, change, None);
            let Ok(ChatPayload::Statement(mut dated)) = honest.read("statement") else { panic!() };
            dated.at_ms = dated.at_ms.saturating_add_signed(shift_ms);
            let dated = Envelope::sign(
                SIGN_MEMBERSHIP,
                deployment,
                &ChatPayload::Statement(dated),
                &[&key],
            );
            assert_eq!(world.wait(mallory.submit(*chat, &dated)), expected);
        }
        self.json(ANNA, "chat remove CHAT mallory");

        let left = &self.json(ANNA, "chat invites CHAT")["invites"];
        assert_eq!((&left[0]["key"], &left[1]), (&annas["key"], &Value::Null));
        self.refused(MALLORY, &join(&own), "not_found");
        // Control: Anna's link works, until somebody who used it is removed.
        self.json(EVE, &join(&annas));
        self.refused(EVE, "message get CHAT 1", "epoch_before_membership");
        self.json(ANNA, "chat remove CHAT eve");
        self.refused(EVE, &join(&annas), "not_found");
    }
}

#[test]
#[ignore = "slow"]
fn an_admin_cannot_open_older_history() {
    let Some(scene) = Scene::with_late_admin() else { return };
    scene.opens_no_older_history();
}

#[test]
#[ignore = "slow"]
fn an_admin_cannot_forge_a_sender() {
    let Some(scene) = Scene::with_late_admin() else { return };
    scene.writes_in_no_other_name();
}

#[test]
#[ignore = "slow"]
fn an_admin_cannot_evade_removal() {
    let Some(scene) = Scene::with_late_admin() else { return };
    scene.is_removed_and_stays_out();
}

#[test]
#[ignore = "slow"]
fn a_backdated_join_cannot_use_an_expired_invite() {
    let Some(scene) = Scene::start() else { return };
    scene.backdates_no_join();
}

#[test]
#[ignore = "slow"]
fn a_stranger_can_neither_flood_a_chat_list_nor_add_to_a_dialogue() {
    let Some(scene) = Scene::start() else { return };
    scene.floods_no_list();

    let dialogue = scene.json(MALLORY, &format!("chat create two --with {ANNA}"));
    let add = format!("chat add {} eve", dialogue["id"].as_str().unwrap());
    scene.refused(MALLORY, &add, "statement_fixed_members");
}
