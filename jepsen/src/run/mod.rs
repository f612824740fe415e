//! One run: a cluster, clients, a nemesis, a history, a verdict.
//!
//! ```text
//!  start ─▶ log in ─▶ clients ∥ nemesis ─▶ recover ─▶ wait ─▶ read everything ─▶ audit ─▶ stop ─▶ check
//!                        checkpoints of logs ───────────────────────────────────▶ records ◀─ disks
//! ```

mod attach;
mod checkpoints;
mod clients;
mod deletion;
mod disks;
mod faults;
mod judge;
mod recorder;
mod records;
pub mod schedule;
mod stalls;

use crate::analyze::{Analysis, Summary, analyze};
use crate::checker::Audit;
use crate::cluster::attach::inventory::Inventory;
use crate::cluster::auditor::Auditor;
use crate::cluster::moves::{Mover, SPARE};
use crate::cluster::notes::Notes;
use crate::cluster::stolen::STOLEN;
use crate::cluster::{Cluster, Options, READY_MAX, topology};
use crate::doctor;
use crate::history::History;
pub use crate::machine::say;
use crate::machine::{Ticker, done, process::binary};
use crate::verdict::Verdict;
use crate::workload::client::log::LogReader;
use crate::workload::client::{Connector, open_keystore};
use crate::workload::{Environment, PLAIN_WORKLOADS, planted};
use crate::{nemesis, store, workload};
use anyhow::{Context, ensure};
use checkpoints::CheckpointPoller;
use clap::Args;
use clients::Clients;
use judge::Observations;
use quorate_client::Deployment;
use recorder::Recorder;
use records::Records;
use schedule::Schedule;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// The default request timeout.
pub const PATIENCE_S: u64 = 5;
/// The load is spread over several accounts, because each has a limited release budget.
const ACCOUNTS: usize = 8;
/// Time for all final reads to succeed after the last recovery.
const LAST_READS_MAX: Duration = Duration::from_secs(90);
/// An audit is repeated while it is inconclusive, because cosignatures take some seconds.
const AUDIT_TRIES_MAX: u32 = 3;
const AUDIT_AGAIN: Duration = Duration::from_secs(3);
const BACKUP_EVERY: Duration = Duration::from_secs(3);
const CONVERGE_MAX: Duration = Duration::from_secs(60);

/// Options that runs and suites share.
#[derive(Clone, Debug, Default, Args, Serialize)]
pub struct Common {
    /// Topology: a name from `list`, or a file
    #[arg(long, default_value = "small")]
    pub topology: String,
    /// Operations per second, across all clients
    #[arg(long, default_value_t = 20.0)]
    pub rate: f64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=200))]
    pub concurrency: u64,
    /// Seconds that a client waits for an answer
    #[arg(long = "patience", default_value_t = PATIENCE_S, value_parser = clap::value_parser!(u64).range(1..=60))]
    pub patience_s: u64,
    /// Directory for the results of runs
    #[arg(long, default_value = "store")]
    #[serde(skip)]
    pub store: PathBuf,
    /// Add realistic latency between jurisdictions
    #[arg(long)]
    pub distances: bool,
    /// Add to the environment of every node, NAME=VALUE
    #[arg(long, value_parser = pair)]
    pub env: Vec<(String, String)>,
    /// Record all packets, for tcpdump and Wireshark
    #[arg(long)]
    #[serde(skip)]
    pub capture: bool,
    /// Keep disk images even if the run passes
    #[arg(long)]
    #[serde(skip)]
    pub keep: bool,
}

/// Options of one run.
#[derive(Clone, Debug, Default, Args, Serialize)]
pub struct Spec {
    /// Workload: a name from `list`
    #[arg(long, default_value = "append")]
    pub workload: String,
    /// Faults to inject, comma-separated; `none` for a control
    #[arg(long, value_delimiter = ',')]
    pub nemesis: Vec<String>,
    /// Seconds of load
    #[arg(long = "time", default_value_t = 60, value_parser = clap::value_parser!(u64).range(5..=86_400))]
    pub time_s: u64,
    /// Repeat the schedule.toml of a former run, or an edited copy; other options take precedence
    #[arg(long, value_name = "FILE", conflicts_with = "nemesis")]
    #[serde(skip)]
    pub schedule: Option<PathBuf>,
    /// The faults from `schedule`.
    #[arg(skip)]
    #[serde(skip)]
    pub steps: Option<Vec<nemesis::Step>>,
    /// Test the running deployment whose client.toml or layout.toml is in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "topology")]
    pub attach: Option<PathBuf>,
    /// The hosts of that deployment, which get faults through your ssh; docs/chaos.md describes the file
    #[arg(long, value_name = "FILE", requires = "attach")]
    pub inventory: Option<PathBuf>,
    /// Do not ask before testing a running deployment
    #[arg(long, requires = "attach")]
    #[serde(skip)]
    pub yes: bool,
    /// Seed of schedule, switch and clients.
    #[arg(skip)]
    pub seed: u64,
    #[command(flatten)]
    #[serde(flatten)]
    pub common: Common,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[derive(Clone, Debug)]
pub struct Finished {
    pub dir: PathBuf,
    pub results: Analysis,
    pub summary: Summary,
}

/// Runs blocking `work` on another thread, and returns the cluster with the result.
fn blocking<T: Send + 'static>(
    mut cluster: Cluster,
    work: impl FnOnce(&mut Cluster) -> T + Send + 'static,
) -> tokio::task::JoinHandle<(Cluster, T)> {
    tokio::task::spawn_blocking(move || {
        let result = work(&mut cluster);
        (cluster, result)
    })
}

impl Spec {
    /// The name of the run's directory in the store.
    fn test(&self) -> String {
        let faults = match self.nemesis.as_slice() {
            [] => "none".to_owned(),
            few if few.len() <= 3 => few.join("_"),
            many => format!("{}-faults", many.len()),
        };
        let plain = |c: char| if c.is_ascii_alphanumeric() || "+-_".contains(c) { c } else { '_' };
        format!("{}-{faults}", self.workload).chars().map(plain).collect()
    }

    /// The command that repeats the run.
    pub fn command(&self) -> String {
        let Common { topology, rate, concurrency, patience_s, distances, env, .. } = &self.common;
        let Self { workload, seed, time_s, nemesis, .. } = self;
        let mut out = format!(
            "quorate-jepsen run --workload {workload} --seed {seed} --rate {rate} --time {time_s} --concurrency {concurrency}"
        );
        let place = match &self.attach {
            Some(dir) => format!("--attach {}", dir.display()),
            None => format!("--topology {topology}"),
        };
        let file = |option: &str, path: &Option<PathBuf>| {
            (path.is_some(), format!("{option} {}", path.clone().unwrap_or_default().display()))
        };
        let has_file = self.schedule.is_some();
        let more = [
            (!nemesis.is_empty() && !has_file, format!("--nemesis {}", nemesis.join(","))),
            file("--schedule", &self.schedule),
            (true, place),
            file("--inventory", &self.inventory),
            (*patience_s != PATIENCE_S || has_file, format!("--patience {patience_s}")),
            (*distances, "--distances".into()),
        ];
        let env = env.iter().map(|(name, value)| (true, format!("--env {name}={value}")));
        for (_, words) in more.into_iter().chain(env).filter(|(needed, _)| *needed) {
            out.push(' ');
            out.push_str(&words);
        }
        out
    }

    /// Checks that everything that the options name exists, and that they fit together.
    pub fn check(&self) -> anyhow::Result<()> {
        let known = |what: &str, name: &str, all: &[&str]| {
            ensure!(all.contains(&name), "no {what} {name:?}: choose from {}", all.join(", "));
            Ok(())
        };
        known(
            "workload",
            &self.workload,
            &Vec::from_iter(workload::WORKLOADS.iter().map(|w| w.0)),
        )?;
        self.nemesis.iter().try_for_each(|name| nemesis::find(name).map(drop))?;
        let conflicts = conflicts(self);
        ensure!(conflicts.is_empty(), "change the options: {}", conflicts.join("; "));
        let nodes = match &self.attach {
            Some(dir) => attach::node_names(dir, self.inventory.as_deref())?,
            None => topology::node_names(&self.topology()?)?,
        };
        let clusters = BTreeSet::from_iter(nodes.iter().map(|name| name.split('/').next()));
        ensure!(
            !self.injects("policy") || clusters.len() > 4,
            "the fault policy needs four custodians: choose another topology, such as small"
        );
        let nodes = Vec::from_iter(nodes.iter().map(String::as_str));
        let mut named = self.steps.iter().flatten().flat_map(|step| &step.nodes);
        named.try_for_each(|name| known("node", name, &nodes))?;
        let all = planted::all_names();
        planted::chosen_names(&self.common.env)
            .try_for_each(|name| known("planted fault", name, &all))
    }

    /// Returns the topology's text, with the changes that the workload and the faults need.
    fn topology(&self) -> anyhow::Result<String> {
        let mut topology = topology::find(&self.common.topology)?;
        if self.workload == "deletion" {
            // A lease that survives its key must not simply expire before the memory is searched.
            topology = topology.replace(topology::SHORT_LEASES, "");
        }
        if self.workload == "moves" || self.injects("leave") {
            topology += SPARE;
        }
        Ok(topology)
    }

    fn injects(&self, name: &str) -> bool {
        self.nemesis.iter().flat_map(|n| n.split('+')).any(|n| n == name)
    }
}

/// Lists the options that do not fit together.
fn conflicts(spec: &Spec) -> Vec<String> {
    if spec.workload != "moves" && spec.injects("custodian-lost") {
        return vec!["the fault custodian-lost needs the workload moves".into()];
    }
    if spec.attach.is_some() {
        return attach::obstacles(spec);
    }
    if spec.workload == "moves" && spec.injects("rollback-custodian") {
        return vec!["the workload moves does not work with rollback-custodian".into()];
    }
    let workload = &spec.workload;
    let conflicts =
        [("restore", ["upgrade", "downgrade"]), ("leave", ["policy", "rollback-custodian"])];
    for (fault, others) in conflicts.into_iter().filter(|(fault, _)| spec.injects(fault)) {
        if !PLAIN_WORKLOADS.contains(&&**workload) {
            let plain = PLAIN_WORKLOADS.join(", ");
            return vec![format!("the fault {fault} needs one of the workloads {plain}")];
        }
        if let Some(other) = others.iter().find(|other| spec.injects(other)) {
            return vec![format!("the faults {fault} and {other} cannot be in one run")];
        }
    }
    if ["custody", "deletion", "members", "moves", "orders"].contains(&&**workload)
        && spec.injects("policy")
    {
        return vec![format!(
            "the fault policy cannot be used with {workload}, which assumes a fixed policy"
        )];
    }
    if workload == "deletion" && spec.injects("theft") {
        return vec!["the fault theft needs short leases, and deletion needs long ones".into()];
    }
    Vec::new()
}

/// Lists what this machine lacks for the run.
fn missing(spec: &Spec, doctor: &doctor::Report) -> Vec<String> {
    if spec.attach.is_some() {
        return Vec::new();
    }
    let mut needed = vec!["root", "namespaces", "netns", "tun", "loop"];
    needed.extend(nemesis::needs(&spec.nemesis));
    needed.extend(workload::later_s(&spec.workload).map(|_| "faketime"));
    doctor.missing(&needed)
}

/// Starts a cluster, runs clients and faults, and checks the result.
///
/// An error is a failure of the harness, not of the system under test. Unless it attaches, it must
/// run in [`crate::machine::inside`].
pub async fn run(spec: &Spec, doctor: &doctor::Report) -> anyhow::Result<Finished> {
    let missing = missing(spec, doctor);
    ensure!(missing.is_empty(), "cannot run (see quorate-jepsen doctor): {}", missing.join("; "));
    let dir =
        store::new_run(&spec.common.store, &spec.test()).context("make the run's directory")?;
    say(&format!("run in {}", dir.display()));
    let time = Duration::from_secs(spec.time_s);
    let steps = spec.steps.clone();
    let steps = steps.unwrap_or_else(|| nemesis::schedule(spec.seed, &spec.nemesis, time));
    write_spec(&dir, spec, &steps, doctor)?;
    Schedule::of(spec, &steps).write(&dir)?;
    let (seen, history) = in_cluster(spec, &dir, &steps)
        .await
        .with_context(|| format!("run (its files are in {})", dir.display()))?;
    store::write_json(&dir.join(store::SEEN), &seen)?;
    let own = judge::own_findings(&seen, &history);
    store::write_json(&dir.join(store::OWN), &own)?;
    let (results, summary) = analyze(&dir)?;
    if results.verdict != Verdict::False && !spec.common.keep {
        // Images are needed only to investigate a failure.
        for images in ["disks", STOLEN] {
            let _ = std::fs::remove_dir_all(dir.join(images));
        }
    }
    Ok(Finished { dir, results, summary })
}

/// Identifies the node program by its version and the start of its BLAKE3 hash.
fn build() -> anyhow::Result<String> {
    let program = binary("quorate-node")?;
    let version = done(std::process::Command::new(&program).arg("--version"))?.stdout;
    let version = String::from_utf8_lossy(&version);
    let hash = blake3::hash(&std::fs::read(program)?).to_hex();
    Ok(format!("{}+{}", version.split_whitespace().nth(1).unwrap_or_default(), &hash[..8]))
}

fn write_spec(
    dir: &Path,
    spec: &Spec,
    steps: &[nemesis::Step],
    doctor: &doctor::Report,
) -> anyhow::Result<()> {
    let mut value = serde_json::to_value(spec)?;
    value["command"] = json!(spec.command());
    value["build"] = json!(if spec.attach.is_some() { "attached".into() } else { build()? });
    value["schedule"] = json!(steps);
    value["checks"] = json!(records::checks(spec));
    value["liveness"] = records::liveness(&spec.workload);
    if spec.nemesis.iter().any(|n| n.starts_with("crash")) {
        // A node logs this when it crashes at a failpoint.
        value["expected_log"] = json!(["quorate-node: failpoint: "]);
    }
    value["doctor"] = json!(doctor);
    store::write_json(&dir.join(store::SPEC), &value)
}

async fn in_cluster(
    spec: &Spec,
    dir: &Path,
    steps: &[nemesis::Step],
) -> anyhow::Result<(Observations, History)> {
    let common = &spec.common;
    let options = Options {
        topology: spec.topology()?,
        seed: spec.seed,
        distances: common.distances,
        thin: spec.injects("fsync"),
        fork: spec.injects("split-view") || spec.injects("clone"),
        capture: spec.injects("theft") || common.capture,
        clocks: nemesis::needs(&spec.nemesis).contains(&"faketime")
            || workload::later_s(&spec.workload).is_some(),
        env: planted::env_for_nodes(&common.env),
    };
    let (at, of, planned) = (dir.to_owned(), spec.clone(), steps.to_vec());
    let (mut cluster, env) =
        tokio::task::spawn_blocking(move || set_up(options, &at, &of, &planned)).await??;
    let home = Deployment::find(Some(&cluster.dir))?.default_home()?.clone();
    let ca = cluster.dir.join(&home.ca);
    let ca = std::fs::read(&ca).with_context(|| format!("read {}", ca.display()))?;
    let connector = Connector::new(&ca, Duration::from_secs(common.patience_s))?;
    let nodes = home.endpoints.iter().map(|url| url.trim_start_matches("https://").to_owned());
    let nodes = Vec::from_iter(nodes);
    if spec.attach.is_some() {
        attach::check_service(&connector, &nodes, env.accounts.clone()).await?;
    }
    let workload = planted::plant(workload::find(&spec.workload, env)?, &common.env);
    let first = nodes.first().context("the home has no node")?;
    let prepared = workload.prepare(&mut connector.client(first)).await;
    prepared.with_context(|| format!("prepare {}", spec.workload))?;
    if let Some(later_s) = workload::later_s(&spec.workload) {
        for at in cluster.custodian_nodes() {
            cluster.clock_control(at)?.set(later_s as f64)?;
        }
        // A custodian's nodes accept the jump at their next comparison of clocks.
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    if spec.workload == "moves" {
        cluster.mover = Some(tokio::task::block_in_place(|| Mover::start(&cluster))?);
    }
    let first_nodes = Vec::from_iter(cluster.nodes.iter().map(|node| node.name.clone()));
    let start = Instant::now();
    cluster.notes = Notes::since(start);
    let later_ms = workload::later_s(&spec.workload).unwrap_or(0) * 1_000;
    cluster.notes.add("start", json!(quorate_client::now_ms().saturating_add_signed(later_ms)));
    let recorder = Arc::new(Recorder::new(start));
    let watch = stalls::watch(start);
    let checkpoints = CheckpointPoller::watch(&cluster.layout, start)?;
    let clients = Arc::new(Clients {
        recorder: recorder.clone(),
        workload,
        connector,
        nodes,
        gate: cluster.gate.clone(),
        concurrency: common.concurrency,
        rate: common.rate,
        seed: spec.seed,
        late: AtomicU64::new(common.concurrency),
    });
    let (n, processes, time_s) = (steps.len(), common.concurrency, spec.time_s);
    say(&format!("{} for {time_s} s with {processes} processes; {n} faults", spec.workload));
    let until = start + Duration::from_secs(time_s);
    let workers: Vec<_> =
        (0..processes).map(|w| tokio::spawn(clients.clone().work(w, until))).collect();
    // From here on, a signal must not end the process before the faults are undone.
    let mut interruption = Box::pin(interruption()?);
    let stop = Arc::new(AtomicBool::new(false));
    let nemesis = {
        let (mut steps, recorder, stop) = (steps.to_vec(), recorder.clone(), stop.clone());
        // An inventory may list only the home.
        if cluster.custodian_nodes().is_empty() {
            steps.iter_mut().for_each(|step| step.side = None);
        }
        blocking(cluster, move |cluster| faults::follow(cluster, &steps, &recorder, &stop))
    };
    let all = async {
        for worker in workers {
            // A panicked worker shows in the history as an operation that never completes.
            let _ = worker.await;
        }
    };
    let interrupted = tokio::select! {
        () = all => false,
        () = &mut interruption => true,
    };
    if interrupted {
        say("interrupted; undoing the faults");
    }
    stop.store(true, Ordering::Relaxed);
    let (cluster, faults) = nemesis.await?;
    let faults = faults?;
    // The later phases load the machine themselves, so their stalls do not count.
    let stalls = watch.stop();
    ensure!(!interrupted, "interrupted");
    Schedule::of(spec, &with_targets(steps, &faults, &first_nodes)).write(dir)?;
    let (recovery, ready_ms) = tokio::select! {
        inspected = recover_and_inspect(spec, dir, cluster, &clients, checkpoints) => inspected?,
        () = interruption => anyhow::bail!("interrupted"),
    };
    let history = recorder.history()?;
    say(&format!("{} lines of history", history.ops().len()));
    store::write_history(dir, &history)?;
    let fs = history.ops().iter().map(|op| op.f.clone());
    let successes_min = fs.map(|f| (f.clone(), clients.workload.successes_min(&f))).collect();
    Ok((Observations { faults, recovery, ready_ms, stalls, successes_min }, history))
}

/// Catches Ctrl-C, SIGTERM and the end of the terminal. The future ends at the first of them.
fn interruption() -> anyhow::Result<impl Future<Output = ()>> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let [a, b, c] = kinds.map(signal);
    let (mut a, mut b, mut c) = (a?, b?, c?);
    Ok(async move {
        tokio::select! { _ = a.recv() => {}, _ = b.recv() => {}, _ = c.recv() => {} }
    })
}

/// Adds the nodes that the faults hit, because a seed does not determine which node leads.
fn with_targets(
    steps: &[nemesis::Step],
    faults: &faults::FaultReport,
    first_nodes: &[String],
) -> Vec<nemesis::Step> {
    let mut steps = steps.to_vec();
    for (step, report) in steps.iter_mut().zip(&faults.injected) {
        if let nemesis::Outcome::Installed { nodes, .. } = &report.outcome
            && nemesis::AIMABLE.contains(&step.nemesis.as_str())
            && nodes.iter().all(|node| first_nodes.contains(node))
        {
            (step.nodes, step.side) = (nodes.clone(), None);
        }
    }
    steps
}

/// Waits for recovery, performs the final reads, and inspects replicas and disks.
///
/// Returns the problems found, and the milliseconds until all nodes were ready.
async fn recover_and_inspect(
    spec: &Spec,
    dir: &Path,
    mut cluster: Cluster,
    clients: &Arc<Clients>,
    checkpoints: CheckpointPoller,
) -> anyhow::Result<(Vec<String>, Option<u64>)> {
    let mut records = Records::of(dir)?;
    let history = clients.recorder.history()?;
    for (record, line) in cluster.notes.take() {
        let line = match record {
            "fsync" => records::with_acknowledged(line, &history, spec, clients.nodes.len()),
            _ => line,
        };
        records.line(record, &line)?;
    }
    say("no more faults; waiting until every node is ready");
    let recovered = Instant::now();
    let (cluster, ready) = blocking(cluster, |cluster| cluster.wait_ready(READY_MAX)).await?;
    if let Err(e) = ready {
        tokio::task::block_in_place(|| cluster.check_access())?;
        return Ok((vec![format!("{e:#}")], None));
    }
    let ready_ms = Some(recovered.elapsed().as_millis() as u64);
    // After the first backup, each deletion waits for the next one.
    let backups = (spec.attach.is_none() && cluster.quorate.backups().exists()).then(|| {
        let quorate = cluster.quorate.clone();
        Ticker::start(BACKUP_EVERY, move |_: &mut ()| drop(quorate.back_up()))
    });
    let (cluster, moved) =
        blocking(cluster, |cluster| cluster.mover.take().map(Mover::finish)).await?;
    if moved.is_some() {
        // The final reads must use the new shares.
        tokio::time::sleep(workload::LEASES_OVER).await;
    }
    let missing = clients.clone().read_all(LAST_READS_MAX).await.into_iter();
    let missing = missing.map(|m| format!("a final read never succeeded: {m}"));
    let mut recovery: Vec<String> = missing.collect();
    recovery.extend(moved.and_then(Result::err).map(|e| format!("{e:#}")));
    let (cluster, destroyed) = match spec.workload.as_str() {
        "custody" if spec.attach.is_none() => {
            say("shredding keys");
            let (cluster, destroyed) = deletion::destroy(clients, cluster).await?;
            let shredded = destroyed.map_err(|why| say(&format!("shredding failed: {why:#}")));
            (cluster, shredded.ok())
        }
        "deletion" if spec.attach.is_none() => {
            let (cluster, cores) = blocking(cluster, disks::home_memory).await?;
            cores?.values().try_for_each(|core| records.line("memory", &json!(core)))?;
            (cluster, None)
        }
        _ => (cluster, None),
    };
    let (at, workload) = (dir.to_owned(), spec.workload.clone());
    let (cluster, problems) = blocking(cluster, move |cluster| {
        backups.map(Ticker::stop);
        audit(cluster, &at, &workload)
    })
    .await?;
    recovery.extend(problems.err().map(|e| format!("{e:#}")));
    for checkpoint in checkpoints.end() {
        records.line("heads", &checkpoint)?;
    }
    let disks = spec.attach.is_none().then(|| dir.to_owned());
    let start = clients.recorder.start();
    let after =
        tokio::task::spawn_blocking(move || after(cluster, disks, start, records, destroyed));
    recovery.extend(after.await??);
    Ok((recovery, ready_ms))
}

/// Audits the deployment, and saves the result for the checker `audit`.
///
/// Fails if shares stay in the home's outbox. An audit without a result is only inconclusive.
fn audit(cluster: &Cluster, dir: &Path, workload: &str) -> anyhow::Result<()> {
    let auditor = cluster.auditor.as_ref().context("there is no auditor")?;
    // An audit would report the shares that faults held back. A tester may have no operator's
    // certificate to ask for them, and other users may keep adding some.
    let delivered = match cluster.is_attached() && cluster.quorate.json(&["status"]).is_err() {
        true => Ok(()),
        false => disks::wait_delivered(cluster),
    };
    let began = Instant::now();
    say("auditing");
    for tries_left in (0..AUDIT_TRIES_MAX).rev() {
        match auditor.audit(false) {
            Ok(result) => {
                store::write_json(&dir.join(store::AUDIT), &result)?;
                if !auditor.has_key() || Audit::deserialize(&result)?.gaps(workload).is_empty() {
                    break;
                }
            }
            Err(e) => say(&format!("{e:#}")),
        }
        if tries_left > 0 {
            std::thread::sleep(AUDIT_AGAIN);
        }
    }
    say(&format!("audited in {:.1} s", began.elapsed().as_secs_f64()));
    match cluster.is_attached() {
        true => Ok(()),
        // The audit's own chats have shares, too.
        false => delivered.and_then(|()| disks::wait_delivered(cluster)),
    }
}

/// Starts or attaches to a deployment, and creates the accounts and the auditor.
fn set_up(
    options: Options,
    dir: &Path,
    spec: &Spec,
    steps: &[nemesis::Step],
) -> anyhow::Result<(Cluster, Environment)> {
    let inventory = spec.inventory.as_deref().map(Inventory::load).transpose()?;
    let mut cluster = match &spec.attach {
        Some(theirs) => Cluster::attach(theirs, inventory.as_ref(), dir)?,
        None => {
            say("starting the cluster");
            Cluster::start(options, dir)?
        }
    };
    // A spare of an attached deployment is listed, but gets no faults.
    for name in steps.iter().flat_map(|step| &step.nodes) {
        cluster.find(name).map_err(anyhow::Error::msg).context("check the schedule")?;
    }
    let (mut keystores, auditor_key) =
        inventory.map(|given| (given.keystores, given.auditor_key)).unwrap_or_default();
    // Only such a directory has the keys of identity authorities and officers.
    let is_embedded = cluster.dir.join("layout.toml").exists();
    let admits = is_embedded && auditor_key.is_none();
    let mut names = "p".to_owned();
    if spec.attach.is_some() {
        ensure!(
            is_embedded || !keystores.is_empty(),
            "the inventory needs `keystores`: create accounts for the test with `quorate login`"
        );
        let mut paths = keystores.iter();
        paths.try_for_each(|keystore| open_keystore(&cluster.dir, keystore).map(drop))?;
        cluster.check_baseline(&attach::host_faults(spec)).context("nothing was changed")?;
        let accounts = if keystores.is_empty() { "accounts and " } else { "" };
        let auditor = if admits { ", and admits an auditor for two days" } else { "" };
        attach::ask(spec, &cluster, steps, &format!("creates {accounts}chats{auditor}"))?;
        // Avoid collisions with existing accounts.
        names = format!("jepsen-{:08x}-", rand::random::<u32>());
    }
    if keystores.is_empty() {
        let log_in = |i| cluster.log_in(&format!("{names}{i}"));
        keystores = (0..ACCOUNTS).map(log_in).collect::<anyhow::Result<_>>()?;
    }
    let accounts = keystores.iter().map(|keystore| open_keystore(&cluster.dir, keystore));
    let accounts = accounts.collect::<anyhow::Result<Vec<_>>>()?;
    // Workloads revoke devices and use up budgets only of the first accounts.
    let keystore = keystores.last().context("there is no account")?.clone();
    let mut auditor = Auditor::new(&cluster, dir, auditor_key, keystore)?;
    if admits {
        // A spare has a log, too. One that does not run makes the audit inconclusive.
        for name in Deployment::find(Some(&cluster.dir))?.file.audit.keys() {
            let admitted = auditor.admit(name);
            if !cluster.members(name).is_empty() {
                admitted?;
            }
        }
    }
    if spec.attach.is_some() {
        store::write_json(&dir.join(store::AUDIT_BEFORE), &auditor.audit(true)?)?;
    }
    auditor.later_s = workload::later_s(&spec.workload);
    let documents = auditor.documents();
    cluster.auditor = Some(auditor);
    let mut log = None;
    if let ("custody" | "orders", Some(custodian)) =
        (spec.workload.as_str(), cluster.layout.clusters.last())
    {
        let auditor = cluster.quorate.admit_auditor(&custodian.name)?;
        log = Some(Arc::new(LogReader::new(&cluster.layout, custodian, &auditor)?));
    }
    let scratch = dir.join("scratch");
    std::fs::create_dir_all(&scratch)?;
    let env = Environment {
        accounts,
        keystores,
        quorum: cluster.quorum.clone(),
        quorate: cluster.quorate.clone(),
        log,
        scratch,
        documents,
    };
    Ok((cluster, env))
}

/// Compares the replicas and, if `dir` is given, reads their disks. Returns the problems found.
fn after(
    mut cluster: Cluster,
    dir: Option<PathBuf>,
    start: Instant,
    mut records: Records,
    destroyed: Option<disks::Deletion>,
) -> anyhow::Result<Vec<String>> {
    let now_ms = || start.elapsed().as_millis() as u64;
    let (healed_ms, mut lines) = (now_ms(), Vec::new());
    let level = cluster.converged(CONVERGE_MAX, |node, (group, applied, hash)| {
        lines.push(json!({
                "cluster": format!("{}/{group}", node.cluster), "node": node.place.id,
                "applied": applied, "hash": hash,
            "healed_ms": healed_ms, "at_ms": now_ms(),
        }));
    });
    if level.is_err() {
        cluster.check_access()?;
    }
    let lines = lines.iter().try_for_each(|l| records.line("hashes", l));
    let read = |()| match &dir {
        Some(dir) => {
            say("stopping; reading the disks");
            disks::read(&mut cluster, dir, now_ms(), &mut records, destroyed.as_ref())
        }
        None => Ok(()),
    };
    let disks = lines.and_then(read).and_then(|()| records.close());
    let bad = [level.err(), disks.err()].into_iter().flatten();
    Ok(bad.map(|e| format!("{e:#}")).collect())
}
