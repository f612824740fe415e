//! Planted faults, each of which its own checker must find beside a clean control run.

use super::{Common, SelfTest, child_command, print, results_path};
use crate::store::read_json;
use crate::verdict::Verdict;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::process::Stdio;

/// The options of a run. A planted fault and its control run have the same.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Setup {
    workload: &'static str,
    /// Comma-separated.
    nemesis: &'static str,
    time_s: u64,
    rate: u64,
    concurrency: u64,
}

/// A planted fault and the run that finds it.
struct Planted {
    name: &'static str,
    /// One of these must say false. Other checkers can fail for other reasons, such as load.
    checkers: &'static [&'static str],
    setup: Setup,
}

const fn planted(
    name: &'static str,
    checkers: &'static [&'static str],
    workload: &'static str,
    nemesis: &'static str,
    (time_s, rate): (u64, u64),
) -> Planted {
    Planted { name, checkers, setup: Setup { workload, nemesis, time_s, rate, concurrency: 12 } }
}

/// The first three are found fastest: two faults of the harness, and one of the nodes.
/// They have the same setup, so that they share one control run.
const PLANTED: &[Planted] = &[
    planted("acknowledge-before-commit", &["lists"], "append", "none", (20, 40)),
    planted("write-dropped", &["lists"], "append", "none", (20, 40)),
    planted("outbox-kept", &["recovery"], "append", "none", (20, 40)),
    planted("page-repeats", &["lists"], "append", "none", (20, 40)),
    planted("page-reversed", &["lists"], "append", "none", (20, 40)),
    planted("page-cuts-last", &["lists"], "append", "none", (20, 40)),
    planted("revision-ignored", &["linearizable-register"], "register", "none", (30, 100)),
    planted("key-splits-mixed", &["theft"], "append", "none", (20, 20)),
    planted(
        "share-before-entry",
        &["audit-before-release", "releases-counted"],
        "append",
        "none",
        (25, 40),
    ),
    planted("lease-outlives-freeze", &["liveness"], "append", "freeze-all", (40, 40)),
    planted("bare-grant-accepted", &["grants"], "grants", "none", (40, 40)),
    planted("freeze-unchecked", &["frozen-releases"], "append", "freeze-all", (40, 40)),
    planted("share-unchecked", &["liars-caught"], "append", "liar", (45, 40)),
    planted("idempotency-forgotten", &["lists"], "append", "kill,rolling", (70, 40)),
    // After a graceful stop, no log replay restores the tombstones.
    planted("tombstone-forgotten", &["late-nodes"], "custody", "rolling", (90, 40)),
    planted("apply-skips", &["convergence"], "append", "kill", (40, 40)),
    // A leader that is cut off from its peers alone still has clients, keys and custodians.
    planted("stale-read", &["linearizable-register"], "register", "partition-leader", (45, 60)),
    planted("timeout-as-failure", &["lists"], "append", "deaf", (90, 200)),
    // If custodians lose their accounts, no read succeeds, and only their logs show the loss.
    planted("skip-fsync", &["set-full", "audit-truth"], "set", "power-all", (60, 60)),
    planted("flush-not-awaited", &["set-full"], "set", "power-all,power-home", (90, 80)),
    // An assertion in openraft ends the node before clients see wrong data.
    planted("vote-not-kept", &["node-logs"], "append", "kill-home,partition-one", (120, 40)),
    planted("list-keeps-deleted", &["unreadable"], "deletion", "none", (20, 20)),
    planted("erase-before-switch", &["unreadable"], "deletion", "none", (20, 20)),
    planted("lease-survives-switch", &["unreadable"], "deletion", "none", (20, 20)),
    planted("edit-keeps-former", &["unreadable"], "deletion", "none", (30, 30)),
    planted("timer-by-one-clock", &["deletions"], "deletion", "clock-month", (40, 20)),
    planted("sync-misses-wakeup", &["inboxes"], "sync", "none", (20, 20)),
    planted("mark-goes-back", &["inboxes"], "sync", "none", (20, 20)),
    planted("old-share-kept", &["moves"], "moves", "none", (20, 20)),
    planted("part-not-verified", &["refusals", "recovery"], "moves", "none", (20, 20)),
    planted("destroyed-too-early", &["moves"], "moves", "none", (20, 20)),
];
/// How many of them `--fast` takes.
const FAST: usize = 3;
/// The run `none`, in which kills and partitions alone must cause no finding.
const NONE: Setup =
    Setup { workload: "append", nemesis: "kill,partition", time_s: 40, rate: 40, concurrency: 6 };

/// The verdicts in `results.json`. It has no checkers if the harness failed.
#[derive(Default, Deserialize)]
struct Results {
    checkers: BTreeMap<String, CheckerResult>,
}

#[derive(Deserialize)]
struct CheckerResult {
    #[serde(rename = "valid?")]
    verdict: Verdict,
}

impl Results {
    fn verdict(&self) -> Verdict {
        Verdict::merge(self.checkers.values().map(|result| result.verdict))
    }

    fn checkers_with(&self, verdict: Verdict) -> Vec<&str> {
        let matching = self.checkers.iter().filter(|(_, result)| result.verdict == verdict);
        matching.map(|(name, _)| name.as_str()).collect()
    }

    /// Describes the verdict, and names the checkers that caused it.
    fn describe(&self) -> String {
        match self.verdict() {
            _ if self.checkers.is_empty() => "the harness failed".into(),
            Verdict::True => "true".into(),
            verdict => format!("{verdict}: {}", self.checkers_with(verdict).join(", ")),
        }
    }
}

impl Setup {
    /// Starts one run. `fault` is empty for a control run.
    async fn run(&self, fault: &str, seed: u64, common: &Common) -> anyhow::Result<Results> {
        let Self { workload, nemesis, time_s, rate, concurrency } = self;
        let load = format!("--time {time_s} --rate {rate} --concurrency {concurrency}");
        let faults = format!("--nemesis {nemesis} --env QUORATE_PLANTED={fault}");
        // Without a nemesis, no election is needed, and nothing explains the refusals during one.
        let topology = if *nemesis == "none" { "tiny-slow" } else { "tiny" };
        let command = format!(
            "quorate-jepsen run --workload {workload} --topology {topology} --seed {seed} {load} {faults}"
        );
        let child = child_command(&command, common)?.stdout(Stdio::piped()).spawn()?;
        let output = String::from_utf8(child.wait_with_output().await?.stdout)?;
        output.lines().for_each(print);
        results_path(&output).map_or_else(|| Ok(Results::default()), read_json)
    }
}

impl Planted {
    fn is_found_in(&self, results: &Results) -> bool {
        results.checkers_with(Verdict::False).iter().any(|name| self.checkers.contains(name))
    }

    /// Returns whether the fault counts as found, and a line for the summary.
    fn judge(&self, results: &Results, control: &Results) -> (bool, String) {
        let (passed, word) = match (self.is_found_in(results), control.verdict()) {
            (true, Verdict::True) => (true, "found"),
            (true, _) => (false, "NO CONTROL"),
            (false, _) => (false, "NOT FOUND"),
        };
        let (checkers, results) = (self.checkers.join(" or "), results.describe());
        (passed, format!("{word:<10}  {} by {checkers} ({results})", self.name))
    }
}

/// Tries one seed after the other, and returns the last results. Without a fault, it is a control.
async fn try_seeds(
    (setup, planted): (Setup, Option<&Planted>),
    tries: u64,
    common: &Common,
) -> anyhow::Result<Results> {
    let mut results = Results::default();
    for seed in 1..=tries {
        results = setup.run(planted.map_or("", |p| p.name), seed, common).await?;
        // Only an inconclusive control is repeated: one that is false has found a real bug.
        let is_conclusive = results.verdict() != Verdict::Unknown || results.checkers.is_empty();
        if planted.map_or(is_conclusive, |p| p.is_found_in(&results)) {
            break;
        }
    }
    Ok(results)
}

/// Runs the chosen planted faults, and one control for all that have the same setup.
pub(super) async fn self_test(args: &SelfTest) -> anyhow::Result<u8> {
    let count = if args.fast { FAST } else { PLANTED.len() };
    let asked = |name: &str| args.fault.is_empty() || args.fault.iter().any(|f| f == name);
    for name in &args.fault {
        anyhow::ensure!(
            name == "none" || PLANTED.iter().any(|p| p.name == name),
            "no planted fault {name:?}: choose from {}",
            PLANTED.iter().map(|p| p.name).collect::<Vec<_>>().join(", ")
        );
    }
    let common = Common { store: args.store.clone(), ..Common::default() };
    let chosen: Vec<&Planted> = PLANTED[..count].iter().filter(|p| asked(p.name)).collect();
    let mut runs = Vec::from_iter(asked("none").then_some((NONE, None)));
    for planted in chosen {
        if !runs.iter().any(|(setup, _)| *setup == planted.setup) {
            runs.push((planted.setup, None));
        }
        runs.push((planted.setup, Some(planted)));
    }
    let started = stream::iter(runs)
        .map(async |run| anyhow::Ok((run, try_seeds(run, args.tries, &common).await?)));
    let finished: Vec<_> = started.buffer_unordered(args.jobs.get()).try_collect().await?;

    let mut all_passed = true;
    for ((setup, _), control) in finished.iter().filter(|((_, planted), _)| planted.is_none()) {
        let (Setup { workload, nemesis, .. }, results) = (setup, control.describe());
        let is_clean = control.verdict() == Verdict::True;
        let word = if is_clean { "clean" } else { "NOT CLEAN" };
        print(&format!("{word:<10}  control: workload {workload}, nemesis {nemesis} ({results})"));
        all_passed &= is_clean;
        for ((_, planted), results) in finished.iter().filter(|((other, _), _)| other == setup) {
            let Some(planted) = planted else { continue };
            let (passed, line) = planted.judge(results, control);
            print(&line);
            all_passed &= passed;
        }
    }
    Ok(if all_passed { 0 } else { Verdict::False.exit_code() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::planted::all_names;

    fn results(verdicts: &[(&str, Verdict)]) -> Results {
        let checkers =
            verdicts.iter().map(|&(name, verdict)| (name.into(), CheckerResult { verdict }));
        Results { checkers: checkers.collect() }
    }

    #[test]
    fn only_its_own_checker_beside_a_clean_control_finds_a_fault() {
        use Verdict::{False, True, Unknown};
        let fault = planted("write-dropped", &["lists"], "append", "none", (20, 40));
        let run = |lists, liveness| results(&[("lists", lists), ("liveness", liveness)]);
        assert!(fault.judge(&run(False, True), &run(True, True)).0);
        for missed in [run(True, False), run(Unknown, False), Results::default()] {
            assert!(!fault.judge(&missed, &run(True, True)).0);
        }
        for control in [run(False, True), run(True, False), run(Unknown, True), Results::default()]
        {
            assert!(!fault.judge(&run(False, True), &control).0);
        }
    }

    #[test]
    fn every_planted_fault_has_a_run_that_finds_it() {
        // The fault `liar` plants the first one, and deployment tests plant the others in one custodian.
        let elsewhere = ["share-altered", "possession-from-notes", "dealer-lies", "receiver-lies"];
        // The simulation finds these.
        let searches = ["search-lease-reads", "search-returns-deleted", "search-skips-epoch"];
        let rules = ["back-door", "subscriber-reads-private", "charter-ancestry-unchecked"];
        let growth = ["archive-unconfirmed", "home-unchecked"];
        let history = ["date-unchecked", "grant-widened", "round-kept"];
        let parties =
            ["confirmed-too-early", "level-unchecked", "one-peer-believed", "wait-skipped"];
        let elsewhere = [&elsewhere[..], &growth, &history, &parties, &rules, &searches].concat();
        let named = PLANTED.iter().map(|p| p.name).chain(elsewhere.iter().copied());
        let named: std::collections::BTreeSet<&str> = named.collect();
        assert_eq!(named, all_names().into_iter().collect());
        assert_eq!(named.len(), PLANTED.len() + elsewhere.len(), "a fault is listed twice");
    }
}
