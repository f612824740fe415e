//! Creates all keys, certificates and configurations of one entity.
//!
//! ```text
//!  DIR/ca.crt ca.key identity.key log.key witness.key descriptor.json operator.crt operator.key trust/
//!  DIR/ca.crt ca.key identity.key statement.key descriptor.json authority.crt authority.key trust/   (an authority)
//!  DIR/node-N/ node.crt node.key ca.crt root.key descriptor.json trust/ config.toml
//!              (home: client-plane.crt client-plane.key policy.toml)
//!              (custodian: log.key witness.key)
//! ```
//!
//! Only a node's directory is copied to its machine, so `ca.key` and `identity.key` stay offline.
//! The identity key is needed only to sign descriptors and bundles. All nodes of a custodian share the log
//! and witness keys, because any of them can become leader and sign. An identity authority has no
//! nodes: its tool holds the statement key and a client certificate.

use super::ca::{Authority, BACKDATE, PkiError};
use super::descriptor::{Body, Descriptor, DescriptorError, PublicKey};
use super::files::{self, Access, FileError};
use super::identity::{CertIdentity, CertRole};
use super::trust::TrustError;
use super::trust::bundle::{Bundle, Contents, Purpose};
use crate::clock::system_clock;
use crate::config::{
    CONFIG_FORMAT, ClusterNode, ClusterRole, Config, HomeOptions, KeyProvider, Keys, Limits,
    Listen, Pkcs11, RaftOptions, Store, StoreKind, Tls, Trust,
};
use ed25519_dalek::SigningKey;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AUTHORITY_KEYS_MAX, AuthorityKey, AuthorityKeys};
use quorate_core::crypto::labels::SIGN_AUTHORITY;
use quorate_core::crypto::sign as crypto;
use quorate_core::types::{AuthorityId, DeploymentId, NodeId, Secret};
use rand::TryRng;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub const STATEMENT_KEY_DAYS: u64 = 366;
const STATEMENT_KEY: &str = "statement.key";
/// The new statement key during a rotation.
const STATEMENT_KEY_NEXT: &str = "statement.key.next";

#[derive(Debug, thiserror::Error)]
pub enum EntityError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Descriptor(#[from] DescriptorError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("the system's random generator failed: {0}")]
    Random(String),
    #[error(
        "{role} {cluster} with {nodes} nodes: an identity authority has none, a home or custodian at least one"
    )]
    Nodes { role: ClusterRole, cluster: String, nodes: usize },
    #[error("{0} is not an identity authority and has no statement key")]
    NoAuthority(String),
    #[error("{cluster} has or had a node {node}; node ids are never reused: choose a higher one")]
    NodeExists { cluster: String, node: NodeId },
    #[error("{cluster} has no node {node}")]
    NoNode { cluster: String, node: NodeId },
}

/// Why some nodes' directories were not updated. The change itself is complete.
pub type Skipped = Vec<EntityError>;

#[derive(Clone, Debug)]
pub struct NodeSpec {
    pub id: NodeId,
    /// The advertised peer address, `host:port`.
    pub peer: String,
    pub listen: Listen,
    /// DNS names and IP addresses for the certificates of the client and operator planes.
    pub names: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct EntitySpec {
    pub deployment: DeploymentId,
    pub role: ClusterRole,
    pub id: String,
    pub jurisdiction: String,
    pub legal_entity: String,
    pub provider: String,
    pub network: String,
    /// Empty for an identity authority.
    pub nodes: Vec<NodeSpec>,
    pub store: StoreKind,
    pub raft: RaftOptions,
    /// Home only; defaults when absent.
    pub home: Option<HomeOptions>,
    pub key_provider: KeyProvider,
}

/// An entity's directory with its CA and identity key loaded.
#[derive(Debug)]
pub struct Entity {
    pub dir: PathBuf,
    pub descriptor: Descriptor,
    authority: Authority,
    identity: SigningKey,
}

pub fn new_deployment() -> Result<DeploymentId, EntityError> {
    let mut id = [0u8; 16];
    fill(&mut id)?;
    Ok(DeploymentId(id))
}

fn fill(bytes: &mut [u8]) -> Result<(), EntityError> {
    rand::rngs::SysRng.try_fill_bytes(bytes).map_err(|e| EntityError::Random(e.to_string()))
}

fn new_secret() -> Result<Secret<32>, EntityError> {
    let mut bytes = [0u8; 32];
    fill(&mut bytes)?;
    Ok(Secret::take(&mut bytes))
}

fn new_signing_key(path: &Path) -> Result<SigningKey, EntityError> {
    let seed = new_secret()?;
    files::create_secret32(path, &seed)?;
    Ok(SigningKey::from_bytes(seed.expose()))
}

/// Describes a statement key that is valid from now, backdated like a certificate.
fn statement_key(version: u32, public: PublicKey) -> AuthorityKey {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let not_before_ms = ms(now.unwrap_or_default()).saturating_sub(ms(BACKDATE));
    AuthorityKey {
        version,
        public: quorate_core::types::PublicKey(public.0),
        not_before_ms,
        not_after_ms: not_before_ms + STATEMENT_KEY_DAYS * 86_400_000,
    }
}

/// Creates an entity in `dir`. Never overwrites existing keys.
pub fn init(dir: &Path, spec: &EntitySpec) -> Result<Entity, EntityError> {
    if spec.nodes.is_empty() != (spec.role == ClusterRole::Authority) {
        return Err(EntityError::Nodes {
            role: spec.role,
            cluster: spec.id.clone(),
            nodes: spec.nodes.len(),
        });
    }
    files::make_dir(dir)?;
    let (authority, ca_key) = Authority::generate(spec.deployment, spec.role, &spec.id)?;
    files::create(&dir.join("ca.key"), ca_key.as_bytes(), Access::Secret)?;
    files::create(&dir.join("ca.crt"), authority.cert_pem().as_bytes(), Access::Public)?;
    let identity = new_signing_key(&dir.join("identity.key"))?;
    let extra = |of: ClusterRole, name: &str| -> Result<Option<PublicKey>, EntityError> {
        Ok(match spec.role == of {
            true => Some(PublicKey::of(&new_signing_key(&dir.join(name))?)),
            false => None,
        })
    };
    let body = Body {
        deployment: spec.deployment,
        role: spec.role,
        id: spec.id.clone(),
        revision: 1,
        jurisdiction: spec.jurisdiction.clone(),
        legal_entity: spec.legal_entity.clone(),
        provider: spec.provider.clone(),
        network: spec.network.clone(),
        ca_pem: authority.cert_pem().to_owned(),
        identity_key: PublicKey::of(&identity),
        log_key: extra(ClusterRole::Custodian, "log.key")?,
        witness_key: extra(ClusterRole::Custodian, "witness.key")?,
        endpoints: spec.nodes.iter().map(|n| (n.id, n.peer.clone())).collect(),
        statement_keys: match extra(ClusterRole::Authority, STATEMENT_KEY)? {
            Some(key) => vec![statement_key(1, key)],
            None => Vec::new(),
        },
        rotations: Vec::new(),
    };
    let descriptor = Descriptor::sign(body, &identity)?;
    descriptor.save(&dir.join("descriptor.json"))?;
    let mut first = Contents {
        purpose: Purpose::Accepted,
        issuer: spec.id.clone(),
        issued_ms: system_clock()(),
        members: Default::default(),
    };
    first.add(&descriptor)?;
    first.sign(&identity)?.write_to(&dir.join("trust"))?;
    let entity = Entity { dir: dir.to_owned(), descriptor, authority, identity };
    match spec.role {
        ClusterRole::Authority => entity.issue_authority()?,
        ClusterRole::Home | ClusterRole::Custodian => entity.issue_operator(1, "operator")?,
    }
    let all: Vec<ClusterNode> =
        spec.nodes.iter().map(|n| ClusterNode { id: n.id, peer: n.peer.clone() }).collect();
    for node in &spec.nodes {
        entity.write_node(
            node,
            &all,
            spec.store,
            &spec.raft,
            spec.home.as_ref(),
            (spec.key_provider, None),
        )?;
    }
    Ok(entity)
}

/// Writes the address of `moved` into the configuration in `dir`, if that changes it.
fn write_address(dir: &Path, moved: &NodeSpec) -> Result<(), EntityError> {
    let path = dir.join("config.toml");
    // `Config::load` would make the paths absolute.
    let mut config: Config = toml::from_str(&String::from_utf8_lossy(&files::read(&path)?))
        .map_err(|e| FileError::Content { path: path.clone(), what: e.message().into() })?;
    let before = config.to_toml();
    for node in config.nodes.iter_mut().filter(|node| node.id == moved.id) {
        node.peer.clone_from(&moved.peer);
    }
    if config.node == moved.id {
        let Listen { peer, client, registry, audit, .. } = &mut config.listen;
        for plane in [client, registry, audit].into_iter().flatten() {
            if plane.ip() == peer.ip() && !plane.ip().is_loopback() {
                plane.set_ip(moved.listen.peer.ip());
            }
        }
        *peer = moved.listen.peer;
    }
    let after = config.to_toml();
    if after != before {
        files::replace(&path, after.as_bytes(), Access::Public)?;
    }
    Ok(())
}

impl Entity {
    pub fn open(dir: &Path) -> Result<Self, EntityError> {
        let descriptor = Descriptor::load(&dir.join("descriptor.json"))?;
        let authority = Authority::load(
            descriptor.deployment,
            descriptor.role,
            &descriptor.id,
            &dir.join("ca.crt"),
            &dir.join("ca.key"),
        )?;
        let identity = files::read_signing_key(&dir.join("identity.key"))?;
        Ok(Self { dir: dir.to_owned(), descriptor, authority, identity })
    }

    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    pub fn node_dir(&self, node: NodeId) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    pub fn config_path(&self, node: NodeId) -> PathBuf {
        self.node_dir(node).join("config.toml")
    }

    fn who(&self, role: CertRole, node: u64) -> CertIdentity {
        CertIdentity {
            deployment: self.descriptor.deployment,
            role,
            cluster: self.descriptor.id.clone(),
            node,
        }
    }

    /// Issues an operator's certificate as `NAME.crt` and `NAME.key` in the entity's directory.
    pub fn issue_operator(&self, number: u64, name: &str) -> Result<(), EntityError> {
        self.issue_to(&self.dir, name, &self.who(CertRole::Operator, number), &[])
    }

    fn issue_to(
        &self,
        dir: &Path,
        stem: &str,
        who: &CertIdentity,
        names: &[String],
    ) -> Result<(), EntityError> {
        let issued = self.authority.issue(who, names)?;
        Ok(issued.write(&dir.join(format!("{stem}.crt")), &dir.join(format!("{stem}.key")))?)
    }

    /// Issues or renews an identity authority's client certificate for registry planes.
    pub fn issue_authority(&self) -> Result<(), EntityError> {
        self.issue_to(&self.dir, "authority", &self.who(CertRole::Authority, 1), &[])
    }

    fn authority_id(&self) -> Result<AuthorityId, EntityError> {
        let record = self.descriptor.authority();
        let record = record.ok_or_else(|| EntityError::NoAuthority(self.descriptor.id.clone()))?;
        Ok(record.id)
    }

    /// Loads the newest statement key that this identity authority's descriptor names.
    pub fn statement_key(&self) -> Result<SigningKey, EntityError> {
        let named = self.descriptor.statement_keys.last();
        let named = named.ok_or_else(|| EntityError::NoAuthority(self.descriptor.id.clone()))?;
        let path = self.dir.join(STATEMENT_KEY);
        // After an interrupted rotation, the current key still has its temporary name.
        let next = self.dir.join(STATEMENT_KEY_NEXT);
        for path in [&path, &next].into_iter().filter(|p| p.exists()) {
            let key = files::read_signing_key(path)?;
            if PublicKey::of(&key).0 == named.public.0 {
                return Ok(key);
            }
        }
        let what = "not the newest statement key that descriptor.json names".into();
        Err(FileError::Content { path, what }.into())
    }

    /// Generates a statement key and publishes it in a new revision of the descriptor.
    ///
    /// Old keys stay valid until they expire, for statements in transit. `forget` revokes them.
    pub fn rotate_statement_key(&mut self, forget: bool) -> Result<(), EntityError> {
        self.statement_key()?;
        let path = self.dir.join(STATEMENT_KEY);
        let next = self.dir.join(STATEMENT_KEY_NEXT);
        // Resume an interrupted rotation.
        let key = match next.exists() {
            true => files::read_signing_key(&next)?,
            false => new_signing_key(&next)?,
        };
        let public = PublicKey::of(&key);
        let newest = self.descriptor.statement_keys.last();
        if newest.is_none_or(|k| k.public.0 != public.0) {
            let mut body = (*self.descriptor).clone();
            let next = statement_key(newest.map_or(0, |k| k.version) + 1, public);
            let now = next.not_before_ms;
            let keys = &mut body.statement_keys;
            keys.retain(|k| !forget && now < k.not_after_ms);
            if keys.len() == AUTHORITY_KEYS_MAX {
                keys.remove(0);
            }
            keys.push(next);
            let statement = AuthorityKeys {
                authority: self.authority_id()?,
                key: next,
                oldest: keys[0].version,
            };
            let by = crypto::SigningKey::from_seed(&Secret::take(&mut self.identity.to_bytes()));
            let deployment = &self.descriptor.deployment;
            let signed = Envelope::sign(SIGN_AUTHORITY, deployment, &statement, &[&by]);
            if body.rotations.len() == AUTHORITY_KEYS_MAX {
                body.rotations.remove(0);
            }
            body.rotations.push(signed);
            self.publish(body)?;
        }
        std::fs::rename(&next, &path).map_err(|source| FileError::Io { path, source })?;
        Ok(())
    }

    /// Renews a node's certificates. A running node loads them within two seconds.
    pub fn renew(&self, node: NodeId, names: &[String]) -> Result<(), EntityError> {
        let dir = self.node_dir(node);
        let role = CertRole::from(self.descriptor.role);
        self.issue_to(&dir, "node", &self.who(role, node), names)?;
        if self.descriptor.role == ClusterRole::Home {
            self.issue_to(&dir, "client-plane", &self.who(CertRole::ClientPlane, node), names)?;
        }
        Ok(())
    }

    /// Creates a new node's directory and adds its endpoint to the descriptor.
    ///
    /// # Errors
    /// [`EntityError::NodeExists`] for an id that is or was in use.
    pub fn add_node(&mut self, node: &NodeSpec, like: &Config) -> Result<Skipped, EntityError> {
        let known = self.descriptor.endpoints.contains_key(&node.id);
        if known || self.node_dir(node.id).exists() {
            return Err(EntityError::NodeExists {
                cluster: self.descriptor.id.clone(),
                node: node.id,
            });
        }
        let mut body = (*self.descriptor).clone();
        body.endpoints.insert(node.id, node.peer.clone());
        let skipped = self.publish(body)?;
        // No `nodes`: a joining node waits to be added and never forms a cluster by itself.
        self.write_node(
            node,
            &[],
            like.store.kind,
            &like.raft,
            like.home.as_ref(),
            (like.keys.provider, like.keys.pkcs11.clone()),
        )?;
        // A home node does not start without its own copy of the policy.
        if let Some(policy) = like.trust.policy.as_deref().filter(|p| p.exists()) {
            let text = std::fs::read(policy)
                .map_err(|source| FileError::Io { path: policy.to_owned(), source })?;
            let path = self.node_dir(node.id).join("policy.toml");
            files::replace(&path, &text, Access::Public)?;
        }
        Ok(skipped)
    }

    /// Gives a node a new address in its certificates, the configurations and the descriptor.
    ///
    /// Of `node.listen`, only the peer plane is used. The other planes keep their ports.
    pub fn move_node(&mut self, node: &NodeSpec) -> Result<Skipped, EntityError> {
        let mut body = (*self.descriptor).clone();
        if body.endpoints.insert(node.id, node.peer.clone()).is_none() {
            return Err(EntityError::NoNode { cluster: body.id, node: node.id });
        }
        write_address(&self.node_dir(node.id), node)?;
        self.renew(node.id, &node.names)?;
        let mut skipped = self.publish(body)?;
        skipped.extend(self.update_nodes(|dir| write_address(dir, node))?);
        Ok(skipped)
    }

    /// Signs `body` as the next revision and writes it here and to every node's directory.
    pub fn publish(&mut self, mut body: Body) -> Result<Skipped, EntityError> {
        let mut trusted = self.draft()?;
        body.revision = self.descriptor.revision + 1;
        let next = Descriptor::sign(body, &self.identity)?;
        trusted.add(&next)?;
        self.descriptor = next;
        self.descriptor.save(&self.dir.join("descriptor.json"))?;
        let mut skipped = self.accept(trusted)?;
        skipped.extend(
            self.update_nodes(|dir| Ok(self.descriptor.save(&dir.join("descriptor.json"))?))?,
        );
        Ok(skipped)
    }

    /// Replaces the CA, which invalidates all certificates. The caller must issue new ones.
    ///
    /// Keeps the old descriptor, which verifies earlier backups and disclosure results.
    pub fn replace_ca(&mut self) -> Result<Skipped, EntityError> {
        let former = format!("descriptor-{}.json", self.descriptor.revision);
        self.descriptor.save(&self.dir.join(former))?;
        let mut body = (*self.descriptor).clone();
        let (authority, key) = Authority::generate(body.deployment, body.role, &body.id)?;
        body.ca_pem = authority.cert_pem().to_owned();
        let mut skipped = self.publish(body)?;
        self.authority = authority;
        let write = |dir: &Path| {
            files::replace(&dir.join("ca.crt"), self.descriptor.ca_pem.as_bytes(), Access::Public)
        };
        files::replace(&self.dir.join("ca.key"), key.as_bytes(), Access::Secret)?;
        write(&self.dir)?;
        skipped.extend(self.update_nodes(|dir| Ok(write(dir)?))?);
        Ok(skipped)
    }

    /// Loads the bundle of everybody whom this entity trusts.
    pub fn accepted(&self) -> Result<Bundle, EntityError> {
        Ok(Bundle::accepted(&self.dir.join("trust"), &self.descriptor)?)
    }

    /// Starts the next bundle, with the entities that are trusted now.
    pub fn draft(&self) -> Result<Contents, EntityError> {
        let mut draft = (*self.accepted()?).clone();
        draft.issued_ms = system_clock()().max(draft.issued_ms + 1);
        Ok(draft)
    }

    /// Trusts exactly the members of `draft`, here and at all nodes whose directories are here.
    pub fn accept(&self, draft: Contents) -> Result<Skipped, EntityError> {
        let bundle = draft.sign(&self.identity)?;
        bundle.write_to(&self.dir.join("trust"))?;
        self.update_nodes(|dir| Ok(bundle.write_to(&dir.join("trust"))?))
    }

    /// Accepts one more entity, or its next descriptor.
    pub fn trust(&self, other: &Descriptor) -> Result<Skipped, EntityError> {
        self.accept(self.draft_with(std::slice::from_ref(other))?)
    }

    /// Like [`Self::draft`], with `more` descriptors.
    pub fn draft_with(&self, more: &[Descriptor]) -> Result<Contents, EntityError> {
        let mut draft = self.draft()?;
        more.iter().try_for_each(|descriptor| draft.add(descriptor))?;
        Ok(draft)
    }

    /// Signs a bundle for others, with the trusted entities and `more`. Trust does not change.
    pub fn offer(&self, more: &[Descriptor]) -> Result<Bundle, EntityError> {
        Ok(Contents { purpose: Purpose::Offered, ..self.draft_with(more)? }.sign(&self.identity)?)
    }

    /// Continues after errors, because a node's broken disk must not prevent its replacement.
    fn update_nodes(
        &self,
        update: impl Fn(&Path) -> Result<(), EntityError>,
    ) -> Result<Skipped, EntityError> {
        Ok(self.node_dirs()?.iter().filter_map(|dir| update(dir).err()).collect())
    }

    fn node_dirs(&self) -> Result<Vec<PathBuf>, EntityError> {
        let io = |source| FileError::Io { path: self.dir.clone(), source };
        let mut out = Vec::new();
        for e in std::fs::read_dir(&self.dir).map_err(io)? {
            let path = e.map_err(io)?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.starts_with("node-") && path.is_dir() {
                out.push(path);
            }
        }
        out.sort();
        Ok(out)
    }

    fn write_node(
        &self,
        node: &NodeSpec,
        all: &[ClusterNode],
        store: StoreKind,
        raft: &RaftOptions,
        home: Option<&HomeOptions>,
        (provider, pkcs11): (KeyProvider, Option<Pkcs11>),
    ) -> Result<(), EntityError> {
        let dir = self.node_dir(node.id);
        files::make_dir(&dir)?;
        self.accepted()?.write_to(&dir.join("trust"))?;
        let key_file = (provider == KeyProvider::KeyFile).then(|| PathBuf::from("root.key"));
        if let Some(name) = &key_file {
            files::create_secret32(&dir.join(name), &new_secret()?)?;
        }
        files::create(&dir.join("ca.crt"), self.authority.cert_pem().as_bytes(), Access::Public)?;
        self.descriptor.save(&dir.join("descriptor.json"))?;
        self.renew(node.id, &node.names)?;
        let is_home = self.descriptor.role == ClusterRole::Home;
        if !is_home {
            for name in ["log.key", "witness.key"] {
                let secret = files::read_secret32(&self.dir.join(name))?;
                files::create_secret32(&dir.join(name), &secret)?;
            }
        }
        let custodian_file = |name: &str| (!is_home).then(|| PathBuf::from(name));
        let home_file = |name: &str| is_home.then(|| PathBuf::from(name));
        let config = Config {
            format: CONFIG_FORMAT,
            role: self.descriptor.role,
            deployment: self.descriptor.deployment,
            cluster: self.descriptor.id.clone(),
            node: node.id,
            data_dir: "data".into(),
            listen: node.listen.clone(),
            tls: Tls {
                cert: "node.crt".into(),
                key: "node.key".into(),
                ca: "ca.crt".into(),
                client_cert: home_file("client-plane.crt"),
                client_key: home_file("client-plane.key"),
            },
            keys: Keys {
                provider,
                key_file,
                pkcs11,
                log_key: custodian_file("log.key"),
                witness_key: custodian_file("witness.key"),
                rotation: None,
            },
            trust: Trust {
                own: "descriptor.json".into(),
                dir: "trust".into(),
                policy: (self.descriptor.role == ClusterRole::Home).then(|| "policy.toml".into()),
            },
            nodes: all.to_vec(),
            store: Store { kind: store },
            raft: raft.clone(),
            home: is_home.then(|| home.cloned().unwrap_or_default()),
            possession: None,
            webhook: None,
            retention: None,
            limits: Limits::default(),
            file_hash: [0; 32],
        };
        files::create(&dir.join("config.toml"), config.to_toml().as_bytes(), Access::Public)?;
        Ok(())
    }
}
