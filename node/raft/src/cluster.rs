//! Runs all raft groups of one node: start, bootstrap, leader balancing and shutdown.

pub use super::network::known_nodes::count_known_nodes;

use super::GroupId;
use super::acknowledged::{Acknowledged, LogEnd, LogEnds, Rollback, Standing};
use super::group::{Group, GroupStatus};
use super::network::known_nodes::{KnownNodes, KnownNodesError};
use super::network::protocol::RequestError;
use super::network::replica::Factory;
use super::network::router::Router;
use super::network::service::{Groups, Member, RAFT_IN_FLIGHT_MAX, RaftService, log_end};
use super::network::{partition, presence, rejoin};
use super::recover::{self, Recovered};
use crate::group::reads::ReadRounds;
use crate::processes::level::NodeLevel;
use crate::processes::{NoSpace, Processes};
use crate::storage::{OpenGroup, StorageError};
use crate::wal::Fatal;
use async_trait::async_trait;
use futures::future::BoxFuture;
use openraft::{BasicNode, Raft, SnapshotPolicy};
use parking_lot::RwLock;
use quorate_core::types::NodeId;
use quorate_core::version::{Build, FeatureLevel};
use quorate_deployment::config::{Config, RaftOptions, StoreKind};
use quorate_deployment::pki::Descriptor;
use quorate_net::peer::{Allow, CallError, PeerClient, PeerServer, ServiceError, services};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::boxed;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Entries in one append message.
const APPEND_ENTRIES_MAX: u64 = 512;
/// Log bytes kept for followers of a large state. A restart reads all of them.
const KEPT_LOG_BYTES_MAX: u64 = 128 << 20;
/// Log bytes between snapshots that even the smallest disk allows.
const SMALL_DISK_SNAPSHOT_BYTES: u64 = 8 << 20;
/// How long a node waits for the designated node to bootstrap a group.
const INITIALISE_WAIT: Duration = Duration::from_secs(4);
const LEVEL_IN_FLIGHT_MAX: usize = 16;
const MAINTAIN_EVERY: Duration = Duration::from_secs(1);
/// Minimum time as leader before a node gives a group away for balance.
const SPREAD_AFTER: Duration = Duration::from_secs(8);
/// The largest lag at which a node counts as caught up.
pub const CAUGHT_UP_ENTRIES: u64 = 200;
/// A group that ends this shortly before a shutdown is not reported as a failure.
const ENDED_PAUSE: Duration = Duration::from_millis(200);
const HAND_OVER_WAIT_MAX: Duration = Duration::from_millis(1_500);

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    KnownNodes(#[from] KnownNodesError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("raft options: {0}")]
    Options(String),
    #[error("cannot start raft group {group}: {reason}")]
    Start { group: GroupId, reason: String },
}

#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub name: String,
    pub node: NodeId,
    /// The initial members and their peer addresses. If empty, the node waits to be added.
    pub nodes: BTreeMap<NodeId, String>,
    /// Whether the node may bootstrap a group that no peer has. Otherwise an empty node waits.
    pub may_form: bool,
    /// The peer addresses in the cluster's descriptor.
    pub endpoints: BTreeMap<NodeId, String>,
    pub listen: SocketAddr,
    pub raft: RaftOptions,
    /// `None` if the node keeps its state in memory.
    pub data_dir: Option<PathBuf>,
    /// Called when a group's task ends unexpectedly.
    pub ended: Fatal,
    /// Called when another process keeps running as this node.
    pub duplicate: Fatal,
    /// The node's workers, to which the cluster adds its own.
    pub workers: Workers,
    /// Tests set this to false to skip the rollback check at start.
    #[cfg(debug_assertions)]
    pub asks: bool,
}

impl ClusterOptions {
    pub fn of(config: &Config, own: &Descriptor) -> Self {
        let durable = config.store.kind != StoreKind::Memory;
        Self {
            name: config.cluster.clone(),
            node: config.node,
            nodes: config.node_addresses(),
            may_form: false,
            endpoints: own.endpoints.clone(),
            listen: config.listen.peer,
            raft: config.raft.clone(),
            data_dir: durable.then(|| config.data_dir.clone()),
            ended: Fatal::consensus(),
            duplicate: Fatal::duplicate(),
            workers: Workers::new(CancellationToken::new()),
            #[cfg(debug_assertions)]
            asks: true,
        }
    }
}

/// Data outside the raft log, such as large objects, of which the voters must keep enough copies.
#[async_trait]
pub trait ExternalData: Send + Sync + 'static {
    /// Waits until `node` may leave `voters`, or join them if it is not among them.
    ///
    /// It covers the data that this node's applied state of `group` names. `skip_lost` gives up
    /// data that only a silent leaving node may have.
    async fn wait_for_copies(
        &self,
        group: GroupId,
        voters: BTreeSet<NodeId>,
        node: NodeId,
        skip_lost: bool,
        wait: Duration,
    ) -> Result<(), String>;
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct ClusterStatus {
    pub cluster: String,
    pub node: NodeId,
    pub groups: Vec<GroupStatus>,
    /// Set permanently by `cluster recover`: earlier acknowledged writes may be lost.
    pub recovered: Option<Recovered>,
    /// Set when this node is in no membership any more.
    pub removed: bool,
    /// Why a peer refuses this node: it was removed, or its data directory changed.
    pub refused: Option<String>,
    /// The known rolled-back nodes, possibly including this one.
    pub rolled_back: BTreeMap<NodeId, Rollback>,
}

/// The groups of one node. Cheap to clone; call [`Cluster::shutdown`] to end it.
#[derive(Clone)]
pub struct Cluster(pub(super) Arc<ClusterState>);

/// A handle that does not keep the [`Cluster`] running.
#[derive(Clone)]
pub struct WeakCluster(std::sync::Weak<ClusterState>);

impl WeakCluster {
    pub fn upgrade(&self) -> Option<Cluster> {
        self.0.upgrade().map(Cluster)
    }
}

pub(super) struct ClusterState {
    pub(super) options: ClusterOptions,
    pub(super) router: Router,
    pub(super) external_data: OnceLock<Arc<dyn ExternalData>>,
    pub(super) groups: Groups,
    recovered: Option<Recovered>,
    stop: CancellationToken,
}

/// Keeps disks, addresses, metrics and the spread of leaders up to date.
struct Maintenance {
    cluster: WeakCluster,
    leader_since: BTreeMap<GroupId, Instant>,
    warned: Vec<String>,
}

impl Worker for Maintenance {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Self { cluster, leader_since, warned } = self;
        let Some(cluster) = cluster.upgrade() else { return Ok(Next::Done) };
        if matches!(cluster.standing(), Standing::RolledBack(_)) {
            rejoin::exclude(&cluster.0.groups, &cluster.0.router);
        }
        let warnings = cluster.warnings();
        for warning in warnings.iter().filter(|warning| !warned.contains(*warning)) {
            tracing::error!("{warning}");
        }
        *warned = warnings;
        metrics::gauge!("quorate_feature_level").set(cluster.feature_level());
        metrics::gauge!("quorate_feature_level_max").set(Build::current().level_max);
        cluster.maintain_disk().await;
        cluster.note_removals();
        for group in cluster.groups() {
            rejoin::broadcast_acknowledged(&group, &cluster.0.router);
            let status = group.status();
            publish_metrics(&cluster.0.options.name, &status, group.rolled_back().len());
            cluster.update_addresses(&status);
            cluster.spread(&group, &status, leader_since).await;
        }
        Ok(Next::After(MAINTAIN_EVERY))
    }
}

impl Drop for ClusterState {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cluster({} node {})", self.0.options.name, self.0.options.node)
    }
}

fn raft_config(o: &ClusterOptions) -> Result<openraft::Config, ClusterError> {
    let r = &o.raft;
    openraft::Config {
        cluster_name: o.name.clone(),
        heartbeat_interval: r.heartbeat_ms,
        election_timeout_min: r.election_ms_min,
        election_timeout_max: r.election_ms_max,
        enable_pre_vote: Some(true),
        // A restarted leader asks for votes again: nothing is served before the log was replayed.
        enable_leader_restore: Some(false),
        max_payload_entries: APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(r.snapshot_entries),
        max_in_snapshot_log_to_keep: r.keep_entries,
        replication_lag_threshold: r.keep_entries.max(1_000),
        ..openraft::Config::default()
    }
    .validate()
    .map_err(|e| ClusterError::Options(e.to_string()))
}

impl Cluster {
    /// Starts all groups, registers the raft service, and bootstraps a new cluster.
    ///
    /// Groups can elect leaders only once `server` is serving.
    pub fn start(
        options: ClusterOptions,
        groups: Vec<(GroupId, OpenGroup)>,
        client: PeerClient,
        server: &PeerServer,
    ) -> BoxFuture<'_, Result<Self, ClusterError>> {
        // Without the box, each crate that awaits this would compile openraft again.
        Box::pin(Self::start_groups(options, groups, client, server))
    }

    async fn start_groups(
        options: ClusterOptions,
        groups: Vec<(GroupId, OpenGroup)>,
        client: PeerClient,
        server: &PeerServer,
    ) -> Result<Self, ClusterError> {
        let known = Arc::new(KnownNodes::open(options.data_dir.as_deref())?);
        let ends: LogEnds =
            groups.iter().map(|(id, open)| (*id, log_end(&open.log, &open.reader))).collect();
        // An empty disk has acknowledged nothing. `KnownNodes` detects a wiped one.
        let new = ends.values().all(|end| *end == LogEnd::default());
        #[cfg(debug_assertions)]
        let new = new || !options.asks;
        let standing = if new { Standing::Member } else { Standing::Asking };
        let acknowledged = Arc::new(Acknowledged::new(&options.name, options.node, standing));
        let (node, data_dir) = (options.node, options.data_dir.clone());
        let lists = [options.nodes.clone(), options.endpoints.clone()];
        let address = lists.iter().find_map(|list| list.get(&node)).cloned();
        let level = Arc::new(NodeLevel::open(data_dir.clone())?);
        server.register(
            services::FEATURE_LEVEL,
            Allow::AnyPeer,
            LEVEL_IN_FLIGHT_MAX,
            level.clone(),
        );
        let processes = Arc::new(Processes::new(
            node,
            options.listen,
            address.clone(),
            data_dir,
            acknowledged,
            level,
        ));
        let router = Router::new(client, known, processes.clone());
        router.set_address(node, &address.unwrap_or_default());
        for (id, address) in &options.nodes {
            router.set_address(*id, address);
        }
        let config = Arc::new(raft_config(&options)?);
        let running: Groups = Arc::new(RwLock::new(BTreeMap::new()));
        let service = RaftService { groups: running.clone(), router: router.clone() };
        server.register(services::RAFT, Allow::SameCluster, RAFT_IN_FLIGHT_MAX, Arc::new(service));
        for (id, open) in groups {
            let start = |reason: String| ClusterError::Start { group: id, reason };
            let log = open.log.clone();
            let factory = Factory {
                router: router.clone(),
                group: id,
                log: log.clone(),
                heartbeat: Duration::from_millis(config.heartbeat_interval),
                election_min: Duration::from_millis(config.election_timeout_min),
            };
            let raft = Raft::new(options.node, config.clone(), factory, open.log, open.state);
            let raft = raft.await.map_err(|e| start(e.to_string()))?;
            let (reader, ask_vote) = (open.reader, router.vote_query(id));
            let rounds = ReadRounds { raft, log: log.clone(), reader, ask_vote };
            let group = Group::start(id, options.node, rounds, processes.clone());
            router.contacts.lock().insert(id, group.contact().clone());
            let member = Member { group, log, incoming: tokio::sync::Mutex::new(None) };
            running.write().insert(id, Arc::new(member));
        }
        let recovered = options.data_dir.as_deref().and_then(recover::note);
        let workers = options.workers.scope("");
        let stop = workers.stop_token();
        let cluster = Self(Arc::new(ClusterState {
            options,
            router,
            external_data: OnceLock::new(),
            groups: running,
            recovered,
            stop,
        }));
        cluster.spawn(rejoin::request(cluster.0.groups.read().clone(), cluster.0.router.clone()));
        let ClusterState { groups, router, options, .. } = &*cluster.0;
        cluster.spawn(presence::run(
            groups.clone(),
            router.clone(),
            lists,
            options.duplicate.clone(),
        ));
        cluster.initialise();
        let maintenance = Maintenance {
            cluster: cluster.downgrade(),
            leader_since: BTreeMap::new(),
            warned: Vec::new(),
        };
        workers.add("maintain-cluster").start_after(MAINTAIN_EVERY).spawn(maintenance);
        cluster.watch();
        for member in groups.read().values() {
            crate::reclaim::start(&options.name, member, &workers);
        }
        let members = groups.read().values().map(Arc::downgrade).collect();
        crate::scrub::start(&options.name, members, &workers);
        for group in cluster.groups() {
            let (router, options) = (cluster.0.router.clone(), cluster.0.options.raft.clone());
            let level_raised = router.processes.level.raised.wakeup(0);
            crate::migrate::start(&cluster.0.options.name, &group, level_raised, &workers);
            cluster.spawn(partition::watch(group, router, options));
        }
        Ok(cluster)
    }

    pub fn node(&self) -> NodeId {
        self.0.options.node
    }

    /// Whether this node knows no group, and may form none. It is new, or has lost its data.
    pub fn is_empty_and_waiting(&self) -> bool {
        !self.0.options.may_form && self.groups().iter().all(|group| group.voters().is_empty())
    }

    pub fn downgrade(&self) -> WeakCluster {
        WeakCluster(Arc::downgrade(&self.0))
    }

    /// Only the first call has an effect.
    pub fn set_external_data(&self, external_data: Arc<dyn ExternalData>) {
        let _ = self.0.external_data.set(external_data);
    }

    pub fn group(&self, id: GroupId) -> Option<Group> {
        self.0.groups.read().get(&id).map(|m| m.group.clone())
    }

    /// Returns all groups, sorted by id.
    pub fn groups(&self) -> Vec<Group> {
        let groups = self.0.groups.read();
        groups.values().map(|m| m.group.clone()).collect()
    }

    pub fn status(&self) -> ClusterStatus {
        let mut groups: Vec<GroupStatus> = self.groups().iter().map(Group::status).collect();
        // A membership keeps the address at which a node joined.
        for (id, address) in
            groups.iter_mut().flat_map(|g| g.voters.iter_mut().chain(&mut g.learners))
        {
            if let Some(current) = self.0.router.address(*id) {
                *address = current;
            }
        }
        let own = self.node();
        let removed =
            groups.iter().all(|g| !g.voters.is_empty() && !g.has_member(own)) && !groups.is_empty();
        ClusterStatus {
            cluster: self.0.options.name.clone(),
            node: own,
            groups,
            recovered: self.0.recovered.clone(),
            removed,
            refused: self.0.router.refused(),
            rolled_back: self.groups().first().map_or_else(BTreeMap::new, Group::rolled_back),
        }
    }

    /// See [`Group::warnings`].
    pub fn warnings(&self) -> Vec<String> {
        self.groups().first().map(Group::warnings).unwrap_or_default()
    }

    /// Whether the other nodes continue without this one, because its disk is nearly full.
    pub fn is_out_of_space(&self) -> bool {
        self.groups().first().is_some_and(|group| group.check_space() == Err(NoSpace::Here))
    }

    /// See [`Group::feature_level`].
    pub fn feature_level(&self) -> u32 {
        self.0.router.processes.level.get().number
    }

    /// Raises this node to the level that its company has signed. Stops it if it is too old.
    pub fn adopt_level(&self, signed: u32) -> Result<(), String> {
        self.0.router.processes.level.raise(FeatureLevel::new(signed))
    }

    /// Returns the build that `node` runs, if it was heard in the last seconds.
    pub fn build_of(&self, node: NodeId) -> Option<Build> {
        if node == self.node() {
            return Some(Build::current());
        }
        self.0.router.processes.current(node).map(|process| process.build)
    }

    /// Returns the nodes whose removal this node has seen.
    pub fn removed_nodes(&self) -> BTreeSet<NodeId> {
        self.0.router.known.removed()
    }

    pub fn standing(&self) -> Standing {
        self.0.router.acknowledged.standing()
    }

    /// Runs `task` in the background until the cluster stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.0.stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Stops the process if a group ends. Otherwise it would look healthy but be useless.
    fn watch(&self) {
        for group in self.groups() {
            let ended = self.0.options.ended.clone();
            self.spawn(async move {
                let why = group.ended().await;
                tokio::time::sleep(ENDED_PAUSE).await;
                ended.report(&format!("raft group {} ended: {why}", group.id()));
            });
        }
    }

    /// Bootstraps each group at the first start.
    ///
    /// Raft allows all nodes to do this, since they use the same members. A different node goes
    /// first for each group, so that the leaders are balanced from the start.
    fn initialise(&self) {
        let (nodes, may_form) = (self.0.options.nodes.clone(), self.0.options.may_form);
        if !nodes.contains_key(&self.node()) {
            return; // A joining node never forms a cluster of its own.
        }
        let ids: Vec<NodeId> = nodes.keys().copied().collect();
        for group in self.groups() {
            let (nodes, router) = (nodes.clone(), self.0.router.clone());
            let first = ids[group.id() as usize % ids.len()] == self.node();
            self.spawn(async move { form(&group, &nodes, &router, first, may_form).await });
        }
    }

    /// Keeps the logs short, and gives up all leaderships if only this node is out of space.
    async fn maintain_disk(&self) {
        let ClusterState { options, router, groups, .. } = &*self.0;
        let mut snapshot_bytes = options.raft.snapshot_bytes;
        if let Some(space) = router.processes.measure_disk() {
            let fitting = space.buffered_bytes_max().max(SMALL_DISK_SNAPSHOT_BYTES);
            snapshot_bytes = snapshot_bytes.min(fitting);
            let labels = [("cluster", options.name.clone())];
            metrics::gauge!("quorate_disk_free_bytes", &labels).set(space.free_bytes as f64);
            metrics::gauge!("quorate_disk_size_bytes", &labels).set(space.total_bytes as f64);
            metrics::gauge!("quorate_disk_low", &labels).set(u8::from(space.is_low()));
        }
        let members: Vec<_> = groups.read().values().cloned().collect();
        for member in &members {
            member.log.wal().fatal().set_voters(member.group.voters().len());
            compact(member, snapshot_bytes).await;
        }
        if self.is_out_of_space() {
            futures::future::join_all(members.iter().map(|m| self.hand_over(&m.group))).await;
        }
    }

    fn disk_low(&self, node: NodeId) -> bool {
        self.0.router.processes.disk_low(node) == Some(true)
    }

    /// A new node's address is in no configuration file, and openraft passes it only to leaders and
    /// candidates. Followers take it from the membership here.
    pub(super) fn update_addresses(&self, status: &GroupStatus) {
        let others = status.voters.iter().chain(&status.learners);
        for (id, address) in others.filter(|(id, _)| **id != self.node()) {
            self.0.router.set_default_address(*id, address);
        }
    }

    pub(crate) fn note_removals(&self) {
        super::network::service::note_removals(&self.0.groups, &self.0.router);
    }

    /// Transfers a group to its preferred leader, or away from a node that avoids leading.
    async fn spread(
        &self,
        group: &Group,
        s: &GroupStatus,
        leader_since: &mut BTreeMap<GroupId, Instant>,
    ) {
        if !group.is_leader() {
            leader_since.remove(&s.group);
            return;
        }
        let since = *leader_since.entry(s.group).or_insert_with(Instant::now);
        let groups = self.0.groups.read().len();
        // A single group needs no balancing, and a transfer costs a pause.
        let balance =
            groups > 1 && self.0.options.raft.spread_leaders && since.elapsed() >= SPREAD_AFTER;
        let count = if s.avoids_leading { s.voters.len() } else { usize::from(balance) };
        let by_preference = s.voters.keys().copied().cycle().skip(s.group as usize);
        for to in by_preference.take(count) {
            if to == self.node() || !caught_up(s, to) || self.disk_low(to) {
                continue;
            }
            // A matching log does not prove that the node is still up.
            let router = &self.0.router;
            let up = router.hello(to).await.is_ok();
            if up && router.status(to, s.group).await.is_ok_and(|peer| !peer.avoids_leading) {
                tracing::info!(group = s.group, to, "transferring leadership");
                if let Err(e) = group.transfer_to(to).await {
                    tracing::warn!(group = s.group, "leadership not transferred: {e}");
                }
                leader_since.insert(s.group, Instant::now());
                return;
            }
        }
    }

    /// Hands every led group to another node, then stops all groups.
    #[boxed]
    pub async fn shutdown(&self) {
        self.0.stop.cancel();
        let all = self.groups();
        futures::future::join_all(all.iter().map(|g| self.hand_over(g))).await;
        for group in all {
            if let Err(e) = group.raft().shutdown().await {
                tracing::warn!(group = group.id(), "a raft task failed during shutdown: {e}");
            }
        }
    }

    /// Gives up the leadership of `group`. Returns false if no node took over in time.
    #[boxed]
    pub async fn hand_over(&self, group: &Group) -> bool {
        let s = group.status();
        if !group.is_leader() {
            return true;
        }
        let best = s
            .lag
            .iter()
            .filter(|(id, _)| s.voters.contains_key(id))
            .filter_map(|(id, lag)| lag.map(|l| (self.disk_low(*id), l, *id)))
            .min();
        let Some((.., to)) = best else { return false };
        if group.raft().trigger().transfer_leader(to).await.is_err() {
            return false;
        }
        let mut leadership = group.leadership();
        let gone = leadership.wait_for(|l| !l.is_leader && l.leader.is_some());
        tokio::time::timeout(HAND_OVER_WAIT_MAX, gone).await.is_ok()
    }
}

/// Limits a group's log by bytes. openraft itself counts only entries.
async fn compact(member: &Member, snapshot_bytes: u64) {
    let (group, wal) = (&member.group, member.log.wal());
    // A snapshot that copies the state pays only if the log is at least as large.
    let bytes_max = snapshot_bytes.max(group.reader().copied_bytes());
    // The larger the state, the more it costs if a follower falls behind the log.
    let kept_bytes = (group.reader().stored_bytes() / 16).min(KEPT_LOG_BYTES_MAX);
    let GroupStatus { snapshot, last_applied, .. } = group.status();
    // The triggers fail only if the group has ended, which is reported elsewhere.
    if wal.overflow(last_applied, bytes_max).is_some_and(|index| index > snapshot) {
        let _ = group.raft().trigger().snapshot().await;
    }
    if let Some(index) = wal.overflow(snapshot, kept_bytes.max(bytes_max / 2)) {
        let _ = group.raft().trigger().purge_log(index).await;
    }
}

pub(super) fn caught_up(s: &GroupStatus, node: NodeId) -> bool {
    matches!(s.lag.get(&node), Some(Some(lag)) if *lag <= CAUGHT_UP_ENTRIES)
}

async fn form(
    group: &Group,
    nodes: &BTreeMap<NodeId, String>,
    router: &Router,
    first: bool,
    may_form: bool,
) {
    if !first {
        tokio::time::sleep(INITIALISE_WAIT).await;
    }
    loop {
        match group.raft().is_initialized().await {
            Ok(false) => {}
            Ok(true) => return,
            Err(e) => return tracing::error!(group = group.id(), "not formed: {e}"),
        }
        // If a peer has formed the group, wait for its leader. Peers refuse a wiped node.
        let mut formed = false;
        for peer in nodes.keys().filter(|id| **id != group.node()) {
            match router.hello(*peer).await {
                Ok(groups) => formed |= groups.contains(&group.id()),
                Err(RequestError::Call(CallError::Refused(ServiceError::Forbidden(why)))) => {
                    return tracing::error!(
                        group = group.id(),
                        "not formed: node {peer} refuses this node: {why}"
                    );
                }
                Err(_) => {}
            }
        }
        if formed {
            let pause = if first { Duration::from_millis(500) } else { INITIALISE_WAIT };
            tokio::time::sleep(pause).await;
            continue;
        }
        if !may_form {
            return tracing::error!(group = group.id(), "not formed: this is not a first start");
        }
        // A new cluster has no earlier version to go back to.
        if let Err(e) = router.processes.level.raise(FeatureLevel::new(Build::current().level_max))
        {
            return tracing::error!(group = group.id(), "not formed: {e}");
        }
        let members: BTreeMap<NodeId, BasicNode> =
            nodes.iter().map(|(id, a)| (*id, BasicNode::new(a))).collect();
        match group.raft().initialize(members).await {
            Ok(()) => return tracing::info!(group = group.id(), "group formed"),
            // Harmless: another node's log arrived in the meantime.
            Err(e) => tracing::debug!(group = group.id(), "not formed here: {e}"),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn publish_metrics(cluster: &str, s: &GroupStatus, rolled_back: usize) {
    let labels = || [("cluster", cluster.to_owned()), ("group", s.group.to_string())];
    let set = |name: &'static str, v: u64| metrics::gauge!(name, &labels()).set(v as f64);
    set("quorate_raft_term", s.term);
    set("quorate_raft_leader", s.leader.unwrap_or(0));
    set("quorate_raft_last_applied", s.last_applied);
    set("quorate_raft_last_log", s.last_log);
    set("quorate_raft_snapshot", s.snapshot);
    set("quorate_raft_stopped", s.stopped.is_some().into());
    set("quorate_raft_rolled_back_nodes", rolled_back as u64);
    let worst = s.lag.values().map(|l| l.unwrap_or(s.last_log)).max();
    set("quorate_raft_lag_entries_max", worst.unwrap_or(0));
}
