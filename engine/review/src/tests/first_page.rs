//! What the first page of a report claims: shreds, shared officers, and the count of checks.

use super::super::*;
use super::world::*;
use quorate_authz::officers::{Action, testkit as kit};
use quorate_log::{Event, KeyOutcome};

const LATE: u64 = T0 + 12 * DAY;

fn verdict(audit: &Audit) -> Verdict {
    Verdict::new(&audit.checklist, &audit.findings, audit.open())
}

fn shred(log: &mut Made, at_ms: u64, key: u8) {
    log.put_decision("shred", at_ms, |l| l.keys(CHAT, &[key], KeyOutcome::Destroyed));
}

fn appoint(log: &mut Made, officers: &[u8]) {
    for n in officers {
        log.decide(LATE, Action::AddOfficer { officer: kit::officer(*n) }, &[1, 2, *n]);
    }
}

#[test]
fn a_shredded_share_counts_as_missing() {
    let mut w = World::honest();
    for (at, code, lost) in [(0, "margin_lost", 0), (1, "key_lost", 1), (2, "key_lost", 1)] {
        shred(&mut w.logs[at], LATE, 3);
        assert_eq!(w.codes(), [code]);
        let audit = w.audit();
        assert_eq!(verdict(&audit).with_findings, [Check::FaultTolerance]);
        let figures = report(&audit, &w.parties, &w.files()).figures;
        let total = |name| figures.iter().find(|f| f.name == name).unwrap().all;
        assert_eq!(["keys_shredded", "keys_lost"].map(total), [Some(1), Some(lost)]);
    }
}

#[test]
fn a_shred_counts_at_once_and_until_its_key_is_no_longer_needed() {
    let mut w = World::honest();
    w.logs.iter_mut().for_each(|log| log.store(NOW - 2, CHAT, &[70]));
    shred(&mut w.logs[0], NOW - 1, 70);
    assert_eq!(w.codes(), ["margin_lost"]);
    w.logs[1].put(Event::Abandon {}, NOW - 1, |l| l.keys(CHAT, &[70], KeyOutcome::Destroyed));
    assert_eq!(w.codes(), [""; 0]);
}

#[test]
fn a_key_stays_lost_if_it_was_shredded_while_it_was_needed() {
    for (shred_ms, codes) in [(NOW - 3, &["key_lost"][..]), (NOW - 1, &[])] {
        let mut w = World::honest();
        w.logs.iter_mut().for_each(|log| log.store(NOW - 4, CHAT, &[70]));
        w.logs[..2].iter_mut().for_each(|log| shred(log, shred_ms, 70));
        let before = w.audit().findings.remove(0);
        w.logs[2].put(Event::Abandon {}, NOW - 2, |l| l.keys(CHAT, &[70], KeyOutcome::Destroyed));
        assert_eq!(w.codes(), codes);
        assert!(w.audit().findings.iter().all(|f| f.code != Code::KeyLost || f.id == before.id));
    }
}

#[test]
fn lost_keys_and_restores_are_unknown_without_their_inputs() {
    let (w, mut files) = (World::honest(), World::honest().files());
    files.0.retain(|name, _| !name.starts_with("homes/"));
    let figures = report(&w.audit_of(&files).unwrap(), &w.parties, &files).figures;
    let total = |name| figures.iter().find(|f| f.name == name).unwrap().all;
    assert_eq!(["keys_lost", "restores"].map(total), [None, None]);
}

#[test]
fn officers_who_are_or_were_a_quorum_at_enough_custodians_are_found() {
    let mut w = World::honest();
    appoint(&mut w.logs[0], &[8, 9]);
    appoint(&mut w.logs[1], &[8]);
    let audit = w.audit();
    assert!(audit.clean(), "{:#?}", audit.findings);
    assert_eq!(audit.findings[0].code, Code::SharedGround);

    appoint(&mut w.logs[1], &[9]);
    let audit = w.audit();
    let [finding] = &audit.findings[..] else { panic!("{:#?}", audit.findings) };
    assert_eq!((finding.code, finding.whom.as_str()), (Code::SameOfficers, "ch, is"));
    assert!(finding.what.contains("(officer 8, officer 9)") && finding.what.contains("every chat"));
    assert_eq!(verdict(&audit).with_findings, [Check::Placement]);

    let mut removed = w.clone();
    removed.logs[1].decide(LATE, Action::RemoveOfficer { officer: kit::id(9) }, &[1, 2]);
    assert_eq!(removed.audit().findings, audit.findings);
    // An acknowledgement must not cover a third custodian.
    appoint(&mut w.logs[2], &[8, 9]);
    assert_ne!(w.audit().findings[0].id, finding.id);
}

#[test]
fn shared_officers_who_cannot_decide_at_two_custodians_are_only_noted() {
    let mut w = World::honest();
    w.logs[1].decide(LATE, Action::SetQuorum { quorum: 3 }, &[1, 2]);
    appoint(&mut w.logs[0], &[8, 9]);
    for n in [8, 9] {
        w.logs[1].decide(LATE, Action::AddOfficer { officer: kit::officer(n) }, &[1, 2, 3, n]);
    }
    assert_eq!(w.codes(), [""; 0]);
    w.logs[1].decide(LATE, Action::SetQuorum { quorum: 2 }, &[1, 2, 3]);
    assert_eq!(w.codes(), ["same_officers"]);
}

#[test]
fn the_verdict_counts_only_checks_that_were_made_and_names_the_others() {
    let w = World::honest();
    let mut audit = w.audit();
    let clean = verdict(&audit);
    assert_eq!(clean.not_applicable, [Check::History, Check::Programs]);
    let (passed, all) = (Check::ALL.len() - 2, Check::ALL.len());
    let text = format!(
        "{passed} of {all} checks found no broken rule. Not made, because not applicable: \
         comparison with the last audit; programs of the nodes."
    );
    assert_eq!(clean.to_string(), text);
    audit.more = 1;
    assert_eq!(verdict(&audit).passed, []);

    let mut files = w.files();
    files.0.remove(&home_file(&home(), DRILL));
    let partial = verdict(&w.audit_of(&files).unwrap());
    assert_eq!((partial.passed.len(), partial.not_possible), (passed - 1, vec![Check::Drill]));
}
