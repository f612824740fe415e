//! Checks the node key on each connection between the nodes of this custodian.
//!
//! [`KnownPeers`] decides. This module gives it the facts, and stores it in the file `keys.peers`.

use super::GROUP;
use crate::consensus::submit::Replica;
use crate::key_versions::loaded::LoadedKeys;
use crate::open_problem::OpenProblem;
use parking_lot::Mutex;
use quorate_authz::officers::KeyHash;
use quorate_authz::unlock::propose_command;
use quorate_core::crypto::node_key::NodeKey;
use quorate_core::types::codec::CodecError;
use quorate_core::types::kv::KvError;
use quorate_core::types::{NodeId, codec};
use quorate_custody::{
    KeyAccess, KnownPeers, NodeIntroduction, PeerRefusal, PeerStanding, has_stored_shares,
};
use quorate_deployment::config::Config;
use quorate_deployment::pki::files::{self, Access, FileError};
use quorate_net::peer::{NodeGuard, PeerClient, PeerServer};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::panics;
use quorate_raft::cluster::{Cluster, WeakCluster};
use quorate_vault::{VaultProblem, load_transfer_key};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

const PEERS_FILE: &str = "keys.peers";
const FORMAT: u8 = 1;
/// A node whose leader was confirmed longer ago may have missed the first share.
const CONFIRMED_MS_MAX: u64 = 2_000;
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Refuses connections to and from nodes of this custodian that have only a certificate.
pub struct PeerGuard {
    custodian: String,
    node: NodeId,
    key: NodeKey,
    path: PathBuf,
    known: Mutex<KnownPeers>,
    /// Weak, because they own the client that owns this guard.
    state: OnceLock<(Weak<Replica>, Weak<LoadedKeys>, WeakCluster)>,
}

/// Why the guard cannot start, or refuses a connection.
#[derive(Debug, thiserror::Error)]
enum GuardError {
    #[error("wrong checksum, or `keys.transfer` has changed")]
    Checksum,
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Store(#[from] KvError),
    #[error("this node is starting or stopping")]
    Detached,
    #[error("node {node} {why}")]
    Refused { node: NodeId, why: PeerRefusal },
    #[error("node {node} {why}: {propose}")]
    Unapproved { node: NodeId, why: PeerRefusal, propose: String },
    #[error("cannot pin node {node}: {cause}")]
    Pin { node: NodeId, cause: FileError },
}

/// Also covers the node's own key, so that a damaged seed is noticed at the start.
fn checksum(key: &NodeKey, body: &[u8]) -> [u8; 32] {
    blake3::keyed_hash(&key.public().fingerprint(), body).into()
}

fn decode_file(key: &NodeKey, bytes: &[u8]) -> Result<KnownPeers, GuardError> {
    let checked =
        bytes.split_first_chunk::<32>().filter(|(sum, body)| **sum == checksum(key, body));
    let (_, body) = checked.ok_or(GuardError::Checksum)?;
    Ok(codec::decode("known peers", FORMAT, body)?)
}

impl PeerGuard {
    /// Guards `client` and `server`. Call it before the cluster starts, which dials at once.
    pub fn install(
        config: &Config,
        client: &PeerClient,
        server: &PeerServer,
    ) -> Result<Arc<Self>, OpenProblem> {
        files::make_private_dir(&config.data_dir)?;
        let key = NodeKey::of(&load_transfer_key(&config.data_dir, &config.credentials)?);
        let path = config.data_dir.join(PEERS_FILE);
        let known = match path.exists() {
            true => decode_file(&key, &files::read(&path)?)
                .map_err(|e| VaultProblem::Damaged { path: path.clone(), reason: e.to_string() })?,
            false => KnownPeers::default(),
        };
        let (known, state) = (Mutex::new(known), OnceLock::new());
        let guard = Arc::new(Self {
            custodian: config.cluster.clone(),
            node: config.node,
            key,
            path,
            known,
            state,
        });
        client.set_guard(guard.clone());
        server.set_guard(guard.clone());
        Ok(guard)
    }

    /// Lets the guard read the node's state. Until then, it accepts no peer.
    pub(crate) fn attach(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        keys: &Arc<LoadedKeys>,
        cluster: &Cluster,
        workers: &Workers,
    ) {
        let _ =
            self.state.set((Arc::downgrade(replica), Arc::downgrade(keys), cluster.downgrade()));
        workers.add("note-first-share").spawn(FirstShare(self.clone()));
    }

    fn state(&self) -> Option<(Arc<Replica>, Arc<LoadedKeys>, Cluster)> {
        let (replica, keys, cluster) = self.state.get()?;
        Some((replica.upgrade()?, keys.upgrade()?, cluster.upgrade()?))
    }

    /// Returns what is known, with what the node's state adds to it.
    fn refresh(&self, stored: &KnownPeers) -> Result<KnownPeers, GuardError> {
        let (replica, _, cluster) = self.state().ok_or(GuardError::Detached)?;
        let mut known = stored.clone();
        if !known.is_strict() && replica.view(has_stored_shares)? {
            known.set_strict();
        }
        known.removed.extend(cluster.removed_nodes());
        Ok(known)
    }

    fn standing(&self, node: NodeId, introduction: &NodeIntroduction) -> Option<PeerStanding> {
        let (replica, keys, cluster) = self.state()?;
        let access = KeyAccess::Node { node, key: KeyHash(introduction.public.fingerprint()) };
        if replica.view(|kv| access.is_approved(kv, replica.now())).ok()? {
            return Some(PeerStanding::Approved);
        }
        let status = cluster.group(GROUP)?.status();
        let is_empty = status.voters.is_empty() && keys.vault.lock().stored_versions().is_empty();
        let is_current = status.confirmed_ms.is_some_and(|ms| ms <= CONFIRMED_MS_MAX);
        (is_empty || is_current || status.has_member(node)).then_some(PeerStanding::Expected)
    }

    fn explain(&self, node: NodeId, why: PeerRefusal) -> GuardError {
        if why != PeerRefusal::Unapproved {
            return GuardError::Refused { node, why };
        }
        // The peer could be an impostor, so officers must read the fingerprint on the machine.
        let propose = propose_command(&self.custodian, &format!("approve-node {node} FINGERPRINT"));
        GuardError::Unapproved { node, why, propose }
    }

    /// Blocks, but writes only a few times for each peer.
    fn store(&self, stored: &mut KnownPeers, new: KnownPeers) -> Result<(), FileError> {
        let _storing = panics::storing();
        if *stored != new {
            let body = codec::encode(FORMAT, &new);
            let bytes = [&checksum(&self.key, &body)[..], &body].concat();
            files::replace(&self.path, &bytes, Access::Public)?;
            *stored = new;
        }
        Ok(())
    }
}

impl NodeGuard for PeerGuard {
    fn introduce(&self, to: NodeId, binding: &[u8; 32]) -> Vec<u8> {
        let mut known = self.known.lock();
        // A peer relies on `is_strict` for good, so it hears only what is stored.
        if let Ok(new) = self.refresh(&known)
            && let Err(e) = self.store(&mut known, new)
        {
            tracing::warn!("cannot store the known peers: {e}");
        }
        codec::encode(FORMAT, &known.introduce(&self.key, to, binding))
    }

    fn admit(
        &self,
        from: NodeId,
        binding: &[u8; 32],
        introduction: &[u8],
    ) -> Result<(), Box<dyn std::error::Error>> {
        let peer: NodeIntroduction = codec::decode("introduction", FORMAT, introduction)?;
        let standing = self.standing(from, &peer).unwrap_or(PeerStanding::Unknown);
        let mut known = self.known.lock();
        let mut new = self.refresh(&known)?;
        new.admit((self.node, self.key.public()), (from, &peer), binding, standing)
            .map_err(|why| self.explain(from, why))?;
        match self.store(&mut known, new) {
            Err(cause) if !known.has_pinned(from) => {
                Err(GuardError::Pin { node: from, cause }.into())
            }
            // A full disk must not separate nodes that know each other.
            _ => Ok(()),
        }
    }
}

/// Stores that a share has arrived, because the state may be older after a restart.
struct FirstShare(Arc<PeerGuard>);

impl Worker for FirstShare {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let mut known = self.0.known.lock();
        let new = self.0.refresh(&known)?;
        self.0.store(&mut known, new)?;
        Ok(if known.is_strict() { Next::Done } else { Next::After(CHECK_EVERY) })
    }
}
