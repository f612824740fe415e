//! Runs a test on simulated machines instead of real processes. See [`World::simulated`].
//!
//! A simulation takes its whole process over. So the test program starts itself again for each
//! such test, and that child has the deployment in a thread-local variable.
//!
//! [`World::simulated`]: crate::world::World::simulated

use crate::world::Ran;
use quorate_core::types::kv::KvRead;
use quorate_deployment::layout::Layout;
use quorate_node::embedded::topology::Topology;
use quorate_platform::TcpStream;
use quorate_simulation::deployment::{CLIENT, DIR, Deployment, STACK_BYTES, child_command};
use quorate_simulation::machine::{Host, Machines, Pid, end_with_parent};
use quorate_tests::deployment::{NodeName, READY_WAIT};
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Is set in the child.
const CHILD_VARIABLE: &str = "QUORATE_SIMULATED_TEST";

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
    // The recorder calibrates a clock by waiting for time to pass, so it must not see ours.
    quorate_net::metrics::handle();
    let seed = std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut deployment = Deployment::lay_out(Machines::new(seed), topology.clone(), None);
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

fn with<T>(act: impl FnOnce(&mut Deployment, Pid) -> T) -> T {
    RUNNING.with_borrow_mut(|running| {
        let (deployment, clients) = &mut **running.as_mut().expect("a simulated world");
        let result = act(deployment, *clients);
        assert!(deployment.node_failures.is_empty(), "{:?}", deployment.node_failures);
        result
    })
}

fn host_of(deployment: &Deployment, (cluster, id): &NodeName) -> Host {
    deployment.hosts_of(cluster)[*id as usize - 1]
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

/// Delays each packet to and from a cluster by 75 to 100 % of `one_way`.
pub fn delay(cluster: &str, one_way: Duration) {
    with(|d, _| {
        let site = d.hosts_of(cluster)[0].site;
        d.machines.delay(site, one_way.as_millis() as u64);
    });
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

/// Reads the replicated state of a custodian's leader.
pub fn custodian_state<T>(custodian: &str, read: impl Fn(&dyn KvRead) -> T) -> T {
    with(|d, _| d.custodian_state(custodian, read)).expect("the custodian has a leader")
}

/// Returns the metrics of a custodian's node. All simulated nodes share one recorder.
pub fn metrics(health: &str, (cluster, id): &NodeName) -> String {
    let page = wait(async {
        let (mut stream, mut page) = (TcpStream::connect(health).await?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        stream.read_to_string(&mut page).await.map(|_| page)
    });
    let (page, labels) = (page.unwrap(), format!("cluster=\"{cluster}\",node=\"{id}\""));
    String::from_iter(page.split_inclusive('\n').filter(|line| line.contains(&labels)))
}
