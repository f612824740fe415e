//! A thief has a phone with its owner's login, but not the recovery code.
//!
//! The local authorities sign whatever the phone asks for, as a stolen login would make them do.

use crate::simulated;
use crate::world::{World, node, topology};
use quorate_client::Keystore;
use serde_json::{Value, json};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
const CLOSE: &str = "account close --yes --without-code";

/// Anna has the devices `anna` and `phone`, and is the only admin of a group that is two days old.
struct Scene {
    world: World,
    chat: String,
}

impl Scene {
    fn start() -> Option<Self> {
        let world = World::simulated(&topology(1, [1; 3], ""))?;
        let mut scene = Self { world, chat: String::new() };
        for name in ["anna", "eve"] {
            scene.world.wait(scene.world.d.log_in(name)).unwrap();
        }
        scene.chat = scene.ok("anna", "chat create diary")["id"].as_str().unwrap().to_owned();
        scene.ok("anna", "message send CHAT kept");
        scene.ok("anna", "device add --to DIR/keystores/phone");
        simulated::skip(2 * DAY);
        Some(scene)
    }

    fn keystore(&self, name: &str) -> Keystore {
        Keystore::load(&self.world.dir().join("keystores").join(name)).unwrap()
    }

    /// Returns the last line of a command's output, or of its errors if it fails.
    fn run(&self, who: &str, line: &str) -> Result<Value, Value> {
        let mut line = format!("--json {line}").replace("CHAT", &self.chat);
        line = line.replace("ACCOUNT", &self.keystore("anna").account.to_string());
        if line.contains("PHONE") {
            line = line.replace("PHONE", &self.keystore("phone").device().unwrap().to_string());
        }
        line = line.replace("DIR", self.world.dir().to_str().unwrap());
        let ran = self.world.quorate_as(who, &Vec::from_iter(line.split(' ')));
        let last = |text: &str| -> Value {
            let parsed = serde_json::from_str(text.lines().last().unwrap_or_default());
            parsed.unwrap_or_else(|e| panic!("{line}: {e}: {ran:?}"))
        };
        if ran.code == Some(0) { Ok(last(&ran.out)) } else { Err(last(&ran.err)) }
    }

    #[track_caller]
    fn ok(&self, who: &str, line: &str) -> Value {
        self.run(who, line).expect(line)
    }

    #[track_caller]
    fn refused(&self, who: &str, line: &str, code: &str) {
        let error = self.run(who, line).expect_err(line);
        assert_eq!(error["error"]["code"], code, "{line}: {error}");
    }

    fn waiting(&self, who: &str) -> Vec<Value> {
        self.ok(who, "account waiting")["waiting"].as_array().unwrap().clone()
    }
}

#[test]
#[ignore = "slow"]
fn a_thief_destroys_nothing_and_the_owner_sees_what_it_changed() {
    let Some(s) = Scene::start() else { return };
    s.ok("phone", "chat add CHAT eve --admin");
    s.ok("eve", "inbox accept CHAT");
    s.ok("phone", "account inactivity 6");
    s.ok("phone", "account restrict");
    assert_eq!(s.ok("phone", CLOSE)["done"], false);
    s.ok("phone", "chat announce CHAT --without-code");
    simulated::skip(13 * DAY);
    s.refused("phone", CLOSE, "statement_too_early");
    for line in ["chat clear CHAT --yes", "chat delete CHAT --yes", "chat leave CHAT"] {
        s.refused("phone", line, "statement_unannounced");
    }
    s.refused("eve", "chat remove CHAT anna", "statement_role");
    assert_eq!(s.waiting("anna").len(), 2);

    let revoked = s.ok("anna", "device revoke PHONE --confirmed");
    assert_eq!(revoked["assurance"], "confirmed");
    assert!(revoked["inactivity_months"] == 6 && revoked["restricted"] == true, "{revoked}");
    assert_eq!(s.waiting("anna").len(), 0);
    assert_eq!(revoked["changes"], s.ok("anna", "device changes PHONE")["changes"]);
    let undo = revoked["changes"][0]["undo"].as_str().unwrap();
    s.ok("anna", undo.strip_prefix("quorate ").unwrap());
    s.refused("eve", "message get CHAT 0", "not_member");
    assert_eq!(s.ok("anna", "message get CHAT 1")["content"]["text"], "kept");
}

#[test]
#[ignore = "slow"]
fn a_thief_neither_hides_nor_leaves_a_long_dialogue() {
    let Some(mut s) = Scene::start() else { return };
    let create = format!("chat create us --with {}", s.keystore("eve").account);
    s.chat = s.ok("anna", &create)["id"].as_str().unwrap().to_owned();
    (0..101).for_each(|n| _ = s.ok("anna", &format!("message send CHAT {n}")));
    simulated::skip(2 * DAY);
    s.ok("anna", "chat announce CHAT");
    for line in ["message delete CHAT 1-101 --for-me", "chat leave CHAT"] {
        s.refused("phone", line, "statement_unannounced");
        s.ok("anna", line);
    }
}

#[test]
#[ignore = "slow"]
fn the_last_open_admin_resigns_only_with_an_announcement() {
    let Some(s) = Scene::start() else { return };
    s.ok("anna", "chat add CHAT eve --admin");
    s.ok("eve", "inbox accept CHAT");
    s.ok("anna", "account close --yes");
    // Custodians agree on a closing before they apply it to the chats.
    simulated::skip(DAY);
    s.refused("eve", "chat role CHAT eve member", "statement_unannounced");
}

#[test]
#[ignore = "slow"]
fn a_closing_without_the_code_needs_two_weeks_without_a_veto() {
    let Some(s) = Scene::start() else { return };
    let [of_thief, of_owner] = ["phone", "anna"].map(|who| s.ok(who, CLOSE)["announced"].take());
    s.ok("anna", &format!("recover veto {}", of_thief.as_str().unwrap()));
    assert_eq!(Vec::from_iter(s.waiting("anna").iter().map(|w| &w["statement"])), [&of_owner]);
    simulated::skip(15 * DAY);
    assert_eq!(s.ok("phone", CLOSE)["done"], false, "its wait begins again");
    s.ok("anna", "message get CHAT 1");
    assert_eq!(s.ok("anna", CLOSE)["done"], true);
    s.refused("phone", "message get CHAT 1", "device_revoked");
}

#[test]
#[ignore = "slow"]
fn only_two_authorities_end_a_veto_and_a_recovery_cancels_what_waits() {
    let Some(s) = Scene::start() else { return };
    s.ok("anna", CLOSE);
    let revoke = "identity revoke --authority DIR/id-ee --account ACCOUNT --device PHONE";
    s.ok("anna", &format!("{revoke} --end-veto DIR/end.json"));
    let end_veto = |at| {
        format!("identity enrol DIR/end.json --authority DIR/{at} --device PHONE --confirm revoke")
    };
    let begin = |name: &str| s.ok(name, &format!("recover begin --name {name} --account ACCOUNT"));
    let alone = s.run("anna", &end_veto("id-ee")).unwrap_err().to_string();
    assert!(alone.contains("two of the account's authorities"), "{alone}");
    begin("first");
    s.ok("phone", "recover veto");
    s.refused("first", "recover finish", "statement_no_recovery");

    s.ok("anna", &end_veto("id-jp"));
    begin("second");
    let vetoed = s.run("phone", "recover veto").unwrap_err().to_string();
    assert!(vetoed.contains("a device that still has its veto"), "{vetoed}");
    simulated::skip(8 * DAY);
    assert_eq!(s.waiting("anna").len(), 2);
    s.ok("second", "recover finish");
    assert_eq!(s.waiting("second").len(), 0);
}

#[test]
#[ignore = "slow"]
fn a_revocation_is_in_force_without_one_custodian_and_confirmed_with_it() {
    let Some(s) = Scene::start() else { return };
    s.ok("phone", "message get CHAT 1");
    simulated::stop(&node("sg", 1));
    let revoked = s.ok("anna", "device revoke PHONE");
    assert_eq!(revoked["assurance"], "in_force");
    assert_eq!(revoked["custodians"], json!(["ch", "is"]));
    s.refused("phone", "message get CHAT 1", "device_revoked");
    s.refused("anna", "device revoke PHONE --confirmed", "not_confirmed");
    simulated::start_all();
    simulated::wait_ready();
    assert_eq!(s.ok("anna", "device revoke PHONE --confirmed")["assurance"], "confirmed");
}
