//! A node's configuration: one TOML file, format 1.
//!
//! Unknown keys are errors, so that a misspelt limit is never silently ignored. Relative paths
//! start at the file's directory, so that a node's directory can be moved as a whole.

mod check;
mod proxies;
mod variables;

pub use check::{Problem, check_origin};
pub use proxies::ProxyRange;
pub use variables::Variables;

use crate::pki::credentials::{Credentials, ISSUER_KEY, TRANSFER_FILE};
use quorate_authz::unlock::SlotKind;
use quorate_core::types::{DeploymentId, NodeId};
use quorate_protocol::program::FileHash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strum::{Display, EnumString, IntoStaticStr};

pub const CONFIG_FORMAT: u32 = 1;
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;
pub const CLUSTER_NODES_MAX: usize = 15;
/// Limited because every shard is a full raft instance.
pub const SHARDS_MAX: u32 = 64;
/// The default for the connections of a public listener.
pub const CONNECTIONS_MAX: usize = 1_024;

/// Returns a custodian's configuration with all defaults written out.
pub fn example_custodian() -> &'static str {
    include_str!("custodian.example.toml")
}

/// Returns a home's configuration, without the defaults that it shares with custodians.
pub fn example_home() -> &'static str {
    include_str!("home.example.toml")
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("config {path}: cannot be read: {source}; pass the right file with --config")]
    Read { path: PathBuf, source: std::io::Error },
    /// Not TOML, an unknown key, or a value of the wrong type. The message carries line and column.
    #[error("config {path}: {message}")]
    Parse { path: PathBuf, message: String },
    #[error("config {path}: {}", list(.problems))]
    Invalid { path: PathBuf, problems: Vec<Problem> },
}

fn list(problems: &[Problem]) -> String {
    let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    lines.join("; ")
}

#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Display,
    IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum ClusterRole {
    /// Stores ciphertext.
    Home,
    /// Stores shares.
    Custodian,
    /// An identity authority. It runs no node, so no configuration has this role.
    Authority,
}

impl ClusterRole {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The database for replicated state.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, EnumString, IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum StoreKind {
    /// Recovers exactly to its last sync after a power cut.
    #[default]
    Redb,
    /// For comparison. Wiped and rebuilt after an unclean stop.
    Sled,
    /// For tests and trials. Only snapshots and the log are on disk.
    Memory,
}

impl StoreKind {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The version of this file's format, which is 1.
    pub format: u32,
    /// What the node's cluster does.
    pub role: ClusterRole,
    /// The deployment's id, 32 hex characters.
    pub deployment: DeploymentId,
    /// The company's name in the charter.
    pub cluster: String,
    /// The node's id, from 1. It is unique in the cluster and never reused.
    pub node: NodeId,
    /// The directory for the write-ahead log, the state, snapshots and large objects.
    pub data_dir: PathBuf,
    pub listen: Listen,
    pub tls: Tls,
    pub keys: Keys,
    pub trust: Trust,
    /// The members at the first start. Afterwards only their addresses are used.
    #[serde(default)]
    pub nodes: Vec<ClusterNode>,
    #[serde(default)]
    pub store: Store,
    #[serde(default)]
    pub raft: RaftOptions,
    /// How a home stores chats and keeps keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<HomeOptions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web: Option<Web>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub possession: Option<Possession>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<Webhook>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Archive>,
    #[serde(default)]
    pub limits: Limits,
    /// SHA-256 of the file that all this was read from, followed by any [`Variables`].
    #[serde(skip)]
    pub file_hash: [u8; 32],
    /// Opens the credentials that this file names, once the node is unlocked.
    #[serde(skip)]
    pub credentials: Credentials,
}

/// How long a custodian keeps log entries. The leader's setting applies.
///
/// Only entries that an auditor signed for are pruned, and their hashes stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    /// The age at which audited entries are pruned.
    pub entries_days: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { entries_days: 365 }
    }
}

/// How a custodian's node reaches the archive of its log. `quorate custodian archive` starts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Archive {
    /// The file with S3 credentials. It is needed only while the archive is in a bucket.
    pub credentials: PathBuf,
}

impl Default for Archive {
    fn default() -> Self {
        Self { credentials: "bucket.env".into() }
    }
}

/// Lets browsers reach a home's client plane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Web {
    /// The origins whose pages may call this node, such as `https://app.example`.
    #[serde(default)]
    pub origins: Vec<String>,
    /// A certificate of a public CA with its chain, for clients that ask for one of its names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// The private key of `cert`, mode 0600 or 0640.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

/// Notifies a custodian's officers when a disclosure order waits for them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// The file with `https://HOST[:PORT]/PATH`, mode 0600. The path may contain a token.
    pub url_file: PathBuf,
    /// PEM file with the CA of the webhook's server.
    pub ca: PathBuf,
}

/// Addresses to listen on, `addr:port`. Port 0 takes any free one (tests).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// Peer plane: raft, home to custodian.
    pub peer: SocketAddr,
    /// Client plane; home only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<SocketAddr>,
    /// Registry plane, for identity authorities; custodian only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<SocketAddr>,
    /// Audit plane; custodian only. Without it, the log is not published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<SocketAddr>,
    /// Operator plane and console: bind it to a management network.
    pub operator: SocketAddr,
    /// Health and metrics, plain HTTP: bind it to a private address.
    pub health: SocketAddr,
}

/// PEM files. A running node reloads certificates and keys when they change.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// This node's peer certificate, chain included.
    pub cert: PathBuf,
    /// The private key of `cert`, mode 0600.
    pub key: PathBuf,
    /// The cluster's own CA certificate.
    pub ca: PathBuf,
    /// Server certificate of the client plane; home only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_cert: Option<PathBuf>,
    /// The private key of `client_cert`, mode 0600; home only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_key: Option<PathBuf>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyCommand {
    /// Gets the argument `wrap` or `unwrap`, and converts its standard input.
    pub program: PathBuf,
    /// The file in memory, socket or device that the program needs. It gets this path as `CREDENTIAL`.
    pub credential: PathBuf,
}

impl Default for KeyCommand {
    fn default() -> Self {
        Self {
            program: "/etc/quorate/key-command".into(),
            credential: "/run/quorate/credential".into(),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pkcs11 {
    /// The vendor's shared library.
    pub module: PathBuf,
    /// The token's label.
    pub token: String,
    /// Label of the AES key, at most 64 bytes. The key is generated if it is missing.
    pub key: String,
    /// The file with the user PIN, mode 0600.
    pub pin_file: PathBuf,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keys {
    /// How the node unlocks its storage key.
    pub provider: SlotKind,
    /// The secret of the provider `key-file`, mode 0600. No other provider needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// The hardware token, if and only if the provider is `pkcs11`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pkcs11: Option<Pkcs11>,
    /// The key command, if and only if the provider is `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<KeyCommand>,
    /// The key that signs receipts and checkpoints; custodian only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_key: Option<PathBuf>,
    /// The key that cosigns other custodians' checkpoints; custodian only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_key: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
}

impl Keys {
    /// Chooses the provider, with its usual files, and drops the settings of all others.
    pub fn set_provider(&mut self, kind: SlotKind) {
        self.provider = kind;
        self.key_file = (kind == SlotKind::KeyFile).then(|| "root.key".into());
        self.pkcs11 = self.pkcs11.take().filter(|_| kind == SlotKind::Pkcs11);
        self.command = (kind == SlotKind::Command).then(|| self.command.take().unwrap_or_default());
    }
}

/// How often a custodian rotates its keys. The leader's setting applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Rotation {
    /// Hours between new versions of the key that homes seal shares to.
    pub sealing_h: u64,
    /// Days between new versions of the key that encrypts stored shares.
    pub wrapping_days: u64,
    /// Maximum number of shares rewrapped per second. The default takes 26 minutes for 10 million.
    pub rewraps_s_max: usize,
}

impl Default for Rotation {
    fn default() -> Self {
        Self { sealing_h: 24, wrapping_days: 30, rewraps_s_max: 6_400 }
    }
}

/// A custodian node's background check that its stored shares still decrypt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Possession {
    /// Maximum number of shares checked per second; 0 disables the check.
    pub checks_s_max: usize,
}

impl Default for Possession {
    fn default() -> Self {
        Self { checks_s_max: 64 }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trust {
    /// This cluster's own descriptor.
    pub own: PathBuf,
    /// Directory with the accepted charter and its members' descriptors (`*.json`).
    pub dir: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterNode {
    /// The member's node id.
    pub id: NodeId,
    /// Its peer address, `host:port`.
    pub peer: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Store {
    /// The database for replicated state.
    #[serde(default)]
    pub kind: StoreKind,
}

/// Consensus timing. The defaults suit clusters in one building on busy machines.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftOptions {
    /// The time between a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// The shortest election timeout, at least twice `heartbeat_ms`.
    pub election_ms_min: u64,
    /// The longest election timeout, above `election_ms_min` and at most 60000.
    pub election_ms_max: u64,
    /// Number of applied entries between snapshots.
    pub snapshot_entries: u64,
    /// Log bytes of one group between snapshots. They limit the replay after a crash.
    pub snapshot_bytes: u64,
    /// Entries kept in the log after a snapshot, for followers that lag a little.
    pub keep_entries: u64,
    /// Balance the leaders of the groups across the nodes.
    pub spread_leaders: bool,
}

impl RaftOptions {
    /// Returns the settings for a new cluster.
    ///
    /// An election begins `election_ms_max` plus one election timeout after the last heartbeat.
    /// Clients wait for elections, so that is below 2 s.
    pub fn for_new_cluster() -> Self {
        Self { election_ms_min: 600, election_ms_max: 850, ..Self::default() }
    }
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            heartbeat_ms: 300,
            election_ms_min: 1_000,
            election_ms_max: 2_000,
            snapshot_entries: 40_000,
            snapshot_bytes: 16 << 20,
            keep_entries: 5_000,
            spread_leaders: true,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HomeOptions {
    /// Raft groups the chats are spread over. Cannot change after the first start.
    pub shards: u32,
    /// The longest time for which a node keeps a data key in memory.
    pub lease_age_s_max: u64,
    /// Maximum number of data keys that one node holds at once. Searches get twice as many more.
    pub lease_count_max: usize,
    /// How long to wait for all custodians before an epoch opens under-replicated.
    pub margin_wait_ms: u64,
    /// The file with S3 credentials. It is needed only while large objects are in a bucket.
    pub bucket_credentials: PathBuf,
    /// The time in which a shard's leader reads each chunk in a bucket once.
    pub bucket_check_period_s: u64,
    /// Whether `redb` returns its free pages to the file system. A custodian never does that.
    pub punch_holes: bool,
    /// Whether this is the node of a restore drill. Its certificate and its data must agree.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
}

impl Default for HomeOptions {
    fn default() -> Self {
        Self {
            shards: 1,
            lease_age_s_max: 600,
            lease_count_max: 16_384,
            margin_wait_ms: 3_000,
            bucket_credentials: "bucket.env".into(),
            bucket_check_period_s: 30 * 24 * 3_600,
            punch_holes: true,
            drill: false,
        }
    }
}

impl HomeOptions {
    pub fn lease_age_max(&self) -> Duration {
        Duration::from_secs(self.lease_age_s_max)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Maximum number of concurrent requests in each pool of the client plane.
    pub client_in_flight_max: usize,
    /// Maximum number of concurrent requests to each peer, and from each node of a home.
    pub peer_in_flight_max: usize,
    /// Connections to a home's client plane, or to a custodian's audit plane, besides sync streams.
    /// Default: 1024, or a quarter of the open files if that is less.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections_max: Option<usize>,
    /// Sync streams, one for each device that is online; home only. Each needs an open file.
    /// Default: 10000, or three quarters of the spare open files if that is less.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_streams_max: Option<usize>,
    /// Event streams of single chats; home only. They may take up to three quarters of
    /// `connections_max`. Default: half of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_streams_max: Option<usize>,
    /// Chats in all open inboxes, of about 100 bytes each, beyond which large inboxes displace each
    /// other; home only.
    pub inbox_chats_max: usize,
    /// Sessions of browsers; home only.
    pub sessions_max: usize,
    /// Concurrent requests and replies of more than 256 KiB, each up to 4 MiB; home only.
    pub large_bodies_max: usize,
    /// Concurrent uploads of large objects, each with one chunk in memory; home only.
    pub uploads_max: usize,
    /// Concurrent downloads of large objects, each with a few chunks in memory; home only.
    pub downloads_max: usize,
    /// Chunks of large objects that a node encrypts or decrypts at once; home only.
    pub chunks_max: usize,
    /// Concurrent requests for keys to the custodians, and as many for searches; home only. Divided
    /// by the round-trip time, it is the number of users whose keys a node can fetch in a second.
    pub key_fetches_max: usize,
    /// Cached answers of custodians about a device and its membership in a chat; home only.
    pub directory_entries_max: usize,
    /// The size of the cache of encrypted text for searches; home only.
    pub search_cache_bytes_max: usize,
    /// The size of the cache of verified grants. Default: 40 MiB at a home, 8 MiB at a custodian.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grant_cache_bytes_max: Option<usize>,
    /// The state store's cache, for all shards together. Up to half of it buffers writes.
    pub store_cache_bytes_max: usize,
    /// Bytes that each account may store in each shard at once, and again in every 30 days; home only.
    /// Set the same on all nodes, because the leader's value counts.
    pub account_quota_bytes: u64,
    /// Ids of accounts without a quota, such as bots and large imports; home only.
    pub unlimited_accounts: Vec<quorate_core::types::AccountId>,
    /// Concurrent requests of each home; custodian only.
    pub home_requests_max: usize,
    /// Bytes that each home may store in total, apart from releases; custodian only.
    /// Default: a quarter of the disk if there are several homes, and no limit for an only home.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home_storage_bytes_max: Option<u64>,
    /// Days before a certificate expires at which warnings start.
    pub cert_warn_days: u64,
    /// An HTTP connection is closed after this long without a request, or with an unread reply.
    pub idle_s_max: u64,
    /// Addresses or ranges of reverse proxies and load balancers, which may name their callers.
    pub proxies: Vec<ProxyRange>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            client_in_flight_max: 1_024,
            peer_in_flight_max: 1_024,
            connections_max: None,
            sync_streams_max: None,
            event_streams_max: None,
            inbox_chats_max: 2 << 20,
            sessions_max: 16_384,
            large_bodies_max: 32,
            uploads_max: 16,
            downloads_max: 32,
            chunks_max: 6,
            key_fetches_max: 32,
            directory_entries_max: 65_536,
            search_cache_bytes_max: 128 << 20,
            grant_cache_bytes_max: None,
            store_cache_bytes_max: 128 << 20,
            account_quota_bytes: quorate_authz::budget::QUOTA.capacity,
            unlimited_accounts: Vec::new(),
            home_requests_max: 2_048,
            home_storage_bytes_max: None,
            cert_warn_days: 14,
            idle_s_max: 30,
            proxies: Vec::new(),
        }
    }
}

impl Config {
    /// Reads, parses and checks a file; relative paths become absolute.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_with(path, &Variables::default())
    }

    /// Like [`Self::load`], but `variables` override the file.
    pub fn load_with(path: &Path, variables: &Variables) -> Result<Self, ConfigError> {
        let read = |source| ConfigError::Read { path: path.to_owned(), source };
        let len = std::fs::metadata(path).map_err(read)?.len();
        if len > CONFIG_BYTES_MAX {
            return Err(ConfigError::Parse {
                path: path.to_owned(),
                message: format!("{len} bytes; a configuration has at most {CONFIG_BYTES_MAX}"),
            });
        }
        let text = std::fs::read_to_string(path).map_err(read)?;
        let dir = path.parent().filter(|p| !p.as_os_str().is_empty());
        variables.parse_over(&text, path, dir.unwrap_or(Path::new(".")))
    }

    /// Parses and checks `text`; `path` is for messages, `dir` resolves relative paths.
    pub fn parse(text: &str, path: &Path, dir: &Path) -> Result<Self, ConfigError> {
        let parse = |message: String| ConfigError::Parse { path: path.to_owned(), message };
        check::format_first(text).map_err(parse)?;
        let mut config: Self =
            toml::from_str(text).map_err(|e| parse(e.to_string().trim_end().to_owned()))?;
        if config.role == ClusterRole::Home && config.home.is_none() {
            config.home = Some(HomeOptions::default());
        }
        if config.role == ClusterRole::Custodian {
            config.archive.get_or_insert_default();
        }
        config.resolve(dir);
        config.credentials = Credentials::at(config.node_dir());
        let mut hash = FileHash::default();
        hash.add(text.as_bytes());
        config.file_hash = hash.finish();
        let problems = check::problems(&config);
        if problems.is_empty() {
            Ok(config)
        } else {
            Err(ConfigError::Invalid { path: path.to_owned(), problems })
        }
    }

    pub fn to_toml(&self) -> String {
        toml::to_string_pretty(self).expect("every field of a configuration is a TOML value")
    }

    fn resolve(&mut self, dir: &Path) {
        let abs = |p: &mut PathBuf| *p = dir.join(&*p);
        abs(&mut self.data_dir);
        abs(&mut self.tls.cert);
        abs(&mut self.tls.key);
        abs(&mut self.tls.ca);
        abs(&mut self.trust.own);
        abs(&mut self.trust.dir);
        if let Some(p) = &mut self.keys.pkcs11 {
            abs(&mut p.module);
            abs(&mut p.pin_file);
        }
        if let Some(command) = &mut self.keys.command {
            abs(&mut command.program);
            abs(&mut command.credential);
        }
        if let Some(home) = &mut self.home {
            abs(&mut home.bucket_credentials);
        }
        if let Some(archive) = &mut self.archive {
            abs(&mut archive.credentials);
        }
        if let Some(web) = &mut self.web {
            web.cert.iter_mut().chain(&mut web.key).for_each(abs);
        }
        if let Some(w) = &mut self.webhook {
            abs(&mut w.url_file);
            abs(&mut w.ca);
        }
        for p in [
            &mut self.tls.client_cert,
            &mut self.tls.client_key,
            &mut self.keys.key_file,
            &mut self.keys.log_key,
            &mut self.keys.witness_key,
        ] {
            if let Some(p) = p.as_mut() {
                abs(p);
            }
        }
    }

    /// Returns the directory that `quorate-node enrol` has filled.
    pub fn node_dir(&self) -> &Path {
        self.trust.own.parent().unwrap_or(Path::new("."))
    }

    /// A custodian's vault belongs to its shares. A home's outlasts an emptied data directory.
    pub fn vault_dir(&self) -> &Path {
        if self.role == ClusterRole::Home { self.node_dir() } else { &self.data_dir }
    }

    /// Lists every file in which this node may have a private key or another credential.
    pub fn credential_files(&self) -> Vec<PathBuf> {
        let named = [
            Some(&self.tls.key),
            self.tls.client_key.as_ref(),
            self.web.as_ref().and_then(|web| web.key.as_ref()),
            self.keys.log_key.as_ref(),
            self.keys.witness_key.as_ref(),
            self.home.as_ref().map(|home| &home.bucket_credentials),
            self.archive.as_ref().map(|archive| &archive.credentials),
            self.webhook.as_ref().map(|webhook| &webhook.url_file),
        ];
        let fixed = [self.node_dir().join(ISSUER_KEY), self.data_dir.join(TRANSFER_FILE)];
        named.into_iter().flatten().cloned().chain(fixed).collect()
    }

    /// How many raft groups this node runs: the shards of a home, one at a custodian.
    pub fn groups(&self) -> u32 {
        self.home.as_ref().map_or(1, |h| h.shards)
    }

    /// Never at a custodian: a wrong hole could destroy shares, and those have no backup.
    pub fn punches_holes(&self) -> bool {
        self.role == ClusterRole::Home && self.home.as_ref().is_none_or(|home| home.punch_holes)
    }

    pub fn is_drill(&self) -> bool {
        self.home.as_ref().is_some_and(|home| home.drill)
    }

    pub fn node_addresses(&self) -> BTreeMap<NodeId, String> {
        self.nodes.iter().map(|n| (n.id, n.peer.clone())).collect()
    }
}

#[cfg(test)]
mod tests;
