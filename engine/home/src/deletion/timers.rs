//! Timers: when content is hidden, and which epochs may hold it.
//!
//! Content with a timer is written only under a key that expires shortly after it, and other content
//! only under a key that never expires. So custodians end a timer even if the home does nothing.
//! They refuse a share whose expiry does not fit the timer in the chat's chain.

use crate::command::RetiredKeyId;
use crate::objects::ObjectRef;
use crate::rows::{self, ChatRow, KvResult, ROW_VERSION, table};
use quorate_authz::membership::key_slack_ms;
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{ChatId, EpochNo, MessageId, StatementHash, WallMs, codec};
use serde::{Deserialize, Serialize};

/// When a message or object is hidden, and how much longer its key may exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    pub at_ms: WallMs,
    slack_ms: u64,
}

impl Deadline {
    /// Returns the latest allowed expiry of the key.
    pub fn key_expires_ms(self) -> WallMs {
        self.at_ms.saturating_add(self.slack_ms)
    }
}

/// What is about to be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writing {
    /// This many new records or objects.
    New(u32),
    /// A record that exists already. It keeps its deadline.
    Again(MessageId),
}

impl Writing {
    pub fn count(self) -> u32 {
        if let Self::New(count) = self { count } else { 1 }
    }

    pub fn deadline(
        self,
        kv: &dyn KvRead,
        chat: &ChatRow,
        now_ms: WallMs,
    ) -> KvResult<Option<Deadline>> {
        if let Self::Again(id) = self {
            return rows::get(kv, &deadline_key(&chat.head.chat, id));
        }
        Ok(chat.head.ttl_s().map(|ttl_s| {
            let ttl_ms = u64::from(ttl_s) * 1000;
            let slack_ms = key_slack_ms(ttl_ms);
            Deadline { at_ms: now_ms.saturating_add(ttl_ms), slack_ms }
        }))
    }
}

/// Whether a key with this expiry may encrypt content with this deadline.
pub fn expiry_fits(expires_ms: Option<WallMs>, deadline: Option<Deadline>) -> bool {
    match deadline {
        None => expires_ms.is_none(),
        Some(d) => expires_ms.is_some_and(|at| (d.at_ms..=d.key_expires_ms()).contains(&at)),
    }
}

/// Something that the first `Sweep` after its time ends. Of equal times, content goes before keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Timer {
    Message(ChatId, MessageId),
    Object(ObjectRef),
    Seen(ObjectRef),
    Epoch(ChatId, EpochNo),
    AdminKey(RetiredKeyId),
    /// The rows about the destruction of a key.
    Retired(RetiredKeyId),
    /// Any row, by its key.
    Row(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The day in which a deletion can be cancelled.
    Pending(ChatId, StatementHash),
}

impl Timer {
    pub fn start(&self, kv: &mut dyn Kv, at_ms: WallMs) -> KvResult<()> {
        self.keys(at_ms).try_for_each(|key| kv.put(&key, &[]))
    }

    /// Returns the timer's rows. One that hides content has a second row under its chat.
    pub fn keys(&self, at_ms: WallMs) -> impl Iterator<Item = Vec<u8>> + use<> {
        let (time, timer) = (at_ms.to_be_bytes(), codec::encode(ROW_VERSION, self));
        let chat = match self {
            Self::Message(chat, _) => Some(chat),
            Self::Object(of) | Self::Seen(of) => Some(&of.chat),
            _ => None,
        };
        let by_chat = chat.map(|chat| rows::key(table::CHAT_TIMER, &[&chat.0, &time, &timer]));
        by_chat.into_iter().chain([rows::key(table::TIMER, &[&time, &timer])])
    }
}

pub(crate) fn deadline_key(chat: &ChatId, id: MessageId) -> Vec<u8> {
    rows::key(table::DEADLINE, &[&chat.0, &id.to_be_bytes()])
}

/// Returns up to `limit` timers that end at or before `time_ms`, each with its time.
///
/// With `chat`, they are those of its messages and objects.
pub(crate) fn due(
    kv: &dyn KvRead,
    chat: Option<&ChatId>,
    time_ms: WallMs,
    limit: usize,
) -> KvResult<Vec<(WallMs, Timer)>> {
    let prefix = chat.map_or(vec![table::TIMER], |chat| rows::key(table::CHAT_TIMER, &[&chat.0]));
    let end = [&prefix[..], &time_ms.saturating_add(1).to_be_bytes()].concat();
    let parse = |key: &[u8]| {
        let at_ms = u64::from_be_bytes(rows::field(key, prefix.len())?);
        Ok((at_ms, rows::decode(key, &key[prefix.len() + 8..])?))
    };
    kv.scan(&prefix, &end, limit, false)?.iter().map(|(key, _)| parse(key)).collect()
}

/// Whether a timer of the shard, or of the content of `chat`, ends at or before `time_ms`.
pub fn any_due(kv: &dyn KvRead, chat: Option<&ChatId>, time_ms: WallMs) -> KvResult<bool> {
    Ok(!due(kv, chat, time_ms, 1)?.is_empty())
}
