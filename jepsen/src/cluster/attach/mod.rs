//! Uses a deployment that is already running, on this machine or on the hosts of an inventory.

pub mod host;
pub mod inventory;

use super::layout::{ClusterPlace, Layout, NodePlace};
use super::quorum::Quorum;
use super::{Cluster, Node, Options, health};
use crate::machine::image::Image;
use crate::machine::net::Switch;
use crate::machine::{poll, say};
use anyhow::{Context, ensure};
use host::{Host, HostFault};
use inventory::Inventory;
use quorate_client::Deployment;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// The faults that work without an inventory. Scripts work too.
pub const LOCAL_FAULTS: &[&str] = &["pause", "freeze", "rotate"];
/// The faults that work on the hosts of an inventory. Scripts and pairs work too.
pub const HOST_FAULTS: &[&str] = &[
    "kill",
    "kill-home",
    "pause",
    "partition",
    "partition-one",
    "partition-half",
    "partition-one-way",
    "partition-ring",
    "partition-bridge",
    "partition-leader",
    "partition-jurisdiction",
    "partition-custodians",
];
/// A node that has just started needs some seconds to hear from the others.
const BASELINE_MAX: Duration = Duration::from_secs(20);

/// Groups the inventory's nodes into clusters, the home first.
fn layout_of(inventory: &Inventory, deployment: &Deployment) -> anyhow::Result<Layout> {
    let (file, home) = (&deployment.file, deployment.default_home()?);
    let mut names = BTreeSet::from_iter(inventory.nodes.iter().map(|node| &node.cluster));
    ensure!(names.remove(&home.name), "the inventory has no node of the home {}", home.name);
    let cluster = |name: &String| {
        let nodes = inventory.nodes.iter().filter(|node| node.cluster == *name);
        let nodes = nodes.map(|node| NodePlace {
            id: node.id,
            config: "/-/config.toml".into(),
            peer: node.peer,
            health: inventory.access(node).health,
            audit: None,
        });
        let role = if *name == home.name { "home" } else { "custodian" }.into();
        // Only a custodian's audit plane would need its own CA.
        let ca = deployment.dir.join(&home.ca);
        ClusterPlace { role, name: name.clone(), ca, nodes: nodes.collect() }
    };
    let clusters = [&home.name].into_iter().chain(names).map(cluster).collect();
    Ok(Layout { deployment: file.deployment.clone(), clusters })
}

impl Cluster {
    /// Opens a session to the host of each node. This changes nothing there.
    ///
    /// Custodians outside the policy, such as a spare, are left out. Keystores are created in `run`.
    pub fn attach(dir: &Path, inventory: Option<&Inventory>, run: &Path) -> anyhow::Result<Self> {
        let dir = std::fs::canonicalize(dir).with_context(|| format!("find {}", dir.display()))?;
        let deployment = Deployment::find(Some(&dir))?;
        // This rejects malformed endpoints.
        deployment.client(None)?;
        let charter = deployment.charter(None)?;
        let charter = charter.context("client.toml needs `trust`: a directory with the charter")?;
        let quorum = Quorum::of_topology(&charter.policy_file)?;
        let local;
        let (inventory, mut layout) = match inventory {
            Some(inventory) => (inventory, layout_of(inventory, &deployment)?),
            None => {
                let layout = Layout::load(&dir)?;
                local = Inventory::of_layout(&layout);
                (&local, layout)
            }
        };
        layout.clusters.retain(|cluster| {
            let serves = cluster.role == "home" || quorum.custodians().contains(&*cluster.name);
            if !serves {
                say(&format!("{} is not in the charter's policy, and is left alone", cluster.name));
            }
            serves
        });
        let mut nodes = Vec::new();
        for cluster in &layout.clusters {
            for place in &cluster.nodes {
                let image = Image::foreign(place.config.parent().unwrap_or(&dir));
                let mut node = Node { port: nodes.len(), ..Node::new(cluster, place, image) };
                let listed = inventory.nodes.iter().find(|listed| listed.name() == node.name);
                let access = inventory.access(listed.context("a node is not in the inventory")?);
                let host = Host::connect(&node.name, access)?;
                (node.place.health, node.host) = (host.health(), Some(host));
                nodes.push(node);
            }
        }
        let switch = Switch::start(Vec::new(), Vec::new(), 0, None)?;
        let cluster = Self::new(dir, layout, nodes, switch, quorum, Options::default())?;
        Ok(Self { keystores: run.join("keystores"), ..cluster })
    }

    pub fn is_attached(&self) -> bool {
        self.nodes.iter().any(|node| node.host.is_some())
    }

    /// Checks that the nodes are ready, match the inventory, and can get these faults.
    pub fn check_baseline(&self, faults: &BTreeSet<HostFault>) -> anyhow::Result<()> {
        for node in &self.nodes {
            let (name, at) = (&node.name, node.place.health);
            let mut answer = health::serving(at);
            poll(BASELINE_MAX, 500, || {
                answer = health::serving(at);
                answer.is_ok()
            });
            answer.with_context(|| format!("{name} is not ready"))?;
            let (_, metrics) = health::get(at, "/metrics")?;
            let labels =
                [format!("cluster=\"{}\"", node.cluster), format!("node=\"{}\"", node.place.id)];
            let info = metrics.lines().find(|line| line.starts_with("quorate_build_info"));
            let info = info.unwrap_or("no quorate_build_info");
            ensure!(
                labels.iter().all(|label| info.contains(label)),
                "the health plane of {name} belongs to another node: {info}"
            );
            // What a fault must and must not stop depends on the size of each cluster.
            let members = metrics.lines().filter(|l| l.starts_with("quorate_cluster_node_up{"));
            let (members, listed) = (members.count(), self.members(&node.cluster).len());
            ensure!(
                members <= listed,
                "{} has {members} nodes, but {listed} are listed",
                node.cluster
            );
            let Some(host) = &node.host else { continue };
            faults.iter().try_for_each(|fault| host.check(*fault))?;
            let shares_address = |other: &&Node| {
                other.name != *name && other.place.peer.ip() == node.place.peer.ip()
            };
            if let Some(other) = self.nodes.iter().find(shares_address) {
                ensure!(
                    !faults.contains(&HostFault::Partition),
                    "{name} and {} have one address, so no partition can separate them",
                    other.name
                );
            }
        }
        Ok(())
    }

    /// Fails if a problem of the tester, not of the deployment, keeps a node from answering.
    pub fn check_access(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            let Some(host) = &node.host else { continue };
            host.check_session()?;
            let is_locked =
                health::ready(node.place.health).is_err_and(|e| e.to_string().contains("locked"));
            ensure!(!is_locked, "{} is locked; unlock it, and let `start` do that", node.name);
        }
        Ok(())
    }

    /// Ends a fault on every host that has it, also if one of them fails.
    pub fn undo_on_hosts(&mut self, fault: HostFault) -> anyhow::Result<()> {
        let hosts = self.nodes.iter_mut().filter_map(|node| node.host.as_mut());
        Vec::from_iter(hosts.map(|host| host.undo(fault))).into_iter().collect()
    }
}
