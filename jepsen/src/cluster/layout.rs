//! The parts of a deployment's `layout.toml` that the harness needs.

use super::topology::ONE_HOME;
use anyhow::Context;
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Deserialize)]
pub struct Layout {
    pub deployment: String,
    /// Home first.
    #[serde(rename = "cluster")]
    pub clusters: Vec<ClusterPlace>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct ClusterPlace {
    /// `home` or `custodian`.
    pub role: String,
    pub name: String,
    /// CA certificate of its planes.
    pub ca: PathBuf,
    pub nodes: Vec<NodePlace>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct NodePlace {
    pub id: u64,
    /// The configuration file. The node's data is in the same directory.
    pub config: PathBuf,
    pub peer: SocketAddr,
    pub health: SocketAddr,
    /// Audit plane; custodian only.
    pub audit: Option<SocketAddr>,
}

impl Layout {
    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("layout.toml");
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let mut layout: Self = toml::from_str(&text).with_context(|| path.display().to_string())?;
        anyhow::ensure!(!layout.clusters.is_empty(), "{}: no cluster", path.display());
        let homes = layout.clusters.iter().filter(|cluster| cluster.role == "home").count();
        anyhow::ensure!(homes == 1, "{} has {homes} homes: {ONE_HOME}", path.display());
        // The file's paths are relative to its directory.
        let dir = dir.canonicalize()?;
        for cluster in &mut layout.clusters {
            for path in cluster.nodes.iter_mut().map(|n| &mut n.config).chain([&mut cluster.ca]) {
                *path = dir.join(&*path).components().collect();
            }
        }
        Ok(layout)
    }
}
