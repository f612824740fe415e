//! A deployment in memory: two home nodes, shards that apply at once, and real custodians.

use super::accounts::ANNA;
pub use super::accounts::caller;
pub use super::custodians::Mode;
use super::custodians::{LEADER, TestCustodian, home_node};
use super::fixtures::{DEPLOYMENT, content, id, policy, until, wall};
use crate::context::charter::{CharterPolicies, CharterSource};
use crate::context::custodians::Transport;
use crate::shard::{Leading, Members, ShardGroup};
use crate::{Home, HomeConfig, OperationError};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use quorate_core::migration::{MigrationStep, apply_command};
use quorate_core::policy::{Margins, NamedPolicy};
use quorate_core::types::kv::{Kv, KvError, KvRead, MemKv, Row};
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::{ChatId, CustodianId, HomeId, NodeId, codec};
use quorate_core::version::NEWEST_LEVEL;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_home::HomeMachine;
use quorate_home::lease::LeaseLimits;
use quorate_home::rows::table;
use quorate_net::peer::{CallError, PeerTarget, Service, ServiceId, services};
use quorate_net::workers::{ChangeSignals, ChangedRows, Workers};
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::api::{Append, Message, NewMessage};
use quorate_protocol::peer::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;

pub const SHARDS: u32 = 4;

/// Carries requests between everything in the process.
#[derive(Default)]
pub struct Net {
    custodians: BTreeMap<CustodianId, TestCustodian>,
    pub homes: Mutex<BTreeMap<NodeId, Weak<Home>>>,
    /// Lookups are answered only after so many releases in all, or after [`PATIENCE`].
    pub lookups_wait: AtomicU64,
}

/// See [`Net::lookups_wait`].
pub const PATIENCE: Duration = Duration::from_secs(3);

struct Link(Arc<Net>, NodeId);

impl Transport for Link {
    fn call<'a>(
        &'a self,
        to: &'a PeerTarget,
        service: ServiceId,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            if to.role == ClusterRole::Home {
                let home = self.0.homes.lock().unwrap().get(&to.node).and_then(Weak::upgrade);
                let home = home.ok_or_else(|| CallError::NotSent("no such node".into()))?;
                let (from, body) = (home_node(self.1), Bytes::from(body));
                let answer = match service {
                    services::HOME => Service::call(&*home, from, body).await,
                    services::CLOCK => home.clock().call(from, body).await,
                    _ => home.chunks().call(from, body).await,
                };
                return answer.map_err(CallError::Refused);
            }
            let custodian = self.0.get(&to.cluster);
            let down = custodian.faults().mode == Mode::Down;
            if down {
                tokio::time::sleep(timeout.min(Duration::from_millis(20))).await;
                return Err(CallError::NotSent("connection refused".into()));
            }
            if service == services::CONDITION {
                return Ok(b"ok".to_vec());
            }
            if service == services::FEATURE_LEVEL {
                return Ok(1u32.to_be_bytes().to_vec());
            }
            if service == services::CLOCK {
                return Ok((wall() + custodian.faults().clock_ahead_ms).to_be_bytes().to_vec());
            }
            let request = codec::decode("request", PROTOCOL_VERSION, &body).unwrap();
            if matches!(request, CustodianRequest::Programs)
                && std::mem::take(&mut custodian.faults().withholds_programs)
            {
                return std::future::pending().await;
            }
            while matches!(request, CustodianRequest::KeepDeletions(_))
                && custodian.faults().delays_deletions
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if matches!(request, CustodianRequest::Lookup(_)) {
                self.0.hold().await;
            }
            let reply = if to.node == LEADER {
                // Like a real node, the custodian finishes a request that its caller has dropped.
                let (net, name, node) = (self.0.clone(), to.cluster.clone(), self.1);
                let answer =
                    tokio::spawn(async move { net.get(&name).answer(node, request).await });
                answer.await.map_err(|e| CallError::Unknown(e.to_string()))?
            } else {
                CustodianReply::NotLeader { leader: Some(LEADER), address: None }
            };
            Ok(codec::encode(PROTOCOL_VERSION, &reply))
        })
    }
    fn custodians(&self) -> BTreeMap<CustodianId, Arc<Descriptor>> {
        self.0.custodians.iter().map(|(id, c)| (id.clone(), c.descriptor.clone())).collect()
    }
    fn own_descriptor(&self) -> Option<Arc<Descriptor>> {
        None
    }
}

#[derive(Debug)]
struct FirstCharter;

impl CharterSource for FirstCharter {
    fn policies(&self) -> Arc<CharterPolicies> {
        let target = NamedPolicy {
            name: "default".into(),
            policy: policy(),
            margins: Margins { write_margin: 1, require_margin: false },
            inner_blocs: [("eu".into(), [id("de"), id("nl")].into())].into(),
        };
        let (former, former_ids, lost) = Default::default();
        Arc::new(CharterPolicies { revision: 1, target, former, former_ids, lost })
    }
}

impl Net {
    pub fn get(&self, name: &str) -> &TestCustodian {
        &self.custodians[&id(name)]
    }
    pub fn all(&self) -> impl Iterator<Item = &TestCustodian> {
        self.custodians.values()
    }
    pub fn set(&self, names: &[&str], mode: Mode) {
        for name in names {
            self.get(name).faults().mode = mode;
        }
    }

    /// Counts the requests for a release at all custodians.
    pub fn releases(&self) -> u64 {
        self.all().map(TestCustodian::releases).sum()
    }

    /// Gives all custodians these rows of exhausted budgets.
    pub fn exhaust(&self, budgets: &MemKv) {
        self.all().for_each(|c| c.state().0.0.extend(budgets.0.clone()));
    }
    /// Undoes [`Self::exhaust`]: a budget without a row is full.
    pub fn refill(&self, budgets: &MemKv) {
        self.all().for_each(|c| c.state().0.0.retain(|key, _| !budgets.0.contains_key(key)));
    }

    async fn hold(&self) {
        let since = std::time::Instant::now();
        while self.releases() < self.lookups_wait.load(Ordering::Relaxed)
            && since.elapsed() < PATIENCE
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

/// One shard's state, shared by all nodes.
pub struct Group {
    pub kv: Mutex<(MemKv, u64)>,
    leader: watch::Sender<(Option<NodeId>, u64)>,
    pub proposals: AtomicU64,
    pub largest_batch: AtomicU64,
    /// Number of upcoming proposals that are applied but lose their reply.
    pub lose: AtomicU64,
    /// Entries that node 2 lacks.
    pub lag: AtomicU64,
    /// The state that nodes see until the next ReadIndex, like a leader that has not caught up.
    pub stale: Mutex<Option<MemKv>>,
    signals: ChangeSignals,
}

/// Notes the keys that a command changes.
struct RecordingKv<'a>(&'a mut MemKv, BTreeSet<Vec<u8>>);

impl KvRead for RecordingKv<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.0.get(key)
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, back: bool) -> Result<Vec<Row>, KvError> {
        self.0.scan(from, to, limit, back)
    }
}

impl Kv for RecordingKv<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        self.1.insert(key.to_vec());
        self.0.put(key, value)
    }
    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.1.insert(key.to_vec());
        self.0.delete(key)
    }
}

pub struct MemShard(Arc<Group>, NodeId);

impl ShardGroup for MemShard {
    fn propose(&self, commands: Vec<Vec<u8>>) -> BoxFuture<'_, Vec<crate::shard::Proposed>> {
        let apply = |command: Vec<u8>| {
            let (leader, term) = *self.0.leader.borrow();
            if leader != Some(self.1) {
                return Err(OperationError::NotLeader(leader));
            }
            self.0.proposals.fetch_add(1, Ordering::Relaxed);
            let mut held = self.0.kv.lock().unwrap();
            held.1 += 1;
            let at = Position { term, index: held.1 };
            let mut kv = RecordingKv(&mut held.0, BTreeSet::new());
            let reply = HomeMachine.apply(&mut kv, at, &command).unwrap();
            self.0.signals.report(ChangedRows::of(&kv.1));
            let lose =
                self.0.lose.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
            if lose.is_ok() {
                return Err(OperationError::Unknown("the reply was lost".into()));
            }
            Ok((held.1, reply))
        };
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            self.0.largest_batch.fetch_max(commands.len() as u64, Ordering::Relaxed);
            commands.into_iter().map(apply).collect()
        })
    }
    fn read_index(&self) -> BoxFuture<'_, Result<u64, OperationError>> {
        Box::pin(async move {
            self.0.stale.lock().unwrap().take();
            match *self.0.leader.borrow() {
                (Some(leader), _) if leader == self.1 => Ok(self.0.kv.lock().unwrap().1),
                (leader, _) => Err(OperationError::NotLeader(leader)),
            }
        })
    }
    fn view(&self, read: &mut dyn FnMut(&dyn KvRead)) -> Result<(), KvError> {
        let stale = self.0.stale.lock().unwrap().clone();
        read(stale.as_ref().unwrap_or(&self.0.kv.lock().unwrap().0));
        Ok(())
    }
    fn leading(&self) -> Leading {
        let (leader, term) = *self.0.leader.borrow();
        Leading { leader, term, here: leader == Some(self.1) }
    }
    fn changed(&self, seen: Leading) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut watch = self.0.leader.subscribe();
            let _ = watch.wait_for(|now| *now != (seen.leader, seen.term)).await;
        })
    }
    fn signals(&self) -> &ChangeSignals {
        &self.0.signals
    }
    fn applied(&self) -> u64 {
        self.0.kv.lock().unwrap().1
    }
    fn lags(&self) -> Vec<(NodeId, Option<u64>)> {
        vec![(1, Some(0)), (2, Some(self.0.lag.load(Ordering::Relaxed)))]
    }
    fn members(&self) -> Members {
        Members { voters: [1, 2].into(), learners: BTreeSet::new() }
    }
}

pub struct World {
    pub net: Arc<Net>,
    pub groups: Vec<Arc<Group>>,
    pub homes: Vec<Arc<Home>>,
    /// Holds each home node's chunks under its id, and each custodian's vault under its name.
    pub dir: tempfile::TempDir,
}

impl World {
    /// Homes on nodes 1 and 2; node 1 leads everything.
    pub async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let start =
            async |id: CustodianId| (id.clone(), TestCustodian::start(id, dir.path()).await);
        let custodians = join_all(policy().custodians().into_iter().map(start)).await;
        let net = Arc::new(Net { custodians: custodians.into_iter().collect(), ..Net::default() });
        let mut kv = MemKv::default();
        let step = MigrationStep { level: NEWEST_LEVEL, rows_max: 1, bytes_max: 1 }.encode();
        apply_command(&HomeMachine, &mut kv, Position { term: 1, index: 0 }, &step).unwrap();
        let group = || {
            Arc::new(Group {
                kv: Mutex::new((kv.clone(), 0)),
                leader: watch::Sender::new((Some(1), 1)),
                proposals: AtomicU64::new(0),
                largest_batch: AtomicU64::new(0),
                lose: AtomicU64::new(0),
                lag: AtomicU64::new(3),
                stale: Mutex::default(),
                signals: ChangeSignals::default(),
            })
        };
        let groups: Vec<Arc<Group>> = (0..SHARDS).map(|_| group()).collect();
        let mut homes = Vec::new();
        for node in [1, 2] {
            let config = HomeConfig {
                limits: Default::default(),
                deployment: DEPLOYMENT,
                home: HomeId::new("ae").unwrap(),
                node,
                nodes: vec![1, 2],
                is_drill: false,
                charter: Arc::new(FirstCharter),
                leases: LeaseLimits::default(),
                margin_wait_ms: 200,
                bucket_credentials: dir.path().join("bucket.env"),
                credentials: Default::default(),
                bucket_check_period_ms: 3_600_000,
                objects_dir: dir.path().join(node.to_string()),
            };
            let shards =
                groups.iter().map(|g| Arc::new(MemShard(g.clone(), node)) as Arc<dyn ShardGroup>);
            let link = Arc::new(Link(net.clone(), node));
            let workers = Workers::new(Default::default());
            let home = Home::start(config, shards.collect(), link, workers).unwrap();
            net.homes.lock().unwrap().insert(node, Arc::downgrade(&home));
            homes.push(home);
        }
        homes[0].found(false).await.unwrap();
        Self { net, groups, homes, dir }
    }

    pub fn home(&self) -> &Home {
        &self.homes[0]
    }

    /// Another node leads all shards.
    pub fn elect(&self, node: NodeId) {
        for group in &self.groups {
            group.leader.send_modify(|l| *l = (Some(node), l.1 + 1));
            group.signals.leadership.raise();
        }
    }

    /// Makes homes wait for slow custodians instead of asking others.
    ///
    /// An exact count of releases needs this and [`Self::wait_for_shares`].
    pub fn disable_hedging(&self) {
        for home in &self.homes {
            for id in self.net.custodians.keys() {
                // The hedge delay follows this moving average, which stays high for 150 replies.
                home.parts.cx.custodians.state(id).latency_ms = Some(1e12);
            }
        }
    }

    /// As if every lease had expired.
    pub fn drop_leases(&self) {
        for home in &self.homes {
            home.parts.cx.leases.remove_if(|_| true);
        }
    }

    pub fn proposals(&self) -> u64 {
        self.groups.iter().map(|g| g.proposals.load(Ordering::Relaxed)).sum()
    }

    /// Founded by Anna.
    pub async fn chat(&self, key: &str) -> ChatId {
        let request = ANNA.founds(key);
        let chat = self.homes[0].create_chat(caller(), request).await.unwrap();
        chat.value.id.parse().unwrap()
    }

    pub async fn all(&self, chat: ChatId) -> Vec<Message> {
        let mut out = Vec::new();
        let mut from = Some(1);
        while let Some(at) = from {
            let page = self.homes[1].page(caller(), chat, at, 50).await.unwrap().value;
            from = page.next;
            out.extend(page.messages);
        }
        out
    }

    /// Waits until all custodians have stored their shares. A write does not wait for the slowest.
    ///
    /// Until then, a custodian may refuse a release, and the home asks another one.
    pub async fn wait_for_shares(&self) {
        let is_delivered =
            |group: &Arc<Group>| !table::OUTBOX.all().any(&group.kv.lock().unwrap().0).unwrap();
        until("all shares are stored", 60_000, || self.groups.iter().all(is_delivered)).await;
    }

    /// Waits until the leader's worker is done with the chat's newest statement.
    pub async fn wait_for_relay(&self, chat: ChatId) {
        let shard = self.home().parts.cx.shard(&chat);
        let is_done = || !shard.view(|kv| table::UNRELAYED.contains(kv, chat)).unwrap();
        until("the statement is relayed", 60_000, is_done).await;
    }
}

pub fn append(texts: &[&str]) -> Append {
    let messages = texts
        .iter()
        .map(|t| NewMessage { idempotency_key: format!("k-{t}"), content: content(t).into() });
    Append { messages: messages.collect(), annotation: None }
}
