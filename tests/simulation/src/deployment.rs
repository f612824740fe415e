//! Real nodes and real commands on simulated machines, with their files in the working directory.

use crate::machine::{self, Death, Host, Machines, Pid, Returned, empty_dir, now_ms};
use clap::CommandFactory;
use quorate_cli::commands::Cli;
use quorate_core::types::kv::KvRead;
use quorate_deployment::config::Config;
use quorate_node::embedded::layout::lay_out;
use quorate_node::embedded::topology::Topology;
use quorate_node::server::Node;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::task::Poll;

pub const SECOND_MS: u64 = 1000;
pub const MINUTE_MS: u64 = 60 * SECOND_MS;
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
pub const DAY_MS: u64 = 24 * HOUR_MS;

/// The directory of the deployment.
pub const DIR: &str = "deployment";
/// A run begins with the first home, or with both.
pub const HOMES: [&str; 2] = ["ae", "us"];
/// The custodians of the first policy, of which any two open a key.
pub const FIRST_CUSTODIANS: [&str; 3] = ["ch", "is", "sg"];
pub const THRESHOLD: usize = 2;
/// A custodian that has no shares until it replaces another.
pub const SPARE: &str = "nz";
/// The machine of all users, operators and officers.
pub const CLIENT: Host = Host { site: 8, number: 1 };
/// The directory of a restore drill's node, which runs on [`CLIENT`].
pub const DRILL_DIR: &str = "deployment/drill/node-1";
pub const DRILL: &str = "drill";

/// The option with which a user opens all keys of a run.
pub const ALL_DATES: &str = "--since 2020-01-01";

/// A person interrupts a command that takes longer.
pub const COMMAND_MS_MAX: u64 = 5 * MINUTE_MS;

/// The stack that the simulation's thread needs: without optimisation, the futures of commands are large.
pub const STACK_BYTES: usize = 64 << 20;

/// Returns the site of a cluster in a [drawn](Deployment::draw) deployment.
pub fn site_of(cluster: &str) -> u8 {
    let mut clusters = [HOMES[0]].into_iter().chain(FIRST_CUSTODIANS).chain([SPARE, HOMES[1]]);
    clusters.position(|name| name == cluster).unwrap() as u8
}

/// Prepares to start this program again, for one simulation that has all its files in `dir`.
pub fn child_command(dir: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.current_dir(dir).env("HOME", dir).stdin(Stdio::null());
    for variable in [
        "QUORATE_DEPLOYMENT",
        "QUORATE_KEYSTORE",
        "QUORATE_HOME",
        "XDG_STATE_HOME",
        "XDG_DATA_HOME",
    ] {
        command.env_remove(variable);
    }
    command
}

pub struct SimulatedNode {
    pub cluster: &'static str,
    pub id: u8,
    pub host: Host,
    pub dir: PathBuf,
    process: Option<(Pid, Returned<Result<Node, String>>)>,
    /// A hostile program that runs instead of the node, until the node starts again.
    impostor: Option<Pid>,
}

impl SimulatedNode {
    pub fn new(cluster: &'static str, site: u8, id: u8) -> Self {
        let dir = Path::new(DIR).join(cluster).join(format!("node-{id}"));
        Self { cluster, id, host: Host { site, number: id }, dir, process: None, impostor: None }
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(|(pid, _)| *pid)
    }

    /// Looks into the node, unless it is down or starting.
    pub fn inspect<T>(&self, look: impl FnOnce(&Node) -> T) -> Option<T> {
        let started = self.process.as_ref()?.1.borrow();
        Some(look(started.as_ref()?.as_ref().ok()?))
    }
}

impl std::fmt::Display for SimulatedNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.cluster, self.id)
    }
}

pub struct Deployment {
    pub machines: Machines,
    pub nodes: Vec<SimulatedNode>,
    /// The nodes that ended by themselves or did not start, with the reason.
    pub ended: Vec<(Host, String)>,
    /// Gets all commands and their output.
    transcript: Option<File>,
    /// Kept, because building it takes longer than most commands.
    pub parser: clap::Command,
}

impl Deployment {
    /// Creates a deployment whose cluster sizes and shards depend on the seed. No node runs yet.
    pub fn draw(seed: u64, homes: &[&str], transcript: Option<File>) -> Self {
        let (machines, mut topology) = (Machines::new(seed), String::new());
        for name in homes.iter().copied().chain(FIRST_CUSTODIANS).chain([SPARE]) {
            let chance_of_three = if name == homes[0] { 0.7 } else { 0.2 };
            let count = if rand::random_bool(chance_of_three) { 3 } else { 1 };
            topology += if homes.contains(&name) { "[[home]]\n" } else { "[[custodian]]\n" };
            topology += &format!(
                "name = {name:?}\njurisdiction = {name:?}\nentity = {name:?}\nprovider = {name:?}\n\
                 network = {name:?}\nnodes = {count}\n"
            );
        }
        topology += &format!(
            "[policy.default]\nthreshold = {THRESHOLD}\nmembers = {FIRST_CUSTODIANS:?}\n\
             write_margin = 1\n[options]\nshards = {}\nsnapshot_entries = 200\n",
            if rand::random_bool(0.7) { 1 } else { 2 },
        );
        Self::lay_out(machines, Topology::parse("drawn topology", &topology).unwrap(), transcript)
    }

    /// Creates the deployment in [`DIR`], with a site for each cluster. No node runs yet.
    pub fn lay_out(machines: Machines, mut topology: Topology, transcript: Option<File>) -> Self {
        let mut nodes = Vec::new();
        // Further homes come last, so that they get the same site as one that joins later.
        let (first, further) = topology.homes.split_at_mut(1);
        let clusters = first.iter_mut().chain(&mut topology.custodians).chain(further);
        for (site, cluster) in (0..).zip(clusters) {
            let name = &*cluster.name.clone().leak();
            for id in 1..=cluster.nodes as u8 {
                let node = SimulatedNode::new(name, site, id);
                cluster.hosts.push(node.host.ip().to_string());
                nodes.push(node);
            }
        }
        topology.options.base_port = Some(7001);
        lay_out(&topology, Path::new(DIR)).unwrap();
        machine::redirect_output(&["stdout", "stderr"].map(|name| File::create(name).unwrap()));
        Self { machines, nodes, ended: Vec::new(), transcript, parser: Cli::command() }
    }

    pub fn note(&mut self, text: &str) {
        if let Some(file) = &mut self.transcript {
            std::io::Write::write_all(file, format!("{text}\n").as_bytes()).ok();
        }
    }

    pub fn hosts_of(&self, cluster: &str) -> Vec<Host> {
        self.nodes.iter().filter(|node| node.cluster == cluster).map(|node| node.host).collect()
    }

    pub fn node(&self, host: Host) -> &SimulatedNode {
        self.nodes.iter().find(|node| node.host == host).unwrap()
    }

    fn node_mut(&mut self, host: Host) -> &mut SimulatedNode {
        self.nodes.iter_mut().find(|node| node.host == host).unwrap()
    }

    /// Starts a node unless it runs.
    pub fn start(&mut self, host: Host) {
        if self.node(host).is_running() {
            return;
        }
        self.crash(host);
        let path = self.node(host).dir.join("config.toml");
        let pid = self.machines.create_process(host, false);
        self.machines.mount(pid, path.with_file_name("data"));
        let started = self.machines.start(pid, async move {
            let config = Config::load(&path).map_err(|e| e.to_string())?;
            Node::start(config).await.map_err(|e| e.to_string())
        });
        self.node_mut(host).process = Some((pid, started));
    }

    /// Ends a node as `kill -9` does.
    pub fn crash(&mut self, host: Host) {
        self.kill(host, Death::Kill);
    }

    pub fn kill(&mut self, host: Host, death: Death) {
        if let Some(pid) = self.node_mut(host).impostor.take() {
            self.machines.kill(pid, death, ());
        }
        if let Some((pid, started)) = self.node_mut(host).process.take() {
            self.machines.kill(pid, death, started);
        }
    }

    /// Runs `program` instead of a node.
    pub fn impersonate(&mut self, host: Host, program: impl Future<Output = ()> + 'static) {
        self.crash(host);
        let pid = self.machines.create_process(host, false);
        self.machines.start(pid, program);
        self.node_mut(host).impostor = Some(pid);
    }

    /// Ends a node as SIGTERM does.
    pub fn stop(&mut self, host: Host) {
        let Some((pid, started)) = self.node_mut(host).process.take() else { return };
        if let Some(Ok(node)) = started.take() {
            let stopped = self.machines.start(pid, node.shutdown());
            self.run_until(MINUTE_MS, |_| stopped.borrow().is_some());
        }
        self.machines.kill(pid, Death::Kill, started);
    }

    /// Starts the node in [`DRILL_DIR`], and lets it elect itself.
    pub fn start_drill(&mut self) {
        self.nodes.push(SimulatedNode::new(DRILL, CLIENT.site, CLIENT.number));
        self.start(CLIENT);
        self.run_for(5 * SECOND_MS);
    }

    /// Stops the drill's node, and removes its directory.
    pub fn end_drill(&mut self) {
        self.remove_cluster(DRILL);
        fs::remove_dir_all(DRILL_DIR).unwrap();
    }

    /// Stops a cluster for good.
    pub fn remove_cluster(&mut self, cluster: &str) {
        self.hosts_of(cluster).into_iter().for_each(|host| self.crash(host));
        self.nodes.retain(|node| node.cluster != cluster);
    }

    /// Lets time pass until `is_reached`, for at most `ms_max`. Returns whether it was reached.
    pub fn run_until(&mut self, ms_max: u64, mut is_reached: impl FnMut(&Self) -> bool) -> bool {
        let end_ms = now_ms() + ms_max;
        while !is_reached(self) {
            if now_ms() >= end_ms {
                return false;
            }
            self.step();
        }
        true
    }

    pub fn run_for(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Runs the machines for a moment, and ends the nodes that asked to exit or could not start.
    pub fn step(&mut self) {
        self.machines.step();
        let mut ending = Vec::new();
        let exits = self.machines.take_exits();
        for node in &self.nodes {
            let Some((pid, started)) = &node.process else { continue };
            let started = started.borrow();
            if let Some(why) = exits.get(pid).or(started.as_ref().and_then(|s| s.as_ref().err())) {
                self.ended.push((node.host, why.clone()));
                ending.push(node.host);
            }
        }
        ending.into_iter().for_each(|host| self.crash(host));
    }

    /// Runs `future` in a process that exists. `None` means that it was interrupted.
    pub fn block_on<T>(&mut self, pid: Pid, future: impl Future<Output = T>) -> Option<T> {
        let (mut future, end_ms) = (Box::pin(future), now_ms() + COMMAND_MS_MAX);
        while now_ms() < end_ms {
            if let Poll::Ready(value) = self.machines.poll(pid, future.as_mut()) {
                return Some(value);
            }
            self.step();
        }
        None
    }

    /// Runs `quorate`. Returns its exit code unless it was interrupted, its output, and its errors.
    pub fn run_program(&mut self, arguments: &[&str]) -> (Option<i32>, String, String) {
        let parsed = match self.parser.try_get_matches_from_mut([&["quorate"], arguments].concat())
        {
            Ok(parsed) => parsed,
            Err(error) => return (Some(error.exit_code()), String::new(), error.to_string()),
        };
        let pid = self.machines.create_process(CLIENT, true);
        self.machines.capture_output(pid);
        let exit = self.machines.start(pid, async move {
            quorate_cli::report(&parsed, quorate_cli::run(&parsed).await) as i32
        });
        self.run_until(COMMAND_MS_MAX, |_| exit.borrow().is_some());
        self.machines.kill(pid, Death::Kill, ());
        let [out, err] = self.machines.take_output(pid);
        (exit.take(), out, err)
    }

    /// Reads the replicated state of a custodian's leader, which no hostile code can falsify.
    pub fn custodian_state<T>(
        &self,
        custodian: &str,
        read: impl Fn(&dyn KvRead) -> T,
    ) -> Option<T> {
        let nodes = self.nodes.iter().filter(|node| node.cluster == custodian);
        let groups = nodes.filter_map(|node| node.inspect(|node| node.cluster().groups().pop())?);
        groups.filter(|group| group.is_leader()).find_map(|group| group.view(&read).ok())
    }
}

/// Replaces the contents of the directory `to` with a copy of `from`.
pub fn replace_dir(from: &Path, to: &Path) {
    empty_dir(to);
    fs::set_permissions(to, from.metadata().unwrap().permissions()).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            replace_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), &target).unwrap();
            let modified = entry.metadata().unwrap().modified().unwrap();
            File::open(target).unwrap().set_modified(modified).unwrap();
        }
    }
}

/// Lists the files below a directory, which need not exist.
pub fn files_in(dir: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { [path].into() }).collect()
}
