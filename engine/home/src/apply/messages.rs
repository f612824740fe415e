//! Applies appends and edits of records.
//!
//! The idempotency check comes first, so a retry gets its original result even if the chat has
//! changed since.

use crate::annotations;
use crate::apply::context::{Context, conflict};
use crate::apply::{files, marks, rights};
use crate::command::{
    ConflictReason, EditMessage, NewMark, NewRecord, Repeat, Reply, WriteMessages, WriteResult,
};
use crate::deletion::rows::{Cause, Deadline, Timer};
use crate::deletion::timers::{Writing, expiry_fits};
use crate::events;
use crate::limits::{
    EPOCH_AGE_MS_MAX, EPOCH_RECORDS_MAX, IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_MS_MAX,
    SEALED_BYTES_MAX, SMALL_RECORD_BYTES_MAX, WRITE_RECORDS_MAX,
};
use crate::objects::SentFile;
use crate::quota::{DEPOSIT_BYTES, SMALL_ROW_BYTES};
use crate::read;
use crate::rows::{
    self, ChatRow, EditRow, IdempotencyRow, KeyList, KvResult, RecordRow, records, table,
};
use crate::view::View;
use crate::view::withheld::shown_record;
use quorate_core::crypto::message::RecordKind;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::planted::forgotten;
use quorate_core::types::{EpochNo, KeyId, PROFILE_EPOCH};
use quorate_protocol::peer::KeyRef;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn write(
    cx: &mut Context<'_>,
    c: WriteMessages,
    sent: Vec<SentFile>,
) -> KvResult<Reply> {
    if let Some(reason) = validate(&c.records, c.first) {
        return Ok(Reply::invalid(reason));
    }
    let Some(mut chat) = cx.chat(&c.key.chat)? else {
        return Ok(Reply::NotFound);
    };
    let key_of = |r: &NewRecord| {
        let owner = read::key_owner(cx.kv, (r.account, r.device), &r.idempotency)?;
        Ok(table::IDEMPOTENCY.key((r.idempotency.as_str(), c.key.chat, owner)))
    };
    let keys = c.records.iter().map(key_of).collect::<KvResult<Vec<_>>>()?;
    let mut found = Vec::new();
    for (key, record) in keys.iter().zip(&c.records) {
        found.extend(repeat(cx, key, record, &c.key.key_id)?);
    }
    for earlier in &found {
        note_duplicate(cx, &c.key, earlier)?;
    }
    if found.len() == c.records.len() {
        return Ok(Reply::Written(found));
    }
    if !found.is_empty() || keys.iter().collect::<BTreeSet<_>>().len() != keys.len() {
        return Ok(conflict(&chat, ConflictReason::Repeats));
    }
    let count = u32::try_from(c.records.len()).unwrap_or(u32::MAX);
    let what = if c.first == 0 {
        Writing::PROFILE
    } else {
        Writing::New(count.saturating_add(files::count(&sent)))
    };
    let deadline = what.deadline(cx.kv, &chat, cx.now)?;
    let epoch = match writable_epoch(cx, &chat, &c.key, what, deadline)? {
        Ok(epoch) => epoch,
        Err(why) => return Ok(conflict(&chat, why)),
    };
    if c.first != chat.next {
        return Ok(conflict(&chat, ConflictReason::NextId));
    }
    let mut checked = BTreeSet::new();
    for (id, record) in (c.first..).zip(&c.records).filter(|(_, r)| checked.insert(r.account)) {
        let action = rights::record_action(id, None, &record.account);
        if let Some(why) = rights::refusal_in(cx.kv, &chat, &record.account, action)? {
            return Ok(Reply::Forbidden(why));
        }
    }
    for record in &c.records {
        if !View::of_all(cx.kv, &c.key.chat).shows_target(record.kind)? {
            return Ok(conflict(&chat, ConflictReason::NoTarget));
        }
    }
    let author_of =
        |id: u64| Some(c.records.get(usize::try_from(id.checked_sub(c.first)?).ok()?)?.account);
    if !files::can_attach(cx, &c.key.chat, &sent, deadline, author_of)? {
        return Ok(conflict(&chat, ConflictReason::File));
    }
    // An author has read its own message. With the profile, the creator accepts the chat.
    let mut authors = BTreeMap::<_, (Option<u64>, u64)>::new();
    for (id, record) in (c.first..).zip(&c.records) {
        let (last_id, bytes) = authors.entry(record.account).or_default();
        *bytes += price(record);
        if !record.kind.is_annotation() {
            *last_id = Some(id);
        }
    }
    for (account, (id, bytes)) in authors {
        if let Some(id) = id {
            marks::put(cx, &NewMark { chat: c.key.chat, account, id })?;
        }
        cx.pay(&account, bytes)?;
    }
    let mut results = Vec::with_capacity(c.records.len());
    for (id, (record, key)) in (c.first..).zip(c.records.into_iter().zip(&keys)) {
        results.push(remember(cx, key, &record, c.key.key_id, id, 0)?);
        if let RecordKind::Annotation { target } = record.kind {
            annotations::add(cx.kv, &mut chat, id, target)?;
        }
        let row = RecordRow {
            kind: record.kind,
            revision: 0,
            sent_ms: record.at_ms,
            edited_ms: None,
            account: record.account,
            device: record.device,
            epoch,
            key_id: c.key.key_id,
            sealed: record.sealed,
        };
        records::put_record(cx.kv, (&c.key.chat, id), &row, true)?;
        if let Some(deadline) = deadline {
            table::DEADLINE.put(cx.kv, (c.key.chat, id), &deadline)?;
            Timer::Message(c.key.chat, id).start(cx.kv, deadline.at_ms)?;
        }
    }
    files::attach(cx, &mut chat, sent, deadline)?;
    remember_time(cx, keys)?;
    chat.next = c.first + u64::from(count);
    cx.meta.records += u64::from(count);
    chat.count_records(epoch, count);
    cx.put_chat(&c.key.chat, &chat)?;
    Ok(Reply::Written(results))
}

/// Runs `first` once the edit has passed all checks. If that returns a refusal, the edit fails.
pub(super) fn edit_after(
    cx: &mut Context<'_>,
    c: EditMessage,
    sent: Vec<SentFile>,
    first: impl FnOnce(&mut Context<'_>) -> KvResult<Option<Reply>>,
) -> KvResult<Reply> {
    let records = std::slice::from_ref(&c.record);
    if let Some(reason) = validate(records, c.message) {
        return Ok(Reply::invalid(reason));
    }
    let Some(mut chat) = cx.chat(&c.key.chat)? else {
        return Ok(Reply::NotFound);
    };
    let key = table::IDEMPOTENCY.key((c.record.idempotency.as_str(), c.key.chat, c.record.device));
    if let Some(result) = repeat(cx, &key, &c.record, &c.key.key_id)? {
        note_duplicate(cx, &c.key, &result)?;
        return Ok(Reply::Written(vec![result]));
    }
    let Some(old) = shown_record(cx.kv, &c.key.chat, c.message)? else {
        // The message's deletion came first, so it does not cover this version.
        if let Some((epoch, _)) = read::epoch_of(cx.kv, &c.key)? {
            cx.count_removal(&c.key.chat, epoch, None)?;
            cx.await_statement(&c.key.chat, epoch, Cause::Unsigned)?;
        }
        return Ok(Reply::NotFound);
    };
    if old.kind.is_annotation() || old.kind != c.record.kind {
        return Ok(Reply::invalid("an annotation cannot be edited"));
    }
    let action = rights::record_action(c.message, Some(old.account), &c.record.account);
    if let Some(why) = rights::refusal_in(cx.kv, &chat, &c.record.account, action)? {
        // A stain is not enough: a deletion looks for stains only before the message's epoch.
        if old.account == c.record.account {
            cx.note_refused(&c.key, Some(c.message))?;
        }
        return Ok(Reply::Forbidden(why));
    }
    if old.revision != c.revision {
        cx.note_refused(&c.key, Some(c.message))?;
        return Ok(Reply::RevisionMismatch { current: old.revision });
    }
    let Some(revision) = c.revision.checked_add(1) else {
        return Ok(Reply::invalid("the record has used up its revisions"));
    };
    let what = Writing::Again(c.message, files::count(&sent));
    let deadline = what.deadline(cx.kv, &chat, cx.now)?;
    let epoch = match writable_epoch(cx, &chat, &c.key, what, deadline)? {
        Ok(epoch) => epoch,
        Err(why) => return cx.note_refused(&c.key, Some(c.message)).map(|()| conflict(&chat, why)),
    };
    let author_of = |id| (id == c.message).then_some(c.record.account);
    if !files::can_attach(cx, &c.key.chat, &sent, deadline, author_of)? {
        cx.note_refused(&c.key, Some(c.message))?;
        return Ok(conflict(&chat, ConflictReason::File));
    }
    cx.note_copy(&c.key.chat, c.message, old.epoch)?;
    if let Some(refusal) = first(cx)? {
        return cx.note_refused(&c.key, Some(c.message)).map(|()| refusal);
    }
    cx.pay(&c.record.account, price(&c.record))?;
    let item = ListItem::Record(c.message, 0);
    table::EPOCH_ITEM.delete(cx.kv, (c.key.chat, old.epoch, item))?;
    table::EPOCH_ITEM.insert(cx.kv, (c.key.chat, epoch, item))?;
    let result = remember(cx, &key, &c.record, c.key.key_id, c.message, revision)?;
    remember_time(cx, vec![key])?;
    let row = RecordRow {
        revision,
        edited_ms: Some(c.record.at_ms),
        account: c.record.account,
        device: c.record.device,
        epoch,
        key_id: c.key.key_id,
        sealed: c.record.sealed,
        ..old
    };
    records::put_record(cx.kv, (&c.key.chat, c.message), &row, false)?;
    events::record_edit(cx.kv, &c.key.chat, EditRow { message: c.message, revision })?;
    chat.count_records(epoch, 1);
    files::attach(cx, &mut chat, sent, deadline)?;
    cx.put_chat(&c.key.chat, &chat)?;
    Ok(Reply::Written(vec![result]))
}

/// Returns the bytes that a record takes from its author's quota.
fn price(record: &NewRecord) -> u64 {
    let index_bytes = if record.kind.is_annotation() { 2 * SMALL_ROW_BYTES } else { 0 };
    DEPOSIT_BYTES + index_bytes + (record.sealed.len() + 2 * record.idempotency.len()) as u64
}

/// Returns why these records are invalid regardless of the state.
fn validate(records: &[NewRecord], first: u64) -> Option<String> {
    if records.is_empty() || records.len() > WRITE_RECORDS_MAX {
        let count = records.len();
        return Some(format!("{count} records in one write, 1 to {WRITE_RECORDS_MAX} are allowed"));
    }
    if first == 0 && records.len() > 1 {
        return Some("the profile's key encrypts no message".into());
    }
    if first.checked_add(records.len() as u64).is_none() {
        return Some("message ids are used up".into());
    }
    for (id, r) in (first..).zip(records) {
        if let Some(reason) = check_idempotency(&r.idempotency) {
            return Some(reason.into());
        }
        // One command drops many annotations, and copies each during a legal hold.
        let max = if r.kind.is_annotation() { SMALL_RECORD_BYTES_MAX } else { SEALED_BYTES_MAX };
        if r.sealed.len() > max {
            return Some(format!("record {id} is {} bytes, too long", r.sealed.len()));
        }
        let kind = rows::record_kind(id);
        if (r.kind == RecordKind::Profile) != (id == 0) {
            return Some(format!("record {id} must be a {kind:?}"));
        }
    }
    None
}

/// Returns why an idempotency key cannot be part of a row's key.
pub(super) fn check_idempotency(idempotency: &str) -> Option<&'static str> {
    let fits = (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&idempotency.len());
    (!fits).then_some("the idempotency key is empty or too long")
}

/// Returns the epoch of `key` if it accepts `what`.
pub(super) fn writable_epoch(
    cx: &Context<'_>,
    chat: &ChatRow,
    key: &KeyRef,
    what: Writing,
    deadline: Option<Deadline>,
) -> KvResult<Result<EpochNo, ConflictReason>> {
    if what == Writing::PROFILE {
        // Each edit replaces this key, so it needs no limits. It is closed only meanwhile.
        return Ok(match read::epoch_of(cx.kv, key)? {
            Some((PROFILE_EPOCH, row)) if row.opened_ms.is_some() && row.closed_ms.is_none() => {
                Ok(PROFILE_EPOCH)
            }
            _ => Err(ConflictReason::NotOpen),
        });
    }
    let Some(open) = chat.open.as_ref().filter(|open| open.key_id == key.key_id) else {
        return Ok(Err(ConflictReason::NotOpen));
    };
    if open.records.saturating_add(what.count()) > EPOCH_RECORDS_MAX {
        return Ok(Err(ConflictReason::EpochFull));
    }
    if cx.now.saturating_sub(open.opened_ms) >= EPOCH_AGE_MS_MAX
        || !expiry_fits(open.expires_ms, deadline)
    {
        return Ok(Err(ConflictReason::EpochOld));
    }
    Ok(Ok(open.epoch))
}

/// Returns the original result for an idempotency key that has not expired.
fn repeat(
    cx: &Context<'_>,
    key: &[u8],
    record: &NewRecord,
    key_id: &KeyId,
) -> KvResult<Option<WriteResult>> {
    let Some(row) = table::IDEMPOTENCY.get_stored(cx.kv, key)? else {
        return Ok(None);
    };
    if cx.now.saturating_sub(row.at_ms) >= IDEMPOTENCY_MS_MAX || forgotten(row.at_ms) {
        return Ok(None);
    }
    let repeat = if &row.key_id != key_id {
        Repeat::Elsewhere { key_id: row.key_id, digest: row.digest }
    } else if row.digest == record.digest {
        Repeat::Same
    } else {
        Repeat::Mismatch
    };
    Ok(Some(WriteResult { id: row.id, revision: row.revision, at_ms: row.at_ms, repeat }))
}

/// Notes a repeated write that left a copy of its record under another key.
fn note_duplicate(cx: &mut Context<'_>, key: &KeyRef, earlier: &WriteResult) -> KvResult<()> {
    match earlier.repeat {
        Repeat::Elsewhere { .. } => cx.note_refused(key, Some(earlier.id)),
        Repeat::First | Repeat::Same | Repeat::Mismatch => Ok(()),
    }
}

fn remember(
    cx: &mut Context<'_>,
    key: &[u8],
    record: &NewRecord,
    key_id: KeyId,
    id: u64,
    revision: u32,
) -> KvResult<WriteResult> {
    // A time after the entry time would keep the sweep from deleting the row.
    let at_ms = record.at_ms.min(cx.now);
    let row = IdempotencyRow { digest: record.digest, key_id, id, revision, at_ms };
    table::IDEMPOTENCY.put_stored(cx.kv, key, &row)?;
    Ok(WriteResult { id, revision, at_ms, repeat: Repeat::First })
}

/// Indexes a command's idempotency keys by entry time, in one row, for expiry.
fn remember_time(cx: &mut Context<'_>, keys: Vec<Vec<u8>>) -> KvResult<()> {
    let at = (cx.now, cx.at.index);
    let list = KeyList(keys.into_iter().map(serde_bytes::ByteBuf::from).collect());
    table::IDEMPOTENCY_TIME.put(cx.kv, at, &list)
}
