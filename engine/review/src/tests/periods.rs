//! Custodians that renew their keys, and thieves of the retired ones.

use super::super::*;
use super::bundles::proof;
use super::world::*;
use quorate_log::HexBytes;
use quorate_log::publish::{TlogPolicy, TrustError, log_vkey, witness_vkey};
use quorate_protocol::peer::Receipt;
use std::collections::BTreeSet;

const LATE: u64 = T0 + 12 * DAY;

/// Returns an audited world, and the same one two periods later.
fn old_and_new() -> (World, World) {
    let mut old = World::honest();
    old.audited();
    let mut new = old.clone();
    new.renew();
    new.renew();
    (old, new)
}

fn claims(audit: &Audit) -> BTreeSet<(Code, Claim)> {
    audit.findings.iter().filter(|f| f.counts()).map(|f| (f.code, f.claim)).collect()
}

#[test]
fn receipts_and_the_last_audit_outlast_their_keys() {
    let (old, new) = old_and_new();
    let audit = new.audit();
    assert!(audit.clean(), "{:?} {:?}", audit.findings, audit.inconclusive);
    assert_eq!(audit.logs[&custodian("ch")].since, Some(old.logs[0].lines.len() as u64));
}

#[test]
fn logs_under_retired_keys_prove_nothing_and_accuse_nobody() {
    let (mut old, new) = old_and_new();
    // Key 0 has expired.
    old.logs[0].read(LATE, 7, &[0]);
    assert!(old.codes().contains(&"release_after_destruction"));
    let audit = new.audit_of(&old.files()).unwrap();
    assert!(audit.logs.is_empty() && claims(&audit).is_empty(), "{:?}", audit.findings);
    assert!(
        audit.inconclusive.iter().any(|u| u.check == Check::Logs && u.what.contains("retired"))
    );
}

#[test]
fn a_renewal_disowns_neither_a_receipt_nor_an_audited_entry() {
    let mut w = World::honest();
    w.logs[0].read(LATE, 7, &[5]);
    w.journal();
    w.audited();
    w.logs[0].lines.pop();
    w.logs[0].freeze(LATE, quorate_log::EntryKind::Freeze);
    let both = |claim: Claim| {
        BTreeSet::from([Code::LogRewritten, Code::ReceiptContradicted].map(|code| (code, claim)))
    };
    let before = w.audit();
    w.renew();
    let after = w.audit();
    assert_eq!([&before, &after].map(claims), [Claim::Proven, Claim::Declared].map(both));
    // Their acknowledgements still apply.
    assert!(before.findings.iter().map(|f| &f.id).eq(after.findings.iter().map(|f| &f.id)));

    w.renew();
    w.parties[1].keys.retired.remove(0);
    let found = w.audit().findings;
    assert!(found.iter().any(|f| f.code == Code::ReceiptInvented && f.whom == "ae or ch"));
    // The log remembers a key that the descriptor has dropped.
    let log_key = HexBytes(World::honest().logs[0].key().public());
    let began =
        quorate_log::Event::KeyPeriod { period: 1, log_key, witness_key: log_key, until_ms: NOW };
    w.logs[0].put(began, LATE, |_| {});
    assert_eq!(w.codes(), ["receipt_contradicted"]);
}

#[test]
fn a_retired_receipt_for_a_real_entry_and_another_request_names_the_home_too() {
    let (old, mut new) = old_and_new();
    let real = old.receipts.first().unwrap();
    let entry =
        quorate_log::EntryRef { index: real.entry, leaf: real.leaf.0, time_ms: real.time_ms };
    let forged = Receipt::sign(&D, custodian("ch"), &entry, Default::default(), &old.logs[0].key());
    new.receipts.insert(ReceiptLine::from(&forged));
    let found = new.audit().findings;
    assert_eq!(Vec::from_iter(found.iter().map(|f| f.whom.as_str())), ["ae or ch"]);
}

#[test]
fn with_a_retired_key_it_takes_most_witnesses_to_accuse_a_log() {
    let (mut old, new) = old_and_new();
    let answered = |old: &World, witnesses: &[Made]| {
        let mut files = new.files();
        for witness in witnesses {
            let answer = witness.cosign(old.logs[0].checkpoint()).to_string();
            files.0.insert(witness_file(&custodian("ch"), witness.name), answer.into());
        }
        new.audit_of(&files).unwrap()
    };
    assert!(answered(&old, &new.logs[1..]).clean());
    old.logs[0].last().entry.time_ms += 1;
    for witnesses in [&new.logs[1..2], &old.logs[1..]] {
        let audit = answered(&old, witnesses);
        assert!(claims(&audit).is_empty() && !audit.clean(), "{:?}", audit.findings);
    }
    let forked = BTreeSet::from([(Code::LogForked, Claim::Proven)]);
    assert_eq!(claims(&answered(&old, &new.logs[1..])), forked);
}

#[test]
fn a_log_policy_counts_no_retired_key() {
    let (old, new) = old_and_new();
    let log = |w: &World| log_vkey(&D, &custodian("ch"), w.logs[0].key().public());
    let witness = |w: &World| witness_vkey(&D, &custodian("is"), w.logs[1].key().public());
    let policy = |of: &World, quorum: &str| {
        let retired = format!("# retired {}\n# retired {}", log(&old), witness(&old));
        let text =
            format!("log {}\nwitness is {}\n{retired}\nquorum {quorum}\n", log(of), witness(of));
        TlogPolicy::parse(text.as_bytes()).unwrap()
    };
    let refusal = |[listed, signer, cosigner]: [&World; 3]| {
        let note = cosigner.logs[1].cosign(signer.logs[0].checkpoint());
        policy(listed, "is").verify(&note, None).err()
    };
    assert_eq!(refusal([&new; 3]), None);
    for case in [[&new, &old, &old], [&new, &old, &new], [&new, &new, &old], [&old; 3]] {
        assert_eq!(refusal(case), Some(TrustError::Retired));
    }

    // If key ids collide, a valid line looks like a false one by the retired key.
    let mut note = new.logs[1].cosign(new.logs[0].checkpoint());
    note.add(old.logs[1].cosign(old.logs[2].checkpoint()).signatures()[1].clone()).unwrap();
    assert!(policy(&new, "is").verify(&note, None).is_ok());

    let (mut receipt, policy) = (old.receipts.first().unwrap().clone(), policy(&new, "none"));
    assert!(proof(&old, &receipt).verify(&policy, None).is_err());
    assert!(proof(&new, &receipt).verify(&policy, None).unwrap().is_retired);
    receipt.time_ms += 1;
    assert!(proof(&new, &receipt).verify(&policy, None).is_err());
}

#[test]
fn a_custodian_that_copies_a_key_neither_stops_the_audit_nor_accuses_its_owner() {
    let (_, mut w) = old_and_new();
    let copied = w.logs[0].key_period().witness_key;
    w.parties[3].keys.present.as_mut().unwrap().witness_key = copied;
    let audit = w.audit();
    assert!(claims(&audit).is_empty(), "{:?}", audit.findings);
    assert!(audit.inconclusive.iter().any(|u| u.what.contains("no valid answer of sg")));
    let [ch, sg] = ["ch", "sg"].map(|name| witness_vkey(&D, &custodian(name), copied.0));
    let text = format!("witness ch {ch}\nwitness sg {sg}\nquorum none\n");
    assert!(TlogPolicy::parse(text.as_bytes()).is_err());
    assert!(TlogPolicy::parse_self_declared(text.as_bytes()).is_ok());
}
