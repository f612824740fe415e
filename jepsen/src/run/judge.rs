//! Turns the harness's own observations into findings, which `analyze` includes in the verdict.

use super::faults::{FaultReport, StepReport};
use super::stalls::Stalls;
use crate::analyze::OwnFinding;
use crate::history::{History, Kind, Process};
use crate::nemesis::{Outcome, Side};
use crate::verdict::Verdict;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Longer stalls of the machine cause elections without any fault.
const STALL_MS_MAX: u64 = 5_000;

/// The content of `seen.json`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Observations {
    pub faults: FaultReport,
    /// Problems that remained after the last recovery.
    pub recovery: Vec<String>,
    /// Milliseconds from the last recovery until every node was ready.
    pub ready_ms: Option<u64>,
    pub stalls: Stalls,
    /// The successes that each function needs for a conclusive run.
    pub successes_min: BTreeMap<String, usize>,
}

pub fn own_findings(seen: &Observations, history: &History) -> Vec<OwnFinding> {
    let injected = &seen.faults.injected;
    let mut coverage = Vec::new();
    let names: BTreeSet<&str> = injected.iter().map(|i| i.step.nemesis.as_str()).collect();
    let left_out = seen.faults.left_out.iter().map(|step| step.nemesis.as_str());
    for name in BTreeSet::from_iter(left_out).difference(&names) {
        coverage
            .push(format!("{name} never began, because earlier faults took too long: run longer"));
    }
    for name in names {
        let of = || injected.iter().filter(|i| i.step.nemesis == name);
        if !of().any(|i| i.hit) {
            let seen: Vec<_> = of().map(|i| i.seen.as_str()).collect();
            coverage.push(format!("{name} never had an effect: {}", seen.join("; ")));
        }
    }
    // A step without a target on its side is skipped, so it has no effect.
    for (side, whom) in [(Side::Home, "the home"), (Side::Custodians, "custodians")] {
        let mut planned = injected.iter().map(|i| &i.step).chain(&seen.faults.left_out);
        let is_hit = injected.iter().any(|i| i.hit && i.step.side == Some(side));
        if !is_hit && planned.any(|step| step.side == Some(side)) {
            coverage.push(format!("no fault that was aimed at {whom} had an effect: run longer"));
        }
    }
    let met_leader =
        |i: &StepReport| matches!(&i.outcome, Outcome::Installed { led, .. } if !led.is_empty());
    // The harness cannot make the target of a script a leader.
    let aimed = injected.iter().any(|i| !i.step.nemesis.starts_with("script:"));
    if aimed && !injected.iter().any(met_leader) {
        coverage.push("no fault hit a leader".into());
    }
    let longest = seen.stalls.longest_ms;
    let stalls = (longest > STALL_MS_MAX)
        .then(|| format!("the harness stalled for {longest} ms: reduce the machine's load"));
    let findings = [
        ("recovery", Verdict::False, seen.recovery.clone()),
        ("unexpected-ends", Verdict::False, seen.faults.ended.clone()),
        ("coverage", Verdict::Unknown, coverage),
        ("stalls", Verdict::Unknown, stalls.into_iter().collect()),
        ("enough", Verdict::Unknown, too_few(history, &seen.successes_min)),
    ];
    let one = |(name, bad, why): (&str, Verdict, Vec<String>)| OwnFinding {
        name: name.into(),
        verdict: if why.is_empty() { Verdict::True } else { bad },
        why,
    };
    findings.map(one).into()
}

/// Lists the functions that have too few successes.
fn too_few(history: &History, needed: &BTreeMap<String, usize>) -> Vec<String> {
    let mut ok: BTreeMap<&str, usize> = BTreeMap::new();
    for op in history.ops().iter().filter(|op| op.process != Process::Nemesis) {
        *ok.entry(&op.f).or_default() += usize::from(op.kind == Kind::Ok);
    }
    if ok.is_empty() {
        return vec!["the history has no client operations".into()];
    }
    let few = |(f, n): (&&str, &usize)| {
        let needed = needed.get(*f).copied().unwrap_or(1);
        (*n < needed).then(|| format!("{f}: {n} successes, at least {needed} are needed"))
    };
    ok.iter().filter_map(few).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::Step;

    fn step_report(name: &str, hit: bool, led: bool) -> StepReport {
        StepReport {
            step: Step {
                at_ms: 0,
                hold_ms: 0,
                nemesis: name.into(),
                nodes: Vec::new(),
                side: None,
                first: true,
                seed: 0,
            },
            outcome: Outcome::Installed {
                what: String::new(),
                nodes: Vec::new(),
                led: if led { vec!["ae/1".into()] } else { Vec::new() },
                expect: None,
            },
            hit,
            seen: "seen".into(),
        }
    }

    fn verdict_of(seen: &Observations, name: &str) -> Verdict {
        let history = History::new(Vec::new()).unwrap();
        let findings = own_findings(seen, &history);
        findings.iter().find(|o| o.name == name).unwrap().verdict
    }

    #[test]
    fn a_fault_without_effect_or_that_never_met_a_leader_leaves_the_run_unknown() {
        let of = |injected| Observations {
            faults: FaultReport { injected, ..FaultReport::default() },
            ..Observations::default()
        };
        assert_eq!(
            verdict_of(&of(vec![step_report("kill", true, true)]), "coverage"),
            Verdict::True
        );
        assert_eq!(
            verdict_of(&of(vec![step_report("kill", false, true)]), "coverage"),
            Verdict::Unknown
        );
        assert_eq!(
            verdict_of(&of(vec![step_report("kill", true, false)]), "coverage"),
            Verdict::Unknown
        );
        for (left_out, verdict) in [("kill", Verdict::True), ("restore", Verdict::Unknown)] {
            let mut seen = of(vec![step_report("kill", true, true)]);
            seen.faults.left_out.push(step_report(left_out, false, false).step);
            assert_eq!(verdict_of(&seen, "coverage"), verdict, "{left_out}");
        }
        let one_of_two = vec![step_report("kill", true, true), step_report("power", false, true)];
        assert_eq!(verdict_of(&of(one_of_two), "coverage"), Verdict::Unknown);
        assert_eq!(
            verdict_of(&of(Vec::new()), "coverage"),
            Verdict::True,
            "no fault was asked for"
        );
    }

    #[test]
    fn faults_that_hit_only_the_home_leave_the_run_unknown() {
        let kill = |side, hit| {
            let mut report = step_report("kill", hit, true);
            report.step.side = Some(side);
            report
        };
        let mut seen = Observations::default();
        seen.faults.injected.push(kill(Side::Home, true));
        seen.faults.left_out.push(kill(Side::Custodians, false).step);
        assert_eq!(verdict_of(&seen, "coverage"), Verdict::Unknown);
        seen.faults.left_out.clear();
        for (hit, verdict) in [(false, Verdict::Unknown), (true, Verdict::True)] {
            seen.faults.injected.push(kill(Side::Custodians, hit));
            assert_eq!(verdict_of(&seen, "coverage"), verdict);
        }
    }

    #[test]
    fn what_does_not_recover_or_ends_by_itself_is_false() {
        let mut seen = Observations::default();
        seen.recovery.push("ae/1 is not ready".into());
        assert_eq!(verdict_of(&seen, "recovery"), Verdict::False);
        seen.faults.ended.push("ae/2 ended".into());
        assert_eq!(verdict_of(&seen, "unexpected-ends"), Verdict::False);
        seen.stalls.longest_ms = STALL_MS_MAX + 1;
        assert_eq!(verdict_of(&seen, "stalls"), Verdict::Unknown);
    }
}
