//! Starts the parts of one node, and stops them in an order that loses no data.
//!
//! ```text
//!  start:  trust, storage ─▶ unlock ─▶ certificates ─▶ peer plane ─▶ raft groups ─▶ custodian | home ─▶ planes
//!  stop:   planes drain ─▶ home drops its leases ─▶ leaders handed over ─▶ peer plane ─▶ storage closed
//! ```

mod check;
mod expiry;
mod first_start;
mod gate;
mod health;
mod membership;
mod officers;
mod operator;
mod policies;
mod problem_log;
mod problems;
mod state;
mod trust;

pub use check::check_files;
pub use policies::PoliciesError;

use futures::future::BoxFuture;
use quorate_authz::unlock::Passphrase;
use quorate_core::types::HomeId;
use quorate_core::types::machine::Machine;
use quorate_custodian_node::{Custodian, OpenProblem, PeerGuard};
use quorate_deployment::config::{ClusterRole, Config};
use quorate_deployment::pki::enrolment::FirstStart;
use quorate_deployment::pki::files::FileError;
use quorate_deployment::pki::rotate::RotateError;
use quorate_deployment::pki::trust::TrustError;
use quorate_deployment::pki::{
    CertIdentity, CertRole, CertSource, Descriptor, TrustStore, renewal, tls,
};
use quorate_home::HomeMachine;
use quorate_home::command::{BackupStep, Command, Proposal};
use quorate_home::lease::LeaseLimits;
use quorate_home_node::{CHUNKS_IN_FLIGHT_MAX, Home, HomeConfig};
use quorate_http::health::Scope;
use quorate_http::middleware::Limits;
use quorate_http::operator::OwnCluster;
use quorate_http::serve::{self, Listener, ServeLimits};
use quorate_http::{audit, registry};
use quorate_net::certificates::{spawn_reloader, spawn_renewer, spawn_trust_reloader};
use quorate_net::limits::{ConnectionLimits, TooFewFiles, raise_open_files};
use quorate_net::peer::client::PeerClientOptions;
use quorate_net::peer::server::ServerOptions;
use quorate_net::peer::{Allow, PeerClient, PeerServer, services};
use quorate_net::workers::Workers;
use quorate_platform::boxed;
use quorate_platform::{TcpListener, join_few};
use quorate_protocol::api::operator::WorkerStatus;
use quorate_raft::GroupId;
use quorate_raft::cluster::{Cluster, ClusterError, ClusterOptions, count_known_nodes};
use quorate_raft::recover::{self, RecoverError, Recovered};
use quorate_raft::space::Space;
use quorate_raft::storage::snapshot::AppliedState;
use quorate_raft::storage::{OBJECTS_DIR, Storage, StorageError, StorageOptions};
use quorate_raft::wal::advice::{DISK_FULL, disk_advice};
use quorate_vault::{Slots, VaultProblem};
use state::{NodeState, Role};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Most concurrent requests for the time from one home node.
const CLOCK_IN_FLIGHT_MAX: usize = 64;

/// One of a node's listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plane {
    Peer,
    Health,
    Operator,
    Registry,
    Audit,
    Client,
}

impl Plane {
    /// Returns its key under `listen` in the configuration.
    fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Health => "health",
            Self::Operator => "operator",
            Self::Registry => "registry",
            Self::Audit => "audit",
            Self::Client => "client",
        }
    }
}

impl std::fmt::Display for Plane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error(transparent)]
    Certificate(#[from] RotateError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Vault(#[from] VaultProblem),
    #[error("stopped while locked")]
    Stopped,
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Custodian(#[from] OpenProblem),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Policies(#[from] PoliciesError),
    #[error(transparent)]
    OpenFiles(#[from] TooFewFiles),
    #[error(
        "cannot listen on {address} ({plane} plane): {source}; listen.{plane} must be an address of this machine with a free port"
    )]
    Listen { address: SocketAddr, plane: Plane, source: std::io::Error },
    #[error("cannot allocate memory for keys, or create the directory for chunks: {0}")]
    Memory(std::io::Error),
    /// The configuration does not match the certificates or descriptors.
    #[error("{0}")]
    Mismatch(String),
    /// The disk is full, inaccessible or damaged.
    #[error("{reason}\n{advice}")]
    Disk { reason: String, advice: String },
}

impl StartError {
    /// Adds cause and remedy to an error of the disk.
    fn with_advice(self, data_dir: &Path) -> Self {
        match &self {
            Self::Storage(e) if e.is_disk_error() => {}
            Self::Vault(e) if e.is_disk_error() => {}
            Self::Custodian(e) if e.is_disk_error() => {}
            Self::Cluster(ClusterError::KnownNodes(_) | ClusterError::Start { .. }) => {}
            _ => return self,
        }
        let reason = self.to_string();
        Self::Disk { advice: disk_advice(&reason, count_known_nodes(data_dir)), reason }
    }
}

/// A running node.
pub struct Node {
    state: Arc<NodeState>,
    planes: Vec<Listener>,
    /// Stops first, so that a shutdown is not logged as an outage.
    problem_log: Workers,
    peer_stop: CancellationToken,
    peer_task: tokio::task::JoinHandle<()>,
    storage: Storage,
}

impl Node {
    /// Starts a node. On return it listens, but may not be [ready](Self::not_ready) yet.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::start_with(config, None, None)
    }

    /// Like [`Self::start`]. `stop` ends the wait for an unlock, and an operator's lock cancels it.
    ///
    /// With `passphrase`, the node unlocks itself.
    pub fn start_with(
        config: Config,
        stop: Option<CancellationToken>,
        passphrase: Option<Arc<Passphrase>>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // Without the box, each crate that awaits this would compile most of a node again.
        Box::pin(async move {
            let dir = config.data_dir.clone();
            if let Some(space) = Space::of(&dir).filter(|space| space.is_full()) {
                let reason = format!("data directory {}: only {space}", dir.display());
                return Err(StartError::Disk { reason, advice: DISK_FULL.into() });
            }
            Self::start_parts(config, stop, passphrase).await.map_err(|e| e.with_advice(&dir))
        })
    }

    async fn start_parts(
        config: Config,
        process_stop: Option<CancellationToken>,
        passphrase: Option<Arc<Passphrase>>,
    ) -> Result<Self, StartError> {
        quorate_net::metrics::handle();
        let connections = connection_limits(&config)?;
        let trust = TrustStore::load(&config.trust.own, &config.trust.dir)?;
        check_descriptor(&config, trust.own())?;
        // A wrong node id must not get into the data directory or the vault.
        if let Some(who) = renewal::certified_identity(&config) {
            check_certificate(&config, &who)?;
        }
        let first_start = FirstStart::load(config.node_dir())?;
        let storage = open_storage(&config)?;
        let slots = Slots::open(&config, &trust)?;
        if let Some(passphrase) = passphrase {
            let unlocked = slots.with_vault(move |vault| vault.unlock_with(&passphrase));
            unlocked.await?;
        }
        let limits = ServeLimits { connections_max: connections.management, ..Default::default() };
        gate::wait_for_unlock(
            &config,
            &trust,
            &slots,
            limits,
            process_stop.clone().unwrap_or_default(),
        )
        .await?;
        // The present certificates may still be valid, and the worker tries again.
        if let Err(error) = renewal::renew_due(&config, trust.own(), std::time::SystemTime::now()) {
            tracing::warn!(%error, "cannot renew this node's certificates");
        }
        let certs = CertSource::open(
            "peer",
            &config.tls.cert,
            &config.tls.key,
            false,
            &config.credentials,
        )?;
        check_certificate(&config, &certs.identity())?;
        let client_certs = client_pairs(&config)
            .map(|(label, cert, key)| CertSource::open(label, cert, key, true, &config.credentials))
            .collect::<Result<Vec<_>, _>>()?;
        let options = ServerOptions { connections_max: connections.peer };
        let server = PeerServer::new(trust.clone(), certs.clone(), options);
        let options = PeerClientOptions { in_flight_max: config.limits.peer_in_flight_max };
        let client = PeerClient::new(trust.clone(), certs.clone(), options);
        let listener = TcpListener::bind(config.listen.peer).await.map_err(|source| {
            StartError::Listen { address: config.listen.peer, plane: Plane::Peer, source }
        })?;
        let machine = machine(trust.own())?;
        let mut groups = Vec::new();
        for id in 0..config.groups() {
            groups.push((id, storage.group(id, machine.clone())?));
        }
        let stop = CancellationToken::new();
        let workers = Workers::new(stop.clone());
        let is_custodian = config.role == ClusterRole::Custodian;
        let guard =
            is_custodian.then(|| PeerGuard::install(&config, &client, &server)).transpose()?;
        let cluster = Cluster::start(
            ClusterOptions {
                workers: workers.clone(),
                may_form: first_start.is_some(),
                ..ClusterOptions::of(&config, trust.own())
            },
            groups,
            client.clone(),
            &server,
        )
        .await?;
        cluster.adopt_level(trust.newest_own().level).map_err(StartError::Mismatch)?;
        let role = match (config.role, &guard) {
            (_, Some(guard)) => Role::Custodian(Custodian::open(
                &config,
                slots.clone(),
                &cluster,
                client.clone(),
                &server,
                guard,
                &workers,
            )?),
            (ClusterRole::Home, None) => {
                let peers = client.clone();
                Role::Home(start_home(&config, &trust, &cluster, peers, &server, &workers)?)
            }
            (_, None) => return Err(no_node(&config.cluster)),
        };
        let clock = match &role {
            Role::Custodian(custodian) => custodian.clock(),
            Role::Home(home) => home.clock(),
        };
        server.register(
            services::CLOCK,
            Allow::Homes,
            CLOCK_IN_FLIGHT_MAX,
            Arc::new(clock.clone()),
        );
        let trust_sync =
            trust::TrustSync::new(config.trust.dir.clone(), client.clone(), cluster.downgrade());
        server.register(
            services::TRUST,
            Allow::SameCluster,
            trust::IN_FLIGHT_MAX,
            trust_sync.clone(),
        );
        let slot_service = Arc::new(membership::SlotService {
            slots: slots.clone(),
            cluster: cluster.downgrade(),
            peers: client.clone(),
        });
        slot_service.start(&workers);
        server.register(
            services::SLOTS,
            Allow::SameCluster,
            membership::IN_FLIGHT_MAX,
            slot_service,
        );
        trust_sync.start(&workers);
        trust_sync.exchange_descriptors(&server, &workers);
        let peer_task = server.serve(listener, stop.clone());
        spawn_reloader(&certs, &workers, config.limits.cert_warn_days);
        spawn_trust_reloader(&trust, &workers);
        spawn_renewer(&config, &trust, &workers);
        let state = Arc::new(NodeState {
            backups: Default::default(),
            config,
            slots,
            stop: process_stop,
            cluster,
            certs,
            client_certs,
            trust: trust.clone(),
            peers: client,
            trust_sync,
            role,
            workers,
        });
        state.trust_sync.record_charters(state.custodian().cloned(), &state.workers);
        if let Some(kind) = first_start {
            first_start::start(&state, kind);
        }
        let planes = start_planes(&state, &trust, connections).await?;
        let problem_log = state.workers.scope("");
        problem_log::start(&state, &problem_log);
        let Config { role, cluster, node, .. } = &state.config;
        tracing::info!(%role, cluster, node, "started");
        Ok(Self { state, planes, problem_log, peer_stop: stop, peer_task, storage })
    }

    pub fn home(&self) -> Option<&Arc<Home>> {
        self.state.home()
    }

    pub fn custodian(&self) -> Option<&Custodian> {
        self.state.custodian()
    }

    pub fn slots(&self) -> &Arc<Slots> {
        &self.state.slots
    }

    pub fn peers(&self) -> &PeerClient {
        &self.state.peers
    }

    pub fn cluster(&self) -> &Cluster {
        &self.state.cluster
    }

    /// Has the workers read certificates and trusted descriptors again, within 1.5 s.
    pub fn reload(&self) {
        self.state.certs.mark_changed();
        self.state.client_certs.iter().for_each(|certs| certs.mark_changed());
        self.state.peers.trust().mark_changed();
    }

    /// Describes the running workers, as the status does.
    pub fn workers(&self) -> Vec<WorkerStatus> {
        self.state.workers.status()
    }

    /// Lists the reasons why the node does not take part in its cluster, as in [`Scope::Node`].
    pub fn not_ready(&self) -> Vec<String> {
        problems::not_ready(&self.state, Scope::Node)
    }

    /// Drains requests, transfers leadership, wipes leases and closes the storage.
    ///
    /// Acknowledged writes are durable even if closing the storage fails.
    #[boxed]
    pub async fn shutdown(self) -> Result<(), StorageError> {
        self.problem_log.stop_token().cancel();
        if let Role::Home(home) = &self.state.role {
            home.end_streams();
        }
        join_few(self.planes.into_iter().map(Listener::stop)).await;
        if let Role::Home(home) = &self.state.role {
            // A leader would go on asking for shares, and never get to its last receipt.
            let cluster = &self.state.cluster;
            futures::future::join_all(
                cluster.groups().iter().map(|group| cluster.hand_over(group)),
            )
            .await;
            home.shutdown().await;
        }
        self.state.cluster.shutdown().await;
        self.peer_stop.cancel();
        // An aborted accept loop has ended, too.
        let _ = self.peer_task.await;
        self.state.workers.stop().await;
        self.storage.close()
    }
}

/// Returns the state machine for the raft groups of the cluster `own`.
pub fn machine(own: &Descriptor) -> Result<Arc<dyn Machine>, StartError> {
    Ok(match own.role {
        ClusterRole::Home => Arc::new(HomeMachine),
        ClusterRole::Custodian => Arc::new(quorate_custodian_node::machine(own)?),
        ClusterRole::Authority => return Err(no_node(&own.id)),
    })
}

fn connection_limits(config: &Config) -> Result<ConnectionLimits, TooFewFiles> {
    let limits = &config.limits;
    let streams_max = limits.sync_streams_max.filter(|_| config.role == ClusterRole::Home);
    ConnectionLimits::for_open_files(raise_open_files(), limits.connections_max, streams_max)
}

fn no_node(authority: &str) -> StartError {
    StartError::Mismatch(format!(
        "{authority} is an identity authority, which runs no node; use `quorate identity`"
    ))
}

pub fn open_storage(config: &Config) -> Result<Storage, StorageError> {
    let store = config.store.kind;
    let options = StorageOptions {
        store,
        groups: config.groups() as usize,
        cache_bytes: config.limits.store_cache_bytes_max,
        punch_holes: config.punches_holes(),
        ..StorageOptions::default()
    };
    options.wal.fatal.set_voters(count_known_nodes(&config.data_dir));
    let storage = Storage::open(&config.data_dir, options)?;
    storage.claim(&data_owner(config))?;
    Ok(storage)
}

/// Names the settings that are fixed for a data directory. The text is a stored format.
fn data_owner(config: &Config) -> String {
    let Config { role, cluster, node, deployment, .. } = config;
    let name = format!("{role} {cluster} node {node} of deployment {deployment}");
    match &config.home {
        // Otherwise a node's certificate would turn a drill's data into a second home.
        Some(home) if home.drill => format!("restore drill of {name} with {} shards", home.shards),
        Some(home) => format!("{name} with {} shards", home.shards),
        None => name,
    }
}

/// Makes a stopped node the only member of its cluster, after a majority is permanently lost.
///
/// Writes that only the other nodes acknowledged are lost, and the status reports this from then
/// on. A home stays closed until it has taken over. It is safe to repeat after an error.
#[boxed]
pub async fn recover_alone(config: &Config) -> Result<Recovered, StartError> {
    let storage = open_storage(config)?;
    let done = recover_storage(config, &storage, &BTreeMap::new()).await?;
    storage.close()?;
    Ok(done)
}

/// Says what an operator must do after [`recover_alone`].
pub fn after_recovery(role: ClusterRole) -> String {
    let until = match role {
        ClusterRole::Home => "you run `quorate home take-over`",
        _ => "its officers accept the loss",
    };
    format!("Start it, then add new nodes under new ids. The {role} stays closed until {until}.")
}

/// Like [`recover_alone`], with open storage. See [`recover::recover`] for `salvaged`.
pub async fn recover_storage(
    config: &Config,
    storage: &Storage,
    salvaged: &BTreeMap<GroupId, AppliedState>,
) -> Result<Recovered, StartError> {
    let trust = TrustStore::load(&config.trust.own, &config.trust.dir)?;
    let machine = machine(trust.own())?;
    let groups: Vec<_> = (0..config.groups()).collect();
    let address = trust.own().endpoints.get(&config.node).cloned();
    let address = address.ok_or_else(|| {
        let (node, cluster) = (config.node, &config.cluster);
        StartError::Mismatch(format!("the descriptor of {cluster} names no node {node}"))
    })?;
    let each = |_| machine.clone();
    let dir = &config.data_dir;
    let close = Proposal { now_ms: 0, command: Command::Backup(BackupStep::Recovered) };
    let command = (config.role == ClusterRole::Home).then(|| close.encode());
    let member = (config.node, address.as_str());
    Ok(recover::recover(dir, storage, &groups, salvaged, each, member, command.as_deref()).await?)
}

fn check_descriptor(config: &Config, own: &Descriptor) -> Result<(), StartError> {
    let expected = (config.deployment, config.cluster.as_str(), config.role);
    if (own.deployment, own.id.as_str(), own.role) != expected {
        return Err(StartError::Mismatch(format!(
            "the configuration is for {} {} of deployment {}, but its descriptor is for {} {} of {}; use the descriptor that `quorate-node enrol` wrote",
            config.role, config.cluster, config.deployment, own.role, own.id, own.deployment
        )));
    }
    Ok(())
}

fn check_certificate(config: &Config, who: &CertIdentity) -> Result<(), StartError> {
    let role = if config.is_drill() { CertRole::Drill } else { CertRole::from(config.role) };
    let expected = (config.deployment, role, config.cluster.as_str(), config.node);
    if (who.deployment, who.role, who.cluster.as_str(), who.node) != expected {
        return Err(StartError::Mismatch(format!(
            "{} is the certificate of {}, but the configuration is for {} node {}; use this node's own certificate",
            config.tls.cert.display(),
            who.uri(),
            config.cluster,
            config.node
        )));
    }
    Ok(())
}

fn start_home(
    config: &Config,
    trust: &TrustStore,
    cluster: &Cluster,
    client: PeerClient,
    server: &PeerServer,
    workers: &Workers,
) -> Result<Arc<Home>, StartError> {
    let charter = Arc::new(policies::AcceptedCharter::load(&config.trust.dir, trust.own())?);
    let options = config.home.clone().unwrap_or_default();
    let home = Home::start(
        HomeConfig {
            deployment: config.deployment,
            home: HomeId::new(&config.cluster).map_err(|e| StartError::Mismatch(e.to_string()))?,
            node: config.node,
            nodes: match options.drill {
                true => vec![config.node],
                false => trust.own().endpoints.keys().copied().collect(),
            },
            is_drill: options.drill,
            charter,
            leases: LeaseLimits {
                max: options.lease_count_max,
                age_ms_max: u64::try_from(options.lease_age_max().as_millis()).unwrap_or(u64::MAX),
            },
            limits: config.limits.clone(),
            margin_wait_ms: options.margin_wait_ms,
            bucket_credentials: options.bucket_credentials.clone(),
            credentials: config.credentials.clone(),
            bucket_check_period_ms: options.bucket_check_period_s * 1_000,
            objects_dir: config.data_dir.join(OBJECTS_DIR),
        },
        cluster.groups().into_iter().map(|g| Arc::new(g) as _).collect(),
        Arc::new(client),
        workers.scope(""),
    )
    .map_err(StartError::Memory)?;
    home.record_program();
    server.register(
        services::HOME,
        Allow::SameCluster,
        config.limits.peer_in_flight_max,
        home.clone(),
    );
    let chunks = Arc::new(home.chunks());
    server.register(
        services::HOME_CHUNKS,
        Allow::SameCluster,
        CHUNKS_IN_FLIGHT_MAX.max(2 * config.limits.chunks_max),
        chunks.clone(),
    );
    cluster.set_external_data(chunks);
    Ok(home)
}

/// Returns label, certificate and key of each pair of the client plane, the home's own first.
fn client_pairs(
    config: &Config,
) -> impl Iterator<Item = (&'static str, &std::path::Path, &std::path::Path)> {
    let own = ("client plane", &config.tls.client_cert, &config.tls.client_key);
    let web = config.web.as_ref().map(|web| ("web", &web.cert, &web.key));
    let all = [own].into_iter().chain(web);
    all.filter_map(|(label, cert, key)| Some((label, cert.as_deref()?, key.as_deref()?)))
}

fn own_cluster(config: &Config, trust: &Arc<TrustStore>) -> OwnCluster {
    let role = if config.is_drill() { CertRole::Drill } else { CertRole::Operator };
    let store = trust.clone();
    OwnCluster {
        deployment: config.deployment,
        cluster: config.cluster.clone(),
        role,
        is_revoked: Arc::new(move |number| store.newest_own().revoked_people.contains(&number)),
    }
}

async fn start_planes(
    node: &Arc<NodeState>,
    trust: &Arc<TrustStore>,
    connections: ConnectionLimits,
) -> Result<Vec<Listener>, StartError> {
    let NodeState { config, certs, .. } = &**node;
    let listen = &config.listen;
    let own = own_cluster(config, trust);
    let operator = quorate_http::operator::router(operator::routes(node.clone()), own);
    let mut planes = vec![
        (Plane::Health, listen.health, None, quorate_http::health::router(node.clone())),
        (Plane::Operator, listen.operator, Some(tls::operator_server(trust, certs)), operator),
    ];
    if let (Some(custodian), Some(address)) = (node.custodian(), listen.registry) {
        let router = registry::router(custodian.registry(), trust.clone());
        planes.push((Plane::Registry, address, Some(tls::registry_server(trust, certs)), router));
    }
    if let (Some(custodian), Some(address)) = (node.custodian(), listen.audit) {
        let store = trust.clone();
        let newest = move || registry::signed_descriptors(&store);
        let store = trust.clone();
        let router =
            audit::router(Arc::new(custodian.clone()), newest, move |after| store.news(after));
        planes.push((Plane::Audit, address, Some(tls::audit_server(certs)), router));
    }
    if let (Some(home), Some(address)) = (node.home(), listen.client) {
        let tls = match &node.client_certs[..] {
            [own] => tls::client_plane_server(own),
            [own, web] => tls::client_plane_server_with(own, web),
            _ => {
                let what = "tls.client_cert and tls.client_key are missing";
                return Err(StartError::Mismatch(what.into()));
            }
        };
        for source in &node.client_certs {
            spawn_reloader(source, &node.workers, config.limits.cert_warn_days);
        }
        let limits = Limits::configured(&config.limits, connections.public);
        let mut router = quorate_home_node::client_plane().router(home.clone(), limits);
        if let Some(web) = config.web.as_ref().filter(|web| !web.origins.is_empty()) {
            router = router.layer(quorate_http::cors::layer(&web.origins));
        }
        planes.push((Plane::Client, address, Some(tls), router));
    }
    let mut listeners = Vec::new();
    for (plane, address, tls, router) in planes {
        // The configuration never changes: `CertSource` reloads certificates by itself.
        let tls = tls.map(|config| tokio::sync::watch::channel(config).1);
        let public = matches!(plane, Plane::Client | Plane::Audit);
        let limits = ServeLimits {
            connections_max: if public { connections.public } else { connections.management },
            setting: public.then_some("limits.connections_max"),
            streams_max: if matches!(plane, Plane::Client) { connections.streams } else { 0 },
            idle_ms_max: config.limits.idle_s_max * 1_000,
            proxies: if public { config.limits.proxies.clone() } else { Vec::new() },
            ..ServeLimits::default()
        };
        let started = serve::spawn(plane.name(), address, tls, router, limits).await;
        listeners.push(started.map_err(|source| StartError::Listen { address, plane, source })?);
    }
    Ok(listeners)
}
