//! Removes messages, objects and whole chats from the visible state.
//!
//! A cleared chat may have millions of rows. One row hides them, and later commands drop them.
//! They also retire the keys of its older epochs.

use super::{admin_list, erasure, pending, rekey};
use crate::apply::context::Context;
use crate::apply::{epochs, objects};
use crate::deletion::admin_list::text_key;
use crate::deletion::read::hidden_range;
use crate::deletion::rows::{
    DeletionId, EndingEpochs, EndingKeys, epoch_prefix, former_key, hidden_key, item_key,
};
use crate::events::{self, Removal};
use crate::limits::{COMMAND_BYTES_MAX, IDEMPOTENCY_MS_MAX, SMALL_RECORD_BYTES_MAX};
use crate::objects::{ObjectRef, ObjectRow};
use crate::read;
use crate::rows::{self, ChatRow, ClearedRow, KvResult, RecordHead, table};
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::{AccountId, ChatId, EpochNo, MessageId};
use quorate_protocol::peer::KeyRef;

/// Rows that one command drops.
const GARBAGE_ROWS_MAX: usize = 1024;
/// Epochs of a chat that one command ends.
const ENDED_EPOCHS_MAX: EpochNo = 64;
/// Rows held in memory at a time. Each can have a mebibyte.
const STEP: usize = 4;
/// Tables whose keys begin with a chat, and whose rows go with it.
const CHAT_TABLES: [u8; 12] = [
    table::DEMOTED,
    table::DEPARTED,
    table::EDIT,
    table::HIDDEN,
    table::IDEMPOTENCY,
    table::INVITE,
    table::MEMBER,
    table::PRECEDENCE,
    table::STATEMENT,
    table::SUCCESSION,
    table::UNDO,
    table::UPLOAD_KEY,
];

/// Removes a record without an event, and returns its head.
pub fn remove_message(
    cx: &mut Context<'_>,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<Option<RecordHead>> {
    let Some(row) = rows::record_head(cx.kv, chat, id)? else { return Ok(None) };
    cx.kv.delete(&rows::record_key(chat, id))?;
    if row.bytes > SMALL_RECORD_BYTES_MAX {
        cx.kv.delete(&rows::large_record_key(chat, id))?;
    }
    cx.kv.delete(&former_key(chat, id))?;
    cx.kv.delete(&item_key(chat, row.epoch, ListItem::Record(id, 0)))?;
    cx.meta.records = cx.meta.records.saturating_sub(1);
    cx.count_removal(chat, row.epoch, Some(id))?;
    if let Some(of) = cx.chat(chat)?.filter(|_| id > 0) {
        cx.put_chat(chat, &ChatRow { deleted: of.deleted + 1, ..of })?;
        pending::count_deleted(cx, chat, id)?;
    }
    Ok(Some(row))
}

/// Removes an object without an event. Each node deletes its chunk files later.
pub fn remove_object(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<()> {
    let key = rows::object_key(table::OBJECT, of);
    let Some(row) = rows::get::<ObjectRow>(cx.kv, &key)? else { return Ok(()) };
    cx.kv.delete(&key)?;
    cx.kv.delete(&rows::object_key(table::MANIFEST, of))?;
    let name = rows::upload_key(&of.chat, &row.head.device, &row.idempotency);
    if rows::get(cx.kv, &name)? == Some(of.blob) {
        // Until then, a repeated upload cannot bring the object back.
        cx.forget_at(cx.now.saturating_add(IDEMPOTENCY_MS_MAX), &name)?;
    }
    objects::discard(cx, of, row.head.epoch)?;
    cx.count_removal(&of.chat, row.head.epoch, None)
}

/// Hides messages from one account. Ranges that touch are merged.
pub fn hide_from(
    cx: &mut Context<'_>,
    chat: &ChatId,
    account: &AccountId,
    (mut first, mut last): (MessageId, MessageId),
) -> KvResult<()> {
    while let Some((from, to)) = hidden_range(cx.kv, chat, account, first.saturating_sub(1))?
        && from <= last + 1
    {
        cx.kv.delete(&hidden_key(chat, account, to))?;
        (first, last) = (first.min(from), last.max(to));
    }
    rows::put(cx.kv, &hidden_key(chat, account, last), &first)
}

/// Removes everything but the profile. Returns the profile's epoch with its number of removals.
///
/// After a pending period, `until` is [`Plan::clears`](crate::deletion::plan::Plan::clears).
pub fn clear(
    cx: &mut Context<'_>,
    chat: &ChatId,
    cause: DeletionId,
    mut until: Option<(ClearedRow, u64)>,
) -> KvResult<Option<(EpochNo, u64)>> {
    if until.is_none() {
        until = close_all(cx, chat)?.map(|all| (all, 0));
    }
    let Some((cleared, deleted_later)) = until else { return Ok(None) };
    hide_until(cx, chat, cleared, deleted_later)?;
    let profile = rows::record_head(cx.kv, chat, 0)?.map(|row| row.epoch);
    let profile = profile.filter(|epoch| *epoch <= cleared.last_epoch);
    let messages = Vec::from_iter((cleared.next > 1).then(|| (1, cleared.next - 1)));
    events::record_removal(cx.kv, chat, Removal { messages, ..Removal::default() })?;
    let before = cleared.last_epoch + 1;
    end_epochs(cx, EndingEpochs { chat: *chat, before, except: profile, cause: Some(cause) })?;
    let Some(epoch) = profile else { return Ok(None) };
    admin_list::clear(cx, chat, epoch, Some(cause))?;
    cx.count_removal(chat, epoch, None)?;
    let count = (epoch, cx.rekey(chat, epoch)?.removals);
    rekey::schedule(cx, chat, count, cause, true).map(|()| Some(count))
}

/// Ends the newest of these epochs, and queues the others behind those of other chats.
fn end_epochs(cx: &mut Context<'_>, ending: EndingEpochs) -> KvResult<()> {
    let before = ending.before.saturating_sub(ENDED_EPOCHS_MAX);
    for epoch in (before..ending.before).filter(|epoch| Some(*epoch) != ending.except) {
        rekey::end_epoch(cx, &ending.chat, epoch, ending.cause)?;
    }
    if before == 0 {
        return Ok(());
    }
    queue(cx, &EndingKeys::Epochs(EndingEpochs { before, ..ending }))
}

/// Leaves keys for [`drop_garbage`] to retire.
pub(super) fn queue(cx: &mut Context<'_>, keys: &EndingKeys) -> KvResult<()> {
    let (chat, epoch) = match keys {
        EndingKeys::Epochs(ending) => (&ending.chat, &[][..]),
        EndingKeys::AdminKeys { chat, epoch, .. } => (chat, &epoch.to_be_bytes()[..]),
    };
    let [time, index] = [cx.now, cx.at.index].map(u64::to_be_bytes);
    rows::put(cx.kv, &rows::key(table::ENDING, &[&time, &chat.0, &index, epoch]), keys)
}

/// Removes a chat, and refuses its id for ever.
///
/// `cause` is `None` if the chat ends because its accounts were closed.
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
        cx.kv.delete(&rows::member_key(chat, &account))?;
        cx.kv.delete(&rows::account_key(&account, chat))?;
    }
    for table in CHAT_TABLES {
        let prefix = rows::key(table, &[&chat.0]);
        add_garbage(cx, &prefix, &rows::prefix_end(&prefix))?;
    }
    cx.kv.delete(&rows::chat_key(chat))?;
    cx.meta.chats = cx.meta.chats.saturating_sub(1);
    erasure::retire_orphans(cx, chat, None, cause.as_slice())?;
    let before = row.last.map_or(0, |(last, _)| last + 1);
    end_epochs(cx, EndingEpochs { chat: *chat, before, except: None, cause })
}

/// Ends the uploads, and closes the last epoch for good. Returns where the chat's content ends.
pub(super) fn close_all(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<Option<ClearedRow>> {
    let Some(row) = cx.chat(chat)? else { return Ok(None) };
    if let Some((_, key_id)) = row.last {
        epochs::close(cx, KeyRef { chat: *chat, key_id })?;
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
    if let Some(row) = cx.chat(chat)? {
        let deleted = row.deleted.max(until.next - 1 + deleted_later);
        cx.put_chat(chat, &ChatRow { deleted, ..row })?;
    }
    // A later `clear` may have been carried out first.
    let before = read::cleared(cx.kv, chat)?.unwrap_or(until);
    let last_epoch = until.last_epoch.max(before.last_epoch);
    let cleared = ClearedRow { next: until.next.max(before.next), last_epoch };
    rows::put(cx.kv, &rows::key(table::CLEARED, &[&chat.0]), &cleared)?;
    add_garbage(cx, &rows::record_key(chat, 1), &rows::record_key(chat, cleared.next))?;
    add_garbage(cx, &former_key(chat, 1), &former_key(chat, cleared.next))?;
    let [from, to] = [1, cleared.next].map(|id| text_key(table::REMOVED_TEXT, chat, (id, 0)));
    add_garbage(cx, &from, &to)?;
    let [first, last] = [0, last_epoch].map(|epoch| epoch_prefix(table::EPOCH_ITEM, chat, epoch));
    add_garbage(cx, &first, &rows::prefix_end(&last))
}

fn add_garbage(cx: &mut Context<'_>, from: &[u8], to: &[u8]) -> KvResult<()> {
    cx.kv.put(&rows::key(table::GARBAGE, &[from]), to)
}

pub fn drop_garbage(cx: &mut Context<'_>) -> KvResult<()> {
    if let Some((key, value)) = cx.kv.scan(&[table::ENDING], &[table::ENDING + 1], 1, false)?.pop()
    {
        cx.kv.delete(&key)?;
        match rows::decode(&key, &value)? {
            EndingKeys::Epochs(ending) => end_epochs(cx, ending)?,
            EndingKeys::AdminKeys { chat, epoch, cause } => {
                admin_list::clear(cx, &chat, epoch, cause)?;
            }
        }
    }
    let (mut dropped, mut bytes) = (0, 0);
    let is_spent = |dropped, bytes| dropped >= GARBAGE_ROWS_MAX || bytes >= COMMAND_BYTES_MAX;
    while !is_spent(dropped, bytes)
        && let Some((range, to)) =
            cx.kv.scan(&[table::GARBAGE], &[table::GARBAGE + 1], 1, false)?.pop()
    {
        let mut from = range[1..].to_vec();
        while !is_spent(dropped, bytes) {
            let found = cx.kv.scan(&from, &to, STEP, false)?;
            dropped += STEP;
            for (key, value) in &found {
                bytes += value.len();
                drop_row(cx, key, value)?;
            }
            // Starting at `range` again would pass over all rows that this command deleted.
            let Some((last, _)) = found.get(STEP - 1) else {
                cx.kv.delete(&range)?;
                break;
            };
            from = [last, &[0][..]].concat();
        }
    }
    Ok(())
}

fn drop_row(cx: &mut Context<'_>, key: &[u8], value: &[u8]) -> KvResult<()> {
    cx.kv.delete(key)?;
    match (key[0], key.get(37..).and_then(ListItem::parse)) {
        (table::RECORD, _) => {
            cx.meta.records = cx.meta.records.saturating_sub(1);
            if value.len() > SMALL_RECORD_BYTES_MAX {
                cx.kv.delete(&rows::key(table::LARGE_RECORD, &[&key[1..]]))?;
            }
        }
        (table::EPOCH_ITEM, Some((ListItem::Object(blob), _))) => {
            remove_object(cx, &ObjectRef { chat: ChatId(rows::field(key, 1)?), blob })?;
        }
        (table::MEMBER, _) => {
            cx.kv.delete(&rows::key(table::ACCOUNT, &[&key[33..], &key[1..33]]))?
        }
        _ => {}
    }
    Ok(())
}
