//! Stores, reads (`release`) and shreds keys. Each chat has one message under one data key.
//!
//! A read returns the chat id on success, `[id :gone]` if a blocking set of custodians reports its
//! shares as destroyed, or `[id :absent]` if the message does not exist. A shred completes only
//! after earlier leases have expired, because the home can read until then.

use super::{Completion, Environment, Invocation, Keys, LEASES_OVER, Workload, content, malformed};
use crate::history::Value;
use crate::workload::client::log::LogReader;
use crate::workload::client::{Client, Failure};
use anyhow::Context;
use quorate_protocol::api::QuorumProblem;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Chats in use at a time.
const WINDOW: i64 = 6;
/// Operations on one chat.
const USES: u32 = 30;
/// Time limit for shredding at all custodians.
const SHRED_MAX: Duration = Duration::from_secs(20);
/// Text in a custodian's refusal for a shredded share.
const DESTROYED: &str = "the share was destroyed";

pub struct Custody {
    keys: Keys,
    env: Environment,
    log: Arc<LogReader>,
}

impl Custody {
    pub fn new(env: Environment) -> anyhow::Result<Self> {
        Ok(Self {
            keys: Keys::new(env.accounts.clone(), WINDOW, USES, Some(content(1))),
            log: env.log.clone().context("no log reader is configured")?,
            env,
        })
    }

    fn key_of(&self, chat: &str) -> Option<i64> {
        let mut used = self.keys.used().into_iter();
        used.find(|key| self.keys.chat(*key).to_string() == chat)
    }

    fn released(&self, of: &Invocation, read: Result<(), Failure>) -> Completion {
        let Err(why) = read else { return Ok(of.value.clone()) };
        let destroyed = why.quorum.as_deref().map(destroyed).unwrap_or_default();
        let state = match why.code.as_deref() {
            _ if self.env.quorum.blocked(&destroyed) => "gone",
            Some("not_found" | "chat_unknown") => "absent",
            _ => return Err(why),
        };
        Ok(Value::List(vec![of.value.clone(), Value::keyword(state)]))
    }

    async fn shred(&self, chat: &str, of: &Invocation) -> Completion {
        let keys = self.log.keys_of(chat).await.map_err(Failure::without_effect)?;
        // The profile has a key of its own, which reaches the log before that of the message.
        if keys.len() < 2 {
            return Err(Failure::precondition("the log lacks a key of it"));
        }
        let named: Vec<String> = keys.iter().map(|key| format!("{chat}:{key}")).collect();
        let quorate = self.env.quorate.clone();
        let custodians = self.env.quorum.custodians();
        let custodians: Vec<String> = custodians.into_iter().map(str::to_owned).collect();
        let work = tokio::task::spawn_blocking(move || {
            let mut undone = Vec::new();
            for custodian in custodians {
                let keys = named.iter().flat_map(|key| ["--share", key.as_str()]);
                let action: Vec<&str> = ["shred", "--yes"].into_iter().chain(keys).collect();
                let done = quorate.decide(&custodian, &action);
                undone.extend(done.err().map(|e| format!("{custodian}: {e:#}")));
            }
            undone
        });
        let why = match tokio::time::timeout(SHRED_MAX, work).await {
            Ok(Ok(undone)) if undone.is_empty() => {
                tokio::time::sleep(LEASES_OVER).await;
                return Ok(of.value.clone());
            }
            Ok(Ok(undone)) => undone.join("; "),
            Ok(Err(e)) => e.to_string(),
            Err(_) => format!("not done within {SHRED_MAX:?}"),
        };
        // Some shares may be gone, and a command may still be running.
        Err(Failure::unknown(why))
    }
}

/// Returns the custodians that report their share as destroyed.
fn destroyed(problem: &QuorumProblem) -> BTreeSet<&str> {
    let refused = problem.refused.iter();
    refused
        .filter(|(_, why)| why.contains(DESTROYED))
        .map(|(custodian, _)| custodian.as_str())
        .collect()
}

#[async_trait::async_trait]
impl Workload for Custody {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let chat = self.keys.chat(self.keys.pick(rng.random())).to_string();
        let f = match rng.random_range(0..20) {
            0..6 => "store",
            6 => "shred",
            _ => "release",
        };
        Invocation { f, value: Value::Text(chat) }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        let Value::Text(chat) = &of.value else { return Err(malformed()) };
        let key = self.key_of(chat).ok_or_else(malformed)?;
        match of.f {
            "store" if self.keys.begin(key, client).await? => Ok(of.value.clone()),
            "store" => Err(Failure::precondition("it was stored before")),
            // A message stored after the shred would use a different key.
            "shred" if !self.keys.begun(key) => Err(Failure::precondition("not stored yet")),
            "shred" => self.shred(chat, of).await,
            _ => self.released(of, client.message(&self.keys.planned(key), 1).await.map(drop)),
        }
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let read =
            |key| Invocation { f: "release", value: Value::Text(self.keys.chat(key).to_string()) };
        self.keys.used().into_iter().map(read).collect()
    }

    fn successes_min(&self, f: &str) -> usize {
        match f {
            "shred" => 2,
            // It succeeds only once per chat.
            "store" => 4,
            _ => 10,
        }
    }
}
