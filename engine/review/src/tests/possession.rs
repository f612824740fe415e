//! Possession checks, decoys, drills, and the documents behind orders.

use super::super::*;
use super::world::*;
use quorate_authz::officers::DocumentHash;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::sharing::{commitment, possession};
use quorate_core::types::*;
use quorate_log::{Event, *};
use quorate_protocol::api::drills::ShareAnswer;
use quorate_protocol::possession::{Found, PossessionAnswer, PossessionRequest, ShareFound};
use std::collections::{BTreeMap, BTreeSet};

const NONCE: HexBytes<32> = HexBytes([0x4e; 32]);
const LATE: u64 = T0 + 12 * DAY;
/// Keys that all three custodians hold in the honest world; the last one is a decoy's.
const ASKED: [u8; 4] = [1, 2, 3, 50];

fn share(name: &str, key: &KeyId) -> Share {
    Share(Secret::take(&mut [name.as_bytes()[0] ^ key.0[0]; 32]))
}

fn honest(name: &str, key: &KeyId) -> ShareFound {
    let proof = possession(&NONCE.0, key, &custodian(name), &share(name, key));
    ShareFound {
        key: *key,
        found: Found::Whole,
        proof: Some(HexBytes(proof)),
        newer: Vec::new(),
        destroyed: None,
    }
}

/// A custodian that has lost its shares and keeps only their metadata.
fn echo(name: &str, key: &KeyId) -> ShareFound {
    let mut kept = commitment(key, &custodian(name), &share(name, key));
    let proof = possession(&NONCE.0, key, &custodian(name), &Share(Secret::take(&mut kept)));
    ShareFound { proof: Some(HexBytes(proof)), ..honest(name, key) }
}

fn gone(found: Found) -> impl Fn(&str, &KeyId) -> ShareFound {
    move |_, key| ShareFound {
        key: *key,
        found,
        proof: None,
        newer: Vec::new(),
        destroyed: (found == Found::Destroyed).then_some(3),
    }
}

fn answer(log: &mut Made, how: &dyn Fn(&str, &KeyId) -> ShareFound) -> PossessionAnswer {
    let asked = PossessionRequest { nonce: NONCE, keys: ASKED.map(key).into() };
    let auditor = AuditorId([7; 32]);
    let question = HexBytes(asked.hash());
    let index = log.put(Event::Possession { auditor, question, checked: 4 }, LATE, |_| {});
    let at = EntryRef { index, leaf: [0; 32], time_ms: LATE };
    let shares = asked.keys.iter().map(|k| how(log.name, k)).collect();
    let (by, to): (SigningKey, _) = (log.key(), (auditor, &asked));
    PossessionAnswer::sign(&D, custodian(log.name), to, &at, shares, &by)
}

/// The home's report on the decoy's released shares.
fn decoys() -> Vec<DecoyShare> {
    let one = |name: &str| DecoyShare {
        home: home(),
        custodian: custodian(name),
        key: key(50),
        generation: 0,
        answer: ShareAnswer::Good,
        proof: honest(name, &key(50)).proof,
    };
    NAMES.map(one).into()
}

/// Checks all custodians; `how` sets the behaviour of the first.
fn checked(
    how: &dyn Fn(&str, &KeyId) -> ShareFound,
    decoys: Vec<DecoyShare>,
) -> (World, PossessionReport) {
    let mut w = World::honest();
    let (first, rest) = w.logs.split_first_mut().unwrap();
    let mut answers = vec![answer(first, how)];
    answers.extend(rest.iter_mut().map(|log| answer(log, &honest)));
    let report = PossessionReport { made_ms: LATE, answers, decoys, missing: Vec::new() };
    (w, report)
}

fn with<T: serde::Serialize>(w: &World, name: &str, report: &T) -> Audit {
    let mut files = w.files();
    let text = serde_json::to_vec(report).unwrap();
    files.0.insert(name.to_owned(), text);
    w.audit_of(&files).unwrap()
}

fn codes(audit: &Audit) -> Vec<&'static str> {
    let counts = audit.findings.iter().filter(|f| f.counts());
    let mut out: Vec<_> = counts.map(|f| f.code.name()).collect();
    out.sort_unstable();
    out
}

fn audited((w, report): (World, PossessionReport)) -> Audit {
    with(&w, &possession_file(0), &report)
}

#[test]
fn a_possession_check_is_no_newer_than_its_signed_answers() {
    let w = World::honest();
    let name = possession_file(0);
    let mut report: PossessionReport = read_json(&w.files(), &name).unwrap().unwrap();
    report.made_ms += 100 * DAY;
    assert_eq!(with(&w, &name, &report).possession.unwrap().made_ms, NOW);
}

#[test]
fn custodians_that_have_their_shares_are_clean() {
    let audit = audited(checked(&honest, decoys()));
    assert!(audit.clean(), "{:#?}\n{:?}", audit.findings, audit.inconclusive);
    let seen = audit.possession.unwrap();
    let ch = seen.found[&custodian("ch")];
    assert_eq!((ch.asked, ch.whole, ch.decoys), (4, 4, 1));
    let margins: Vec<_> = seen.margins.iter().map(|m| (m.margin, m.keys)).collect();
    assert_eq!((margins, seen.lost.len()), (vec![(Some(1), 4)], 0));
}

#[test]
fn a_share_that_was_silently_lost_is_found_with_the_first_lost_margin() {
    for found in [Found::Missing, Found::Damaged, Found::Destroyed] {
        let lost = |name: &str, k: &KeyId| match *k == key(2) || *k == key(3) {
            true => gone(found)(name, k),
            false => honest(name, k),
        };
        let audit = audited(checked(&lost, decoys()));
        assert_eq!(codes(&audit), ["margin_lost", "share_lost"], "{found:?}");
        let seen = audit.possession.unwrap();
        let first = &seen.lost[0];
        assert_eq!((first.key, first.margin, seen.lost.len()), (key(2), Some(0), 2));
        assert_eq!(first.lacking, BTreeSet::from([custodian("ch")]));
        let margins: Vec<_> = seen.margins.iter().map(|m| (m.margin, m.keys)).collect();
        assert_eq!(margins, [(Some(0), 2), (Some(1), 2)]);
    }
}

#[test]
fn another_lost_share_is_another_finding() {
    let ids = |n: u8| {
        let lost = |name: &str, k: &KeyId| match *k == key(n) {
            true => gone(Found::Missing)(name, k),
            false => honest(name, k),
        };
        let findings = audited(checked(&lost, decoys())).findings;
        Vec::from_iter(findings.into_iter().filter(Finding::counts).map(|f| f.id))
    };
    let (first, second) = (ids(2), ids(3));
    assert_eq!((first.len(), &first), (2, &ids(2)));
    assert!(first.iter().all(|id| !second.contains(id)));
}

#[test]
fn a_custodian_that_answers_from_stored_commitments_is_found_by_decoys_alone() {
    // Without decoys, a false claim of possession goes undetected.
    assert_eq!(codes(&audited(checked(&echo, Vec::new()))), [""; 0]);
    let audit = audited(checked(&echo, decoys()));
    // Once the custodian is caught, all its shares count as lost.
    let caught = ["margin_lost", "possession_false"];
    assert_eq!(codes(&audit), caught);
    assert_eq!(audit.possession.unwrap().lost.len(), 4);
    // A custodian that fails to release a valid share is also detected.
    for answer in [ShareAnswer::Lost, ShareAnswer::False] {
        let mut decoys = decoys();
        (decoys[0].answer, decoys[0].proof) = (answer, None);
        let found = codes(&audited(checked(&honest, decoys)));
        assert_eq!(found, caught, "{answer:?}");
    }
    // A temporary refusal is inconclusive.
    let mut decoys = decoys();
    (decoys[0].answer, decoys[0].proof) = (ShareAnswer::Refused, None);
    let audit = audited(checked(&honest, decoys));
    assert!(codes(&audit).is_empty() && !audit.clean());
}

#[test]
fn a_home_that_asks_for_replaced_shares_does_not_accuse_a_custodian() {
    let asking_for = |generation| {
        let mut decoys = decoys();
        (decoys[0].answer, decoys[0].proof, decoys[0].generation) =
            (ShareAnswer::Lost, None, generation);
        let (mut w, report) = checked(&honest, decoys);
        super::moves::refresh_key(&mut w, (OTHER, 50, LATE + DAY));
        audited((w, report))
    };
    let outdated = asking_for(0);
    assert_eq!(codes(&outdated), [""; 0]);
    let gap = outdated.inconclusive.iter().find(|gap| gap.what.contains("a move has replaced"));
    assert_eq!(gap.unwrap().whom, home().as_str());
    assert!(codes(&asking_for(1)).contains(&"possession_false"));
}

#[test]
fn an_answer_that_was_not_recorded_or_not_signed_does_not_pass() {
    let (mut w, report) = checked(&honest, decoys());
    let Event::Possession { question, .. } = &mut w.logs[0].last().entry.event else { panic!() };
    *question = HexBytes([0; 32]);
    let found = codes(&audited((w, report)));
    assert_eq!(found, ["possession_unrecorded"]);
    let (w, mut report) = checked(&honest, decoys());
    report.answers[0].entry += 1;
    let audit = audited((w, report));
    assert!(codes(&audit).is_empty() && !audit.clean());
    let (w, mut report) = checked(&honest, decoys());
    report.missing.push(Inconclusive::missing(Check::Possession, "ch", "it does not answer"));
    assert!(!audited((w, report)).clean());
}

/// A drill as an honest deployment gives it, with its releases in the logs.
fn drilled() -> (World, DrillReport) {
    let mut w = World::honest();
    let policy = policy();
    let mut tries = Vec::new();
    for set in drill_sets(&policy) {
        let opened = policy.satisfied_by(&set);
        let mut releases = BTreeSet::new();
        for log in w.logs.iter_mut().filter(|_| opened) {
            let id = custodian(log.name);
            if set.contains(&id) {
                let how = (EntryKind::Release, "drill");
                releases.insert((id, log.release(LATE, how, 9, (CHAT, &[1]))));
            }
        }
        tries.push(DrillAttempt {
            policy: policy.id(),
            set,
            opened,
            why: (!opened).then(|| "too few".into()),
            releases,
        });
    }
    w.journal();
    let report = DrillReport { made_ms: LATE, home: home(), chat: CHAT, tries };
    (w, report)
}

#[test]
fn a_drill_tries_every_smallest_set_and_every_largest_one_that_may_not() {
    let (w, report) = drilled();
    let audit = with(&w, &home_file(&home(), DRILL), &report);
    assert!(audit.clean(), "{:#?}\n{:?}", audit.findings, audit.inconclusive);
    let seen = audit.homes[&home()].drill.clone().unwrap();
    assert_eq!((seen.authorised, seen.unauthorised), ((3, 3), (3, 3)));
    assert_eq!(audit.logs[&custodian("ch")].tally.released["drill"], 2);

    type Change = fn(&mut DrillReport);
    let cases: [(&str, Change); 4] = [
        ("drill_failed", |p| p.tries[0].opened = false),
        ("drill_opened", |p| p.tries[3].opened = true),
        ("drill_contradicted", |p| {
            p.tries[0].releases = BTreeSet::from([(custodian("ch"), 2)]);
        }),
        // The home asked one more custodian than the drill specified.
        ("drill_contradicted", |p| {
            let other = p.tries[1].releases.clone();
            p.tries[0].releases.extend(other);
        }),
    ];
    for (code, change) in cases {
        let (w, mut report) = drilled();
        change(&mut report);
        let first = with(&w, &home_file(&home(), DRILL), &report);
        assert_eq!(codes(&first), [code]);
        report.made_ms += 1;
        assert_ne!(
            with(&w, &home_file(&home(), DRILL), &report).findings[0].id,
            first.findings[0].id
        );
    }
    let (w, mut report) = drilled();
    report.tries.remove(4);
    let audit = with(&w, &home_file(&home(), DRILL), &report);
    assert!(codes(&audit).is_empty() && !audit.clean());
}

#[test]
fn every_set_of_a_policy_is_opened_or_shut_as_its_drill_says() {
    let policy = policy();
    let sets = drill_sets(&policy);
    let all: Vec<CustodianId> = policy.custodians().into_iter().collect();
    for bits in 0u32..1 << all.len() {
        let of = |n: usize| bits >> n & 1 == 1;
        let set: BTreeSet<_> = (0..all.len()).filter(|n| of(*n)).map(|n| all[n].clone()).collect();
        let may = policy.satisfied_by(&set);
        // Every set contains a minimal set that succeeded, or is within a maximal set that failed.
        let is_listed = sets.iter().any(|s| match policy.satisfied_by(s) {
            true => may && s.is_subset(&set),
            false => !may && set.is_subset(s),
        });
        assert!(is_listed, "{set:?}");
    }
}

#[test]
fn an_executed_order_has_a_document_that_somebody_keeps_and_its_excess_is_counted() {
    let w = World::honest();
    let document = |n: u8| Document { hash: DocumentHash([n; 32]), name: "ruling.pdf".into() };
    let audit = with(&w, DOCUMENTS, &vec![document(1), document(2)]);
    assert!(audit.clean(), "{:#?}", audit.findings);
    let order = &audit.orders[0];
    assert_eq!((order.order, order.kept.as_deref()), (w.order, Some("ruling.pdf")));
    let fate = audit.logs[&custodian("ch")].tally.orders[&w.order];
    assert_eq!((fate.approvals, fate.keys, fate.beyond), (2, 2, 1));
    let missing = with(&w, DOCUMENTS, &vec![document(2)]);
    assert!(codes(&missing).is_empty() && missing.orders[0].kept.is_none());
    assert_eq!(missing.inconclusive[0].check, Check::OrderDocuments);
}

#[test]
fn two_shares_at_one_owner_after_a_policy_change_are_found() {
    let w = World::honest();
    let blocs = BTreeMap::new();
    let codes = |parties: &[Party]| -> Vec<&str> {
        let found = lint_placement(vec![(policy(), 1)], parties, &blocs);
        let counts = found.iter().filter(|f| f.counts());
        counts.map(|f| f.code.name()).collect()
    };
    assert_eq!(codes(&w.parties), [""; 0]);
    // The new policy counts a custodian that the owner of another one has bought since.
    let mut bought = w.parties.clone();
    bought[3].entity = bought[1].entity.to_uppercase();
    assert_eq!(codes(&bought), ["one_custodian", "opens_together"]);
}
