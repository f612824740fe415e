//! `layout.toml`: the files and addresses of a deployment that runs on one machine.

use crate::config::ClusterRole;
use crate::pki::files::{self, FileError};
use quorate_core::types::{DeploymentId, NodeId};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The settings of a sign-in service, in its authority's directory.
pub const SIGN_IN_FILE: &str = "sign-in.toml";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLayout {
    pub id: NodeId,
    pub config: PathBuf,
    pub peer: SocketAddr,
    pub operator: SocketAddr,
    pub health: SocketAddr,
    /// Client plane; home only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<SocketAddr>,
    /// Registry plane; custodian only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<SocketAddr>,
    /// Audit plane; custodian only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<SocketAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityLayout {
    pub name: String,
    pub dir: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLayout {
    pub role: ClusterRole,
    pub name: String,
    pub dir: PathBuf,
    pub ca: PathBuf,
    pub operator_cert: PathBuf,
    pub operator_key: PathBuf,
    pub nodes: Vec<NodeLayout>,
}

impl ClusterLayout {
    /// Returns the client plane of each node. Only a home has them.
    pub fn client_endpoints(&self) -> Vec<SocketAddr> {
        self.nodes.iter().filter_map(|n| n.client).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub deployment: DeploymentId,
    pub dir: PathBuf,
    /// The URL of the first authority's sign-in service, which `quorate dev` runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<String>,
    /// Homes, then custodians, each in the topology's order. Clusters that join later come last.
    #[serde(rename = "cluster")]
    pub clusters: Vec<ClusterLayout>,
    /// Identity authorities in the topology's order.
    #[serde(default, rename = "authority")]
    pub authorities: Vec<AuthorityLayout>,
}

impl Layout {
    /// Reads `DIR/layout.toml`, which must list at least one cluster. All paths become absolute.
    pub fn load(dir: &Path) -> Result<Self, FileError> {
        let path = dir.join("layout.toml");
        let text = String::from_utf8_lossy(&files::read(&path)?).into_owned();
        match toml::from_str::<Self>(&text) {
            Ok(layout) if !layout.clusters.is_empty() => {
                let dir = dir.canonicalize().map_err(|source| FileError::Io { path, source })?;
                Ok(layout.moved_to(&dir))
            }
            Ok(_) => Err(FileError::Content { path, what: "it names no cluster".into() }),
            Err(e) => Err(FileError::Content { path, what: e.to_string() }),
        }
    }

    /// Writes `layout.toml` with relative paths, so that the directory can be moved or copied.
    pub fn create_file(&self) -> Result<(), FileError> {
        let relative = self.clone().moved_to(Path::new("."));
        let text = toml::to_string(&relative).expect("a layout is plain strings and numbers");
        files::create(&self.dir.join("layout.toml"), text.as_bytes(), files::Access::Public)
    }

    fn moved_to(mut self, dir: &Path) -> Self {
        let old = std::mem::replace(&mut self.dir, dir.to_owned());
        let clusters = self.clusters.iter_mut().flat_map(|c| {
            let own = [&mut c.dir, &mut c.ca, &mut c.operator_cert, &mut c.operator_key];
            own.into_iter().chain(c.nodes.iter_mut().map(|node| &mut node.config))
        });
        for path in clusters.chain(self.authorities.iter_mut().map(|a| &mut a.dir)) {
            *path = dir.join(path.strip_prefix(&old).unwrap_or(path));
        }
        self
    }

    pub fn homes(&self) -> impl Iterator<Item = &ClusterLayout> {
        self.clusters.iter().filter(|c| c.role == ClusterRole::Home)
    }

    pub fn custodians(&self) -> impl Iterator<Item = &ClusterLayout> {
        self.clusters.iter().filter(|c| c.role == ClusterRole::Custodian)
    }

    /// Returns the first home, for tests and demos that need only one.
    pub fn home(&self) -> &ClusterLayout {
        &self.clusters[0]
    }

    pub fn cluster(&self, name: &str) -> Option<&ClusterLayout> {
        self.clusters.iter().find(|c| c.name == name)
    }

    /// Returns the client planes of the [first home](Self::home).
    pub fn client_endpoints(&self) -> Vec<SocketAddr> {
        self.home().client_endpoints()
    }
}
