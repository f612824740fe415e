//! Runs all nodes of a local deployment in one process, for trials.
//!
//! TLS, raft and files are real. The entities are not independent: one machine has all the keys.

mod false_shares;
pub mod layout;
mod officers;

pub use false_shares::FalseShares;
pub use quorate_deployment::topology;
pub use quorate_vault::Vault;

use crate::server::{Node, StartError};
use layout::{Layout, NodeLayout};
use quorate_authz::unlock::{Passphrase, SlotKind};
use quorate_core::types::PolicyId;
use quorate_core::version::Build;
use quorate_deployment::config::{Config, ConfigError};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_raft::membership::FinalizeError;
use quorate_raft::storage::group_dir;
use quorate_raft::store::{self, StoreKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const READY_POLL: Duration = Duration::from_millis(100);

/// Longer than any call that a task of a stopped node can still wait for.
const STORE_WAIT_MAX: Duration = Duration::from_secs(60);
/// An address that refuses connections.
const NOWHERE: &str = "127.0.0.1:1";

#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{cluster} node {node}: {source}")]
    Start { cluster: String, node: u64, source: Box<StartError> },
    #[error("not ready after {seconds} s: {reasons}")]
    NotReady { seconds: u64, reasons: String },
    #[error("cannot finalize the upgrade of {cluster}: {source}")]
    Finalize { cluster: String, source: Box<FinalizeError> },
    #[error("there is no cluster {0} in this deployment")]
    NoCluster(String),
    #[error("a stopped node has not closed its files in {}", .0.display())]
    StillOpen(std::path::PathBuf),
}

/// A local deployment and its running nodes.
pub struct Embedded {
    pub layout: Layout,
    passphrase: Option<Arc<Passphrase>>,
    nodes: BTreeMap<(String, u64), Node>,
    impostors: BTreeMap<String, Vec<(Arc<FalseShares>, CancellationToken)>>,
}

impl Embedded {
    /// Starts every node of `layout`. On an error, stops those that were started.
    pub async fn start(layout: Layout) -> Result<Self, EmbeddedError> {
        Self::start_with(layout, None).await
    }

    /// Like [`Self::start`]. `passphrase` unlocks the nodes that need one, also after a restart.
    #[boxed]
    pub async fn start_with(
        layout: Layout,
        passphrase: Option<Arc<Passphrase>>,
    ) -> Result<Self, EmbeddedError> {
        let mut out =
            Self { layout, passphrase, nodes: BTreeMap::new(), impostors: BTreeMap::new() };
        let names: Vec<String> = out.layout.clusters.iter().map(|c| c.name.clone()).collect();
        for name in names {
            if let Err(e) = out.start_cluster(&name).await {
                out.shutdown().await;
                return Err(e);
            }
        }
        Ok(out)
    }

    fn cluster_nodes(&self, cluster: &str) -> Result<Vec<NodeLayout>, EmbeddedError> {
        let found = self.layout.cluster(cluster).map(|c| c.nodes.clone());
        found.ok_or_else(|| EmbeddedError::NoCluster(cluster.to_owned()))
    }

    /// Starts the stopped nodes of one cluster.
    #[boxed]
    pub async fn start_cluster(&mut self, cluster: &str) -> Result<(), EmbeddedError> {
        for node in self.cluster_nodes(cluster)? {
            let key = (cluster.to_owned(), node.id);
            if self.nodes.contains_key(&key) {
                continue;
            }
            let config = Config::load(&node.config)?;
            let is_locked = config.keys.provider == SlotKind::Passphrase;
            let passphrase = self.passphrase.clone().filter(|_| is_locked);
            let started = Node::start_with(config, None, passphrase).await;
            self.nodes.insert(key, started.map_err(|e| start_failed(cluster, node.id, e))?);
        }
        Ok(())
    }

    /// Stops one cluster's nodes, all at once, and waits until others can open their stores.
    #[boxed]
    pub async fn stop_cluster(&mut self, cluster: &str) -> Result<(), EmbeddedError> {
        stop_all(self.take_nodes(cluster)).await;
        for node in self.cluster_nodes(cluster)? {
            wait_for_stores(&Config::load(&node.config)?).await?;
        }
        Ok(())
    }

    fn take_nodes(&mut self, cluster: &str) -> Vec<Node> {
        let keys: Vec<_> = self.nodes.keys().filter(|k| k.0 == cluster).cloned().collect();
        keys.iter().filter_map(|k| self.nodes.remove(k)).collect()
    }

    /// Waits until every running node is ready.
    #[boxed]
    pub async fn wait_ready(&self, limit: Duration) -> Result<(), EmbeddedError> {
        let until = Instant::now() + limit;
        loop {
            let describe = |((cluster, id), node): (&(String, u64), &Node)| {
                let reasons = node.not_ready();
                (!reasons.is_empty()).then(|| format!("{cluster}/{id}: {}", reasons.join(", ")))
            };
            let waiting: Vec<String> = self.nodes.iter().filter_map(describe).collect();
            if waiting.is_empty() {
                return Ok(());
            }
            if Instant::now() > until {
                return Err(EmbeddedError::NotReady {
                    seconds: limit.as_secs(),
                    reasons: waiting.join("; "),
                });
            }
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Raises the clusters that an earlier version created to this one's feature level.
    ///
    /// Returns their names. Their nodes must be ready, and the earlier version no longer starts.
    #[boxed]
    pub async fn finalize_upgrades(&self) -> Result<BTreeSet<String>, EmbeddedError> {
        let mut raised = BTreeSet::new();
        for ((name, _), node) in &self.nodes {
            // The first node of a cluster raises the level of the others too.
            if node.cluster().feature_level() < Build::current().level_max {
                let failed =
                    |e| EmbeddedError::Finalize { cluster: name.clone(), source: Box::new(e) };
                node.cluster().finalize_upgrade().await.map_err(failed)?;
                raised.insert(name.clone());
            }
        }
        Ok(raised)
    }

    /// Replaces a stopped custodian with one that answers every release with false shares.
    #[boxed]
    pub async fn start_false_shares(
        &mut self,
        custodian: &str,
        policy: PolicyId,
    ) -> Result<(), EmbeddedError> {
        for node in self.cluster_nodes(custodian)? {
            let (config, stop) = (Config::load(&node.config)?, CancellationToken::new());
            let service = FalseShares::serve(&config, policy, stop.clone()).await;
            let service = service.map_err(|e| start_failed(custodian, node.id, e))?;
            self.impostors.entry(custodian.to_owned()).or_default().push((service, stop));
        }
        Ok(())
    }

    /// Undoes [`Self::start_false_shares`], and returns how many false shares were sent.
    #[boxed]
    pub async fn stop_false_shares(&mut self, custodian: &str) -> u64 {
        let mut sent = 0;
        for (service, stop) in self.impostors.remove(custodian).unwrap_or_default() {
            stop.cancel();
            sent += service.sent();
        }
        // The listener's socket is free once its task has seen the stop.
        tokio::time::sleep(READY_POLL).await;
        sent
    }

    /// Blocks requests from cluster `from` to `to`, until [`Self::mend`] or a restart of `from`.
    pub fn cut(&self, from: &str, to: &str) -> Result<(), EmbeddedError> {
        self.dial(from, to, |_| NOWHERE.to_owned())
    }

    /// Undoes [`Self::cut`].
    pub fn mend(&self, from: &str, to: &str) -> Result<(), EmbeddedError> {
        self.dial(from, to, |node| node.peer.to_string())
    }

    fn dial(
        &self,
        from: &str,
        to: &str,
        address: impl Fn(&NodeLayout) -> String,
    ) -> Result<(), EmbeddedError> {
        let there = self.cluster_nodes(to)?;
        for node in self.cluster_nodes(from)? {
            let Some(running) = self.node(from, node.id) else {
                continue;
            };
            for at in &there {
                let target = running.peers().target(to, at.id);
                let target = target.ok_or_else(|| EmbeddedError::NoCluster(to.to_owned()))?;
                running.peers().set_address(target, address(at));
            }
        }
        Ok(())
    }

    /// Lets the running homes date new keys `by_ms` in the past, so that chats have old history.
    ///
    /// A restart, or a call with 0, ends that.
    pub fn backdate_keys(&self, by_ms: u64) {
        self.nodes.values().filter_map(Node::home).for_each(|home| home.backdate_keys(by_ms));
    }

    pub fn node(&self, cluster: &str, node: u64) -> Option<&Node> {
        self.nodes.get(&(cluster.to_owned(), node))
    }

    /// Stops all nodes, the homes first, so that no lease outlives the custodians.
    #[boxed]
    pub async fn shutdown(mut self) {
        self.impostors.values().flatten().for_each(|(_, stop)| stop.cancel());
        for home in Vec::from_iter(self.layout.homes().map(|home| home.name.clone())) {
            stop_all(self.take_nodes(&home)).await;
        }
        stop_all(std::mem::take(&mut self.nodes).into_values().collect()).await;
    }
}

fn start_failed(cluster: &str, node: u64, source: StartError) -> EmbeddedError {
    EmbeddedError::Start { cluster: cluster.to_owned(), node, source: Box::new(source) }
}

/// Waits until the last task of a stopped node has closed its redb files.
///
/// A task that waits for another node's reply outlives its node, because the process goes on.
async fn wait_for_stores(config: &Config) -> Result<(), EmbeddedError> {
    let (kind, until) = (config.store.kind, Instant::now() + STORE_WAIT_MAX);
    let opens = |group| store::open(kind, &group_dir(&config.data_dir, group), 0, false).is_ok();
    while kind == StoreKind::Redb && !(0..config.groups()).all(opens) {
        if Instant::now() > until {
            return Err(EmbeddedError::StillOpen(config.data_dir.clone()));
        }
        tokio::time::sleep(READY_POLL).await;
    }
    Ok(())
}

async fn stop_all(nodes: Vec<Node>) {
    for result in join_few(nodes.into_iter().map(Node::shutdown)).await {
        if let Err(e) = result {
            tracing::warn!("a node did not close cleanly: {e}");
        }
    }
}
