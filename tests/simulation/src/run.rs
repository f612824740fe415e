//! Carries out one plan. It takes the whole process over, so each run has a process of its own.

use crate::actions;
use crate::deployment::{DAY_MS, Deployment, HOMES, STACK_BYTES};
use crate::known::KnownFailure;
use crate::machine::{START_MS, end_with_parent, now_ms, running_host};
use crate::plan::Plan;
use crate::violation::{Invariant, Violation};
use crate::world::World;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::panic::AssertUnwindSafe;

/// Names the step that is running, for the case that the run ends without a report.
pub const POSITION_FILE: &str = "position";

/// The messages of panics. Tokio catches those of tasks, so the run would not notice them.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// One entry for each step that ran.
    pub steps: Vec<StepReport>,
    /// What happened after the last step.
    pub ending: Vec<String>,
    /// The violation that ended the run.
    pub failure: Option<Violation>,
    /// The names of the known failures that occurred.
    pub known: BTreeSet<String>,
    pub days: u64,
    /// A hash of every packet's time and size, and of all output.
    pub trace: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct StepReport {
    pub took_effect: bool,
    pub story: Vec<String>,
}

/// Runs `plan` in the working directory until a violation that is not `tolerated`.
///
/// Writes the [`Report`] to standard output as JSON, and with `is_verbose` all commands to standard error.
pub fn run(plan: Plan, tolerated: Vec<KnownFailure>, is_verbose: bool) -> anyhow::Result<()> {
    end_with_parent();
    // Whichever thread creates this hash map uses up one of its seeds, so it must not be a race.
    quorate_net::failpoints::fail::list();
    // The real recorder calibrates a clock by waiting for time to pass, so it must not see ours.
    metrics::set_global_recorder(metrics::NoopRecorder).ok();
    quorate_net::metrics::handle();
    let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_env("QUORATE_LOG") {
        let file = stderr.try_clone()?;
        let with_address = move || {
            write!(&file, "    {} ", running_host().ip()).ok();
            file.try_clone().unwrap()
        };
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_writer(with_address)
            .init();
    }
    // The back door stays closed unless an action opens it. `set_up` reports unknown names.
    let planted = std::env::var("QUORATE_PLANTED").unwrap_or_default();
    quorate_core::planted::plant(&format!("back-door,{planted}"), 0).ok();
    quorate_net::failpoints::set_up();
    std::panic::set_hook(Box::new(|panic| PANICS.lock().push(panic.to_string())));
    let simulate = move || {
        let homes = &HOMES[..plan.homes];
        let deployment = Deployment::draw(plan.seed, homes, is_verbose.then_some(stderr));
        let world = World::new(deployment, homes);
        let mut run = Run { world, tolerated, report: Report::default() };
        run.live(&plan);
        run.report.days = (now_ms() - START_MS) / DAY_MS;
        run.report.trace = run.world.deployment.machines.trace_hash();
        // Nodes are not made to be dropped outside their runtimes.
        std::mem::forget(run.world);
        run.report
    };
    let report = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(simulate)?.join();
    let report =
        report.map_err(|_| anyhow::anyhow!("cannot set up: {}", PANICS.lock().join("; ")))?;
    Ok(stdout.write_all(&serde_json::to_vec(&report)?)?)
}

struct Run {
    world: World,
    tolerated: Vec<KnownFailure>,
    report: Report,
}

impl Run {
    fn live(&mut self, plan: &Plan) {
        let StepReport { took_effect, story } = self.perform(actions::set_up);
        if !took_effect || self.report.failure.is_some() {
            let what = format!("the set-up fails: {}", story.join("; "));
            self.report.failure.get_or_insert(Violation { invariant: Invariant::Progress, what });
            self.report.ending = story;
        }
        for (step, number) in plan.steps.iter().zip(1..) {
            if self.report.failure.is_some() {
                return;
            }
            std::fs::write(POSITION_FILE, format!("step {number} ({})", step.action.name)).unwrap();
            self.world.begin_step(step.choice);
            let done = self.perform(step.action.run);
            self.report.steps.push(done);
        }
        if self.report.failure.is_none() {
            std::fs::write(POSITION_FILE, "the checks after the last step").unwrap();
            self.world.begin_step(0);
            self.report.ending = self.perform(actions::end_of_life).story;
        }
    }

    fn perform(&mut self, action: fn(&mut World) -> Option<()>) -> StepReport {
        let world = &mut self.world;
        let result = std::panic::catch_unwind(AssertUnwindSafe(|| action(world)));
        let panics = std::mem::take(&mut *PANICS.lock());
        for what in panics.into_iter().chain(std::mem::take(&mut world.deployment.node_failures)) {
            world.violate(Invariant::NoCrash, None, what);
        }
        for violation in world.violations.drain(..) {
            match self.tolerated.iter().find(|known| known.matches(&violation)) {
                Some(known) => drop(self.report.known.insert(known.name.clone())),
                None => drop(self.report.failure.get_or_insert(violation)),
            }
        }
        StepReport {
            took_effect: matches!(result, Ok(Some(()))),
            story: std::mem::take(&mut world.story),
        }
    }
}
