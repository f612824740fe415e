//! Large objects: written whole, durable at a majority of nodes, and read whole.

use super::{Case, Done, spread};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::objects::{BeginUpload, Object};
use std::sync::{Arc, Mutex, PoisonError};

/// Chunks or ranges of one object in flight, as `object put` and `get` have them.
const AT_ONCE: usize = 4;
/// Bytes read at once.
const RANGE_BYTES: u64 = 4 << 20;

/// A chat and the objects that were put into it.
pub struct Shelf {
    client: Client,
    chat: String,
    bytes: Bytes,
    run: String,
    written: Mutex<Vec<Object>>,
}

impl Shelf {
    /// Objects of `length` random bytes in `chat`.
    pub fn new(client: Client, chat: String, length: usize) -> Arc<Self> {
        let mut bytes = vec![0; length];
        rand::fill(&mut bytes[..]);
        Arc::new(Self {
            client,
            chat,
            bytes: Bytes::from(bytes),
            run: hex::encode(rand::random::<[u8; 8]>()),
            written: Mutex::default(),
        })
    }

    fn written(&self) -> std::sync::MutexGuard<'_, Vec<Object>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn write(&self, name: &str) -> Result<Object, ClientError> {
        let request = BeginUpload {
            idempotency_key: format!("b-{}-{name}", self.run),
            length: self.bytes.len() as u64,
            chunk_bytes: None,
            name: None,
            media_type: None,
        };
        let upload = self.client.begin_upload(&self.chat, &request).await?;
        let chunk = upload.chunk_bytes as usize;
        let send = |index: u32| {
            let from = index as usize * chunk;
            let bytes = self.bytes.slice(from..self.bytes.len().min(from + chunk));
            self.client.put_chunk(&self.chat, &upload.id, index, bytes)
        };
        let sends: Vec<_> = (0..upload.chunks).map(send).collect();
        let sent = stream::iter(sends).buffer_unordered(AT_ONCE);
        sent.try_collect::<()>().await?;
        self.client.complete_upload(&self.chat, &upload.id).await
    }

    async fn read(&self, object: &Object) -> Result<u64, ClientError> {
        let spans = (0..object.length).step_by(RANGE_BYTES as usize);
        let fetch = |from: u64| {
            let span = (from, object.length.min(from + RANGE_BYTES));
            self.client.object_bytes(&self.chat, &object.id, span)
        };
        let fetches: Vec<_> = spans.map(fetch).collect();
        let pieces = stream::iter(fetches).buffered(AT_ONCE);
        pieces.try_fold(0, async |sum, piece| Ok(sum + piece.len() as u64)).await
    }
}

/// Uploads, each of a new object. Items are bytes.
pub struct ObjectWrites(pub Arc<Shelf>);

impl Case for ObjectWrites {
    fn name(&self) -> &'static str {
        "object writes"
    }
    fn operation(&self, client: usize, n: usize) -> BoxFuture<'_, Result<Done, ClientError>> {
        Box::pin(async move {
            let object = self.0.write(&format!("{client}-{n}")).await?;
            let items = object.length;
            self.0.written().push(object);
            Ok(Done { items, last: false })
        })
    }
}

/// Reads of objects that were written before. Items are bytes.
pub struct ObjectReads(pub Arc<Shelf>);

impl Case for ObjectReads {
    fn name(&self) -> &'static str {
        "object reads"
    }
    fn operation(&self, client: usize, n: usize) -> BoxFuture<'_, Result<Done, ClientError>> {
        Box::pin(async move {
            let object = {
                let written = self.0.written();
                let at = spread(client, n) % written.len().max(1) as u64;
                written.get(at as usize).cloned()
            };
            let Some(object) = object else {
                let (items, last) = (0, true);
                return Ok(Done { items, last });
            };
            let items = self.0.read(&object).await?;
            Ok(Done { items, last: false })
        })
    }
}
