//! Adds texts to the admin list, and stores and retires admin keys.

use super::erasure::retire;
use super::queue;
use crate::apply::context::Context;
use crate::apply::epochs;
use crate::command::{EpochIntent, Reply, RetiredKeyId, SealedRecordKey};
use crate::deletion::admin_list::{TEXTS_MAX, admin_key, admin_key_id, admin_keys};
use crate::deletion::rows::{DeletionId, EndingKeys, RemovedRow, Timer};
use crate::deletion::timers::Writing;
use crate::limits::ADMIN_LIST_MS;
use crate::moderation::keeps_removed;
use crate::read;
use crate::rows::{EpochRow, KvResult, RecordHeader, RecordRow, table};
use quorate_core::types::{ChatId, EpochNo, KeyEpoch, MessageId};

/// Admin keys of an epoch that one command retires. A command may end many epochs.
const RETIRED_KEYS_MAX: usize = 16;

/// Lists a text that its author has just removed, if the chat keeps such texts.
pub fn keep(
    cx: &mut Context<'_>,
    chat: &ChatId,
    id: MessageId,
    record: &RecordRow,
) -> KvResult<()> {
    let Some(row) = cx.chat(chat)?.filter(|_| id > 0) else {
        return Ok(());
    };
    if record.kind.is_annotation() || !keeps_removed(cx.kv, &row)? {
        return Ok(());
    }
    let deadline_ms =
        Writing::Again(id, 0).deadline(cx.kv, &row, cx.now)?.map_or(u64::MAX, |d| d.at_ms);
    let until_ms = deadline_ms.min(cx.now.saturating_add(ADMIN_LIST_MS));
    let RecordRow { epoch, revision, .. } = *record;
    let removals = cx.rekey(chat, epoch)?.removals;
    let removed = RemovedRow { epoch, removals, until_ms, admin_key: None, sealed: Vec::new() };
    let (text, unsealed) = ((chat, id, revision), (chat, epoch, id, revision));
    table::REMOVED.put(cx.kv, text, &removed)?;
    table::REMOVED_TEXT.put(cx.kv, text, record)?;
    cx.forget_at(until_ms, table::REMOVED_TEXT, text)?;
    table::UNSEALED.put(cx.kv, unsealed, &RecordHeader::from(record))?;
    cx.forget_at(until_ms, table::UNSEALED, unsealed)
}

pub fn store_key(
    cx: &mut Context<'_>,
    split: &EpochIntent,
    keys: Vec<SealedRecordKey>,
) -> KvResult<Reply> {
    let Some(expires_ms) = split.expires_ms.filter(|_| keys.len() <= TEXTS_MAX) else {
        return Ok(Reply::invalid("an admin key must expire, and seal the texts of one epoch"));
    };
    let (chat, KeyEpoch::Admin(epoch)) = (split.chat, split.epoch) else {
        return Ok(Reply::invalid("the key was not split as an admin key"));
    };
    for SealedRecordKey { id, revision, sealed } in keys {
        if let Some(row) = table::REMOVED.get(cx.kv, (chat, id, revision))? {
            let row = RemovedRow { admin_key: Some(split.key_id), sealed, ..row };
            table::REMOVED.put(cx.kv, (chat, id, revision), &row)?;
            table::UNSEALED.delete(cx.kv, (chat, epoch, id, revision))?;
        }
    }
    let id = admin_key_id(chat, epoch, split.key_id);
    if admin_key(cx.kv, &id)?.is_none() {
        let row = epochs::new_split(cx, split.clone(), [0; 32])?;
        table::ADMIN_KEY.put(cx.kv, id, &EpochRow { opened_ms: Some(cx.now), ..row })?;
    }
    Timer::AdminKey(id).start(cx.kv, expires_ms)?;
    // The chat was cleared while the key was split. This command's log entry still has the texts' keys.
    if read::is_cleared(cx.kv, &chat, epoch)? {
        let state = cx.rekey(&chat, epoch)?;
        let pending = state.pending.into_iter().flat_map(|pending| pending.causes);
        retire_key(cx, id, &Vec::from_iter(pending.chain(state.ended_by)))?;
    }
    Ok(Reply::Done)
}

pub fn retire_key(cx: &mut Context<'_>, id: RetiredKeyId, causes: &[DeletionId]) -> KvResult<()> {
    let Some(mut split) = admin_key(cx.kv, &id)? else { return Ok(()) };
    table::ADMIN_KEY.delete(cx.kv, id)?;
    retire(cx, id, &mut split, causes)
}

/// Retires the first admin keys of a cleared epoch, and queues the others.
pub fn clear(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    cause: Option<DeletionId>,
) -> KvResult<()> {
    let keys = admin_keys(cx.kv, table::ADMIN_KEY, chat, epoch, RETIRED_KEYS_MAX)?;
    if keys.len() == RETIRED_KEYS_MAX {
        queue(cx, &EndingKeys::AdminKeys { chat: *chat, epoch, cause })?;
    }
    keys.into_iter().try_for_each(|id| retire_key(cx, id, cause.as_slice()))
}
