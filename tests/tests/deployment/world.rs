//! One small deployment of real processes, a client of it and the `quorate` binary.
//!
//! Every process costs memory and elections, so each test uses the smallest topology in which it can fail.

use crate::nodes::Nodes;
use crate::simulated;
use anyhow::Context;
use quorate_client::accounts::{Keystore, Signer};
use quorate_client::client::{Client, ClientOptions, NewChat};
use quorate_client::deployment::Deployment as Reach;
use quorate_core::types::kv::KvRead;
use quorate_deployment::config::{ClusterRole, Config};
use quorate_deployment::layout::{ClusterLayout, NodeLayout};
use quorate_deployment::pki::approvals::LOCAL_OFFICERS;
use quorate_deployment::pki::entity::NodeSpec;
use quorate_deployment::pki::{Descriptor, enrolment};
use quorate_node::embedded::topology::Topology;
use quorate_node::server;
use quorate_protocol::api::{Content, NewMessage};
use quorate_tests::deployment::{Deployment, NodeName, binary};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The first home's name.
pub const HOME: &str = "ae";
/// The other home in [`crate::homes::topology`].
pub const SECOND_HOME: &str = "us";
/// The custodians; any two of them open a key.
pub const CUSTODIANS: [&str; 3] = ["ch", "is", "sg"];
/// The default account of test clients and commands.
pub const TESTER: &str = "tester";
/// Polling interval.
pub const POLL: Duration = Duration::from_millis(100);

/// Default timeout for a command.
const RUN_MAX: Duration = Duration::from_secs(60);

/// Deployments that run at once. Most of a test is waiting, but more would delay elections on two cores.
const SLOTS: u16 = 5;
/// The slots' ports are below those that the kernel and `quorate dev` choose from.
const FIRST_PORT: u16 = 8_200;
const PORTS_PER_SLOT: u16 = 150;

/// The right to run one deployment, on ports that no other test uses.
///
/// The lock is a listener on the slot's first port, so it also works between processes.
pub struct Slot(TcpListener);

impl Slot {
    /// Waits for a free slot.
    pub fn acquire() -> Self {
        let bind = |slot| TcpListener::bind(("127.0.0.1", FIRST_PORT + slot * PORTS_PER_SLOT)).ok();
        let free = || (0..SLOTS).find_map(bind).context("all ports for deployments are in use");
        Self(eventually(Duration::from_secs(1_800), free).unwrap())
    }

    pub fn base_port(&self) -> u16 {
        self.0.local_addr().unwrap().port() + 1
    }
}

/// Builds a home and three custodians (2 of 3) with the given node counts.
pub fn topology(home_nodes: usize, nodes: [usize; 3], options: &str) -> Topology {
    let text = topology_text(home_nodes, nodes, options);
    Topology::parse("test topology", &text).expect("a topology of this file")
}

/// Returns the same topology as TOML.
pub fn topology_text(home_nodes: usize, nodes: [usize; 3], options: &str) -> String {
    let mut text = format!(
        "[home]\nname = \"{HOME}\"\njurisdiction = \"ae\"\nentity = \"Home\"\nprovider = \"home\"\nnetwork = \"home\"\nnodes = {home_nodes}\n"
    );
    for (name, nodes) in CUSTODIANS.into_iter().zip(nodes) {
        text += &format!(
            "[[custodian]]\nname = \"{name}\"\njurisdiction = \"{name}\"\nentity = \"Keys of {name}\"\nprovider = \"{name}\"\nnetwork = \"{name}\"\nnodes = {nodes}\n"
        );
    }
    text +=
        "[policy.default]\nthreshold = 2\nmembers = [\"ch\", \"is\", \"sg\"]\nwrite_margin = 1\n";
    text += &format!("[options]\nshards = 2\n{options}");
    text
}

/// Exit code and output of a command.
#[derive(Debug)]
pub struct Ran {
    /// Exit code; `None` when a signal ended it.
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

/// Returns a string from the JSON output of a successful command.
#[track_caller]
fn json_text(ran: &Ran, field: &str) -> String {
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let value: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    value[field].as_str().unwrap().to_owned()
}

/// Runs a workspace binary. On timeout it is killed and has no exit code.
pub fn run(name: &str, args: &[&str]) -> Ran {
    run_within(RUN_MAX, name, args)
}

/// Like [`run`], with a custom timeout.
pub fn run_within(limit: Duration, name: &str, args: &[&str]) -> Ran {
    if simulated::is_active() {
        assert_eq!(name, "quorate", "a simulated test runs no other program");
        return simulated::quorate(args);
    }
    let timeout = Command::new("timeout")
        .args(["--signal=KILL", &format!("{}s", limit.as_secs())])
        .arg(binary(name).unwrap())
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (pid, (running, ended)) = (timeout.id(), mpsc::channel::<()>());
    std::thread::spawn(move || {
        let nearly_over = limit.max(RUN_MAX) - Duration::from_secs(5);
        if ended.recv_timeout(nearly_over) == Err(mpsc::RecvTimeoutError::Timeout) {
            print_what_hangs(pid);
        }
    });
    let output = timeout.wait_with_output().unwrap();
    drop(running);
    if output.status.code().is_none() {
        eprintln!("{name} {args:?} ended with {}", output.status);
    }
    Ran {
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Prints the threads, connections and stacks of the child of `parent`, as far as tools exist.
fn print_what_hangs(parent: u32) {
    let script = r#"pid=$(pgrep -P "$0"); ps -Lo comm,stat,time,wchan:30 -p "$pid"
        ss -tanp | grep "pid=$pid,"; gdb -batch -p "$pid" -ex 'thread apply all bt 20'"#;
    let found = Command::new("sh").args(["-c", script, &parent.to_string()]).output().unwrap();
    eprintln!("a command hangs:\n{}", String::from_utf8_lossy(&found.stdout));
}

/// The failpoint with which a home adds many accounts without asking whether they exist.
pub const CHECK_ADDED_ACCOUNTS: &str = "home::check_added_accounts";

/// Lets a simulated home accept invented accounts in `add_many`.
pub fn allow_invented_members() {
    assert!(simulated::is_active(), "a real home needs the failpoint in FAILPOINTS");
    quorate_net::failpoints::fail::cfg(CHECK_ADDED_ACCOUNTS, "return").unwrap();
}

/// Returns the path of libfaketime, or `None` after skipping `test` because it is missing.
pub fn libfaketime(test: &str) -> Option<String> {
    let path = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    if !Path::new(&path).exists() {
        quorate_tests::shared::skip(test, "libfaketime is not installed");
        return None;
    }
    Some(path)
}

/// Returns a command that runs `quorate` with its wall clock moved by `offset`, such as `+2h`.
///
/// It avoids the program `faketime`, which fails if a killed process with the same pid has left
/// its semaphore in /dev/shm.
///
/// # Panics
/// If [`libfaketime`] is missing.
pub fn quorate_shifted(offset: &str) -> Command {
    let preload = format!("LD_PRELOAD={}", libfaketime("a shifted clock").unwrap());
    let mut command = Command::new("timeout");
    command.args(["300", "env", &preload, &format!("FAKETIME={offset}")]);
    command.arg("FAKETIME_DONT_FAKE_MONOTONIC=1").arg(binary("quorate").unwrap());
    command
}

/// Runs `quorate-node --config FILE`, which is expected to end by itself.
pub fn run_node(config: &Path) -> Ran {
    run("quorate-node", &["--config", config.to_str().unwrap()])
}

/// A running deployment.
pub struct World {
    pub d: Nodes,
    pub rt: Runtime,
    person: OnceLock<Arc<Signer>>,
    dir: TempDir,
    _slot: Option<Slot>,
}

impl World {
    /// Starts every node of `topology` and waits until all are ready.
    pub fn start(topology: &Topology) -> Self {
        let mut world = Self::lay_out(topology);
        world.d.start_all().unwrap();
        world.wait_ready();
        world
    }

    /// Like [`World::start`], on simulated machines. Call it first in a test, and return on `None`.
    ///
    /// Waiting costs no time there, and a test repeats exactly. It may not use threads, signals or
    /// nodes' logs, and it sets failpoints with [`simulated::crash_at`].
    pub fn simulated(topology: &Topology) -> Option<Self> {
        let d = Nodes(Deployment::of(simulated::lay_out(topology)?));
        simulated::start_all();
        simulated::wait_ready();
        let rt = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let dir = tempfile::tempdir_in(std::env::current_dir().unwrap()).unwrap();
        Some(Self { d, rt, person: OnceLock::new(), dir, _slot: None })
    }

    /// Lays `topology` out and starts nothing.
    pub fn lay_out(topology: &Topology) -> Self {
        let slot = Slot::acquire();
        let mut topology = topology.clone();
        topology.options.base_port = Some(slot.base_port());
        let dir = tempfile::tempdir().unwrap();
        let d = Nodes(Deployment::lay_out(&topology, &dir.path().join("d")).unwrap());
        let rt = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        Self { d, rt, person: OnceLock::new(), dir, _slot: Some(slot) }
    }

    /// Waits until every running node is ready.
    pub fn wait_ready(&mut self) {
        self.d.wait_ready(quorate_tests::deployment::READY_WAIT).unwrap();
    }

    /// Returns a directory for temporary files.
    pub fn scratch(&self) -> &Path {
        self.dir.path()
    }

    pub fn dir(&self) -> &Path {
        &self.d.layout.dir
    }

    /// Returns the tester's signer, logging in on first use.
    pub fn person(&self) -> Arc<Signer> {
        let log_in = || {
            let log_in = || self.wait(self.d.log_in(TESTER)).expect("the tester logs in");
            let keystore = match simulated::is_active() {
                true => log_in(),
                // Use a separate thread, because the caller may already be on the runtime.
                false => std::thread::scope(|s| s.spawn(log_in).join()).unwrap(),
            };
            let reach = Reach::find(Some(self.dir())).unwrap();
            reach.signer(&keystore).unwrap()
        };
        self.person.get_or_init(log_in).clone()
    }

    /// A client of the first home with connections of its own.
    pub fn client(&self) -> Client {
        let options = ClientOptions { attempt_ms_max: 10_000, ..ClientOptions::default() };
        let https = |a: &std::net::SocketAddr| format!("https://{a}");
        let endpoints: Vec<String> = self.d.layout.client_endpoints().iter().map(https).collect();
        let ca = std::fs::read(&self.d.layout.home().ca).unwrap();
        Client::new(&endpoints, &ca, Some(self.person()), options).unwrap()
    }

    /// The tester's client of the home `name`.
    pub fn client_of(&self, name: &str) -> Client {
        self.person();
        let keystore = Keystore::load(&self.dir().join("keystores").join(TESTER)).unwrap();
        let signer = keystore.signer(name.parse().unwrap()).unwrap();
        let options = ClientOptions { attempt_ms_max: 10_000, ..ClientOptions::default() };
        let home = self.d.layout.cluster(name).unwrap();
        let endpoints =
            Vec::from_iter(home.client_endpoints().iter().map(|a| format!("https://{a}")));
        Client::new(&endpoints, &std::fs::read(&home.ca).unwrap(), Some(signer), options).unwrap()
    }

    pub fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        if simulated::is_active() { simulated::wait(future) } else { self.rt.block_on(future) }
    }

    /// Runs `future` in the background.
    pub fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.wait(async { tokio::runtime::Handle::current() }).spawn(future)
    }

    /// Creates a chat and returns its id.
    pub fn chat(&self, title: &str) -> String {
        let client = self.client();
        let request = NewChat::new(hex::encode(rand::random::<[u8; 16]>()), content(title));
        self.wait(client.create_chat(&request)).unwrap().id
    }

    /// Appends one message for each text, each in a request of its own.
    pub fn send(&self, chat: &str, texts: &[String]) {
        let client = self.client();
        for text in texts {
            self.wait(client.append(chat, vec![message(text)])).unwrap();
        }
    }

    /// The texts of a chat, in order of message id, read through a quorum.
    pub fn texts(&self, chat: &str) -> Vec<String> {
        let client = self.client();
        self.wait(all(&client, chat)).unwrap()
    }

    /// Runs `quorate` on this deployment, as the tester.
    pub fn quorate(&self, args: &[&str]) -> Ran {
        self.quorate_as(TESTER, args)
    }

    /// Runs `quorate` on this deployment as the logged-in user `name`.
    pub fn quorate_as(&self, name: &str, args: &[&str]) -> Ran {
        let dir = self.dir().to_str().unwrap();
        let all = [&["--deployment", dir, "--identity", name], args].concat();
        run("quorate", &all)
    }

    /// Runs `quorate` on this deployment and asserts success.
    pub fn quorate_ok(&self, args: &[&str]) -> String {
        let ran = self.quorate(args);
        assert_eq!(ran.code, Some(0), "quorate {args:?}: {ran:?}");
        ran.out
    }

    /// Returns a custodian's status, and asserts that the exit code tells whether it has an outage.
    pub fn custodian_status(&self, custodian: &str) -> String {
        let ran = self.quorate(&["custodian", "status", custodian]);
        assert_eq!(ran.code, Some(if ran.out.contains("OUTAGE") { 4 } else { 0 }), "{ran:?}");
        ran.out
    }

    /// Has a quorum of `custodian`'s officers approve an action of `officer propose`.
    pub fn decide(&self, custodian: &str, action: &[&str]) -> String {
        self.quorate_ok(
            &[&["officer", "propose", custodian, "--reason", "agreed"], action].concat(),
        )
    }

    /// Runs `quorate --json setup` as the operator of one company.
    pub fn setup(&self, company: &str, args: &[&str]) -> Ran {
        let dir = self.dir().join(company);
        run(
            "quorate",
            &[&["--json", "--deployment", dir.to_str().unwrap(), "setup"], args].concat(),
        )
    }

    /// Has the home write the charter's next revision. Returns its file and its hash.
    #[track_caller]
    pub fn revise(&self, args: &[&str]) -> (PathBuf, String) {
        let ran = self.setup(HOME, &[&["revise"], args].concat());
        (json_text(&ran, "charter").into(), json_text(&ran, "hash"))
    }

    /// Has a company's officers and operator accept a revision. Pushes it if a node of theirs runs.
    #[track_caller]
    pub fn accept(&self, company: &str, revision: &(PathBuf, String)) -> Ran {
        self.accept_with(company, revision, &[])
    }

    /// Like [`Self::accept`], with further options for the operator's command.
    #[track_caller]
    pub fn accept_with(
        &self,
        company: &str,
        (file, hash): &(PathBuf, String),
        options: &[&str],
    ) -> Ran {
        let mut args = vec!["accept", file.to_str().unwrap(), "--hash", hash];
        let sign = |key: &String| {
            let own = ["--key", key, "--custodian", company];
            let ran = run("quorate", &[&["--json", "officer"], &args[..], &own].concat());
            format!("--signature={}", json_text(&ran, "signature"))
        };
        let has_officers = self.d.layout.custodians().any(|cluster| cluster.name == company);
        let signatures =
            Vec::from_iter(self.officer_keys(company).iter().filter(|_| has_officers).map(sign));
        args.extend(signatures.iter().map(String::as_str));
        let runs = !self.d.running_in(company).is_empty();
        args.extend((!runs).then_some("--no-push"));
        self.setup(company, &[&args[..], options].concat())
    }

    /// Returns the key file of a custodian's officer, who is one of [`LOCAL_OFFICERS`].
    pub fn officer_key(&self, custodian: &str, name: &str) -> String {
        format!("{}/officers/{custodian}/{name}.key", self.dir().display())
    }

    fn officer_keys(&self, custodian: &str) -> [String; 3] {
        LOCAL_OFFICERS.map(|name| self.officer_key(custodian, name))
    }

    /// Creates a custodian with one prepared node and its own officers, and returns its answer.
    ///
    /// Once it has accepted a revision with that answer, call [`Self::start_joined`].
    pub fn join_custodian(&mut self, name: &str) -> PathBuf {
        let mut options = vec!["--keys=key-file".to_owned()];
        std::fs::create_dir(self.dir().join("officers").join(name)).unwrap();
        for (officer, file) in LOCAL_OFFICERS.iter().zip(self.officer_keys(name)) {
            let init = ["--json", "officer", "init-key", "--no-passphrase", "--out", &file];
            let public = json_text(&run("quorate", &init), "public");
            options.push(format!("--officer={officer}={public}"));
        }
        let request = self.prepare_cluster(ClusterRole::Custodian, name);
        let invitation = json_text(&self.setup(HOME, &["invite"]), "invitation");
        let mut args = vec!["join".into(), invitation, name.into(), format!("--nodes={request}")];
        args.extend(
            ["entity", "jurisdiction", "provider", "network"].map(|f| format!("--{f}={name}")),
        );
        args.extend(options);
        args.push("--no-passphrase".into());
        let joined = self.setup(name, &Vec::from_iter(args.iter().map(String::as_str)));
        json_text(&joined, "answer").into()
    }

    /// Adds a cluster with one prepared node to the layout, and returns that node's request.
    pub fn prepare_cluster(&mut self, role: ClusterRole, name: &str) -> String {
        let nodes = self.d.layout.clusters.iter().flat_map(|cluster| &cluster.nodes);
        let last = nodes.filter_map(|node| node.audit.or(node.client)).max().unwrap();
        let peer = simulated::new_address(last.port() + 1);
        let dir = self.dir().join(name);
        let request = enrolment::prepare(&dir.join("node-1"), &peer.to_string()).unwrap();
        let text = request.to_string();
        let listen = NodeSpec::of_request(role, 1, request).listen;
        let at =
            |listener: std::net::SocketAddr| std::net::SocketAddr::new(peer.ip(), listener.port());
        let nodes = vec![NodeLayout {
            id: 1,
            config: dir.join("node-1/config.toml"),
            peer,
            operator: at(listen.operator),
            health: at(listen.health),
            client: listen.client.map(at),
            registry: listen.registry.map(at),
            audit: listen.audit.map(at),
        }];
        let [ca, operator_cert, operator_key] =
            ["ca.crt", "operator.crt", "operator.key"].map(|f| dir.join(f));
        let name = name.to_owned();
        self.d.layout.clusters.push(ClusterLayout {
            role,
            name,
            dir,
            ca,
            operator_cert,
            operator_key,
            nodes,
        });
        text
    }

    /// Enrols and starts the node of [`Self::join_custodian`], and adds it to `layout.toml`.
    pub fn start_joined(&mut self, name: &str) {
        let dir = format!("{}/{name}/node-1", self.dir().display());
        let is_new = !self.d.node(&node(name, 1)).config.exists();
        if is_new && simulated::is_active() {
            let token = std::fs::read(format!("{dir}.token")).unwrap();
            let token = enrolment::Token::parse(&token).unwrap();
            enrolment::enrol(dir.as_ref(), &token, quorate_client::now_ms()).unwrap();
        } else if is_new {
            let ran = run(
                "quorate-node",
                &["enrol", &format!("{dir}.token"), "--dir", &dir, "--no-start"],
            );
            assert_eq!(ran.code, Some(0), "{ran:?}");
        }
        std::fs::remove_file(self.dir().join("layout.toml")).unwrap();
        self.d.layout.create_file().unwrap();
        self.d.start_node(&node(name, 1)).unwrap();
    }

    /// Returns the node id of a custodian's leader.
    pub fn leader(&self, cluster: &str) -> u64 {
        let found = eventually(Duration::from_secs(20), || {
            let ran = self.quorate(&["--json", "cluster", "show", cluster]);
            let view: serde_json::Value = serde_json::from_str(&ran.out)?;
            view["groups"][0]["leader"].as_u64().with_context(|| format!("{ran:?}"))
        });
        found.unwrap()
    }

    /// Waits until all running nodes of `cluster` have the same state at the same index.
    pub fn wait_equal_states(&self, cluster: &str, limit: Duration) {
        let nodes = self.d.running_in(cluster);
        assert!(!nodes.is_empty(), "no node of {cluster} runs");
        let mut seen: BTreeMap<(u64, u64), (String, u64)> = BTreeMap::new();
        let round = eventually(limit, || {
            let mut states = Vec::new();
            for name in &nodes {
                let state = state_of(&self.d.node(name).health.to_string())?;
                for (group, applied, hash) in &state {
                    let (first, by) =
                        seen.entry((*group, *applied)).or_insert_with(|| (hash.clone(), name.1));
                    assert_eq!(
                        first, hash,
                        "{cluster} group {group} at index {applied}: node {by} and node {} differ",
                        name.1
                    );
                }
                states.push(state);
            }
            anyhow::ensure!(states.windows(2).all(|w| w[0] == w[1]), "{states:?}");
            Ok(())
        });
        round.unwrap_or_else(|e| panic!("{cluster} does not converge: {e}"));
    }

    /// Returns a node's metrics in the text format of Prometheus.
    pub fn metrics(&self, node: &NodeName) -> String {
        let (_, page) = http_get(&self.d.node(node).health.to_string(), "/metrics").unwrap();
        if simulated::is_active() { simulated::own_metrics(&page, node) } else { page }
    }

    /// Returns a node's metric summed over its labels, or 0 if it is absent.
    pub fn metric(&self, node: &NodeName, name: &str) -> f64 {
        let text = self.metrics(node);
        let value = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
        text.lines()
            .filter(|l| l.starts_with(name))
            .filter(|l| matches!(l.as_bytes().get(name.len()), Some(b'{' | b' ')))
            .filter_map(value)
            .sum()
    }
}

/// Returns the status and the body of a page of a real or simulated health listener.
pub fn http_get(health: &str, path: &str) -> anyhow::Result<(u16, String)> {
    match simulated::is_active() {
        true => simulated::http_get(health, path),
        false => quorate_tests::deployment::http_get(health, path),
    }
}

/// Returns each group with its applied index and the hash of its state.
pub fn state_of(health: &str) -> anyhow::Result<Vec<(u64, u64, String)>> {
    let (status, body) = http_get(health, "/state-hash")?;
    anyhow::ensure!(status == 200, "{status}: {body}");
    let groups: Vec<serde_json::Value> = serde_json::from_str(&body)?;
    let one = |g: &serde_json::Value| {
        Some((g["group"].as_u64()?, g["applied"].as_u64()?, g["hash"].as_str()?.to_owned()))
    };
    groups.iter().map(|g| one(g).with_context(|| body.clone())).collect()
}

/// Polls `look` until it succeeds. Returns the last error after `limit`.
pub fn eventually<T>(
    limit: Duration,
    mut look: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(e) if began.elapsed() > limit => return Err(e.context(format!("after {limit:?}"))),
            // Most attempts start a program, so a long wait would take a core from other tests.
            Err(_) => sleep((began.elapsed() / 10).clamp(POLL, 10 * POLL)),
        }
    }
}

/// Lets real or simulated time pass.
pub fn sleep(time: Duration) {
    if simulated::is_active() { simulated::sleep(time) } else { std::thread::sleep(time) }
}

pub fn content(text: &str) -> Content {
    let mut content = Content::new();
    content.insert("text".into(), text.into());
    content
}

/// A message with this text, under a fresh idempotency key.
pub fn message(text: &str) -> NewMessage {
    NewMessage {
        idempotency_key: hex::encode(rand::random::<[u8; 16]>()),
        content: content(text).into(),
    }
}

/// All texts of a chat; fails when message ids have a gap.
pub async fn all(client: &Client, chat: &str) -> anyhow::Result<Vec<String>> {
    let mut out = Vec::new();
    let mut from = 1;
    loop {
        let page = client.page(chat, from, 200).await?;
        for m in &page.messages {
            anyhow::ensure!(m.id == out.len() as u64 + 1, "gap before message {}", m.id);
            let text = m.content.get("text").and_then(|t| t.as_str());
            out.push(text.context("a message without text")?.to_owned());
        }
        match page.next {
            Some(next) => from = next,
            None => return Ok(out),
        }
    }
}

pub fn node(cluster: &str, id: u64) -> NodeName {
    (cluster.to_owned(), id)
}

/// Opens the state store of a stopped node's group and passes it to `look`.
pub fn offline<T>(config: &Path, group: u32, look: impl FnOnce(&dyn KvRead) -> T) -> T {
    let config = Config::load(config).unwrap();
    let own = Descriptor::load(&config.trust.own).unwrap();
    let read = || {
        // A child of another test inherits the lock of the previous call, until its program starts.
        let open = || Ok(server::open_storage(&config)?);
        let storage = eventually(Duration::from_secs(5), open).unwrap();
        let open = storage.group(group, server::machine(&own).unwrap()).unwrap();
        let seen = open.reader.view(look).unwrap();
        drop(open);
        storage.close().unwrap();
        seen
    };
    // A simulated write-ahead log needs a runtime.
    if simulated::is_active() { simulated::wait(async { read() }) } else { read() }
}
