//! Read marks, and the views that they count in channels.
//!
//! A read mark is an id without a time. Writing a message sets its author's mark, so nobody has to
//! mark their own messages as read.

use crate::command::NewMark;
use crate::read;
use crate::rows::{KvResult, table};
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, MessageId};
use std::collections::BTreeMap;

/// Marks in one command.
pub const MARKS_PER_COMMAND_MAX: usize = 256;
/// A mark that moves adds a view to this many of the last ids that it passes.
pub const VIEWED_IDS_MAX: u64 = 32;

/// What a [`NewMark`] would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkEffect {
    /// It replaces this mark, or is the first.
    Moves(Option<MessageId>),
    /// This stored mark is not lower.
    Stays(MessageId),
    /// The chat's last id is this lower one.
    BeyondLast(MessageId),
    /// The chat does not exist, or the account may not read it.
    NotReader,
    /// It would begin a subscription, and the account has no quota left.
    QuotaExhausted,
}

/// Returns the id up to which an account has read. A non-member with a mark is a subscriber.
pub fn mark(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<Option<MessageId>> {
    table::MARK.get(kv, (account, chat))
}

/// Decides what storing `new` would do.
pub fn effect(kv: &dyn KvRead, new: &NewMark) -> KvResult<MarkEffect> {
    let NewMark { chat, account, id } = new;
    let Some(row) = read::chat(kv, chat)?.filter(|row| row.next > 0) else {
        return Ok(MarkEffect::NotReader);
    };
    // Closing an account reaches its chats in several steps.
    let is_closed = table::CLOSURES.is_closed(kv, account)?;
    if is_closed || read::first_readable_epoch(kv, chat, account)?.is_none() {
        return Ok(MarkEffect::NotReader);
    }
    Ok(match mark(kv, chat, account)? {
        _ if *id >= row.next => MarkEffect::BeyondLast(row.next - 1),
        Some(stored) if stored == *id => MarkEffect::Stays(stored),
        Some(stored) if stored > *id && !planted(Fault::MarkGoesBack) => MarkEffect::Stays(stored),
        None if read::member(kv, chat, account)?.is_none()
            && crate::quota::bytes_left(kv, account)? == 0 =>
        {
            MarkEffect::QuotaExhausted
        }
        stored => MarkEffect::Moves(stored),
    })
}

/// Whether the account has a mark without being a member, so that it can delete the mark.
///
/// A member cannot, or it could add views to the same messages again.
pub fn is_subscribed(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<bool> {
    Ok(mark(kv, chat, account)?.is_some() && read::member(kv, chat, account)?.is_none())
}

/// Returns the views of those of `ids`, which must be in order, that have any.
pub fn views(
    kv: &dyn KvRead,
    chat: &ChatId,
    ids: &[MessageId],
) -> KvResult<BTreeMap<MessageId, u64>> {
    let mut found = BTreeMap::new();
    for run in ids.chunk_by(|a, b| a + 1 == *b) {
        let rows =
            table::VIEWS.under(chat).from((chat, run[0])).through((chat, run[run.len() - 1]));
        found.extend(rows.rows(kv, run.len())?.into_iter().map(|((_, id), count)| (id, count)));
    }
    Ok(found)
}
