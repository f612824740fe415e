//! What pending deletions withhold from every reader.

use crate::objects::{FileState, ObjectRef, ObjectRow};
use crate::read;
use crate::rows::{ChatRow, ClearedRow, KvResult, RecordHeader, RecordRow, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, EpochNo, MessageId};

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

/// Like [`read::record`], unless a pending deletion hides the record.
pub fn shown_record(kv: &dyn KvRead, chat: &ChatId, id: MessageId) -> KvResult<Option<RecordRow>> {
    if is_withheld(kv, chat, id)? { Ok(None) } else { read::record(kv, chat, id) }
}

/// Like [`read::header`], unless a pending deletion hides the record.
pub fn shown_header(
    kv: &dyn KvRead,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<Option<RecordHeader>> {
    if is_withheld(kv, chat, id)? { Ok(None) } else { read::header(kv, chat, id) }
}

/// Like [`read::object`], unless a pending deletion hides the object or its message.
pub fn shown_object(kv: &dyn KvRead, of: &ObjectRef) -> KvResult<Option<ObjectRow>> {
    let Some(row) = read::object(kv, of)? else { return Ok(None) };
    let is_hidden = whole(kv, &of.chat)?.is_some_and(|(all, _)| row.header.epoch <= all.last_epoch)
        || table::WITHHELD_OBJECT.under(of).any(kv)?
        || match read::file_state(kv, of)? {
            Some(FileState::OfMessage(id)) => is_withheld(kv, &of.chat, id)?,
            _ => false,
        };
    Ok((!is_hidden).then_some(row))
}
