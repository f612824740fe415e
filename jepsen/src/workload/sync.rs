//! Sends messages, sets read marks, and syncs inboxes from rows that came from other nodes.
//!
//! `follow` writes to a chat that nobody else uses meanwhile, because any later change would make
//! up for one that a stream has missed.
//!
//! | operation | answered |
//! |---|---|
//! | `:send [k]` | `[k id]` |
//! | `:mark [k id]` | `[k stored]` |
//! | `:sync [k]` | `[k last mark]` |
//! | `:follow [k]` | `[k id seen]`: the last of two new messages, and the last that a stream announced |

use super::{Completion, Environment, Invocation, Keys, Workload, malformed, new_message};
use crate::history::Value;
use crate::workload::client::{Change, ChatAccess, Client, Failure};
use parking_lot::Mutex;
use quorate_client::{ClientError, Inbox, InboxStream};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;

/// Chats that have a writer and a reader. Those of `follow` have the keys after them.
const SHARED: usize = 4;
/// Chats that `follow` uses in turn.
const FOLLOWED: i64 = 64;
/// A mark is at most this far behind the last message, so many are lower than the stored one.
const BEHIND_MAX: i64 = 6;
/// Longest wait for `synced`, and for a change.
const WAIT_MAX: Duration = Duration::from_secs(5);

pub struct Inboxes {
    keys: Keys,
    env: Environment,
    /// The highest acknowledged id of each shared chat.
    last: [AtomicI64; SHARED],
    /// The rows that the reader of each shared chat has kept.
    kept: [Mutex<Inbox>; SHARED],
    follows: AtomicI64,
}

fn numbers<const N: usize>(all: [i64; N]) -> Value {
    Value::List(all.map(Value::Int).into())
}

async fn until_synced(stream: &mut InboxStream) -> Result<(), Failure> {
    let late = ClientError::Unknown { detail: "the inbox did not arrive in time".into() };
    let synced = timeout(WAIT_MAX, stream.until_synced()).await.unwrap_or(Err(late));
    synced.map(drop).map_err(|e| Failure::from(e).without_effect())
}

async fn send(client: &mut Client, access: &ChatAccess) -> Result<i64, Failure> {
    let written = client.append(access, vec![new_message(0)]).await?.messages.pop();
    Ok(written.ok_or_else(|| Failure::unknown("the reply names no message"))?.id as i64)
}

impl Inboxes {
    pub fn new(env: Environment) -> Self {
        let keys = Keys::new(env.accounts.clone(), 0, u32::MAX, None);
        let (last, kept, follows) = Default::default();
        Self { keys, env, last, kept, follows }
    }

    /// Returns a shared chat with the account after the one that created it.
    fn reader(&self, key: i64) -> ChatAccess {
        let accounts = &self.env.accounts;
        let signer = accounts[(key as usize + 1) % accounts.len()].clone();
        ChatAccess { id: self.keys.chat(key), signer }
    }

    async fn sync(&self, client: &Client, key: i64) -> Completion {
        let (reader, kept) = (self.reader(key), &self.kept[key as usize]);
        let former = kept.lock().clone();
        let mut stream = client.sync(&reader, former);
        until_synced(&mut stream).await?;
        *kept.lock() = stream.inbox().clone();
        Ok(match stream.inbox().row(&reader.id) {
            Some(row) => numbers([key, row.last as i64, row.mark.unwrap_or(0) as i64]),
            None => numbers([key, -1, -1]),
        })
    }

    /// Sends two messages beside an open stream. Returns the last id, and the last that arrived.
    async fn follow(&self, client: &mut Client, key: i64) -> Completion {
        let mut stream = client.sync(&self.keys.planned(key), Inbox::default());
        until_synced(&mut stream).await?;
        let access = self.keys.access(key, client).await?;
        send(client, &access).await?;
        let id = send(client, &access).await?;
        let seen = |inbox: &Inbox| inbox.row(&access.id).map_or(0, |row| row.last as i64);
        let receive = async {
            while seen(stream.inbox()) < id {
                stream.next().await?;
            }
            Ok::<(), ClientError>(())
        };
        let received = timeout(WAIT_MAX, receive).await;
        received.unwrap_or(Ok(())).map_err(Failure::unknown)?;
        Ok(numbers([key, id, seen(stream.inbox())]))
    }
}

#[async_trait::async_trait]
impl Workload for Inboxes {
    async fn prepare(&self, client: &mut Client) -> anyhow::Result<()> {
        for key in 0..SHARED as i64 {
            let (access, reader) = (self.keys.access(key, client).await?, self.reader(key));
            client.change_members(&access, Change::Add, &reader.signer, &self.env.quorum).await?;
        }
        Ok(())
    }

    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let key = rng.random_range(0..SHARED as i64);
        let id = self.last[key as usize].load(Relaxed) - rng.random_range(0..=BEHIND_MAX);
        let (f, value) = match rng.random_range(0..10) {
            0..3 => ("send", numbers([key])),
            3..6 => ("mark", numbers([key, id.max(0)])),
            6..9 => ("sync", numbers([key])),
            _ => {
                let turn = self.follows.fetch_add(1, Relaxed) % FOLLOWED;
                ("follow", numbers([SHARED as i64 + turn]))
            }
        };
        Invocation { f, value }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        match (of.f, of.value.as_list()) {
            ("send", Some(&[Value::Int(key)])) => {
                let id = send(client, &self.keys.planned(key)).await?;
                self.last[key as usize].fetch_max(id, Relaxed);
                Ok(numbers([key, id]))
            }
            ("mark", Some(&[Value::Int(key), Value::Int(id)])) => {
                let stored = client.mark_read(&self.reader(key), id as u64).await?;
                Ok(numbers([key, stored as i64]))
            }
            ("sync", Some(&[Value::Int(key)])) => self.sync(client, key).await,
            ("follow", Some(&[Value::Int(key)])) => self.follow(client, key).await,
            _ => Err(malformed()),
        }
    }

    fn last_reads(&self) -> Vec<Invocation> {
        (0..SHARED as i64).map(|key| Invocation { f: "sync", value: numbers([key]) }).collect()
    }

    fn successes_min(&self, f: &str) -> usize {
        if f == "follow" { 4 } else { 10 }
    }
}
