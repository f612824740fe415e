//! A company's directory: its root keys, its descriptor, and whom it trusts.
//!
//! ```text
//!  ca.crt ca.key identity.key descriptor.json trust/
//!  operator.crt operator.key nodes/N.json node-N.token    (a home or custodian)
//!  statement.key authority.crt authority.key              (an identity authority)
//!  node-N/                                                (only if the node runs on this machine)
//! ```
//!
//! `ca.key` and `identity.key` stay offline. Nodes make their own keys: see [`super::enrolment`].

mod catch_up;
pub mod drill;
mod renew;
mod revoke;
#[cfg(test)]
mod tests;

use super::ca::{AUTHORITY_DAYS, Authority, BACKDATE, LOOPBACK_NAMES, PkiError};
use super::descriptor::{Body, Descriptor, DescriptorError, PublicKey, PublicPorts, public_key};
use super::enrolment::{EnrolError, NodeRequest};
use super::expiry::DAY_MS;
use super::files::encrypted::Protection;
use super::files::{self, Access, FileError};
use super::identity::{CertIdentity, CertRole};
use super::renewal::ISSUER_CERT;
use super::trust::TrustError;
use super::trust::bundle::{Bundle, Contents};
use crate::config::{CLUSTER_NODES_MAX, ClusterRole, HomeOptions, Listen, RaftOptions, StoreKind};
use ed25519_dalek::SigningKey;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AUTHORITY_KEYS_MAX, AuthorityKey, AuthorityKeys};
use quorate_authz::officers::Bootstrap;
use quorate_authz::periods::{KeyPeriod, PERIOD_DAYS};
use quorate_authz::unlock::AllowedSlots;
use quorate_core::crypto::labels::SIGN_AUTHORITY;
use quorate_core::crypto::sign as crypto;
use quorate_core::types::{AuthorityId, CustodianId, DeploymentId, NodeId, Secret};
use quorate_core::version::Build;
use rand::TryRng;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub const STATEMENT_KEY_DAYS: u64 = AUTHORITY_DAYS;
pub const STATEMENT_KEY: &str = "statement.key";
/// The new identity key, until [`Entity::replace_identity`] has published it.
pub const NEXT_IDENTITY_KEY: &str = "identity.key.next";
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
        "{role} {cluster} with {nodes} nodes: an identity authority has none, a home or custodian 1 to {CLUSTER_NODES_MAX}"
    )]
    Nodes { role: ClusterRole, cluster: String, nodes: usize },
    #[error("{0} is not an identity authority and has no statement key")]
    NoAuthority(String),
    #[error("{cluster} has or had a node {node}; node ids are never reused: choose a higher one")]
    NodeExists { cluster: String, node: NodeId },
    #[error("{cluster} has no node {node}; its nodes are: {known}")]
    NoNode { cluster: String, node: NodeId, known: String },
    #[error(
        "this directory lacks the present request of node {node}; run `quorate-node prepare {address}` on the node, and then `quorate {role} token DIR --node {node} --request REQUEST`"
    )]
    NoRequest { role: ClusterRole, node: NodeId, address: String },
    #[error("the descriptor of {0} is from another deployment, or signed with another key")]
    OtherIdentity(String),
    #[error(transparent)]
    Enrol(#[from] EnrolError),
    #[error(
        "nodes {0} and {1} have the same key; run `quorate-node prepare` in an empty directory for each node"
    )]
    SameKey(NodeId, NodeId),
    #[error(
        "nodes {0} and {1} would both listen on {2}; a node uses five consecutive ports, so run `quorate-node prepare` with another host or port"
    )]
    SamePort(NodeId, NodeId, String),
    #[error(
        "this key of node {node} was replaced, has expired, or is older than the CA; run `quorate-node prepare {address} --new-key` on the node (if that prints the same request, first delete issuer.key), and then `quorate {role} token DIR --node {node} --request REQUEST`"
    )]
    OldKey { role: ClusterRole, node: NodeId, address: String },
    #[error(
        "node {node} is at {address}, and the request has another address; run `quorate {role} move-node DIR --node {node}=REQUEST`"
    )]
    OtherAddress { role: ClusterRole, node: NodeId, address: String },
    #[error(
        "ca.crt is not the CA in descriptor.json; if `quorate {0} replace-ca DIR --yes` was interrupted, run it again"
    )]
    OtherCa(ClusterRole),
    #[error("the offered key period is refused: {0}")]
    Offer(String),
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
    pub request: NodeRequest,
}

impl NodeSpec {
    /// Describes a node whose other planes use the ports after its peer plane's.
    ///
    /// Only the health plane, which has no TLS, is limited to loopback.
    pub fn of_request(role: ClusterRole, id: NodeId, request: NodeRequest) -> Self {
        let wildcard = match request.host.contains(':') {
            true => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            false => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };
        let any = |offset: u16| SocketAddr::new(wildcard, request.port + offset);
        let is_home = role == ClusterRole::Home;
        let listen = Listen {
            peer: any(0),
            operator: any(1),
            health: (Ipv4Addr::LOCALHOST, request.port + 2).into(),
            client: is_home.then(|| any(3)),
            registry: (!is_home).then(|| any(3)),
            audit: (!is_home).then(|| any(4)),
        };
        let mut names = vec![request.host.clone()];
        names.extend(LOOPBACK_NAMES.map(String::from).into_iter().filter(|n| *n != request.host));
        Self { id, peer: request.address(), listen, names, request }
    }

    pub(super) fn host(&self) -> &str {
        self.peer.rsplit_once(':').map_or(&self.peer, |(host, _)| host)
    }

    pub(super) fn public_ports(&self) -> PublicPorts {
        let port = |plane: Option<SocketAddr>| plane.map(|at| at.port());
        let Listen { client, registry, audit, .. } = self.listen;
        PublicPorts { client: port(client), registry: port(registry), audit: port(audit) }
    }

    fn ports(&self) -> impl Iterator<Item = u16> {
        let Listen { peer, operator, health, client, registry, audit } = self.listen;
        let all = [peer, operator, health].into_iter().chain(client).chain(registry).chain(audit);
        all.map(|at| at.port()).filter(|port| *port != 0)
    }
}

/// Refuses two nodes that share a key, or a port of one host.
pub(super) fn check_distinct(a: &NodeSpec, b: &NodeSpec) -> Result<(), EntityError> {
    if a.request.issuer_key == b.request.issuer_key {
        return Err(EntityError::SameKey(a.id, b.id));
    }
    match a.ports().find(|port| a.host() == b.host() && b.ports().any(|other| other == *port)) {
        Some(port) => Err(EntityError::SamePort(a.id, b.id, format!("{}:{port}", a.host()))),
        None => Ok(()),
    }
}

#[derive(Clone, Debug)]
pub struct EntitySpec {
    pub deployment: DeploymentId,
    pub role: ClusterRole,
    pub id: String,
    pub jurisdiction: String,
    pub legal_entity: String,
    /// Home only.
    pub service_name: Option<String>,
    pub provider: String,
    pub network: String,
    pub contact: Option<String>,
    /// Empty for an identity authority.
    pub nodes: Vec<NodeSpec>,
    pub store: StoreKind,
    pub raft: RaftOptions,
    /// Home only; defaults when absent.
    pub home: Option<HomeOptions>,
    pub key_slots: AllowedSlots,
    /// Custodian only.
    pub first_officers: Option<Bootstrap>,
    /// The name of the person who gets the first operator certificate.
    pub operator: String,
}

/// An entity's directory with its CA and identity key loaded.
#[derive(Debug)]
pub struct Entity {
    pub dir: PathBuf,
    pub descriptor: Descriptor,
    authority: Authority,
    pub(super) identity: SigningKey,
}

pub fn new_deployment() -> Result<DeploymentId, EntityError> {
    let mut id = [0u8; 16];
    rand::rngs::SysRng.try_fill_bytes(&mut id).map_err(|e| EntityError::Random(e.to_string()))?;
    Ok(DeploymentId(id))
}

/// Describes a statement key that is valid from now, backdated like a certificate.
fn statement_key(version: u32, public: PublicKey) -> AuthorityKey {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let not_before_ms = ms(now.unwrap_or_default()).saturating_sub(ms(BACKDATE));
    AuthorityKey {
        version,
        public,
        not_before_ms,
        not_after_ms: not_before_ms + STATEMENT_KEY_DAYS * 86_400_000,
    }
}

/// Like [`init_protected`] without passphrases, for trials and tests.
pub fn init(dir: &Path, spec: &EntitySpec) -> Result<Entity, EntityError> {
    init_protected(dir, spec, &Protection::NONE, &Protection::NONE)
}

/// Creates an entity in `dir`. Never overwrites existing keys.
///
/// `root` protects the root keys, and `online` the first operator's or an authority's other keys.
/// It writes `descriptor.json` last, and can be repeated until that file exists.
pub fn init_protected(
    dir: &Path,
    spec: &EntitySpec,
    root: &Protection,
    online: &Protection,
) -> Result<Entity, EntityError> {
    if spec.nodes.is_empty() != (spec.role == ClusterRole::Authority)
        || spec.nodes.len() > CLUSTER_NODES_MAX
    {
        return Err(EntityError::Nodes {
            role: spec.role,
            cluster: spec.id.clone(),
            nodes: spec.nodes.len(),
        });
    }
    for (i, node) in spec.nodes.iter().enumerate() {
        spec.nodes[..i].iter().try_for_each(|other| check_distinct(other, node))?;
        node.request.require_sealed(spec.key_slots.kinds()[0])?;
    }
    let path = dir.join("descriptor.json");
    if path.exists() {
        return Err(FileError::Exists { path }.into());
    }
    files::make_dir(dir)?;
    let authority = ensure_ca(dir, spec, root)?;
    let identity = files::ensure_signing_key(&dir.join("identity.key"), root)?;
    let first_node = spec.nodes.first().filter(|_| spec.role == ClusterRole::Custodian);
    let first_period =
        first_node.zip(CustodianId::new(&spec.id).ok()).map(|(node, custodian)| KeyPeriod {
            custodian,
            number: 1,
            log_key: node.request.log_key,
            witness_key: node.request.witness_key,
            identity_key: public_key(&identity),
            until_ms: quorate_platform::now_ms() + PERIOD_DAYS * DAY_MS,
            descriptor_revision: 1,
            charter_revision: 0,
        });
    let mut statement_keys = Vec::new();
    if spec.role == ClusterRole::Authority {
        let key = files::ensure_signing_key(&dir.join(STATEMENT_KEY), online)?;
        statement_keys.push(statement_key(1, public_key(&key)));
    }
    let body = Body {
        deployment: spec.deployment,
        role: spec.role,
        id: spec.id.clone(),
        revision: 1,
        level: Build::current().level_max,
        jurisdiction: spec.jurisdiction.clone(),
        legal_entity: spec.legal_entity.clone(),
        service_name: spec.service_name.clone(),
        provider: spec.provider.clone(),
        network: spec.network.clone(),
        contact: spec.contact.clone(),
        ca_pem: authority.cert_pem().to_owned(),
        retired_cas: Default::default(),
        identity_key: public_key(&identity),
        former_identities: Vec::new(),
        first_period,
        period: None,
        retired_periods: Vec::new(),
        issuers_from: Default::default(),
        retired_issuers: Vec::new(),
        endpoints: spec.nodes.iter().map(|n| (n.id, n.peer.clone())).collect(),
        ports: spec.nodes.iter().map(|n| (n.id, n.public_ports())).collect(),
        first_officers: spec.first_officers.clone(),
        removed_nodes: Default::default(),
        revoked_people: Default::default(),
        key_slots: spec.key_slots.clone(),
        statement_keys,
        rotations: Vec::new(),
        ignorable: Default::default(),
    };
    let descriptor = Descriptor::sign(body, &identity)?;
    let interrupted = Bundle::accepted(&dir.join("trust"), &descriptor).ok();
    // An entity that trusts others is in use, and has only lost its descriptor.
    if interrupted.as_ref().is_some_and(|bundle| bundle.members.len() > 1) {
        return Err(FileError::Exists { path: dir.join("identity.key") }.into());
    }
    let mut first = Contents {
        charter: None,
        endorsement: None,
        issuer: spec.id.clone(),
        issued_ms: quorate_platform::now_ms()
            .max(interrupted.map_or(0, |bundle| bundle.issued_ms + 1)),
        members: Default::default(),
        people: Vec::new(),
    };
    first.add(&descriptor)?;
    first.sign(&identity)?.write_to(&dir.join("trust"))?;
    let entity = Entity { dir: dir.to_owned(), descriptor, authority, identity };
    match spec.role {
        ClusterRole::Authority => entity.issue_authority()?,
        ClusterRole::Home | ClusterRole::Custodian => {
            entity.appoint_first_operator(&spec.operator, online)?
        }
    }
    entity.record_founding_nodes(spec)?;
    entity.descriptor.save(&path)?;
    Ok(entity)
}

/// Loads the CA, after creating it if it has no key yet.
fn ensure_ca(dir: &Path, spec: &EntitySpec, root: &Protection) -> Result<Authority, PkiError> {
    let (cert, key) = (dir.join("ca.crt"), dir.join("ca.key"));
    if !key.exists() {
        let (authority, pem) = Authority::generate(spec.deployment, spec.role, &spec.id)?;
        files::replace(&cert, authority.cert_pem().as_bytes(), Access::Public)?;
        root.replace(&key, pem.as_bytes())?;
    }
    Authority::load(spec.deployment, spec.role, &spec.id, &cert, &key)
}

/// Loads the newest statement key that `own` names. It needs no root key.
pub fn read_statement_key(dir: &Path, own: &Descriptor) -> Result<SigningKey, EntityError> {
    let named = own.statement_keys.last();
    let named = named.ok_or_else(|| EntityError::NoAuthority(own.id.clone()))?;
    let path = dir.join(STATEMENT_KEY);
    // After an interrupted rotation, the current key still has its temporary name.
    let next = dir.join(STATEMENT_KEY_NEXT);
    for path in [&path, &next].into_iter().filter(|p| p.exists()) {
        let key = files::read_signing_key(path)?;
        if public_key(&key).0 == named.public.0 {
            return Ok(key);
        }
    }
    let what = "not the newest statement key that descriptor.json names".into();
    Err(FileError::Content { path, what }.into())
}

impl Entity {
    /// Loads the root keys, and finishes an interrupted [`Self::publish`].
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
        let entity = Self { dir: dir.to_owned(), descriptor, authority, identity };
        let own = &entity.descriptor;
        if entity.accepted().is_ok_and(|b| b.members[&b.issuer].descriptor.revision < own.revision)
        {
            entity.trust(own)?;
        }
        Ok(entity)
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

    /// Issues or renews an identity authority's client certificate for registry planes.
    pub fn issue_authority(&self) -> Result<(), EntityError> {
        let (deployment, cluster) = (self.descriptor.deployment, self.descriptor.id.clone());
        let who = CertIdentity { deployment, role: CertRole::Authority, cluster, node: 1 };
        let issued = self.authority.issue(&who, &[])?;
        let (cert, key) = (self.dir.join("authority.crt"), self.dir.join("authority.key"));
        self.protection_of(STATEMENT_KEY)?.replace(&key, issued.key_pem.as_bytes())?;
        Ok(files::replace(&cert, issued.cert_pem.as_bytes(), Access::Public)?)
    }

    /// Returns the protection of a key's file, or that of `identity.key` if the file is lost.
    pub(super) fn protection_of(&self, name: &str) -> Result<Protection, FileError> {
        let paths = [name, "identity.key"].map(|name| self.dir.join(name));
        let found = paths.iter().find_map(|path| Protection::of(path).transpose());
        found.unwrap_or_else(|| Err(files::content(&paths[1], "the file is missing")))
    }

    fn authority_id(&self) -> Result<AuthorityId, EntityError> {
        let record = self.descriptor.authority();
        let record = record.ok_or_else(|| EntityError::NoAuthority(self.descriptor.id.clone()))?;
        Ok(record.id)
    }

    /// Loads the newest statement key that this identity authority's descriptor names.
    pub fn statement_key(&self) -> Result<SigningKey, EntityError> {
        read_statement_key(&self.dir, &self.descriptor)
    }

    /// Generates a statement key and publishes it in a new revision of the descriptor.
    ///
    /// Old keys stay valid until they expire, for statements in transit. `forget` revokes them.
    pub fn rotate_statement_key(&mut self, forget: bool) -> Result<(), EntityError> {
        self.authority_id()?;
        let path = self.dir.join(STATEMENT_KEY);
        let next = self.dir.join(STATEMENT_KEY_NEXT);
        // Resume an interrupted rotation.
        let key = files::ensure_signing_key(&next, &self.protection_of(STATEMENT_KEY)?)?;
        let public = public_key(&key);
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
        self.issue_authority()?;
        std::fs::rename(&next, &path).map_err(|source| FileError::Io { path, source })?;
        Ok(())
    }

    /// Signs `body` as the next revision and writes it here and to every node's directory.
    pub fn publish(&mut self, mut body: Body) -> Result<Skipped, EntityError> {
        body.revision = self.descriptor.revision + 1;
        body.date_retired_issuers(&self.descriptor, quorate_platform::now_ms());
        self.sign_and_store(body)
    }

    pub(super) fn sign_and_store(&mut self, body: Body) -> Result<Skipped, EntityError> {
        self.store(Descriptor::sign(body, &self.identity)?)
    }

    fn store(&mut self, next: Descriptor) -> Result<Skipped, EntityError> {
        let mut trusted = self.draft()?;
        trusted.add(&next)?;
        // A descriptor that fits into no bundle must not be saved.
        trusted.clone().sign(&self.identity)?;
        self.descriptor = next;
        self.descriptor.save(&self.dir.join("descriptor.json"))?;
        let mut skipped = self.accept(trusted)?;
        skipped.extend(
            self.update_nodes(|dir| Ok(self.descriptor.save(&dir.join("descriptor.json"))?))?,
        );
        Ok(skipped)
    }

    /// Loads the bundle of everybody whom this entity trusts.
    pub fn accepted(&self) -> Result<Bundle, EntityError> {
        Ok(Bundle::accepted(&self.dir.join("trust"), &self.descriptor)?)
    }

    /// Starts the next bundle, with the entities that are trusted now.
    pub fn draft(&self) -> Result<Contents, EntityError> {
        let mut draft = (*self.accepted()?).clone();
        draft.issued_ms = quorate_platform::now_ms().max(draft.issued_ms + 1);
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

    /// Continues after errors, because a node's broken disk must not prevent its replacement.
    pub(super) fn update_nodes(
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
            // A node that is only prepared gets everything from its token.
            let is_enrolled = path.join(ISSUER_CERT).try_exists().unwrap_or(true);
            if name.starts_with("node-") && path.is_dir() && is_enrolled {
                out.push(path);
            }
        }
        out.sort();
        Ok(out)
    }
}
