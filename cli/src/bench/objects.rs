//! Benchmarks of uploads and downloads. Their items are bytes.

use super::{Handled, spread};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_client::{Client, idempotency_key};
use quorate_protocol::api::objects::BeginUpload;
use std::sync::Arc;

/// Chunks or ranges of one object in flight.
const AT_ONCE: usize = 4;
const RANGE_BYTES: u64 = 4 << 20;

pub struct ObjectBench {
    client: Client,
    chat: String,
    bytes: Bytes,
    written: Mutex<Vec<String>>,
}

impl ObjectBench {
    /// Prepares objects of `length` random bytes.
    pub fn new(client: Client, chat: String, length: usize) -> Arc<Self> {
        let mut bytes = vec![0; length];
        rand::fill(&mut bytes[..]);
        Arc::new(Self { client, chat, bytes: bytes.into(), written: Mutex::default() })
    }

    pub async fn write(self: Arc<Self>, _client: usize, _n: usize) -> Handled {
        let Self { client, chat, bytes, .. } = &*self;
        let (idempotency_key, length) = (idempotency_key(), bytes.len() as u64);
        let (chunk_bytes, name, media_type) = (None, None, None);
        let request = BeginUpload {
            idempotency_key,
            length,
            chunk_bytes,
            name,
            media_type,
            seen_ttl_s: None,
            for_message: false,
        };
        let upload = client.begin_upload(chat, &request).await?;
        let send =
            |(index, chunk)| client.put_chunk(chat, &upload.id, index, bytes.slice_ref(chunk));
        let sends: Vec<_> =
            (0..).zip(bytes.chunks(upload.chunk_bytes as usize)).map(send).collect();
        stream::iter(sends).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        let object = client.complete_upload(chat, &upload.id).await?;
        self.written.lock().push(object.id);
        Ok(Some(bytes.len()))
    }

    /// Downloads one of the objects that [`Self::write`] uploaded.
    pub async fn read(self: Arc<Self>, client: usize, n: usize) -> Handled {
        let Some(at) = spread(client, n).checked_rem(self.written.lock().len()) else {
            return Ok(None);
        };
        let (id, length) = (self.written.lock()[at].clone(), self.bytes.len() as u64);
        let fetch =
            |at| self.client.object_bytes(&self.chat, &id, (at, length.min(at + RANGE_BYTES)));
        let fetches: Vec<_> = (0..length).step_by(RANGE_BYTES as usize).map(fetch).collect();
        stream::iter(fetches).buffered(AT_ONCE).map_ok(drop).try_collect::<()>().await?;
        Ok(Some(self.bytes.len()))
    }
}
