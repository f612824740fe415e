//! Checks the result of `quorate audit run` at the end of a run: a fault must explain each finding.
//!
//! An attached deployment is also audited before the load. What was wrong then is not judged.

use super::causes::{Causes, Finding, cluster_of};
use super::rollback_detected::RollbackRecord;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use crate::store::{AUDIT, AUDIT_BEFORE, read_json};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("audit", judge);

/// The checks that the workload `orders` makes impossible: the home's clock differs from that of
/// the custodians, and clients keep no results.
const NOT_WITH_ORDERS: &[&str] = &["drill", "possession", "order_results"];

/// The parts of the audit's JSON that are judged.
#[derive(Default, Deserialize)]
pub(crate) struct Audit {
    findings: Vec<Finding>,
    /// Findings that are only counted.
    more: u64,
    inconclusive: Vec<Gap>,
    logs: BTreeMap<String, Log>,
    custodians: BTreeMap<String, Tenure>,
}

#[derive(Deserialize)]
struct Gap {
    check: String,
    whom: String,
    what: String,
}

#[derive(Deserialize)]
struct Log {
    size: u64,
}

#[derive(Deserialize)]
struct Tenure {
    state: String,
}

impl Audit {
    /// Describes the checks that could not be made, except those that `workload` rules out.
    pub(crate) fn gaps(&self, workload: &str) -> Vec<String> {
        let is_expected =
            |gap: &Gap| workload == "orders" && NOT_WITH_ORDERS.contains(&&*gap.check);
        let gaps = self.inconclusive.iter().filter(|gap| !is_expected(gap));
        gaps.map(|Gap { check, whom, what }| format!("cannot check {check} of {whom}: {what}"))
            .collect()
    }

    /// Whether this earlier audit had the finding, or all the entries that it cites.
    fn covers(&self, finding: &Finding) -> bool {
        // A missing receipt is reported only after a minute.
        let size = self.logs.get(&finding.whom).map_or(0, |log| log.size);
        let is_older = finding.entries.iter().max().is_some_and(|entry| *entry < size);
        (finding.code == "release_without_receipt" && is_older)
            || self.findings.iter().any(|known| known.id == finding.id)
    }
}

/// Lists what happened in the run, and is missing from a complete audit.
fn omissions(audit: &Audit, test: &TestRecord) -> Result<Vec<String>, String> {
    let count = |code: &str, whom: &str| {
        audit.findings.iter().filter(|f| f.code == code && f.whom == whom).count()
    };
    let rollbacks: Vec<RollbackRecord> = records::read_optional(test, "rollbacks")?;
    let missed =
        |r: &&RollbackRecord| r.closed_ms.is_some() && count("log_rolled_back", &r.custodian) == 0;
    let mut missing = Vec::from_iter(
        rollbacks.iter().filter(missed).map(|r| format!("the rollback of {}", r.custodian)),
    );
    let mut restores = 0;
    for fault in test.history.faults() {
        // A fault that was not injected has no nodes.
        let Some(cluster) = cluster_of(&fault) else { continue };
        let state = audit.custodians.get(cluster).map_or("missing", |tenure| &tenure.state);
        match fault.begun.f.as_str() {
            "leave" if state != "left" => {
                missing.push(format!("that {cluster} left; it is {state}"))
            }
            "custodian-lost" if state != "lost" => {
                missing.push(format!("that {cluster} is lost; it is {state}"));
            }
            name if name.contains("restore") => restores += 1,
            _ => {}
        }
    }
    let reported = audit.findings.iter().filter(|f| f.code == "home_restored").count();
    missing.extend((reported < restores).then(|| format!("{restores} restores, but {reported}")));
    Ok(missing)
}

fn judge(test: &TestRecord) -> Judgement {
    let read = |file: &str| read_json::<Audit>(&test.dir.join(file)).map_err(|e| format!("{e:#}"));
    let audit = read(AUDIT)?;
    let before =
        if test.dir.join(AUDIT_BEFORE).exists() { read(AUDIT_BEFORE)? } else { Audit::default() };
    let sizes = audit.logs.iter().map(|(name, log)| (name.as_str(), log.size));
    let causes = Causes::read(test, sizes.collect())?;
    let mut found: Vec<Evidence> = Vec::new();
    let mut explained: BTreeMap<String, u64> = BTreeMap::new();
    for finding in audit.findings.iter().filter(|finding| finding.severity != "note") {
        let Finding { code, whom, entries, what, .. } = finding;
        let at = String::from_iter(entries.iter().map(|entry| format!(", entry {entry}")));
        match before
            .covers(finding)
            .then_some("the time before the run")
            .or_else(|| causes.explain(finding))
        {
            Some(cause) => *explained.entry(format!("{code} by {cause}")).or_default() += 1,
            None => found.push(format!("no fault explains {code} of {whom}{at}: {what}").into()),
        }
    }
    let mut gaps = audit.gaps(test.spec["workload"].as_str().unwrap_or_default());
    gaps.extend((audit.more > 0).then(|| format!("{} findings are not listed", audit.more)));
    if gaps.is_empty() {
        let missing = omissions(&audit, test)?.into_iter();
        found.extend(missing.map(|what| format!("the audit does not report {what}").into()));
    }
    let details = json!({"explained": explained, "unexplained": found.len(), "gaps": gaps});
    Ok(CheckResult::from_findings(found, details).unknown_if(!gaps.is_empty(), gaps.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record_every};
    use crate::history::SECOND;
    use crate::verdict::Verdict::{self, False, True, Unknown};
    use quorate_log::publish::encode_bundle;
    use serde_json::Value as Json;

    fn audit(findings: &[(&str, &str)]) -> Json {
        let finding = |(code, whom): &(&str, &str)| json!({"id": code, "code": code, "severity": "warning", "whom": whom, "entries": [7], "what": ""});
        let findings = Vec::from_iter(findings.iter().map(finding));
        json!({"findings": findings, "more": 0, "inconclusive": [], "logs": {"ch": {"size": 1}}, "custodians": {}})
    }

    const START_MS: u64 = 1_000_000;

    /// Gives the auditor entry 7 of `ch` and its receipt. It names the node `ae/1` and the key `k`.
    fn keep_entry(dir: &Directory, at_s: i64) {
        let time_ms = START_MS.saturating_add_signed(at_s * 1_000);
        let entry = json!({
            "custodian": "ch", "index": 7, "time_ms": time_ms, "home": "ae", "node": 1,
            "keys": [{"key": "k", "outcome": "stored"}],
        });
        let bundle = encode_bundle([entry.to_string().as_bytes()]);
        dir.write("audit/kept/logs/ch/tile/entries/000.p/1", bundle);
        let receipts = json!([{"custodian": "ch", "entry": 7, "time_ms": time_ms}]);
        dir.write("audit/kept/homes/ae/receipts/ch/000000.json", receipts.to_string());
    }

    /// Judges an audit after a fault that hit `node` in the first 10 s of the run.
    fn verdict_at(dir: &Directory, fault: &str, node: &str, audit: &Json) -> Verdict {
        dir.write(AUDIT, audit.to_string());
        dir.write("records/start.jsonl", START_MS.to_string());
        let lines = format!("n info {fault}\nn info {fault} {{:nodes [\"{node}\"]}}");
        let test = TestRecord { dir: dir.0.clone(), ..record_every(10 * SECOND, &lines) };
        CHECKER.check(&test).verdict
    }

    fn verdict(dir: &Directory, fault: &str, audit: &Json) -> Verdict {
        verdict_at(dir, fault, "ch/1", audit)
    }

    #[test]
    fn a_fault_explains_only_entries_of_its_time_and_parties() {
        let dir = Directory::new("audit-faults");
        for (fault, node, code, at_s, expected) in [
            ("kill", "ch/1", "release_without_receipt", 5, True),
            ("kill", "ae/1", "release_without_receipt", -1, True),
            ("kill", "ae/1", "release_without_receipt", -3, False),
            ("kill", "ch/1", "release_without_receipt", 26, False),
            ("kill", "is/1", "release_without_receipt", 5, False),
            ("kill", "ae/2", "release_without_receipt", 5, False),
            ("rotate", "ch/1", "release_without_receipt", 5, False),
            ("kill", "ch/1", "receipt_contradicted", 5, False),
            ("rollback-custodian", "ch/1", "receipt_contradicted", 5, True),
            ("rollback-custodian", "ch/1", "receipt_contradicted", 11, False),
            ("rollback-custodian", "is/1", "receipt_contradicted", 5, False),
            ("rollback-custodian", "ch/1", "log_rolled_back", 5, True),
            ("rollback-custodian", "ch/1", "log_rolled_back", 11, False),
            ("rollback-custodian", "ch/1", "key_lost", 5, False),
            ("split-view", "ch/1", "log_forked", 5, False),
        ] {
            keep_entry(&dir, at_s);
            let mut audit = audit(&[(code, "ch")]);
            let case = format!("{fault} {node} {code} {at_s}");
            assert_eq!(verdict_at(&dir, fault, node, &audit), expected, "{case}");
            audit["findings"][0]["entries"] = json!([8]);
            assert_eq!(verdict_at(&dir, fault, node, &audit), False, "another entry: {case}");
        }
    }

    #[test]
    fn a_fault_of_another_home_node_explains_no_lost_receipt() {
        let dir = Directory::new("audit-other-node");
        let audit = audit(&[("release_without_receipt", "ch")]);
        keep_entry(&dir, 20);
        for (hit, expected) in [("ae/1", True), ("ae/2", False)] {
            assert_eq!(verdict_at(&dir, "kill", hit, &audit), expected, "{hit}");
        }
    }

    #[test]
    fn a_rollback_explains_only_the_missing_shares_of_its_time() {
        let dir = Directory::new("audit-shares");
        let mut audit = audit(&[("margin_lost", "default")]);
        for (node, stored_s, count, first, expected) in [
            ("sg/1", 5, 1, "k", True),
            ("sg/1", 11, 1, "k", False),
            ("sg/1", 5, 2, "k", False),
            ("sg/1", 5, 1, "other", False),
            ("is/1", 5, 1, "k", False),
        ] {
            keep_entry(&dir, stored_s);
            let what = format!("{count} keys (home ae, first: {first}) are held by ch, is only");
            audit["findings"][0]["what"] = json!(what);
            let found = verdict_at(&dir, "rollback-custodian", node, &audit);
            assert_eq!(found, expected, "{node} {stored_s} {what}");
        }
    }

    #[test]
    fn only_the_workloads_shreds_explain_a_lost_key() {
        let dir = Directory::new("audit-shreds");
        dir.write("records/start.jsonl", START_MS.to_string());
        let mut audit = audit(&[("key_lost", "default")]);
        for (workload, kind, count, first, expected) in [
            ("custody", "officer_proposal", 1, "k", True),
            ("custody", "officer_proposal", 2, "k", False),
            ("custody", "officer_proposal", 1, "other", False),
            ("custody", "expire", 1, "k", False),
            ("append", "officer_proposal", 1, "k", False),
        ] {
            let entry = json!({"kind": kind, "keys": [{"key": "k", "outcome": "destroyed"}]});
            let bundle = encode_bundle([entry.to_string().as_bytes()]);
            dir.write("audit/kept/logs/ch/tile/entries/000.p/1", bundle);
            let what = format!("{count} keys (home ae, first: {first}) are held by nobody");
            audit["findings"][0]["what"] = json!(what);
            dir.write(AUDIT, audit.to_string());
            let (dir, spec) = (dir.0.clone(), json!({"workload": workload}));
            let test = TestRecord { dir, spec, ..record_every(10 * SECOND, "") };
            assert_eq!(CHECKER.check(&test).verdict, expected, "{workload} {kind} {what}");
        }
    }

    #[test]
    fn an_incomplete_audit_is_unknown_and_a_missed_rollback_is_false() {
        let dir = Directory::new("audit-gaps");
        let mut incomplete = audit(&[]);
        assert_eq!(verdict(&dir, "kill", &incomplete), True);
        incomplete["inconclusive"] = json!([{"check": "logs", "whom": "ch", "what": "no answer"}]);
        assert_eq!(verdict(&dir, "kill", &incomplete), Unknown);
        keep_entry(&dir, 5);
        let rollback = json!({"custodian": "ch", "kept": 9, "lost": 3, "at_ms": 5, "closed_ms": 7});
        dir.write("records/rollbacks.jsonl", rollback.to_string());
        assert_eq!(verdict(&dir, "rollback-custodian", &audit(&[])), False);
        assert_eq!(verdict(&dir, "rollback-custodian", &audit(&[("log_rolled_back", "ch")])), True);
    }

    #[test]
    fn the_audit_must_report_a_restore_and_a_custodian_that_is_gone() {
        let dir = Directory::new("audit-omissions");
        let restored = audit(&[("home_restored", "ae")]);
        assert_eq!(verdict(&dir, "restore", &restored), True);
        assert_eq!(verdict(&dir, "kill", &restored), False);
        assert_eq!(verdict(&dir, "restore", &audit(&[])), False);
        assert_eq!(verdict(&dir, "restore-and-kill", &audit(&[])), False);
        for (fault, state, expected) in [
            ("leave", "left", True),
            ("leave", "removed", False),
            ("custodian-lost", "lost", True),
            ("custodian-lost", "replaced", False),
        ] {
            let mut audit = audit(&[]);
            audit["custodians"] = json!({"ch": {"state": state}});
            assert_eq!(verdict(&dir, fault, &audit), expected, "{fault} {state}");
        }
    }

    #[test]
    fn findings_from_before_the_run_are_not_judged() {
        let dir = Directory::new("audit-before");
        let mut before = audit(&[("log_rolled_back", "is")]);
        before["logs"] = json!({"ch": {"size": 8}, "is": {"size": 7}});
        dir.write(AUDIT_BEFORE, before.to_string());
        for (code, whom, expected) in [
            ("log_rolled_back", "is", True),
            ("release_without_receipt", "ch", True),
            ("release_without_receipt", "is", False),
            ("log_rewritten", "ch", False),
        ] {
            assert_eq!(verdict(&dir, "rotate", &audit(&[(code, whom)])), expected, "{code}");
        }
    }
}
