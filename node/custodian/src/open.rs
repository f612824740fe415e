//! A custodian from a node's configuration.

use crate::{
    ClusterPeers, Custodian, CustodianOptions, EXCHANGE_EVERY, EXCHANGE_IN_FLIGHT_MAX,
    GroupConsensus, HOME_IN_FLIGHT_MAX, INTERNAL_IN_FLIGHT_MAX, Neighbour, Neighbours, Parts,
    SigningKeys, TrustedHome, Vault, VaultProblem, Webhook, WebhookProblem, admin::webhook,
    own_provider,
};
use futures::future::BoxFuture;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AuthorityRecord;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, HomeId, NodeId};
use quorate_custody::{Custody, Place};
use quorate_log::publish::{log_vkey, witness_vkey};
use quorate_net::clock::system_clock;
use quorate_net::config::{ClusterRole, Config};
use quorate_net::grants::GrantMemory;
use quorate_net::peer::{Allow, PeerClient, PeerServer, PeerTarget, services};
use quorate_net::pki::Descriptor;
use quorate_net::pki::approvals::FIRST_STATEMENTS_FILE;
use quorate_net::pki::files::{self, FileError};
use quorate_raft::cluster::Cluster;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A custodian's one raft group.
pub const GROUP: quorate_raft::GroupId = 0;

/// Why a node's configuration does not make a custodian.
#[derive(Debug, thiserror::Error)]
pub enum OpenProblem {
    /// A key file.
    #[error(transparent)]
    File(#[from] FileError),
    /// The key versions.
    #[error(transparent)]
    Vault(#[from] VaultProblem),
    /// The own descriptor is no custodian's.
    #[error("descriptor of {0}: not a custodian's; this node's role must be `custodian`")]
    NotCustodian(String),
    /// A key that signs is not configured.
    #[error("{0}: missing; name the key file that `custodian init` made")]
    NoKey(&'static str),
    /// A key that signs is not the one others verify with.
    #[error(
        "{path}: not the {which} key in this custodian's descriptor; use the file `custodian init` made with it"
    )]
    OtherKey {
        /// `log` or `witness`.
        which: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// Whom to tell of orders.
    #[error(transparent)]
    Webhook(#[from] WebhookProblem),
    /// The cluster runs no custodian's group.
    #[error("raft group {GROUP} does not run on this node")]
    NoGroup,
}

/// The state machine of the custodian that `own` describes; equal on all its nodes.
///
/// # Errors
/// [`OpenProblem::NotCustodian`].
pub fn machine(own: &Descriptor) -> Result<Custody, OpenProblem> {
    let machine = Custody::new(custodian(own)?, own.identity_hash()).serving(own.deployment);
    Ok(machine.with_known_grants(Arc::new(GrantMemory::default())))
}

fn custodian(own: &Descriptor) -> Result<CustodianId, OpenProblem> {
    own.custodian().ok_or_else(|| OpenProblem::NotCustodian(own.id.clone()))
}

impl Custodian {
    /// Opens keys and vault, starts the custodian over `cluster`'s group, and
    /// registers its services with `server`.
    ///
    /// # Errors
    /// [`OpenProblem`].
    pub fn open(
        config: &Config,
        cluster: &Cluster,
        client: PeerClient,
        server: &PeerServer,
        stop: CancellationToken,
    ) -> Result<Self, OpenProblem> {
        let trust = client.trust().clone();
        let own = trust.own();
        let place = Place { deployment: config.deployment, custodian: custodian(own)? };
        let signing =
            SigningKeys { log: log_key(config, own)?, witness: witness_key(config, own)? };
        files::make_dir(&config.data_dir)?;
        let mut vault = Vault::load(&config.data_dir, &place, config.node)?;
        let provider = own_provider(config);
        let open = match &provider {
            Some(provider) => vault.open_by(&**provider)?,
            None => false,
        };
        if !open {
            tracing::warn!("this node starts locked: unlock it with `quorate custodian unlock`");
        }
        let group = cluster.group(GROUP).ok_or(OpenProblem::NoGroup)?;
        // Not a strong handle: the custodian's tasks must not keep a stopped cluster alive.
        let (to_hand, of) = (group.clone(), cluster.downgrade());
        let hand_over = move || -> futures::future::BoxFuture<'static, ()> {
            let (group, cluster) = (to_hand.clone(), of.clone());
            Box::pin(async move {
                if let Some(cluster) = cluster.upgrade() {
                    cluster.hand_over(&group).await;
                }
            })
        };
        let rotation = config.keys.rotation.unwrap_or_default();
        let retention = config.retention.unwrap_or_default();
        let hours = |h: u64| Duration::from_secs(h * 60 * 60);
        let options = CustodianOptions {
            first_statements: first_statements(config)?,
            sealing_rotate: hours(rotation.sealing_h),
            wrapping_rotate: hours(24 * rotation.wrapping_days),
            // A tick is a second.
            rewraps_per_tick: rotation.rewraps_s_max,
            rechecks_per_tick: config.possession.unwrap_or_default().checks_s_max,
            keep_entries: hours(24 * retention.entries_days),
            ..CustodianOptions::default()
        };
        let neighbours = TrustedNeighbours(client.clone());
        let homes = move || {
            let all = trust.homes().into_iter();
            all.map(|(id, (ca, _))| (id, ca)).collect()
        };
        let told = config.webhook.as_ref().map(Webhook::of).transpose()?;
        let stopped = stop.clone();
        let custodian = Self::start(
            Parts {
                place,
                signing,
                consensus: Arc::new(GroupConsensus::new(group, hand_over)),
                peers: Arc::new(ClusterPeers(client)),
                homes: Arc::new(homes),
                neighbours: Arc::new(neighbours),
                clock: system_clock(),
                vault,
                provider,
                options,
                config: Some(config.file_hash),
            },
            stop,
        );
        custodian.register(server);
        if let Some(told) = told {
            tokio::spawn(webhook::run(custodian.clone(), Arc::new(told), stopped));
        }
        Ok(custodian)
    }

    /// Registers what homes and the other nodes ask.
    pub fn register(&self, server: &PeerServer) {
        server.register(services::CUSTODIAN, Allow::Homes, HOME_IN_FLIGHT_MAX, self.home_service());
        server.register(
            services::CUSTODIAN_INTERNAL,
            Allow::SameCluster,
            INTERNAL_IN_FLIGHT_MAX,
            self.internal_service(),
        );
        server.register(
            services::CUSTODIAN_EXCHANGE,
            Allow::Custodians,
            EXCHANGE_IN_FLIGHT_MAX,
            self.exchange_service(),
        );
    }
}

/// What this node's trust directory says, and the peer plane.
struct TrustedNeighbours(PeerClient);

impl Neighbours for TrustedNeighbours {
    fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
        let all = self.0.trust().homes().into_iter();
        all.map(|(id, (ca, d))| {
            let entity = d.legal_entity.clone();
            (id, TrustedHome { entity, ca })
        })
        .collect()
    }
    fn authorities(&self) -> Vec<(AuthorityRecord, Vec<Envelope>)> {
        self.0.trust().authorities()
    }
    fn custodians(&self) -> Vec<Neighbour> {
        let own = &self.0.trust().own().id;
        let all = self.0.trust().custodians().into_iter();
        // A custodian's descriptor without these keys is refused when it is read.
        let one = |(id, d): (CustodianId, Arc<Descriptor>)| {
            Some(Neighbour {
                entity: d.legal_entity.clone(),
                identity: d.identity_hash(),
                log: log_vkey(&d.deployment, &id, d.log_key?.0),
                witness: witness_vkey(&d.deployment, &id, d.witness_key?.0),
                nodes: d.endpoints.keys().copied().collect(),
                id,
            })
        };
        all.filter(|(id, _)| id.as_str() != own).filter_map(one).collect()
    }
    fn call<'a>(
        &'a self,
        custodian: &'a CustodianId,
        node: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let to =
                PeerTarget { role: ClusterRole::Custodian, cluster: custodian.to_string(), node };
            let service = services::CUSTODIAN_EXCHANGE;
            let call = self.0.call(&to, service, body, EXCHANGE_EVERY);
            call.await.map_err(|e| e.to_string())
        })
    }
}

/// The key that signs receipts and sealing-key statements; it must be the one in `own`.
///
/// # Errors
/// [`OpenProblem`] naming the key or its file.
pub fn log_key(config: &Config, own: &Descriptor) -> Result<SigningKey, OpenProblem> {
    signing_key("log", "keys.log_key", config.keys.log_key.as_deref(), own.log_key.map(|k| k.0))
}

fn witness_key(config: &Config, own: &Descriptor) -> Result<SigningKey, OpenProblem> {
    let path = config.keys.witness_key.as_deref();
    signing_key("witness", "keys.witness_key", path, own.witness_key.map(|k| k.0))
}

fn signing_key(
    which: &'static str,
    setting: &'static str,
    path: Option<&Path>,
    described: Option<[u8; 32]>,
) -> Result<SigningKey, OpenProblem> {
    let path = path.ok_or(OpenProblem::NoKey(setting))?;
    let key = SigningKey::from_seed(&files::read_secret32(path)?);
    if described != Some(key.public()) {
        let path = path.to_owned();
        return Err(OpenProblem::OtherKey { which, path });
    }
    Ok(key)
}

fn first_statements(config: &Config) -> Result<Vec<Envelope>, FileError> {
    let path = config.trust.own.with_file_name(FIRST_STATEMENTS_FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let parsed = serde_json::from_slice(&files::read(&path)?);
    parsed.map_err(|e| FileError::Content { path, what: e.to_string() })
}
