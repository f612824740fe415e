//! Adds numbers to a set that is spread over a few chats, and reads the whole set.

use super::{Completion, Invocation, Keys, Workload, new_message, number};
use crate::history::Value;
use crate::workload::client::{Client, Signer};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

const CHATS: i64 = 4;
/// One in this many operations is a read. Reads are rare, because the set keeps growing.
const READ_EVERY: u32 = 20;

pub struct Set {
    keys: Keys,
    next: AtomicI64,
}

impl Set {
    pub fn new(accounts: Vec<Arc<Signer>>) -> Self {
        Self { keys: Keys::new(accounts, CHATS, u32::MAX, None), next: AtomicI64::new(0) }
    }
}

#[async_trait::async_trait]
impl Workload for Set {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        if rng.random_range(0..READ_EVERY) == 0 {
            return Invocation { f: "read", value: Value::Nil };
        }
        Invocation { f: "add", value: Value::Int(self.next.fetch_add(1, Ordering::Relaxed)) }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        if let Value::Int(v) = of.value {
            let access = self.keys.access(v.rem_euclid(CHATS), client).await?;
            return client.append(&access, vec![new_message(v)]).await.map(|_| of.value.clone());
        }
        let mut all = Vec::new();
        for key in 0..CHATS {
            let access = self.keys.access(key, client).await?;
            for message in client.messages(&access).await? {
                all.push(Value::Int(number(&message)?));
            }
        }
        Ok(Value::List(all))
    }

    fn last_reads(&self) -> Vec<Invocation> {
        vec![Invocation { f: "read", value: Value::Nil }]
    }
}
