//! Creates the files of a local deployment, whose entities have all accepted its charter.
//!
//! ```text
//!  DIR/layout.toml
//!  DIR/officers/ENTITY/   keys of a custodian's officers
//!  DIR/ENTITY/            keys, descriptor.json, operator.crt (see `pki::entity`)
//!  DIR/ENTITY/node-N/     config.toml, certificates, data/
//!  DIR/AUTHORITY/         an identity authority's keys, descriptor.json, authority.crt, sign-in.toml
//! ```

use super::officers::LocalOfficers;
use super::topology::{self, Topology};
use quorate_authz::unlock::SlotKind;
use quorate_core::types::{DeploymentId, NodeId};
use quorate_deployment::config::{ClusterRole, HomeOptions, Listen, RaftOptions, StoreKind};
use quorate_deployment::layout::SIGN_IN_FILE;
pub use quorate_deployment::layout::{AuthorityLayout, ClusterLayout, Layout, NodeLayout};
use quorate_deployment::pki::charter::{Charter, CharterError, Terms};
use quorate_deployment::pki::enrolment;
use quorate_deployment::pki::entity::{self, Entity, EntityError, NodeSpec};
use quorate_deployment::pki::files::{self, FileError};
use quorate_deployment::trust_file::{TRUST_FILE, TrustFile};
use quorate_net::clock::system_clock;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

/// The ports are below the ephemeral range, so that a restarted node finds its ports free.
const PORT_FIRST: u16 = 20_000;
const PORT_LAST: u16 = 31_999;
/// First port of a node with an address of its own, unless the topology sets `base_port`.
const OWN_HOST_PORT: u16 = 7_001;
/// Where the chat app runs in a trial.
const APPS: [&str; 2] = ["http://localhost:5173/", "http://127.0.0.1:5173/"];
/// The name in each entity's first personal certificate.
const OPERATOR: &str = "operator";

#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    #[error(transparent)]
    Entity(#[from] EntityError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "{0} exists and is not empty; choose another directory, or remove it if you no longer need its data"
    )]
    Exists(PathBuf),
    #[error("topology options: {0}")]
    Option(String),
    #[error("the officers cannot approve the topology: {0}")]
    Charter(#[from] CharterError),
    #[error(
        "no free TCP ports between {PORT_FIRST} and {PORT_LAST} on {0}; stop what listens there, or set options.base_port"
    )]
    Ports(IpAddr),
}

/// Hands out free ports, or consecutive ones from a base.
struct Ports {
    host: IpAddr,
    next: u16,
    fixed: bool,
}

impl Ports {
    fn new(host: IpAddr, base: Option<u16>) -> Self {
        match base {
            Some(next) if next != 0 => Self { host, next, fixed: true },
            // Start at a random port: several test deployments may run at the same time.
            _ => Self { host, next: rand::random_range(PORT_FIRST..PORT_LAST), fixed: false },
        }
    }

    fn take(&mut self) -> Result<SocketAddr, LayoutError> {
        for _ in PORT_FIRST..=PORT_LAST {
            let at = SocketAddr::new(self.host, self.next);
            self.next = match self.next {
                n if self.fixed => n.saturating_add(1),
                PORT_LAST => PORT_FIRST,
                n => n + 1,
            };
            if self.fixed || TcpListener::bind(at).is_ok() {
                return Ok(at);
            }
        }
        Err(LayoutError::Ports(self.host))
    }
}

/// Creates every entity of `topology` in `dir`, which must be new or empty.
pub fn lay_out(topology: &Topology, dir: &Path) -> Result<Layout, LayoutError> {
    if std::fs::read_dir(dir).is_ok_and(|mut d| d.next().is_some()) {
        return Err(LayoutError::Exists(dir.to_owned()));
    }
    files::make_dir(dir)?;
    let dir = std::fs::canonicalize(dir)
        .map_err(|source| FileError::Io { path: dir.to_owned(), source })?;
    let options = &topology.options;
    for origin in &options.origins {
        let invalid = |advice| LayoutError::Option(format!("origin {origin:?}: {advice}"));
        quorate_deployment::config::check_origin(origin).map_err(invalid)?;
    }
    let host = options.host.as_deref().unwrap_or("127.0.0.1");
    let mut ports = Ports::new(address(host)?, options.base_port);
    let deployment = entity::new_deployment()?;
    let officers =
        LocalOfficers::create(&dir, topology.custodians.iter().map(|c| c.name.as_str()))?;
    let mut entities = Vec::new();
    let mut clusters = Vec::new();
    let all = topology
        .homes
        .iter()
        .map(|home| (ClusterRole::Home, home))
        .chain(topology.custodians.iter().map(|c| (ClusterRole::Custodian, c)));
    for (role, spec) in all {
        let (entity, cluster) =
            entity_of(topology, &dir, deployment, role, spec, &officers, &mut ports)?;
        entities.push(entity);
        clusters.push(cluster);
    }
    let mut authorities = Vec::new();
    for spec in &topology.authorities {
        let dir = dir.join(&spec.name);
        entities.push(authority_of(&dir, deployment, spec)?);
        let name = spec.name.clone();
        authorities.push(AuthorityLayout { name, dir });
    }
    let descriptors: Vec<_> = entities.iter().map(|entity| entity.descriptor.clone()).collect();
    let charter =
        Charter::try_from(Terms::first(&descriptors, &topology.policy_toml, system_clock()()))?;
    for entity in &entities {
        entity.accept_charter(&charter, &officers.sign(&charter, &entity.descriptor)?)?;
        entity.enrol_local_nodes()?;
    }
    // An entity silently skips a node that it does not take for a local one.
    for node in clusters.iter().flat_map(|cluster| &cluster.nodes) {
        files::read(&node.config)?;
    }
    let homes = clusters.iter().filter(|cluster| cluster.role == ClusterRole::Home);
    for node in homes.flat_map(|home| &home.nodes).filter(|_| !options.origins.is_empty()) {
        let web = format!("\n[web]\norigins = {:?}\n", options.origins);
        let text = [files::read(&node.config)?, web.into_bytes()].concat();
        files::replace(&node.config, &text, files::Access::Public)?;
    }
    let first = authorities.first();
    let sign_in = first.map(|a| write_sign_in(&a.dir, ports.take()?.port(), &options.origins));
    let layout = Layout { deployment, dir, sign_in: sign_in.transpose()?, clusters, authorities };
    layout.create_file()?;
    TrustFile::of_layout(&layout)?.save(&layout.dir.join(TRUST_FILE))?;
    Ok(layout)
}

/// Writes the settings of a sign-in service with the trial login. Returns its URL.
fn write_sign_in(dir: &Path, port: u16, origins: &[String]) -> Result<String, LayoutError> {
    let (listen, mut apps) = (format!("127.0.0.1:{port}"), APPS.map(String::from).to_vec());
    let others = origins.iter().map(|origin| format!("{origin}/"));
    apps.extend(others.filter(|app| app.starts_with("https:") || is_local(app)));
    let text = format!(
        "# See docs/operations/sign-in.md.\nurl = \"http://{listen}\"\nlisten = \"{listen}\"\n\
         apps = {apps:?}\n# This login believes any name.\ntrial = true\n"
    );
    files::create(&dir.join(SIGN_IN_FILE), text.as_bytes(), files::Access::Public)?;
    Ok(format!("http://{listen}"))
}

fn is_local(url: &str) -> bool {
    ["http://localhost:", "http://127.0.0.1:"].iter().any(|start| url.starts_with(start))
}

fn address(host: &str) -> Result<IpAddr, LayoutError> {
    host.parse().map_err(|_| LayoutError::Option(format!("host {host:?} is not an IP address")))
}

fn authority_of(
    dir: &Path,
    deployment: DeploymentId,
    spec: &topology::AuthoritySpec,
) -> Result<Entity, EntityError> {
    let undeclared = String::from("undeclared");
    entity::init(
        dir,
        &entity::EntitySpec {
            deployment,
            key_slots: Default::default(),
            role: ClusterRole::Authority,
            id: spec.name.clone(),
            jurisdiction: spec.jurisdiction.clone(),
            legal_entity: spec.entity.clone(),
            service_name: None,
            provider: undeclared.clone(),
            network: undeclared,
            contact: spec.contact.clone(),
            nodes: Vec::new(),
            store: StoreKind::default(),
            raft: RaftOptions::default(),
            home: None,
            first_officers: None,
            operator: OPERATOR.into(),
        },
    )
}

fn entity_of(
    topology: &Topology,
    dir: &Path,
    deployment: DeploymentId,
    role: ClusterRole,
    spec: &topology::ClusterSpec,
    officers: &LocalOfficers,
    ports: &mut Ports,
) -> Result<(Entity, ClusterLayout), LayoutError> {
    let options = &topology.options;
    let store = options.store.as_deref().unwrap_or("redb");
    let unknown = |_| LayoutError::Option(format!("store {store:?}: choose redb, sled or memory"));
    let store: StoreKind = store.parse().map_err(unknown)?;
    let slow = options.slow_elections == Some(true);
    let mut raft = if slow { RaftOptions::default() } else { RaftOptions::for_new_cluster() };
    if let Some(n) = options.snapshot_entries {
        raft.snapshot_entries = n;
        raft.keep_entries = n / 4;
    }
    let mut home = HomeOptions::default();
    home.shards = options.shards.unwrap_or(home.shards);
    if let Some(ms) = options.lease_ms_max {
        home.lease_age_s_max = (ms / 1000).max(1);
    }
    let entity_dir = dir.join(&spec.name);
    let mut nodes = Vec::new();
    let mut layouts = Vec::new();
    for id in 1..=spec.nodes as NodeId {
        let mut own = match spec.hosts.get(id as usize - 1) {
            None => None,
            Some(host) => {
                let host = address(host)?;
                Some(Ports::new(host, options.base_port.or(Some(OWN_HOST_PORT))))
            }
        };
        let ports = own.as_mut().unwrap_or(&mut *ports);
        let listen = Listen {
            peer: ports.take()?,
            operator: ports.take()?,
            health: ports.take()?,
            client: (role == ClusterRole::Home).then(|| ports.take()).transpose()?,
            registry: (role == ClusterRole::Custodian).then(|| ports.take()).transpose()?,
            audit: (role == ClusterRole::Custodian).then(|| ports.take()).transpose()?,
        };
        layouts.push(NodeLayout {
            id,
            config: entity_dir.join(format!("node-{id}")).join("config.toml"),
            peer: listen.peer,
            operator: listen.operator,
            health: listen.health,
            client: listen.client,
            registry: listen.registry,
            audit: listen.audit,
        });
        let names = vec![ports.host.to_string(), "localhost".to_owned()];
        let peer = listen.peer.to_string();
        let node_dir = entity_dir.join(format!("node-{id}"));
        if let Some(passphrase) = &spec.passphrase {
            enrolment::set_first_slot(&node_dir, passphrase).map_err(EntityError::from)?;
        }
        let request = enrolment::prepare(&node_dir, &peer);
        nodes.push(NodeSpec {
            id,
            peer,
            listen,
            names,
            request: request.map_err(EntityError::from)?,
        });
    }
    let kinds = Vec::from_iter(spec.passphrase.is_some().then_some(SlotKind::Passphrase));
    let entity = entity::init(
        &entity_dir,
        &entity::EntitySpec {
            key_slots: kinds.into(),
            deployment,
            role,
            id: spec.name.clone(),
            jurisdiction: spec.jurisdiction.clone(),
            legal_entity: spec.entity.clone(),
            service_name: topology.service_name.clone().filter(|_| role == ClusterRole::Home),
            provider: spec.provider.clone(),
            network: spec.network.clone(),
            contact: spec.contact.clone(),
            nodes,
            store,
            raft,
            home: (role == ClusterRole::Home).then_some(home),
            first_officers: officers
                .appointment(&spec.name)
                .filter(|_| role == ClusterRole::Custodian),
            operator: OPERATOR.into(),
        },
    )?;
    let file = |name: &str| entity_dir.join(name);
    let cluster = ClusterLayout {
        role,
        name: spec.name.clone(),
        ca: file("ca.crt"),
        operator_cert: file("operator.crt"),
        operator_key: file("operator.key"),
        dir: entity_dir.clone(),
        nodes: layouts,
    };
    Ok((entity, cluster))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_deployment::config::Config;
    use quorate_deployment::pki::TrustStore;

    #[test]
    #[ignore = "slow"]
    fn a_laid_out_deployment_loads_and_everyone_trusts_everyone() {
        let tmp = tempfile::tempdir().unwrap();
        let layout = lay_out(&Topology::default_deployment(), tmp.path()).unwrap();
        assert_eq!(Layout::load(tmp.path()).unwrap(), layout);
        assert_eq!(layout.clusters.iter().map(|c| c.nodes.len()).sum::<usize>(), 21);
        let mut sockets = std::collections::BTreeSet::new();
        for cluster in &layout.clusters {
            for node in &cluster.nodes {
                let config = Config::load(&node.config).unwrap();
                assert_eq!(config.deployment, layout.deployment);
                let trust = TrustStore::load(&config.trust.own, &config.trust.dir).unwrap();
                assert_eq!(trust.custodians().len(), 6);
                assert_eq!(trust.authorities().len(), 2);
                for at in [
                    Some(node.peer),
                    Some(node.operator),
                    Some(node.health),
                    node.client,
                    node.registry,
                    node.audit,
                ]
                .into_iter()
                .flatten()
                {
                    assert!(sockets.insert(at), "{at} was given twice");
                }
            }
        }
        assert!(sockets.len() <= 21 * 5);
        for authority in &layout.authorities {
            let entity = Entity::open(&authority.dir).unwrap();
            assert_eq!(entity.descriptor.role, ClusterRole::Authority);
            entity.statement_key().unwrap();
            let trust = authority.dir.join("trust");
            let trust = TrustStore::load(&authority.dir.join("descriptor.json"), &trust).unwrap();
            assert_eq!(trust.custodians().len(), 6);
        }
        assert!(matches!(
            lay_out(&Topology::default_deployment(), tmp.path()),
            Err(LayoutError::Exists(_))
        ));
    }

    #[test]
    #[ignore = "slow"]
    fn nodes_listen_where_the_topology_says() {
        let tmp = tempfile::tempdir().unwrap();
        let mut topology = Topology::default_deployment();
        topology.homes[0].hosts = vec!["10.9.0.1".into(), "10.9.0.2".into(), "10.9.0.3".into()];
        let layout = lay_out(&topology, &tmp.path().join("d")).unwrap();
        let home: Vec<_> = layout.home().nodes.iter().map(|n| n.peer).collect();
        let wanted = [1, 2, 3].map(|n| SocketAddr::from(([10, 9, 0, n], OWN_HOST_PORT)));
        assert_eq!(home, wanted);
        let config = Config::load(&layout.home().nodes[2].config).unwrap();
        assert_eq!(config.listen.peer, wanted[2]);
        assert_eq!(layout.clusters[1].nodes[0].peer.ip().to_string(), "127.0.0.1");
        topology.homes[0].hosts[1] = "nowhere".into();
        let e = lay_out(&topology, &tmp.path().join("e")).unwrap_err();
        assert!(e.to_string().contains("\"nowhere\" is not an IP address"), "{e}");
    }
}
