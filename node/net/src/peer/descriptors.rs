//! Spreads [updates of descriptors](quorate_deployment::pki::trust::updates) among the nodes of all companies.
//!
//! ```text
//!  caller ── its revisions ─────────────────────────▶ peer
//!         ◀─ its revisions, and newer descriptors ───
//!         ── newer descriptors, if the peer lacks any ─▶
//! ```
//!
//! Both ends learn, so a cluster whose addresses have all changed is found again. Each node passes
//! on the descriptors of all companies, so no single node can hold back a revocation.
//! The [history](quorate_deployment::pki::trust::history) travels in the same messages.

use super::{Allow, Answer, PeerClient, PeerIdentity, PeerServer, Service, ServiceError, services};
use crate::workers::{Next, Step, WorkResult, Worker, Workers};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::types::bound::AtMost;
use quorate_core::types::{NodeId, codec};
use quorate_deployment::pki::trust::history::Record;
use quorate_deployment::pki::{CertRole, Descriptor, TrustStore};
use quorate_platform::join_few;
use quorate_platform::panics::catch_blocking;
use quorate_platform::system_rng;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const FORMAT: u8 = 1;
const IN_FLIGHT_MAX: usize = 2;
const DESCRIPTORS_MAX: usize = 12;
const RECORDS_MAX: usize = 12;
const DIGESTS_MAX: usize = 512;
const MESSAGE_BYTES_MAX: usize = 384 << 10;
const EXCHANGE_EVERY: Duration = Duration::from_secs(60);
/// The pause after a round, and the first one before a retry.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(4);
/// Requests, descriptors and records that one cluster may send in each [`BUDGET_PERIOD`].
///
/// A budget for each node would limit nothing, because a company can invent nodes.
const BUDGET: usize = 100;
const BUDGET_PERIOD: Duration = Duration::from_secs(10);

type Revisions = BTreeMap<String, u64>;

fn revisions(trust: &TrustStore) -> Revisions {
    trust.all().iter().map(|d| (d.id.clone(), d.revision)).collect()
}

fn digests(trust: &TrustStore) -> Vec<[u8; 32]> {
    trust.records().iter().map(Record::digest).collect()
}

/// Chooses records that a peer lacks: ends, which are urgent, and one revision, which is large.
fn records_for(trust: &TrustStore, has: &[[u8; 32]]) -> Vec<String> {
    let lacked = trust.records().into_iter().filter(|record| !has.contains(&record.digest()));
    let (ends, revisions): (Vec<_>, Vec<_>) = lacked.partition(|r| matches!(r, Record::End(_)));
    let mut chosen = ends.iter().sample(&mut system_rng(), RECORDS_MAX - 1);
    chosen.extend(revisions.iter().choose(&mut system_rng()));
    chosen.into_iter().map(Record::to_json).collect()
}

quorate_core::numbered! {
    /// A request or a reply of this service.
    #[derive(Debug, Serialize, Deserialize)]
    pub enum DescriptorMessage {
        News(DescriptorNews) = 10,
    }
}

/// What one node has, and what it thinks that the other lacks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DescriptorNews {
    /// The revision of each descriptor that the sender trusts.
    pub revisions: BTreeMap<String, u64>,
    /// Unverified JSON.
    #[serde(with = "AtMost::<DESCRIPTORS_MAX>")]
    pub descriptors: Vec<String>,
    /// The digest of each record that the sender has.
    #[serde(with = "AtMost::<DIGESTS_MAX>")]
    pub digests: Vec<[u8; 32]>,
    /// Unverified JSON.
    #[serde(with = "AtMost::<RECORDS_MAX>")]
    pub records: Vec<String>,
}

impl DescriptorNews {
    fn for_peer(trust: &TrustStore, has: &Revisions) -> Self {
        let is_newer = |d: &Arc<Descriptor>| has.get(&d.id).is_some_and(|n| *n < d.revision);
        // At random, so that descriptors that the peer refuses cannot crowd out the others.
        let newer =
            trust.all().into_iter().filter(is_newer).sample(&mut system_rng(), DESCRIPTORS_MAX);
        let descriptors = newer.iter().filter_map(|d| serde_json::to_string(&**d).ok()).collect();
        Self {
            revisions: revisions(trust),
            descriptors,
            digests: digests(trust),
            records: Vec::new(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(FORMAT, &DescriptorMessage::News(self.clone()))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(format!("more than {MESSAGE_BYTES_MAX} bytes"));
        }
        let DescriptorMessage::News(news) =
            codec::decode("descriptors", FORMAT, bytes).map_err(|e| e.to_string())?;
        Ok(news)
    }

    /// Stores the valid updates, and returns the answer to this message.
    async fn apply(self, trust: &Arc<TrustStore>, from: &PeerIdentity) -> Self {
        for json in self.descriptors {
            let trust = trust.clone();
            let store =
                move || -> WorkResult<bool> { Ok(trust.update(&serde_json::from_str(&json)?)?) };
            if let Ok(Err(e)) = catch_blocking(store).await {
                let why: String = e.to_string().escape_debug().take(300).collect();
                crate::warn_throttled!(peer = %from, "ignored a descriptor: {why}");
            }
        }
        for json in self.records {
            let trust = trust.clone();
            let store =
                move || -> WorkResult<bool> { Ok(trust.record(serde_json::from_str(&json)?)?) };
            if let Ok(Err(e)) = catch_blocking(store).await {
                let why: String = e.to_string().escape_debug().take(300).collect();
                crate::warn_throttled!(peer = %from, "cannot store a revision or a key's end: {why}");
            }
        }
        Self {
            records: records_for(trust, &self.digests),
            ..Self::for_peer(trust, &self.revisions)
        }
    }
}

/// A cluster's name, and one of its nodes or none in particular.
type Partner = (String, Option<NodeId>);

struct DescriptorService {
    trust: Arc<TrustStore>,
    /// When each caller's period began, and how much of its budget it has used.
    used: Mutex<BTreeMap<String, (Instant, usize)>>,
}

impl DescriptorService {
    fn charge(&self, caller: &str, cost: usize) -> Result<(), ServiceError> {
        let mut all = self.used.lock();
        all.retain(|_, (since, _)| since.elapsed() < BUDGET_PERIOD);
        let (_, used) = all.entry(caller.to_owned()).or_insert((Instant::now(), 0));
        *used += cost;
        match *used > BUDGET {
            true => Err(ServiceError::Busy("too many exchanges of descriptors".into())),
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Service for DescriptorService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        self.charge(&from.cluster, 1)?;
        let news = DescriptorNews::decode(&body).map_err(ServiceError::Invalid)?;
        self.charge(&from.cluster, news.descriptors.len() + news.records.len())?;
        Ok(news.apply(&self.trust, &from).await.encode())
    }

    /// A drill only reads, and cannot use up the budget of its home.
    async fn answer_drill(&self, from: PeerIdentity, body: Bytes) -> Result<Answer, ServiceError> {
        self.charge(&format!("drill of {}", from.cluster), 1)?;
        let sent = DescriptorNews::decode(&body).map_err(ServiceError::Invalid)?;
        let news = DescriptorNews { descriptors: Vec::new(), records: Vec::new(), ..sent };
        Ok(Answer { body: news.apply(&self.trust, &from).await.encode(), departing: None })
    }
}

/// Exchanges descriptors with one node. Returns whether it has all of this node's revisions.
pub(super) async fn exchange(client: &PeerClient, with: &PeerIdentity) -> WorkResult<bool> {
    let mut news = DescriptorNews::for_peer(client.trust(), &Revisions::new());
    for _ in 0..2 {
        let reply =
            client.call(with, services::DESCRIPTORS, news.encode(), ANSWER_WAIT_MAX).await?;
        news = DescriptorNews::decode(&reply)?.apply(client.trust(), with).await;
        if news.descriptors.is_empty() && news.records.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Sends the ends of key periods to all clusters. Returns those where no node confirms them.
pub async fn confirm_ends(client: &PeerClient) -> Vec<String> {
    let mut ends = client.trust().records();
    ends.retain(|record| matches!(record, Record::End(_)));
    let (mut calls, ends) = (Vec::new(), &ends);
    let mut missing = client.trust().all();
    missing.retain(|d| d.id != client.own().cluster && !d.endpoints.is_empty());
    for d in &missing {
        for to in d.endpoints.keys().filter_map(|node| client.target(&d.id, *node)) {
            let records = ends.iter().take(RECORDS_MAX).map(Record::to_json).collect();
            let news = DescriptorNews {
                records,
                ..DescriptorNews::for_peer(client.trust(), &Revisions::new())
            };
            calls.push(async move {
                let reply =
                    client.call(&to, services::DESCRIPTORS, news.encode(), ANSWER_WAIT_MAX).await;
                let has = DescriptorNews::decode(&reply.ok()?).ok()?.digests;
                ends.iter().all(|end| has.contains(&end.digest())).then_some(to.cluster)
            });
        }
    }
    let confirmed = join_few(calls).await;
    missing
        .iter()
        .map(|d| d.id.clone())
        .filter(|id| !confirmed.contains(&Some(id.clone())))
        .collect()
}

/// Lets `server` answer exchanges.
pub fn register(server: &PeerServer, trust: &Arc<TrustStore>) {
    let service = DescriptorService { trust: trust.clone(), used: Mutex::default() };
    server.register(services::DESCRIPTORS, Allow::AnyPeer, IN_FLIGHT_MAX, Arc::new(service));
}

/// Starts the worker that calls the other nodes.
///
/// Of its own cluster it calls only `members`: two new nodes of a custodian must not pin each other.
pub fn start(
    client: PeerClient,
    members: impl Fn() -> Vec<NodeId> + Send + 'static,
    workers: &Workers,
) {
    let mut announced = revisions(client.trust());
    // The others may not know this node's address, if the descriptor has ever changed.
    announced.remove(&client.own().cluster);
    let worker =
        workers.add("exchange-descriptors").woken_by([client.trust().changed.subscribe().into()]);
    worker.spawn(Exchanges {
        client,
        members,
        announced,
        digests: Vec::new(),
        turns: BTreeMap::new(),
    });
}

struct Turn {
    due: Instant,
    /// The pause if the next exchange fails.
    retry: Duration,
    /// Selects the node, so that a silent or lying one is not asked twice in a row.
    count: usize,
}

struct Exchanges<Members> {
    client: PeerClient,
    members: Members,
    /// The revisions for which exchanges were scheduled.
    announced: Revisions,
    /// The same for records.
    digests: Vec<[u8; 32]>,
    turns: BTreeMap<Partner, Turn>,
}

impl<Members: Fn() -> Vec<NodeId>> Exchanges<Members> {
    /// Returns each other member of this cluster and each other cluster, with the nodes to call.
    fn partners(&self) -> BTreeMap<Partner, Vec<NodeId>> {
        let own = self.client.own();
        let members = (self.members)().into_iter().filter(|node| *node != own.node);
        let members = members.map(|node| ((own.cluster.clone(), Some(node)), vec![node]));
        let all = self.client.trust().all();
        let others = all.iter().filter(|d| d.id != own.cluster && !d.endpoints.is_empty());
        let others = others.map(|d| ((d.id.clone(), None), d.endpoints.keys().copied().collect()));
        members.chain(others).collect()
    }
}

impl<Members: Fn() -> Vec<NodeId> + Send + 'static> Worker for Exchanges<Members> {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let (now, partners, client) = (Instant::now(), self.partners(), &self.client);
        let before = std::mem::replace(&mut self.announced, revisions(client.trust()));
        let recorded = std::mem::replace(&mut self.digests, digests(client.trust()));
        // A drill begins with the files of an offline copy, and nobody calls it.
        let is_new_drill =
            self.turns.is_empty() && client.certs().identity().role == CertRole::Drill;
        let has_news = is_new_drill
            || recorded != self.digests
            || self.announced.iter().any(|(id, n)| n != before.get(id).unwrap_or(&1));
        self.turns.retain(|partner, _| partners.contains_key(partner));
        for partner in partners.keys() {
            let count = usize::from(client.own().node as u8);
            let first = Turn { due: now + EXCHANGE_EVERY, retry: EXCHANGE_EVERY, count };
            let turn = self.turns.entry(partner.clone()).or_insert(first);
            if has_news {
                (turn.due, turn.retry) = (now, PAUSE_MIN);
            }
        }
        let mut calls = Vec::new();
        for (partner, turn) in self.turns.iter_mut().filter(|(_, turn)| turn.due <= now) {
            let nodes = &partners[partner];
            let Some(to) = client.target(&partner.0, nodes[turn.count % nodes.len()]) else {
                continue;
            };
            calls.push(async move {
                // The status reports unreachable nodes, so a failure is no error of this worker.
                if matches!(exchange(client, &to).await, Ok(true)) {
                    turn.retry = EXCHANGE_EVERY;
                }
                let retry = EXCHANGE_EVERY.min(turn.retry * 2);
                *turn = Turn { due: now + turn.retry, retry, count: turn.count + 1 };
            });
        }
        if !join_few(calls).await.is_empty() {
            return Ok(Next::After(PAUSE_MIN));
        }
        let due = self.turns.values().map(|turn| turn.due).min();
        Ok(due.map_or(Next::Idle, |due| Next::Within(due - now)))
    }
}
