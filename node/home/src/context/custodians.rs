//! The client for custodians: finds their leaders, retries, and tracks latency and misbehaviour.
//!
//! Every [`CustodianRequest`] is safe to retry: a key id is stored only once, and a repeated release
//! is logged again under the same request id. So a lost call goes to another node until its deadline.

use super::late_reply::{LATE_REPLY_WAIT, LastingCall, LatePlaces, OnLateReply};
use crate::shard::{Clock, Shard, sleep_ms};
use futures::future::{BoxFuture, select_all};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quorate_authz::periods::KeyPeriod;
use quorate_core::types::{CustodianId, DeploymentId, NodeId, codec};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::attest::{AttestError, Attestation};
use quorate_home::condition::Observations;
use quorate_home::quorum::Hint;
use quorate_net::peer::{
    CallError, PeerClient, PeerTarget, RefusedCertificate, ServiceId, services,
};
use quorate_platform::join_few;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::api::Condition;
use quorate_protocol::api::TrustNews;
use quorate_protocol::peer::Holds;
use quorate_protocol::peer::{CustodianReply, CustodianRequest, SealingKeyStatement, to_custodian};
use quorate_protocol::program::StartedRow;
use quorate_protocol::request::{Request, WrongReply};
use quorate_protocol::takeover::Takeover;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for one node before another is asked.
const ATTEMPT_MS_MAX: u64 = 2_000;
/// How long a node may be silent before the others are asked whether one of them leads.
const SUCCESSOR_AFTER_MS: u64 = 600;
/// Interval of these questions, for all requests to one custodian together.
const SUCCESSOR_EVERY_MS: u64 = 100;
/// Wait before asking again when no leader is known.
const NO_LEADER_MS: u64 = 60;
/// Longest wait a busy custodian may ask for.
const BUSY_MS_MAX: u64 = 500;
/// How long a custodian is asked last after it failed.
const BAD_MS: u64 = 5_000;
/// How long a custodian is asked last after it sent a false share.
const LIED_MS: u64 = 600_000;
/// A custodian counts as unavailable if its leader has been silent for this long.
const ANSWERS_MS: u64 = 3_500;
/// Longer than a peer link's backoff after a refused connection.
pub(super) const FIRST_CONTACT_MS: u64 = 2_000;
/// How long a sealing key statement is cached.
const STATEMENT_MS_MAX: u64 = 600_000;
/// Delay after a failed fetch of a sealing key statement.
const STATEMENT_RETRY_MS: u64 = 1_000;
/// Timeout for a sealing key statement.
const STATEMENT_WAIT_MS: u64 = 1_500;
/// Longest name of a [`Condition`] that is kept.
const CONDITION_BYTES_MAX: usize = 64;

/// Carries requests to peers. Tests replace [`PeerClient`] with an in-memory transport.
pub trait Transport: Send + Sync + 'static {
    /// See [`PeerClient::call`].
    fn call<'a>(
        &'a self,
        to: &'a PeerTarget,
        service: ServiceId,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, CallError>>;
    /// Returns the descriptors of the trusted custodians.
    fn custodians(&self) -> BTreeMap<CustodianId, Arc<Descriptor>>;
    /// Returns a custodian's present key period, even if it is overdue.
    fn key_period(&self, id: &CustodianId) -> Option<KeyPeriod> {
        self.custodians().get(id)?.newest_period().cloned()
    }
    fn own_descriptor(&self) -> Option<Arc<Descriptor>>;
    /// Returns the nodes in this home's newest descriptor.
    fn own_nodes(&self) -> Option<Vec<NodeId>> {
        None
    }
    /// Returns the news for a client that has this revision of the charter.
    fn trust_news(&self, _after: u64) -> TrustNews {
        TrustNews::default()
    }
    /// Returns the highest feature level that all custodians are known to have in effect.
    fn level_in_use(&self) -> u32 {
        quorate_core::version::OLDEST_LEVEL
    }
    /// Signs with this node's certificate.
    fn attest(&self, _bytes: &[u8]) -> Result<Attestation, AttestError> {
        Err(AttestError("this transport has no certificate".into()))
    }
    /// See [`PeerClient::learn_address`].
    fn learn_address(&self, _to: &PeerTarget, _address: &str) -> bool {
        false
    }
    /// See [`PeerClient::refused_certificate`].
    fn refused_certificate(&self, _peer: &PeerTarget) -> Option<RefusedCertificate> {
        None
    }
    /// Returns the expiry of the last certificate that a peer presented, in Unix milliseconds.
    fn certificate_ends_ms(&self, _peer: &PeerTarget) -> Option<u64> {
        None
    }
}

impl Transport for PeerClient {
    fn call<'a>(
        &'a self,
        to: &'a PeerTarget,
        service: ServiceId,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
        Box::pin(PeerClient::call(self, to, service, body, timeout))
    }
    fn custodians(&self) -> BTreeMap<CustodianId, Arc<Descriptor>> {
        self.trust().custodians()
    }
    fn key_period(&self, id: &CustodianId) -> Option<KeyPeriod> {
        self.trust().keys_of(id)?.present
    }
    fn own_descriptor(&self) -> Option<Arc<Descriptor>> {
        Some(self.trust().own().clone())
    }
    fn own_nodes(&self) -> Option<Vec<NodeId>> {
        Some(self.trust().newest_own().endpoints.keys().copied().collect())
    }
    fn trust_news(&self, after: u64) -> TrustNews {
        self.trust().news(after)
    }
    fn level_in_use(&self) -> u32 {
        self.trust().level_in_use()
    }
    fn attest(&self, bytes: &[u8]) -> Result<Attestation, AttestError> {
        self.certs().attest(bytes)
    }
    fn learn_address(&self, to: &PeerTarget, address: &str) -> bool {
        PeerClient::learn_address(self, to, address)
    }
    fn refused_certificate(&self, peer: &PeerTarget) -> Option<RefusedCertificate> {
        PeerClient::refused_certificate(self, peer)
    }
    fn certificate_ends_ms(&self, peer: &PeerTarget) -> Option<u64> {
        let ends = self.certificate_ends(peer)?;
        let since = ends.duration_since(std::time::UNIX_EPOCH).ok()?;
        u64::try_from(since.as_millis()).ok()
    }
}

/// Why a custodian gave no usable answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    #[error("custodian {0} is not known here; accept a charter that names it")]
    Unknown(CustodianId),
    #[error("custodian {custodian} did not answer: {last}")]
    Unreachable { custodian: CustodianId, last: String },
    #[error("custodian {custodian} refuses the request: {reason}")]
    Invalid { custodian: CustodianId, reason: String },
    #[error("custodian {0} serves another cluster of this home")]
    Replaced(CustodianId),
    #[error("custodian {0} sent a reply that does not fit the request")]
    WrongReply(CustodianId),
}

/// What this node has observed of one custodian. Times are on the monotonic clock.
#[derive(Clone, Default)]
pub(crate) struct CustodianState {
    pub leader: Option<NodeId>,
    /// A leader that another node named, and that the descriptor does not list yet.
    new: Option<NodeId>,
    next: usize,
    /// Smoothed round-trip time.
    pub latency_ms: Option<f64>,
    bad_until: u64,
    /// When it last sent a false share.
    pub lied_at: Option<u64>,
    /// When the first invalid receipt since the last valid one arrived.
    pub unverified_at: Option<u64>,
    answered_at: Option<u64>,
    /// Whether its last answer was that it serves another cluster of this home.
    pub serves_other: bool,
    /// The latest rollback that this node acts on, by the custodian's wall clock.
    pub rolled_back_ms: u64,
    /// Whether each node answered its last request.
    pub up: BTreeMap<NodeId, bool>,
    pub observed: Observations,
    /// Whether a feed has arrived, so that its freezes are known.
    pub has_feed: bool,
    /// The legal holds in its latest feed.
    pub holds: Option<Arc<Holds>>,
    /// The program that each node claims to run.
    pub programs: BTreeMap<NodeId, StartedRow>,
    /// All its nodes know the requests of this level.
    pub feature_level: Option<u32>,
    /// With the time of its arrival, and the log key that has signed it.
    statement: Option<(SealingKeyStatement, u64, [u8; 32])>,
    statement_retry: u64,
    successor_search: Arc<tokio::sync::Mutex<()>>,
    late_places: LatePlaces,
}

/// A client for all custodians that this node trusts.
pub struct Custodians {
    deployment: DeploymentId,
    pub(super) transport: Arc<dyn Transport>,
    clock: Clock,
    states: Mutex<BTreeMap<CustodianId, CustodianState>>,
    /// The shard that stores this cluster's token.
    pub(super) first_shard: Option<Shard>,
    /// The highest confirmed takeover that a custodian has shown.
    pub(super) highest_takeover: Mutex<Option<Takeover>>,
}

pub(crate) fn custodian_node(id: &CustodianId, node: NodeId) -> PeerTarget {
    PeerTarget { role: ClusterRole::Custodian, cluster: id.to_string(), node }
}

impl Custodians {
    pub fn new(deployment: DeploymentId, transport: Arc<dyn Transport>, clock: Clock) -> Self {
        let (states, highest_takeover) = Default::default();
        Self { deployment, transport, clock, states, first_shard: None, highest_takeover }
    }

    pub fn descriptor(&self, id: &CustodianId) -> Result<Arc<Descriptor>, AskError> {
        self.transport.custodians().remove(id).ok_or_else(|| AskError::Unknown(id.clone()))
    }

    /// Returns a custodian's present key period, unless it is overdue.
    pub(crate) fn key_period(&self, id: &CustodianId) -> Option<KeyPeriod> {
        self.transport.key_period(id).filter(|period| self.clock.wall() < period.until_ms)
    }

    /// Returns the key that signs a custodian's receipts and acknowledgements.
    pub fn log_key(&self, id: &CustodianId) -> Option<[u8; 32]> {
        Some(self.key_period(id)?.log_key.0)
    }

    pub(crate) fn state(&self, id: &CustodianId) -> MappedMutexGuard<'_, CustodianState> {
        MutexGuard::map(self.states.lock(), |states| states.entry(id.clone()).or_default())
    }

    /// Returns the hint and the latency in milliseconds by which the collector orders custodians.
    pub fn hint(&self, id: &CustodianId) -> (Hint, Option<u64>) {
        if self.descriptor(id).is_err() {
            return (Hint::Bad, None);
        }
        let state = self.state(id);
        let hint = match (state.bad_until > self.clock.mono(), state.latency_ms) {
            (true, _) => Hint::Bad,
            (false, None) => Hint::Unknown,
            (false, Some(_)) => Hint::Good,
        };
        (hint, state.latency_ms.map(|ms| ms.ceil() as u64))
    }

    /// Asks each of the custodian's nodes for its condition, and records which are up.
    pub async fn check_nodes(&self, id: &CustodianId, wait_ms: u64) {
        let Ok(descriptor) = self.descriptor(id) else { return };
        let ask = |node: NodeId| async move {
            let (to, wait) = (custodian_node(id, node), Duration::from_millis(wait_ms));
            // The corrected time would only repeat the custodians' own.
            let clock = self.clock.node.system_ms().to_be_bytes().to_vec();
            let answer = self.transport.call(&to, services::CONDITION, clock, wait).await;
            self.state(id).up.insert(node, matches!(answer, Ok(_) | Err(CallError::Refused(_))));
            match answer {
                Ok(name) if name.len() <= CONDITION_BYTES_MAX => {
                    Condition::from(&*String::from_utf8_lossy(&name))
                }
                Ok(_) | Err(CallError::Refused(_)) => Condition::Unknown,
                Err(_) => match self.transport.refused_certificate(&to) {
                    Some(RefusedCertificate::Own) => Condition::RefusesCertificate,
                    Some(RefusedCertificate::Peer) => Condition::UntrustedCertificate,
                    None => Condition::Unreachable,
                },
            }
        };
        let nodes = join_few(descriptor.endpoints.keys().copied().map(ask)).await;
        self.state(id).observed.nodes = nodes;
    }

    /// Asks the leader for programs and feature level.
    pub async fn probe(&self, id: &CustodianId, wait_ms: u64) {
        let Some(leader) = self.state(id).leader else { return };
        let reply = self.attempt(id, leader, &CustodianRequest::Programs, wait_ms, None).await;
        if let Ok(CustodianReply::Programs(all)) = reply {
            self.state(id).programs = all.into_iter().collect();
            let (leader, wait) = (custodian_node(id, leader), Duration::from_millis(wait_ms));
            let reply =
                self.transport.call(&leader, services::FEATURE_LEVEL, Vec::new(), wait).await;
            if let Ok(bytes) = reply {
                self.state(id).feature_level = bytes.try_into().ok().map(u32::from_be_bytes);
            }
        }
    }

    /// Whether the custodian knows the requests of a feature level. Asks it, unless that is known.
    pub async fn has_level(&self, id: &CustodianId, level: u32, wait_ms: u64) -> bool {
        let has_it = || self.state(id).feature_level >= Some(level);
        if !has_it() {
            self.probe(id, wait_ms).await;
        }
        has_it()
    }

    /// Whether the custodian's leader answered recently. Feed polling keeps this current.
    pub fn answers(&self, id: &CustodianId) -> bool {
        let at = self.descriptor(id).ok().and_then(|_| self.state(id).answered_at);
        at.is_some_and(|at| self.clock.mono().saturating_sub(at) < ANSWERS_MS)
    }

    /// Asks a custodian that has not answered since this node started: it may just have come up.
    pub async fn make_first_contact(&self, id: &CustodianId) {
        if self.state(id).answered_at.is_none() {
            // `ask` records the outcome.
            let _ = self.ask(id, to_custodian::Feed { since: 0 }, FIRST_CONTACT_MS).await;
        }
    }

    /// Reports a custodian that sent a false share, and asks it last for a while.
    pub fn blame(&self, id: &CustodianId) {
        tracing::warn!(custodian = %id, "gave a share that does not match its commitment");
        metrics::counter!("quorate_home_false_shares_total", "custodian" => id.to_string())
            .increment(1);
        let now = self.clock.mono();
        let mut state = self.state(id);
        state.bad_until = now + LIED_MS;
        state.lied_at = Some(now);
        state.observed.false_share_at = Some(now);
    }

    /// Asks a custodian's leader and waits at most `wait_ms`.
    pub async fn ask<R: Request<CustodianRequest>>(
        &self,
        id: &CustodianId,
        request: R,
        wait_ms: u64,
    ) -> Result<R::Reply, AskError> {
        let reply = self.call_leader(id, &request.into(), wait_ms, None).await?;
        R::read_reply(reply).map_err(|WrongReply| AskError::WrongReply(id.clone()))
    }

    /// Like [`Self::ask`], but gives `on_late` the replies to attempts that were given up.
    pub async fn ask_with_late<R: Request<CustodianRequest>>(
        &self,
        id: &CustodianId,
        request: R,
        wait_ms: u64,
        on_late: impl Fn(R::Reply) + Send + Sync + 'static,
    ) -> Result<R::Reply, AskError>
    where
        R::Reply: 'static,
    {
        let read: fn(CustodianReply) -> Result<R::Reply, WrongReply> = R::read_reply;
        let on_late: OnLateReply = Arc::new(move |bytes| {
            if let Ok(Ok(reply)) =
                codec::decode("custodian reply", PROTOCOL_VERSION, bytes).map(read)
            {
                on_late(reply);
            }
        });
        let reply = self.call_leader(id, &request.into(), wait_ms, Some(&on_late)).await?;
        read(reply).map_err(|WrongReply| AskError::WrongReply(id.clone()))
    }

    /// Repeats a request until the leader sends a reply that is not a failure.
    async fn call_leader(
        &self,
        id: &CustodianId,
        request: &CustodianRequest,
        wait_ms: u64,
        on_late: Option<&OnLateReply>,
    ) -> Result<CustodianReply, AskError> {
        let descriptor = self.descriptor(id)?;
        let deadline = self.clock.mono() + wait_ms;
        let nodes: Vec<NodeId> = descriptor.endpoints.keys().copied().collect();
        let mut last = "it has no endpoints".to_owned();
        // A long poll or a batch of a move says nothing about latency.
        let is_batch = matches!(request, CustodianRequest::Reshare(_));
        let held = matches!(request, CustodianRequest::Feed { since } if *since != 0);
        let attempt_ms = match request {
            // A new leader holds its answer for up to 3 s while it compares its chains.
            CustodianRequest::ChatStatement(_) | CustodianRequest::AccountStatement(_) => wait_ms,
            // A batch is much work, which a repetition would double.
            CustodianRequest::Reshare(_) => 5 * ATTEMPT_MS_MAX,
            _ => ATTEMPT_MS_MAX,
        };
        // The loop cannot spin: each turn returns, sleeps or takes a round trip.
        while !nodes.is_empty() && self.clock.mono() < deadline {
            let node = pick(&mut self.state(id), &nodes);
            let left = deadline.saturating_sub(self.clock.mono()).max(1);
            let sent = self.clock.mono();
            let reply = tokio::select! {
                biased;
                reply = self.attempt(id, node, request, left.min(attempt_ms), on_late) => reply,
                () = self.replaced(id, node, &nodes), if !held && nodes.len() > 1 => {
                    Err(format!("node {node} lost its leadership"))
                }
            };
            match reply {
                Ok(CustodianReply::NotLeader { leader, address }) => {
                    last = format!("node {node} does not lead");
                    let known = leader.filter(|l| {
                        let learn = |at| self.transport.learn_address(&custodian_node(id, *l), at);
                        *l != node && (nodes.contains(l) || address.as_deref().is_some_and(learn))
                    });
                    self.state(id).new = known.filter(|l| !nodes.contains(l));
                    self.state(id).leader = known;
                    if known.is_none() {
                        self.pause(NO_LEADER_MS, deadline).await;
                    }
                }
                Ok(CustodianReply::Busy { reason, retry_ms }) => {
                    last = format!("busy: {reason}");
                    self.pause(retry_ms.min(BUSY_MS_MAX), deadline).await;
                }
                Ok(CustodianReply::Unknown { reason }) => {
                    last = reason;
                    self.state(id).leader = None;
                    self.pause(NO_LEADER_MS, deadline).await;
                }
                Ok(CustodianReply::Invalid { reason }) => {
                    return Err(AskError::Invalid { custodian: id.clone(), reason });
                }
                Ok(CustodianReply::Replaced(known)) => {
                    self.note_takeovers(&known);
                    let mut state = self.state(id);
                    (state.leader, state.answered_at, state.serves_other) =
                        (Some(node), None, true);
                    return Err(AskError::Replaced(id.clone()));
                }
                // Every cluster gets this answer, so it does not show that this one is served.
                Ok(CustodianReply::Takeovers(known)) => {
                    self.note_takeovers(&known);
                    return Ok(CustodianReply::Takeovers(known));
                }
                Ok(reply) => {
                    self.answered(id, node, (!held && !is_batch).then_some(sent));
                    return Ok(reply);
                }
                Err(reason) => {
                    last = reason;
                    self.state(id).leader.take_if(|leader| *leader == node);
                    self.pause(NO_LEADER_MS / 2, deadline).await;
                }
            }
        }
        let mut state = self.state(id);
        state.bad_until = state.bad_until.max(self.clock.mono() + BAD_MS);
        Err(AskError::Unreachable { custodian: id.clone(), last })
    }

    /// Waits until another node than `silent` answers as the custodian's leader.
    async fn replaced(&self, id: &CustodianId, silent: NodeId, nodes: &[NodeId]) {
        sleep_ms(SUCCESSOR_AFTER_MS).await;
        let search = self.state(id).successor_search.clone();
        let _turn = search.lock().await;
        let ping = &CustodianRequest::Feed { since: 0 };
        let ask = |node| async move {
            while self.state(id).leader.is_none_or(|leader| leader == silent) {
                match self.attempt(id, node, ping, ATTEMPT_MS_MAX, None).await {
                    Ok(CustodianReply::Feed(_)) => self.answered(id, node, None),
                    _ => sleep_ms(SUCCESSOR_EVERY_MS).await,
                }
            }
        };
        let others = nodes.iter().copied().filter(|node| *node != silent);
        let asked: Vec<_> = others.map(ask).map(Box::pin).collect();
        select_all(asked).await;
    }

    /// Sends a request to one node, and records whether the node is up.
    async fn attempt(
        &self,
        id: &CustodianId,
        node: NodeId,
        request: &CustodianRequest,
        wait_ms: u64,
        on_late: Option<&OnLateReply>,
    ) -> Result<CustodianReply, String> {
        let token = self.incarnation().map_err(|e| e.to_string())?.token;
        let (target, body) = (custodian_node(id, node), request.encode(token));
        let wait = Duration::from_millis(wait_ms);
        let answer = match on_late.cloned() {
            None => self.transport.call(&target, services::CUSTODIAN, body, wait).await,
            Some(on_late) => {
                let (transport, places) =
                    (self.transport.clone(), self.state(id).late_places.clone());
                let call = Box::pin(async move {
                    transport.call(&target, services::CUSTODIAN, body, LATE_REPLY_WAIT).await
                });
                LastingCall { call: Some(call), on_late, places }.wait(wait).await
            }
        };
        let up = !matches!(answer, Err(CallError::NotSent(_) | CallError::Unknown(_)));
        self.state(id).up.insert(node, up);
        let bytes = answer.map_err(|e| format!("node {node}: {e}"))?;
        codec::decode("custodian reply", PROTOCOL_VERSION, &bytes)
            .map_err(|e| format!("node {node}: {e}"))
    }

    fn answered(&self, id: &CustodianId, node: NodeId, sent: Option<u64>) {
        let mut state = self.state(id);
        state.leader = Some(node);
        state.answered_at = Some(self.clock.mono());
        state.serves_other = false;
        if state.lied_at.is_none() {
            state.bad_until = 0;
        }
        let Some(sent) = sent else { return };
        let elapsed_ms = self.clock.mono().saturating_sub(sent) as f64;
        metrics::histogram!("quorate_home_custodian_round_trip_seconds").record(elapsed_ms / 1e3);
        state.latency_ms =
            Some(state.latency_ms.map_or(elapsed_ms, |old| old + (elapsed_ms - old) / 8.0));
    }

    async fn pause(&self, ms: u64, deadline: u64) {
        let left = deadline.saturating_sub(self.clock.mono());
        sleep_ms(ms.min(left).max(1)).await;
    }

    /// Returns a custodian's verified sealing key. If a refresh fails, an unexpired key is reused.
    pub async fn sealing_key(&self, id: &CustodianId) -> Result<SealingKeyStatement, AskError> {
        self.descriptor(id)?;
        let ended = || AskError::Unreachable {
            custodian: id.clone(),
            last: "its key period has ended".into(),
        };
        let log_key = self.log_key(id).ok_or_else(ended)?;
        let now = self.clock.mono();
        let (cached, retry_at) = {
            let state = self.state(id);
            (state.statement.clone().filter(|(.., by)| *by == log_key), state.statement_retry)
        };
        let cached_or = |last: String| match &cached {
            Some((statement, ..)) if statement.expires_ms > self.clock.wall() => {
                Ok(statement.clone())
            }
            _ => Err(AskError::Unreachable { custodian: id.clone(), last }),
        };
        let recent = cached.as_ref().is_some_and(|(statement, at, _)| {
            now.saturating_sub(*at) < STATEMENT_MS_MAX && statement.expires_ms > self.clock.wall()
        });
        if recent || retry_at > now {
            return cached_or("the previous request has just failed".into());
        }
        let reply = self.ask(id, to_custodian::SealingKey, STATEMENT_WAIT_MS).await;
        let fresh = match reply {
            Ok(statement) => statement
                .verify(&self.deployment, id, &log_key, self.clock.wall())
                .map(|()| statement)
                .map_err(|e| e.to_string()),

            Err(e) => Err(e.to_string()),
        };
        match &fresh {
            Ok(statement) => {
                self.state(id).statement = Some((statement.clone(), self.clock.mono(), log_key))
            }
            Err(_) => self.state(id).statement_retry = self.clock.mono() + STATEMENT_RETRY_MS,
        }
        fresh.or_else(cached_or)
    }

    pub fn forget_sealing_key(&self, id: &CustodianId) {
        self.state(id).statement = None;
    }
}

/// Picks the leader if it is known, and otherwise the nodes in turn.
fn pick(state: &mut CustodianState, nodes: &[NodeId]) -> NodeId {
    if let Some(leader) = state.leader
        && (nodes.contains(&leader) || state.new == Some(leader))
    {
        return leader;
    }
    state.next = (state.next + 1) % nodes.len();
    nodes[state.next]
}
