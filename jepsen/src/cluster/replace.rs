//! Replaces a home node whose disk is lost or rolled back, following docs/operations/nodes.md.

use super::layout::NodePlace;
use super::quorate::retry;
use super::{Cluster, IMAGE_MIB, health};
use crate::machine::image::Image;
use crate::machine::process::binary;
use crate::machine::{done, text};
use anyhow::Context;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Text in the readiness response of a rolled-back node.
const ROLLED_BACK: &str = "lost what it had acknowledged";
/// Time for a node on an old disk to become ready or to detect the rollback.
const BACK_MAX: Duration = Duration::from_secs(30);

impl Cluster {
    /// Whether a node reports a rollback that the harness caused.
    pub fn is_rolled_back(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let said = || health::get(node.place.health, "/readyz").ok();
        (node.outdated || node.damaged)
            && said().is_some_and(|(_, body)| body.contains(ROLLED_BACK))
    }

    /// Starts a home node on a disk that lacks acknowledged writes, and replaces it if it refuses.
    pub fn start_outdated(&mut self, at: usize) -> anyhow::Result<()> {
        self.nodes[at].outdated = true;
        self.start_node(at)?;
        let name = self.nodes[at].name.clone();
        let until = Instant::now() + BACK_MAX;
        let outcome = loop {
            if self.is_rolled_back(at) || !self.nodes[at].running() {
                self.replace(at)?;
                break "refused its old disk and was replaced";
            }
            if health::ready(self.nodes[at].place.health).is_ok() {
                break "continued with its old disk";
            }
            if Instant::now() > until {
                break "is not ready with its old disk";
            }
            std::thread::sleep(Duration::from_millis(100));
        };
        crate::machine::say(&format!("{name} {outcome}"));
        Ok(())
    }

    /// Removes a home node and lets another join under a new id at its address.
    pub fn replace(&mut self, at: usize) -> anyhow::Result<()> {
        self.kill_node(at);
        let node = &self.nodes[at];
        let (name, id) = (node.cluster.clone(), node.place.id.to_string());
        let remove = ["cluster", "remove-node", &name, "--node", &id, "--yes"];
        retry(|| self.quorate.run(&remove)).context("remove the node")?;
        self.prepare_replacement(at)?;
        self.start_node(at)?;
        let place = &self.nodes[at].place;
        let (id, peer) = (place.id.to_string(), place.peer.to_string());
        let at = ["--node", &id, "--address", &peer];
        let add = [&["cluster", "add-node", &name][..], &at].concat();
        retry(|| self.quorate.run(&add)).context("add the node")?;
        Ok(())
    }

    /// Prepares a replacement node with a new id and an empty disk, but does not start it.
    fn prepare_replacement(&mut self, at: usize) -> anyhow::Result<()> {
        let (name, old) = (self.nodes[at].cluster.clone(), self.nodes[at].place.clone());
        let ids = self.nodes.iter().filter(|n| n.cluster == name);
        let id = ids.map(|n| n.place.id).max().unwrap_or(0) + 1;
        let before = self.nodes[at].dir().to_owned();
        let entity = before.parent().context("the node's directory has no parent")?;
        let table = |path: &Path| -> anyhow::Result<toml::Table> {
            Ok(std::fs::read_to_string(path)?.parse()?)
        };
        let listen = table(&old.config)?.remove("listen");
        self.nodes[at].image.detach()?;
        let dir = entity.join(format!("node-{id}"));
        let quorate_node = |args: &[&str]| {
            done(Command::new(binary("quorate-node")?).args(args).arg("--dir").arg(&dir))
        };
        let request = String::from_utf8(quorate_node(&["prepare", &old.peer.to_string()])?.stdout)?;
        let named = format!("{id}={}", request.trim());
        retry(|| self.quorate.run(&["home", "new-node", text(entity)?, "--node", &named]))?;
        quorate_node(&["enrol", text(&dir.with_extension("token"))?, "--no-start"])?;
        let config = dir.join("config.toml");
        // Reuse the old node's addresses.
        let mut fresh = table(&config)?;
        fresh.insert("listen".into(), listen.context("no [listen]")?);
        std::fs::write(&config, toml::to_string(&fresh)?)?;
        let disks: Option<PathBuf> = self.dir.parent().map(|run| run.join("disks"));
        let disks = disks.context("the deployment has no run directory")?;
        let plain = format!("{name}-{id}");
        let thin = self.nodes[at].image.is_thin();
        let image = Image::over(&dir, &disks, &plain, IMAGE_MIB, thin)?;
        let node = &mut self.nodes[at];
        node.image = image;
        node.name = format!("{name}/{id}");
        node.place = NodePlace { id, config, ..old };
        (node.outdated, node.damaged) = (false, false);
        for place in self.layout.clusters.iter_mut().flat_map(|c| &mut c.nodes) {
            if place.peer == node.place.peer {
                *place = node.place.clone();
            }
        }
        Ok(())
    }
}
