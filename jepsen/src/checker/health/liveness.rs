//! Checks that operations continue during a fault, or fail promptly.
//!
//! A fault's `:expect` applies from its injection, plus a grace period, until its recovery:
//!
//! | `:expect` | promise |
//! |---|---|
//! | `:progress` | a minority is gone: at least `min_ok` operations begin and succeed |
//! | `:stop` | no quorum: nothing that begins succeeds, and each operation ends within `end_ms_max` |
//!
//! Limits come from `spec.liveness`, and a fault's `:fs [:read …]` overrides its `fs`. If the
//! harness itself stalls, the machine is overloaded and the grace period restarts. A fault with
//! too little time or too few operations is skipped. If all are, the verdict is `unknown`.

use super::stalls;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{Fault, Kind, Op, Operation, Process, Value};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("liveness", judge);

/// `spec.liveness`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Limits {
    /// Time for elections after a fault begins.
    #[serde(rename = "settle_ms")]
    grace_ms: u64,
    /// A fault is skipped unless more than this remains after the grace period.
    window_ms_min: u64,
    min_ok: u64,
    end_ms_max: u64,
    /// The functions to check. Empty means all.
    fs: Vec<String>,
    /// Whether every operation needs a key, so that none may succeed during a global freeze.
    opens: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            grace_ms: 5_000,
            window_ms_min: 0,
            min_ok: 10,
            end_ms_max: 15_000,
            fs: Vec::new(),
            opens: true,
        }
    }
}

struct Window<'a> {
    start: &'a Op,
    end: Option<&'a Op>,
    stop: bool,
    fs: Option<&'a [Value]>,
}

fn window<'a>(fault: &Fault<'a>) -> Result<Option<Window<'a>>, String> {
    let Some(expect) = fault.field("expect") else {
        return Ok(None);
    };
    let stop = expect.is_keyword("stop");
    if !stop && !expect.is_keyword("progress") {
        return Err(format!("operation {}: :expect is :progress or :stop", fault.begun.index));
    }
    // Without a separate recovery, the second line marks the end.
    let recovers = fault.recovering.map(|o| o.index) != fault.injected.map(|o| o.index);
    Ok(Some(Window {
        start: fault.injected.filter(|_| recovers).unwrap_or(fault.begun),
        end: fault.recovering,
        stop,
        fs: fault.field("fs").and_then(Value::as_list),
    }))
}

fn judge(test: &TestRecord) -> Judgement {
    let limits = match test.spec.get("liveness") {
        None => Limits::default(),
        Some(given) => Limits::deserialize(given).map_err(|e| format!("spec.liveness: {e}"))?,
    };
    let end_of_run = test.history.ops().last().map_or(0, |op| op.time);
    let took = |op: &Operation<'_>| op.completed.map_or(end_of_run, |c| c.time) - op.invoked.time;
    let all: Vec<Operation<'_>> = test.history.operations().collect();
    let stalls = stalls(test);
    let (mut found, mut judged_windows, mut short) = (Vec::new(), Vec::new(), 0_u64);
    for fault in test.history.faults() {
        let Some(window) = window(&fault)? else {
            continue;
        };
        if window.start.f == "freeze-all" && !limits.opens {
            continue;
        }
        let to = window.end.map_or(end_of_run, |op| op.time);
        let still = stalls.iter().filter(|(begun, _)| *begun < to);
        let calm = still.fold(window.start.time, |at, (_, over)| at.max(*over));
        let from = calm + limits.grace_ms * 1_000_000;
        let meant = |op: &&Operation<'_>| {
            let f = &op.invoked.f;
            op.invoked.process != Process::Nemesis
                && (from..to).contains(&op.invoked.time)
                && match window.fs {
                    Some(fs) => fs.iter().any(|named| named.is_keyword(f)),
                    None => limits.fs.is_empty() || limits.fs.contains(f),
                }
        };
        let begun: Vec<&Operation<'_>> = all.iter().filter(meant).collect();
        let needed = if window.stop { 1 } else { limits.min_ok };
        if to <= from + limits.window_ms_min * 1_000_000 || (begun.len() as u64) < needed {
            short += 1;
            continue;
        }
        let succeeded = |op: &&Operation<'_>| {
            op.outcome() == Kind::Ok && op.completed.is_some_and(|c| c.time < to)
        };
        let ok: Vec<&Operation<'_>> = begun.iter().copied().filter(succeeded).collect();
        let slow = begun.iter().copied().filter(|op| took(op) > limits.end_ms_max * 1_000_000);
        let slow: Vec<&Operation<'_>> = slow.collect();
        let (f, line) = (&window.start.f, window.start.index);
        judged_windows.push(json!({
            "fault": f, "line": line,
            "expect": if window.stop { "stop" } else { "progress" },
            "begun": begun.len(), "ok": ok.len(),
            "slowest_ms": begun.iter().map(|op| took(op)).max().unwrap_or(0) / 1_000_000,
        }));
        let mut add = |what: String, shown: &[&Operation<'_>]| {
            let shown = shown.iter().take(3).flat_map(|op| [Some(op.invoked), op.completed]);
            let lines = [line].into_iter().chain(shown.flatten().map(|op| op.index));
            found.push(Evidence::new(format!("{f} at line {line}: {what}"), lines));
        };
        let (n, of) = (ok.len(), begun.len());
        if !window.stop && (n as u64) < limits.min_ok {
            let least = limits.min_ok;
            add(format!("{n} operations succeeded of {of} begun, at least {least} must"), &[]);
        }
        if window.stop && n > 0 {
            add(format!("{n} operations succeeded although there was no quorum"), &ok);
        }
        if window.stop && !slow.is_empty() {
            let (n, most) = (slow.len(), limits.end_ms_max);
            add(format!("{n} operations took longer than {most} ms to fail"), &slow);
        }
    }
    let judged = judged_windows.len();
    let details = json!({"windows": judged_windows, "not_counted": short});
    Ok(CheckResult::from_findings(found, details).unknown_if(
        judged == 0 && short > 0,
        format!("all {short} faults were too short to check: run longer or reduce load"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    fn check(expect: &str, outcome: &str, lines_between: usize) -> CheckResult {
        let between = "9 invoke noise 1\n9 ok noise 1\n".repeat(lines_between);
        let mut test = record(&format!(
            "n info cut {{:expect :{expect} :fs [:read]}}
             9 invoke noise 1
             9 ok noise 1
             0 invoke read 1
             {between}
             0 {outcome} read 1
             n info cut nil"
        ));
        test.spec = json!({"liveness": {"settle_ms": 2, "min_ok": 1, "end_ms_max": 10}});
        CHECKER.check(&test)
    }

    #[test]
    fn a_minority_out_does_not_stop_the_rest() {
        assert_eq!(check("progress", "ok", 0).verdict, Verdict::True);
        let found = check("progress", "fail", 0);
        assert_eq!(found.verdict, Verdict::False);
        assert!(found.evidence[0].what.starts_with("cut at line 0: 0 operations succeeded of 1"));
    }

    #[test]
    fn without_a_quorum_operations_fail_and_do_so_soon() {
        assert_eq!(check("stop", "fail", 0).verdict, Verdict::True);
        assert_eq!(check("stop", "ok", 0).verdict, Verdict::False);
        let mut frozen = record(
            "n info freeze-all {:expect :stop}\n0 invoke read 1\n0 ok read 1\nn info freeze-all nil",
        );
        for (opens, verdict) in [(true, Verdict::False), (false, Verdict::True)] {
            frozen.spec = json!({"liveness": {"settle_ms": 0, "opens": opens}});
            assert_eq!(CHECKER.check(&frozen).verdict, verdict, "opens: {opens}");
        }
        let slow = check("stop", "info", 6);
        assert_eq!(slow.verdict, Verdict::False);
        assert!(slow.evidence[0].what.contains("longer than 10 ms"));
    }

    #[test]
    fn a_fault_with_a_later_recovery_counts_from_its_injection() {
        let mut test = record(
            "n info cut nil
             n info cut {:outcome :installed :expect :stop}
             0 invoke read 1
             0 ok read 1
             n info recover-cut nil
             n info recover-cut nil",
        );
        test.spec = json!({"liveness": {"settle_ms": 0}});
        let found = CHECKER.check(&test);
        assert_eq!((found.verdict, &found.evidence[0].ops[..]), (Verdict::False, &[1, 2, 3][..]));
    }

    #[test]
    fn a_fault_that_promises_something_and_is_never_judged_leaves_the_run_unknown() {
        let none = record("n info cut nil\n0 invoke read 1\n0 fail read 1");
        assert_eq!(CHECKER.check(&none).verdict, Verdict::True, "no promise");
        let lines =
            "n info cut {:expect :progress}\n0 invoke read 1\n0 fail read 1\nn info cut nil";
        let mut short = record(lines);
        assert_eq!(CHECKER.check(&short).verdict, Verdict::Unknown);
        short.spec = json!({"liveness": {"settle_ms": 0, "min_ok": 1}});
        assert_eq!(CHECKER.check(&short).verdict, Verdict::False);
        let dir = crate::checker::testing::Directory::new("liveness");
        dir.write("seen.json", r#"{"stalls": {"stalls": [[1500, 1500]]}}"#);
        short.dir = dir.0.clone();
        assert_eq!(CHECKER.check(&short).verdict, Verdict::Unknown);
        short.dir = "/nonexistent".into();
        short.spec = json!({"liveness": {"settle_ms": 0, "min_ok": 1, "fs": ["write"]}});
        assert_eq!(CHECKER.check(&short).verdict, Verdict::Unknown, "nobody wrote");
        // One that was judged is enough.
        let ok = lines.replace("fail", "ok");
        let mut both = record(&format!("{ok}\nn info cut {{:expect :progress}}\nn info cut nil"));
        both.spec = json!({"liveness": {"settle_ms": 0, "min_ok": 1}});
        assert_eq!(CHECKER.check(&both).verdict, Verdict::True);
        let wrong = record("n info cut {:expect :luck}\nn info cut nil");
        assert_eq!(CHECKER.check(&wrong).verdict, Verdict::Unknown);
    }
}
