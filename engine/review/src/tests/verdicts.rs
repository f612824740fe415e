//! Officers' decisions, rollbacks, witnesses, dates and missing inputs.

use super::super::*;
use super::world::*;
use quorate_authz::officers::{Action, RosterRecovery, Statement, ThawScope, testkit as kit};
use quorate_core::types::{CheckpointRef, LogRoot};
use quorate_log::{EntryKind, Event, KeyOutcome};

const LATE: u64 = T0 + 12 * DAY;
const THAW: Action = Action::Thaw { scope: ThawScope::All };
const NONE: [&str; 0] = [];

fn after(attack: impl FnOnce(&mut Made)) -> Vec<&'static str> {
    let mut w = World::honest();
    attack(&mut w.logs[0]);
    w.journal();
    w.codes()
}

#[test]
fn a_result_that_lacks_an_opened_key_is_inconclusive() {
    let w = World::honest();
    let mut part = w.result();
    part.keys.pop_last().unwrap();
    let audit = examine(&AuditRequest {
        threads: 2,
        files: &w.files(),
        parties: &w.parties,
        trust: &w.trust(),
        results: Some(&[part]),
        registers: &registers(&[]),
        period: Period::ALL,
    })
    .unwrap();
    assert!(audit.inconclusive.iter().any(|gap| gap.check == Check::OrderResults));
    assert!(audit.findings.is_empty() && audit.disclosed.is_none());
}

#[test]
fn every_file_of_a_clean_audit_is_missed_and_blames_nobody() {
    let mut w = World::honest();
    w.audited();
    let all = w.files();
    assert!(w.audit().clean());
    for name in all.0.keys().filter(|name| *name != ABOUT) {
        let mut files = all.clone();
        files.0.remove(name);
        let audit = w.audit_of(&files).unwrap();
        assert_eq!(audit.findings, [], "{name}");
        assert!(!audit.clean(), "{name}");
        assert!(audit.checklist.iter().any(|item| item.state == CheckState::NotPossible), "{name}");
    }
}

#[test]
fn a_decision_needs_the_signatures_of_the_officers_that_the_log_admitted() {
    let add = || Action::AddOfficer { officer: kit::officer(9) };
    let admitted = after(|log| {
        log.decide(LATE, add(), &[1, 2, 9]);
        log.decide(LATE, THAW, &[1, 9]);
    });
    assert_eq!(admitted, NONE);
    let attacks: [&dyn Fn(&mut Made); 9] = [
        &|log| _ = log.decide(LATE, THAW, &[1, 9]),
        &|log| _ = log.decide(LATE, add(), &[1, 9]),
        &|log| log.decide(LATE, add(), &[1, 2, 9]).signed = None,
        &|log| log.decide(LATE, THAW, &[1, 2]).signatures[1].1 = "00".repeat(64),
        &|log| log.decide(LATE, THAW, &[1, 2]).policy = Some(policy().id()),
        &|log| {
            log.decide(LATE, Action::RemoveOfficer { officer: kit::id(2) }, &[1, 3]);
            log.decide(LATE, THAW, &[1, 2]);
        },
        &|log| {
            log.decide(LATE, Action::SetQuorum { quorum: 3 }, &[1, 2]);
            log.decide(LATE, THAW, &[1, 2]);
        },
        &|log| {
            let first = log.decide(LATE, THAW, &[1, 2]).clone();
            log.put(Event::OfficerProposal(first), LATE, |_| {});
        },
        &|log| _ = log.signed(Event::OfficerBootstrap, LATE, &kit::bootstrap(2, 2), &[1, 2]),
    ];
    for (n, attack) in attacks.into_iter().enumerate() {
        assert_eq!(after(attack), ["decision_unauthorised"], "case {n}");
    }
}

#[test]
fn replaced_officers_are_compared_with_the_logs_of_the_endorsers() {
    let Statement::Bootstrap(mut appointment) = kit::bootstrap(2, 2) else { unreachable!() };
    appointment.recovery = Some(RosterRecovery { replaces: 1, expires_ms: NOW });
    let replaced = |cited: &[&str], endorsing: &[usize]| {
        let mut w = World::honest();
        for at in endorsing {
            let appointment = Box::new(appointment.clone());
            w.logs[*at].decide(LATE, Action::EndorseOfficers { appointment }, &[1, 2]);
        }
        w.logs[0].decide(LATE, kit::approve_custodians(&policy()), &[1, 2]);
        let statement = Statement::Bootstrap(appointment.clone());
        w.logs[0].signed(Event::OfficerRecovery, LATE, &statement, &[1, 2]).endorsed_by =
            cited.iter().map(|name| custodian(name)).collect();
        w.codes()
    };
    assert_eq!(replaced(&["is", "sg"], &[1, 2]), ["officers_replaced"]);
    for cited in [&["is", "sg"][..], &["is", "is"], &["is", "ch"], &[]] {
        assert_eq!(replaced(cited, &[0, 1]), ["endorsement_missing", "officers_replaced"]);
    }
}

#[test]
fn a_rollback_that_a_log_conceals_is_found_in_the_logs_of_its_witnesses() {
    let checkpoint = CheckpointRef { log: custodian("ch"), size: 99, root: LogRoot([1; 32]) };
    let accept = || Action::AcceptCheckpoint { checkpoint: checkpoint.clone() };
    let mut w = World::honest();
    let lost = Event::CheckpointLost { checkpoint: Some(checkpoint.clone()), kept: Some(20) };
    w.logs[0].put(lost, LATE, |_| {});
    w.logs[1].decide(LATE, accept(), &[1, 2]);
    let found = w.audit().findings;
    assert!(found.len() == 1 && found[0].what.contains("entries 20 to 98"), "{found:?}");
    w.logs[1].decide(LATE + DAY, accept(), &[1, 2]);
    assert!(w.audit().findings[1].what.contains("do not say what was lost"));
}

#[test]
fn a_release_that_is_logged_as_a_refusal_is_found() {
    let concealed = after(|log| {
        log.read(LATE, 7, &[1]);
        log.lines.last_mut().unwrap().entry.keys[0].outcome = KeyOutcome::NotHeld;
    });
    assert_eq!(concealed, ["release_logged_as_refusal"]);
}

#[test]
fn a_witness_cannot_accuse_a_log_without_its_signature() {
    let w = World::honest();
    let mut longer = w.logs[0].clone();
    longer.freeze(LATE, EntryKind::Freeze);
    let answered = |note| {
        let mut files = w.files();
        let answer = w.logs[1].cosign(note).to_string();
        files.0.insert(witness_file(&custodian("ch"), "is"), answer.into());
        w.audit_of(&files).unwrap()
    };
    assert_eq!(answered(longer.checkpoint()).findings[0].code, Code::LogOutdated);
    let invented = quorate_log::publish::Note::unsigned(longer.checkpoint().text().to_owned());
    let audit = answered(invented.unwrap());
    assert!(audit.findings.is_empty() && !audit.clean());
    assert_eq!(audit.date.claim, Claim::Declared);
}

#[test]
fn a_wrong_clock_or_an_old_journal_blames_nobody() {
    let mut w = World::honest();
    // The home has not journalled this release yet, and other shares of the key are in transit.
    w.logs[0].read(NOW - 1000, 7, &[1]);
    w.logs[0].store(NOW - 1000, CHAT, &[70]);
    let dated = |w: &World, made_ms, journal_ms| {
        let mut files = w.files();
        let about: AuditInfo = read_json(&files, ABOUT).unwrap().unwrap();
        let about = AuditInfo { made_ms, journals_ms: [(home(), journal_ms)].into(), ..about };
        files.0.insert(ABOUT.into(), serde_json::to_vec(&about).unwrap());
        let audit = w.audit_of(&files).unwrap();
        assert_eq!(
            (audit.findings, audit.date),
            (vec![], AuditDate { ms: NOW, claim: Claim::Proven })
        );
        audit.inconclusive.iter().map(|u| u.check).collect::<Vec<_>>()
    };
    assert_eq!(dated(&w, NOW + 240_000, NOW + 240_000), []);
    for clock_ms in [NOW - HOUR, NOW + 60 * DAY] {
        assert_eq!(dated(&w, clock_ms, clock_ms), [Check::Date]);
    }
    w.logs[1].read(NOW - HOUR, 7, &[1]);
    assert_eq!(dated(&w, NOW, NOW - 2 * HOUR), []);
    assert_eq!(dated(&w, NOW, NOW - 2 * DAY), [Check::Policies]);
}

#[test]
fn undeclared_providers_are_unknown_and_not_the_same() {
    let mut w = World::honest();
    w.parties.iter_mut().for_each(|party| party.provider = "undeclared".into());
    let audit = w.audit();
    assert_eq!((audit.findings.len(), audit.inconclusive.len()), (0, 4));
}
