//! Backups, restores and a custodian that leaves, following the pages in docs/operations.

use super::{FaultEffect, Injection, Nemesis, Random, led};
use crate::cluster::charter::Companies;
use crate::cluster::quorate::retry;
use crate::cluster::{Cluster, READY_MAX, moves};
use crate::machine::{say, text};
use anyhow::{Context, ensure};
use quorate_deployment::pki::enrolment::FirstStart;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::io::Read;
use std::process::{Child, Stdio};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::OwnedRwLockWriteGuard;

/// The exit code of a restore that lists losses. The workload's checkers judge them.
const EXIT_PARTIAL: i32 = 6;
const STOP_MAX: Duration = Duration::from_secs(40);

/// Makes a backup under load.
pub struct Backup;

impl Nemesis for Backup {
    fn choose(&mut self, cluster: &Cluster, _: &mut Random) -> Result<Vec<usize>, String> {
        Ok(cluster.home())
    }

    fn inject(&mut self, cluster: &mut Cluster, _: &[usize], _: &mut Random) -> Injection {
        retry(|| cluster.quorate.back_up())?;
        Ok("made a backup".into())
    }
}

/// Makes a backup, erases the home's disks, and starts a restore. Recovery completes it.
///
/// Clients wait meanwhile, so the restored home must have every acknowledged write.
#[derive(Default)]
pub struct Restore {
    /// The running command, or why the home is left without its data.
    command: Option<anyhow::Result<Child>>,
    clients_wait: Option<OwnedRwLockWriteGuard<()>>,
}

fn erase(cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
    nodes.iter().for_each(|at| cluster.kill_node(*at));
    for at in nodes {
        std::fs::remove_dir_all(cluster.nodes[*at].dir().join("data"))?;
        FirstStart::Restore.save(cluster.nodes[*at].dir())?;
        cluster.nodes[*at].outdated = false;
    }
    cluster.start_ended(nodes)?;
    cluster.wait_ready(READY_MAX)
}

fn start_restore(cluster: &Cluster) -> anyhow::Result<Child> {
    let key = cluster.dir.join(&cluster.layout.clusters[0].name).join("identity.key");
    let target = cluster.quorate.backups();
    let restore = ["home", "restore", text(&target)?, "--identity-key", text(&key)?, "--yes"];
    let mut command = cluster.quorate.command()?;
    Ok(command.args(restore).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

fn await_restore(command: Child) -> anyhow::Result<()> {
    let out = command.wait_with_output()?;
    let is_done = out.status.success() || out.status.code() == Some(EXIT_PARTIAL);
    ensure!(is_done, "the restore failed: {}", String::from_utf8_lossy(&out.stderr).trim());
    Ok(())
}

impl Nemesis for Restore {
    fn choose(&mut self, cluster: &Cluster, _: &mut Random) -> Result<Vec<usize>, String> {
        let home = cluster.home();
        // Empty nodes form the cluster that their first configuration names.
        let is_first = |at: &usize| cluster.nodes[*at].place.id <= home.len() as u64;
        match home.iter().all(|at| is_first(at) && !cluster.nodes[*at].damaged) {
            // In a pair, only the targets of the other fault decide the side.
            true => Ok(Vec::new()),
            false => Err("a home node was damaged or replaced".into()),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, _: &[usize], rng: &mut Random) -> Injection {
        self.clients_wait = Some(Handle::current().block_on(cluster.gate.clone().write_owned()));
        retry(|| cluster.quorate.back_up())?;
        let nodes = cluster.home();
        let led = led(&nodes, cluster);
        let started = erase(cluster, &nodes).and_then(|()| start_restore(cluster));
        let mut what = "lost their disks, and a restore begins";
        // The command first prints its takeover, and then compares keys with the custodians.
        if let Ok(Child { stdout: Some(output), .. }) = self.command.insert(started)
            && rng.random_bool(0.5)
            && output.read_exact(&mut [0]).is_ok()
        {
            what = "lost their disks, and a restore has taken over";
        }
        Ok(FaultEffect { led, nodes, ..what.into() })
    }

    fn recover(&mut self, cluster: &mut Cluster, _: &[usize]) -> anyhow::Result<()> {
        let _clients_wait = self.clients_wait.take();
        let Some(command) = self.command.take() else { return Ok(()) };
        if let Err(e) = await_restore(command?) {
            say(&format!("repeating the command, because {e:#}"));
            retry(|| await_restore(start_restore(cluster)?))?;
        }
        retry(|| cluster.quorate.back_up())
    }
}

/// A custodian hands its shares to the spare. Recovery ends its membership, and stops it for ever.
#[derive(Default)]
pub struct Leave {
    has_moved: bool,
}

fn revise(companies: &Companies, options: &[&str]) -> anyhow::Result<()> {
    let mut revision = retry(|| companies.revise_with(options))?;
    retry(|| companies.accept(&mut revision))
}

impl Nemesis for Leave {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        if !cluster.lost.is_empty() {
            return Err("a custodian has left already".into());
        }
        let serving = Vec::from_iter(cluster.quorum.custodians());
        Ok(cluster.members(serving.choose(rng).ok_or("there is no custodian")?))
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let replace = format!("{}={}", cluster.nodes[nodes[0]].cluster, moves::SPARE_NAME);
        revise(&Companies::of(cluster), &["--replace", &replace])?;
        retry(|| cluster.quorate.run(&["move", "start", "--yes", "--no-wait"]))?;
        self.has_moved = true;
        Ok(format!("hands its shares to {}", moves::SPARE_NAME).into())
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        ensure!(self.has_moved, "the move did not start");
        let name = cluster.nodes[nodes[0]].cluster.clone();
        moves::wait_idle(&cluster.quorate)?;
        retry(|| cluster.quorate.decide(&name, &["leave"]))?;
        // The auditor keeps a copy of the log.
        cluster.auditor.as_ref().context("there is no auditor")?.audit(true)?;
        let mut companies = Companies::of(cluster);
        companies.custodians.retain(|custodian| *custodian != name);
        revise(&companies, &["--remove", &name])?;
        nodes.iter().try_for_each(|at| cluster.stop_node(*at, STOP_MAX))?;
        cluster.remove_custodian(&name);
        Ok(())
    }
}
