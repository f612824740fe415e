//! State and helpers that all commands share.

use crate::command::{Conflict, ConflictReason, Reply};
use crate::rows::{self, ChatRow, KvResult, Meta};
use quorate_core::types::kv::{Kv, Position, Row};
use quorate_core::types::{ChatId, WallMs};

pub(super) struct Context<'a> {
    pub kv: &'a mut dyn Kv,
    pub at: Position,
    pub now: WallMs,
    pub meta: Meta,
}

impl Context<'_> {
    pub fn chat(&self, chat: &ChatId) -> KvResult<Option<ChatRow>> {
        rows::get(&*self.kv, &rows::chat_key(chat))
    }
    /// Scans a table whose keys begin with a timestamp.
    pub fn older_than(&self, table: u8, time: WallMs, limit: usize) -> KvResult<Vec<Row>> {
        self.kv.scan(&[table], &rows::key(table, &[&time.to_be_bytes()]), limit, false)
    }
    pub fn put_chat(&mut self, chat: &ChatId, row: &ChatRow) -> KvResult<()> {
        rows::put(self.kv, &rows::chat_key(chat), row)
    }
}

pub(super) fn conflict(chat: &ChatRow, why: ConflictReason) -> Reply {
    Reply::Conflict(Conflict {
        why,
        next: chat.next,
        open: chat.open.as_ref().map(|o| (o.epoch, o.key_id)),
        intent: chat.intent,
        last: chat.last,
    })
}
