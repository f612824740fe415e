//! A deployment of the shipped binaries: one network namespace and one disk for each node.

pub mod attach;
pub mod auditor;
pub mod charter;
pub mod fork;
pub mod health;
pub mod layout;
pub mod moves;
pub mod notes;
pub mod officers;
pub mod quorate;
pub mod quorum;
mod replace;
pub mod stolen;
pub mod topology;

use crate::machine::image::Image;
use crate::machine::inside::{NETNS_PREFIX, add_netns, command_in};
use crate::machine::net::{MTU, Port, Rule, Switch};
use crate::machine::process::{NodeProcess, binary, tail};
use crate::machine::{done, poll, run};
use anyhow::{Context, bail, ensure};
use attach::host::Host;
use layout::{ClusterPlace, Layout, NodePlace};
use notes::Notes;
use quorate::Quorate;
use quorum::Quorum;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stolen::StolenFiles;

pub const CLIENTS_PORT: &str = "clients";
/// The subdirectory of a run that holds packet captures.
pub const WIRE: &str = "wire";
/// Raft groups per home in the built-in topologies.
const GROUPS_MAX: u32 = 2;
pub const READY_MAX: Duration = Duration::from_secs(120);
/// A node's disk, in MiB. The file is sparse.
pub const IMAGE_MIB: u64 = 512;
/// libfaketime for programs with threads.
pub const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

#[derive(Clone, Debug, Default)]
pub struct Options {
    pub topology: String,
    pub seed: u64,
    /// Adds realistic latency between jurisdictions.
    pub distances: bool,
    /// Puts the home's images on a tmpfs that can be shrunk to make fsync fail.
    pub thin: bool,
    /// Runs nodes under libfaketime.
    pub clocks: bool,
    /// Adds switch ports for a forked custodian and for the auditor it deceives.
    pub fork: bool,
    /// Captures all packets.
    pub capture: bool,
    /// Added to the environment of every node (planted faults, failpoints, log levels).
    pub env: Vec<(String, String)>,
}

#[derive(Debug)]
pub struct Node {
    /// `ae/1`.
    pub name: String,
    pub cluster: String,
    pub home: bool,
    pub place: NodePlace,
    /// Its port at the switch. In an attached deployment, this is its index.
    pub port: usize,
    pub image: Image,
    pub process: Option<NodeProcess>,
    /// Set in an attached deployment, instead of `process`.
    pub host: Option<Host>,
    pub log: PathBuf,
    /// The harness corrupted its disk, so it may stop at any time.
    pub damaged: bool,
    /// Its disk may lack acknowledged writes. If the node detects that, it is replaced.
    pub outdated: bool,
    /// Its custodian permanently lost log entries, and the loss was accepted.
    pub lost_entries: bool,
    /// It runs the next version.
    pub upgraded: bool,
    pub netns: String,
    clock: Option<PathBuf>,
}

impl Node {
    fn new(cluster: &ClusterPlace, place: &NodePlace, image: Image) -> Self {
        Self {
            name: format!("{}/{}", cluster.name, place.id),
            cluster: cluster.name.clone(),
            home: cluster.role == "home",
            place: place.clone(),
            port: 0,
            image,
            process: None,
            host: None,
            log: PathBuf::new(),
            damaged: false,
            outdated: false,
            lost_entries: false,
            upgraded: false,
            netns: String::new(),
            clock: None,
        }
    }

    /// Prepares a run of this node's version of `quorate-node`, in its network namespace.
    ///
    /// The next version is `QUORATE_NEXT_NODE`. It is simulated if its number is the same.
    pub fn command(&self) -> anyhow::Result<Command> {
        let first = binary("quorate-node")?;
        if !self.upgraded {
            return Ok(command_in(&self.netns, &first));
        }
        let next = std::env::var_os("QUORATE_NEXT_NODE").map_or(first.clone(), PathBuf::from);
        let version = |program: &Path| done(Command::new(program).arg("--version"));
        let mut command = command_in(&self.netns, &next);
        if version(&first)?.stdout == version(&next)?.stdout {
            command.env("QUORATE_VERSIONS_AHEAD", "1");
        }
        Ok(command)
    }

    /// Waits until the node is ready or has exited, for at most `limit`.
    pub fn wait_started(&mut self, limit: Duration) {
        poll(limit, 100, || !self.running() || health::ready(self.place.health).is_ok());
    }

    /// Its directory, where the disk is mounted.
    pub fn dir(&self) -> &Path {
        // `config` is DIR/node-N/config.toml.
        self.place.config.parent().unwrap_or(Path::new("/"))
    }

    pub fn pid(&self) -> anyhow::Result<u32> {
        let process = self.process.as_ref();
        Ok(process.with_context(|| format!("{} is not running", self.name))?.pid())
    }

    pub fn running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|p| p.ended().is_none())
    }
}

/// Controls one node's wall clock.
pub struct ClockControl(PathBuf);

impl ClockControl {
    /// Sets the offset from the real time.
    pub fn set(&self, offset_s: f64) -> anyhow::Result<()> {
        // Replace the file atomically, because the node may read it at any time.
        let fresh = self.0.with_extension("new");
        std::fs::write(&fresh, format!("{offset_s:+.3}s\n"))?;
        std::fs::rename(&fresh, &self.0)?;
        Ok(())
    }
}

pub struct Cluster {
    pub dir: PathBuf,
    pub layout: Layout,
    /// Every node, the home's first.
    pub nodes: Vec<Node>,
    pub switch: Switch,
    pub keystores: PathBuf,
    pub quorate: Quorate,
    /// Observations of faults, for `records/`.
    pub notes: Notes,
    pub taken: Vec<StolenFiles>,
    pub mover: Option<moves::Mover>,
    pub auditor: Option<auditor::Auditor>,
    /// The policy at the start of the run.
    pub quorum: Quorum,
    /// Clients hold this for reading during each operation, so a fault can make them wait.
    pub gate: Arc<tokio::sync::RwLock<()>>,
    /// The stopped nodes of a custodian that is lost or has left.
    pub lost: Vec<Node>,
    options: Options,
}

impl Cluster {
    /// Creates and starts a deployment in `dir`. Must run in [`crate::machine::inside`].
    pub fn start(options: Options, dir: &Path) -> anyhow::Result<Self> {
        let mut cluster = Self::lay_out(options, dir)?;
        for at in 0..cluster.nodes.len() {
            cluster.start_node(at)?;
        }
        cluster.wait_ready(READY_MAX)?;
        Ok(cluster)
    }

    fn lay_out(options: Options, dir: &Path) -> anyhow::Result<Self> {
        let (disks, logs) = (dir.join("disks"), dir.join("logs"));
        for d in [&disks, &logs] {
            std::fs::create_dir_all(d).with_context(|| format!("make {}", d.display()))?;
        }
        let topology = dir.join("topology.toml");
        std::fs::write(&topology, topology::with_addresses(&options.topology)?)?;
        let deployment = dir.join("deployment");
        let mut init = Command::new(binary("quorate")?);
        done(init.args(["deploy", "init", "--topology"]).arg(&topology).arg(&deployment))?;
        let layout = Layout::load(&deployment)?;
        let (ports, files) = ports(&layout, options.fork)?;
        let capture = options.capture.then(|| dir.join(WIRE));
        if let Some(wire) = &capture {
            std::fs::create_dir_all(wire)?;
        }
        let switch = Switch::start(ports, files, options.seed, capture)?;
        let mut nodes = Vec::new();
        for cluster in &layout.clusters {
            for place in &cluster.nodes {
                nodes.push(node(cluster, place, &switch, dir, &options)?);
            }
        }
        let quorum = Quorum::of_topology(&options.topology)?;
        let cluster = Self::new(deployment, layout, nodes, switch, quorum, options)?;
        cluster.reset_links();
        Ok(cluster)
    }

    fn new(
        dir: PathBuf,
        layout: Layout,
        nodes: Vec<Node>,
        switch: Switch,
        quorum: Quorum,
        options: Options,
    ) -> anyhow::Result<Self> {
        let (quorate, keystores) = (Quorate::of(&dir)?, dir.join("keystores"));
        let (taken, notes) = (Vec::new(), Notes::since(Instant::now()));
        Ok(Self {
            dir,
            layout,
            nodes,
            switch,
            keystores,
            quorate,
            notes,
            taken,
            mover: None,
            auditor: None,
            quorum,
            gate: Arc::default(),
            lost: Vec::new(),
            options,
        })
    }

    pub fn start_node(&mut self, at: usize) -> anyhow::Result<()> {
        self.start_node_with(at, &[])
    }

    /// Starts a node with environment variables that set failpoints or plant faults.
    ///
    /// Release builds ignore them, so such a node runs `QUORATE_DEBUG_NODE` if that is set.
    pub fn start_node_with(&mut self, at: usize, env: &[(&str, &str)]) -> anyhow::Result<()> {
        let node = &mut self.nodes[at];
        ensure!(!node.running(), "{} is already running", node.name);
        let mut command = match std::env::var_os("QUORATE_DEBUG_NODE") {
            Some(program) if !env.is_empty() => command_in(&node.netns, Path::new(&program)),
            _ => node.command()?,
        };
        command.arg("--config").arg(&node.place.config);
        command.envs(self.options.env.iter().map(|(k, v)| (k, v)));
        command.envs(env.iter().copied());
        if let Some(clock) = &node.clock {
            command
                .env("LD_PRELOAD", FAKETIME)
                .env("FAKETIME_TIMESTAMP_FILE", clock)
                .env("FAKETIME_NO_CACHE", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        node.process = Some(NodeProcess::start(command, &node.log)?);
        Ok(())
    }

    pub fn kill_node(&mut self, at: usize) {
        self.nodes[at].process = None;
    }

    /// Restarts those of `nodes` that have exited.
    pub fn start_ended(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for at in nodes {
            if !self.nodes[*at].running() {
                self.kill_node(*at);
                self.start_node(*at)?;
            }
        }
        Ok(())
    }

    /// Forgets a custodian whose nodes have stopped for ever.
    pub fn remove_custodian(&mut self, name: &str) {
        self.lost.extend(self.nodes.extract_if(.., |node| node.cluster == name));
        self.layout.clusters.retain(|place| place.name != name);
    }

    /// Finds a node by a name such as `ae/1`.
    pub fn find(&self, name: &str) -> Result<usize, String> {
        self.nodes.iter().position(|node| node.name == name).ok_or_else(|| {
            let names = Vec::from_iter(self.nodes.iter().map(|node| node.name.as_str()));
            format!("there is no node {name}: choose from {}", names.join(", "))
        })
    }

    /// Cuts both directions between two sets of nodes.
    pub fn cut(&self, some: &[usize], others: &[usize]) {
        let (a, b) = (self.ports(some), self.ports(others));
        self.switch.change(&a, &b, |rule| rule.cut = true);
        self.switch.change(&b, &a, |rule| rule.cut = true);
    }

    /// Stops one node gracefully.
    pub fn stop_node(&mut self, at: usize, limit: Duration) -> anyhow::Result<()> {
        let node = &mut self.nodes[at];
        let Some(mut process) = node.process.take() else {
            return Ok(());
        };
        process.signal("TERM")?;
        let ended = process.wait(limit);
        ended.with_context(|| format!("stop {}", node.name))?;
        Ok(())
    }

    /// Tries to make a node the leader of every group in its cluster.
    pub fn hand_leadership_to(&self, at: usize) {
        let (cluster, id) = (&self.nodes[at].cluster, self.nodes[at].place.id.to_string());
        for group in 0..GROUPS_MAX {
            let group = group.to_string();
            let transfer = ["cluster", "transfer-leader", cluster, "--group", &group, "--to", &id];
            // This fails if the node already leads, or if the group is missing or has no leader.
            let _ = self.quorate.run(&transfer);
        }
    }

    /// Stops all nodes gracefully, so that they flush their stores.
    ///
    /// Kills those that exceed `limit`, and returns their names.
    pub fn stop(&mut self, limit: Duration) -> Vec<String> {
        let until = Instant::now() + limit;
        for process in self.nodes.iter().filter_map(|n| n.process.as_ref()) {
            // The process may have exited already.
            let _ = process.signal("TERM");
        }
        let mut late = Vec::new();
        for node in &mut self.nodes {
            let Some(mut process) = node.process.take() else {
                continue;
            };
            let left = until.saturating_duration_since(Instant::now());
            if process.wait(left).is_err() {
                late.push(node.name.clone());
            }
        }
        late
    }

    pub fn clock_control(&self, at: usize) -> anyhow::Result<ClockControl> {
        let node = &self.nodes[at];
        let clock = node.clock.clone();
        let clock = clock.with_context(|| format!("{} has no adjustable clock", node.name))?;
        Ok(ClockControl(clock))
    }

    /// Waits until all started nodes are ready, and replaces rolled-back ones.
    pub fn wait_ready(&mut self, limit: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + limit;
        for at in 0..self.nodes.len() {
            while self.nodes[at].process.is_some() || self.nodes[at].host.is_some() {
                let ended = self.nodes[at].process.as_mut().and_then(NodeProcess::ended);
                let node = &self.nodes[at];
                if let Some(code) = ended {
                    if node.damaged {
                        break;
                    }
                    bail!("{} ended ({code}):\n{}", node.name, tail(&node.log, 30));
                }
                match health::ready(node.place.health) {
                    Ok(()) => break,
                    Err(_) if self.is_rolled_back(at) => self.replace(at)?,
                    Err(e) if Instant::now() > until => {
                        let log = tail(&node.log, 30);
                        bail!("{} is not ready after {limit:?}: {e:#}\n{log}", node.name);
                    }
                    Err(_) => std::thread::sleep(Duration::from_millis(100)),
                }
            }
        }
        Ok(())
    }

    /// Removes all network faults.
    pub fn reset_links(&self) {
        let clusters: BTreeMap<usize, &str> =
            self.nodes.iter().map(|n| (n.port, n.cluster.as_str())).collect();
        let home = self.layout.clusters[0].name.as_str();
        self.switch.reset(|from, to| {
            let mut rule = Rule::default();
            if self.options.distances {
                // Clients are in the home's jurisdiction.
                let at = |p| clusters.get(&p).copied().unwrap_or(home);
                rule.delay_us = topology::round_trip_ms(at(from), at(to)) * 500;
            }
            rule
        });
    }

    pub fn home(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| self.nodes[*i].home).collect()
    }

    pub fn custodian_nodes(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| !self.nodes[*i].home).collect()
    }

    pub fn members(&self, cluster: &str) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| self.nodes[*i].cluster == cluster).collect()
    }

    pub fn ports(&self, nodes: &[usize]) -> Vec<usize> {
        nodes.iter().map(|i| self.nodes[*i].port).collect()
    }

    /// Returns the raft groups that a node leads according to its metrics, if it answers.
    pub fn leads(&self, at: usize) -> Vec<String> {
        let node = &self.nodes[at];
        let Ok((200, page)) = health::get(node.place.health, "/metrics") else {
            return Vec::new();
        };
        let leader = page.lines().filter_map(|l| l.strip_prefix("quorate_raft_leader{"));
        leader
            .filter_map(|l| {
                let (labels, value) = l.split_once("} ")?;
                let own = value.parse::<f64>().ok()? as u64 == node.place.id;
                own.then(|| labels.to_owned())
            })
            .collect()
    }

    /// Creates an account with `quorate login`, and returns its keystore directory.
    pub fn log_in(&self, name: &str) -> anyhow::Result<PathBuf> {
        let keystore = self.keystores.join(name);
        let at = crate::machine::text(&keystore)?;
        self.quorate.run(&["--keystore", at, "login", "--name", name])?;
        Ok(keystore)
    }

    /// Waits until all replicas have the same state. Passes each polled state to `record`.
    pub fn converged(
        &self,
        limit: Duration,
        mut record: impl FnMut(&Node, &health::GroupState),
    ) -> anyhow::Result<()> {
        let until = Instant::now() + limit;
        for cluster in &self.layout.clusters {
            // A node with a corrupted disk may have stopped.
            let sound = |n: &&Node| n.cluster == cluster.name && !n.damaged;
            let nodes: Vec<&Node> = self.nodes.iter().filter(sound).collect();
            let mut seen: BTreeMap<(u64, u64), (String, u64)> = BTreeMap::new();
            loop {
                let mut states = Vec::new();
                for node in &nodes {
                    let Ok(state) = health::state_hashes(node.place.health) else {
                        continue;
                    };
                    for group_state @ (group, applied, hash) in &state {
                        record(node, group_state);
                        let (name, id) = (&cluster.name, node.place.id);
                        let (expected, other) =
                            seen.entry((*group, *applied)).or_insert_with(|| (hash.clone(), id));
                        ensure!(
                            *expected == *hash,
                            "{name} group {group} at index {applied}: nodes {other} and {id} differ"
                        );
                    }
                    states.push(state);
                }
                if states.len() == nodes.len() && states.windows(2).all(|w| w[0] == w[1]) {
                    break;
                }
                ensure!(
                    Instant::now() < until,
                    "{} did not converge within {limit:?}: {states:?}",
                    cluster.name
                );
                std::thread::sleep(Duration::from_millis(200));
            }
        }
        Ok(())
    }
}

/// Creates the switch's ports: one here for the clients, and one in each node's new namespace.
fn ports(layout: &Layout, fork: bool) -> anyhow::Result<(Vec<Port>, Vec<std::fs::File>)> {
    let mut ports = vec![Port { name: CLIENTS_PORT.into(), address: topology::CLIENTS }];
    let mut files = vec![interface("qj0", &topology::CLIENTS.to_string(), None)?];
    for cluster in &layout.clusters {
        for node in &cluster.nodes {
            let IpAddr::V4(address) = node.peer.ip() else {
                bail!("{} is not an IPv4 address", node.peer);
            };
            let netns = netns(cluster, node);
            add_netns(&netns)?;
            let name = format!("qj{}", ports.len());
            files.push(interface(&name, &address.to_string(), Some(&netns))?);
            ports.push(Port { name: format!("{}/{}", cluster.name, node.id), address });
        }
    }
    for (name, address) in fork::PORTS.into_iter().filter(|_| fork) {
        let netns = fork::netns(name);
        add_netns(&netns)?;
        let device = fork::device(name);
        files.push(interface(&device, &address.to_string(), Some(&netns))?);
        ports.push(Port { name: name.into(), address });
    }
    Ok((ports, files))
}

fn netns(cluster: &ClusterPlace, node: &NodePlace) -> String {
    format!("{NETNS_PREFIX}{}-{}", cluster.name, node.id)
}

fn interface(name: &str, address: &str, netns: Option<&str>) -> anyhow::Result<std::fs::File> {
    let file =
        crate::machine::sys::tun(name).with_context(|| format!("create the interface {name}"))?;
    if let Some(netns) = netns {
        run("ip", &["link", "set", name, "netns", netns])?;
    }
    let ip = |args: &[&str]| {
        let at = netns.map_or(Vec::new(), |n| vec!["-n", n]);
        run("ip", &[&at, args].concat())
    };
    let (mtu, address) = (MTU.to_string(), format!("{address}/16"));
    ip(&["addr", "add", &address, "dev", name])?;
    ip(&["link", "set", name, "mtu", &mtu, "txqueuelen", "10000", "up"])?;
    Ok(file)
}

fn node(
    cluster: &ClusterPlace,
    place: &NodePlace,
    switch: &Switch,
    dir: &Path,
    options: &Options,
) -> anyhow::Result<Node> {
    let stem = format!("{}-{}", cluster.name, place.id);
    let thin = options.thin && cluster.role == "home";
    let at = place.config.parent().context("the configuration has no directory")?;
    let image = Image::over(at, &dir.join("disks"), &stem, IMAGE_MIB, thin)?;
    let clock = options.clocks.then(|| dir.join(format!("{stem}.clock")));
    if let Some(clock) = &clock {
        std::fs::write(clock, "+0s\n")?;
    }
    let log = dir.join("logs").join(format!("{stem}.log"));
    let node = Node::new(cluster, place, image);
    Ok(Node { port: switch.port(&node.name)?, log, netns: netns(cluster, place), clock, ..node })
}
