//! The command line.

mod runs;
mod self_test;
mod suites;

use crate::analyze::{Analysis, Summary, analyze};
use crate::machine::inside;
use crate::run::schedule::{self, Schedule};
use crate::run::{Common, Spec, run, say};
use crate::verdict::{EXIT_HARNESS_FAILED, Verdict};
use crate::{cluster, doctor, nemesis, store, workload};
use anyhow::Context;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const AFTER_HELP: &str = "Exit codes:\n  \
    0  every checker says true\n  \
    1  at least one says false\n  \
    2  none says false, at least one cannot tell\n  \
    3  wrong usage, a failure of the harness, or a fault that this machine cannot inject";

const SUITE_HELP: &str = "Suites:\n  \
    smoke    short runs with common faults\n  \
    nightly  runs of up to five minutes with mixed faults\n  \
    sweep    a crash at each durable step; needs a debug build of quorate-node\n  \
    upgrade  upgrades and downgrades among other faults\n\n\
    An inconclusive run is repeated once, with another seed.\n\n\
    Environment, also for `run`:\n  \
    QUORATE_BIN         directory of the programs [default: this program's own build]\n  \
    QUORATE_NEXT_NODE   the quorate-node to upgrade to [default: a simulated next version]\n  \
    QUORATE_DEBUG_NODE  absolute path of a debug quorate-node, for the faults liar and crash";

/// Inject faults into a deployment of real processes, and check what its clients saw
#[derive(Debug, Parser)]
#[command(name = "quorate-jepsen", version, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show which faults this machine can inject
    Doctor(Doctor),
    /// List workloads, faults and topologies
    List,
    /// Start a cluster, run clients and faults, and print a verdict
    Run(Run),
    /// Start a fixed list of runs
    #[command(after_help = SUITE_HELP)]
    Suite(Suite),
    /// Repeat a run with other seeds until a verdict is false
    Soak(Soak),
    /// Check that planted faults are found; needs a debug build of quorate-node
    SelfTest(SelfTest),
    /// List past runs with verdict, seed, build and throughput
    Runs {
        /// Directory with the results of runs
        #[arg(long, default_value = "store")]
        store: PathBuf,
        /// Print JSON, one run per line
        #[arg(long)]
        json: bool,
    },
    /// Show past runs and their plots in a browser
    Serve {
        /// Directory with the results of runs
        #[arg(long, default_value = "store")]
        store: PathBuf,
        /// Address to listen on; whoever reaches it sees the results
        #[arg(long, default_value = "127.0.0.1:8080")]
        listen: std::net::SocketAddr,
    },
    /// Check a recorded run again; needs no cluster
    Analyze {
        /// The run's directory, such as store/latest
        dir: PathBuf,
        /// Print results.json
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
struct Doctor {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Fail with exit code 3 unless these work (comma-separated names)
    #[arg(long, value_delimiter = ',')]
    need: Vec<String>,
}

#[derive(Clone, Debug, Args)]
struct Run {
    /// Seed of the schedule, the switch and the clients [default: random]
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    spec: Spec,
}

#[derive(Debug, Args)]
struct Suite {
    /// Which suite
    #[arg(value_parser = ["smoke", "nightly", "sweep", "upgrade"])]
    name: String,
    /// Seed of the first run; each later run has the next
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many runs to start at once; at most one for each idle core
    #[arg(long, default_value = "1")]
    jobs: NonZeroUsize,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct Soak {
    #[command(flatten)]
    run: Run,
    /// Stop after this many runs [default: no limit]
    #[arg(long)]
    runs: Option<u64>,
}

#[derive(Debug, Args)]
struct SelfTest {
    /// Test only these planted faults, comma-separated; `none` is a run with kills and partitions only [default: all]
    #[arg(long, value_delimiter = ',')]
    fault: Vec<String>,
    /// Test only the three that are found fastest, and `none`
    #[arg(long, conflicts_with = "fault")]
    fast: bool,
    /// Runs with different seeds until a planted fault is found, or a control run is conclusive
    #[arg(long, default_value_t = 3)]
    tries: u64,
    /// How many runs to start at once; at most one for each idle core
    #[arg(long, default_value = "1")]
    jobs: NonZeroUsize,
    /// Directory for the results of runs
    #[arg(long, default_value = "store")]
    store: PathBuf,
}

impl Run {
    /// The options of the `n`-th run; `first` is the seed of the first.
    fn spec(&self, first: u64, n: u64) -> Spec {
        let mut spec = Spec { seed: first.wrapping_add(n), ..self.spec.clone() };
        spec.nemesis.retain(|name| name != "none");
        spec
    }

    /// Takes the faults from `--schedule`, and the options that the command line lacks.
    fn read_schedule(&mut self, given: &ArgMatches) -> anyhow::Result<()> {
        let Some(path) = self.spec.schedule.clone() else { return Ok(()) };
        let schedule = Schedule::load(&path)?;
        self.seed = self.seed.or(schedule.seed);
        let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
        schedule.apply(&mut self.spec, is_given).with_context(|| path.display().to_string())
    }

    fn first_seed(&self) -> u64 {
        self.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()))
    }
}

fn parse(matches: &ArgMatches) -> anyhow::Result<Command> {
    let mut command = Cli::from_arg_matches(matches)?.command;
    if let Command::Run(run) | Command::Soak(Soak { run, .. }) = &mut command
        && let Some((_, given)) = matches.subcommand()
    {
        run.read_schedule(given)?;
    }
    Ok(command)
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let matches = Cli::command().try_get_matches().unwrap_or_else(|e| {
        let _ = e.print();
        // The usual code for wrong usage, 2, means "cannot tell" here.
        std::process::exit(if e.use_stderr() { EXIT_HARNESS_FAILED.into() } else { 0 })
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let code = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        let code = runtime.block_on(command(parse(&matches)?));
        runtime.shutdown_background();
        code
    });
    ExitCode::from(code.unwrap_or_else(|e| {
        say(&format!("quorate-jepsen: {e:#}"));
        EXIT_HARNESS_FAILED
    }))
}

async fn command(command: Command) -> anyhow::Result<u8> {
    match command {
        Command::Doctor(args) => probe(&args),
        Command::List => {
            list();
            Ok(0)
        }
        Command::Runs { store, json } => runs::list(&store, json).map(|()| 0),
        Command::Serve { store, listen } => runs::serve(store, listen).await.map(|()| 0),
        Command::Analyze { dir, json } => {
            let (results, summary) = analyze(&dir)?;
            match json {
                true => print(std::fs::read_to_string(dir.join(store::RESULTS))?.trim_end()),
                false => show(&results, &summary, &dir),
            }
            Ok(results.verdict.exit_code())
        }
        Command::Run(args) => {
            let spec = args.spec(args.first_seed(), 0);
            spec.check()?;
            // An attached deployment runs outside the harness's namespaces.
            if args.spec.attach.is_none() {
                if !inside::is_inside() {
                    return inside::run_inside().await;
                }
                inside::prepare()?;
            }
            let doctor = match spec.attach {
                // Its faults need nothing of this machine.
                Some(_) => doctor::Report::default(),
                None => doctor::probe(&std::env::temp_dir())?,
            };
            let finished = run(&spec, &doctor).await?;
            show(&finished.results, &finished.summary, &finished.dir);
            if finished.results.verdict != Verdict::True {
                let (again, file) = (spec.command(), finished.dir.join(schedule::FILE));
                let file = file.display();
                say(&format!(
                    "repeat it with (the same faults at the same times; the clients' timing differs):\n  {again}\nor edit {file}, and run it with --schedule"
                ));
            }
            Ok(finished.results.verdict.exit_code())
        }
        Command::Soak(args) => soak(&args).await,
        Command::Suite(args) => suites::suite(&args).await,
        Command::SelfTest(args) => self_test::self_test(&args).await,
    }
}

/// Prepares to run this program again, for a run in namespaces of its own.
fn child_command(command: &str, common: &Common) -> anyhow::Result<tokio::process::Command> {
    let flags = [(common.capture, "--capture"), (common.keep, "--keep")];
    let mut child = tokio::process::Command::new(std::env::current_exe()?);
    child
        .args(command.split(' ').skip(1))
        .arg("--store")
        .arg(&common.store)
        .args(flags.into_iter().filter(|(on, _)| *on).map(|(_, flag)| flag));
    Ok(child)
}

/// Starts a run in another process, and returns its exit code.
async fn child(command: &str, common: &Common) -> anyhow::Result<u8> {
    let status = child_command(command, common)?.status().await?;
    let code = status.code().and_then(|c| u8::try_from(c).ok());
    Ok(code.unwrap_or(EXIT_HARNESS_FAILED))
}

async fn soak(args: &Soak) -> anyhow::Result<u8> {
    let first = args.run.first_seed();
    let mut worst = 0;
    for n in 0..args.runs.unwrap_or(u64::MAX) {
        let spec = args.run.spec(first, n);
        let code =
            child(&(spec.command() + if spec.yes { " --yes" } else { "" }), &spec.common).await?;
        say(&format!("run {} with seed {}: exit code {code}", n + 1, spec.seed));
        if code == Verdict::False.exit_code() || code == EXIT_HARNESS_FAILED {
            return Ok(code);
        }
        worst = worst.max(code);
    }
    Ok(worst)
}

fn probe(args: &Doctor) -> anyhow::Result<u8> {
    let report = doctor::probe(&std::env::temp_dir())?;
    match args.json {
        true => print(&serde_json::to_string_pretty(&report)?),
        false => print(report.table().trim_end()),
    }
    let need: Vec<&str> = args.need.iter().map(String::as_str).collect();
    let missing = report.missing(&need);
    for what in &missing {
        say(&format!("missing: {what}"));
    }
    Ok(if missing.is_empty() { 0 } else { EXIT_HARNESS_FAILED })
}

fn list() {
    let faults = nemesis::NEMESES.iter().map(|known| (known.name, known.what));
    let script = ("script:PATH", "your own program, run with `inject` and with `recover`");
    let pair = ("A+B", "two faults at once, such as kill+partition or clock+lossy");
    let sections: [(&str, Vec<(&str, &str)>); 3] = [
        ("workloads", workload::WORKLOADS.to_vec()),
        ("faults", faults.chain([pair, script]).collect()),
        ("topologies", cluster::topology::BUILT_IN.to_vec()),
    ];
    for (title, lines) in sections {
        print(&format!("{title}:"));
        lines.iter().for_each(|(name, what)| print(&format!("  {name:<22} {what}")));
    }
    let (local, hosts) = (cluster::attach::LOCAL_FAULTS, cluster::attach::HOST_FAULTS);
    print(&format!("faults with --attach: {}, script:PATH", local.join(", ")));
    print(&format!("faults with --attach and --inventory: {}, A+B, script:PATH", hosts.join(", ")));
}

/// Prints the shortest evidence first, then one line for each other checker that is not satisfied.
fn show(results: &Analysis, summary: &Summary, dir: &Path) {
    if let Some((checker, evidence)) = results.shortest() {
        let lines: Vec<String> = evidence.ops.iter().map(u64::to_string).collect();
        let at = match lines.is_empty() {
            true => String::new(),
            false => format!("\n  lines of the history: {}", lines.join(", ")),
        };
        say(&format!("{checker}: {}{at}", evidence.what));
    }
    for (name, result) in results.results.iter().filter(|(_, r)| r.verdict != Verdict::True) {
        let why = result.evidence.first().map_or("", |e| e.what.lines().next().unwrap_or(""));
        say(&format!("{} {name}: {why}", result.verdict));
    }
    let at = dir.join(store::RESULTS);
    print(&format!("valid? {}  {summary}  {}", results.verdict, at.display()));
}

/// Finds the path of `results.json` in the last line that [`show`] printed.
fn results_path(output: &str) -> Option<&Path> {
    let line = output.lines().last()?.strip_prefix("valid? ")?;
    line.splitn(3, "  ").nth(2).map(Path::new)
}

fn print(text: &str) {
    use std::io::Write;
    // Ignore a closed pipe.
    let _ = writeln!(std::io::stdout(), "{text}");
}

#[cfg(test)]
#[path = "../../cli/tests/docs/commands.rs"]
mod documented;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_commands_of_every_page_are_accepted() {
        documented::assert_accepted(&Cli::command(), 8);
    }

    fn spec_of(words: &str) -> anyhow::Result<Spec> {
        let matches = Cli::command().try_get_matches_from(words.split(' '))?;
        let Command::Run(run) = parse(&matches)? else { panic!("run") };
        Ok(run.spec(run.first_seed(), 0))
    }

    #[test]
    fn a_written_schedule_repeats_the_run_and_the_command_line_takes_precedence() {
        let dir = tempfile::tempdir().unwrap();
        let words = "quorate-jepsen run --workload set --nemesis kill --topology tiny --seed 18446744073709551615 --rate 5 --time 90 --concurrency 4 --patience 9 --distances --env A=b";
        let spec = spec_of(words).unwrap();
        let steps = nemesis::schedule(spec.seed, &spec.nemesis, std::time::Duration::from_secs(90));
        Schedule::of(&spec, &steps).write(dir.path()).unwrap();
        let run = format!("quorate-jepsen run --schedule {}/schedule.toml", dir.path().display());
        for again in [&run, &spec_of(&run).unwrap().command()].map(|w| spec_of(w).unwrap()) {
            assert_eq!(serde_json::to_value(&again).unwrap(), serde_json::to_value(&spec).unwrap());
            assert_eq!(again.steps.as_ref(), Some(&steps));
        }
        let changed = spec_of(&format!("{run} --rate 20 --seed 3")).unwrap();
        assert_eq!((changed.common.rate, changed.seed, changed.steps), (20.0, 3, Some(steps)));
    }

    #[test]
    fn mistakes_in_a_schedule_are_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |second: &str| {
            let first = "name = 'kill'\nat_ms = 3000\nhold_ms = 5000\nnodes = ['ae/1']";
            let text = format!("[[fault]]\n{first}\n[[fault]]\nhold_ms = 1\n{second}");
            std::fs::write(&file, text).unwrap();
            spec_of(&format!("quorate-jepsen run --schedule {}", file.path().display()))
        };
        assert_eq!(read("name = 'slow'\nat_ms = 10000").unwrap().nemesis, ["kill", "slow"]);
        for (second, says) in [
            ("name = 'slow'\nat_ms = 9999", "fault 2 (slow): at_ms must be at least 10000"),
            ("name = 'slow'\nat_ms = 60000", "after the end"),
            ("name = 'slow'\nat_ms = 10000\nnodes = ['ae/1']", "only these faults"),
            ("name = 'slow'\nat_ms = 10000\nnode = 'ae/1'", "unknown field `node`"),
            ("name = 'sloe'\nat_ms = 10000", "no fault \"sloe\""),
        ] {
            let error = format!("{:#}", read(second).unwrap_err());
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn the_command_that_repeats_a_run_asks_for_the_same_run() {
        let words = "quorate-jepsen run --workload set --nemesis kill,power --topology tiny --seed 9 --rate 5 --time 30 --concurrency 4 --patience 9 --distances --env A=b";
        let Command::Run(run) = Cli::parse_from(words.split(' ')).command else { panic!("run") };
        let spec = run.spec(run.seed.unwrap(), 0);
        let Command::Run(again) = Cli::parse_from(spec.command().split(' ')).command else {
            panic!("run")
        };
        let again = again.spec(again.seed.unwrap(), 0);
        assert_eq!(serde_json::to_value(&spec).unwrap(), serde_json::to_value(&again).unwrap());
    }
}
