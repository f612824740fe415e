//! Removes messages, objects and whole chats from the visible state.
//!
//! A cleared chat may have millions of rows. One row hides them, and later commands drop them.
//! They also retire the keys of its older epochs.

use super::{admin_list, erasure, holds, queue, rekey};
use crate::apply::context::Context;
use crate::apply::{epochs, files, marks, moderation, objects};
use crate::deletion::dependents::Dependents;
use crate::deletion::pending::WHOLE_CHAT_MAX;
use crate::deletion::rows::{Cause, DeletionId, EndingEpochs, EndingKeys};
use crate::events;
use crate::limits::{COMMAND_BYTES_MAX, IDEMPOTENCY_MS_MAX, SMALL_RECORD_BYTES_MAX};
use crate::objects::{FileState, ObjectRef};
use crate::read;
use crate::rows::rules::Owner;
use crate::rows::table::TABLES;
use crate::rows::{
    ChatRow, ClearedRow, KvResult, RecordHeader, Removal, has_level_4, records, table,
};
use quorate_authz::membership::ChatPayload;
use quorate_core::crypto::message::RecordKind;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::table::prefix_end;
use quorate_core::types::{
    AccountId, ChatId, EpochNo, KeyId, MessageId, PROFILE_EPOCH, StatementHash,
};
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;

/// Rows that one command drops.
const GARBAGE_ROWS_MAX: usize = 1024;
/// Epochs of a chat that one command ends.
const ENDED_EPOCHS_MAX: EpochNo = 64;
/// Rows held in memory at a time. Each can have a mebibyte.
const STEP: usize = 4;
/// Rows of a closed account that go at once, in each table.
const ACCOUNT_ROWS_MAX: usize = 16;

/// Removes a record and its files without an event, and returns its header.
///
/// Later commands drop its annotations.
pub fn remove_message(
    cx: &mut Context<'_>,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<Option<RecordHeader>> {
    let row = remove_uncounted(cx, chat, id)?;
    if row.is_some()
        && let Some(of) = cx.chat(chat)?.filter(|_| id > 0)
    {
        cx.put_chat(chat, &ChatRow { deleted: of.deleted + 1, ..of })?;
        count_deleted(cx, chat, id)?;
    }
    Ok(row)
}

/// Removes messages that nobody sees any more, with their dependents. Returns the epochs of all.
///
/// The chat's number of deleted messages stays, because it would tell what the partner has hidden.
pub fn remove_unseen(
    cx: &mut Context<'_>,
    chat: &ChatId,
    messages: &[MessageId],
) -> KvResult<BTreeSet<EpochNo>> {
    let mut found = Dependents::find(cx.kv, chat, (messages, &[]), true)?;
    for id in found.annotations.iter().chain(messages) {
        found.epochs.extend(remove_uncounted(cx, chat, *id)?.map(|row| row.epoch));
    }
    Ok(found.epochs)
}

fn remove_uncounted(
    cx: &mut Context<'_>,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<Option<RecordHeader>> {
    let Some(row) = records::record_header(cx.kv, chat, id)? else { return Ok(None) };
    holds::preserve_record(cx, (chat, id), |cx| table::RECORD.get(cx.kv, (chat, id)))?;
    table::RECORD.delete(cx.kv, (chat, id))?;
    if row.bytes > SMALL_RECORD_BYTES_MAX {
        table::LARGE_RECORD.delete(cx.kv, (chat, id))?;
    }
    table::FORMER_EPOCHS.delete(cx.kv, (chat, id))?;
    table::VIEWS.delete(cx.kv, (chat, id))?;
    if let Some(target) = row.kind.target() {
        table::ANNOTATION.delete(cx.kv, (chat, target, id))?;
    }
    table::EPOCH_ITEM.delete(cx.kv, (chat, row.epoch, ListItem::Record(id, 0)))?;
    cx.meta.records = cx.meta.records.saturating_sub(1);
    cx.count_removal(chat, row.epoch, Some(id))?;
    if id > 0
        && cx.chat(chat)?.is_some_and(|of| of.annotations > 0)
        && table::ANNOTATION.under((chat, id)).any(cx.kv)?
    {
        cx.add_garbage(table::ANNOTATION.under((chat, id)))?;
    }
    if row.kind == RecordKind::Message && has_level_4(cx.kv)? {
        note_gap(cx, chat, (id, id))?;
        for blob in read::files_of(cx.kv, chat, id)? {
            remove_object(cx, &ObjectRef { chat: *chat, blob })?;
        }
    }
    Ok(Some(row))
}

/// Notes that the ids from `first` to `last` have no message, so that no count includes them.
fn note_gap(
    cx: &mut Context<'_>,
    chat: &ChatId,
    (mut first, mut last): (MessageId, MessageId),
) -> KvResult<()> {
    if let Some(earlier) = table::GAP.get(cx.kv, (chat, first - 1))? {
        table::GAP.delete(cx.kv, (chat, first - 1))?;
        first = earlier;
    }
    if let Some(((_, end), begin)) = table::GAP.under(chat).after((chat, last)).first(cx.kv)?
        && begin == last + 1
    {
        last = end;
    }
    table::GAP.put(cx.kv, (chat, last), &first)
}

/// Removes a file that no message has named in time.
pub fn expire_unsent(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<()> {
    let found = read::object(cx.kv, of)?.zip(read::file_state(cx.kv, of)?);
    let Some((row, FileState::Unsent { dropped_by, .. })) = found else { return Ok(()) };
    let Some(hash) = dropped_by else {
        // Its message may come late, and its client must then be able to upload it again.
        table::UPLOAD_KEY.delete(cx.kv, (of.chat, row.header.device, &row.idempotency))?;
        return remove_object(cx, of);
    };
    // Members have seen it, and the client that edited its message has not deleted it.
    let cause = Cause::Shared(DeletionId { account: row.header.account, hash });
    let epochs = Dependents::find(cx.kv, &of.chat, (&[], &[of.blob]), true)?.epochs;
    remove_object(cx, of)?;
    epochs.into_iter().try_for_each(|epoch| await_lasting(cx, &of.chat, epoch, cause))
}

/// Lets an epoch wait for a statement, unless its key is gone or expires anyway.
pub fn await_lasting(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    cause: Cause,
) -> KvResult<()> {
    match read::epoch(cx.kv, chat, epoch)? {
        Some(row) if !row.ended && row.expires_ms.is_none() => {
            cx.await_statement(chat, epoch, cause)
        }
        _ => Ok(()),
    }
}

/// Removes an object without an event. Each node deletes its chunk files later.
pub fn remove_object(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<()> {
    let Some(row) = table::OBJECT.get(cx.kv, of)? else { return Ok(()) };
    table::OBJECT.delete(cx.kv, of)?;
    files::forget(cx, of)?;
    let name = (of.chat, row.header.device, &row.idempotency);
    if table::UPLOAD_KEY.get(cx.kv, name)? == Some(of.blob) {
        // Until then, a repeated upload cannot bring the object back.
        cx.forget_at(cx.now.saturating_add(IDEMPOTENCY_MS_MAX), table::UPLOAD_KEY, name)?;
    }
    let epoch = row.header.epoch;
    table::EPOCH_ITEM.delete(cx.kv, (of.chat, epoch, ListItem::Object(of.blob)))?;
    if !holds::preserve_object(cx, of, row)? {
        objects::discard(cx, of)?;
    }
    cx.count_removal(&of.chat, epoch, None)
}

/// Hides messages from one account. Ranges that touch are merged; the plan limits their number.
pub fn hide_from(
    cx: &mut Context<'_>,
    chat: &ChatId,
    account: &AccountId,
    (mut first, mut last): (MessageId, MessageId),
) -> KvResult<()> {
    let mut later =
        table::HIDDEN.under((chat, account)).from((chat, account, first.saturating_sub(1)));
    while let Some(((.., to), from)) = later.next_page(cx.kv, 1)?.pop()
        && from <= last + 1
    {
        table::HIDDEN.delete(cx.kv, (chat, account, to))?;
        (first, last) = (first.min(from), last.max(to));
    }
    table::HIDDEN.put(cx.kv, (chat, account, last), &first)
}

/// Removes everything but the profile.
///
/// After a pending period, `until` is [`Plan::clears`](crate::deletion::plan::Plan::clears).
pub fn clear(
    cx: &mut Context<'_>,
    chat: &ChatId,
    cause: DeletionId,
    mut until: Option<(ClearedRow, u64)>,
) -> KvResult<()> {
    if until.is_none() {
        until = close_all(cx, chat)?.map(|all| (all, 0));
    }
    let Some((cleared, deleted_later)) = until else { return Ok(()) };
    hide_until(cx, chat, cleared, deleted_later)?;
    let messages = Vec::from_iter((cleared.next > 1).then(|| (1, cleared.next - 1)));
    events::record_removal(cx.kv, chat, Removal { messages, ..Removal::default() })?;
    let before = cleared.last_epoch + 1;
    end_epochs(cx, EndingEpochs { chat: *chat, before, cause: Some(cause) })
}

/// Ends the newest of these epochs, and queues the others behind those of other chats.
fn end_epochs(cx: &mut Context<'_>, ending: EndingEpochs) -> KvResult<()> {
    let before = ending.before.saturating_sub(ENDED_EPOCHS_MAX);
    for epoch in before..ending.before {
        rekey::end_epoch(cx, &ending.chat, epoch, ending.cause)?;
    }
    if before == 0 {
        return Ok(());
    }
    queue(cx, &EndingKeys::Epochs(EndingEpochs { before, ..ending }))
}

/// Removes a chat, and refuses its id for ever.
///
/// `cause` is `None` if the chat ends because its members have left or closed their accounts.
pub fn end_chat(cx: &mut Context<'_>, chat: &ChatId, cause: Option<DeletionId>) -> KvResult<()> {
    let Some(row) = cx.chat(chat)? else { return Ok(()) };
    if let Some((_, key_id)) = row.intent {
        epochs::abandon(cx, KeyRef { chat: *chat, key_id })?;
    }
    remove_message(cx, chat, 0)?;
    if let Some(all) = close_all(cx, chat)? {
        hide_until(cx, chat, all, 0)?;
    }
    for (account, _) in read::members(cx.kv, chat, None, GARBAGE_ROWS_MAX)? {
        table::MEMBER.delete(cx.kv, (chat, account))?;
        table::ACCOUNT.delete(cx.kv, (account, chat))?;
    }
    for prefix in owned_prefixes(Owner::Chat, &chat.0) {
        table::GARBAGE.put(cx.kv, &prefix, &prefix_end(&prefix))?;
    }
    table::CHAT.delete(cx.kv, chat)?;
    cx.meta.chats = cx.meta.chats.saturating_sub(1);
    erasure::retire_orphans(cx, chat, None, cause.as_slice())?;
    rekey::end_epoch(cx, chat, PROFILE_EPOCH, cause)?;
    let before = row.last.map_or(0, |(last, _)| last + 1);
    end_epochs(cx, EndingEpochs { chat: *chat, before, cause })
}

/// Drops the first rows of a closed account, and leaves the others to [`drop_garbage`].
pub fn drop_account_rows(cx: &mut Context<'_>, account: &AccountId) -> KvResult<()> {
    for prefix in owned_prefixes(Owner::Account, &account.0) {
        let end = prefix_end(&prefix);
        let found = cx.kv.scan(&prefix, &end, ACCOUNT_ROWS_MAX, false)?;
        found.iter().try_for_each(|(key, value)| drop_row(cx, key, value))?;
        if found.len() == ACCOUNT_ROWS_MAX {
            table::GARBAGE.put(cx.kv, &prefix, &end)?;
        }
    }
    Ok(())
}

/// Returns how the keys of the chat or account `id` begin, in each table that declares `owner`.
fn owned_prefixes(owner: Owner, id: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let owned = TABLES.iter().filter(move |table| table.properties.owner == owner);
    owned.map(move |table| [&[table.id.number], id].concat())
}

/// Ends the uploads, and closes the last epoch for good. Returns where the chat's content ends.
pub(super) fn close_all(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<Option<ClearedRow>> {
    let Some(row) = cx.chat(chat)? else { return Ok(None) };
    if let Some((_, key_id)) = row.last {
        epochs::close(cx, KeyRef { chat: *chat, key_id })?;
    } else {
        // The result includes epoch 0, so no later message may get that number.
        cx.put_chat(chat, &ChatRow { last: Some((0, KeyId([0; 16]))), ..row.clone() })?;
    }
    objects::end_uploads(cx, chat)?;
    let last_epoch = row.last.map_or(0, |(epoch, _)| epoch);
    Ok(Some(ClearedRow { next: row.next.max(1), last_epoch }))
}

/// Hides the messages and objects before `until` for good.
fn hide_until(
    cx: &mut Context<'_>,
    chat: &ChatId,
    until: ClearedRow,
    deleted_later: u64,
) -> KvResult<()> {
    let mut has_annotations = false;
    if let Some(row) = cx.chat(chat)? {
        has_annotations = row.annotations > 0;
        let deleted = row.deleted.max(until.next - 1 + deleted_later);
        cx.put_chat(chat, &ChatRow { deleted, ..row })?;
    }
    // A later `clear` may have been carried out first.
    let before = read::cleared(cx.kv, chat)?.unwrap_or(until);
    let last_epoch = until.last_epoch.max(before.last_epoch);
    let cleared = ClearedRow { next: until.next.max(before.next), last_epoch };
    table::CLEARED.put(cx.kv, chat, &cleared)?;
    let (from, to) = ((chat, 1), (chat, cleared.next));
    cx.add_garbage(table::RECORD.between(from, to))?;
    cx.add_garbage(table::FORMER_EPOCHS.between(from, to))?;
    cx.add_garbage(table::VIEWS.between(from, to))?;
    let gaps = || table::GAP.between(from, to);
    if gaps().any(cx.kv)? {
        cx.add_garbage(gaps())?;
    }
    if has_annotations {
        // From 0, because a range is stored under its start, and that of message 1 may be queued.
        cx.add_garbage(table::ANNOTATION.between((chat, 0u64), to))?;
    }
    cx.add_garbage(table::REMOVED_TEXT.between(from, to))?;
    cx.add_garbage(table::EPOCH_ITEM.under(chat).from((chat, 0)).through((chat, last_epoch)))
}

pub fn drop_garbage(cx: &mut Context<'_>) -> KvResult<()> {
    if let Some((key, keys)) = table::ENDING.all().first(cx.kv)? {
        table::ENDING.delete(cx.kv, key)?;
        match keys {
            EndingKeys::Epochs(ending) => end_epochs(cx, ending)?,
            EndingKeys::AdminKeys { chat, epoch, cause } => {
                admin_list::clear(cx, &chat, epoch, cause)?;
            }
        }
    }
    marks::drop_ended(cx, GARBAGE_ROWS_MAX)?;
    let (mut dropped, mut bytes) = (0, 0);
    let is_spent = |cx: &Context<'_>, dropped, bytes| {
        dropped >= GARBAGE_ROWS_MAX || bytes >= COMMAND_BYTES_MAX || cx.is_step_full()
    };
    while !is_spent(cx, dropped, bytes)
        && let Some((range, to)) = table::GARBAGE.all().first(cx.kv)?
    {
        let mut from = range.clone();
        while !is_spent(cx, dropped, bytes) {
            let found = cx.kv.scan(&from, &to, STEP, false)?;
            dropped += STEP;
            for (key, value) in &found {
                bytes += value.len();
                drop_row(cx, key, value)?;
            }
            // Starting at `range` again would pass over all rows that this command deleted.
            let Some((last, _)) = found.get(STEP - 1) else {
                table::GARBAGE.delete(cx.kv, &range)?;
                break;
            };
            from = [last, &[0][..]].concat();
        }
    }
    Ok(())
}

/// Deletes a row of any table, and what depends on it. A malformed key must not stop a deletion.
fn drop_row(cx: &mut Context<'_>, key: &[u8], value: &[u8]) -> KvResult<()> {
    cx.kv.delete(key)?;
    if table::RECORD.holds(key) {
        cx.meta.records = cx.meta.records.saturating_sub(1);
        if let Ok((chat, id)) = table::RECORD.decode_key(key) {
            holds::preserve_record(cx, (&chat, id), |_| Ok(table::RECORD.decode_row(value).ok()))?;
            if value.len() > SMALL_RECORD_BYTES_MAX {
                table::LARGE_RECORD.delete(cx.kv, (chat, id))?;
            }
        }
    } else if table::EPOCH_ITEM.holds(key) {
        if let Ok((chat, _, ListItem::Object(blob))) = table::EPOCH_ITEM.decode_key(key) {
            remove_object(cx, &ObjectRef { chat, blob })?;
        }
    } else if table::ANNOTATION.holds(key) {
        if let Ok((chat, _, id)) = table::ANNOTATION.decode_key(key)
            && let Some(header) = read::header(cx.kv, &chat, id)?
        {
            remove_message(cx, &chat, id)?;
            if has_level_4(cx.kv)? {
                await_lasting(cx, &chat, header.epoch, Cause::Unsigned)?;
            }
        }
    } else if table::MARK.holds(key)
        && let Ok((account, chat)) = table::MARK.decode_key(key)
    {
        table::MARKED_BY.delete(cx.kv, (chat, account))?;
    } else if table::MARKED_BY.holds(key)
        && let Ok((chat, account)) = table::MARKED_BY.decode_key(key)
    {
        table::MARK.delete(cx.kv, (account, chat))?;
    } else if table::MEMBER.holds(key)
        && let Ok((chat, account)) = table::MEMBER.decode_key(key)
    {
        table::ACCOUNT.delete(cx.kv, (account, chat))?;
    } else if table::STATEMENT.holds(key)
        && let Ok(row) = table::STATEMENT.decode_row(value)
        && let Ok(ChatPayload::Statement(s)) = row.envelope.read("chat statement")
    {
        let hash = StatementHash(row.envelope.hash());
        table::SIGNED.delete(cx.kv, (s.account, s.device, s.chat, s.number, hash))?;
    }
    holds::drop_dependents(cx, key, value)?;
    moderation::drop_counterpart(cx, key)
}

/// Counts a deleted message for each pending `clear` that came before it was written.
///
/// Otherwise the end of a `clear` would have to read all later messages to count the deleted ones.
pub(super) fn count_deleted(cx: &mut Context<'_>, chat: &ChatId, id: MessageId) -> KvResult<()> {
    let last = ClearedRow { next: id, last_epoch: EpochNo::MAX };
    let earlier = table::WITHHELD_CHAT.under(chat).through((chat, last));
    for (key, count) in earlier.rows(cx.kv, WHOLE_CHAT_MAX)? {
        table::WITHHELD_CHAT.put(cx.kv, key, &(count + 1))?;
    }
    Ok(())
}
