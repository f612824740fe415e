//! Simulates the whole life of a deployment with the real code of nodes and commands.
//!
//! ```text
//!  seed ─▶ plan ─▶ runner ─▶ child process: run ─▶ actions ─▶ deployment ─▶ machine
//!           ▲                                         │       real nodes    clocks, randomness,
//!           └── shrink ◀── violation ◀── invariants ◀─┴─ model and commands  sockets, one thread
//! ```
//!
//! `docs/testing.md` says how to use it, and `violation.rs` lists the invariants.
//!
//! The seed gives each cluster one or three nodes, and each home one or two shards. Any two of
//! `ch`, `is` and `sg` open a key, and `nz` can replace one of them. Up to three commands run at
//! once, and only one party is hostile at a time.
//!
//! A run consists of periods. After each, attacks and freezes end, and an *inspection* checks the
//! charter, the chats, the deletions, the archived logs and the workers. All clocks then jump by
//! more than three weeks. At the end, faults stop, and inspections follow each other a day apart
//! until no deletion waits.
//!
//! # What is not simulated
//!
//! - Backups, buckets, certificates and people's files lose nothing in a crash. Truncations and
//!   holes are durable at once. The thread that stops a node whose disk hangs does not run.
//! - Nobody else acts during a drill, or while an admin sets a timer, clears a chat or cancels
//!   that. An interrupted command still runs its destructors.
//! - People's clocks are always right, and a socket accepts any amount of data.
//! - Certificates have Ed25519 keys instead of P-256, because no seed repeats an ECDSA signature.
//! - These features are missing: `message send --file`, browsers, service credentials, imports, S3,
//!   sealed custodians, custodians that join later, the removal of a home, more than two homes, the
//!   restore of a home whose nodes have changed, changes of people and officers, forks that
//!   officers must settle, vetoes, upgrades under faults, and metrics.

mod actions;
mod audits;
mod chains;
mod coverage;
mod deletions;
mod invariants;
mod known;
mod model;
mod plan;
mod planted;
mod run;
mod runner;
mod totals;
mod violation;
mod world;

use actions::Action;
use anyhow::{Context, ensure};
use clap::Parser;
use known::KnownFailure;
use parking_lot::Mutex;
use plan::Plan;
use quorate_simulation::{deployment, machine};
use run::Report;
use runner::{PLAN_FILE, Runner};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use totals::Totals;

/// With `--minutes`, each run is the most promising one of so many seeds.
const SEEDS_PER_AIMED_RUN: u64 = 10;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulate the life of a deployment under faults for each seed, and check its promises
///
/// It needs neither root nor a network. A seed repeats its run exactly, with the same build.
/// QUORATE_LOG=info shows the nodes' logs. QUORATE_PLANTED=NAME plants a fault in them.
/// With TMPDIR=/dev/shm, the nodes' files stay in memory.
///
/// A run's trace is a hash of all packets' times and sizes, and of all output. So equal traces mean
/// equal runs.
///
/// Log lines begin with the node's address, 10.0.CLUSTER.NODE. The clusters are 0 ae (the first
/// home), 1 ch, 2 is, 3 sg, 4 nz, 5 us (the second home), and 9 for a restored copy of a home.
#[derive(Parser)]
#[command(
    version,
    after_help = "Exit codes:\n  0  no new failure\n  1  an invariant was violated, or an action never took effect\n  2  wrong usage or file"
)]
struct Options {
    /// The first seed [default: a random one]
    #[arg(long)]
    seed: Option<u64>,
    /// Run this many seeds [default: 1, or no limit with --minutes]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    runs: Option<u64>,
    /// Start further seeds for this long, and prefer those that fill empty cells of the table of faults
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// Begin each run with this many homes [default: the seed draws 1 or 2]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=2))]
    homes: Option<u8>,
    /// Runs at the same time [default: the number of processors]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<std::num::NonZeroUsize>,
    /// Run the steps in a file that a failed run wrote
    ///
    /// The file has the line `seed NUMBER`, then optionally `homes 2` and `faults NUMBER`, and one
    /// line `ACTION NUMBER` for each step. Commas also separate steps. Before the first step, anna
    /// has made chat 0 at the home ae, written one message, and added bo and cy. With two homes, bo
    /// has made chat 1 at the home us, and added the other two.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "runs", "minutes", "homes"])]
    replay: Option<PathBuf>,
    /// Treat this known failure as a new one, to get a short run that shows it
    #[arg(long, value_name = "NAME")]
    find: Option<String>,
    /// Shorten a failed run for at most this long [default: 10, or 0 with --replay]
    #[arg(long, value_name = "MINUTES")]
    shrink_minutes: Option<u32>,
    /// Start further seeds also after one has failed
    #[arg(long)]
    keep_going: bool,
    /// Where to write the steps of a failed run
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// Print every step and command to standard error
    ///
    /// Each answer shows the trace so far. If one seed gives two traces, compare the two outputs to
    /// find the first command that differs.
    #[arg(long)]
    verbose: bool,
    /// Print JSON: one line for each run, and one with the totals
    ///
    /// A run has `seed`, `homes`, `steps`, `faults`, `trace`, `known_failures` and `failure`, which
    /// is null or has `invariant` and `what`. The totals have `runs`, `faults`, `known_failures`
    /// and `actions`.
    #[arg(long)]
    json: bool,
    /// List the actions that runs are drawn from
    #[arg(long, exclusive = true)]
    list_actions: bool,
    #[arg(long, hide = true)]
    child: bool,
}

fn main() -> ExitCode {
    match start(&Options::parse()) {
        Ok(is_passed) => ExitCode::from(u8::from(!is_passed)),
        Err(error) => {
            eprintln!("quorate-simulation: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn start(options: &Options) -> anyhow::Result<bool> {
    let mut tolerated = KnownFailure::all();
    if let Some(name) = &options.find {
        let names = Vec::from_iter(tolerated.iter().map(|known| known.name.clone()));
        ensure!(
            names.contains(name),
            "{name} is not a known failure; choose from {}",
            names.join(", ")
        );
        tolerated.retain(|known| known.name != *name);
    }
    if options.list_actions {
        Action::all().for_each(|action| println!("{}", action.name));
    } else if options.child {
        run::run(read_plan(Path::new(PLAN_FILE))?, tolerated, options.verbose)?;
    } else {
        return run_suite(options);
    }
    Ok(true)
}

fn read_plan(path: &Path) -> anyhow::Result<Plan> {
    let read = || fs::read_to_string(path)?.parse();
    read().with_context(|| format!("cannot read the steps in {}", path.display()))
}

fn minutes(count: u32) -> Duration {
    Duration::from_secs(60 * u64::from(count))
}

/// Runs plans until the limits are reached or one fails. Returns whether all is well.
fn run_suite(options: &Options) -> anyhow::Result<bool> {
    machine::catch_interrupts();
    fs::create_dir_all(&options.out)
        .with_context(|| format!("cannot create {}", options.out.display()))?;
    let runner = Runner { find: options.find.clone(), is_verbose: options.verbose };
    let first = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let count = options.runs.unwrap_or(if options.minutes.is_some() { u64::MAX } else { 1 });
    let replayed = options.replay.as_deref().map(read_plan).transpose()?;
    eprintln!("Starting with seed {}.", replayed.as_ref().map_or(first, |plan| plan.seed));
    for variable in ["QUORATE_PLANTED", "FAILPOINTS"] {
        if let Ok(value) = std::env::var(variable) {
            eprintln!("A fault is planted: {variable}={value}. A replay needs this variable, too.");
        }
    }
    let draw = |n| Plan::draw(first.wrapping_add(n), options.homes.map(usize::from));
    let choices = if options.minutes.is_some() { SEEDS_PER_AIMED_RUN } else { 1 };
    let (runs, totals, began) =
        (Mutex::new(0..count), Mutex::new(Totals::default()), Instant::now());
    let work = || {
        loop {
            let Some(run) = runs.lock().next() else { return anyhow::Ok(()) };
            let candidates = (run * choices..(run + 1) * choices).map(draw);
            let plan = replayed.clone().unwrap_or_else(|| totals.lock().aim(candidates));
            let report = runner.run(&plan)?;
            print_run(&plan, &report, options);
            let mut totals = totals.lock();
            totals.add(plan, report);
            if !(totals.failed.is_empty() || options.keep_going)
                || options.minutes.is_some_and(|m| began.elapsed() > minutes(m))
            {
                return Ok(());
            }
        }
    };
    let jobs = options.jobs.map_or_else(std::thread::available_parallelism, Ok)?.get();
    std::thread::scope(|scope| {
        let workers =
            Vec::from_iter((0..if options.verbose { 1 } else { jobs }).map(|_| scope.spawn(work)));
        workers.into_iter().try_for_each(|worker| worker.join().unwrap())
    })?;
    let totals = totals.into_inner();
    let is_covered = totals.print(options.json);
    let is_passed = is_covered && totals.failed.is_empty();
    for (plan, report) in totals.failed {
        explain_failure(options, plan, report)?;
    }
    Ok(is_passed)
}

fn print_run(plan: &Plan, report: &Report, options: &Options) {
    if options.replay.is_some() {
        let idle = plan
            .steps
            .iter()
            .zip(&report.steps)
            .zip(1..)
            .filter(|((_, done), _)| done.story.is_empty());
        for ((step, _), number) in idle {
            eprintln!(
                "Step {number} ({}) did nothing: it had nothing to act on.",
                step.action.name
            );
        }
    }
    let Report { failure, known, trace, steps, .. } = report;
    let faults: usize = steps.iter().map(|step| step.hits.len()).sum();
    let (seed, homes, steps) = (plan.seed, plan.homes, steps.len());
    if options.json {
        let line = json!({"seed": seed, "homes": homes, "steps": steps, "faults": faults, "trace": trace, "known_failures": known, "failure": failure});
        return println!("{line}");
    }
    let verdict =
        failure.as_ref().map_or("passed".into(), |f| format!("FAILED {}: {}", f.invariant, f.what));
    let known = String::from_iter(known.iter().map(|name| format!("; known failure {name}")));
    let homes = if homes == 1 { "one home" } else { "two homes" };
    println!(
        "seed {seed}: {homes}, {steps} steps, {faults} faults, trace {trace:.12}: {verdict}{known}"
    );
}

/// Returns what happened in a run, up to the violation that failed it.
fn story(report: &Report) -> Vec<String> {
    let steps = report.steps.iter().flat_map(|step| &step.story);
    let mut lines = Vec::from_iter(steps.chain(&report.ending).cloned());
    let is_failure = |line: &String| report.failure.iter().any(|f| line.ends_with(&f.what));
    lines.truncate(lines.iter().position(is_failure).map_or(usize::MAX, |at| at + 1));
    lines
}

/// Shrinks a failed run, prints it in words, and writes it to a file.
fn explain_failure(options: &Options, plan: Plan, report: Report) -> anyhow::Result<()> {
    let time = options.shrink_minutes.unwrap_or(if options.replay.is_some() { 0 } else { 10 });
    if time > 0 {
        eprintln!("Shrinking seed {} for up to {time} minutes.", plan.seed);
    }
    let is_saved = options.replay.is_none() || time > 0;
    let path = options.out.join(format!("seed-{}.steps", plan.seed));
    let save = |plan: &Plan, report: &Report| {
        if is_saved {
            let lines = story(report).into_iter();
            let comment = String::from_iter(lines.map(|l| format!("# {}\n", l.replace('\n', " "))));
            fs::write(&path, format!("{plan}\n{comment}"))
                .with_context(|| format!("cannot write {}", path.display()))?;
            eprintln!("Wrote {} steps to {}.", plan.steps.len(), path.display());
        }
        anyhow::Ok(())
    };
    let runner = Runner { find: options.find.clone(), is_verbose: false };
    let (plan, report) = runner.shrink(plan, report, minutes(time), &save)?;
    let (seed, steps) = (plan.seed, plan.steps.len());
    eprintln!("\nSeed {seed} fails after {steps} steps:\n  {}", story(&report).join("\n  "));
    if is_saved {
        let find = options.find.as_ref().map_or(String::new(), |name| format!(" --find {name}"));
        eprintln!(
            "\nRepeat it with: quorate-simulation --replay {}{find} --verbose",
            path.display()
        );
    }
    Ok(())
}
