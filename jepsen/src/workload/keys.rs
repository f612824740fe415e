//! Maps a workload's keys to chats, which are created on first use.
//!
//! As in Jepsen's `independent`, each key is retired after a number of operations. That keeps the
//! checkers' work small, and makes new epochs open during faults.

use super::fresh;
use crate::workload::client::ChatId;
use crate::workload::client::{Client, Failure, Room, Wallet};
use parking_lot::Mutex;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{AddChat, Content, CreateChat, NewMessage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::Relaxed};

/// The requests that set up a chat. Each is cleared when it has succeeded.
struct Plan {
    create: Option<AddChat>,
    first: Option<NewMessage>,
}

struct Entry {
    plan: tokio::sync::Mutex<Plan>,
    room: Room,
    used: AtomicU32,
}

pub struct Keys {
    people: Vec<Arc<Wallet>>,
    uses: u32,
    first: Option<Content>,
    all: Mutex<BTreeMap<i64, Arc<Entry>>>,
    /// The keys in use.
    open: Mutex<Vec<i64>>,
    next: AtomicI64,
}

impl Keys {
    /// Uses `window` keys at a time, each for `uses` operations. `first` starts every chat.
    pub fn new(people: Vec<Arc<Wallet>>, window: i64, uses: u32, first: Option<Content>) -> Self {
        let open = Mutex::new((0..window).collect());
        Self { people, uses, first, all: Mutex::default(), open, next: window.into() }
    }

    /// Selects an active key by the random number `pick`, and replaces it if it is used up.
    pub fn pick(&self, pick: u32) -> i64 {
        let mut open = self.open.lock();
        let at = pick as usize % open.len();
        if self.entry(open[at]).used.fetch_add(1, Relaxed) >= self.uses {
            open[at] = self.next.fetch_add(1, Relaxed);
        }
        open[at]
    }

    pub fn used(&self) -> Vec<i64> {
        self.all.lock().keys().copied().collect()
    }

    fn entry(&self, key: i64) -> Arc<Entry> {
        let new = || {
            let wallet = self.people[key as usize % self.people.len()].clone();
            let (id, genesis) = wallet.found_chat(false);
            let genesis = Statement::from(&genesis);
            let mut profile = Content::new();
            profile.insert("title".into(), format!("key {key}").into());
            let body = CreateChat { idempotency_key: fresh(), profile, genesis };
            let message = |content| NewMessage { idempotency_key: fresh(), content };
            let first = self.first.clone().map(message);
            let plan = Plan { create: Some(AddChat { body }), first }.into();
            Arc::new(Entry { plan, room: Room { id, wallet }, used: 0.into() })
        };
        self.all.lock().entry(key).or_insert_with(new).clone()
    }

    /// Returns a key's chat, and creates it if needed.
    ///
    /// A failure is certain, because the caller's own operation has not been sent yet.
    pub async fn room(&self, key: i64, client: &mut Client) -> Result<Room, Failure> {
        self.begin(key, client).await.map_err(Failure::before)?;
        Ok(self.planned(key))
    }

    /// Sets up a key's chat, and returns whether this call wrote its first message.
    pub async fn begin(&self, key: i64, client: &mut Client) -> Result<bool, Failure> {
        let entry = self.entry(key);
        let mut plan = entry.plan.lock().await;
        // Retries reuse the idempotency keys, so they are safe after an unknown outcome.
        if let Some(create) = &plan.create {
            client.call(&entry.room, create).await?;
            plan.create = None;
        }
        let Some(first) = plan.first.clone() else { return Ok(false) };
        let written = client.append(&entry.room, vec![first]).await?;
        plan.first = None;
        Ok(written.messages.iter().all(|m| !m.repeated))
    }

    /// Whether a key's first message has been acknowledged.
    pub async fn begun(&self, key: i64) -> bool {
        self.entry(key).plan.lock().await.first.is_none()
    }

    /// Returns a key's chat without creating it.
    pub fn planned(&self, key: i64) -> Room {
        self.entry(key).room.clone()
    }

    pub fn chat(&self, key: i64) -> ChatId {
        self.entry(key).room.id
    }
}
