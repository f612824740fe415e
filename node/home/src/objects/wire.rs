//! Chunk requests between the nodes of one home.

use crate::context::Context;
use crate::error::Result;
use bytes::Bytes;
use quorate_core::types::{NodeId, WallMs, codec};
use quorate_home::objects::placement::Phase;
use quorate_home::objects::{BucketFolder, ChunkRef, ObjectRef};
use quorate_http::home_api::{At, Caller};
use quorate_net::peer::{CallError, services};
use quorate_protocol::request::Request;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use std::time::Duration;

pub const WIRE_VERSION: u8 = 1;

/// The bytes of a chunk in a request. Senders share them, and receivers own them.
#[derive(Clone)]
pub struct ChunkBytes(pub Bytes);

impl Serialize for ChunkBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for ChunkBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(ByteBuf::deserialize(deserializer)?.into_vec().into()))
    }
}

quorate_protocol::requests! {
    /// A request about chunks to another node of this home.
    #[derive(Serialize, Deserialize)]
    pub enum ChunkRequest, typed in about_chunk, handled as ChunkCall;
    unbounded within "a home";
    /// A node's reply about chunks.
    #[derive(Serialize, Deserialize)]
    pub enum ChunkReply {}

    /// Stores an encrypted chunk durably.
    Put { chunk: ChunkRef, sealed_ms: WallMs, sealed: ChunkBytes } => Stored(Result<(), String>),
    /// Returns an encrypted chunk if the node has an undamaged copy.
    Get(chunk: ChunkRef) => Chunk(Option<(WallMs, ByteBuf)>),
    /// Whether the node has the file of each of these chunks.
    Has(chunks: Vec<ChunkRef>) => Files(Result<Vec<bool>>),
    /// Asks the leader to encrypt and store a chunk of an upload.
    Seal(caller: Caller, of: ObjectRef, index: u32, bytes: ChunkBytes) => Sealed(Result<At<()>>),
    /// Asks the leader to decrypt a chunk of an object.
    Open(caller: Caller, of: ObjectRef, index: u32) => Opened(Result<At<ByteBuf>>),
    /// Whether the node can read this folder of a bucket.
    Probe(folder: BucketFolder) => Probed(Result<(), String>),
    /// Asks a shard's leader for the current phase of the placement.
    Phase(shard: u32) => Phase(Result<Phase>),
}

/// Asks another node of this home.
pub async fn ask<R: Request<ChunkRequest>>(
    cx: &Context,
    node: NodeId,
    request: R,
    wait_ms: u64,
) -> Result<R::Reply, CallError> {
    let body = codec::encode::<ChunkRequest>(WIRE_VERSION, &request.into());
    let wait = Duration::from_millis(wait_ms);
    let answer = cx.transport.call(&cx.peer(node), services::HOME_CHUNKS, body, wait).await?;
    let answer = codec::decode("answer about a chunk", WIRE_VERSION, &answer);
    let answer = answer.map_err(|e| CallError::Unknown(e.to_string()))?;
    R::read_reply(answer).map_err(|e| CallError::Unknown(e.to_string()))
}
