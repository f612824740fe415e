//! Adds and removes chat members, who try to read.
//!
//! Each pair of chat and account is a boolean register. A read returns true if it succeeds, and
//! false if it is refused with `not_member`.

use super::{Completion, Invocation, Keys, Setting, Workload, content, malformed};
use crate::history::Value;
use crate::workload::client::{Change, Client, Room};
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
    setting: Setting,
}

impl Members {
    pub fn new(setting: Setting) -> Self {
        let keys = Keys::new(setting.people.clone(), WINDOW, USES, Some(content(0)));
        Self { keys, setting }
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
        let room = self.keys.room(key, client).await?;
        // Skip account number `key`, which created the chat.
        let people = &self.setting.people;
        let who = &people[(key + 1 + guest) as usize % people.len()];
        if of.f != "read" {
            let change = if of.f == "add-member" { Change::Add } else { Change::Remove };
            client.change_members(&room, change, who, &self.setting.quorum).await?;
            return Ok(of.value.clone());
        }
        let member = match client.message(&Room { id: room.id, wallet: who.clone() }, 1).await {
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
