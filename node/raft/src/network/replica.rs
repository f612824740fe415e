//! openraft's network interface: the calls of one group to one other node.

use super::pipeline::{self, Append, Delivery, Progress, Route, RpcResult};
use super::protocol::{RequestError, exclusion_reason, to_member};
use super::router::{ASK_WAIT_MAX, Router, streaming_error};
use crate::acknowledged::Standing;
use crate::storage::log_store::LogStore;
use crate::storage::state_machine::{Snapshot, SnapshotSource};
use crate::{GroupId, LogId, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt};
use openraft::BasicNode;
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use quorate_core::types::NodeId;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Minimum timeout of an append, so that a busy disk does not cause retransmissions.
const APPEND_WAIT_MIN: Duration = Duration::from_millis(2_000);

pub struct Factory {
    pub router: Router,
    pub group: GroupId,
    pub log: LogStore,
    pub heartbeat: Duration,
    pub election_min: Duration,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Replica;

    async fn new_client(&mut self, node: NodeId, member: &BasicNode) -> Replica {
        self.router.set_default_address(node, &member.addr);
        let (router, log) = (self.router.clone(), self.log.clone());
        let append_wait = self.heartbeat.max(APPEND_WAIT_MIN);
        Replica { router, group: self.group, node, log, append_wait }
    }

    /// openraft sends no heartbeat while one is unanswered, so that wait must cause no election.
    async fn new_heartbeat_client(&mut self, node: NodeId, member: &BasicNode) -> Replica {
        Replica { append_wait: self.election_min, ..self.new_client(node, member).await }
    }
}

pub struct Replica {
    router: Router,
    group: GroupId,
    node: NodeId,
    /// The log of this node.
    log: LogStore,
    append_wait: Duration,
}

impl Route for Replica {
    fn deliver(&self, append: Append, overlaps: bool) -> BoxFuture<'_, RpcResult<Delivery>> {
        Box::pin(self.router.append_entries(
            self.node,
            self.group,
            append,
            overlaps,
            self.append_wait,
        ))
    }

    fn wait_for_entries(&self, last: Option<LogId>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.log.wait_for_end(move |end| end > last).await;
            // openraft offers the entry a moment later. Its metrics change for many other reasons.
            let contact = self.router.contacts.lock().get(&self.group).cloned();
            if let Some(contact) = contact {
                contact.wait_for_entry_after(last.map(|last| last.index)).await;
            }
        })
    }
}

impl RaftNetworkV2<TypeConfig> for Replica {
    type SnapshotData = SnapshotSource;

    async fn append_entries(
        &mut self,
        rpc: Append,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        Ok(self.deliver(rpc, false).await?.response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, Progress>>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        Box::pin(std::future::ready(Ok(pipeline::replicate(&*self, input.boxed()))))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.router
            .ask_vote(self.node, self.group, to_member::Vote(self.group, rpc.into()), option)
            .await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.router
            .ask_vote(self.node, self.group, to_member::PreVote(self.group, rpc.into()), option)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let standing = self.router.acknowledged.standing();
        if standing != Standing::Member {
            return Err(streaming_error(RequestError::Answer(exclusion_reason(standing))));
        }
        let send = self.router.send_snapshot(self.node, self.group, vote, snapshot.snapshot);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => sent.map_err(streaming_error),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let message = to_member::Transfer(self.group, request.into());
        // A refusal arrives as an error of the call. openraft only logs either.
        self.router.ask_raft(self.node, message, ASK_WAIT_MAX).await.map(Ok)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }
}
