//! Starts a second instance of a node from a copy of its disk, with the same keys.
//!
//! A custodian's [`Fork`] takes the original's address, and only one auditor reaches it.
//! A home's [`NodeClone`] has an address of its own, and reaches everybody.

use super::Cluster;
use super::quorate::Quorate;
use crate::machine::image::Image;
use crate::machine::inside::{NETNS_PREFIX, command_in};
use crate::machine::process::{NodeProcess, binary};
use crate::machine::run;
use anyhow::Context;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

const CONFIG: &str = "config.toml";
const AUDITOR: &str = "auditor";
const SECOND: &str = "second";
/// Additional switch ports.
pub(super) const PORTS: [(&str, Ipv4Addr); 2] =
    [(AUDITOR, Ipv4Addr::new(10, 77, 0, 2)), (SECOND, Ipv4Addr::new(10, 77, 0, 3))];

pub(super) fn netns(port: &str) -> String {
    format!("{NETNS_PREFIX}{port}")
}

pub(super) fn device(port: &str) -> String {
    format!("qj-{port}")
}

pub struct Fork {
    /// The `quorate` program as the deceived auditor runs it.
    pub auditor: Quorate,
    process: Option<NodeProcess>,
    image: Image,
    address: String,
}

pub struct NodeClone {
    process: NodeProcess,
    image: Image,
    packets_before: u64,
}

impl NodeClone {
    pub fn packets_sent(&self, cluster: &Cluster) -> u64 {
        cluster.packets_from_copies() - self.packets_before
    }

    pub fn remove(mut self) -> anyhow::Result<()> {
        drop(self.process);
        self.image.detach()
    }
}

impl Cluster {
    /// Stops a node, copies its disk, and starts the original and then the copy.
    pub fn start_twice(&mut self, at: usize) -> anyhow::Result<NodeClone> {
        self.kill_node(at);
        let image = self.nodes[at].image.copied(&self.dir.join(SECOND))?;
        let path = image.mount.join(CONFIG);
        let mut config: toml::Table = std::fs::read_to_string(&path)?.parse()?;
        let listen = config.get_mut("listen").and_then(toml::Value::as_table_mut);
        for (port, (_, address)) in (7001..).zip(listen.context("no [listen]")?) {
            *address = format!("0.0.0.0:{port}").into();
        }
        std::fs::write(&path, toml::to_string(&config)?)?;
        self.start_node(at)?;
        self.nodes[at].wait_started(Duration::from_secs(30));
        let packets_before = self.packets_from_copies();
        Ok(NodeClone { process: self.start_copy(at, &path)?, image, packets_before })
    }

    fn packets_from_copies(&self) -> u64 {
        let from = Vec::from_iter(self.switch.port(SECOND));
        self.switch.traffic(&from, &self.ports(&self.home())).passed
    }

    fn start_copy(&self, at: usize, config: &Path) -> anyhow::Result<NodeProcess> {
        let mut command = command_in(&netns(SECOND), &binary("quorate-node")?);
        command.arg("--config").arg(config);
        NodeProcess::start(command, &self.nodes[at].log.with_file_name("second.log"))
    }

    pub fn start_fork(&mut self, at: usize) -> anyhow::Result<Fork> {
        let node = &self.nodes[at];
        let image = node.image.copied(&self.dir.join(SECOND))?;
        let address = format!("{}/16", node.place.peer.ip());
        let ip = ["-n", &netns(SECOND), "addr"];
        let device = device(SECOND);
        run("ip", &[&ip[..], &["add", &address, "dev", &device]].concat())?;
        let (auditor, second) = (self.switch.port(AUDITOR)?, self.switch.port(SECOND)?);
        let others: Vec<usize> = (0..self.switch.ports().len())
            .filter(|port| ![auditor, second].contains(port))
            .collect();
        self.switch.change(&[second], &others, |rule| rule.cut = true);
        self.switch.change(&[auditor], &[node.port], |rule| {
            rule.instead = Some(second);
        });
        Ok(Fork {
            auditor: self.quorate.within(&netns(AUDITOR)),
            process: Some(self.start_copy(at, &image.mount.join(CONFIG))?),
            image,
            address,
        })
    }

    /// Stops the fork, and reconnects the auditor to the original.
    pub fn stop_fork(&mut self, fork: &mut Fork) -> anyhow::Result<()> {
        fork.process = None;
        let ip = ["-n", &netns(SECOND), "addr"];
        let gone = ["del", &fork.address, "dev", &device(SECOND)];
        run("ip", &[&ip[..], &gone].concat())?;
        self.reset_links();
        fork.image.detach()
    }
}
