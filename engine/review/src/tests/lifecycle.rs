//! The lifecycle of findings, and the transparency report.

use super::super::*;
use super::world::*;
use quorate_authz::auditor::Auditor;
use quorate_authz::officers::{Action, testkit as kit};
use quorate_core::types::PublicKey;
use quorate_log::{Event, HexBytes};
use std::collections::BTreeSet;

fn states(kept: &[TrackedFinding]) -> Vec<(&str, &'static str)> {
    let name = |s: &FindingState| match s {
        FindingState::Open => "open",
        FindingState::Acknowledged => "acknowledged",
        FindingState::Remedied { .. } => "remedied",
        FindingState::Expired { .. } => "expired",
    };
    let all = kept.iter().map(|k| (k.finding.code.name(), name(&k.state)));
    all.collect()
}

/// Admits the auditor at one custodian.
pub(super) fn admit(log: &mut Made) {
    let auditor = Auditor {
        name: "Treuhand".into(),
        public: PublicKey(kit::key(9).public()),
        expires_ms: NOW,
    };
    log.decide(T0 + 11 * DAY, Action::AdmitAuditor { auditor }, &[1, 2]);
}

/// Audits with an acknowledgement of `finding` that is filed under `id`.
fn acknowledged(w: &World, finding: &Finding, id: &str) -> Audit {
    let signed = Acknowledgement::sign(&kit::key(9), &D, finding, ("Ada", "known"), NOW).unwrap();
    let mut files = w.files();
    files.0.insert(ACKNOWLEDGEMENTS.into(), serde_json::json!({id: signed}).to_string().into());
    w.audit_of(&files).unwrap()
}

#[test]
fn an_acknowledgement_needs_an_auditor_of_most_custodians_and_covers_one_finding() {
    let mut w = World::honest();
    w.receipts = w.receipts.iter().skip(2).cloned().collect();
    let found = w.audit().findings;
    admit(&mut w.logs[0]);
    assert_eq!(acknowledged(&w, &found[0], &found[0].id).open(), 2);
    admit(&mut w.logs[1]);
    assert_eq!(acknowledged(&w, &found[0], &found[0].id).open(), 1);
    assert_eq!(acknowledged(&w, &found[0], &found[1].id).open(), 2);
    assert!(Acknowledgement::sign(&kit::key(9), &D, &found[0], ("a\nreason b", "c"), NOW).is_err());
}

#[test]
fn a_log_that_cannot_be_trusted_cannot_be_acknowledged() {
    let mut w = World::honest();
    w.logs.iter_mut().for_each(admit);
    let mut files = w.files();
    files.0.insert("logs/ch/checkpoint".into(), w.logs[1].checkpoint().to_string().into());
    let finding = w.audit_of(&files).unwrap().findings.remove(0);
    let signed = Acknowledgement::sign(&kit::key(9), &D, &finding, ("Ada", "known"), NOW).unwrap();
    files.0.insert(
        ACKNOWLEDGEMENTS.into(),
        serde_json::json!({&finding.id: signed}).to_string().into(),
    );
    let audit = w.audit_of(&files).unwrap();
    assert!(select_open(&audit, "log_not_believed").unwrap_err().contains("true log of ch"));
}

#[test]
fn an_id_changes_with_new_evidence_and_not_with_more_traffic() {
    let mut w = World::honest();
    let rewrite = |w: &mut World| {
        w.audited();
        w.logs[2].lines[0].entry.blinding.0[0] ^= 1;
    };
    // Each call adds a key that two custodians hold, and one that is lost.
    let findings = |w: &mut World, n: u8| {
        w.logs[2].store(T0 + 11 * DAY, OTHER, &[n, n + 1]);
        w.logs[1].store(T0 + 11 * DAY, OTHER, &[n]);
        let all = w.audit().findings;
        [Code::LogRewritten, Code::MarginLost, Code::KeyLost]
            .map(|code| all.iter().find(|f| f.code == code).unwrap().clone())
    };
    rewrite(&mut w);
    let (before, after) = (findings(&mut w, 80), findings(&mut w, 70));
    assert!(before.iter().zip(&after).all(|(a, b)| a.what != b.what));
    assert_eq!([0, 1, 2].map(|n| before[n].id == after[n].id), [true, false, false]);
    rewrite(&mut w);
    assert_ne!(findings(&mut w, 60)[0].id, before[0].id);
}

#[test]
fn a_finding_is_open_acknowledged_remedied_and_open_again() {
    let mut w = World::honest();
    w.logs.iter_mut().for_each(admit);
    let receipt = w.receipts.pop_first().unwrap();
    let hidden = w.audit();
    let kept = renew(renew(Vec::new(), &hidden), &hidden);
    assert_eq!(states(&kept), [("release_without_receipt", "open")]);
    let finding = &hidden.findings[0];
    assert!(select_open(&hidden, &finding.id[..3]).is_err());
    assert_eq!(select_open(&hidden, &finding.id[..8]), Ok(vec![finding]));
    let answered = acknowledged(&w, finding, &finding.id);
    assert!(select_open(&answered, "release_without_receipt").is_err());
    let kept = renew(kept, &answered);
    assert_eq!(states(&kept), [("release_without_receipt", "acknowledged")]);

    // A finding is not remedied while its custodian goes unaudited.
    w.receipts.insert(receipt.clone());
    let mut blind = w.files();
    blind.0.retain(|name, _| !name.starts_with("logs/ch/"));
    let blind = w.audit_of(&blind).unwrap();
    assert!(!blind.clean() && blind.findings.is_empty());
    let kept = renew(kept, &blind);
    assert_eq!(states(&kept), [("release_without_receipt", "acknowledged")]);
    let kept = renew(kept, &w.audit());
    assert_eq!(states(&kept), [("release_without_receipt", "remedied")]);
    w.receipts.remove(&receipt);
    let kept = renew(kept, &w.audit());
    assert_eq!(states(&kept), [("release_without_receipt", "open")]);
}

#[test]
fn a_finding_is_not_remedied_by_the_expiry_of_its_evidence() {
    let mut w = World::honest();
    let receipt = w.receipts.pop_first().unwrap();
    let kept = renew(Vec::new(), &w.audit());
    w.receipts.insert(receipt.clone());
    let (mut files, mut later) = (w.files(), w.audit());
    assert_eq!(states(&renew(kept.clone(), &later)), [("release_without_receipt", "remedied")]);

    let about: AuditInfo = read_json(&files, ABOUT).unwrap().unwrap();
    files.0.insert(ABOUT.into(), json(&AuditInfo { made_ms: NOW + 365 * DAY, ..about }));
    later.logs = w.audit_of(&files).unwrap().logs;
    assert!(later.logs[&receipt.custodian].fields_from > receipt.entry);
    let kept = renew(kept, &later);
    assert_eq!(states(&kept), [("release_without_receipt", "expired")]);
    assert_eq!(renew(kept.clone(), &w.audit()), kept, "a clock that is set back changes nothing");

    // A young entry can depend on old ones, too.
    let mut finding = Finding { entries: vec![u64::MAX], ..kept[0].finding.clone() };
    let state_of = |finding: &Finding| {
        let open =
            TrackedFinding { finding: finding.clone(), state: FindingState::Open, ..kept[0] };
        states(&renew(vec![open], &later))[0].1
    };
    assert_eq!(state_of(&finding), "remedied");
    (finding.severity, finding.claim) = (Severity::Breach, Claim::Proven);
    assert_eq!(state_of(&finding), "expired");
}

#[test]
fn invented_receipts_do_not_crowd_out_the_findings_about_a_custodian() {
    let mut w = World::honest();
    w.logs[0].last().disclosed_fields.clear();
    let real = w.receipts.first().unwrap().clone();
    let invented = |entry| ReceiptLine { entry, custodian: custodian("sg"), ..real.clone() };
    w.receipts.extend((1_000..11_000).map(invented));
    let audit = w.audit_of(&w.files()).unwrap();
    assert!(audit.more > 0 && audit.findings.iter().any(|f| f.code == Code::FieldWithheld));
}

#[test]
fn what_is_missing_is_inconclusive_and_never_clean() {
    let w = World::honest();
    for left_out in [
        "logs/ch/checkpoint",
        "logs/ch/tile/entries/",
        "logs/ch/openings/0",
        "logs/ch/tile/0/",
        "homes/ae/policies.json",
    ] {
        let mut files = w.files();
        files.0.retain(|name, _| !name.starts_with(left_out));
        let audit = w.audit_of(&files).unwrap();
        assert!(!audit.clean() && !audit.inconclusive.is_empty(), "{left_out}");
        let found = audit.findings.iter().find(|f| f.counts());
        assert_eq!(found, None, "{left_out}");
    }
    assert!(w.audit_of(&Named::default()).is_err());
}

#[test]
fn every_code_has_a_name_of_its_own_that_json_keeps() {
    let names: BTreeSet<_> = Code::ALL.iter().map(|c| c.name()).collect();
    assert_eq!(names.len(), Code::ALL.len());
    for code in Code::ALL {
        let json = serde_json::to_string(code).unwrap();
        assert_eq!(json, format!("{:?}", code.name()));
        assert_eq!(serde_json::from_str::<Code>(&json).unwrap(), *code);
    }
}

#[test]
fn the_report_counts_its_period_and_each_order_once() {
    let w = World::honest();
    let files = w.files();
    let of = |from_ms, to_ms| {
        let asked = AuditRequest {
            threads: 2,
            files: &files,
            parties: &w.parties,
            trust: &w.trust(),
            results: None,
            registers: &registers(&[]),
            period: Period { from_ms, to_ms },
        };
        report(&examine(&asked).unwrap(), &w.parties, &files)
    };
    let all = of(0, NOW);
    let figure = |r: &Report, name: &str| {
        let found = r.figures.iter().find(|f| f.name == name).unwrap();
        (found.all, found.claim)
    };
    assert_eq!(figure(&all, "released"), (Some(10), Claim::Proven));
    // Two custodians answered two requests under the same grant.
    assert_eq!(figure(&all, "opened_read"), (Some(1), Claim::Declared));
    assert_eq!(figure(&all, "chats_disclosed").0, Some(1));
    // Three custodians received the same order, and two executed it.
    assert_eq!(figure(&all, "orders_received"), (Some(1), Claim::Attested));
    assert_eq!(figure(&all, "orders_executed").0, Some(1));
    assert_eq!(figure(&all, "records_disclosed").0, None);
    let by_day: u64 = all.by_day.values().flat_map(|d| d.values()).sum();
    assert_eq!(by_day, 2);
    let part = of(T0 + 8 * DAY, T0 + 9 * DAY);
    assert_eq!(figure(&part, "released").0, Some(4));
    assert_eq!(figure(&part, "orders_received").0, Some(0));
    assert_eq!(figure(&part, "orders_executed").0, Some(1));
    let json = serde_json::to_string(&all).unwrap();
    assert_eq!(serde_json::from_str::<Report>(&json).unwrap(), all);
}

#[test]
fn the_report_says_what_nodes_say_that_they_run() {
    let mut w = World::honest();
    let log = &mut w.logs[0];
    let then = T0 + 11 * DAY;
    let start = |log: &mut Made, at_ms, node, n| {
        let (binary, config) = (HexBytes([n; 32]), HexBytes([9; 32]));
        log.put(Event::NodeStarted { node, build: "0.9.0".into(), binary, config }, at_ms, |_| {})
    };
    let vote = |log: &mut Made, at_ms, voters: &[u64]| {
        log.put(Event::Voters { voters: voters.into() }, at_ms, |_| {});
    };
    vote(log, then, &[1, 2]);
    start(log, then + 1, 1, 1);
    start(log, then + 2, 2, 1);
    let newest = start(log, then + 3, 1, 2);
    vote(log, then + 4, &[1, 3]);
    start(log, then + 9, 3, 2);
    let files = w.files();
    let of = |to_ms| {
        let period = Period { from_ms: 0, to_ms };
        let (trust, results) = (&w.trust(), None);
        let (files, parties) = (&files, &w.parties[..]);
        let asked = AuditRequest {
            threads: 2,
            files,
            parties,
            trust,
            results,
            registers: &registers(&[]),
            period,
        };
        let all = report(&examine(&asked).unwrap(), parties, files).logs;
        let runs = all[&custodian(w.logs[0].name)].running.clone().into_iter();
        let one = |(node, r): (u64, NodeSoftware)| (node, r.binary.0[0], r.entry);
        runs.map(one).collect::<Vec<_>>()
    };
    assert_eq!(of(then), []);
    let before: Vec<_> = of(then + 4).iter().map(|r| r.0).collect();
    assert_eq!(before, [1, 2]);
    // Node 2 votes no more; node 3 started after the period.
    assert_eq!(of(then + 9), [(1, 2, newest)]);
}
