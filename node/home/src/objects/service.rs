//! Serves chunk requests from the other nodes of this home.

use crate::access::admit;
use crate::error::Result;
use crate::objects::store::SealedChunk;
use crate::objects::wire::{ChunkBytes, ChunkCall, ChunkRequest, WIRE_VERSION, about_chunk, ask};
use crate::objects::{Objects, copies, download, repair, replicas, upload};
use crate::shard::Shard;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_authz::grant::GrantAction;
use quorate_core::types::{NodeId, codec};
use quorate_home::objects::ObjectRef;
use quorate_home::objects::copies::VoterChange;
use quorate_http::home_api::{At, Caller};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use quorate_raft::GroupId;
use quorate_raft::cluster::ExternalData;
use serde_bytes::ByteBuf;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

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
        ask(&self.0.cx, node, about_chunk::Seal(caller, of, index, ChunkBytes(bytes)), wait_ms)
            .await?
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
        let opened = ask(&self.0.cx, node, about_chunk::Open(caller, of, index), wait_ms).await??;
        Ok(convert(opened, |bytes| bytes.into_vec().into()))
    }

    async fn seal(&self, caller: &Caller, at: (ObjectRef, u32), bytes: Bytes) -> Result<At<()>> {
        let shard = self.0.cx.shard(&at.0.chat).led()?;
        let who = admit(&self.0.access, caller, GrantAction::Write, Some(at.0.chat)).await?;
        let index = upload::put_chunk(&self.0, &shard, &who, at, bytes).await?;
        Ok(At { shard: shard.number, index, value: () })
    }

    async fn open(&self, caller: &Caller, at: (ObjectRef, u32)) -> Result<At<Bytes>> {
        let shard = self.0.cx.shard(&at.0.chat).led()?;
        let who = admit(&self.0.access, caller, GrantAction::Read, Some(at.0.chat)).await?;
        let value = download::chunk(&self.0, &shard, &who, at).await?;
        // Objects are immutable, so no ReadIndex is needed.
        Ok(At { shard: shard.number, index: shard.group.applied(), value })
    }

    fn shard(&self, number: u32) -> Result<&Shard, ServiceError> {
        let shard = self.0.cx.shards.get(number as usize);
        shard.ok_or_else(|| ServiceError::Invalid("no such shard".into()))
    }
}

#[async_trait]
impl Service for Chunks {
    async fn call(&self, _from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let request = codec::decode("request about a chunk", WIRE_VERSION, &body);
        let request: ChunkRequest = request.map_err(|e| ServiceError::Invalid(e.to_string()))?;
        drop(body);
        let answer = match request.into() {
            ChunkCall::Put(chunk, sealed_ms, sealed, reply) => {
                let bytes = sealed.0.into();
                let sealed = Arc::new(SealedChunk { sealed_ms, bytes });
                reply.send(replicas::store_local(&self.0, chunk, sealed).await)
            }
            ChunkCall::Get(chunk, reply) => {
                let found = replicas::load_local(&self.0, chunk).await;
                reply.send(found.map(|s| (s.sealed_ms, ByteBuf::from(s.bytes))))
            }
            ChunkCall::Probe(folder, reply) => reply.send(self.0.buckets.probe(&folder).await),
            ChunkCall::Phase(shard, reply) => {
                reply.send(repair::phase_at_leader(self.shard(shard)?).await)
            }
            ChunkCall::Has(chunks, reply) => reply.send(copies::has_files(&self.0, chunks).await),
            ChunkCall::Seal(caller, of, index, bytes, reply) => {
                reply.send(self.seal(&caller, (of, index), bytes.0).await)
            }
            ChunkCall::Open(caller, of, index, reply) => {
                let opened = self.open(&caller, (of, index)).await;
                reply.send(opened.map(|at| convert(at, ByteBuf::from)))
            }
        };
        Ok(codec::encode(WIRE_VERSION, &answer.into_wire()))
    }
}

#[async_trait]
impl ExternalData for Chunks {
    async fn wait_for_copies(
        &self,
        group: GroupId,
        voters: BTreeSet<NodeId>,
        node: NodeId,
        skip_lost: bool,
        wait: Duration,
    ) -> Result<(), String> {
        let shard = self.shard(group).map_err(|e| e.to_string())?;
        let (change, wait_ms) = (VoterChange { voters, node, skip_lost }, wait.as_millis() as u64);
        copies::wait_for_copies(&self.0, shard, &change, wait_ms).await.map_err(|e| e.to_string())
    }
}
