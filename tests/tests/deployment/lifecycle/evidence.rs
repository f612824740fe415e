//! Saved evidence of each kind, verified after companies and keys have changed.

use super::audited::{accept, assert_clean, execute_order, replace, succeeds};
use crate::audits::audit::{auditor, text, value};
use crate::chats::rights::person::Person;
use crate::custody::rotation::copy;
use crate::simulated;
use crate::world::{HOME, Ran, World, node, topology};
use quorate_audit::AuditorKey;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::charter::Charter;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Runs a command in which `@` stands for the scratch directory.
fn run(world: &World, line: &str) -> Ran {
    let line = line.replace('@', text(world.scratch()));
    world.quorate(&Vec::from_iter(line.split(' ')))
}

/// Returns the exit codes for the report, the bundle, the result, the proof and the receipt.
#[track_caller]
fn verdicts(world: &World, trust: &Path) -> [i32; 5] {
    verdicts_with(world, trust, "")
}

/// Like [`verdicts`], with `options` at the end of each command.
#[track_caller]
fn verdicts_with(world: &World, trust: &Path, options: &str) -> [i32; 5] {
    let key = AuditorKey::load(&world.scratch().join("auditor.key")).unwrap().public();
    let _ = std::fs::remove_file(world.scratch().join("records"));
    let lines = [
        format!("audit report verify @/page --bundle @/bundle --auditor {key}"),
        format!("audit verify @/bundle --signed @/signed --auditor {key}"),
        "order open-result @/result --key @/court.key --out @/records".into(),
        "deletion verify @/proof --level unreadable".into(),
        "receipt verify @/receipt".into(),
    ];
    lines.map(|line| {
        let ran = run(world, &format!("--trust {} {line}{options}", text(trust)));
        assert!(matches!(ran.code, Some(0 | 2 | 6)), "{line}: {ran:?}");
        ran.code.unwrap()
    })
}

/// Saves evidence of each kind. All but the proof need the signature of `sg`.
fn save_evidence(world: &mut World) {
    let [chat, other] = ["ordered", "deleted"].map(|title| world.chat(title));
    world.send(&chat, &["disclosed".into()]);
    world.send(&other, &["gone".into()]);
    let key = AuditorKey::load(&auditor(world)).unwrap().public();
    let delete = format!("--json message delete {other} 1 --now --wait unreadable");
    let id = value(run(world, &delete), 0)["id"].as_str().unwrap().to_owned();
    succeeds(|| run(world, &format!("deletion show {other} {id} --proof @/proof")));
    let inputs = execute_order(world, &chat, "sg", 0);
    assert_clean(world, "an order", &inputs.each_ref().map(String::as_str));
    let report = "audit report --bundle @/bundle --from 2020-01-01 --to 2100-01-01 --html @/page";
    for line in [
        "receipt save ch --out @/receipt",
        "audit export --key @/auditor.key --keep @/kept --out @/bundle --force",
        "audit sign @/bundle --key @/auditor.key --out @/signed",
        &format!("{report} --signed @/signed --auditor {key}"),
    ] {
        succeeds(|| run(world, line));
    }
}

#[test]
#[ignore = "slow"]
fn evidence_outlasts_a_custodian_and_is_inconclusive_without_its_revisions() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    save_evidence(&mut world);
    let trust = world.dir().join(HOME).join("trust");
    assert_eq!(verdicts(&world, &trust), [0; 5]);
    let attested = |world: &World| {
        let line = format!("--trust {} deletion verify @/proof --level unreadable", text(&trust));
        run(world, &line)
            .out
            .lines()
            .find(|line| line.starts_with("destroyed:"))
            .unwrap()
            .to_owned()
    };
    let before = attested(&world);

    replace(&mut world, "nz", &["ch", "is", "sg"], &["--replace", "sg=nz"]);
    accept(&world, &[HOME, "ch", "is", "nz"], &["--remove", "sg"]);
    assert_eq!(verdicts(&world, &trust), [0; 5]);
    assert_eq!(attested(&world), before, "the attestation of sg no longer counts");

    let codes = verdicts(&world, &without_revisions(&world));
    assert!(matches!(codes, [2, 2, 2, 0 | 2, 2]), "{codes:?}");
    assert_name_stays_reserved(&mut world, "sg");
}

/// Lets a company with new keys ask to join under the name of the removed custodian `name`.
fn assert_name_stays_reserved(world: &mut World, name: &str) {
    world.d.kill(&node(name, 1));
    for dir in [world.dir().join(name), world.dir().join("officers").join(name)] {
        std::fs::rename(&dir, dir.with_extension("removed")).unwrap();
    }
    let answer = world.join_custodian(name);
    let honest = world.setup(HOME, &["revise", text(&answer)]);

    // A hostile home writes the revision without that command.
    let accepted = Charter::in_dir(&world.dir().join(HOME).join("trust")).unwrap();
    let mut terms = accepted.next(accepted.issued_ms + 1);
    terms.insert(Descriptor::load(&answer).unwrap());
    let (forged, file) = (accepted.revised(terms).unwrap(), world.scratch().join("forged"));
    std::fs::write(&file, forged.to_json()).unwrap();
    let hostile = world.accept("ch", &(file, forged.hash().to_string()));
    for ran in [honest, hostile] {
        assert!(ran.code == Some(5) && format!("{ran:?}").contains("another name"), "{ran:?}");
    }
}

/// Returns a copy of the home's trust directory that lacks the two former revisions.
fn without_revisions(world: &World) -> PathBuf {
    let partial = world.scratch().join("partial");
    copy(&world.dir().join(HOME).join("trust"), &partial);
    for revision in [1, 2] {
        std::fs::remove_file(partial.join(format!("revision-{revision}.former.json"))).unwrap();
    }
    partial
}

/// Closes an account, and saves the proof of its erasure.
fn save_erasure(world: &World) {
    auditor(world);
    world.send(&world.chat("stays"), &["moved".into()]);
    let account = Person::log_in(world, "anna").account;
    assert_eq!(world.quorate_as("anna", &["account", "close", "--yes"]).code, Some(0));
    for hours in [25, 25, 2] {
        simulated::sleep(Duration::from_secs(30));
        simulated::skip(Duration::from_secs(hours * 3_600));
    }
    simulated::sleep(Duration::from_secs(60));
    succeeds(|| run(world, &format!("account erasure {account} --proof @/erasure")));
}

/// Renews every company's keys.
///
/// Returns a trust directory that knows of it, and options for a date before it and after it.
fn renew_all(world: &mut World) -> (PathBuf, [String; 2]) {
    let received = || format!(" --received {}", quorate_client::now_ms());
    let before = received();
    simulated::sleep(Duration::from_secs(10));
    world.renew_issuing_keys(HOME);
    for custodian in ["ch", "is", "sg"] {
        world.renew_keys(custodian);
    }
    (world.dir().join(HOME).join("node-1/trust"), [before, received()])
}

#[test]
#[ignore = "slow"]
fn evidence_that_was_received_before_a_renewal_stays_valid() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    save_evidence(&mut world);
    let (trust, [before, after]) = renew_all(&mut world);
    assert_eq!(verdicts(&world, &trust), [2, 2, 6, 6, 2]);
    assert_eq!(verdicts_with(&world, &trust, &before), [0; 5]);
    assert_eq!(verdicts_with(&world, &trust, &after), [2, 2, 6, 6, 2]);

    let verify = |options: &str| {
        run(&world, &format!("--trust {} receipt verify @/receipt{options}", text(&trust)))
    };
    assert!(verify("").err.contains("--received DATE"));
    assert!(verify(&before).out.contains("holds only if the evidence has existed unchanged"));
    assert!(
        before.ends_with(&value(verify(&format!("{before} --json")), 0)["received_ms"].to_string())
    );
    let future = verify(" --received 2999-01-01");
    assert!(future.code == Some(2) && future.err.contains("in the future"), "{future:?}");
}

#[test]
#[ignore = "slow"]
fn the_proof_of_an_erasure_that_was_received_before_a_renewal_stays_valid() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    save_erasure(&world);
    let (trust, [before, after]) = renew_all(&mut world);
    for (options, code) in [(String::new(), 2), (before, 0), (after, 2)] {
        let line = format!("--trust {} account verify-erasure @/erasure{options}", text(&trust));
        let ran = run(&world, &line);
        assert_eq!(ran.code, Some(code), "{line}: {ran:?}");
    }
}

#[test]
#[ignore = "slow"]
fn the_proof_of_an_erasure_outlasts_a_custodian_that_it_needs() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    save_erasure(&world);
    let file = world.scratch().join("erasure");
    let mut proof: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    proof["attestations"].as_array_mut().unwrap().retain(|a| a["custodian"] != "is");
    std::fs::write(file, proof.to_string()).unwrap();

    replace(&mut world, "nz", &["ch", "is", "sg"], &["--replace", "sg=nz"]);
    accept(&world, &[HOME, "ch", "is", "nz"], &["--remove", "sg"]);
    for (trust, code) in [(world.dir().join(HOME).join("trust"), 0), (without_revisions(&world), 2)]
    {
        let ran =
            run(&world, &format!("--trust {} account verify-erasure @/erasure", text(&trust)));
        assert_eq!(ran.code, Some(code), "{ran:?}");
    }
}

#[test]
#[ignore = "slow"]
fn evidence_is_not_called_false_after_a_home_has_replaced_its_ca() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    save_evidence(&mut world);
    let trust = world.dir().join(HOME).join("trust");

    // A thief of the former CA could have signed for the home, but not for the custodians.
    let before = format!(" --received {}", quorate_client::now_ms());
    simulated::sleep(Duration::from_secs(10));
    world.d.stop(&node(HOME, 1)).unwrap();
    world.quorate_ok(&["home", "replace-ca", text(&world.dir().join(HOME)), "--yes"]);
    world.d.start_node(&node(HOME, 1)).unwrap();
    accept(&world, &[HOME], &[text(&world.dir().join(HOME).join("descriptor.json"))]);
    assert_eq!(verdicts(&world, &trust), [2, 2, 6, 6, 0]);
    assert_eq!(verdicts_with(&world, &trust, &before), [0; 5]);

    // The next audit stores the new descriptor beside the manifests that the former CA signed.
    let kept = world.scratch().join("kept/descriptors/ae.json");
    std::fs::copy(trust.join("ae.json"), kept).unwrap();
    let audit =
        value(run(&world, &format!("--json --trust {} audit verify @/kept", text(&trust))), 2);
    assert_eq!(audit["findings"], serde_json::json!([]));

    // A changed result is still called false.
    let part = world.scratch().join("result/part-000001.json");
    let changed =
        std::fs::read_to_string(&part).unwrap().replacen("made_ms\\\":1", "made_ms\\\":2", 1);
    std::fs::write(part, changed).unwrap();
    let open = "order open-result @/result --key @/court.key --out @/changed";
    let ran = run(&world, &format!("--trust {} {open}", text(&trust)));
    assert!(ran.code == Some(1) && ran.err.contains("the signature is not by"), "{ran:?}");
}
