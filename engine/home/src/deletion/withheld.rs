//! Which stored messages a reader does not get: withheld ones and hidden ones.

use crate::rows::{ChatRow, ClearedRow, KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, EpochNo, MessageId};
use std::ops::Range;

/// What a pending `chat` hides: everything, and also the profile.
pub(crate) const EVERYTHING: ClearedRow =
    ClearedRow { next: MessageId::MAX, last_epoch: EpochNo::MAX };

/// Returns the largest part of a chat that a pending `clear` or `chat` hides, and its row's value.
pub(crate) fn whole(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<(ClearedRow, u64)>> {
    let largest = table::WITHHELD_CHAT.under(chat).reverse().first(kv)?;
    Ok(largest.map(|((_, hidden, _), deleted_later)| (hidden, deleted_later)))
}

/// Returns the first message that no pending `clear` or `chat` hides.
pub(crate) fn first_shown(kv: &dyn KvRead, chat: &ChatId) -> KvResult<MessageId> {
    Ok(whole(kv, chat)?.map_or(1, |(hidden, _)| hidden.next))
}

/// Whether the deletion of the chat itself is pending.
pub fn is_ending(kv: &dyn KvRead, chat: &ChatId) -> KvResult<bool> {
    Ok(first_shown(kv, chat)? == EVERYTHING.next)
}

/// Counts a chat's deleted messages, including those that a pending `clear` or `chat` hides.
pub fn deleted_count(kv: &dyn KvRead, row: &ChatRow) -> KvResult<u64> {
    let count = |(hidden, later): (ClearedRow, u64)| hidden.next.min(row.next).max(1) - 1 + later;
    Ok(whole(kv, &row.summary.chat)?.map_or(0, count).max(row.deleted))
}

/// Returns the first range of hidden messages that ends at or after `from`.
pub(crate) fn withheld_range(
    kv: &dyn KvRead,
    chat: &ChatId,
    from: MessageId,
) -> KvResult<Option<(MessageId, MessageId)>> {
    let next = first_shown(kv, chat)?;
    if from.max(1) < next {
        return Ok(Some((u64::from(next != EVERYTHING.next), next - 1)));
    }
    let found = table::WITHHELD_MESSAGE.under(chat).from((chat, from)).first(kv)?;
    Ok(found.map(|((_, first, _), last)| (first, last)))
}

pub(crate) fn is_withheld(kv: &dyn KvRead, chat: &ChatId, id: MessageId) -> KvResult<bool> {
    Ok(withheld_range(kv, chat, id)?.is_some_and(|(first, _)| first <= id))
}

/// Returns the first range of messages that `account` hid and that ends at or after `from`.
pub fn hidden_range(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    from: MessageId,
) -> KvResult<Option<(MessageId, MessageId)>> {
    let ranges = table::HIDDEN.between((chat, account, from), (chat, account, MessageId::MAX));
    Ok(ranges.first(kv)?.map(|((.., last), first)| (first, last)))
}

/// Returns the last range that begins before `end`, and that `account` or a pending deletion hides.
///
/// It ignores a pending `clear` or `chat`, and may return only the end of a long range.
pub(crate) fn last_hidden(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: Option<&AccountId>,
    end: MessageId,
) -> KvResult<Option<(MessageId, MessageId)>> {
    /// Rows of withheld messages that are read at once.
    const RUN_MAX: usize = 64;
    let mut own = None;
    if let Some(account) = account {
        own = hidden_range(kv, chat, account, end)?.filter(|(first, _)| *first < end);
        if own.is_none() {
            let earlier = table::HIDDEN.between((chat, account, 0u64), (chat, account, end));
            own = earlier.reverse().first(kv)?.map(|((.., last), first)| (first, last));
        }
    }
    let keys = table::WITHHELD_MESSAGE.between(chat, (chat, end)).reverse().keys(kv, RUN_MAX)?;
    let run = keys.chunk_by(|later, earlier| later.1 - earlier.1 <= 1).next();
    let withheld = run.map(|run| (run[run.len() - 1].1, run[0].1));
    Ok(own.into_iter().chain(withheld).max_by_key(|(_, last)| *last))
}

/// Whether `account` has hidden all messages from `first` to `last`.
pub fn hides(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    (first, last): (MessageId, MessageId),
) -> KvResult<bool> {
    Ok(hidden_range(kv, chat, account, last)?.is_some_and(|(start, _)| start <= first))
}

/// Like [`page_for`](super::read::page_for). Without an account, only pending deletions hide records.
pub(crate) fn shown_page<T>(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: Option<&AccountId>,
    ids: Range<MessageId>,
    limit: usize,
    read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
) -> KvResult<Vec<T>> {
    Ok(bounded_page(kv, chat, account, ids, limit, usize::MAX, read)?.unwrap_or_default())
}

/// Like [`shown_page`], but returns `None` if more than `ranges_max` hidden ranges are in the way.
pub(super) fn bounded_page<T>(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: Option<&AccountId>,
    mut ids: Range<MessageId>,
    limit: usize,
    ranges_max: usize,
    read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
) -> KvResult<Option<Vec<T>>> {
    let (mut page, mut ranges) = (Vec::new(), 0);
    while page.len() < limit && !ids.is_empty() {
        if ranges > ranges_max {
            return Ok(None);
        }
        let own = account.map_or(Ok(None), |account| hidden_range(kv, chat, account, ids.start))?;
        let hidden = own.into_iter().chain(withheld_range(kv, chat, ids.start)?).min();
        let end = hidden.map_or(ids.end, |(first, _)| first.min(ids.end));
        let found = read(kv, chat, ids.start..end, limit - page.len())?;
        if page.is_empty() {
            page = found;
        } else {
            page.extend(found);
        }
        let Some((_, last)) = hidden else { break };
        ids.start = last + 1;
        ranges += 1;
    }
    Ok(Some(page))
}
