//! Checks the result of `quorate audit run` at the end of a run: a fault must explain each finding.
//!
//! An attached deployment is also audited before the load. What was wrong then is not judged.

use super::rollback_detected::RollbackRecord;
use crate::checker::health::refusals::{Answer, INVISIBLE};
use crate::checker::health::stalls;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use crate::history::{Fault, Value};
use crate::store::{AUDIT, AUDIT_BEFORE, read_json};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("audit", judge);

/// Findings about the topology, which no fault changes.
const PLACEMENT: &[&str] = &["one_custodian", "opens_together", "near_home"];
/// A fault, and the findings about the custodian that it hit.
const OF_CUSTODIAN: &[(&str, &[&str])] = &[
    (
        "rollback-custodian",
        &[
            "log_rolled_back",
            "log_rewritten",
            "receipt_contradicted",
            "receipt_unproven",
            "destroyed_without_successor",
        ],
    ),
    ("split-view", &["log_forked"]),
];
/// A fault or workload that takes shares away, and the findings about keys that follow.
const OF_KEYS: &[(&str, &[&str])] = &[
    ("rollback-custodian", &["margin_lost"]),
    ("custodian-lost", &["margin_lost"]),
    // It shreds keys at one custodian after the other, and a fault can interrupt that.
    ("custody", &["margin_lost", "key_lost"]),
];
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
struct Finding {
    id: String,
    code: String,
    severity: String,
    whom: String,
    entries: Vec<u64>,
    what: String,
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

/// Returns the cluster of the first node that a fault hit.
fn cluster_of<'a>(fault: &Fault<'a>) -> Option<&'a str> {
    match fault.field("nodes")?.as_list()?.first()? {
        Value::Text(name) => name.split('/').next(),
        _ => None,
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

/// Returns the fault or other cause that explains a finding.
fn cause<'a>(finding: &Finding, test: &'a TestRecord) -> Option<&'a str> {
    let (code, faults) = (finding.code.as_str(), test.history.faults());
    let lists = |table: &[(&str, &[&str])], name: &str| {
        table.iter().any(|(cause, codes)| *cause == name && codes.contains(&code))
    };
    let is_lost_reply = code == "release_without_receipt";
    let happened =
        faults.iter().filter(|f| !f.field("outcome").is_some_and(|o| o.is_keyword("skipped")));
    for fault in happened {
        let name = fault.begun.f.as_str();
        if (is_lost_reply && !INVISIBLE.contains(&name))
            || (lists(OF_CUSTODIAN, name) && cluster_of(fault) == Some(&finding.whom))
            || lists(OF_KEYS, name)
        {
            return Some(name);
        }
    }
    let workload = test.spec["workload"].as_str().unwrap_or_default();
    let timed_out =
        || test.history.client_operations().any(|op| Answer::of(&op) == Answer::Unknown);
    match () {
        () if lists(OF_KEYS, workload) => Some(workload),
        () if PLACEMENT.contains(&code) => Some("the topology"),
        () if is_lost_reply && (timed_out() || !stalls(test).is_empty()) => Some("a timeout"),
        () => None,
    }
}

fn judge(test: &TestRecord) -> Judgement {
    let read = |file: &str| read_json::<Audit>(&test.dir.join(file)).map_err(|e| format!("{e:#}"));
    let audit = read(AUDIT)?;
    let before =
        if test.dir.join(AUDIT_BEFORE).exists() { read(AUDIT_BEFORE)? } else { Audit::default() };
    let mut found: Vec<Evidence> = Vec::new();
    let mut explained: BTreeMap<String, u64> = BTreeMap::new();
    for finding in audit.findings.iter().filter(|finding| finding.severity != "note") {
        let Finding { code, whom, what, .. } = finding;
        match before
            .covers(finding)
            .then_some("the time before the run")
            .or_else(|| cause(finding, test))
        {
            Some(cause) => *explained.entry(format!("{code} by {cause}")).or_default() += 1,
            None => found.push(format!("no fault explains {code} of {whom}: {what}").into()),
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
    use crate::checker::testing::{Directory, record};
    use crate::verdict::Verdict::{self, False, True, Unknown};
    use serde_json::Value as Json;

    fn audit(findings: &[(&str, &str)]) -> Json {
        let finding = |(code, whom): &(&str, &str)| json!({"id": code, "code": code, "severity": "warning", "whom": whom, "entries": [7], "what": ""});
        let findings = Vec::from_iter(findings.iter().map(finding));
        json!({"findings": findings, "more": 0, "inconclusive": [], "logs": {}, "custodians": {}})
    }

    /// Judges an audit after a fault that hit `ch/1`.
    fn verdict(dir: &Directory, fault: &str, audit: &Json) -> Verdict {
        dir.write(AUDIT, audit.to_string());
        let lines = format!("n info {fault}\nn info {fault} {{:nodes [\"ch/1\"]}}");
        CHECKER.check(&TestRecord { dir: dir.0.clone(), ..record(&lines) }).verdict
    }

    #[test]
    fn a_fault_explains_only_its_own_findings_about_its_own_custodian() {
        let dir = Directory::new("audit-faults");
        for (fault, code, whom, expected) in [
            ("kill", "release_without_receipt", "is", True),
            ("rotate", "release_without_receipt", "ch", False),
            ("kill", "receipt_contradicted", "ch", False),
            ("rollback-custodian", "receipt_contradicted", "ch", True),
            ("rollback-custodian", "receipt_contradicted", "is", False),
            ("rollback-custodian", "key_lost", "default", False),
            ("kill", "margin_lost", "default", False),
        ] {
            assert_eq!(verdict(&dir, fault, &audit(&[(code, whom)])), expected, "{fault} {code}");
        }
    }

    #[test]
    fn an_incomplete_audit_is_unknown_and_a_missed_rollback_is_false() {
        let dir = Directory::new("audit-gaps");
        let mut incomplete = audit(&[]);
        assert_eq!(verdict(&dir, "kill", &incomplete), True);
        incomplete["inconclusive"] = json!([{"check": "logs", "whom": "ch", "what": "no answer"}]);
        assert_eq!(verdict(&dir, "kill", &incomplete), Unknown);
        let rollback = json!({"custodian": "ch", "kept": 9, "lost": 3, "at_ms": 5, "closed_ms": 7});
        dir.write("records/rollbacks.jsonl", rollback.to_string());
        assert_eq!(verdict(&dir, "rollback-custodian", &audit(&[])), False);
        assert_eq!(verdict(&dir, "rollback-custodian", &audit(&[("log_rolled_back", "ch")])), True);
    }

    #[test]
    fn the_audit_must_report_a_restore_and_a_custodian_that_is_gone() {
        let dir = Directory::new("audit-omissions");
        let mut restored = audit(&[("home_restored", "ae")]);
        restored["findings"][0]["severity"] = json!("note");
        assert_eq!(verdict(&dir, "restore", &restored), True);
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
