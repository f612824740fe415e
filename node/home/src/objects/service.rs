//! Serves chunk requests from the other nodes of this home.

use crate::access::admit;
use crate::error::{OperationError, Result};
use crate::objects::store::SealedChunk;
use crate::objects::wire::{ChunkReply, ChunkRequest, WIRE_VERSION, ask};
use crate::objects::{Objects, download, repair, replicas, upload};
use crate::shard::Shard;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_authz::grant::GrantAction;
use quorate_core::types::{NodeId, codec};
use quorate_home::objects::ObjectRef;
use quorate_http::home_api::{At, Caller};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use quorate_raft::GroupId;
use quorate_raft::cluster::ExternalData;
use serde_bytes::ByteBuf;
use std::sync::Arc;

/// Timeout for a node to check all its chunks.
const LACKS_MS_MAX: u64 = 60_000;

/// The peer service for chunks.
#[derive(Clone)]
pub struct Chunks(pub(crate) Arc<Objects>);

fn convert<A, B>(at: At<A>, map: impl FnOnce(A) -> B) -> At<B> {
    At { shard: at.shard, index: at.index, value: map(at.value) }
}

impl Chunks {
    /// Encrypts and stores a chunk on the leader `node`, or locally if it is `None`.
    pub(crate) async fn seal_at(
        &self,
        node: Option<NodeId>,
        caller: Caller,
        (of, index): (ObjectRef, u32),
        bytes: Bytes,
        wait_ms: u64,
    ) -> Result<At<()>> {
        let Some(node) = node else {
            return self.seal(&caller, (of, index), bytes).await;
        };
        let request = ChunkRequest::Seal(caller, of, index, serde_bytes::Bytes::new(&bytes));
        match ask(&self.0, node, &request, wait_ms).await? {
            ChunkReply::Sealed(sealed) => sealed,
            _ => Err(OperationError::Unknown("unexpected reply from the leader".into())),
        }
    }

    /// Decrypts a chunk on the leader `node`, or locally if it is `None`.
    pub(crate) async fn open_at(
        &self,
        node: Option<NodeId>,
        caller: Caller,
        (of, index): (ObjectRef, u32),
        wait_ms: u64,
    ) -> Result<At<Bytes>> {
        let Some(node) = node else {
            return self.open(&caller, (of, index)).await;
        };
        match ask(&self.0, node, &ChunkRequest::Open(caller, of, index), wait_ms).await? {
            ChunkReply::Opened(opened) => Ok(convert(opened?, |bytes| bytes.into_vec().into())),
            _ => Err(OperationError::Unknown("unexpected reply from the leader".into())),
        }
    }

    async fn seal(&self, caller: &Caller, at: (ObjectRef, u32), bytes: Bytes) -> Result<At<()>> {
        let shard = self.0.shard(&at.0.chat).led()?;
        let who = admit(&self.0, caller, GrantAction::Write, Some(at.0.chat)).await?;
        let index = upload::put_chunk(&self.0, &shard, &who, at, bytes).await?;
        Ok(At { shard: shard.number, index, value: () })
    }

    async fn open(&self, caller: &Caller, at: (ObjectRef, u32)) -> Result<At<Bytes>> {
        let shard = self.0.shard(&at.0.chat).led()?;
        let who = admit(&self.0, caller, GrantAction::Read, Some(at.0.chat)).await?;
        let value = download::chunk(&self.0, &shard, &who, at).await?;
        // Objects are immutable, so no ReadIndex is needed.
        Ok(At { shard: shard.number, index: shard.applied(), value })
    }

    fn shard(&self, number: u32) -> Result<&Shard, ServiceError> {
        let shard = self.0.shards.get(number as usize);
        shard.ok_or_else(|| ServiceError::Invalid("no such shard".into()))
    }

    async fn lacks(&self, shard: u32, index: u64) -> Result<Option<bool>, ServiceError> {
        let shard = self.shard(shard)?;
        if shard.applied() < index {
            return Ok(None);
        }
        let lacks = repair::lacks_any(&self.0, shard).await;
        lacks.map(Some).map_err(|e| ServiceError::Failed(e.to_string()))
    }
}

#[async_trait]
impl Service for Chunks {
    async fn call(&self, _from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let request = codec::decode("request about a chunk", WIRE_VERSION, &body);
        let request: ChunkRequest<ByteBuf> =
            request.map_err(|e| ServiceError::Invalid(e.to_string()))?;
        drop(body);
        let answer = match request {
            ChunkRequest::Put { chunk, sealed_ms, sealed } => {
                let bytes = sealed.into_vec();
                let sealed = Arc::new(SealedChunk { sealed_ms, bytes });
                ChunkReply::Stored(replicas::store_local(&self.0, chunk, sealed).await)
            }
            ChunkRequest::Get(chunk) => {
                let found = replicas::load_local(&self.0, chunk).await;
                ChunkReply::Chunk(found.map(|s| (s.sealed_ms, ByteBuf::from(s.bytes))))
            }
            ChunkRequest::Probe(folder) => ChunkReply::Probed(self.0.buckets.probe(&folder).await),
            ChunkRequest::Phase(shard) => {
                ChunkReply::Phase(repair::phase_at_leader(self.shard(shard)?).await)
            }
            ChunkRequest::Lacks { shard, index } => {
                ChunkReply::Lacks(self.lacks(shard, index).await?)
            }
            ChunkRequest::Seal(caller, of, index, bytes) => {
                let bytes = Bytes::from(bytes.into_vec());
                ChunkReply::Sealed(self.seal(&caller, (of, index), bytes).await)
            }
            ChunkRequest::Open(caller, of, index) => {
                let opened = self.open(&caller, (of, index)).await;
                ChunkReply::Opened(opened.map(|at| convert(at, ByteBuf::from)))
            }
        };
        Ok(codec::encode(WIRE_VERSION, &answer))
    }
}

#[async_trait]
impl ExternalData for Chunks {
    async fn complete(&self, node: NodeId, group: GroupId, index: u64) -> Result<bool, String> {
        let request = ChunkRequest::Lacks { shard: group, index };
        match ask(&self.0, node, &request, LACKS_MS_MAX).await {
            Ok(ChunkReply::Lacks(Some(lacks))) => Ok(!lacks),
            Ok(_) => Err("the node has not caught up with the log yet".into()),
            Err(e) => Err(e.to_string()),
        }
    }
}
