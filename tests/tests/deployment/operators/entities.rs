//! Creating nodes through the CLI, at a custodian and at the home.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, all, eventually, message, node, topology};
use quorate_deployment::config::Config;
use quorate_node::embedded::layout::NodeLayout;
use quorate_tests::deployment::tail;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(90);
/// Number of consecutive ports that a node needs.
const PORTS: u16 = 5;

/// Reserves [`PORTS`] ports in a row until this process ends, and returns the first.
///
/// An unbound port may belong to a locked or stopped node. So a listener on the port before the
/// first one is the lock, as in [`crate::world::Slot`].
pub(crate) fn free_ports() -> u16 {
    static LOCKS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    let reserve = |at: u16| {
        let lock = bind(at)?;
        LOCKS.lock().unwrap().push(lock);
        (1..=PORTS).all(|offset| bind(at + offset).is_some()).then_some(at + 1)
    };
    // Above the slots' ports, and below those that the kernel and `quorate dev` choose from.
    (9_000..10_000).step_by(usize::from(PORTS) + 1).find_map(reserve).expect("free ports")
}

/// Starts the node in `dir`, in place of any stopped one with its id.
pub(crate) fn start_enrolled(world: &mut World, dir: &Path, address: &str) {
    let path = dir.join("config.toml");
    let config = Config::load(&path).unwrap();
    let (cluster, id) = (config.cluster.as_str(), config.node);
    let local = |at: SocketAddr| SocketAddr::from(([127, 0, 0, 1], at.port()));
    let layout = NodeLayout {
        id,
        config: path,
        peer: address.parse().unwrap(),
        operator: local(config.listen.operator),
        health: config.listen.health,
        client: config.listen.client.map(local),
        registry: config.listen.registry.map(local),
        audit: config.listen.audit.map(local),
    };
    let clusters = world.d.layout.clusters.iter_mut();
    let mut found = clusters.filter(|c| c.name == cluster);
    let nodes = &mut found.next().unwrap().nodes;
    nodes.retain(|other| other.id != id);
    nodes.push(layout);
    world.d.start_node(&node(cluster, id)).unwrap();
}

/// Creates, starts and adds node `id`. Nobody at another company acts.
fn new_node(world: &mut World, role: &str, cluster: &str, id: u64) {
    let dir = world.scratch().join(format!("{cluster}-{id}"));
    let address = format!("127.0.0.1:{}", free_ports());
    let shell = Shell::at(world, cluster, 1);
    shell.on_node(&dir).set("NEW_NODE", id).set("ADDRESS", &address);
    for _ in 0..2 {
        let done = shell.run("nodes#one-node-lost/1");
        assert!(done.contains(&format!("--node {id} --address {address}")), "{done}");
    }
    let other = shell.on_node(&world.scratch().join("other")).try_run("nodes#one-node-lost/1");
    assert_eq!(other.code, Some(1), "{other:?}");
    assert!(other.err.contains(&format!("node {id}")), "{other:?}");

    start_enrolled(world, &dir, &address);
    if role == "custodian" {
        let shell = Shell::at(world, cluster, id);
        shell.set("NEW_NODE", id).run_until("nodes#approve-a-custodians-new-node", "");
    }
    let id = id.to_string();
    let add = ["cluster", "add-node", cluster, "--node", &id, "--address", &address];
    let added = eventually(WAIT, || {
        let ran = world.quorate(&add);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(())
    });
    let log = tail(&world.d.log_of(&node(cluster, id.parse().unwrap())));
    added.unwrap_or_else(|e| panic!("{e:?}\n{log}"));
    world.wait_ready();
    world.wait_equal_states(cluster, WAIT);
}

#[test]
#[ignore = "slow"]
fn nodes_made_by_new_node_join_and_carry_their_cluster() {
    let mut world = World::start(&topology(3, [3, 1, 1], ""));
    let chat = world.chat("new nodes");
    world.send(&chat, &["one".into()]);
    new_node(&mut world, "custodian", "ch", 4);
    new_node(&mut world, "home", HOME, 4);
    // A majority of four voters is three, so progress now depends on the new nodes.
    world.d.kill(&node("ch", 1));
    world.d.kill(&node(HOME, 1));
    // The election needs all three votes, and can outlast the client's own attempts.
    let (writer, two) = (world.client(), message("two"));
    eventually(WAIT, || Ok(world.wait(writer.append(&chat, vec![two.clone()]))?)).unwrap();
    // Without sg, ch must release shares to a home node that has no lease.
    world.d.kill(&node("sg", 1));
    for id in 2..=4 {
        world.d.stop(&node(HOME, id)).unwrap();
        world.d.start_node(&node(HOME, id)).unwrap();
        world.wait_ready();
    }
    let client = world.client();
    let read = eventually(WAIT, || world.wait(all(&client, &chat)));
    assert_eq!(read.unwrap(), ["one", "two"]);
}
