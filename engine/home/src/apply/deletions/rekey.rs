//! Replaces an epoch's data key, or retires it without a successor.

use super::erasure::{retire, retire_orphans, retire_with_list};
use super::{admin_list, holds, rounds};
use crate::apply::context::Context;
use crate::apply::epochs;
use crate::command::{RekeyIntent, Reply, RetiredKeyId};
use crate::deletion::read::{can_switch, replaced_epochs};
use crate::deletion::rows::{
    ALL_REMOVED, DeletionId, ListPartRow, PendingRekey, RekeyRow, Successor,
};
use crate::limits::{
    COLLECTION_MS_MAX, COLLECTION_MS_MIN, LIST_PARTS_MAX, REKEY_BURST_MAX, REKEY_INTERVAL_MS,
};
use crate::moves::state::put_epoch;
use crate::read;
use crate::rows::{EpochRow, KvResult, OpenEpoch, missing, table};
use quorate_authz::deletion::Deletion;
use quorate_core::crypto::message::record_keys::PART_BYTES_MAX;
use quorate_core::types::{ChatId, EpochNo, PROFILE_EPOCH};
use quorate_protocol::peer::KeyRef;

/// Statements that are remembered as the causes of one replacement.
const CAUSES_MAX: usize = 8;
/// How far ahead [`RekeyRow::refilled_ms`] may be for a replacement to begin at once.
const BURST_MS: u64 = (REKEY_BURST_MAX - 1) * REKEY_INTERVAL_MS;

/// Ensures that an epoch gets a key of a later round. Returns the removals that it must cover.
///
/// `now` ends the collection window.
pub fn schedule(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    cause: DeletionId,
    now: bool,
) -> KvResult<u64> {
    let mut row = cx.rekey(chat, epoch)?;
    if row.covers == ALL_REMOVED {
        return Ok(row.removals);
    }
    // The cause opens the key of the latest `Pause`, so that key must not stay.
    row.removals = row.removals.max(row.listed + 1);
    let removals = row.removals;
    cx.stop_awaiting(chat, epoch)?;
    let mut pending = match take_pending(cx, chat, epoch, &mut row)? {
        Some(pending) => pending,
        None => open_window(cx, &mut row, PendingRekey::default()),
    };
    pending.removals = pending.removals.max(removals);
    if now {
        pending.urgent = pending.urgent.max(removals);
    }
    add_cause(&mut pending.causes, cause);
    put_pending(cx, chat, epoch, row, pending).map(|()| removals)
}

/// Replaces the keys that a cancelled deletion has kept open to a finished one, under its mandate.
pub(super) fn close_held_keys(cx: &mut Context<'_>, cancelled: &Deletion) -> KvResult<()> {
    let chat = &cancelled.chat;
    for (epoch, _) in replaced_epochs(cancelled) {
        let row = cx.rekey(chat, epoch)?;
        let Some((round, cause)) = row.carried_out else { continue };
        let holders = table::WAITING_ROUND.under((chat, epoch, 1u8)).keys(cx.kv, 1)?;
        let is_held = holders.iter().any(|(.., held, _)| *held <= round);
        let closes_anyway = row.pending.is_some_and(|pending| pending.removals > row.listed)
            || row.next_terms.is_some_and(|terms| terms.pending_round > round);
        if !is_held && !closes_anyway {
            schedule(cx, chat, epoch, cause, true)?;
        }
    }
    Ok(())
}

/// Ends the collection window, unless the epoch's key covers `removals` already.
pub(super) fn hurry(
    cx: &mut Context<'_>,
    chat: &ChatId,
    (epoch, removals): (EpochNo, u64),
) -> KvResult<()> {
    let mut row = cx.rekey(chat, epoch)?;
    let Some(mut pending) = take_pending(cx, chat, epoch, &mut row)? else { return Ok(()) };
    pending.urgent = pending.urgent.max(removals.min(pending.removals));
    put_pending(cx, chat, epoch, row, pending)
}

/// Keeps the newest deletion of each account, for up to [`CAUSES_MAX`] accounts.
pub(super) fn add_cause(causes: &mut Vec<DeletionId>, cause: DeletionId) {
    causes.retain(|other| other.account != cause.account);
    causes.truncate(CAUSES_MAX - 1);
    causes.push(cause);
}

/// Begins a collection window. It doubles if the previous one has only just ended.
fn open_window(cx: &Context<'_>, row: &mut RekeyRow, pending: PendingRekey) -> PendingRekey {
    let is_busy = cx.now.saturating_sub(row.switched_ms) < row.window_ms;
    row.window_ms =
        if is_busy { COLLECTION_MS_MAX.min(2 * row.window_ms) } else { COLLECTION_MS_MIN };
    PendingRekey { since_ms: cx.now, due_ms: cx.now.saturating_add(row.window_ms), ..pending }
}

fn take_pending(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    row: &mut RekeyRow,
) -> KvResult<Option<PendingRekey>> {
    if let Some(pending) = &row.pending {
        table::REKEY_DUE.delete(cx.kv, (pending.due_ms, chat, epoch))?;
        table::CHAT_REKEY.delete(cx.kv, (chat, epoch))?;
    }
    Ok(row.pending.take())
}

fn put_pending(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    mut row: RekeyRow,
    mut pending: PendingRekey,
) -> KvResult<()> {
    if pending.urgent > row.covers {
        let wait_ms = row.refilled_ms.saturating_sub(cx.now).saturating_sub(BURST_MS);
        pending.due_ms = pending.due_ms.min(cx.now.saturating_add(wait_ms.min(REKEY_INTERVAL_MS)));
        // A window that was skipped does not lengthen the next one.
        row.window_ms = 0;
    }
    table::REKEY_DUE.insert(cx.kv, (pending.due_ms, chat, epoch))?;
    table::CHAT_REKEY.insert(cx.kv, (chat, epoch))?;
    cx.put_rekey(chat, epoch, &RekeyRow { pending: Some(pending), ..row })
}

pub fn pause(cx: &mut Context<'_>, key: KeyRef) -> KvResult<Reply> {
    if let Some((PROFILE_EPOCH, row)) = read::epoch_of(cx.kv, &key)? {
        let closed = EpochRow { closed_ms: Some(cx.now), ..row };
        put_epoch(cx.kv, (key.chat, PROFILE_EPOCH), &closed)?;
    }
    let open = cx.chat(&key.chat)?.and_then(|chat| chat.open);
    if let Some(open) = open.filter(|open| open.key_id == key.key_id) {
        epochs::close(cx, key)?;
        let (epoch, row) = (open.epoch, cx.rekey(&key.chat, open.epoch)?);
        cx.put_rekey(&key.chat, epoch, &RekeyRow { paused: Some(open), ..row })?;
    }
    // Closing the epoch may have stained it, and the new key covers that, too.
    rounds::begin_next(cx, &key).map(|()| Reply::Done)
}

pub fn intent(cx: &mut Context<'_>, c: RekeyIntent) -> KvResult<Reply> {
    let RekeyIntent { split, removals, list } = c;
    let (chat, key_id) = (split.chat, split.key_id);
    let Some(epoch) = split.epoch.content() else { return Ok(Reply::NotFound) };
    let mut row = cx.rekey(&chat, epoch)?;
    let (Some(old), Some(pending)) = (read::epoch(cx.kv, &chat, epoch)?, row.pending.clone())
    else {
        return Ok(Reply::NotFound);
    };
    // A closed epoch gains no records before its key changes, so the list is still complete.
    let is_current = split.previous == Some(old.key_id)
        && old.closed_ms.is_some()
        && row.covers < removals
        && (removals, Some(split.terms)) == (row.listed, row.next_terms)
        && read::key_split(cx.kv, &key_id)?.is_none();
    if !is_current {
        return Ok(Reply::invalid("the epoch has changed since the list was made"));
    }
    if split.expires_ms != old.expires_ms {
        return Ok(Reply::invalid("the new key must expire with the old one"));
    }
    if list.len() > LIST_PARTS_MAX || list.iter().any(|part| part.sealed.len() > PART_BYTES_MAX) {
        return Ok(Reply::invalid("the list of record keys is too long"));
    }
    if let Some(reason) = epochs::validate(cx, &split)? {
        return Ok(Reply::invalid(reason));
    }
    retire_successor(cx, &chat, epoch, &mut row, &pending.causes)?;
    let parts = list.len() as u32;
    for (part, one) in (0..).zip(list) {
        let value = ListPartRow { epoch, part, parts, removals, sealed: one.sealed };
        table::KEY_LIST.put(cx.kv, (key_id, one.last), &value)?;
    }
    row.successor = Some(Successor {
        split: epochs::store_split(cx, epoch, split, [0; 32])?,
        covers: removals,
    });
    cx.put_rekey(&chat, epoch, &row)?;
    Ok(Reply::Intent(KeyRef { chat, key_id }))
}

/// Retires a new key that will not be used. Its list may open records that are deleted later.
fn retire_successor(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    row: &mut RekeyRow,
    causes: &[DeletionId],
) -> KvResult<()> {
    let Some(Successor { mut split, covers }) = row.successor.take() else { return Ok(()) };
    retire(cx, RetiredKeyId::of_content(*chat, epoch, covers, split.key_id), &mut split, causes)
}

/// Retires the key that opens an epoch's records. A legal hold preserves what an order needs of it.
fn retire_current(
    cx: &mut Context<'_>,
    (chat, epoch): (&ChatId, EpochNo),
    covers: u64,
    split: &mut EpochRow,
    causes: &[DeletionId],
) -> KvResult<()> {
    let id = RetiredKeyId::of_content(*chat, epoch, covers, split.key_id);
    match holds::preserve_list(cx, (chat, epoch), split.key_id)? {
        true => retire_with_list(cx, id, split, causes),
        false => retire(cx, id, split, causes),
    }
}

pub fn switch(cx: &mut Context<'_>, chat: &ChatId, epoch: EpochNo) -> KvResult<Reply> {
    let mut row = cx.rekey(chat, epoch)?;
    let (Some(mut old), Some(pending)) = (read::epoch(cx.kv, chat, epoch)?, row.pending.clone())
    else {
        return Ok(Reply::NotFound);
    };
    let is_ready = can_switch(cx.kv, &row)?;
    let Some(Successor { split, covers }) = row.successor.take().filter(|_| is_ready) else {
        return Ok(Reply::invalid("too few custodians have stored the new key"));
    };
    retire_current(cx, (chat, epoch), row.covers, &mut old, &pending.causes)?;
    retire_orphans(cx, chat, Some(epoch), &pending.causes)?;
    let EpochRow { key_id, policy, check, leaves, history, terms, .. } = split;
    let new = EpochRow { key_id, policy, check, leaves, history, terms, term: cx.at.term, ..old };
    install(cx, chat, epoch, new, row.paused.take())?;
    (row.covers, row.next_terms, row.switched_ms) = (covers, None, cx.now);
    row.carried_out.take_if(|(round, _)| *round < terms.pending_round);
    let refilled_ms = row.refilled_ms.clamp(cx.now, cx.now.saturating_add(BURST_MS));
    row.refilled_ms = refilled_ms.saturating_add(REKEY_INTERVAL_MS);
    if covers == row.removals {
        row.changed_blocks = 0;
        cx.stop_awaiting(chat, epoch)?;
    }
    match take_pending(cx, chat, epoch, &mut row)?.filter(|pending| pending.removals > covers) {
        // These deletions came after the `Pause`.
        Some(pending) => {
            let pending = open_window(cx, &mut row, pending);
            put_pending(cx, chat, epoch, row, pending)?;
        }
        None => cx.put_rekey(chat, epoch, &row)?,
    }
    Ok(Reply::Done)
}

/// Stores an epoch with its new key. A paused epoch reopens, unless a later one has begun.
fn install(
    cx: &mut Context<'_>,
    id: &ChatId,
    epoch: EpochNo,
    mut row: EpochRow,
    paused: Option<OpenEpoch>,
) -> KvResult<()> {
    let (policy, margins) =
        read::policy(cx.kv, &row.policy)?.ok_or_else(|| missing("policy", id))?;
    row.under_replicated = policy.margin_of(&row.acked()) < Some(margins.write_margin.into());
    let EpochRow { key_id, under_replicated, .. } = row;
    if under_replicated {
        epochs::mark_under_replicated(cx, &KeyRef { chat: *id, key_id }, epoch)?;
    }
    if epoch == PROFILE_EPOCH {
        row.closed_ms = None;
    }
    if let Some(mut chat) = cx.chat(id)?.filter(|chat| chat.last.is_some_and(|l| l.0 == epoch)) {
        chat.last = Some((epoch, key_id));
        let may_open = chat.intent.is_none() && !(under_replicated && margins.require_margin);
        if let Some(open) = paused.filter(|_| may_open) {
            chat.open = Some(OpenEpoch { key_id, under_replicated, ..open });
            row.closed_ms = None;
        }
        cx.put_chat(id, &chat)?;
    }
    put_epoch(cx.kv, (*id, epoch), &row)
}

/// Retires the keys of an epoch of which nothing stays.
pub fn end_epoch(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: EpochNo,
    cause: Option<DeletionId>,
) -> KvResult<()> {
    // A deletion that still waits for a new key permits their destruction, too.
    let waiting = cx.rekey(chat, epoch)?.pending.map(|pending| pending.causes);
    if let Some(causes) = cause.map(|id| vec![id]).or(waiting) {
        retire_orphans(cx, chat, Some(epoch), &causes)?;
    }
    if let Some(key_id) = read::current_key(cx.kv, chat, epoch)? {
        epochs::close(cx, KeyRef { chat: *chat, key_id })?;
        let mut old = read::epoch(cx.kv, chat, epoch)?.ok_or_else(|| missing("epoch", chat))?;
        let mut row = cx.rekey(chat, epoch)?;
        take_pending(cx, chat, epoch, &mut row)?;
        retire_successor(cx, chat, epoch, &mut row, &[])?;
        admin_list::clear(cx, chat, epoch, cause)?;
        retire_current(cx, (chat, epoch), row.covers, &mut old, &[])?;
        put_epoch(cx.kv, (*chat, epoch), &EpochRow { ended: true, ..old })?;
        let (removals, covers) = (row.removals + 1, ALL_REMOVED);
        cx.stop_awaiting(chat, epoch)?;
        cx.put_rekey(
            chat,
            epoch,
            &RekeyRow { removals, covers, ended_by: cause, carried_out: None, ..row },
        )?;
    }
    Ok(())
}
