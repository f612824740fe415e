//! What every part of a home node needs: configuration, clocks, shards, custodians and leases.
//!
//! Each of the other parts holds the [`Context`] as its field `cx`, and the parts that it uses as
//! further fields. A function takes the smallest part that is enough for it.

pub mod availability;
pub mod charter;
mod conditions;
pub mod custodians;
mod drill;
pub mod large_reads;
mod late_reply;
pub mod leases;
pub mod locks;
pub mod moves;
pub mod receipts;
pub mod scans;
mod takeovers;

use crate::context::custodians::{AskError, Custodians, Transport};
use crate::error::{Result, no_quorum, not_done};
use crate::shard::{Clock, Shard, ShardGroup, shard_of, sleep_ms};
use charter::CharterSource;
use leases::{LeasedKey, Leases};
use moves::{ActivePolicy, MoveNotes};
use parking_lot::{Mutex, RwLock};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::KeyFacts;
use quorate_core::crypto::message::record_keys::RecordKey;
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    ChatId, CustodianId, DataKey, DeploymentId, EpochNo, HomeId, KeyEpoch, NodeId, PolicyId,
};
use quorate_deployment::config::{ClusterRole, Limits};
use quorate_deployment::pki::credentials::Credentials;
use quorate_home::deletion::list::{Ciphertext, Opener};
use quorate_home::feed::ChangeView;
use quorate_home::lease::{LeaseLimits, LeaseRefusal, NewLease};
use quorate_home::quorum::NoQuorum;
use quorate_home::read;
use quorate_home::rows::Meta;
use quorate_net::peer::PeerTarget;
use quorate_net::workers::{Signal, Workers};
use quorate_protocol::api::registry::Statement;
use quorate_protocol::peer::StatementRefused;
use quorate_protocol::peer::{CustodianRequest, FreezeScope, KeyRef, Receipt, Refusal};
use quorate_protocol::request::Request;
use quorate_protocol::reshare::Generation;
use receipts::ReceiptQueue;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// How long a request waits for custodians' first feeds before the chat counts as unavailable.
const FIRST_FEED_MS_MAX: u64 = 2_000;
const FIRST_FEED_STEP_MS: u64 = 25;

#[derive(Clone, Debug)]
pub struct HomeConfig {
    pub deployment: DeploymentId,
    pub home: HomeId,
    pub node: NodeId,
    /// All nodes of this home when this one started.
    pub nodes: Vec<NodeId>,
    /// Whether this is the node of a restore drill.
    pub is_drill: bool,
    pub charter: Arc<dyn CharterSource>,
    pub leases: LeaseLimits,
    pub limits: Limits,
    /// How long an opening waits for the write margin.
    pub margin_wait_ms: u64,
    /// The directory for chunks of large objects.
    pub objects_dir: PathBuf,
    /// The file with S3 credentials, for chunks in a bucket.
    pub bucket_credentials: PathBuf,
    pub credentials: Credentials,
    /// The time in which each chunk in a bucket is read once.
    pub bucket_check_period_ms: u64,
}

/// What a node knows about a custodian that may change its answers.
#[derive(PartialEq)]
pub struct CustodianStanding {
    answers: bool,
    freezes: Vec<FreezeScope>,
    pub rolled_back_ms: u64,
}

pub struct Context {
    pub config: HomeConfig,
    pub clock: Clock,
    pub shards: Vec<Shard>,
    pub transport: Arc<dyn Transport>,
    pub custodians: Custodians,
    pub leases: Leases,
    pub receipts: ReceiptQueue,
    pub changes: RwLock<ChangeView>,
    pub poll_feeds: Signal,
    /// Raised when the trusted custodians, or the standing or closed accounts of one, have changed.
    pub custodian_news: Signal,
    pub workers: Workers,
    pub stop: CancellationToken,
    /// One for each shard.
    pub move_notes: Vec<Mutex<MoveNotes>>,
    /// By shard, custodian and table: the row up to which it has answered for deletion statements.
    pub handed_over: Mutex<BTreeMap<(u32, CustodianId, u8), Vec<u8>>>,
    active_policy: RwLock<Arc<ActivePolicy>>,
    policies: Mutex<BTreeMap<PolicyId, Arc<Policy>>>,
}

/// The state of a worker that runs while this node leads the shard.
pub type LedShard<Part = Context> = (Arc<Part>, Shard);

impl Context {
    pub fn new(
        config: HomeConfig,
        groups: Vec<Arc<dyn ShardGroup>>,
        transport: Arc<dyn Transport>,
        workers: Workers,
    ) -> std::io::Result<Self> {
        let clock = Clock::default();
        let move_notes = groups.iter().map(|_| Mutex::default()).collect();
        let shards: Vec<_> =
            (0..).zip(groups).map(|(n, group)| Shard::new(n, group, clock.clone())).collect();
        let mut custodians = Custodians::new(config.deployment, transport.clone(), clock.clone());
        custodians.first_shard = shards.first().cloned();
        Ok(Self {
            leases: Leases::new(config.leases, clock.clone())?,
            custodians,
            transport,
            receipts: ReceiptQueue::default(),
            changes: RwLock::default(),
            poll_feeds: Signal::default(),
            custodian_news: Signal::default(),
            stop: workers.stop_token(),
            workers,
            move_notes,
            handed_over: Mutex::default(),
            active_policy: RwLock::new(Arc::new(ActivePolicy::of_charter(
                config.charter.policies(),
            ))),
            policies: Mutex::default(),
            config,
            clock,
            shards,
        })
    }

    pub fn shard(&self, chat: &ChatId) -> &Shard {
        &self.shards[shard_of(chat, self.shard_count()) as usize]
    }

    pub fn shard_count(&self) -> u32 {
        u32::try_from(self.shards.len()).unwrap_or(u32::MAX)
    }

    /// Takes a statement from a client, unless it is beyond the deployment's feature level.
    pub fn admit_statement(&self, submitted: &Statement) -> Result<Envelope> {
        let statement = Envelope::from(submitted);
        statement.require_level(self.transport.level_in_use()).map_err(StatementRefused::from)?;
        Ok(statement)
    }

    /// Returns when the latest restore or takeover of this home ended, or 0.
    pub fn restored_ms(&self) -> Result<u64> {
        let latest =
            |ms: u64, shard: &Shard| Ok(ms.max(shard.view(read::meta)?.backup.restored_ms));
        self.shards.iter().try_fold(0, latest)
    }

    /// Returns all nodes of this home.
    pub fn nodes(&self) -> Vec<NodeId> {
        let described = self.transport.own_nodes().filter(|_| !self.config.is_drill);
        described.unwrap_or_else(|| self.config.nodes.clone())
    }

    /// Addresses another node of this home.
    pub fn peer(&self, node: NodeId) -> PeerTarget {
        PeerTarget { role: ClusterRole::Home, cluster: self.config.home.to_string(), node }
    }

    pub fn standing(&self, id: &CustodianId) -> CustodianStanding {
        let (answers, freezes) = (self.custodians.answers(id), self.leases.freezes(id));
        let rolled_back_ms = self.custodians.state(id).rolled_back_ms;
        CustodianStanding { answers, freezes, rolled_back_ms }
    }

    /// Sleeps. Returns false, early, if the node is stopping.
    pub async fn pause(&self, ms: u64) -> bool {
        self.stop.run_until_cancelled(sleep_ms(ms)).await.is_some()
    }

    /// Returns one pending call for each custodian of the policy.
    pub fn ask_all<R: Request<CustodianRequest>>(
        &self,
        request: &R,
        wait_ms: u64,
    ) -> Vec<impl Future<Output = (CustodianId, Result<R::Reply, AskError>)> + Send> {
        let ask = |id: CustodianId| async move {
            (id.clone(), self.custodians.ask(&id, request.clone(), wait_ms).await)
        };
        self.current_policy().custodians().into_iter().map(ask).collect()
    }

    /// Sums the shards' counters of under-replicated epochs, undelivered shares and lost shares.
    pub fn totals(&self, warnings: &mut Vec<String>) -> Meta {
        let mut sum = Meta::default();
        for shard in &self.shards {
            match shard.view(read::meta) {
                Ok(meta) => {
                    sum.under_replicated += meta.under_replicated;
                    sum.outbox += meta.outbox;
                    sum.lost += meta.lost;
                }
                Err(e) => warnings.push(format!("shard {} cannot be read: {e}", shard.number)),
            }
        }
        sum
    }

    /// Returns the age of the newest backup that all shards have recorded.
    pub fn backup_age_ms(&self) -> Option<u64> {
        let newest = self.shards.iter().map(|shard| shard.view(read::meta).ok()?.backup.newest);
        Some(self.clock.wall().saturating_sub(newest.min()??.0))
    }

    /// A parsed policy by id, from memory or from the shard's state.
    pub fn policy(&self, kv: &dyn KvRead, id: &PolicyId) -> Result<Option<Arc<Policy>>, KvError> {
        let mut known = self.policies.lock();
        if let Some(policy) = known.get(id) {
            return Ok(Some(policy.clone()));
        }
        let Some((policy, _)) = read::policy(kv, id)? else {
            return Ok(None);
        };
        let policy = Arc::new(policy);
        known.insert(*id, policy.clone());
        Ok(Some(policy))
    }

    /// Queues a receipt for the journal of each shard that has one of the keys.
    pub fn record_receipt(&self, keys: &[KeyRef], receipt: &Receipt) {
        let shards: BTreeSet<u32> = keys.iter().map(|k| self.shard(&k.chat).number).collect();
        for shard in shards {
            self.receipts.add(shard, receipt.clone());
        }
    }

    /// Checks that enough custodians are live and unfrozen to hold this chat's keys.
    pub async fn wait_usable(&self, policy: &Policy, chat: &ChatId) -> Result<(), NoQuorum> {
        let deadline = self.clock.mono() + FIRST_FEED_MS_MAX;
        loop {
            if policy.satisfied_by(&self.leases.usable(chat)) {
                return Ok(());
            }
            // Waiting helps only if feeds are missing, as after a start. It cannot end a freeze.
            let leaves = policy.custodians();
            let silent = leaves.iter().any(|c| !self.leases.is_live(c));
            let unfrozen: BTreeSet<CustodianId> =
                leaves.iter().filter(|c| !self.leases.frozen(c, chat)).cloned().collect();
            if !silent || !policy.satisfied_by(&unfrozen) || self.clock.mono() >= deadline {
                return Err(self.why_unavailable(policy, chat));
            }
            self.poll_feeds.raise();
            sleep_ms(FIRST_FEED_STEP_MS).await;
        }
    }

    /// Lists the frozen and silent custodians that make this chat unavailable.
    pub fn why_unavailable(&self, policy: &Policy, chat: &ChatId) -> NoQuorum {
        let usable = self.leases.usable(chat);
        let others = (&policy.custodians() - &usable).into_iter();
        let (frozen, silent): (BTreeSet<_>, _) = others.partition(|c| self.leases.frozen(c, chat));
        let refused = frozen.into_iter().map(|c| (c, Refusal::Frozen)).collect();
        NoQuorum { refused, ..no_quorum(policy, usable, silent) }
    }

    pub fn opener(&self, lease: &LeasedKey) -> Opener {
        lease.opener(self.config.deployment)
    }

    /// Returns the key of a record or object. After a concurrent deletion, a retry succeeds.
    pub fn record_key(&self, opener: &mut Opener, of: Ciphertext<'_>) -> Result<RecordKey> {
        let key = match opener.known_key(of) {
            None => self.shard(&opener.key().chat).view(|kv| opener.record_key(kv, of))?,
            known => known,
        };
        key.ok_or_else(|| not_done("a deletion has just replaced the epoch's key"))
    }

    /// Returns the key that opens an epoch's records now.
    pub fn current_key(&self, chat: ChatId, epoch: EpochNo) -> Result<KeyRef> {
        let key_id = self.shard(&chat).view(|kv| read::current_key(kv, &chat, epoch))?;
        Ok(KeyRef { chat, key_id: key_id.ok_or_else(|| not_done("the epoch was just deleted"))? })
    }

    /// Returns what decides who may use an epoch's key.
    pub fn key_facts(&self, chat: &ChatId, epoch: EpochNo) -> Result<KeyFacts> {
        let row = self.shard(chat).view(|kv| read::epoch(kv, chat, epoch))?;
        let terms = row.ok_or_else(|| not_done("the epoch was just deleted"))?.terms;
        Ok(KeyFacts { chat: *chat, epoch: KeyEpoch::Content(epoch), terms })
    }

    /// Moves a key into locked memory and leases it. On failure the key is wiped.
    ///
    /// Only a shard's leader learns that a key is retired, so no other node may lease one.
    /// `opened` is the generation of the shares that opened the key.
    pub fn lease(&self, lease: NewLease<DataKey>, opened: Generation) -> Result<LeasedKey> {
        let (key, policy) = (lease.key, lease.policy.clone());
        let facts = self.key_facts(&key.chat, lease.epoch)?;
        let leased = self.leases.insert(lease, facts)?.map_err(|why| {
            tracing::info!(key = %key.key_id, "key not leased: {why}");
            // One of the releasing custodians has frozen since, but the others still form a quorum.
            if matches!(why, LeaseRefusal::BeforeFreeze { .. })
                && policy.satisfied_by(&self.leases.usable(&key.chat))
            {
                return not_done(why);
            }
            self.why_unavailable(&policy, &key.chat).into()
        })?;
        // Check after inserting: a later switch or change of leader then finds the lease.
        self.check_lease(&key, opened).map(|()| leased)
    }

    /// Drops the lease of a key that is not in use here, or updates its policy after a move.
    ///
    /// The lease keeps its policy unless the key's row has a later generation than `opened`. After a
    /// restore, the row can be older than the shares that opened the key.
    pub fn check_lease(&self, key: &KeyRef, opened: Generation) -> Result<()> {
        let shard = self.shard(&key.chat);
        let in_use = shard.led().and_then(|shard| shard.epoch_of(key));
        let (_, row) = in_use.inspect_err(|_| self.leases.remove_retired(&key.key_id))?;
        if row.history.generation > opened {
            self.leases.set_policy(key, self.known_policy(shard, &row.policy)?);
        }
        Ok(())
    }
}
