//! Checkers: the properties that a run's history and records must satisfy.
//!
//! ```text
//!  spec.json ─┐
//!  history ───┼─▶ TestRecord ──▶ Checker ──▶ CheckResult ──▶ results.json
//!  files ─────┘                               verdict, evidence, details
//! ```
//!
//! Checkers only read files. If a record is missing or insufficient, the verdict is `unknown`,
//! never `true`.
//!
//! The worst verdict is that of the run. Each checker's module has the details, and tests with an
//! input that it accepts and one that it rejects. `run/records.rs` selects the checkers that need
//! records.
//!
//! | checker | workloads or faults | what must hold |
//! |---|---|---|
//! | `linearizable-register`, `-members`, `-custody` | `register`, `members`, `custody` | all operations on a key have one order that respects real time |
//! | `lists` | `append` | readers see the beginning of one list, and nothing repeated, invented, lost or stale |
//! | `list-append` | `append` | there is no anomaly over several keys, up to strict serializability |
//! | `no-cross-chat` | `append` | a message appears only in its own chat |
//! | `set-full` | `set` | acknowledged elements stay |
//! | `inboxes` | `sync` | an inbox has every acknowledged message and mark, and streams miss no change |
//! | `deletions` | `deletion`, `moves` | removed and expired texts stay hidden, and all others stay visible |
//! | `unreadable` | `deletion` | no remaining key decrypts a removed text, and no destroyed key is in the home's memory |
//! | `moves` | `moves` | new custodians hold each moved key, and old shares were destroyed only after that |
//! | `imports` | `import` | an export equals the imported file |
//! | `grants` | `grants`, `moves` | a grant opens what it names while it is valid, and a revoked device reads nothing |
//! | `disclosures` | `orders` | an order discloses its scope, and nothing without enough custodians |
//! | `logs-agree` | `log` | all readers see one log that only grows, and receipts are in it |
//! | `late-nodes`, `deletion-permanence` | `custody` | shredded shares are gone from every node, and one custodian's old disks open nothing |
//! | `stats`, `responses`, `node-logs` | all | enough operations succeeded, answers have the documented form, and no node panicked |
//! | `liveness` | all but `import` | operations continue, or stop soon, as each fault expects |
//! | `refusals` | all | a fault explains every refusal |
//! | `outages` | `append`, `register`, `set` | no time without service exceeds the limit of its fault |
//! | `audit` | all | a fault explains every finding of `quorate audit run` |
//! | `audit-before-release`, `releases-counted` | all | every released share has a log entry from before its release |
//! | `audit-truth` | all | a custodian's log only grows and never forks |
//! | `create-atomicity` | all | a key opens with every set of custodians that the policy allows, or with none |
//! | `convergence` | all | replicas have the same state |
//! | `theft` | all | data from too few places reveal no key and no message |
//! | `frozen-releases` | `freeze`, `freeze-all` | no share is released or dealt while everything is frozen |
//! | `liars-caught` | `liar` | a wrong share is attributed to its custodian |
//! | `split-view` | `split-view` | an auditor who requires cosignatures accepts only one log |
//! | `no-release-below-quorum` | `minority` | a custodian node without a majority releases nothing |
//! | `fsync-discipline` | `eio` | a node whose fsync failed stops, and acknowledges nothing |
//! | `rollback-detected` | `rollback-custodian` | a custodian that lost entries closes itself |
//!
//! The harness adds findings from its own observations:
//!
//! - `recovery` is false if, two minutes after the last fault, a node is not ready, a read fails,
//!   or replicas differ.
//! - `unexpected-ends` is false if a node's process ended although no fault affected it.
//! - `coverage` is unknown if the schedule aimed faults at the home or at the custodians, and none
//!   of those had an effect.

mod attacker;
pub mod consistency;
pub(crate) mod health;
mod keys;
mod logs;
mod records;
pub mod simulate;

#[cfg(test)]
pub(crate) mod testing;

pub(crate) use logs::audit::Audit;

use crate::history::History;
use crate::verdict::Verdict;
use consistency::{convergence, imports, linearizable, list_append, no_cross_chat, set_full};
use health::{fsync_discipline, liveness, node_logs, outages, refusals, responses, stats};
use serde::Serialize;
use serde_json::Value as Json;
use std::path::PathBuf;

/// Findings reported per checker. `details` has the full count.
const EVIDENCE_MAX: usize = 16;

/// The data of a finished run.
#[derive(Clone, Debug)]
pub struct TestRecord {
    /// The run's options: `spec.json`.
    pub spec: Json,
    pub history: History,
    /// The run's directory, for node logs, dumps and images.
    pub dir: PathBuf,
}

/// One finding, and the lines of the history that show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    pub what: String,
    /// `:index` of the lines, in the order they should be read.
    pub ops: Vec<u64>,
}

impl Evidence {
    pub(crate) fn new(what: impl Into<String>, ops: impl IntoIterator<Item = u64>) -> Self {
        Self { what: what.into(), ops: ops.into_iter().collect() }
    }
}

impl From<String> for Evidence {
    fn from(what: String) -> Self {
        Self::new(what, [])
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckResult {
    pub verdict: Verdict,
    /// The reasons for a verdict other than true, shortest first.
    pub evidence: Vec<Evidence>,
    /// Statistics specific to the checker.
    pub details: Json,
}

impl CheckResult {
    fn from_findings(mut evidence: Vec<Evidence>, details: Json) -> Self {
        let verdict = if evidence.is_empty() { Verdict::True } else { Verdict::False };
        evidence.sort_by_key(|e| e.ops.len());
        evidence.truncate(EVIDENCE_MAX);
        Self { verdict, evidence, details }
    }

    /// Downgrades `true` to `unknown` if there was too little data. `false` stays.
    fn unknown_if(self, too_little: bool, why: impl Into<String>) -> Self {
        match too_little && self.verdict == Verdict::True {
            true => Self::unknown(why, self.details),
            false => self,
        }
    }

    fn unknown(why: impl Into<String>, details: Json) -> Self {
        Self { verdict: Verdict::Unknown, evidence: vec![Evidence::new(why, [])], details }
    }
}

/// An error becomes the verdict `unknown`.
type Judgement = Result<CheckResult, String>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Checker {
    pub(crate) name: &'static str,
    judge: fn(&TestRecord) -> Judgement,
}

impl Checker {
    const fn new(name: &'static str, judge: fn(&TestRecord) -> Judgement) -> Self {
        Self { name, judge }
    }

    pub(crate) fn check(&self, test: &TestRecord) -> CheckResult {
        (self.judge)(test).unwrap_or_else(|why| CheckResult::unknown(why, Json::Null))
    }
}

/// Returns the checkers of a workload, or none if the name is unknown.
pub(crate) fn for_workload(name: &str) -> Vec<Checker> {
    let own: &[Checker] = match name {
        "register" => &[linearizable::REGISTER],
        "members" => &[linearizable::MEMBERS],
        "sync" => &[consistency::inboxes::CHECKER],
        "custody" => &[linearizable::CUSTODY],
        "deletion" => &[consistency::deletions::CHECKER],
        "moves" => &[consistency::deletions::CHECKER, keys::grants::CHECKER, keys::moves::CHECKER],
        "import" => &[imports::CHECKER],
        "grants" => &[keys::grants::CHECKER],
        "orders" => &[keys::disclosures::CHECKER],
        "log" => &[logs::logs_agree::CHECKER],
        "append" => &[list_append::LISTS, list_append::TRANSACTIONS, no_cross_chat::CHECKER],
        "set" => &[set_full::CHECKER],
        _ => return Vec::new(),
    };
    let every = [stats::CHECKER, responses::CHECKER, refusals::CHECKER, node_logs::CHECKER];
    // An import outlasts a fault, so it cannot show progress during one.
    let live = (name != "import").then_some(liveness::CHECKER);
    // The clients of other workloads also pause while they wait for external programs.
    let timed = ["append", "register", "set"].contains(&name).then_some(outages::CHECKER);
    own.iter().copied().chain(every).chain(live).chain(timed).collect()
}

/// Returns the additional checkers that the spec names: `"checks": ["theft", …]`.
pub(crate) fn asked_for(spec: &Json) -> Result<Vec<Checker>, String> {
    let Some(names) = spec.get("checks") else {
        return Ok(Vec::new());
    };
    let names = names.as_array().ok_or("spec.checks is not a list")?;
    let one = |name: &Json| {
        let found = EXTRA.iter().find(|c| *name == *c.name);
        found.copied().ok_or_else(|| format!("there is no check {name}"))
    };
    names.iter().map(one).collect()
}

/// Checkers whose records only some runs write.
pub(crate) const EXTRA: &[Checker] = &[
    logs::audit::CHECKER,
    logs::audit_before_release::CHECKER,
    logs::audit_truth::CHECKER,
    convergence::CHECKER,
    keys::create_atomicity::CHECKER,
    keys::deletion_permanence::CHECKER,
    keys::frozen_releases::CHECKER,
    fsync_discipline::CHECKER,
    keys::late_nodes::CHECKER,
    keys::liars_caught::CHECKER,
    keys::no_release_below_quorum::CHECKER,
    logs::releases_counted::CHECKER,
    logs::rollback_detected::CHECKER,
    logs::split_view::CHECKER,
    keys::theft::CHECKER,
    keys::unreadable::CHECKER,
];

#[derive(Clone, Debug)]
pub(crate) struct Analysis {
    pub(crate) verdict: Verdict,
    /// Results by checker name, worst first.
    pub(crate) results: Vec<(String, CheckResult)>,
}

impl Analysis {
    pub(crate) fn of(mut results: Vec<(String, CheckResult)>) -> Self {
        results.sort_by_key(|(_, result)| std::cmp::Reverse(result.verdict));
        Self { verdict: Verdict::merge(results.iter().map(|(_, r)| r.verdict)), results }
    }

    /// Returns the finding with the fewest history lines among those with the worst verdict.
    pub(crate) fn shortest(&self) -> Option<(&str, &Evidence)> {
        let worst = self.results.iter().filter(|(_, r)| r.verdict == self.verdict);
        let all = worst.flat_map(|(name, r)| r.evidence.iter().map(|e| (name.as_str(), e)));
        // Prefer findings that point to history lines.
        all.min_by_key(|(_, e)| (e.ops.is_empty(), e.ops.len()))
            .filter(|_| self.verdict != Verdict::True)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_known_by_name() {
        for (workload, _) in crate::workload::WORKLOADS {
            let all: Vec<_> = for_workload(workload).iter().chain(EXTRA).map(|c| c.name).collect();
            let mut names = all.clone();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), all.len(), "{workload}: {all:?}");
        }
        assert!(for_workload("cooking").is_empty());
        let spec = serde_json::json!({"checks": ["theft", "convergence"]});
        assert_eq!(asked_for(&spec).unwrap().len(), 2);
        for bad in [serde_json::json!({"checks": "theft"}), serde_json::json!({"checks": ["x"]})] {
            assert!(asked_for(&bad).is_err());
        }
    }
}
