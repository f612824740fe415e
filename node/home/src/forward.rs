//! Runs operations on the shard's leader: locally, or by forwarding them to another node.
//!
//! Writes carry idempotency keys, so every operation is retried until its deadline. Only then does
//! the caller get the outcome "unknown", or earlier if this node is cut off.

use crate::OPERATION_MS_MAX;
use crate::access::directory::STANDING_MS;
use crate::access::sessions::{BrowserSessions, TokenHash};
use crate::context::Context;
use crate::context::availability::while_connected;
use crate::deletion::HAND_OVER_MS_MAX;
use crate::error::{OperationError, RETRY_MS, Result, invalid, not_done};
use crate::events::{Events, StreamId};
use crate::operations::AnyOperation;
use crate::operations::accounts::{AwaitHandOver, ForgetChain};
use crate::operations::events::ReadIndex;
use crate::operations::leader::{LeaderOperation, Parts, perform};
use crate::shard::{Shard, sleep_ms};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, TryFutureExt, join_all, try_join_all};
use parking_lot::Mutex;
use quorate_core::types::{NodeId, Outcome, RequestId};
use quorate_http::home_api::{At, Caller, HomeError, HomeResult};
use quorate_net::clock::NodeClock;
use quorate_net::peer::{CallError, PeerIdentity, Service, ServiceError, services};
use quorate_protocol::api::events::StreamRenewed;
use quorate_protocol::api::operator::WorkerStatus;
use quorate_protocol::peer::ChainId;
use quorate_protocol::request::{self, Replied};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Pause before an operation is tried again.
const RETRY_PAUSE_MS: u64 = 50;
/// How long a former leader may take to finish a forwarded operation.
const FORMER_LEADER_MS: u64 = 100;
/// Timeout for invalidating another node's cache.
const FORGET_MS: u64 = 200;
/// Timeout for status requests to another node.
const PEER_STATUS_MS: u64 = 700;
/// How long this node may take to apply the entries up to a read index.
const CATCH_UP_MS_MAX: u64 = 5_000;

/// A running home node.
pub struct Home {
    pub(crate) parts: Parts,
    pub(crate) events: Arc<Events>,
    pub(crate) browsers: BrowserSessions,
    /// The task that fetches keys.
    pub(crate) fetcher: Mutex<Option<JoinHandle<()>>>,
}

/// A request between nodes of one home.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Its reply has the type that the operation names.
    Operation(Caller, Box<AnyOperation>),
    Node(NodeRequest),
}

quorate_protocol::requests! {
    /// A request about the memory of one node, which need not lead.
    #[derive(Serialize, Deserialize)]
    pub enum NodeRequest, typed in to_node, handled as NodeCall;
    unbounded within "a home";
    /// A node's reply.
    #[derive(Serialize, Deserialize)]
    pub enum NodeReply {}

    /// Asks for the node's contribution to the status.
    Report => Report(NodeReport),
    /// Invalidates what the node has cached of a chain.
    Forget(chain: ChainId) => Forgotten(()),
    /// Asks for the grant of a browser session.
    Session(hash: TokenHash) => Session(Option<String>),
    /// Gives an event stream a new grant.
    Renew(caller: Caller, stream: StreamId) => Renewed(Result<StreamRenewed, HomeError>),
}

/// A node's contribution to the status.
#[derive(Serialize, Deserialize)]
pub struct NodeReport {
    pub leads: Vec<u32>,
    /// How many entries each follower lags, for every shard that this node leads.
    pub lags: Vec<(NodeId, Option<u64>)>,
    pub clock_warning: Option<String>,
    #[serde(default)]
    pub workers: Vec<WorkerStatus>,
}

fn own_report(cx: &Context) -> NodeReport {
    let led =
        cx.shards.iter().filter(|shard| shard.group.leading().here && !shard.group.is_cut_off());
    let leads = led.clone().map(|shard| shard.number).collect();
    NodeReport {
        leads,
        lags: led.flat_map(|shard| shard.group.lags()).collect(),
        clock_warning: cx.clock.warning(),
        workers: cx.workers.status(),
    }
}

/// Waits for an operation forwarded to `node`, but not beyond the election of another leader.
async fn until_replaced<T>(
    shard: &Shard,
    node: NodeId,
    forwarded: BoxFuture<'_, Result<T>>,
) -> Result<T> {
    let replaced = async {
        let mut leading = shard.group.leading();
        while leading.leader.is_none_or(|leader| leader == node) {
            shard.group.changed(leading).await;
            leading = shard.group.leading();
        }
        sleep_ms(FORMER_LEADER_MS).await;
    };
    tokio::select! {
        biased;
        done = forwarded => done,
        () = replaced => Err(OperationError::Unknown(format!("node {node} lost its leadership"))),
    }
}

/// Returns the caller of internal operations, which has no grant.
pub(crate) fn internal_caller() -> Caller {
    Caller { grant: "".into(), request: RequestId::default() }
}

impl Home {
    /// Returns the clock, which is corrected to the custodians' median.
    pub fn clock(&self) -> &NodeClock {
        &self.parts.cx.clock.node
    }

    /// Ends all event streams. Call it before stopping the listeners, which wait for them.
    pub fn end_streams(&self) {
        self.events.close();
    }

    /// Runs an operation on the leader of its shard.
    pub(crate) async fn run<O>(&self, caller: Caller, operation: O) -> HomeResult<O::Reply>
    where
        O: LeaderOperation,
        AnyOperation: From<O>,
    {
        let shard = operation.shard().number(self.parts.cx.shard_count());
        let (caller, operation) = (&caller, &operation);
        self.at_leader(shard, O::WRITES, move |node, wait_ms| match node {
            None => Box::pin(perform(&self.parts, caller.clone(), operation)),
            Some(node) => Box::pin(async move {
                let request =
                    Request::Operation(caller.clone(), Box::new(operation.clone().into()));
                self.send(node, &request, wait_ms).await.map_err(OperationError::from)?
            }),
        })
        .await
    }

    /// Waits until this node has applied every write that any shard has acknowledged.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        let cx = &self.parts.cx;
        let of_shard = |number: u32| async move {
            let index = self.run(internal_caller(), ReadIndex(number)).await?.index;
            let began = cx.clock.mono();
            while cx.shards[number as usize].group.applied() < index {
                let waited_ms = cx.clock.mono() - began;
                if waited_ms >= CATCH_UP_MS_MAX {
                    return Err(not_done("this node lags behind its leader; use another node"));
                }
                sleep_ms(1 + waited_ms / 8).await;
            }
            Result::<()>::Ok(())
        };
        try_join_all((0..cx.shard_count()).map(of_shard)).await.map(drop)
    }

    /// Retries `attempt` until it succeeds, fails for good or runs out of time.
    ///
    /// Its arguments are the leader (`None` for this node) and the remaining milliseconds.
    pub(crate) async fn at_leader<'a, T: Send + 'a>(
        &'a self,
        number: u32,
        writes: bool,
        attempt: impl Fn(Option<NodeId>, u64) -> BoxFuture<'a, Result<At<T>>> + Sync,
    ) -> HomeResult<T> {
        let reply = Mutex::new(None);
        let keep = |at| *reply.lock() = Some(at);
        self.retry(number, writes, &|node, wait_ms| Box::pin(attempt(node, wait_ms).map_ok(keep)))
            .await?;
        Ok(reply.into_inner().expect("an attempt has succeeded"))
    }

    /// The loop of [`Self::at_leader`]. It is not generic, so that it is compiled only once.
    async fn retry<'a>(
        &self,
        number: u32,
        writes: bool,
        attempt: &(dyn Fn(Option<NodeId>, u64) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<(), HomeError> {
        let parts = &self.parts;
        let deadline = parts.cx.clock.mono() + OPERATION_MS_MAX;
        let shard = parts.cx.shards.get(number as usize);
        let shard = shard.ok_or_else(|| invalid(format!("there is no shard {number}")))?;
        let mut unknown = false;
        let mut hint = None;
        loop {
            let leading = shard.group.leading();
            let left = deadline.saturating_sub(parts.cx.clock.mono()).max(1);
            let work: BoxFuture<'_, _> = match (leading.here, leading.leader.or(hint)) {
                (true, _) => attempt(None, left),
                (false, Some(node)) if node != parts.cx.config.node => {
                    Box::pin(until_replaced(shard, node, attempt(Some(node), left)))
                }
                _ => Box::pin(async { Err(not_done("the shard currently has no leader")) }),
            };
            let mut started = false;
            let work = async {
                started = true;
                work.await
            };
            let Some(done) = while_connected(std::slice::from_ref(shard), work).await else {
                let unknown = unknown || (started && writes);
                let outcome = if unknown { Outcome::Unknown } else { Outcome::NotDone };
                let detail = parts.cx.cut_off_reason();
                return Err(HomeError::Unavailable { detail, retry_ms: RETRY_PAUSE_MS, outcome });
            };
            let why = match done {
                Ok(()) => return Ok(()),
                // An earlier attempt may have taken effect, whatever this one reports.
                Err(OperationError::Home(HomeError::Quorum { detail, problem, outcome })) => {
                    let outcome = if unknown { Outcome::Unknown } else { outcome };
                    let detail = parts.cx.add_causes(detail, &problem);
                    return Err(HomeError::Quorum { detail, problem, outcome });
                }
                Err(OperationError::Home(HomeError::DiskFull { detail })) if unknown => detail,
                Err(OperationError::Home(HomeError::Unavailable { detail, retry_ms, .. }))
                    if unknown =>
                {
                    return Err(HomeError::Unavailable {
                        detail,
                        retry_ms,
                        outcome: Outcome::Unknown,
                    });
                }
                Err(OperationError::Home(e)) => return Err(e),
                Err(OperationError::NotLeader(leader)) => {
                    hint = leader.filter(|l| *l != parts.cx.config.node);
                    "the shard's leader is changing".to_owned()
                }
                Err(OperationError::NotDone(why)) => why,
                Err(OperationError::Unknown(why)) => {
                    unknown |= writes;
                    why
                }
            };
            if parts.cx.clock.mono() + RETRY_PAUSE_MS >= deadline {
                let outcome = if unknown { Outcome::Unknown } else { Outcome::NotDone };
                return Err(HomeError::Unavailable { detail: why, retry_ms: RETRY_MS, outcome });
            }
            tokio::select! {
                () = shard.group.changed(leading) => {}
                () = sleep_ms(RETRY_PAUSE_MS) => {}
            }
        }
    }

    /// Asks another node of this home.
    pub(crate) async fn ask<R: request::Request<NodeRequest>>(
        &self,
        node: NodeId,
        request: R,
        wait_ms: u64,
    ) -> Result<R::Reply, CallError> {
        let reply = self.send(node, &Request::Node(request.into()), wait_ms).await?;
        R::read_reply(reply).map_err(|e| CallError::Unknown(format!("node {node}: {e}")))
    }

    async fn answer_node(&self, request: NodeRequest) -> Replied<NodeReply> {
        let parts = &self.parts;
        match request.into() {
            NodeCall::Report(reply) => reply.send(own_report(&parts.cx)),
            NodeCall::Forget(chain, reply) => {
                self.forget(chain);
                reply.send(())
            }
            NodeCall::Session(hash, reply) => {
                reply.send(self.browsers.grant(&hash, parts.cx.clock.wall()))
            }
            NodeCall::Renew(caller, id, reply) => reply.send(self.events.renew(caller, id).await),
        }
    }

    async fn send<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &Request,
        wait_ms: u64,
    ) -> Result<T, CallError> {
        let target = self.parts.cx.peer(node);
        let wait = Duration::from_millis(wait_ms);
        let body = serde_json::to_vec(request).map_err(|e| CallError::NotSent(e.to_string()))?;
        let answer = self.parts.cx.transport.call(&target, services::HOME, body, wait).await?;
        serde_json::from_slice(&answer)
            .map_err(|e| CallError::Unknown(format!("malformed answer from node {node}: {e}")))
    }

    fn forget(&self, chain: ChainId) {
        self.parts.access.directory.forget(&chain);
        if let ChainId::Account(account) = chain {
            self.events.inboxes.note_restriction(account);
        }
    }

    /// Invalidates every node's cache, so that a revocation is in effect once it is confirmed.
    ///
    /// If a node is unreachable, the shards' leaders are enough: only they serve content, and a new
    /// leader clears its cache. Without them, waits [`STANDING_MS`] for the caches to expire.
    pub(crate) async fn forget_everywhere(&self, chain: ChainId) {
        self.forget(chain);
        let (config, nodes) = (&self.parts.cx.config, self.parts.cx.nodes());
        let others = nodes.iter().filter(|n| **n != config.node);

        let answers = others.map(|n| self.ask(*n, to_node::Forget(chain), FORGET_MS));
        if join_all(answers).await.iter().all(Result::is_ok) {
            return;
        }
        let forget = |shard| self.run(internal_caller(), ForgetChain { shard, chain });
        tokio::select! {
            Ok(_) = try_join_all((0..self.parts.cx.shard_count()).map(forget)) => {}
            () = sleep_ms(STANDING_MS) => {}
        }
    }

    /// Lets all shards hand over their deletions before a closing. None of them can prevent it.
    pub(crate) async fn await_hand_overs(&self) {
        let wait = |shard| self.run(internal_caller(), AwaitHandOver { shard });
        tokio::select! {
            _ = join_all((0..self.parts.cx.shard_count()).map(wait)) => {}
            () = sleep_ms(HAND_OVER_MS_MAX) => {}
        }
    }

    pub(crate) async fn node_status(&self, node: NodeId) -> Option<NodeReport> {
        if node == self.parts.cx.config.node {
            return Some(own_report(&self.parts.cx));
        }
        self.ask(node, to_node::Report, PEER_STATUS_MS).await.ok()
    }
}

#[async_trait]
impl Service for Home {
    async fn call(&self, _from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let parts = &self.parts;
        let request: Request =
            serde_json::from_slice(&body).map_err(|e| ServiceError::Invalid(e.to_string()))?;
        drop(body);
        let answer = match request {
            Request::Operation(caller, operation) => operation.answer(parts, caller).await,
            Request::Node(request) => {
                serde_json::to_vec(&self.answer_node(request).await.into_wire())
            }
        };
        answer.map_err(|e| ServiceError::Failed(e.to_string()))
    }
}
