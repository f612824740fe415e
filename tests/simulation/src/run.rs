//! Carries out one plan. It takes the whole process over, so each run has a process of its own.

use crate::actions;
use crate::deployment::{Deployment, HOMES, STACK_BYTES};
use crate::known::KnownFailure;
use crate::machine::{self, end_with_parent, running_host};
use crate::plan::Plan;
use crate::violation::{Invariant, Violation};
use crate::world::World;
use crate::world::nemesis::FaultKind;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::mem::take;
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Names the step that is running, for the case that the run ends without a report.
pub const POSITION_FILE: &str = "position";

/// The panics of commands and of the simulation itself. A panic of a node ends that node.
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
    /// A hash of every packet's time and size, and of all output.
    pub trace: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct StepReport {
    pub took_effect: bool,
    /// The faults that struck while a command ran.
    pub hits: Vec<FaultKind>,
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
    std::panic::set_hook(Box::new(|panic| {
        let is_node = machine::end_running_node(&panic.to_string());
        PANICS.lock().extend((!is_node).then(|| panic.to_string()));
    }));
    let simulate = move || {
        let homes = &HOMES[..plan.homes];
        let deployment = Deployment::draw(plan.seed, homes, is_verbose.then_some(stderr));
        let mut world = World::new(deployment, homes, tolerated, actions::INTERLUDES);
        let mut report = Report::default();
        live(&mut world, &plan, &mut report);
        (report.failure, report.known) = (world.failure.clone(), world.known.clone());
        report.trace = world.deployment.machines.trace_hash();
        // Nodes are not made to be dropped outside their runtimes.
        std::mem::forget(world);
        report
    };
    let report = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(simulate)?.join();
    let report =
        report.map_err(|_| anyhow::anyhow!("cannot set up: {}", PANICS.lock().join("; ")))?;
    Ok(stdout.write_all(&serde_json::to_vec(&report)?)?)
}

fn live(world: &mut World, plan: &Plan, report: &mut Report) {
    let set_up = |w: &mut World| {
        if actions::set_up(w).is_none() {
            w.violate(Invariant::Progress, None, "the set-up fails");
        }
        Some(())
    };
    if let (StepReport { story, .. }, false) = perform(world, set_up) {
        report.ending = story;
        return;
    }
    world.set_rates(plan.rates());
    for (step, number) in plan.steps.iter().zip(1..) {
        std::fs::write(POSITION_FILE, format!("step {number} ({})", step.action.name)).unwrap();
        world.deployment.note(&format!("step {number}: {}", step.action.name));
        world.begin_step(step.choice);
        let (done, goes_on) = perform(world, step.action.run);
        report.steps.push(done);
        if !goes_on {
            return;
        }
    }
    std::fs::write(POSITION_FILE, "the checks after the last step").unwrap();
    world.begin_step(0);
    report.ending = perform(world, actions::end_of_life).0.story;
}

/// Carries out an action, and also returns whether the run goes on.
fn perform(world: &mut World, action: fn(&mut World) -> Option<()>) -> (StepReport, bool) {
    let mut result = catch_unwind(AssertUnwindSafe(|| action(world)));
    let panic = PANICS.lock().drain(..).next();
    if let Some(what) = panic {
        let violate = AssertUnwindSafe(|| world.violate(Invariant::NoCrash, None, what));
        result = catch_unwind(violate).and(result);
    }
    let (hits, story) = (take(&mut world.nemesis.hits), take(&mut world.story));
    (StepReport { took_effect: matches!(result, Ok(Some(()))), hits, story }, result.is_ok())
}
