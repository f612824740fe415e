//! Real nodes and real commands on simulated machines, with their files in the working directory.

use crate::machine::{self, CRASHED, Host, Machines, Pid, Returned, now_ms};
use clap::CommandFactory;
use quorate_cli::commands::Cli;
use quorate_core::types::kv::KvRead;
use quorate_deployment::config::Config;
use quorate_node::embedded::layout::lay_out;
use quorate_node::embedded::topology::Topology;
use quorate_node::server::Node;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Seek};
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
const DRILL: &str = "drill";

/// A person interrupts a command that takes longer.
const COMMAND_MS_MAX: u64 = 5 * MINUTE_MS;

/// The stack that the simulation's thread needs: without optimisation, the futures of commands are large.
pub const STACK_BYTES: usize = 64 << 20;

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

/// What a command printed, and how it ended.
pub struct Reply {
    /// Whether the exit code was 0, or 6 for "done, with losses that are named".
    pub is_done: bool,
    /// Whether the exit code was 0.
    pub is_whole: bool,
    /// Standard error, standard output and the error message.
    pub text: String,
}

impl Reply {
    pub fn json_lines(&self) -> impl Iterator<Item = Value> {
        self.text.lines().filter_map(|line| serde_json::from_str(line).ok())
    }

    /// Returns the command's result, or `null` if it printed none.
    pub fn json(&self) -> Value {
        self.json_lines().last().unwrap_or_default()
    }

    /// Returns a field of the result as text, if the command succeeded.
    pub fn field(&self, name: &str) -> Option<String> {
        let value = self.json().get(name).filter(|_| self.is_done)?.clone();
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// Returns the homes that the command names because they did not answer.
    pub fn missing_homes(&self) -> BTreeSet<String> {
        let listed = self.json_lines().filter_map(|line| line.get("missing_homes").cloned());
        listed.flat_map(|homes| serde_json::from_value::<Vec<String>>(homes).unwrap()).collect()
    }

    pub fn last_line(&self) -> String {
        self.text.lines().last().unwrap_or_default().chars().take(600).collect()
    }
}

pub struct Deployment {
    pub machines: Machines,
    pub nodes: Vec<SimulatedNode>,
    /// Nodes that will crash, and when.
    pub planned_crashes: Vec<(u64, Host)>,
    /// Why nodes ended by themselves or did not start.
    pub node_failures: Vec<String>,
    pub has_ended_a_node: bool,
    /// Gets all commands and their output.
    transcript: Option<File>,
    /// The files `stdout` and `stderr`, which this process's output goes to.
    outputs: [File; 2],
    /// Kept, because building it takes longer than most commands.
    parser: clap::Command,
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
        let open = |name| File::options().create(true).read(true).append(true).open(name).unwrap();
        let outputs = ["stdout", "stderr"].map(open);
        machine::redirect_output(&outputs);
        let (planned_crashes, node_failures, has_ended_a_node) = Default::default();
        let parser = Cli::command();
        Self {
            machines,
            nodes,
            planned_crashes,
            node_failures,
            has_ended_a_node,
            transcript,
            outputs,
            parser,
        }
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
        let started = self.machines.start(pid, async move {
            let config = Config::load(&path).map_err(|e| e.to_string())?;
            Node::start(config).await.map_err(|e| e.to_string())
        });
        self.node_mut(host).process = Some((pid, started));
    }

    /// Ends a node as `kill -9` does.
    pub fn crash(&mut self, host: Host) {
        if let Some(pid) = self.node_mut(host).impostor.take() {
            self.machines.kill(pid, ());
        }
        if let Some((pid, started)) = self.node_mut(host).process.take() {
            self.kill_keeping_files(host, pid, started);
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
        self.kill_keeping_files(host, pid, started);
    }

    /// Copies the data first: destructors would write to it, and leaked handles would keep it locked.
    fn kill_keeping_files<T>(&mut self, host: Host, pid: Pid, owned: T) {
        self.has_ended_a_node = true;
        let dir = self.node(host).dir.clone();
        let (data, copy) = (dir.join("data"), dir.join("data.copy"));
        fs::create_dir_all(&data).unwrap();
        replace_dir(&data, &copy);
        self.machines.kill(pid, owned);
        empty_dir(&data);
        for entry in fs::read_dir(&copy).unwrap().map(Result::unwrap) {
            fs::rename(entry.path(), data.join(entry.file_name())).unwrap();
        }
    }

    /// Starts the node in [`DRILL_DIR`], and lets it elect itself.
    pub fn start_drill(&mut self) {
        self.nodes.push(SimulatedNode::new(DRILL, CLIENT.site, CLIENT.number));
        self.start(CLIENT);
        self.run_for(5 * SECOND_MS);
    }

    /// Stops the drill's node, and removes its directory.
    pub fn end_drill(&mut self) {
        // The home loses no receipt by this, so it must not excuse a missing one.
        let has_ended_a_node = self.has_ended_a_node;
        self.remove_cluster(DRILL);
        self.has_ended_a_node = has_ended_a_node;
        fs::remove_dir_all(DRILL_DIR).unwrap();
    }

    /// Stops a cluster for good.
    pub fn remove_cluster(&mut self, cluster: &str) {
        self.hosts_of(cluster).into_iter().for_each(|host| self.crash(host));
        self.nodes.retain(|node| node.cluster != cluster);
        self.planned_crashes.clear();
    }

    /// Lets time pass until `is_reached`, for at most `ms_max`. Returns whether it was reached.
    pub fn run_until(&mut self, ms_max: u64, mut is_reached: impl FnMut(&Self) -> bool) -> bool {
        let end_ms = now_ms() + ms_max;
        while !is_reached(self) {
            if now_ms() >= end_ms {
                return false;
            }
            self.machines.step();
            self.end_processes();
        }
        true
    }

    pub fn run_for(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Ends the nodes that are planned to crash, asked to exit, or could not start.
    fn end_processes(&mut self) {
        let due = self.planned_crashes.extract_if(.., |(at_ms, _)| *at_ms <= now_ms());
        let mut ending = Vec::from_iter(due.map(|(_, host)| host));
        let exits = self.machines.take_exits();
        for node in &self.nodes {
            let Some((pid, started)) = &node.process else { continue };
            let started = started.borrow();
            if let Some(why) = exits.get(pid).or(started.as_ref().and_then(|s| s.as_ref().err())) {
                self.node_failures.extend((why != CRASHED).then(|| format!("{node} ended: {why}")));
                ending.push(node.host);
            }
        }
        ending.into_iter().for_each(|host| self.crash(host));
    }

    /// Runs `program` as a process of its own. `None` means that it was interrupted.
    pub fn run_process<T: 'static>(
        &mut self,
        host: Host,
        program: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let pid = self.machines.create_process(host, true);
        let returned = self.machines.start(pid, program);
        self.run_until(COMMAND_MS_MAX, |_| returned.borrow().is_some());
        self.machines.kill(pid, ());
        returned.take()
    }

    /// Runs `future` in a process that exists. `None` means that it was interrupted.
    pub fn block_on<T>(&mut self, pid: Pid, future: impl Future<Output = T>) -> Option<T> {
        let (mut future, end_ms) = (Box::pin(future), now_ms() + COMMAND_MS_MAX);
        while now_ms() < end_ms {
            if let Poll::Ready(value) = self.machines.poll(pid, future.as_mut()) {
                return Some(value);
            }
            self.machines.step();
            self.end_processes();
        }
        None
    }

    /// Returns and forgets what was written to standard output and standard error.
    fn take_output(&mut self) -> [String; 2] {
        self.outputs.each_mut().map(|file| {
            let mut bytes = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).unwrap();
            file.set_len(0).unwrap();
            String::from_utf8_lossy(&bytes).into_owned()
        })
    }

    /// Runs `quorate`. Returns its exit code unless it was interrupted, its output, and its errors.
    pub fn run_program(&mut self, arguments: &[&str]) -> (Option<i32>, String, String) {
        let parsed = match self.parser.try_get_matches_from_mut([&["quorate"], arguments].concat())
        {
            Ok(parsed) => parsed,
            Err(error) => return (Some(error.exit_code()), String::new(), error.to_string()),
        };
        self.take_output();
        let exit = self.run_process(CLIENT, async move {
            quorate_cli::report(&parsed, quorate_cli::run(&parsed).await) as i32
        });
        let [out, err] = self.take_output();
        (exit, out, err)
    }

    fn parse(&mut self, line: &str) -> clap::ArgMatches {
        let mut arguments = vec!["quorate", "--json"];
        if !line.contains("--deployment ") {
            arguments.extend(["--deployment", DIR]);
        }
        arguments.extend(line.split_whitespace());
        self.parser.try_get_matches_from_mut(arguments).unwrap_or_else(|e| panic!("{line}: {e}"))
    }

    /// Runs several commands at the same time, and returns which of them succeeded.
    pub fn quorate_at_once(&mut self, lines: &[String]) -> Vec<bool> {
        let parsed = Vec::from_iter(lines.iter().map(|line| self.parse(line)));
        let ended = self.run_process(CLIENT, async move {
            futures::future::join_all(parsed.iter().map(quorate_cli::run)).await
        });
        let mut ended = ended.into_iter().flatten();
        Vec::from_iter(lines.iter().map(|line| {
            let exit = ended.next().map(|end| end.map(|exit| exit as u8).map_err(|e| e.what));
            self.note(&format!("    $ quorate {line} &\n      {exit:?}"));
            exit == Some(Ok(0))
        }))
    }

    /// Runs `quorate --json LINE` on `host`. Spaces separate the arguments.
    pub fn quorate_at(&mut self, host: Host, line: &str) -> Reply {
        let parsed = self.parse(line);
        self.take_output();
        let began_ms = now_ms();
        let ended = self.run_process(host, async move { quorate_cli::run(&parsed).await });
        let [out, mut text] = self.take_output();
        text += &out;
        match &ended {
            Some(Ok(_)) => {}
            Some(Err(failure)) => {
                text += &format!("{}: {}\n", failure.code, failure.what.replace("\n ", ";"))
            }
            None => text += "interrupted after 5 minutes\n",
        }
        let text = text.replace(std::env::current_dir().unwrap().to_str().unwrap(), ".");
        self.machines.trace(text.as_bytes());
        let exit = ended.and_then(Result::ok).map(|exit| exit as u8);
        let is_done = matches!(exit, Some(0 | 6));
        let reply = Reply { is_done, is_whole: exit == Some(0), text };
        let (mark, took_ms) = (if is_done { "done" } else { "FAILED" }, now_ms() - began_ms);
        self.note(&format!(
            "    $ quorate {line}\n      {mark} in {took_ms} ms, trace {:.8}: {}",
            self.machines.trace_hash(),
            reply.last_line()
        ));
        reply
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

/// Creates a directory, or removes what it contains.
///
/// It keeps its inode, by which nodes recognise a restart. The number of a new one is unpredictable.
pub fn empty_dir(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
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
