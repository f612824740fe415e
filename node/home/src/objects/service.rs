//! What home nodes ask each other about chunks.

use super::store::Sealed;
use super::{Objects, holders, read, repair, upload};
use crate::access::admit;
use crate::context::Fail;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_authz::grant::Action;
use quorate_core::types::{NodeId, WallMs, codec};
use quorate_home::objects::{ChunkRef, ObjectRef};
use quorate_http::home_api::{At, Caller};
use quorate_net::config::ClusterRole;
use quorate_net::peer::{CallError, PeerIdentity, PeerTarget, Service, ServiceError, services};
use quorate_raft::GroupId;
use quorate_raft::cluster::Belongings;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::sync::Arc;
use std::time::Duration;

/// Format version of requests and answers.
const WIRE_VERSION: u8 = 1;
/// Wait for a node to look through all its chunks, in milliseconds.
const LACKS_MS_MAX: u64 = 60_000;

/// What one home node asks another. `B` are bytes: borrowed to send, owned when received.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request<B> {
    /// Keep this sealed chunk, and say so when it is durable.
    Put { chunk: ChunkRef, sealed_ms: WallMs, sealed: B },
    /// The sealed chunk, if it is there and whole.
    Get(ChunkRef),
    /// Whether the node lacks a chunk of this shard, as of a log index.
    Lacks { shard: u32, index: u64 },
    /// To the leader: seal and store this chunk of an upload.
    Seal(Caller, ObjectRef, u32, B),
    /// To the leader: the bytes of a chunk of an object.
    Open(Caller, ObjectRef, u32),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    Stored(Result<(), String>),
    Chunk(Option<(WallMs, ByteBuf)>),
    /// `None`: it has not applied so much yet.
    Lacks(Option<bool>),
    Sealed(Result<At<()>, Fail>),
    Opened(Result<At<ByteBuf>, Fail>),
}

/// Asks another node of this home.
pub(crate) async fn ask(
    core: &Objects,
    node: NodeId,
    request: &Request<&serde_bytes::Bytes>,
    wait_ms: u64,
) -> Result<Answer, CallError> {
    let target =
        PeerTarget { role: ClusterRole::Home, cluster: core.config.home.to_string(), node };
    let body = codec::encode(WIRE_VERSION, request);
    let wait = Duration::from_millis(wait_ms);
    let transport = core.custodians.transport();
    let answer = transport.call(&target, services::HOME_CHUNKS, body, wait).await?;
    let answer = codec::decode("answer about a chunk", WIRE_VERSION, &answer);
    answer.map_err(|e| CallError::Unknown(e.to_string()))
}

/// The peer service of one node.
#[derive(Clone)]
pub struct Chunks(Arc<Objects>);

impl Chunks {
    /// Over a node's objects.
    pub(crate) fn new(objects: Arc<Objects>) -> Self {
        Self(objects)
    }

    /// Has `node`, or this one, seal and store a chunk of an upload.
    pub(crate) async fn seal_at(
        &self,
        node: Option<NodeId>,
        caller: Caller,
        (of, index): (ObjectRef, u32),
        bytes: Bytes,
        wait_ms: u64,
    ) -> Result<At<()>, Fail> {
        let Some(node) = node else {
            return self.seal(&caller, (of, index), bytes).await;
        };
        let request = Request::Seal(caller, of, index, serde_bytes::Bytes::new(&bytes));
        match ask(&self.0, node, &request, wait_ms).await? {
            Answer::Sealed(sealed) => sealed,
            _ => Err(Fail::Unknown("the leader answers something else".into())),
        }
    }

    /// Has `node`, or this one, open a chunk of an object.
    pub(crate) async fn open_at(
        &self,
        node: Option<NodeId>,
        caller: Caller,
        (of, index): (ObjectRef, u32),
        wait_ms: u64,
    ) -> Result<At<Bytes>, Fail> {
        let Some(node) = node else {
            return self.open(&caller, (of, index)).await;
        };
        match ask(&self.0, node, &Request::Open(caller, of, index), wait_ms).await? {
            Answer::Opened(opened) => opened.map(|at| At {
                shard: at.shard,
                index: at.index,
                value: Bytes::from(at.value.into_vec()),
            }),
            _ => Err(Fail::Unknown("the leader answers something else".into())),
        }
    }

    async fn seal(
        &self,
        caller: &Caller,
        at: (ObjectRef, u32),
        bytes: Bytes,
    ) -> Result<At<()>, Fail> {
        let shard = self.0.shard(&at.0.chat).led()?;
        let who = admit(&self.0, caller, Action::Write, Some(at.0.chat)).await?;
        let index = upload::put_chunk(&self.0, &shard, &who, at, bytes).await?;
        Ok(At { shard: shard.number, index, value: () })
    }

    async fn open(&self, caller: &Caller, at: (ObjectRef, u32)) -> Result<At<Bytes>, Fail> {
        let shard = self.0.shard(&at.0.chat).led()?;
        let who = admit(&self.0, caller, Action::Read, Some(at.0.chat)).await?;
        let value = read::chunk(&self.0, &shard, &who, at).await?;
        // Objects do not change: it is true wherever the object is.
        let index = shard.applied();
        Ok(At { shard: shard.number, index, value })
    }

    async fn lacks(&self, shard: u32, index: u64) -> Result<Option<bool>, ServiceError> {
        let shard = self.0.shards.get(shard as usize);
        let shard = shard.ok_or_else(|| ServiceError::Invalid("no such shard".into()))?;
        if shard.applied() < index {
            return Ok(None);
        }
        let lacks = repair::lacks_any(&self.0, shard).await;
        lacks.map(Some).map_err(|e| ServiceError::Failed(e.to_string()))
    }
}

impl Service for Chunks {
    fn call(
        &self,
        _from: PeerIdentity,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Vec<u8>, ServiceError>> {
        Box::pin(async move {
            let request = codec::decode("request about a chunk", WIRE_VERSION, &body);
            let request: Request<ByteBuf> =
                request.map_err(|e| ServiceError::Invalid(e.to_string()))?;
            drop(body);
            let answer = match request {
                Request::Put { chunk, sealed_ms, sealed } => {
                    let bytes = sealed.into_vec();
                    let sealed = Arc::new(Sealed { sealed_ms, bytes });
                    Answer::Stored(holders::keep(&self.0, chunk, sealed).await)
                }
                Request::Get(chunk) => {
                    let found = holders::own(&self.0, chunk).await;
                    Answer::Chunk(found.map(|s| (s.sealed_ms, ByteBuf::from(s.bytes))))
                }
                Request::Lacks { shard, index } => Answer::Lacks(self.lacks(shard, index).await?),
                Request::Seal(caller, of, index, bytes) => {
                    let bytes = Bytes::from(bytes.into_vec());
                    Answer::Sealed(self.seal(&caller, (of, index), bytes).await)
                }
                Request::Open(caller, of, index) => {
                    let opened = self.open(&caller, (of, index)).await;
                    Answer::Opened(opened.map(|at| At {
                        shard: at.shard,
                        index: at.index,
                        value: ByteBuf::from(Vec::from(at.value)),
                    }))
                }
            };
            Ok(codec::encode(WIRE_VERSION, &answer))
        })
    }
}

impl Belongings for Chunks {
    fn complete(
        &self,
        node: NodeId,
        group: GroupId,
        index: u64,
    ) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let request = Request::Lacks { shard: group, index };
            match ask(&self.0, node, &request, LACKS_MS_MAX).await {
                Ok(Answer::Lacks(Some(lacks))) => Ok(!lacks),
                Ok(_) => Err("it has not applied so much yet".into()),
                Err(e) => Err(e.to_string()),
            }
        })
    }
}
