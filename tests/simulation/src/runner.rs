//! Runs plans in child processes, and shrinks those that fail.

use crate::deployment::child_command;
use crate::known::KnownFailure;
use crate::machine::is_interrupted;
use crate::plan::Plan;
use crate::run::{POSITION_FILE, Report};
use crate::violation::{Invariant, Violation};
use anyhow::{Context, ensure};
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

/// The file in which a child finds its plan.
pub const PLAN_FILE: &str = "plan";
/// A child that runs longer is taken to be in an endless loop.
const RUN_TIME_MAX: Duration = Duration::from_secs(30 * 60);

pub struct Runner {
    /// The name of a known failure that must not be tolerated.
    pub find: Option<String>,
    pub is_verbose: bool,
}

impl Runner {
    pub fn run(&self, plan: &Plan) -> anyhow::Result<Report> {
        self.run_within(plan, RUN_TIME_MAX)
    }

    fn run_within(&self, plan: &Plan, time_max: Duration) -> anyhow::Result<Report> {
        let dir = tempfile::Builder::new().prefix("quorate-simulation-").tempdir();
        let dir = dir.context("cannot create a temporary directory; set TMPDIR")?;
        fs::write(dir.path().join(PLAN_FILE), plan.to_string())?;
        let report_file = dir.path().join("report.json");
        let mut command = child_command(dir.path());
        command.arg("--child").args(self.is_verbose.then_some("--verbose"));
        command.args(self.find.iter().flat_map(|name| ["--find", name]));
        let mut child = command.stdout(File::create(&report_file)?).spawn()?;
        let began = Instant::now();
        while child.try_wait()?.is_none() && began.elapsed() < time_max && !is_interrupted() {
            std::thread::sleep(Duration::from_millis(20));
        }
        child.kill()?;
        let status = child.wait()?;
        ensure!(!is_interrupted(), "interrupted");
        // A fault of Quorate would end the child with a report, an abort or the time limit.
        let from_outside = [libc::SIGKILL, libc::SIGTERM, libc::SIGINT, libc::SIGHUP].map(Some);
        let is_killed = from_outside.contains(&status.signal()) && began.elapsed() < time_max;
        ensure!(
            status.code().is_none_or(|code| code == 0) && !is_killed,
            "seed {} could not run ({status})",
            plan.seed
        );
        Ok(serde_json::from_slice(&fs::read(report_file)?).unwrap_or_else(|_| {
            let read = |name| fs::read_to_string(dir.path().join(name));
            let position = read(POSITION_FILE).unwrap_or("the set-up".into());
            let output = read("stderr").unwrap_or_default();
            let what = format!("the run hung or ended ({status}) in {position}: {output:.1000}");
            Report {
                failure: Some(Violation { invariant: Invariant::NoCrash, what }),
                ..Report::default()
            }
        }))
    }

    /// Removes steps for as long as the plan fails in the same way, and `time` is not over.
    ///
    /// It tries ever smaller parts (Zeller and Hildebrandt, "Simplifying and isolating
    /// failure-inducing input", 2002). Whole kinds of actions go first: most have no part in a failure.
    /// `save` gets each shorter plan, so that an interruption loses nothing.
    pub fn shrink(
        &self,
        plan: Plan,
        report: Report,
        time: Duration,
        save: &dyn Fn(&Plan, &Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<(Plan, Report)> {
        let mut best = Shrinking { runner: self, plan, report, save, until: Instant::now() + time };
        best.keep()?;
        best.try_plan(Plan { faults: None, ..best.plan.clone() })?;
        let idle = best.report.steps.iter().map(|step| step.story.is_empty());
        let idle = Vec::from_iter(idle);
        best.try_without(|at, _| idle.get(at) == Some(&true))?;
        let mut kinds = Vec::from_iter(best.plan.steps.iter().map(|step| step.action.name));
        kinds.sort_unstable();
        kinds.dedup();
        for size in [8, 1] {
            for kinds in kinds.chunks(size) {
                best.try_without(|_, name| kinds.contains(&name))?;
            }
        }
        let mut size = best.plan.steps.len();
        while size > 1 {
            size = size.div_ceil(2);
            let mut start = 0;
            while start < best.plan.steps.len() {
                if !best.try_without(|at, _| (start..start + size).contains(&at))? {
                    start += size;
                }
            }
        }
        Ok((best.plan, best.report))
    }
}

/// The shortest plan so far that fails.
struct Shrinking<'a> {
    runner: &'a Runner,
    plan: Plan,
    report: Report,
    save: &'a dyn Fn(&Plan, &Report) -> anyhow::Result<()>,
    until: Instant,
}

impl Shrinking<'_> {
    /// Drops the steps after the failure, and saves the rest.
    fn keep(&mut self) -> anyhow::Result<()> {
        if !self.report.trace.is_empty() {
            self.plan.steps.truncate(self.report.steps.len());
        }
        (self.save)(&self.plan, &self.report)
    }

    /// Removes the steps whose position and action match, if the plan then still fails.
    fn try_without(
        &mut self,
        is_removed: impl Fn(usize, &'static str) -> bool,
    ) -> anyhow::Result<bool> {
        let steps = self
            .plan
            .steps
            .iter()
            .enumerate()
            .filter(|(at, step)| !is_removed(*at, step.action.name));
        let plan = Plan { steps: steps.map(|(_, step)| *step).collect(), ..self.plan };
        self.try_plan(plan)
    }

    /// Takes `plan` if it is a new one, and fails in the same way.
    fn try_plan(&mut self, plan: Plan) -> anyhow::Result<bool> {
        if plan.to_string() == self.plan.to_string() || Instant::now() > self.until {
            return Ok(false);
        }
        let time_left = self.until.saturating_duration_since(Instant::now());
        let report = self.runner.run_within(&plan, time_left.min(RUN_TIME_MAX))?;
        let fails_alike = Instant::now() < self.until
            && kind_of_failure(&report) == kind_of_failure(&self.report);
        if fails_alike {
            (self.plan, self.report) = (plan, report);
            self.keep()?;
        }
        Ok(fails_alike)
    }
}

fn kind_of_failure(report: &Report) -> Option<(Invariant, Option<String>)> {
    let failure = report.failure.as_ref()?;
    let known = KnownFailure::all().into_iter().find(|known| known.matches(failure));
    // All panics violate one invariant. Their places in the code tell them apart.
    let place = failure.what.lines().next().filter(|line| line.contains("panicked at "));
    Some((failure.invariant, known.map(|known| known.name).or(place.map(str::to_owned))))
}
