//! The descriptors that a node trusts: its own and those in the trust directory.

pub mod bundle;
pub mod history;
pub mod revisions;
pub mod updates;

use super::descriptor::{Descriptor, DescriptorError, PublicKey};
use super::files::FileError;
use crate::config::ClusterRole;
use bundle::Bundle;
use parking_lot::{Mutex, RwLock};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AuthorityRecord;
use quorate_authz::periods::CustodianKeys;
use quorate_core::types::{CustodianId, DeploymentId, HomeId, NodeId};
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub const TRUST_ENTRIES_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error(transparent)]
    Descriptor(#[from] DescriptorError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("descriptor of {id} belongs to deployment {got}, but this is {own}")]
    Deployment { id: String, got: DeploymentId, own: DeploymentId },
    #[error(
        "{id} is trusted with identity key {known}, but the new descriptor has {got}: not the \
         same entity. A new identity key needs a revision of the charter: `quorate setup revise`"
    )]
    Identity { id: String, known: PublicKey, got: PublicKey },
    #[error("{id}: revision {got} is older than the trusted {known}; ask for the newest")]
    Older { id: String, known: u64, got: u64 },
    #[error("revision {revision} of the descriptor of {id} is refused: {reason}")]
    Update { id: String, revision: u64, reason: &'static str },
    #[error("{id}: the CA certificate cannot be used: {reason}")]
    Ca { id: String, reason: String },
    #[error("{dir}: more than {TRUST_ENTRIES_MAX} descriptors")]
    TooMany { dir: PathBuf },
    #[error("the trust bundle is refused: {0}")]
    Bundle(String),
    #[error(transparent)]
    Charter(super::charter::CharterError),
}

/// A trusted cluster.
#[derive(Clone, Debug)]
pub struct Entry {
    pub descriptor: Arc<Descriptor>,
    /// Contains only this cluster's CA.
    pub roots: Arc<RootCertStore>,
    /// The [CA hash](super::descriptor::Body::ca_hash), by which officers approve a home.
    pub ca: [u8; 32],
    /// Cancelled when the cluster is removed or its CA changes. Its connections must then close,
    /// or they would be credited to the next descriptor with this name.
    pub revoked: CancellationToken,
}

type Entries = BTreeMap<String, Entry>;
type Stamp = BTreeMap<PathBuf, (SystemTime, u64)>;

/// Trusted descriptors by cluster name, which is unique across all roles.
#[derive(Debug)]
pub struct TrustStore {
    own: Arc<Descriptor>,
    dir: Option<PathBuf>,
    state: RwLock<(Arc<Entries>, Stamp)>,
    /// Keeps a reload from seeing half of a rewrite.
    updating: Mutex<()>,
    history: RwLock<history::History>,
    /// Notifies after the descriptors or the history may have changed.
    pub changed: watch::Sender<()>,
}

pub(super) fn roots_of(descriptor: &Descriptor) -> Result<RootCertStore, TrustError> {
    let bad = |reason: String| TrustError::Ca { id: descriptor.id.clone(), reason };
    let mut roots = RootCertStore::empty();
    // More than one while a CA is being replaced.
    for der in CertificateDer::pem_slice_iter(descriptor.ca_pem.as_bytes()) {
        let der = der.map_err(|e| bad(e.to_string()))?;
        roots.add(der).map_err(|e| bad(e.to_string()))?;
    }
    if roots.is_empty() {
        return Err(bad("no certificate in it".into()));
    }
    Ok(roots)
}

fn entry(descriptor: Arc<Descriptor>) -> Result<Entry, TrustError> {
    let roots = Arc::new(roots_of(&descriptor)?);
    let ca = descriptor.ca_hash();
    Ok(Entry { descriptor, roots, ca, revoked: CancellationToken::new() })
}

fn insert(entries: &mut Entries, own: &Descriptor, d: Descriptor) -> Result<(), TrustError> {
    if d.deployment != own.deployment {
        return Err(TrustError::Deployment {
            id: d.id.clone(),
            got: d.deployment,
            own: own.deployment,
        });
    }
    if let Some(known) = entries.get(&d.id).map(|e| e.descriptor.clone()) {
        supersedes(&known, &d)?;
    }
    entries.insert(d.id.clone(), entry(Arc::new(d))?);
    Ok(())
}

fn supersedes(known: &Descriptor, new: &Descriptor) -> Result<(), TrustError> {
    if known.identity_key != new.identity_key || known.role != new.role {
        return Err(TrustError::Identity {
            id: new.id.clone(),
            known: known.identity_key,
            got: new.identity_key,
        });
    }
    if new.revision < known.revision {
        return Err(TrustError::Older {
            id: new.id.clone(),
            known: known.revision,
            got: new.revision,
        });
    }
    Ok(())
}

/// Lists the descriptor files in `dir`, each with its modification time and size.
pub fn json_files(dir: &Path) -> Result<Stamp, TrustError> {
    let io = |source| FileError::Io { path: dir.to_owned(), source };
    let mut out = Stamp::new();
    let listing = match std::fs::read_dir(dir) {
        Ok(l) => l,
        // No descriptor has been added yet.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(out),
        Err(e) => return Err(io(e).into()),
    };
    for file in listing {
        let file = file.map_err(io)?;
        let path = file.path();
        if path.extension().is_some_and(|e| e == "json") && !revisions::is_former_file(&path) {
            let meta = file.metadata().map_err(io)?;
            out.insert(path, (meta.modified().unwrap_or(SystemTime::UNIX_EPOCH), meta.len()));
        }
        if out.len() > TRUST_ENTRIES_MAX {
            return Err(TrustError::TooMany { dir: dir.to_owned() });
        }
    }
    Ok(out)
}

fn read_all(own: &Arc<Descriptor>, files: &Stamp) -> Result<Entries, TrustError> {
    let mut entries = Entries::new();
    entries.insert(own.id.clone(), entry(own.clone())?);
    for path in files.keys() {
        match insert(&mut entries, own, Descriptor::load(path)?) {
            // A node gets its own descriptor both as a file and in bundles. The newer one counts.
            Err(TrustError::Older { id, .. }) if id == own.id => {}
            result => result?,
        }
    }
    Ok(entries)
}

/// Puts `next` into effect, and closes the connections of clusters that it removes.
fn replace_entries(current: &mut Arc<Entries>, mut next: Entries) {
    for (id, old) in current.iter() {
        let same_identity =
            |new: &Entry| new.descriptor.identity_key == old.descriptor.identity_key;
        match next.get_mut(id) {
            Some(new) if new.ca == old.ca && same_identity(new) => {
                new.revoked = old.revoked.clone()
            }
            _ => old.revoked.cancel(),
        }
    }
    *current = Arc::new(next);
}

impl TrustStore {
    /// Loads the node's own descriptor and every `*.json` in `dir`. All must be valid.
    pub fn load(own: &Path, dir: &Path) -> Result<Arc<Self>, TrustError> {
        let own = Arc::new(Descriptor::load(own)?);
        let stamp = json_files(dir)?;
        let entries = read_all(&own, &stamp)?;
        let store = Arc::new(Self {
            own: entries[&own.id].descriptor.clone(),
            dir: Some(dir.to_owned()),
            changed: watch::Sender::default(),
            updating: Mutex::default(),
            history: RwLock::default(),
            state: RwLock::new((Arc::new(entries), stamp)),
        });
        store.load_ends(dir);
        Ok(store)
    }

    pub fn of(own: Descriptor, others: Vec<Descriptor>) -> Result<Arc<Self>, TrustError> {
        let own = Arc::new(own);
        let mut entries = read_all(&own, &Stamp::new())?;
        for d in others {
            insert(&mut entries, &own, d)?;
        }
        Ok(Arc::new(Self {
            own,
            dir: None,
            changed: watch::Sender::default(),
            updating: Mutex::default(),
            history: RwLock::default(),
            state: RwLock::new((Arc::new(entries), Stamp::new())),
        }))
    }

    /// Makes the next reload read the files even if they seem unchanged.
    pub fn mark_changed(&self) {
        // No listing has an empty path.
        self.state.write().1 = Stamp::from([(PathBuf::new(), (SystemTime::UNIX_EPOCH, 0))]);
    }

    /// Reloads the directory if a file changed. After an error, the old set stays in use.
    pub fn reload(&self) -> Result<bool, TrustError> {
        let (Some(dir), Some(_updating)) = (&self.dir, self.updating.try_lock()) else {
            return Ok(false);
        };
        let stamp = json_files(dir)?;
        if stamp == self.state.read().1 {
            return Ok(false);
        }
        let entries = read_all(&self.own, &stamp);
        let mut state = self.state.write();
        // Record the stamp even after an error, so that the error is reported only once.
        state.1 = stamp;
        let entries = entries?;
        // A bundle may give a name to another entity, or change its terms, with any revision.
        let accepted = Bundle::accepted(dir, &self.own).ok();
        for (id, old) in state.0.iter() {
            let is_successor = |new: &Descriptor| {
                let signed = accepted.as_ref().and_then(|bundle| bundle.members.get(&new.id));
                !new.has_terms_of(&old.descriptor)
                    && signed.is_some_and(|member| member.descriptor == *new)
            };
            if let Some(new) = entries.get(id).filter(|new| !is_successor(&new.descriptor)) {
                supersedes(&old.descriptor, &new.descriptor)?;
            }
        }
        replace_entries(&mut state.0, entries);
        self.changed.send_replace(());
        Ok(true)
    }

    /// Changes the directory with `write`, and then uses it whatever was trusted before.
    fn rewrite(
        &self,
        write: impl FnOnce(&Path) -> Result<(), TrustError>,
    ) -> Result<(), TrustError> {
        let no_directory = || TrustError::Bundle("there is no trust directory".into());
        let dir = self.dir.as_ref().ok_or_else(no_directory)?;
        let _updating = self.updating.lock();
        write(dir)?;
        let stamp = json_files(dir)?;
        let entries = read_all(&self.own, &stamp)?;
        let mut state = self.state.write();
        replace_entries(&mut state.0, entries);
        state.1 = stamp;
        self.changed.send_replace(());
        Ok(())
    }

    pub fn entries(&self) -> Arc<Entries> {
        self.state.read().0.clone()
    }

    /// Returns this cluster's descriptor as it was when the store was loaded.
    pub fn own(&self) -> &Arc<Descriptor> {
        &self.own
    }

    pub fn newest_own(&self) -> Arc<Descriptor> {
        self.get(&self.own.id).unwrap_or_else(|| self.own.clone())
    }

    /// Returns all trusted descriptors, sorted by name, including this node's own.
    pub fn all(&self) -> Vec<Arc<Descriptor>> {
        self.entries().values().map(|e| e.descriptor.clone()).collect()
    }

    /// Returns whether the node's company has revoked it.
    pub fn is_removed(&self, cluster: &str, node: NodeId) -> bool {
        self.get(cluster).is_some_and(|d| d.removed_nodes.contains(&node))
    }

    /// Waits until the company revokes the node or replaces its key, in a revision after `known`.
    pub async fn wait_revoked(&self, known: &Descriptor, node: NodeId) {
        let mut changes = self.changed.subscribe();
        while self.get(&known.id).is_none_or(|d| d.issuer_floor(node) <= known.issuer_floor(node)) {
            changes.changed().await.expect("the store has the sender");
        }
    }

    pub fn entry(&self, cluster: &str) -> Option<Entry> {
        self.entries().get(cluster).cloned()
    }

    pub fn get(&self, cluster: &str) -> Option<Arc<Descriptor>> {
        self.entry(cluster).map(|e| e.descriptor)
    }

    /// Returns the trusted clusters of one role, sorted by name, including this node's own.
    pub fn of_role(&self, role: ClusterRole) -> Vec<Arc<Descriptor>> {
        let entries = self.entries();
        entries
            .values()
            .filter(|e| e.descriptor.role == role)
            .map(|e| e.descriptor.clone())
            .collect()
    }

    /// Returns the trusted homes, each with its [CA hash](super::descriptor::Body::ca_hash).
    pub fn homes(&self) -> BTreeMap<HomeId, ([u8; 32], Arc<Descriptor>)> {
        let entries = self.entries();
        let homes = entries.values();
        let homes = homes.filter(|e| e.descriptor.role == ClusterRole::Home);
        let one =
            |e: &Entry| Some((HomeId::new(&e.descriptor.id).ok()?, (e.ca, e.descriptor.clone())));
        homes.filter_map(one).collect()
    }

    pub fn custodians(&self) -> BTreeMap<CustodianId, Arc<Descriptor>> {
        self.of_role(ClusterRole::Custodian)
            .into_iter()
            .filter_map(|d| d.custodian().map(|id| (id, d.clone())))
            .collect()
    }

    /// Returns a custodian's periods. It checks no date: see [`CustodianKeys::at`].
    pub fn keys_of(&self, id: &CustodianId) -> Option<CustodianKeys> {
        let keys = self.get(id.as_str()).filter(|d| d.role == ClusterRole::Custodian)?.keys();
        Some(keys.retire_if(|period| self.end_of(period).is_some()))
    }

    /// Returns the trusted identity authorities, each with its signed key rotations.
    pub fn authorities(&self) -> Vec<(AuthorityRecord, Vec<Envelope>)> {
        let all = self.of_role(ClusterRole::Authority);
        let one = |d: &Arc<Descriptor>| Some((d.authority()?, d.rotations.clone()));
        all.iter().filter_map(one).collect()
    }

    pub fn endpoint(&self, cluster: &str, node: NodeId) -> Option<String> {
        self.get(cluster)?.endpoints.get(&node).cloned()
    }
}
