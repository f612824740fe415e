//! Officer workflows through the CLI: appointing the first officers, thawing, approving an order.

use crate::audits::audit::{auditor, text};
use crate::lifecycle::guide::Shell;
use crate::simulated;
use crate::world::{Ran, World, eventually, node, topology};
use quorate_authz::envelope::Envelope;
use quorate_deployment::pki::approvals::{FIRST_STATEMENTS_FILE, LOCAL_OFFICERS};
use quorate_deployment::pki::charter::Charter;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

const CH: &str = "ch";

/// Officers and their key files.
pub struct Officers<'a> {
    world: &'a World,
    keys: Vec<(String, PathBuf)>,
}

impl<'a> Officers<'a> {
    /// Anna, Bo and Cy: the officers of `ch` in a local deployment.
    pub fn new(world: &'a World) -> Self {
        Self::of(world, CH)
    }
    /// The officers of any custodian. They have the same names, and other keys.
    pub fn of(world: &'a World, custodian: &str) -> Self {
        let file =
            |name: &str| (name.to_owned(), PathBuf::from(world.officer_key(custodian, name)));
        let keys = LOCAL_OFFICERS.map(file).to_vec();
        Self { world, keys }
    }
    /// Generates a key pair and returns the public key.
    pub fn key(&mut self, name: &str) -> String {
        let path = self.world.scratch().join(format!("{name}.key"));
        let made =
            self.json(&["officer", "init-key", "--no-passphrase", "--out", path.to_str().unwrap()]);
        self.keys.push((name.to_owned(), path));
        made["public"].as_str().unwrap().to_owned()
    }
    /// The key file of `name`.
    pub fn file(&self, name: &str) -> &str {
        let found = self.keys.iter().rfind(|(n, _)| n == name);
        found.unwrap().1.to_str().unwrap()
    }
    /// Runs a command with `--json` and parses its output.
    pub fn json(&self, args: &[&str]) -> Value {
        let text = self.world.quorate_ok(&[&["--json"], args].concat());
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}"))
    }
    /// Writes a statement to a file, and returns the path.
    pub fn write(&self, statement: &Envelope) -> String {
        let path = self.world.scratch().join(hex::encode(statement.hash()));
        std::fs::write(&path, serde_json::to_vec(statement).unwrap()).unwrap();
        text(&path).to_owned()
    }
    /// Adds an officer's signature to the statement in `file`, and submits it to `ch`.
    pub fn sign_and_submit(&self, name: &str, file: &str) -> Ran {
        self.world.quorate_ok(&["officer", "sign", file, "--key", self.file(name), "--yes"]);
        self.world.quorate(&["officer", "submit", CH, file])
    }
    /// Runs a command with the officer's key and a reason.
    pub fn as_officer(&self, name: &str, args: &[&str]) -> Ran {
        let key = ["--key", self.file(name), "--reason", "read it", "--yes"];
        self.world.quorate(&[args, &key].concat())
    }
}

/// Waits until no decision of `custodian`'s officers lacks cosignatures.
///
/// A command waits only three seconds for them, and then succeeds before its decision takes effect.
pub fn wait_for_permissions(world: &World, custodian: &str) {
    let carried_out = eventually(Duration::from_secs(60), || {
        for name in &world.d.running_in(custodian) {
            let waiting = world.metric(name, "quorate_custodian_permissions_waiting");
            anyhow::ensure!(waiting == 0.0, "{waiting} permissions wait at {name:?}");
        }
        Ok(())
    });
    carried_out.unwrap();
}

/// Asserts that a command succeeded and returns its output.
pub fn done(ran: Ran) -> String {
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran.out
}

/// Asserts that a command failed with a message containing `why`.
pub fn refused(ran: Ran, why: &str) {
    assert_ne!(ran.code, Some(0), "{ran:?}");
    assert!(ran.err.contains(why), "{why} is not in {ran:?}");
}

#[test]
#[ignore = "slow"]
fn two_officers_end_a_freeze_and_approve_an_order_and_nobody_does_alone() {
    // `ch` and `is` start without officers.
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    for custodian in [CH, "is"] {
        std::fs::remove_file(
            world.dir().join(custodian).join("node-1").join(FIRST_STATEMENTS_FILE),
        )
        .unwrap();
    }
    world.d.start_all().unwrap();
    world.leader(CH);
    let mut o = Officers::new(&world);
    o.key("clerk");

    // All of the first officers sign one statement.
    let charter = Charter::in_dir(&world.dir().join("ch/trust")).unwrap();
    let [signed_statement, acceptance] =
        &charter.statements(&CH.parse().unwrap()).unwrap().map(|s| o.write(&s));
    let sign = |name: &str| {
        let yes = ["officer", "sign", signed_statement, "--key", o.file(name), "--yes"];
        world.quorate(&yes)
    };
    let unread = world.quorate(&["officer", "sign", signed_statement, "--key", o.file("anna")]);
    refused(unread, "nothing was signed");
    done(sign("anna"));
    done(sign("bo"));
    refused(world.quorate(&["officer", "submit", CH, signed_statement]), "did not sign");
    done(sign("cy"));
    refused(sign("cy"), "signed this already");
    done(world.quorate(&["officer", "submit", CH, signed_statement]));
    refused(world.quorate(&["officer", "submit", CH, signed_statement]), "has officers already");
    let shown = world.quorate_ok(&["officer", "list", CH]);
    assert!(shown.contains("2 of 3 officers must agree") && shown.contains("anna"), "{shown}");

    assert!(
        shown.contains("WAITING FOR OFFICERS: home ae") && !shown.contains("in effect"),
        "{shown}"
    );
    refused(o.sign_and_submit("anna", acceptance), "2 officers must sign");
    done(o.sign_and_submit("bo", acceptance));
    assert_eq!(o.json(&["officer", "list", CH])["charter"]["hash"], charter.hash().to_string());
    let chat = world.chat("asked for");
    world.send(&chat, &["a record".into()]);

    // An operator can freeze alone but cannot thaw.
    let why = ["--reason", "drill"];
    world.quorate_ok(&[&["custodian", "freeze", CH][..], &why].concat());
    refused(
        world.quorate(&[&["custodian", "thaw", CH][..], &why].concat()),
        "unrecognized subcommand",
    );
    let propose = ["officer", "propose", CH, "--key", o.file("anna"), "--reason", "over", "thaw"];
    world.quorate_ok(&propose);
    let open = o.json(&["officer", "list", CH]);
    let id = open["proposals"][0]["id"].as_str().unwrap().to_owned();
    refused(o.as_officer("anna", &["approve", CH, &id]), "counts once");
    refused(o.as_officer("clerk", &["approve", CH, &id]), "no officer");
    let carried = done(o.as_officer("bo", &["approve", CH, &id]));
    let is_late = carried.contains("is decided: thaw") && carried.contains("missing: ");
    assert!(carried.contains("carried out: thaw") || is_late, "{carried}");
    wait_for_permissions(&world, CH);
    let status = world.custodian_status(CH);
    assert!(!status.contains("FROZEN"), "{status}");

    // The order's submitter has no vote on it at any custodian.
    let ruling = world.scratch().join("ruling.pdf");
    std::fs::write(&ruling, b"the ruling").unwrap();
    let recipient = world.scratch().join("court.key");
    let recipient = recipient.to_str().unwrap();
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", recipient]);
    let recipient = format!("{recipient}.pub");
    let mut order =
        vec!["order", "open", CH, "is", "--key", o.file("clerk"), "--issuer", "a court"];
    order.extend(["--legal-basis", "file 7", "--document", ruling.to_str().unwrap()]);
    order.extend(["--reason", "served", "--recipient", &recipient]);
    order.extend(["--chat", &chat, "--from", "2020-01-01", "--to"]);
    let ahead = world.quorate(&[&order[..], &["2100-01-01"]].concat());
    assert!(ahead.code != Some(0) && ahead.out.contains("ends in the future"), "{ahead:?}");
    let to = quorate_client::now_ms().to_string();
    order.push(&to);
    let answer = world.quorate(&[&["--json"], &order[..]].concat());
    // The other custodian has no officers, so it rejects the order.
    assert_eq!(answer.code, Some(6), "{answer:?}");
    let answer: Value = serde_json::from_str(&answer.out).unwrap();
    let id = answer["order"].as_str().unwrap().to_owned();
    assert!(
        answer["submitted"][1]["detail"].as_str().unwrap().contains("no officers yet"),
        "{answer}"
    );
    let pending = o.json(&["order", "list", CH, "--pending"]);
    assert_eq!(pending[0]["id"], id);
    let shown = o.json(&["order", "show", CH, &id]);
    assert_eq!(shown["scope"][0]["chat"], chat);
    assert_eq!(shown["scope"][0]["epochs"][0]["epoch"], 0);
    refused(o.as_officer("clerk", &["order", "approve", CH, &id]), "may not decide");
    done(o.as_officer("cy", &["order", "approve", CH, &id]));
    let second = done(o.as_officer("anna", &["order", "approve", CH, &id]));
    assert!(second.contains("cooling_off"), "{second}");
    assert_eq!(o.json(&["order", "list", CH, "--pending"]), Value::Array(Vec::new()));
    let shown = world.quorate_ok(&["order", "show", CH, &id]);
    assert!(shown.contains("approved by anna") && shown.contains("epoch 0 from"), "{shown}");
    done(o.as_officer("clerk", &["order", "withdraw", CH, &id]));
    refused(o.as_officer("bo", &["order", "approve", CH, &id]), "withdrawn");

    // The order does not change who can read the chat.
    assert!(world.quorate_ok(&["message", "get", &chat, "1"]).contains("a record"));
}

/// With real processes, the cosignatures can come after the command has ended.
#[test]
#[ignore = "slow"]
fn the_second_approval_carries_a_thaw_out_before_its_command_ends() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.send(&world.chat("held"), &["a record".into()]);
    let o = Officers::new(&world);
    world.quorate_ok(&["custodian", "freeze", CH, "--reason", "drill"]);
    world.decide(CH, &["--key", o.file("anna"), "thaw"]);
    let open = o.json(&["officer", "list", CH]);
    let id = open["proposals"][0]["id"].as_str().unwrap();
    let carried = done(o.as_officer("bo", &["approve", CH, id]));
    assert!(carried.contains("carried out: thaw"), "{carried}");
    let status = world.custodian_status(CH);
    assert!(!status.contains("FROZEN"), "{status}");
}

#[test]
#[ignore = "slow"]
fn lost_officers_are_replaced_only_when_the_other_custodians_endorse_it() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    world.send(&world.chat("held"), &["a record".into()]);
    let auditor = auditor(&world);
    world.quorate_ok(&["custodian", "freeze", CH, "--reason", "seized"]);
    let mut o = Officers::new(&world);
    let mut statement = |names: [&str; 2]| {
        let file = format!("{}/{}.json", world.scratch().display(), names[0]);
        let [one, two] = names.map(|name| format!("--officer={name}={}", o.key(name)));
        world.quorate_ok(&["officer", "recover", CH, &one, &two, "--quorum=2", "--out", &file]);
        for name in names {
            world.quorate_ok(&["officer", "sign", &file, "--key", o.file(name), "--yes"]);
        }
        file
    };
    let (real, forged) = (statement(["di", "ed"]), statement(["olga", "otto"]));
    let submit = |file: &str| world.quorate(&["officer", "submit", CH, file]);
    let thaw = |one, two| {
        let keys = ["--key", o.file(one), "--also", o.file(two), "thaw"];
        world.quorate(&[&["officer", "propose", CH, "--reason=over"][..], &keys].concat())
    };

    // Attacks: no endorsements, half of the endorsements, an extra officer, different names.
    refused(submit(&real), "0 of 2 other custodians");
    world.decide("is", &["endorse-officers", &real]);
    refused(submit(&real), "1 of 2 other custodians");
    let at_sg = Officers::of(&world, "sg");
    world.decide("sg", &["--key", at_sg.file("anna"), "endorse-officers", &real]);
    refused(submit(&real), "1 of 2 other custodians");
    let open = o.json(&["officer", "list", "sg"]);
    done(at_sg.as_officer("bo", &["approve", "sg", open["proposals"][0]["id"].as_str().unwrap()]));
    refused(submit(&forged), "0 of 2 other custodians");
    refused(thaw("di", "ed"), "no officer");

    // Control: the endorsed statement works, once.
    done(submit(&real));
    refused(submit(&real), "this is version 2");
    refused(thaw("anna", "bo"), "no officer");
    assert!(done(thaw("di", "ed")).contains("carried out: thaw"));
    let keep = format!("--keep={}/kept", world.scratch().display());
    let audit =
        world.quorate(&["--json", "audit", "run", &keep, "--key", auditor.to_str().unwrap()]);
    for said in ["officers_replaced", "endorsed at is by anna, bo", "endorsed at sg by anna, bo"] {
        assert!(audit.out.contains(said), "{said}: {audit:?}");
    }
    assert!(!audit.out.contains("\"breach\""), "{audit:?}");
}

#[test]
#[ignore = "slow"]
fn a_waiting_thaw_fails_if_an_officer_who_approved_it_is_removed() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (attacked, control) = (world.chat("attacked"), world.chat("control"));
    // Without the cosignature of `sg`, permissions wait.
    simulated::kill(&node("sg", 1));
    let o = Officers::new(&world);
    let decide = |first, second, action: &[&str]| {
        world.decide(CH, &[&["--key", o.file(first), "--also", o.file(second)], action].concat())
    };
    for (chat, officer) in [(&attacked, "anna"), (&control, "cy")] {
        world.quorate_ok(&["custodian", "freeze", CH, "--chat", chat, "--reason", "raid"]);
        decide(officer, "bo", &["thaw", "--chat", chat]);
    }
    decide("bo", "cy", &["remove-officer", "anna"]);

    simulated::start_all();
    let status = eventually(Duration::from_secs(60), || {
        let waiting = world.quorate_ok(&["officer", "list", CH]);
        anyhow::ensure!(!waiting.contains("cosign"), "{waiting}");
        let status = world.quorate_ok(&["--json", "custodian", "status", CH]);
        anyhow::ensure!(!status.contains(&control), "{status}");
        Ok(status)
    });
    assert!(status.unwrap().contains(&attacked));
}

#[test]
#[ignore = "slow"]
fn two_custodians_declare_the_third_lost_and_thaw_the_same_day() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("kept");
    world.send(&chat, &["a record".into()]);
    let auditor = auditor(&world);
    world.d.kill(&node("sg", 1));
    let declare =
        |at| Shell::at(&world, at, 1).set("LOST", "sg").run("incidents#a-permission-waits/3");
    let status = || world.custodian_status(CH);
    declare(CH);
    world.quorate_ok(&["custodian", "freeze", CH, "--reason", "false alarm"]);
    assert!(world.decide(CH, &["thaw"]).contains("declare-lost"));
    let alone = status();
    for words in ["FROZEN", "WAITING: thaw", "by too few other custodians: sg"] {
        assert!(alone.contains(words), "{words}: {alone}");
    }

    declare("is");
    let thawed = eventually(Duration::from_secs(60), || {
        let status = status();
        anyhow::ensure!(
            !status.contains("FROZEN") && status.contains("not counted: sg"),
            "{status}"
        );
        anyhow::ensure!(world.quorate(&["message", "get", &chat, "1"]).out.contains("a record"));
        Ok(())
    });
    thawed.unwrap();
    let keep = format!("--keep={}/kept", world.scratch().display());
    let audit = world.quorate(&[
        "--json",
        "audit",
        "run",
        &keep,
        "--wait=0",
        "--read-only",
        "--key",
        text(&auditor),
    ]);
    assert!(
        audit.out.contains("declared sg lost") && !audit.out.contains("\"breach\""),
        "{audit:?}"
    );
}
