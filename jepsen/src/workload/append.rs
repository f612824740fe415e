//! Jepsen's list-append workload, with chats as lists and messages as elements.
//!
//! It also resends old requests unchanged, like a client that lost a reply. This must not create
//! duplicates.

use super::{Completion, Invocation, Keys, Workload, malformed, new_message, number};
use crate::history::Value;
use crate::workload::client::{ChatAccess, Client, Signer};
use parking_lot::Mutex;
use quorate_protocol::api::NewMessage;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// Keys in use at a time.
const WINDOW: i64 = 4;
/// Operations on one key.
const USES: u32 = 250;
/// Number of requests to queue before the oldest is resent.
const REMEMBERED: usize = 200;
/// One in this many appends triggers a resend.
const REPEATED: i64 = 4;

/// Each transaction uses one key, because writes are atomic only within a chat.
pub struct Append {
    keys: Keys,
    next: AtomicI64,
    answered: Mutex<VecDeque<(ChatAccess, NewMessage)>>,
}

impl Append {
    pub fn new(accounts: Vec<Arc<Signer>>) -> Self {
        Self {
            keys: Keys::new(accounts, WINDOW, USES, None),
            next: AtomicI64::new(1),
            answered: Mutex::default(),
        }
    }

    /// Resends the oldest queued request.
    async fn repeat(&self, client: &mut Client) {
        let oldest = {
            let mut answered = self.answered.lock();
            let full = answered.len() >= REMEMBERED;
            full.then(|| answered.pop_front()).flatten()
        };
        if let Some((access, message)) = oldest {
            // The result does not matter: later reads would show a duplicate.
            let _ = client.append(&access, vec![message]).await;
        }
    }

    fn remember(&self, access: &ChatAccess, message: Option<NewMessage>) {
        let mut answered = self.answered.lock();
        if answered.len() < REMEMBERED {
            answered.extend(message.map(|message| (access.clone(), message)));
        }
    }
}

fn step(f: &str, key: i64, value: Value) -> Value {
    Value::List(vec![Value::Keyword(f.into()), Value::Int(key), value])
}

/// Parses a transaction into function, key and element (0 for a read).
fn steps(value: &Value) -> Option<Vec<(&'static str, i64, i64)>> {
    let parse = |step: &Value| match step.as_list()? {
        [f, Value::Int(key), Value::Int(v)] if f.is_keyword("append") => Some(("append", *key, *v)),
        [f, Value::Int(key), Value::Nil] if f.is_keyword("r") => Some(("r", *key, 0)),
        _ => None,
    };
    value.as_list()?.iter().map(parse).collect()
}

#[async_trait::async_trait]
impl Workload for Append {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let key = self.keys.pick(rng.random());
        let kind = rng.random_range(0..10);
        let append = || step("append", key, Value::Int(self.next.fetch_add(1, Ordering::Relaxed)));
        let txn = match kind {
            0..4 => vec![step("r", key, Value::Nil)],
            // Tests that a batch is atomic.
            4 => vec![append(), append()],
            _ => vec![append()],
        };
        Invocation { f: "txn", value: Value::List(txn) }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        let txn = steps(&of.value).ok_or_else(malformed)?;
        let (f, key, v) = *txn.first().ok_or_else(malformed)?;
        let access = self.keys.access(key, client).await?;
        if f == "r" {
            let messages = client.messages(&access).await?;
            let list: Result<_, _> = messages.iter().map(|m| number(m).map(Value::Int)).collect();
            return Ok(Value::List(vec![step("r", key, Value::List(list?))]));
        }
        let messages: Vec<_> = txn.iter().map(|(_, _, v)| new_message(*v)).collect();
        let first = messages.first().cloned();
        client.append(&access, messages).await?;
        self.remember(&access, first);
        if v % REPEATED == 0 {
            self.repeat(client).await;
        }
        Ok(of.value.clone())
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let read =
            |key| Invocation { f: "txn", value: Value::List(vec![step("r", key, Value::Nil)]) };
        self.keys.used().into_iter().map(read).collect()
    }
}
