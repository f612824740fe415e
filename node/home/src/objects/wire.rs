//! Chunk requests between the nodes of one home.

use crate::error::Result;
use crate::objects::Objects;
use quorate_core::types::{NodeId, WallMs, codec};
use quorate_home::objects::placement::{BucketFolder, Phase};
use quorate_home::objects::{ChunkRef, ObjectRef};
use quorate_http::home_api::{At, Caller};
use quorate_net::peer::{CallError, services};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::time::Duration;

pub const WIRE_VERSION: u8 = 1;

/// `B` holds bytes: borrowed for sending, owned when received.
#[derive(Serialize, Deserialize)]
pub enum ChunkRequest<B> {
    /// Stores an encrypted chunk durably.
    Put { chunk: ChunkRef, sealed_ms: WallMs, sealed: B },
    /// Returns an encrypted chunk if the node has an undamaged copy.
    Get(ChunkRef),
    /// Whether the node lacks a chunk of this shard, as of a log index.
    Lacks { shard: u32, index: u64 },
    /// Asks the leader to encrypt and store a chunk of an upload.
    Seal(Caller, ObjectRef, u32, B),
    /// Asks the leader to decrypt a chunk of an object.
    Open(Caller, ObjectRef, u32),
    /// Whether the node can read this folder of a bucket.
    Probe(BucketFolder),
    /// Asks a shard's leader for the current phase of the placement.
    Phase(u32),
}

#[derive(Serialize, Deserialize)]
pub enum ChunkReply {
    Stored(Result<(), String>),
    Chunk(Option<(WallMs, ByteBuf)>),
    /// `None` if the node has not applied that index yet.
    Lacks(Option<bool>),
    Sealed(Result<At<()>>),
    Opened(Result<At<ByteBuf>>),
    Probed(Result<(), String>),
    Phase(Result<Phase>),
}

/// Asks another node of this home.
pub async fn ask(
    cx: &Objects,
    node: NodeId,
    request: &ChunkRequest<&serde_bytes::Bytes>,
    wait_ms: u64,
) -> Result<ChunkReply, CallError> {
    let body = codec::encode(WIRE_VERSION, request);
    let wait = Duration::from_millis(wait_ms);
    let answer = cx.transport.call(&cx.peer(node), services::HOME_CHUNKS, body, wait).await?;
    let answer = codec::decode("answer about a chunk", WIRE_VERSION, &answer);
    answer.map_err(|e| CallError::Unknown(e.to_string()))
}
