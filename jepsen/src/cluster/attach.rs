//! Uses a deployment that is already running. The harness does not start, stop or mount anything.

use super::layout::Layout;
use super::{Cluster, Node, Options};
use crate::machine::image::Image;
use crate::machine::net::Switch;
use crate::machine::process::NodeProcess;
use anyhow::Context;
use std::path::Path;

/// The faults that work without control of namespaces, disks or links. Scripts work too.
pub const NEMESES: &[&str] = &["pause", "freeze", "rotate"];

impl Cluster {
    /// Attaches to the deployment in `dir`. Keystores are created in the directory `run`.
    pub fn attach(dir: &Path, run: &Path) -> anyhow::Result<Self> {
        let dir = std::fs::canonicalize(dir).with_context(|| format!("find {}", dir.display()))?;
        let layout = Layout::load(&dir)?;
        let mut nodes = Vec::new();
        for cluster in &layout.clusters {
            for place in &cluster.nodes {
                let image = Image::foreign(place.config.parent().unwrap_or(&dir));
                // There is none for nodes on other machines, or for several in one process.
                let process = NodeProcess::find("quorate-node", &place.config);
                nodes.push(Node { process, ..Node::new(cluster, place, image) });
            }
        }
        let switch = Switch::start(Vec::new(), Vec::new(), 0, None)?;
        let cluster = Self::new(dir, layout, nodes, switch, Options::default())?;
        Ok(Self { keystores: run.join("keystores"), ..cluster })
    }
}
