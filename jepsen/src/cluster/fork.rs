//! Forks a custodian: starts a second instance from a copy of its disk, with the same keys.
//!
//! The switch redirects one auditor to the fork. All others still reach the original.

use super::Cluster;
use super::quorate::Quorate;
use crate::machine::image::Image;
use crate::machine::inside::{NETNS_PREFIX, command_in};
use crate::machine::process::{NodeProcess, binary};
use crate::machine::run;
use anyhow::Context;
use std::net::Ipv4Addr;

const AUDITOR: &str = "auditor";
const SECOND: &str = "second";
/// Additional switch ports. The fork's own address is never used.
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

impl Cluster {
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
        let config = node.place.config.file_name();
        let config = config.context("the configuration has no file name")?;
        let mut command = command_in(&netns(SECOND), &binary("quorate-node")?);
        command.arg("--config").arg(image.mount.join(config));
        let log = node.log.with_file_name("second.log");
        Ok(Fork {
            auditor: self.quorate.within(&netns(AUDITOR)),
            process: Some(NodeProcess::start(command, &log)?),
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
