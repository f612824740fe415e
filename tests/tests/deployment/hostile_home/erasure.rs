//! A compromised home misuses deletions, and custodians carry out real ones in their own time.

use super::mandates::deletion_by;
use super::taken::{Dealt, Hostile, draw, home, share};
use crate::audits::audit::{auditor, text, value};
use crate::custody::officers::Officers;
use crate::failures::old_disks::{image, log_checkpoint, not_ready, put_back};
use crate::world::{CUSTODIANS, HOME, World, eventually, node, offline, topology};
use anyhow::ensure;
use quorate_authz::deletion::{Deletion, DeletionScope, ERASURE_LIFE_MS, MandateRefusal};
use quorate_authz::grant::GrantRefusal;
use quorate_authz::membership::chat_id;
use quorate_core::types::{ChatId, KeyEpoch, KeyId};
use quorate_custodian_node::GROUP;
use quorate_deployment::pki::{CertSource, Descriptor};
use quorate_protocol::api::{DeletionProof, DeletionTarget};
use quorate_protocol::erasure::*;
use quorate_protocol::peer::*;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
const OLD: KeyId = KeyId([1; 16]);
const NEW: KeyId = KeyId([2; 16]);

/// Asks ch to erase a key of epoch 0.
pub(super) fn erase(
    h: &Hostile<'_>,
    chat: ChatId,
    cause: &EraseCause,
    key_id: KeyId,
    successor: Option<KeyId>,
) -> Result<Attestation, KeptReason> {
    let (cause, keys) =
        (cause.clone(), vec![EraseKey { epoch: KeyEpoch::Content(0), key_id, successor }]);
    let request = EraseRequest { home: home(), deployment: h.deployment, chat, cause, keys };
    let CustodianReply::Erased(mut outcomes) = h.ask("ch", &CustodianRequest::Erase(request))
    else {
        panic!("the request is well-formed")
    };
    match outcomes.remove(0) {
        EraseOutcome::Destroyed(attestation) => Ok(attestation),
        EraseOutcome::Kept(why) => Err(why),
    }
}

/// Asks ch for an attestation, without giving it a cause to destroy the key.
fn attestation(world: &World, chat: ChatId, key: KeyId) -> Result<Attestation, KeptReason> {
    erase(&Hostile::new(world), chat, &EraseCause::Expiry, key, None)
}

/// Restarts ch and a witness with their clocks ahead. Returns ch's entries with their fields' count.
fn restart(world: &mut World, hours: u64) -> Vec<(quorate_log::Entry, usize)> {
    let ch = node("ch", 1);
    world.d.stop(&ch).unwrap();
    let log = offline(&world.d.node(&ch).config, GROUP, |kv| {
        let read = |index| {
            let entry =
                quorate_log::Entry::from_json(&quorate_log::entry_bytes(kv, index).unwrap()?);
            Some((entry.unwrap(), quorate_log::disclosed_fields(kv, index).unwrap().len()))
        };
        (0..).map_while(read).collect()
    });
    let failpoint = format!("custodian-clock=return({})", hours * 3_600_000);
    crate::deletion::timers::restart_shifted(world, &["is"], hours as i64);
    world.wait_ready();
    world.d.start_node_with(&ch, &[("FAILPOINTS", &failpoint)]).unwrap();
    world.wait_ready();
    log
}

fn wait_for_versions(world: &World, reached: fn(&serde_json::Value) -> bool) {
    let waited = eventually(WAIT, || {
        let status = value(world.quorate(&["--json", "custodian", "status", "ch"]), 0);
        ensure!(reached(&status[0]["versions"]), "{status}");
        Ok(())
    });
    waited.unwrap();
}

#[test]
#[ignore = "slow"]
fn a_hostile_home_destroys_only_what_a_deletion_names_and_custodians_forget_within_a_year() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = attack(&world);

    // Control: a day later, the key without a successor is destroyed.
    let log = restart(&mut world, 25);
    let erasures = log.iter().filter(|(entry, _)| entry.kind() == quorate_log::EntryKind::Erase);
    let outcomes: Vec<_> = erasures.map(|(entry, _)| entry.keys[0].outcome.to_string()).collect();
    assert!(outcomes.contains(&"mandate_signature".into()), "{outcomes:?}");
    attestation(&world, chat, NEW).unwrap();

    world.quorate_ok(&["custodian", "keys", "rotate", "ch", "--reason", "a deletion"]);
    wait_for_versions(&world, |versions| versions["wrapping_here"] == serde_json::json!([2]));
    assert!(!attestation(&world, chat, OLD).unwrap().purged, "the old sealing key is left");
    restart(&mut world, 26);
    let purged = eventually(WAIT, || {
        ensure!(attestation(&world, chat, OLD)?.purged);
        Ok(())
    });
    purged.unwrap();

    let before = restart(&mut world, 365 * 24 - 1);
    assert!(before.starts_with(&log) && log.iter().any(|(_, fields)| *fields > 0));
    // Rewrapping begins in the second round of maintenance, so the first has ended.
    wait_for_versions(&world, |versions| versions["wrapping"] == 3 && versions["shares_left"] == 0);
    let forgotten = eventually(WAIT, || {
        let after = restart(&mut world, 365 * 24 - 1);
        ensure!(log.iter().zip(&after).all(|(old, new)| old.0 == new.0 && new.1 == 0));
        Ok(())
    });
    forgotten.unwrap();
}

/// Leaves [`OLD`] destroyed, and [`NEW`] waiting for a successor.
fn attack(world: &World) -> ChatId {
    let h = Hostile::new(world);
    let (alice, bob, mallory) = (h.enrolled(), h.enrolled(), h.enrolled());
    let genesis = h.chat(&alice);
    h.chat_statement("ch", &h.adds(&genesis, &alice, &alice.device, bob.account)).unwrap();
    let (chat, ch, of_epoch_1) = (chat_id(&genesis), Dealt::meet(&h, "ch"), KeyId(draw()));
    let store = |key, epoch| ch.store(&h, chat, &[(key, epoch, share(&key))])[0];
    assert_eq!([store(OLD, 0), store(NEW, 0), store(of_epoch_1, 1)], [StoreOutcome::Stored; 3]);
    let grant = h.grant(&alice, h.claims(&alice, chat));
    let release = |key| ch.release(&h, &grant, chat, key).map(drop);
    let by_bob = |change: fn(&mut Deletion)| {
        let mut d = deletion_by(&h, &bob, chat);
        change(&mut d);
        EraseCause::Statement(d.sign(&bob.device).unwrap())
    };
    let by_mallory =
        |who| EraseCause::Statement(deletion_by(&h, who, chat).sign(&mallory.device).unwrap());
    use {KeptReason::Statement, MandateRefusal as M};
    for (cause, why) in [
        (by_mallory(&bob), Statement(M::Signature)),
        (by_mallory(&mallory), Statement(M::NotMember)),
        (by_bob(|d| d.epochs = vec![(1, 1)]), Statement(M::EpochNotNamed)),
        (by_bob(|d| d.at_ms -= ERASURE_LIFE_MS), Statement(M::HorizonOver)),
        (by_bob(|d| d.what = DeletionScope::Me), Statement(M::RoleMissing)),
        (
            by_bob(|d| {
                (d.what, d.messages, d.epochs) = (DeletionScope::Clear, vec![], vec![(0, 0)])
            }),
            Statement(M::RoleMissing),
        ),
        (EraseCause::AccountsClosed, KeptReason::NoCause),
        (EraseCause::Expiry, KeptReason::NoCause),
    ] {
        assert_eq!(erase(&h, chat, &cause, OLD, Some(NEW)), Err(why));
    }
    let good = by_bob(|_| {});
    assert_eq!(erase(&h, chat, &good, of_epoch_1, Some(NEW)), Err(KeptReason::OtherKey));
    assert_eq!(release(OLD), Ok(()));

    // The home asks for an admin key with a member's grant. Control: with the creator's.
    let (admin_key, of_member) = (KeyId(draw()), h.grant(&bob, h.claims(&bob, chat)));
    let expires_ms = Some(quorate_client::now_ms() + 48 * 3_600_000);
    assert_eq!(
        ch.store_key(&h, chat, (admin_key, KeyEpoch::Admin(0)), expires_ms),
        StoreOutcome::Stored
    );
    assert_eq!(
        ch.release(&h, &of_member, chat, admin_key).map(drop),
        Err(Refusal::Grant(GrantRefusal::ActionNotGranted))
    );
    assert_eq!(release(admin_key), Ok(()));

    // Control: Bob's statement destroys the key, and only the true attestation verifies.
    let attested = erase(&h, chat, &good, OLD, Some(NEW)).unwrap();
    let descriptor = world.d.node(&node("ch", 1)).config.with_file_name("descriptor.json");
    let log_key = Descriptor::load(&descriptor).unwrap().newest_period().unwrap().log_key.0;
    attested.verify(&h.deployment, &log_key).unwrap();
    assert_eq!(erase(&h, chat, &good, OLD, Some(NEW)).as_ref(), Ok(&attested));
    for forged in
        [Attestation { key_id: NEW, ..attested.clone() }, Attestation { purged: true, ..attested }]
    {
        assert!(forged.verify(&h.deployment, &log_key).is_err());
    }

    // The home stores the old key again, and a key that was erased before its share arrived.
    let late = KeyId(draw());
    assert_eq!(erase(&h, chat, &good, late, None).unwrap().policy, None);
    assert_eq!([store(OLD, 0), store(late, 0)], [StoreOutcome::Tombstoned; 2]);
    assert_eq!(release(OLD), Err(Refusal::Tombstoned));

    // The home tries to leave the epoch without a key.
    let keys = vec![KeyRef { chat, key_id: NEW }];
    let abandon =
        CustodianRequest::Abandon(AbandonRequest { home: home(), deployment: h.deployment, keys });
    assert_eq!(h.ask("ch", &abandon), CustodianReply::Abandon(vec![AbandonOutcome::Refused]));
    for successor in [None, Some(OLD), Some(of_epoch_1)] {
        let outcome = erase(&h, chat, &good, NEW, successor);
        assert!(matches!(outcome, Err(KeptReason::Delayed { .. })), "{outcome:?}");
    }
    assert_eq!(release(NEW), Ok(()));
    let status = world.quorate_ok(&["custodian", "status", "ch"]);
    assert!(status.contains("will be destroyed within a day"), "{status}");
    assert!(world.metric(&node("ch", 1), "quorate_custodian_erasures_delayed") > 0.0);
    chat
}

#[test]
#[ignore = "slow"]
fn a_legal_hold_delays_a_deletion_and_a_restored_custodian_erases_again() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (chat, restored) = (world.chat("under investigation"), world.chat("restored"));
    world.send(&chat, &["kept".into(), "deleted".into()]);
    world.send(&restored, &["deleted with its chat".into()]);
    let auditor_key = auditor(&world);
    let hold = |world: &World, custodian, more: &[&str]| {
        world.quorate_ok(
            &[&["custodian", "hold", custodian, "--chat", &chat, "--reason", "file 7"], more]
                .concat(),
        )
    };
    // One officer is not enough.
    hold(&world, "sg", &["--key", Officers::of(&world, "sg").file("anna")]);
    for custodian in ["ch", "is"] {
        hold(&world, custodian, &[]);
        let in_force = eventually(WAIT, || {
            ensure!(
                world.quorate_ok(&["custodian", "status", custodian]).contains("legal hold for")
            );
            Ok(())
        });
        in_force.unwrap();
    }
    let deletion = value(world.quorate(&["--json", "message", "delete", &chat, "2", "--now"]), 0);
    let show = ["--json", "deletion", "show", &chat, deletion["id"].as_str().unwrap()];
    let held = eventually(WAIT, || {
        let shown: serde_json::Value = serde_json::from_str(&world.quorate(&show).out)?;
        let states = CUSTODIANS.map(|name| &shown["keys"][0]["shares"][name]["state"]);
        ensure!(states == ["held", "held", "destroyed"], "{shown}");
        Ok(shown)
    });
    let held = held.unwrap();
    assert_eq!(held["level"], "hidden");
    hold(&world, "is", &["--end"]);
    world.quorate_ok(&[&show[..], &["--wait", "unreadable"]].concat());
    assert_eq!(world.texts(&chat), ["kept"]);

    let kept = world.scratch().join("kept");
    let run = ["audit", "run", "--key", text(&auditor_key), "--keep", text(&kept)];
    let report = [
        "--json",
        "audit",
        "report",
        "--keep",
        text(&kept),
        "--from",
        "2020-01-01",
        "--to",
        "2100-01-01",
    ];
    let counted = eventually(WAIT, || {
        let audit = world.quorate(&run);
        ensure!(audit.code == Some(0), "{audit:?}");
        let report = value(world.quorate(&report), 0);
        let total = |name| {
            &report["figures"].as_array().unwrap().iter().find(|f| f["name"] == name).unwrap()["all"]
        };
        ensure!(["deletions", "destroyed_deletion", "holds"].map(total) == [1, 2, 2], "{report}");
        Ok(())
    });
    counted.unwrap();
    restore_after_deletion(&mut world, &restored);
}

fn restore_after_deletion(world: &mut World, chat: &str) {
    let ch = node("ch", 1);
    let old = image(world, &ch);
    let delete = ["--json", "chat", "delete", chat, "--yes", "--now", "--wait", "unreadable"];
    let deletion = value(world.quorate(&delete), 0);
    let of_messages = deletion["keys"].as_array().unwrap().iter().find(|key| key["epoch"] == 0);
    let key = of_messages.unwrap()["key_id"].as_str().unwrap().parse().unwrap();
    let attested =
        |world: &World| eventually(WAIT, || Ok(attestation(world, chat.parse()?, key)?)).unwrap();
    let first = attested(world);
    // A freeze is confirmed once it is cosigned, so the others will notice the rollback.
    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "a restore"]);
    put_back(world, &ch, &old);
    not_ready(world, &ch, "closed");
    assert!(attestation(world, chat.parse().unwrap(), key).is_err(), "the share is back");
    let [size, root] = log_checkpoint(world, "ch");
    world.decide("ch", &["accept-checkpoint", "ch", &size, &root]);
    assert!(attested(world).time_ms > first.time_ms);
}

#[test]
#[ignore = "slow"]
fn a_home_cannot_prove_a_deletion_with_the_key_of_an_earlier_one() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("notes");
    world.send(&chat, &["typo".into(), "the secret".into()]);
    let delete = ["--json", "message", "delete", &chat, "1", "--now", "--wait", "unreadable"];
    let first = value(world.quorate(&delete), 0);
    assert!(first["reported_by_home"][0].as_str().unwrap().contains("new keys"), "{first}");
    let file = world.scratch().join("proof.json");
    let id = first["id"].as_str().unwrap();
    world.quorate_ok(&["deletion", "show", &chat, id, "--proof", text(&file)]);
    let mut proof: DeletionProof = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();

    let h = Hostile::new(&world);
    let dir = world.dir().join(HOME).join("node-1");
    let certs = CertSource::load("peer", &dir.join("node.crt"), &dir.join("node.key")).unwrap();
    let verify = |proof: &mut DeletionProof| {
        let bytes = proof.report_bytes(&h.deployment);
        proof.home_signature.signature = hex::encode(certs.attest(&bytes).unwrap().signature);
        std::fs::write(&file, serde_json::to_vec(proof).unwrap()).unwrap();
        world.quorate(&["deletion", "verify", text(&file)])
    };
    let control = verify(&mut proof);
    assert!(control.code == Some(0) && control.out.contains("the home's word"), "{control:?}");

    // The home gets the statement for message 2, does nothing, and reports the first key again.
    let target = DeletionTarget::new(DeletionScope::Anyone, &[2]);
    let statement = world
        .person()
        .deletion(chat.parse().unwrap(), &target, (vec![(0, 1)], Default::default()), None)
        .unwrap();
    (proof.statement, proof.deletion.recorded_ms) = ((&statement).into(), quorate_client::now_ms());
    let refused = verify(&mut proof);
    assert!(refused.code == Some(3) && refused.out.contains("still holds key"), "{refused:?}");
    assert!(world.quorate_ok(&["message", "get", &chat, "2"]).contains("the secret"));
}
