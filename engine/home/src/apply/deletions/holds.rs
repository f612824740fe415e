//! Begins and ends legal holds, and preserves what is removed meanwhile.
//!
//! [`crate::deletion::holds`] has the states and the invariant.

use super::erasure::drop_list;
use crate::apply::context::Context;
use crate::apply::{epochs, objects};
use crate::command::Reply;
use crate::deletion::holds::{Hold, Holders, PoliciesInUse, stored_object};
use crate::deletion::rows::{HoldRow, Preserved, Timer};
use crate::objects::{ObjectRef, ObjectRow};
use crate::read;
use crate::rows::{KvResult, RecordRow, table};
use quorate_core::types::{ChatId, EpochNo, KeyId, MessageId};

/// How long rows outlast their hold. A late renewal, or a custodian's rollback, must not lose them.
const GRACE_MS: u64 = 24 * 3600 * 1000;

/// Stores a chat's holders. Its hold is in force if they can open a key together.
pub fn set(cx: &mut Context<'_>, chat: ChatId, holders: Holders) -> KvResult<Reply> {
    match holders.is_empty() {
        true => table::HOLDERS.delete(cx.kv, chat)?,
        false => table::HOLDERS.put(cx.kv, chat, &holders)?,
    }
    let before = table::HOLD.get(cx.kv, chat)?;
    let can_open = PoliciesInUse::read(cx.kv)?.can_open(cx.kv, before.as_ref(), &holders)?;
    let holders = if can_open { holders } else { Holders::new() };
    if before.as_ref().map_or(holders.is_empty(), |row| row.holders == holders) {
        return Ok(Reply::Done);
    }
    let new = || HoldRow { first_ms: cx.now, since_ms: cx.now, ..HoldRow::default() };
    let mut row = before.unwrap_or_else(new);
    if let Some(drop_ms) = row.drop_ms.take() {
        Timer::Hold(chat).stop(cx.kv, drop_ms)?;
        row.since_ms = cx.now;
    }
    if holders.is_empty() {
        let drop_ms = *row.drop_ms.insert(cx.now.saturating_add(GRACE_MS));
        Timer::Hold(chat).start(cx.kv, drop_ms)?;
    }
    table::HOLD.put(cx.kv, chat, &HoldRow { holders, era: row.era + 1, ..row })?;
    Ok(Reply::Done)
}

/// Removes a hold that has ended, and leaves its rows to later commands.
pub fn forget(cx: &mut Context<'_>, chat: ChatId) -> KvResult<()> {
    let Some(HoldRow { first_ms, .. }) = table::HOLD.get(cx.kv, chat)? else { return Ok(()) };
    table::HOLD.delete(cx.kv, chat)?;
    cx.add_garbage(table::PRESERVED_RECORD.under((chat, first_ms)))?;
    cx.add_garbage(table::PRESERVED_OBJECT.under((chat, first_ms)))?;
    cx.add_garbage(table::PRESERVED_KEY.under((chat, first_ms)))?;
    cx.add_garbage(table::PRESERVED_LIST.under((chat, first_ms)))
}

/// Deletes the rows that only this dropped one has kept. It may be of any table.
pub fn drop_dependents(cx: &mut Context<'_>, key: &[u8], value: &[u8]) -> KvResult<()> {
    if table::PRESERVED_OBJECT.holds(key)
        && let Ok((chat, _, blob)) = table::PRESERVED_OBJECT.decode_key(key)
    {
        objects::discard(cx, &ObjectRef { chat, blob })?;
    } else if table::PRESERVED_KEY.holds(key)
        && let Ok(Preserved { mut row, .. }) = table::PRESERVED_KEY.decode_row(value)
    {
        epochs::drop_undelivered(cx, &row.key_id, row.leaves.iter_mut())?;
    } else if table::PRESERVED_LIST.holds(key)
        && let Ok(key_id) = table::PRESERVED_LIST.decode_row(value)
    {
        drop_list(cx, key_id)?;
    }
    Ok(())
}

/// Drops the content of a preserved object that can no longer be read. Returns whether it had any.
///
/// Its row stays, so that an order lists it as lost.
pub fn drop_damaged(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<bool> {
    let has_content = stored_object(cx.kv, of)?.is_some() && table::MANIFEST.contains(cx.kv, of)?;
    if has_content {
        objects::discard(cx, of)?;
    }
    Ok(has_content)
}

/// Preserves a record that is about to go, if its chat is held. Only then does it call `load`.
pub fn preserve_record(
    cx: &mut Context<'_>,
    (chat, id): (&ChatId, MessageId),
    load: impl FnOnce(&Context<'_>) -> KvResult<Option<RecordRow>>,
) -> KvResult<()> {
    let Some(Hold { row: hold, .. }) = Hold::in_force(cx.kv, chat)? else { return Ok(()) };
    let Some(row) = load(cx)? else { return Ok(()) };
    let key = (chat, hold.first_ms, id, row.revision);
    if table::PRESERVED_RECORD.get(cx.kv, key)?.is_some_and(|ahead| ahead.row == row) {
        return Ok(());
    }
    table::PRESERVED_RECORD.put(cx.kv, key, &Preserved { era: hold.era, row })
}

/// Preserves records before their removal, so that this copies nothing.
///
/// Returns false if the command is full. It has then copied at least one record.
pub fn preserve_ahead(cx: &mut Context<'_>, chat: &ChatId, ids: &[MessageId]) -> KvResult<bool> {
    let Some(hold) = Hold::in_force(cx.kv, chat)? else { return Ok(true) };
    for &id in ids {
        if let Some(header) = read::header(cx.kv, chat, id)?
            && !hold.has_record(cx.kv, id, header.revision)?
        {
            preserve_record(cx, (chat, id), |cx| table::RECORD.get(cx.kv, (chat, id)))?;
            // A damaged backup can have a header without its record.
            if cx.is_step_full() && hold.has_record(cx.kv, id, header.revision)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Preserves an object if its chat is held. Returns whether its manifest and chunks must stay.
pub fn preserve_object(cx: &mut Context<'_>, of: &ObjectRef, row: ObjectRow) -> KvResult<bool> {
    let Some(Hold { row: hold, .. }) = Hold::in_force(cx.kv, &of.chat)? else { return Ok(false) };
    let key = (of.chat, hold.first_ms, of.blob);
    table::PRESERVED_OBJECT.put(cx.kv, key, &Preserved { era: hold.era, row }).map(|()| true)
}

/// Preserves the list of an epoch's key if a hold needs it. Returns whether it must stay.
pub fn preserve_list(
    cx: &mut Context<'_>,
    (chat, epoch): (&ChatId, EpochNo),
    key_id: KeyId,
) -> KvResult<bool> {
    let Some(Hold { row: hold, .. }) = Hold::in_force(cx.kv, chat)? else { return Ok(false) };
    let list = (chat, hold.first_ms, epoch, hold.era);
    let is_first = !table::PRESERVED_LIST.contains(cx.kv, list)?;
    if is_first {
        table::PRESERVED_LIST.put(cx.kv, list, &key_id)?;
    }
    Ok(is_first)
}
