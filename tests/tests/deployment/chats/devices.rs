//! Device enrolment and account recovery through the CLI, with a separate keystore per machine.

use crate::simulated;
use crate::world::{CUSTODIANS, Ran, World, node, run, topology};
use quorate_authz::identity::Restrict;
use quorate_client::accounts::VerifiedChain;
use quorate_client::accounts::enrolment::sign_restriction;
use quorate_client::{Deployment, Keystore, now_ms};
use quorate_core::types::DeviceId;
use quorate_protocol::api::{PostStatement, SubmitAccountStatement};
use serde_json::Value;
use std::path::{Path, PathBuf};

const CONFLICT: Option<i32> = Some(5);

fn json(ran: &Ran) -> Value {
    assert_eq!(ran.code, Some(0), "{ran:?}");
    serde_json::from_str(&ran.out).unwrap_or_else(|e| panic!("{e}: {ran:?}"))
}

fn error(ran: &Ran) -> Value {
    assert_ne!(ran.code, Some(0), "{ran:?}");
    let value: Value = serde_json::from_str(ran.err.trim()).unwrap_or_default();
    value["error"].clone()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn of<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap()
}

/// A user's machine, which has only its own keystore.
struct Machine<'a> {
    world: &'a World,
    keystore: PathBuf,
}

impl Machine<'_> {
    /// Runs the CLI without access to the deployment directory.
    fn alone(&self, args: &[&str]) -> Ran {
        let all = [&["--json", "--keystore", text(&self.keystore)], args].concat();
        run("quorate", &all)
    }

    fn with_home(&self, args: &[&str]) -> Ran {
        let dir = text(self.world.dir());
        let all =
            [&["--json", "--deployment", dir, "--keystore"][..], &[text(&self.keystore)], args];
        run("quorate", &all.concat())
    }
}

#[test]
fn a_device_that_made_its_own_key_is_let_in_by_another_and_by_nothing_less() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    json(&world.quorate(&["--json", "login", "--name", "anna"]));
    let chat = json(&world.quorate_as("anna", &["--json", "chat", "create", "tea"]));
    let chat = of(&chat, "id");
    let scratch = world.scratch().to_owned();
    let (card, signed_statement) = (scratch.join("card.json"), scratch.join("request.json"));
    let anna = |args: &[&str]| world.quorate_as("anna", &[&["--json"], args].concat());
    let written = |out: &Path| json(&anna(&["device", "card", "--out", text(out)]));
    assert_eq!(written(&card)["number"], 0);

    let phone = Machine { world: &world, keystore: scratch.join("phone") };
    let ask = |m: &Machine<'_>| {
        let args = ["device", "request", "--card", text(&card), "--name", "anna"];
        json(&m.alone(&[&args[..], &["--out", text(&signed_statement)]].concat()))
    };
    let asked = ask(&phone);
    let device = of(&asked, "device").to_owned();
    let again = phone.alone(&["device", "request", "--card", text(&card), "--name", "anna"]);
    assert_eq!(again.code, CONFLICT, "a wallet is never overwritten: {again:?}");
    // The private key stays on the new machine, and the device is not yet approved.
    let key = std::fs::read_to_string(phone.keystore.join("device.json")).unwrap();
    let key: Value = serde_json::from_str(&key).unwrap();
    let seed = key["device"]["seed"].as_str().unwrap();
    assert!(!std::fs::read_to_string(&signed_statement).unwrap().contains(seed));
    let early = phone.with_home(&["message", "history", chat]);
    assert_ne!(early.code, Some(0), "{early:?}");

    let approve_device = |device: &str| {
        anna(&["device", "add", "--request", text(&signed_statement), "--device", device])
    };
    let other = "ab".repeat(32);
    assert_eq!(error(&approve_device(&other))["code"], "device", "another id was compared");
    let done = json(&approve_device(&device));
    assert_eq!(done["done"], true);
    let back = json(&phone.with_home(&["login", "--complete", text(&signed_statement)]));
    assert_eq!(back["enrolled"], true);
    let sent = phone.with_home(&["message", "send", chat, "from the phone"]);
    assert_eq!(sent.code, Some(0), "{sent:?}");

    // A request based on an outdated account card is refused.
    let tablet = Machine { world: &world, keystore: scratch.join("tablet") };
    let asked = ask(&tablet);
    let old = error(&approve_device(of(&asked, "device")));
    assert!(old["next_step"].to_string().contains("fresh card"), "{old}");
    assert_eq!(written(&card)["number"], 1);
    let laptop = Machine { world: &world, keystore: scratch.join("laptop") };
    let asked = ask(&laptop);
    assert_eq!(json(&approve_device(of(&asked, "device")))["done"], true);
    let list = json(&anna(&["device", "list"]));
    assert_eq!(list["devices"].as_array().unwrap().len(), 3, "{list}");
    // A device fetches other devices' statements from the custodians, through the home.
    let fetch = || json(&phone.with_home(&["device", "fetch"]));
    for news in [1, 0] {
        let fetched = fetch();
        assert_eq!((&fetched["number"], &fetched["new"]), (&2.into(), &news.into()));
    }
    // Revoking the first device spares the two that it added.
    let first = list["devices"].as_array().unwrap().iter().find(|d| d["this"] == true).unwrap();
    let revoked = json(&phone.with_home(&["device", "revoke", of(first, "id")]));
    assert_eq!(revoked["kept"].as_array().unwrap().len(), 2, "{revoked}");
    json(&phone.with_home(&["message", "send", chat, "still here"]));
}

#[test]
#[ignore = "slow"]
fn a_recovery_takes_two_authorities_each_in_its_place() {
    let mut world = World::start(&topology(1, [1, 1, 1], ""));
    let account = json(&world.quorate(&["--json", "login", "--name", "anna"]));
    let account = of(&account, "account").to_owned();
    let scratch = world.scratch().to_owned();
    let (card, signed_statement) = (scratch.join("card.json"), scratch.join("recovery.json"));
    let places: Vec<PathBuf> = world.d.layout.authorities.iter().map(|a| a.dir.clone()).collect();
    let [ee, jp] = [0, 1].map(|n| text(&places[n]));
    let identity = |args: &[&str]| world.quorate(&[&["--json", "identity"], args].concat());
    let shown = identity(&["card", "--authority", ee, "--account", &account, "--out", text(&card)]);
    assert_eq!(json(&shown)["number"], 0);
    let new = Machine { world: &world, keystore: scratch.join("new") };
    let begin = ["recover", "begin", "--name", "anna", "--card", text(&card)];
    let begun = new.with_home(&[&begin[..], &["--out", text(&signed_statement)]].concat());
    let device = of(&json(&begun), "device").to_owned();
    let sign = |command: &str, authority: &str, device: &str| {
        let args = [command, text(&signed_statement), "--authority", authority, "--device", device];
        identity(&[&args[..], &["--confirm", "recover_begin"]].concat())
    };
    let enrol = |authority: &str, device: &str| sign("enrol", authority, device);
    let attest = |authority: &str, device: &str| sign("attest", authority, device);
    // One authority is not enough, in any role, even if it signs twice.
    let alone = enrol(ee, &device);
    assert!(alone.err.contains("two of the account's authorities"), "{alone:?}");
    json(&attest(ee, &device));
    let twice = enrol(ee, &device);
    assert!(twice.err.contains("two of the account's authorities"), "{twice:?}");
    let another = error(&attest(jp, &"cd".repeat(32)));
    assert_eq!(another["code"], "device", "{another}");
    assert_eq!(json(&enrol(jp, &device))["change"], "recover_begin");

    let back = json(&new.with_home(&["login", "--complete", text(&signed_statement)]));
    assert_eq!(back["enrolled"], false, "it counts after the wait: {back}");
    let early = new.with_home(&["recover", "finish"]);
    assert_ne!(early.code, Some(0), "{early:?}");
    assert!(early.err.contains("too_early"), "{early:?}");
    // An existing device sees the recovery and vetoes it.
    for command in ["list", "fetch"] {
        let shown = world.quorate_as("anna", &["device", command]);
        assert!(shown.out.contains("quorate recover veto"), "{shown:?}");
    }
    let vetoed = world.quorate_as("anna", &["--json", "recover", "veto"]);
    assert_eq!(json(&vetoed)["done"], true);
    let ended = new.with_home(&["recover", "finish"]);
    assert!(ended.err.contains("no_recovery"), "{ended:?}");
    let revoked = world.quorate_as("anna", &["--json", "device", "list"]);
    assert_eq!(json(&revoked)["devices"].as_array().unwrap().len(), 1);
    for custodian in CUSTODIANS {
        world.d.stop(&node(custodian, 1)).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn removals_follow_each_other_while_a_custodian_is_down() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    json(&world.quorate(&["--json", "login", "--name", "anna"]));
    let chat = json(&world.quorate_as("anna", &["--json", "chat", "create", "tea"]));
    let chat = of(&chat, "id");
    for name in ["bo", "cem"] {
        json(&world.quorate(&["--json", "login", "--name", name]));
        json(&world.quorate_as("anna", &["--json", "chat", "add", chat, name]));
    }
    simulated::stop(&node(CUSTODIANS[2], 1));
    for name in ["bo", "cem"] {
        let removed = world.quorate_as("anna", &["chat", "remove", chat, name]);
        assert_eq!(removed.code, Some(0), "{removed:?}");
        assert!(removed.out.contains("In force at ch, is. Not confirmed: sg"), "{removed:?}");
        let read = world.quorate_as(name, &["message", "history", chat]);
        assert_eq!(read.code, Some(7), "{read:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_repeated_removal_does_not_report_one_that_was_undone() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    for name in ["anna", "bo", "cem"] {
        json(&world.quorate(&["--json", "login", "--name", name]));
    }
    let chat_as =
        |name: &str, args: &[&str]| world.quorate_as(name, &[&["--json", "chat"], args].concat());
    let chat = json(&chat_as("anna", &["create", "tea"]));
    let chat = of(&chat, "id");
    json(&chat_as("anna", &["add", chat, "bo", "--admin"]));
    json(&chat_as("anna", &["add", chat, "cem"]));
    simulated::stop(&node(CUSTODIANS[2], 1));
    let insist = || error(&chat_as("anna", &["remove", chat, "cem", "--confirmed"]))["code"].take();
    assert_eq!(insist(), "not_confirmed");
    json(&chat_as("bo", &["invite", chat]));
    assert_eq!(insist(), "not_confirmed", "an unrelated statement changes nothing");
    json(&chat_as("bo", &["add", chat, "cem"]));
    let removed = json(&chat_as("anna", &["remove", chat, "cem"]));
    assert!(removed["number"] == 6 && removed["assurance"] == "in_force", "{removed}");
}

#[test]
#[ignore = "slow"]
fn a_device_that_revoked_itself_and_kept_an_unknown_one_is_not_shown_as_revoked() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    let (anna, dir) = (world.wait(world.d.log_in("anna")).unwrap(), world.scratch().join("phone"));
    let device_as =
        |args: &[&str]| json(&world.quorate_as("anna", &[&["--json", "device"], args].concat()));
    device_as(&["add", "--to", text(&dir)]);
    let (phone, account) = (Keystore::load(&dir).unwrap(), anna.account);
    let (device, keeps) = (phone.device().unwrap(), [DeviceId([7; 32])].into());
    let change = Restrict::Revoke { device, keeps, ends_veto: true };
    let signed =
        sign_restriction((anna.deployment, account), now_ms(), change, &[&phone.key().unwrap()]);
    let deployment = Deployment::find(Some(world.dir())).unwrap();
    let client = deployment.client(Some(deployment.signer(&anna).unwrap())).unwrap();
    let body = PostStatement { statement: (&signed).into() };
    world.wait(client.call(&SubmitAccountStatement { account, body })).unwrap();

    let trusted = deployment.known(None).unwrap().unwrap();
    for is_finished in [false, true] {
        let chain = world.wait(VerifiedChain::read(&client, &trusted, &anna, None)).unwrap();
        assert_eq!(chain.revoked.contains(&device), is_finished);
        let list = device_as(&["list"]);
        let row = list["devices"].as_array().unwrap().iter().find(|d| d["this"] == false).unwrap();
        assert!(row["revoked"] == is_finished && row["keeps_unknown"] == !is_finished, "{list}");
        device_as(&["revoke", &device.to_string()]);
    }
}
