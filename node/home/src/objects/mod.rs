//! Large objects, stored as encrypted chunk files on the home's nodes or in a bucket.
//!
//! ```text
//!   PUT chunk ─▶ any node ─▶ leader encrypts ─▶ files, fsynced on a majority
//!                               └─ ChunksStored ─▶ raft records the valid version
//!   GET ◀─ any node ◀─ leader decrypts ◀─ its own file, or another node's (and repairs its own)
//! ```
//!
//! Only the leader has the keys, and it checks permission for every chunk. So a freeze, revocation
//! or expired grant also stops a running download. Chunks bypass raft to keep snapshots small.

pub mod bucket;
pub mod bucket_check;
pub mod copies;
pub mod description;
pub mod download;
pub mod relocate;
pub mod repair;
pub mod replicas;
pub mod service;
pub mod store;
#[cfg(test)]
mod tests;
pub mod upload;
pub mod wire;

use crate::access::Access;
use crate::context::Context;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, not_found};
use parking_lot::Mutex;
use quorate_core::crypto::blob::BlobError;
use quorate_home::objects::ObjectRef;
use quorate_http::home_api::HomeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::ChunkStore;
use tokio::sync::Semaphore;

/// Concurrent chunk requests from one home node to another, unless `limits.chunks_max` needs more.
pub const CHUNKS_IN_FLIGHT_MAX: usize = 16;

/// Encrypts, stores and decrypts the chunks of large objects.
pub struct Objects {
    pub cx: Arc<Context>,
    access: Arc<Access>,
    data_keys: Arc<DataKeys>,
    pub store: Arc<ChunkStore>,
    pub buckets: bucket::Buckets,
    pub permits: Arc<Semaphore>,
    /// By shard.
    checked: Mutex<BTreeMap<u32, copies::CheckedChunks>>,
}

impl Objects {
    pub fn open(
        cx: Arc<Context>,
        access: Arc<Access>,
        data_keys: Arc<DataKeys>,
    ) -> std::io::Result<Self> {
        let store = Arc::new(ChunkStore::open(&cx.config.objects_dir)?);
        let buckets = bucket::Buckets::new(
            cx.config.bucket_credentials.clone(),
            cx.config.credentials.clone(),
        );
        let permits = Arc::new(Semaphore::new(cx.config.limits.chunks_max));
        Ok(Self { cx, access, data_keys, store, buckets, permits, checked: Mutex::default() })
    }
}

/// Also used for another device's upload.
pub fn no_upload(of: &ObjectRef) -> OperationError {
    not_found(format!("upload {} of this device in chat {}", of.blob, of.chat))
}

pub fn no_object(of: &ObjectRef) -> OperationError {
    not_found(format!("object {} of chat {}", of.blob, of.chat))
}

/// Reports an object that fails to decrypt. Damaged data is never returned.
pub fn damaged(of: &ObjectRef, e: &BlobError) -> OperationError {
    let (what, detail) = (format!("object {}", of.blob), e.to_string());
    tracing::error!(chat = %of.chat, blob = %of.blob, "cannot decrypt an object: {detail}");
    metrics::counter!("quorate_home_corrupt_records_total").increment(1);
    OperationError::Home(HomeError::Damaged { what, detail })
}
