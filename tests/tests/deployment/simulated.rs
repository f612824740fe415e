//! Runs a test on simulated machines instead of real processes. See [`World::simulated`].
//!
//! A simulation takes its whole process over. So the test program starts itself again for each
//! such test, and that child has the deployment in a thread-local variable.
//!
//! [`World::simulated`]: crate::world::World::simulated

use crate::world::Ran;
use anyhow::Context;
use quorate_core::types::kv::KvRead;
use quorate_deployment::layout::{Layout, NodeLayout};
use quorate_net::failpoints::fail;
use quorate_node::embedded::topology::Topology;
use quorate_platform::TcpStream;
use quorate_simulation::deployment::{
    CLIENT, DIR, Deployment, STACK_BYTES, SimulatedNode, child_command,
};
use quorate_simulation::machine::{
    CRASHED, Host, Machines, Pid, crash_running_process, end_with_parent, running_host,
};
use quorate_tests::deployment::{NodeName, READY_WAIT};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::mem::ManuallyDrop;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Is set in the child.
const CHILD_VARIABLE: &str = "QUORATE_SIMULATED_TEST";

/// The first panic. Tokio hides that of a node's task, and a command captures its text.
static PANIC: OnceLock<String> = OnceLock::new();

thread_local! {
    /// The deployment, and the process of the test's own clients. Nodes cannot be dropped at the end.
    static RUNNING: RefCell<Option<ManuallyDrop<(Deployment, Pid)>>> = const { RefCell::new(None) };
}

/// In the child, lays `topology` out. In the parent, runs this test in a child and returns `None`.
pub fn lay_out(topology: &Topology) -> Option<Layout> {
    if std::env::var_os(CHILD_VARIABLE).is_none() {
        run_child();
        return None;
    }
    end_with_parent();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANIC.get_or_init(|| panic.to_string());
        print(panic);
    }));
    // The recorder calibrates a clock by waiting for time to pass, so it must not see ours.
    quorate_net::metrics::handle();
    let seed = std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut deployment = Deployment::lay_out(Machines::new(seed), topology.clone(), None);
    // A shell's commands change the working directory while the nodes run.
    deployment.nodes.iter_mut().for_each(|node| node.dir = node.dir.canonicalize().unwrap());
    let clients = deployment.machines.create_process(CLIENT, false);
    RUNNING.set(Some(ManuallyDrop::new((deployment, clients))));
    Some(Layout::load(DIR.as_ref()).unwrap())
}

fn run_child() {
    let (dir, thread) = (tempfile::tempdir().unwrap(), std::thread::current());
    let mut child = child_command(dir.path());
    child.args(["--exact", thread.name().unwrap(), "--include-ignored", "--nocapture"]);
    // With more threads, the harness prints a warning after a minute, into a command's output.
    child.arg("--test-threads=1");
    child.env(CHILD_VARIABLE, "1").env("RUST_MIN_STACK", STACK_BYTES.to_string());
    let output = child.output().unwrap();
    let stderr = std::fs::read_to_string(dir.path().join("stderr")).unwrap_or_default();
    let has_passed = output.status.success() && dir.path().join(DIR).exists();
    assert!(has_passed, "{}\n{}{stderr}", output.status, String::from_utf8_lossy(&output.stderr));
}

/// Whether this thread runs a simulated test.
pub fn is_active() -> bool {
    // The variable is borrowed while the simulation runs a future of the test.
    RUNNING.with(|running| running.try_borrow().map_or(true, |running| running.is_some()))
}

/// Gives `act` the deployment and the clients' process, and then checks that no node has failed.
pub fn with<T>(act: impl FnOnce(&mut Deployment, Pid) -> T) -> T {
    RUNNING.with_borrow_mut(|running| {
        let (deployment, clients) = &mut **running.as_mut().expect("a simulated world");
        let result = act(deployment, *clients);
        assert!(deployment.ended.iter().all(|(_, why)| why == CRASHED), "{:?}", deployment.ended);
        assert_eq!(PANIC.get(), None);
        result
    })
}

fn host_of(deployment: &Deployment, (cluster, id): &NodeName) -> Host {
    deployment.hosts_of(cluster)[*id as usize - 1]
}

/// Returns the machine that has a node's address.
pub fn host_at(place: &NodeLayout) -> Host {
    let IpAddr::V4(ip) = place.peer.ip() else { panic!("simulated machines have IPv4") };
    let [.., site, number] = ip.octets();
    Host { site, number }
}

/// Returns the address for a new cluster's node: in the next free site, or else on loopback.
pub fn new_address(port: u16) -> SocketAddr {
    if !is_active() {
        return ([127, 0, 0, 1], port).into();
    }
    let site = with(|d, _| d.nodes.iter().map(|node| node.host.site).max()).unwrap() + 1;
    (Host { site, number: 1 }.ip(), port).into()
}

/// Starts a node, which may be new.
pub fn start(cluster: &str, place: &NodeLayout) {
    let host = host_at(place);
    with(|d, _| {
        if d.nodes.iter().all(|node| node.host != host) {
            let mut node = SimulatedNode::new(cluster.to_owned().leak(), host.site, host.number);
            node.dir = place.config.parent().unwrap().into();
            d.nodes.push(node);
        }
        d.start(host);
    });
}

/// Starts `program` as another process on a node's machine.
pub fn start_beside(place: &NodeLayout, program: impl Future<Output = ()> + 'static) {
    with(|d, _| {
        let pid = d.machines.create_process(host_at(place), false);
        d.machines.start(pid, program);
    });
}

/// Starts every node that is not running.
pub fn start_all() {
    with(|d, _| {
        Vec::from_iter(d.nodes.iter().map(|n| n.host)).into_iter().for_each(|h| d.start(h))
    });
}

/// Starts the node of a restore drill, which must be in `DRILL_DIR`.
pub fn start_drill() {
    with(|d, _| d.start_drill());
}

/// Ends a node as SIGTERM does.
pub fn stop(node: &NodeName) {
    with(|d, _| d.stop(host_of(d, node)));
}

/// Ends a node as `kill -9` does.
pub fn kill(node: &NodeName) {
    with(|d, _| d.crash(host_of(d, node)));
}

/// Lets a node pass the failpoint `point` `skip` times, and then crash there once.
///
/// If a node ends by itself for any other reason, the test fails.
pub fn crash_at(node: &NodeName, point: &str, skip: u32) {
    let (host, hits) = (with(|d, _| host_of(d, node)), AtomicU32::new(0));
    let crash = move || {
        if running_host() == host && hits.fetch_add(1, Ordering::Relaxed) == skip {
            crash_running_process();
        }
    };
    fail::cfg_callback(point, crash).unwrap();
}

/// Delays each packet to and from a cluster by 75 to 100 % of `one_way`.
pub fn delay(cluster: &str, one_way: Duration) {
    with(|d, _| {
        let site = d.hosts_of(cluster)[0].site;
        d.machines.delay(site, one_way.as_millis() as u64);
    });
}

/// Moves the wall clocks of these clusters, and gives all others the right time.
pub fn skew(clusters: &[&str], by_ms: i64) {
    with(|d, _| {
        let hosts = clusters.iter().flat_map(|cluster| d.hosts_of(cluster));
        let skews_ms = hosts.map(|host| (host, by_ms)).collect();
        d.machines.set_conditions(quorate_simulation::machine::Conditions {
            skews_ms,
            ..Default::default()
        });
    });
    sleep(Duration::from_secs(20));
}

/// Waits until every running node is ready.
pub fn wait_ready() {
    let reasons = |d: &Deployment| {
        let running = d.nodes.iter().filter(|node| node.is_running());
        let reasons =
            running.map(|n| n.inspect(|n| n.not_ready()).unwrap_or(vec!["starts".into()]));
        Vec::from_iter(reasons.flatten())
    };
    let ms_max = READY_WAIT.as_millis() as u64;
    with(|d, _| assert!(d.run_until(ms_max, |d| reasons(d).is_empty()), "{:?}", reasons(d)));
}

/// Lets time pass, in which the nodes work.
pub fn sleep(time: Duration) {
    with(|d, _| d.run_for(time.as_millis() as u64));
}

/// Moves all clocks forward at once, and waits until the nodes have recovered from that.
pub fn skip(time: Duration) {
    with(|d, _| d.machines.jump(time.as_millis() as u64));
    sleep(Duration::from_secs(5));
    wait_ready();
}

/// Runs `future` on the clients' machine. It must not call other functions of this module.
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    with(|d, clients| d.block_on(clients, future)).expect("the future ends within five minutes")
}

/// Runs the code of the program `quorate`.
pub fn quorate(arguments: &[&str]) -> Ran {
    let (code, out, err) = with(|d, _| d.run_program(arguments));
    Ran { code, out, err }
}

/// Begins a script for [`run_shell`]. It sends the arguments of `quorate` to the test.
pub const SHELL_PRELUDE: &str = r#"exec 8>&1 9<&0 </dev/null >~/shell.out 2>~/shell.err
quorate() {
    local code
    [[ " $* " == *" --deployment "* ]] || set -- --deployment "$QUORATE_DEPLOYMENT" "$@"
    { printf '%s\0' "$PWD" "$@"; echo; } >&8
    read -r code <&9
    cat ~/quorate.out; cat ~/quorate.err >&2
    return "$code"
}
"#;

/// Runs a real shell, and simulates its `quorate` commands one after the other.
///
/// They get no input, and no variable but `QUORATE_DEPLOYMENT`.
pub fn run_shell(command: &mut Command) -> Ran {
    let home = std::env::current_dir().unwrap();
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    for line in BufReader::new(shell.stdout.take().unwrap()).lines().map(Result::unwrap) {
        let words = Vec::from_iter(line.split_terminator('\0'));
        std::env::set_current_dir(words[0]).unwrap();
        let ran = quorate(&words[1..]);
        std::env::set_current_dir(&home).unwrap();
        std::fs::write("quorate.out", ran.out).unwrap();
        std::fs::write("quorate.err", ran.err).unwrap();
        let code = ran.code.expect("the command ends within five minutes");
        writeln!(shell.stdin.as_ref().unwrap(), "{code}").unwrap();
    }
    let code = shell.wait().unwrap().code();
    let [out, err] = ["shell.out", "shell.err"].map(|file| std::fs::read_to_string(file).unwrap());
    Ran { code, out, err }
}

/// Reads the replicated state of a custodian's leader.
pub fn custodian_state<T>(custodian: &str, read: impl Fn(&dyn KvRead) -> T) -> T {
    with(|d, _| d.custodian_state(custodian, read)).expect("the custodian has a leader")
}

/// Returns the status and the body of a page of a health listener.
pub fn http_get(health: &str, path: &str) -> anyhow::Result<(u16, String)> {
    let page = wait(async {
        let (mut stream, mut page) = (TcpStream::connect(health).await?, String::new());
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        stream.read_to_string(&mut page).await.map(|_| page)
    })?;
    let (head, body) = page.split_once("\r\n\r\n").context("no answer")?;
    Ok((head.split(' ').nth(1).context("no status")?.parse()?, body.to_owned()))
}

/// Removes the series of the recorder that all nodes share, unless only this node can set them.
pub fn own_metrics(page: &str, (cluster, id): &NodeName) -> String {
    fn name(line: &str) -> Option<&str> {
        line.split(['{', ' ']).next()
    }
    let shared = quorate_net::metrics::handle().render();
    let shared = BTreeSet::from_iter(shared.lines().map(name));
    let labels = format!("cluster=\"{cluster}\",node=\"{id}\"");
    let layout = Layout::load(DIR.as_ref()).unwrap();
    let is_only_home = layout.clusters.len() == layout.custodians().count() + 1
        && layout.home().name == *cluster
        && layout.home().nodes.len() == 1;
    let is_own = |line: &&str| {
        line.contains(&labels)
            || !shared.contains(&name(line))
            || is_only_home && line.starts_with("quorate_home_")
    };
    page.split_inclusive('\n').filter(is_own).collect()
}
