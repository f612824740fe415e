//! Benchmarks of writing and reading messages through the client plane.

use super::{Handled, Load, spread};
use quorate_client::api::{Content, EpochRange, GetMessage, MESSAGES_PER_CALL_MAX, NewMessage};
use quorate_client::operation::Access;
use quorate_client::{Client, Failure, NewChat, idempotency_key};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Messages that each chat needs for the warm reads.
pub const FILLED: usize = 512;

pub struct MessageBench {
    pub client: Client,
    load: Load,
    chats: Vec<String>,
    next_cold: AtomicUsize,
    /// Messages that may still be written.
    pub writes_left: AtomicUsize,
}

pub(super) fn messages(count: usize, size: usize) -> Vec<NewMessage> {
    let message = |_| {
        let fields = [("type", "message".to_owned()), ("text", "x".repeat(size))];
        let content = Content::from_iter(fields.map(|(key, text)| (key.to_owned(), text.into())));
        NewMessage { idempotency_key: idempotency_key(), content }
    };
    (0..count).map(message).collect()
}

impl MessageBench {
    /// Creates `load.chats` chats with `filled` messages each.
    pub async fn prepare(client: Client, load: Load, filled: usize) -> Result<Arc<Self>, Failure> {
        let mut chats = Vec::new();
        for i in 0..load.chats {
            let profile = Content::from_iter([("name".to_owned(), format!("bench {i}").into())]);
            let chat = client.create_chat(&NewChat::new(idempotency_key(), profile)).await?.id;
            for batch in messages(filled, load.size).chunks(MESSAGES_PER_CALL_MAX) {
                client.append(&chat, batch.to_vec()).await?;
            }
            chats.push(chat);
        }
        Ok(Arc::new(Self {
            client,
            load,
            chats,
            next_cold: AtomicUsize::new(0),
            writes_left: AtomicUsize::new(usize::MAX),
        }))
    }

    pub fn chat(&self, n: usize) -> &str {
        &self.chats[n % self.chats.len()]
    }

    pub async fn write(self: Arc<Self>, client: usize, _n: usize) -> Handled {
        let take = |left: usize| (left > 0).then(|| left.saturating_sub(self.load.batch));
        let Ok(left) = self.writes_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
        else {
            return Ok(None);
        };
        let batch = messages(self.load.batch.min(left), self.load.size);
        Ok(Some(self.client.append(self.chat(client), batch).await?.messages.len()))
    }

    pub async fn read(self: Arc<Self>, client: usize, n: usize) -> Handled {
        self.client.message(self.chat(client + n), 1 + (spread(client, n) % FILLED) as u64).await?;
        Ok(Some(1))
    }

    pub async fn page(self: Arc<Self>, client: usize, n: usize) -> Handled {
        let from = 1 + spread(client, n) % FILLED.saturating_sub(self.load.batch).max(1);
        let page = self.client.page(self.chat(client + n), from as u64, self.load.batch).await?;
        Ok(Some(page.messages.len()))
    }

    /// Reads each chat once, so that the home has no lease for it.
    pub async fn cold(self: Arc<Self>, _client: usize, _n: usize) -> Handled {
        let (at, batch) = (self.next_cold.fetch_add(1, Ordering::Relaxed), self.load.batch);
        let granted = self.chats.iter().skip(at - at % batch).take(batch).map(|id| id.parse());
        let granted = granted.collect::<Result<Vec<_>, _>>().map_err(Failure::bad_answer)?;
        let Some(&chat) = granted.get(at % batch) else { return Ok(None) };
        let (epochs, access) = (vec![EpochRange::only(0); granted.len()], Access::read(granted));
        self.client.call_for(&GetMessage { chat, id: 0 }, Some(access), Some(epochs)).await?;
        Ok(Some(1))
    }
}
