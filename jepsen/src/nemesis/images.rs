//! Faults that copy disk images: rollbacks and theft.
//!
//! A rolled-back home node must not continue under its old id, and is replaced. A rolled-back
//! custodian must stop serving until all custodians accept the loss (docs/operations/incidents.md).

use super::{Injection, Nemesis, Random, home_node, one_custodian};
use crate::cluster::quorate::retry;
use crate::cluster::{Cluster, health};
use crate::machine::poll;
use anyhow::Context;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Others cosign new entries within a second or two.
const COSIGNED: Duration = Duration::from_secs(3);
/// Time for a restarted custodian to detect the rollback.
const CLOSED_MAX: Duration = Duration::from_secs(40);
const LOG_SIZE: &str = "quorate_custodian_log_entries";

/// Copies disks when it is injected, and puts the copies back when it recovers.
#[derive(Default)]
pub struct Rollback {
    /// All disks of a custodian instead of one home node's.
    pub custodian: bool,
    old: Vec<(usize, PathBuf)>,
    kept: u64,
}

impl Rollback {
    pub fn of_custodian() -> Self {
        Self { custodian: true, ..Self::default() }
    }
}

/// Returns the largest log size that any of the nodes reports.
fn log_size(cluster: &Cluster, nodes: &[usize]) -> u64 {
    let of = |at: &usize| health::metric(cluster.nodes[*at].place.health, LOG_SIZE);
    let sizes = nodes.iter().filter_map(|at| of(at).ok());
    sizes.fold(0.0, f64::max) as u64
}

impl Nemesis for Rollback {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        if !self.custodian {
            return home_node(cluster, rng);
        }
        // A second rollback could exceed the policy's fault tolerance and lose keys.
        match cluster.nodes.iter().find(|n| n.lost_entries) {
            Some(node) => Err(format!("{} lost entries already", node.cluster)),
            None => one_custodian(cluster, rng),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        self.kept = log_size(cluster, nodes);
        for at in nodes {
            let image = &cluster.nodes[*at].image;
            let old = image.file.with_extension("old");
            image.copy_to(&old)?;
            self.old.push((*at, old));
        }
        Ok("its disk will be rolled back to this point".into())
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let grown = log_size(cluster, nodes);
        if self.custodian {
            std::thread::sleep(COSIGNED);
        }
        for (at, _) in &self.old {
            cluster.kill_node(*at);
        }
        for (at, old) in self.old.drain(..) {
            let image = &mut cluster.nodes[at].image;
            image.detach()?;
            std::fs::rename(old, &image.file)?;
            image.restart()?;
            match self.custodian {
                true => cluster.start_node(at)?,
                false => cluster.start_outdated(at)?,
            }
        }
        match self.custodian {
            true => await_detection(cluster, nodes, self.kept, grown.saturating_sub(self.kept)),
            false => Ok(()),
        }
    }
}

/// Records whether a custodian detects its rollback, and if so accepts the loss.
fn await_detection(
    cluster: &mut Cluster,
    nodes: &[usize],
    kept: u64,
    lost: u64,
) -> anyhow::Result<()> {
    let name = cluster.nodes[nodes[0]].cluster.clone();
    let at_ms = cluster.notes.now_ms();
    let closed = |at: &usize| {
        let said = health::get(cluster.nodes[*at].place.health, "/readyz");
        said.is_ok_and(|(_, body)| body.contains("closed:"))
    };
    let detected = lost > 0 && poll(CLOSED_MAX, 200, || nodes.iter().any(closed));
    let closed_ms = detected.then(|| cluster.notes.now_ms());
    let line = json!({"custodian": name, "kept": kept, "lost": lost, "at_ms": at_ms, "closed_ms": closed_ms});
    cluster.notes.add("rollbacks", line);
    if closed_ms.is_none() {
        return Ok(());
    }
    for at in nodes {
        cluster.nodes[*at].lost_entries = true;
    }
    // The other custodians must accept it too, or they would not cosign the new log.
    let others = cluster.layout.clusters[1..].iter().map(|c| &c.name);
    let others = others.filter(|other| **other != name);
    for custodian in [&name].into_iter().chain(others) {
        retry(|| accept(cluster, custodian, &name))
            .with_context(|| format!("{custodian} accepts the loss of {name}"))?;
    }
    Ok(())
}

fn accept(cluster: &Cluster, custodian: &str, log: &str) -> anyhow::Result<()> {
    let tip = cluster.quorate.json(&["log", "checkpoint", log])?;
    let (size, root) = (tip["size"].to_string(), tip["root"].as_str().unwrap_or_default());
    cluster.quorate.decide(custodian, &["accept-checkpoint", log, &size, root])
}

/// Copies the disks, vaults, keys and memory of running nodes for the `theft` checker.
pub struct Theft;

impl Nemesis for Theft {
    fn choose(&mut self, cluster: &Cluster, _: &mut Random) -> Result<Vec<usize>, String> {
        match cluster.taken.is_empty() {
            true => Ok((0..cluster.nodes.len()).collect()),
            false => Err("the disks were stolen already".into()),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        for at in nodes {
            let mut taken = cluster.take_disk(*at, "early")?;
            if cluster.nodes[*at].running() {
                let core = cluster.take_memory(*at, "early")?;
                if cluster.nodes[*at].home {
                    taken.busy.push(core);
                } else {
                    // A custodian's memory must contain neither messages nor data keys.
                    taken.files.push(core.clone());
                    taken.cores.push(core);
                }
            }
            cluster.taken.push(taken);
        }
        Ok("copied while running".into())
    }

    fn observe(&mut self, cluster: &mut Cluster, _: &[usize]) -> Result<String, String> {
        match cluster.taken.len() {
            0 => Err("nothing was copied".into()),
            n => Ok(format!("{n} disks were copied")),
        }
    }
}
