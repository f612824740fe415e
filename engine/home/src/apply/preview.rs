//! Finds out whether a command would be refused, without proposing it.
//!
//! A committed refusal costs every node a log entry, and delays all other writes of the shard.

use super::context::Context;
use super::deletions::check_former;
use super::expiry::ExpiringKv;
use crate::command::{Command, Proposal, RecordDeletion, Reply};
use crate::read;
use crate::rows::{KvResult, table};
use quorate_core::types::kv::{Kv, KvError, KvRead, Row};
use quorate_core::types::machine::Position;
use quorate_core::types::{ChatId, MessageId, Revision, WallMs};

/// Fails if a command stores a change, which a refused one does not.
struct ReadOnlyKv<'a>(&'a dyn KvRead);

impl KvRead for ReadOnlyKv<'_> {
    fn get(&self, key: &[u8]) -> KvResult<Option<Vec<u8>>> {
        self.0.get(key)
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> KvResult<Vec<Row>> {
        self.0.scan(from, to, limit, reverse)
    }
}

impl Kv for ReadOnlyKv<'_> {
    fn put(&mut self, key: &[u8], _: &[u8]) -> KvResult<()> {
        // Even a refused command advances the entry time.
        if table::META.holds(key) { Ok(()) } else { self.delete(key) }
    }
    fn delete(&mut self, _: &[u8]) -> KvResult<()> {
        Err(KvError("the command would write".into()))
    }
}

/// Returns the reply with which [`apply`](super::apply) would refuse `command` and change nothing.
pub fn refusal(kv: &dyn KvRead, now_ms: WallMs, command: Command) -> Option<Reply> {
    // At this index, a command does not sweep.
    let at = Position { term: 0, index: 1 };
    let reply = super::apply(&mut ReadOnlyKv(kv), at, Proposal { now_ms, command }).ok()?;
    matches!(reply, Reply::Refused(_) | Reply::Forbidden(_) | Reply::NotFound).then_some(reply)
}

/// Returns the reply with which an edit would be refused for its revision or its statement.
pub fn edit_refusal(
    kv: &dyn KvRead,
    now_ms: WallMs,
    (chat, message, revision): (ChatId, MessageId, Revision),
    former: &RecordDeletion,
) -> KvResult<Option<Reply>> {
    if let Some(old) = read::record(kv, &chat, message)?.filter(|old| old.revision != revision) {
        return Ok(Some(Reply::RevisionMismatch { current: old.revision }));
    }
    let (meta, at) = (read::meta(kv)?, Position { term: 0, index: 1 });
    let (now, mut store) = (now_ms.max(meta.time_ms), ReadOnlyKv(kv));
    let cx = Context { kv: &mut ExpiringKv::new(&mut store, now), at, now, meta };
    Ok(check_former(&cx, (chat, former.account, message), former)?.err())
}
