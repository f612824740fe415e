//! Uses the first message of each chat as a register with read, write and compare-and-set.
//!
//! An edit must name the revision that it replaces, so `write` reads first, and fails if another
//! edit intervenes. `cas` also fails if the value read is not the expected one.

use super::{
    Completion, Invocation, Keys, Workload, content, malformed, new_idempotency_key, number,
};
use crate::history::Value;
use crate::workload::client::{Client, Failure, Signer};
use quorate_client::DeletionScope;
use quorate_protocol::api::{DeletionTarget, Edit, EditMessage};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

/// Keys in use at a time.
const WINDOW: i64 = 4;
/// Operations on one key.
const USES: u32 = 200;
/// The number of distinct values. Small, so that `cas` often succeeds.
const VALUES: i64 = 5;
/// The initial content, which is reported as nil.
const BEFORE: i64 = -1;
/// A pause between read and edit, which lets other clients intervene.
const THINK_MS: std::ops::Range<u64> = 0..40;
const MESSAGE: u64 = 1;

pub struct Register {
    keys: Keys,
}

impl Register {
    pub fn new(accounts: Vec<Arc<Signer>>) -> Self {
        Self { keys: Keys::new(accounts, WINDOW, USES, Some(content(BEFORE))) }
    }
}

#[async_trait::async_trait]
impl Workload for Register {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let key = self.keys.pick(rng.random());
        let (kind, a, b) =
            (rng.random_range(0..10), rng.random_range(0..VALUES), rng.random_range(0..VALUES));
        let (f, value) = match kind {
            0..5 => ("read", Value::Nil),
            5..8 => ("write", Value::Int(a)),
            _ => ("cas", Value::List(vec![Value::Int(a), Value::Int(b)])),
        };
        Invocation { f, value: Value::List(vec![Value::Int(key), value]) }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        let Some([Value::Int(key), argument]) = of.value.as_list() else { return Err(malformed()) };
        let access = self.keys.access(*key, client).await?;
        let message = client.message(&access, MESSAGE).await?;
        let current = number(&message)?;
        let new = match (of.f, argument, argument.as_list()) {
            ("read", ..) => {
                let value = if current == BEFORE { Value::Nil } else { Value::Int(current) };
                return Ok(Value::List(vec![Value::Int(*key), value]));
            }
            ("write", Value::Int(new), _) => *new,
            ("cas", _, Some([Value::Int(old), Value::Int(new)])) if *old == current => *new,
            ("cas", ..) => return Err(Failure::precondition(format!("the value is {current}"))),
            _ => return Err(malformed()),
        };
        tokio::time::sleep(Duration::from_millis(rand::random_range(THINK_MS))).await;
        let target = DeletionTarget::new(DeletionScope::Former, &[MESSAGE]);
        let former = client.sign_deletion(&access, &target).await?;
        let body = Edit {
            idempotency_key: new_idempotency_key(),
            content: content(new).into(),
            former,
            now: false,
            keep_files: false,
        };
        let edit = EditMessage { chat: access.id, id: MESSAGE, revision: message.revision, body };
        client.call(&access, &edit).await.map(|_| of.value.clone())
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let read =
            |key| Invocation { f: "read", value: Value::List(vec![Value::Int(key), Value::Nil]) };
        self.keys.used().into_iter().map(read).collect()
    }
}
