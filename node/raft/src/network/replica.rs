//! openraft's network interface: the calls of one group to one other node.

use super::protocol::{RequestError, exclusion_reason, to_member};
use super::router::{ASK_WAIT_MAX, Router, streaming_error};
use crate::acknowledged::Standing;
use crate::storage::state_machine::{Snapshot, SnapshotSource};
use crate::{GroupId, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::BasicNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quorate_core::types::NodeId;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A group counts as busy while its appends with entries are at most this far apart.
const BUSY_GAP_MAX: Duration = Duration::from_millis(10);
/// How long a busy group's commit position waits for entries that it can be sent with.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(2);

type Append = AppendEntriesRequest<TypeConfig>;
type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

pub struct Factory {
    pub router: Router,
    pub group: GroupId,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Replica;

    async fn new_client(&mut self, node: NodeId, member: &BasicNode) -> Replica {
        self.router.set_default_address(node, &member.addr);
        Replica { router: self.router.clone(), group: self.group, node }
    }
}

pub struct Replica {
    router: Router,
    group: GroupId,
    node: NodeId,
}

/// Drops an append that only announces a commit, if the next append follows at once.
///
/// The next one starts at the same entry and has a commit position that is at least as new. No
/// client waits for the announcement, and heartbeats use a stream of their own.
fn merge_commits(
    appends: BoxStream<'static, Append>,
    busy_gap: Duration,
) -> BoxStream<'static, Append> {
    let start = (appends.fuse(), None::<Instant>, false);
    let merged =
        stream::unfold(start, move |(mut appends, mut last_entries, mut busy)| async move {
            let mut append = appends.next().await?;
            while busy
                && append.entries.is_empty()
                && let Ok(Some(next)) = timeout(COMMIT_DELAY_MAX, appends.next()).await
            {
                append = next;
            }
            if !append.entries.is_empty() {
                let now = Instant::now();
                busy = last_entries.replace(now).is_some_and(|last| now - last <= busy_gap);
            }
            Some((append, (appends, last_entries, busy)))
        });
    merged.boxed()
}

impl RaftNetworkV2<TypeConfig> for Replica {
    type SnapshotData = SnapshotSource;

    async fn append_entries(
        &mut self,
        rpc: Append,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        self.router.append_entries(self.node, self.group, rpc, option).await
    }

    /// Sends one append at a time, because a peer may handle concurrent requests in any order.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, merge_commits(input.boxed(), BUSY_GAP_MAX), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.router.ask_vote(self.node, self.group, to_member::Vote(self.group, rpc), option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.router
            .ask_vote(self.node, self.group, to_member::PreVote(self.group, rpc), option)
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
        let message = to_member::Transfer(self.group, request);
        self.router.ask_raft(self.node, message, ASK_WAIT_MAX).await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, LeaderId, LogId};

    /// `commit` identifies the append in the test.
    fn append((commit, entries): (u64, usize)) -> Append {
        let leader_id = LeaderId { term: 1, node_id: 1 };
        let log_id = LogId::new(leader_id, commit);
        Append {
            vote: Vote { leader_id, committed: true },
            prev_log_id: None,
            entries: vec![Entry { log_id, payload: openraft::EntryPayload::Blank }; entries],
            leader_commit: Some(log_id),
        }
    }

    #[tokio::test]
    async fn a_busy_group_sends_all_entries_and_only_the_last_commit_alone() {
        let input = (0..).zip([1, 0, 1, 0, 0, 1, 0, 0]).map(append);
        let input = stream::iter(input).chain(stream::pending());
        let sent = merge_commits(input.boxed(), Duration::MAX).take(5);
        let sent: Vec<_> = sent.map(|a| a.leader_commit.unwrap().index).collect().await;
        assert_eq!(sent, [0, 1, 2, 5, 7]);
    }
}
