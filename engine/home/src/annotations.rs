//! Annotations: records that are not messages, such as reactions.
//!
//! They share ids, keys, timers, holds and deletions with messages. [`table::ANNOTATION_RUN`] says
//! which ids they have, so one read counts or skips any number of consecutive ones.
//!
//! The home leaves annotations out unless a reader asks, so a client cannot forget to skip them.
//! They are [destroyed with their message](crate::deletion::dependents).

use crate::read;
use crate::rows::{ChatRow, KvResult, RecordRow, table};

use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{ChatId, MessageId};
use std::ops::Range;

/// Runs that one page of messages passes. A full page can have one before each message.
const PAGE_RUNS_MAX: usize = 512;

/// Consecutive ids that were given to annotations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub first: MessageId,
    pub last: MessageId,
    /// The chat's annotations up to `last`.
    total: u64,
}

/// Returns the last run that begins before `end`.
pub(crate) fn run_before(kv: &dyn KvRead, chat: &ChatId, end: MessageId) -> KvResult<Option<Run>> {
    let found = table::ANNOTATION_RUN.between((chat, 0u64), (chat, end)).reverse().first(kv)?;
    Ok(found.map(|((_, first), (last, total))| Run { first, last, total }))
}

/// Notes that the chat's newest record `id` is an annotation. The caller stores `row`.
pub(crate) fn add(
    kv: &mut dyn Kv,
    row: &mut ChatRow,
    id: MessageId,
    target: Option<MessageId>,
) -> KvResult<()> {
    let chat = row.summary.chat;
    let first = run_before(kv, &chat, id)?.filter(|run| run.last + 1 == id).map_or(id, |r| r.first);
    row.annotations += 1;
    table::ANNOTATION_RUN.put(kv, (chat, first), &(id, row.annotations))?;
    target.map_or(Ok(()), |target| table::ANNOTATION.insert(kv, (chat, target, id)))
}

/// Counts the ids before `end` that were given to annotations, even if those are deleted.
pub(crate) fn count_before(kv: &dyn KvRead, chat: &ChatId, end: MessageId) -> KvResult<u64> {
    let run = run_before(kv, chat, end)?;
    Ok(run.map_or(0, |run| run.total.saturating_sub((run.last + 1).saturating_sub(end))))
}

/// Returns the first of `ids` that has a record, or their end.
///
/// Runs outlive their records, so a walk that began before it could pass any number of them.
fn first_stored(kv: &dyn KvRead, chat: &ChatId, ids: Range<MessageId>) -> KvResult<MessageId> {
    Ok(read::headers(kv, chat, ids.clone(), 1)?.pop().map_or(ids.end, |(id, _)| id))
}

/// Whether `id` was given to an annotation, even if that is gone.
pub(crate) fn was_annotation(kv: &dyn KvRead, chat: &ChatId, id: MessageId) -> KvResult<bool> {
    Ok(run_before(kv, chat, id.saturating_add(1))?.is_some_and(|run| id <= run.last))
}

/// Returns the id at which a page of [`records_without`] must end, to limit its work.
pub fn end_of_runs(kv: &dyn KvRead, chat: &ChatId, from: MessageId) -> KvResult<MessageId> {
    let from = first_stored(kv, chat, from..MessageId::MAX)?;
    let runs = table::ANNOTATION_RUN.under(chat).from((chat, from)).keys(kv, PAGE_RUNS_MAX)?;
    Ok(runs.get(PAGE_RUNS_MAX - 1).map_or(MessageId::MAX, |(_, first)| *first))
}

/// Like [`read::records`], but skips annotations without loading them.
pub fn records_without(
    kv: &dyn KvRead,
    chat: &ChatId,
    mut ids: Range<MessageId>,
    limit: usize,
) -> KvResult<Vec<(MessageId, RecordRow)>> {
    ids.start = first_stored(kv, chat, ids.clone())?;
    if let Some(run) = run_before(kv, chat, ids.start)? {
        ids.start = ids.start.max(run.last + 1);
    }
    let mut found = Vec::new();
    while found.len() < limit && !ids.is_empty() {
        let run = table::ANNOTATION_RUN.between((chat, ids.start), (chat, ids.end)).first(kv)?;
        let (end, next) =
            run.map_or((ids.end, ids.end), |((_, first), (last, _))| (first, last + 1));
        found.extend(read::records(kv, chat, ids.start..end, limit - found.len())?);
        ids.start = next;
    }
    Ok(found)
}
