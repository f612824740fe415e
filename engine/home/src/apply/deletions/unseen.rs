//! Removes the messages of a dialogue that its last reader had hidden before the other one went.

use super::remove;
use crate::apply::context::Context;
use crate::deletion::rows::{Cause, Timer};
use crate::read;
use crate::rows::table::CLOSURES;
use crate::rows::{KvResult, has_level_4, table};
use crate::view::hidden_range;
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_core::types::{ChatId, MessageId, WallMs};

/// Hidden ranges that one command looks at, and messages that it removes.
const RANGES_MAX: usize = 256;
const MESSAGES_MAX: usize = 4;

/// Notes that an account has left the chat, or was closed.
///
/// The removal waits for a day, because custodians can still refuse the departure.
pub fn note_lost_reader(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<()> {
    let is_dialogue = cx.chat(chat)?.is_some_and(|row| row.summary.kind.partner().is_some());
    if is_dialogue && table::HIDDEN.under(chat).any(cx.kv)? && has_level_4(cx.kv)? {
        Timer::Unseen(*chat, 1).start(cx.kv, cx.now.saturating_add(PENDING_MS))?;
    }
    Ok(())
}

/// Removes some of those messages from `from` on, and starts the timer again if more are left.
pub fn remove_some(
    cx: &mut Context<'_>,
    (chat, mut from): (ChatId, MessageId),
    at_ms: WallMs,
) -> KvResult<()> {
    let mut readers = Vec::new();
    for (account, _) in read::members(cx.kv, &chat, None, 2)? {
        readers.extend((!CLOSURES.is_closed(cx.kv, &account)?).then_some(account));
    }
    let ([reader], Some(_)) = (&readers[..], cx.chat(&chat)?) else { return Ok(()) };
    for _ in 0..RANGES_MAX {
        let Some((first, last)) = hidden_range(cx.kv, &chat, reader, from)? else { return Ok(()) };
        // A legal hold copies each message, and one can have a mebibyte.
        let found = read::headers(cx.kv, &chat, first.max(from)..last + 1, MESSAGES_MAX)?;
        let messages = Vec::from_iter(found.into_iter().map(|(id, _)| id));
        for epoch in remove::remove_unseen(cx, &chat, &messages)? {
            remove::await_lasting(cx, &chat, epoch, Cause::Unsigned)?;
        }
        from = messages.get(MESSAGES_MAX - 1).unwrap_or(&last) + 1;
        if cx.is_step_full() {
            break;
        }
    }
    Timer::Unseen(chat, from).start(cx.kv, at_ms)
}
