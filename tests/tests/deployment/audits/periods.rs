//! Audits and saved evidence while companies renew their keys.

use super::audit::text;
use super::verdicts::{WAIT, first_audit, run, select, until};
use crate::custody::rotation::copy;
use crate::world::{World, eventually, topology};
use quorate_deployment::pki::descriptor::Body;
use quorate_deployment::pki::{Descriptor, files::read_signing_key};
use serde_json::{Value, json};
use std::path::Path;

#[test]
#[ignore = "slow"]
fn an_audit_follows_three_key_periods_and_older_evidence_is_inconclusive() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let kept = first_audit(&world);
    let [trust, old, fresh, report, proof, policy] =
        ["old-trust", "old", "fresh", "report", "proof", "policy"]
            .map(|name| world.scratch().join(name));
    copy(&world.dir().join("ae/trust"), &trust);
    copy(&kept, &old);
    let (old, report, proof) = (text(&old), text(&report), text(&proof));
    world.quorate_ok(&[
        "audit",
        "report",
        "--keep",
        old,
        "--from=2020-01-01",
        "--to=2100-01-01",
        "--out",
        report,
    ]);
    let save = ["receipt", "save", "ch", "--out", proof];
    world.quorate_ok(&save);
    let verdicts = |world: &World| {
        std::fs::write(&policy, world.quorate(&["log", "policy"]).out).unwrap();
        let commands: [&[&str]; 3] = [
            &["audit", "verify", old],
            &["audit", "report", "verify", report, "--keep", old],
            &["receipt", "verify", proof, "--policy", text(&policy)],
        ];
        commands.map(|command| world.quorate(command).code.unwrap())
    };
    assert_eq!(verdicts(&world), [0; 3]);

    assert_eq!([world.renew_keys("ch"), world.renew_keys("ch")], [2, 3]);
    assert_eq!(verdicts(&world), [2; 3]);
    let covered = eventually(WAIT, || {
        let (saved, codes) = (world.quorate(&save), verdicts(&world));
        anyhow::ensure!(codes == [2, 2, 6], "{codes:?} after {saved:?}");
        Ok(())
    });
    covered.unwrap();

    let ends_with = |expected: i32| {
        move |code: Option<i32>, audit: &Value| {
            assert_eq!(audit["findings"], json!([]));
            code == Some(expected)
        }
    };
    // Only an admitted auditor gets the new descriptors.
    let stale = ["--trust", text(&trust)];
    let anonymous = ["--json", "audit", "run", "--keep", text(&fresh), stale[0], stale[1]];
    let audit = until(|| world.quorate(&anonymous), ends_with(2));
    assert!(audit["inconclusive"].to_string().contains("has renewed its keys"), "{audit}");
    let audit = until(|| run(&world, &kept, &stale), ends_with(0));
    assert!(audit["logs"]["ch"]["since"].is_u64());
    assert_eq!(select(&audit["changes"], "kind", "key_period").len(), 2);

    assert_eq!(world.quorate(&["audit", "verify", text(&kept)]).code, Some(0));
    world.renew_issuing_keys("ae");
    let ran = world.quorate(&["audit", "verify", text(&kept)]);
    assert!(ran.code == Some(2) && ran.out.contains("are retired"), "{ran:?}");
}

#[test]
#[ignore = "slow"]
fn a_saved_proof_of_a_deletion_still_shows_its_level_under_retired_keys() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, proof) = (world.chat("deleted"), world.scratch().join("proof"));
    world.send(&chat, &["gone".into()]);
    let out = world.quorate_ok(&[
        "--json",
        "message",
        "delete",
        &chat,
        "1",
        "--now",
        "--wait=unreadable",
    ]);
    let deletion: Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    let id = deletion["id"].as_str().unwrap();
    world.quorate_ok(&["deletion", "show", &chat, id, "--proof", text(&proof)]);
    world.quorate_ok(&["deletion", "verify", text(&proof)]);
    world.renew_issuing_keys("ae");
    for custodian in ["ch", "is"] {
        world.renew_keys(custodian);
    }
    let ran = world.quorate(&["deletion", "verify", text(&proof)]);
    assert_eq!(ran.code, Some(6), "{ran:?}");
    assert!(ran.out.contains("UNPROVEN") && ran.out.contains("destroyed their share"), "{ran:?}");
    assert!(ran.out.starts_with("Proven unreadable: no"), "{ran:?}");
}

#[test]
#[ignore = "slow"]
fn an_audit_notices_a_new_ca_a_lost_revocation_and_an_ended_period() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (kept, trust) = (first_audit(&world), world.scratch().join("own-trust"));
    copy(&world.dir().join("ae/trust"), &trust);
    let (file, in_audit) = (trust.join("ae.json"), kept.join("descriptors/ae.json"));
    let home = Descriptor::load(&in_audit).unwrap();
    let identity = read_signing_key(&world.dir().join("ae/identity.key")).unwrap();
    let save = |body: Body, to: &Path| Descriptor::sign(body, &identity).unwrap().save(to).unwrap();
    let next = Body { revision: home.revision + 1, ..(*home).clone() };

    let verify = ["audit", "verify", text(&kept), "--trust", text(&trust)];
    world.quorate_ok(&verify);
    let ca_pem = Descriptor::load(&trust.join("ch.json")).unwrap().ca_pem.clone();
    save(Body { ca_pem, ..next.clone() }, &file);
    let ran = world.quorate(&verify);
    assert!(ran.code == Some(2) && ran.out.contains("are retired"), "{ran:?}");

    let options = ["--read-only", "--wait=0", "--trust", text(&trust)];
    let says = |words: &str| {
        until(
            || run(&world, &kept, &options),
            |_, audit| audit["inconclusive"].to_string().contains(words),
        )
    };
    save(next, &file);
    save(Body { removed_nodes: [9].into(), ..(*home).clone() }, &in_audit);
    says("contradicting keys");

    world.decide("ch", &["end-keys", "1"]);
    says("its key period was ended early");
}
