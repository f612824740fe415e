//! Adds and removes chat members, who try to read.
//!
//! Each pair of chat and account is a boolean register. A read returns true if it succeeds, and
//! false if it is refused with `not_member`.

use super::{Completion, Environment, Invocation, Keys, Workload, content, malformed};
use crate::history::Value;
use crate::workload::client::{Change, ChatAccess, Client};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// Chats in use at a time.
const WINDOW: i64 = 2;
/// Operations on one chat.
const USES: u32 = 120;
/// Accounts per chat that are added and removed.
const GUESTS: i64 = 2;

pub struct Members {
    keys: Keys,
    env: Environment,
}

impl Members {
    pub fn new(env: Environment) -> Self {
        let keys = Keys::new(env.accounts.clone(), WINDOW, USES, Some(content(0)));
        Self { keys, env }
    }
}

fn read(key: i64, guest: i64) -> Invocation {
    Invocation {
        f: "read",
        value: Value::List(vec![Value::Int(key), Value::Int(guest), Value::Nil]),
    }
}

#[async_trait::async_trait]
impl Workload for Members {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let key = self.keys.pick(rng.random());
        let guest = rng.random_range(0..GUESTS);
        let f = match rng.random_range(0..10) {
            0..2 => "add-member",
            2..4 => "remove-member",
            _ => return read(key, guest),
        };
        Invocation { f, value: Value::List(vec![Value::Int(key), Value::Int(guest)]) }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        let Some(&[Value::Int(key), Value::Int(guest), ..]) = of.value.as_list() else {
            return Err(malformed());
        };
        let access = self.keys.access(key, client).await?;
        // Skip account number `key`, which created the chat.
        let accounts = &self.env.accounts;
        let who = &accounts[(key + 1 + guest) as usize % accounts.len()];
        if of.f != "read" {
            let change = if of.f == "add-member" { Change::Add } else { Change::Remove };
            client.change_members(&access, change, who, &self.env.quorum).await?;
            return Ok(of.value.clone());
        }
        let member =
            match client.message(&ChatAccess { id: access.id, signer: who.clone() }, 1).await {
                Ok(_) => true,
                Err(why) if why.code.as_deref() == Some("not_member") => false,
                Err(why) => return Err(why),
            };
        Ok(Value::List(vec![Value::Int(key), Value::Int(guest), Value::Bool(member)]))
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let used = self.keys.used().into_iter();
        used.flat_map(|key| (0..GUESTS).map(move |guest| read(key, guest))).collect()
    }

    fn successes_min(&self, f: &str) -> usize {
        // Most changes fail, because the account is already in the requested state.
        if f == "read" { 10 } else { 4 }
    }
}
