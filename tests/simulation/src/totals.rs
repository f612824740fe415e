//! Counts what the runs have covered, and picks the seeds that add most to it.

use crate::actions::Action;
use crate::plan::Plan;
use crate::run::Report;
use crate::world::nemesis::FaultKind;
use std::collections::{BTreeMap, BTreeSet};
use strum::IntoEnumIterator;

/// With fewer runs, a rare action may fail to take effect by chance.
const RUNS_FOR_COVERAGE: u64 = 200;

#[derive(Default, serde::Serialize)]
pub struct Totals {
    runs: u64,
    /// For each feature and kind, the faults that struck while a command ran.
    faults: BTreeMap<&'static str, BTreeMap<FaultKind, u64>>,
    /// For each action, how often it was tried and how often it took effect.
    actions: BTreeMap<&'static str, [u64; 2]>,
    /// The seeds in which each known failure occurred.
    known_failures: BTreeMap<String, Vec<u64>>,
    #[serde(skip)]
    pub failed: Vec<(Plan, Report)>,
}

impl Totals {
    pub fn add(&mut self, plan: Plan, report: Report) {
        self.runs += 1;
        for (step, done) in plan.steps.iter().zip(&report.steps) {
            let [tried, effective] = self.actions.entry(step.action.name).or_default();
            (*tried, *effective) = (*tried + 1, *effective + u64::from(done.took_effect));
            let row = self.faults.entry(step.action.feature()).or_default();
            done.hits.iter().for_each(|kind| *row.entry(*kind).or_default() += 1);
        }
        for name in &report.known {
            self.known_failures.entry(name.clone()).or_default().push(plan.seed);
        }
        if report.failure.is_some() {
            self.failed.push((plan, report));
        }
    }

    fn hits(&self, feature: &str, kind: FaultKind) -> u64 {
        self.faults.get(feature).and_then(|row| row.get(&kind)).copied().unwrap_or(0)
    }

    /// Returns the plan whose average step is most likely to fill an empty cell, or else the first.
    ///
    /// Every second run is not aimed, so that cells which are hard to fill do not take all the time.
    pub fn aim(&self, candidates: impl Iterator<Item = Plan>) -> Plan {
        let promise = |plan: &Plan| {
            let rates = plan.rates();
            let empty = plan.steps.iter().map(|step| step.action.feature()).flat_map(|feature| {
                FaultKind::iter().filter(move |kind| self.hits(feature, *kind) == 0)
            });
            empty.map(|kind| rates.chance_of(kind)).sum::<f64>() / plan.steps.len() as f64
        };
        let candidates = candidates.take(if self.runs.is_multiple_of(2) { 1 } else { usize::MAX });
        candidates.min_by(|a, b| promise(b).total_cmp(&promise(a))).unwrap()
    }

    /// Returns false if there were enough runs, and an action still never took effect.
    pub fn print(&self, is_json: bool) -> bool {
        let count = |name| self.actions.get(name).copied().unwrap_or_default();
        let drawn = || Action::all().filter(|action| action.weight > 0).map(|action| action.name);
        if is_json {
            println!("{}", serde_json::json!(self));
        } else if self.runs > 1 {
            println!("\n{:30} {:>7} {:>12}", "action", "tried", "took effect");
            drawn()
                .for_each(|name| println!("{name:30} {:7} {:12}", count(name)[0], count(name)[1]));
            self.print_faults();
            for (name, seeds) in &self.known_failures {
                println!(
                    "Known failure {name}: in {} runs, first with seed {}.",
                    seeds.len(),
                    seeds[0]
                );
            }
        }
        let unused = Vec::from_iter(drawn().filter(|name| count(name)[1] == 0));
        let is_covered = unused.is_empty() || self.runs < RUNS_FOR_COVERAGE;
        if !is_covered {
            eprintln!(
                "These actions never took effect, so nothing tested them: {}.",
                unused.join(", ")
            );
        }
        is_covered
    }

    fn print_faults(&self) {
        let print_row = |name: &str, cell: &dyn Fn(FaultKind) -> String| {
            let pad =
                |kind: FaultKind| format!(" {:>1$}", cell(kind), kind.to_string().len().max(5));
            println!("{name:12}{}", String::from_iter(FaultKind::iter().map(pad)));
        };
        let features = BTreeSet::from_iter(Action::all().map(Action::feature));
        let total = |kind| features.iter().map(|feature| self.hits(feature, kind)).sum::<u64>();
        println!();
        print_row("feature", &|kind| kind.to_string());
        features.iter().for_each(|name| print_row(name, &|kind| self.hits(name, kind).to_string()));
        print_row("all", &|kind| total(kind).to_string());
        println!(
            "\nIn {} runs, {} faults struck while a command ran, among them {} crashes or power cuts, and {} partitions.",
            self.runs,
            FaultKind::iter().map(total).sum::<u64>(),
            total(FaultKind::Crash) + total(FaultKind::PowerCut),
            total(FaultKind::Partition),
        );
    }
}
