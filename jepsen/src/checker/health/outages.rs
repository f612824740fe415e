//! Checks the longest time without service against a limit for each fault.
//!
//! An outage runs from the first request after a success to the next success. Time does not count
//! while the harness stalls, or while a fault is active that may stop the service. The limits are
//! added to the clients' timeout, because all clients may be waiting for a node that is gone.

use super::refusals::{Answer, INVISIBLE};
use super::stalls;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{Fault, History, Op, SECOND};
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("outages", judge);

/// Faults of one home node, which another must replace as leader.
const FAILOVER: &[&str] = &[
    "clock",
    "clock-days",
    "clock-drift",
    "clock-month",
    "clock-strobe",
    "clone",
    "dead-disk",
    "disk-full",
    "eio",
    "partition-leader",
    "syscall",
];
/// Enough for two elections.
const FAILOVER_MAX: u64 = 7 * SECOND;
/// Enough for a restart of all nodes, and elections.
const RECOVERY_MAX: u64 = 15 * SECOND;

pub struct Outage<'a> {
    pub from: &'a Op,
    pub to: &'a Op,
}

/// Lists the times in which clients asked and nobody was served.
pub fn outages(history: &History) -> Vec<Outage<'_>> {
    let mut events = Vec::new();
    for op in history.client_operations() {
        let served = matches!(Answer::of(&op), Answer::Success | Answer::Conflict);
        events.push((op.invoked, false));
        events.extend(op.completed.filter(|_| served).map(|end| (end, true)));
    }
    events.sort_by_key(|(op, _)| op.index);
    let (mut found, mut waiting) = (Vec::new(), None);
    for (op, served) in events {
        match served {
            true => found.extend(waiting.take().map(|from| Outage { from, to: op })),
            false => waiting = waiting.or(Some(op)),
        }
    }
    found.extend(waiting.zip(history.ops().last()).map(|(from, to)| Outage { from, to }));
    found
}

/// Returns the longest outage that a fault may cause, and whether its own duration is added.
fn limit(fault: &Fault<'_>) -> (u64, bool) {
    let name = fault.begun.f.as_str();
    let progress = fault.field("expect").is_some_and(|e| e.is_keyword("progress"));
    match name {
        _ if INVISIBLE.contains(&name) => (0, false),
        _ if progress || FAILOVER.contains(&name) => (FAILOVER_MAX, false),
        _ => (RECOVERY_MAX, true),
    }
}

fn judge(test: &TestRecord) -> Judgement {
    let option = |name: &str| test.spec[name].as_u64().map(|s| s.saturating_mul(SECOND));
    let timeout = option("patience_s").unwrap_or(5 * SECOND);
    // After the load, nobody asks until all nodes are ready.
    let load_ends = option("time_s").unwrap_or(u64::MAX);
    let (faults, stalls) = (test.history.faults(), stalls(test));
    let (mut found, mut longest) = (Vec::new(), BTreeMap::new());
    for Outage { from, to } in outages(&test.history) {
        let ends = to.time.min(load_ends);
        let overlap = |(a, b): (u64, u64)| b.min(ends).saturating_sub(a.max(from.time));
        let mut allowed = timeout + stalls.iter().copied().map(overlap).sum::<u64>();
        let mut cause = "no fault";
        for fault in &faults {
            let ((begun, ended), (most, may_stop)) = (fault.span(), limit(fault));
            if overlap((begun, ended.saturating_add(most))) > 0 {
                allowed += most + if may_stop { overlap((begun, ended)) } else { 0 };
                cause = &fault.begun.f;
            }
        }
        let seconds = |ns: u64| (ns / 100_000_000) as f64 / 10.0;
        let (took, allowed) = (seconds(ends.saturating_sub(from.time)), seconds(allowed));
        let worst = longest.entry(cause).or_insert(0.0);
        *worst = took.max(*worst);
        if took > allowed {
            let what = format!("no service for {took} s with {cause}; the limit is {allowed} s");
            found.push(Evidence::new(what, [from.index, to.index]));
        }
    }
    Ok(CheckResult::from_findings(found, json!({"longest_s": longest})))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record_every;
    use crate::verdict::Verdict::{False, True};

    #[test]
    fn each_fault_has_its_own_limit() {
        // The fault, and the seconds without service during it and after it.
        for (fault, value, during, after, verdict) in [
            ("rotate", "nil", 2, 0, True),
            ("rotate", "nil", 6, 0, False),
            ("kill", "{:expect :progress}", 8, 0, True),
            ("kill", "{:expect :progress}", 14, 0, False),
            ("clock-days", "nil", 14, 0, False),
            ("kill", "{:expect :stop}", 60, 16, True),
            ("kill", "{:expect :stop}", 2, 22, False),
        ] {
            let refused = |s: usize| "0 invoke add 1\n0 fail add 1 !unavailable: x\n".repeat(s / 2);
            let (first, second) = (refused(during), refused(after));
            let lines = format!(
                "n info {fault} {value}\n{first}n info {fault}\n{second}0 invoke add 1\n0 ok add 1"
            );
            let found = CHECKER.check(&record_every(SECOND, &lines));
            assert_eq!(found.verdict, verdict, "{fault} {value} {during} {after}: {found:?}");
        }
    }

    #[test]
    fn time_without_requests_is_no_outage() {
        let idle = "n info rotate\n".repeat(20);
        let test = record_every(SECOND, &format!("{idle}0 invoke add 1\n0 ok add 1\n{idle}"));
        assert_eq!(CHECKER.check(&test).details, json!({"longest_s": {"no fault": 1.0}}));
    }
}
