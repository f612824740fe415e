//! Queries about deletions, members' views, and the work that a leader has left.

use super::rows::{DeletionId, DeletionRow, EraseQueue, PendingRekey, RekeyRow, RetiredRow};
use super::withheld::{bounded_page, first_shown, hides, last_hidden, shown_page};
use crate::annotations;
use crate::command::RetiredKeyId;
use crate::limits::{COLLECTION_MS_MAX, REKEY_WAIT_MS_MAX};
use crate::read::{self, shown_record};
use crate::rows::rules::LogIndex;
use crate::rows::{self, KvResult, RecordHeader, table};
use quorate_authz::deletion::{Deletion, Mandate};
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::kv::KvRead;
use quorate_core::types::table::Table;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, EpochNo, KeyEpoch, KeyId, MessageId, Round, StatementHash,
    WallMs,
};
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome};
use std::collections::BTreeSet;
use std::ops::Range;

pub fn deletion(kv: &dyn KvRead, chat: &ChatId, id: &DeletionId) -> KvResult<Option<DeletionRow>> {
    table::DELETION.get(kv, id.key(chat))
}

/// Returns a deletion that `account` signed, or a `clear` of a chat that it administers.
pub fn deletion_for(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: AccountId,
    hash: StatementHash,
) -> KvResult<Option<DeletionRow>> {
    const CLEARS_READ_MAX: usize = 1024;
    let own = deletion(kv, chat, &DeletionId { account, hash })?;
    if own.is_some() || !read::member(kv, chat, &account)?.is_some_and(|m| m.administers()) {
        return Ok(own);
    }
    let clears = table::ENDED_BY.under(chat).reverse().values(kv, CLEARS_READ_MAX)?;
    clears.iter().find(|id| id.hash == hash).map_or(Ok(None), |id| deletion(kv, chat, id))
}

/// Returns the epochs whose keys a statement opens, and that therefore get a new one.
pub fn replaced_epochs(d: &Deletion) -> impl Iterator<Item = (EpochNo, Round)> {
    d.epochs.iter().copied().filter(|(_, round)| *round > 0)
}

/// An account's deletions in a chat, in order of hash, after `after`.
pub fn deletions(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    after: Option<&StatementHash>,
    limit: usize,
) -> KvResult<Vec<DeletionRow>> {
    let after = after.map(|hash| (chat, account, hash));
    table::DELETION.under((chat, account)).resume(after).values(kv, limit)
}

pub fn rekey(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<RekeyRow> {
    Ok(table::REKEY.get(kv, (chat, epoch))?.unwrap_or_default())
}

/// Returns a message or profile, unless `account` or a pending deletion has hidden it.
pub fn record_for(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    id: MessageId,
) -> KvResult<Option<rows::RecordRow>> {
    if hides(kv, chat, account, (id, id))? {
        return Ok(None);
    }
    Ok(shown_record(kv, chat, id)?.filter(|row| !row.kind.is_annotation()))
}

/// Like [`record_for`], but also returns `None` for a large record.
pub fn small_record_for(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    id: MessageId,
) -> KvResult<Option<rows::RecordRow>> {
    let is_large = table::LARGE_RECORD.contains(kv, (chat, id))?;
    if is_large { Ok(None) } else { record_for(kv, chat, account, id) }
}

/// Reads up to `limit` records with `read`, and leaves out those that are hidden from `account`.
///
/// `read` is [`read::records`] or [`read::headers`].
pub fn page_for<T>(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    ids: Range<MessageId>,
    limit: usize,
    read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
) -> KvResult<Vec<T>> {
    shown_page(kv, chat, Some(account), ids, limit, read)
}

/// Like [`page_for`], but returns `None` if many hidden ranges are in the way.
pub fn short_page_for<T>(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    ids: Range<MessageId>,
    limit: usize,
    read: impl Fn(&dyn KvRead, &ChatId, Range<MessageId>, usize) -> KvResult<Vec<T>>,
) -> KvResult<Option<Vec<T>>> {
    bounded_page(kv, chat, Some(account), ids, limit, WALKED_RANGES_MAX, read)
}

/// Returns the id at which a page must end, so that it passes a limited number of hidden ranges.
pub fn end_of_hidden(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    from: MessageId,
) -> KvResult<MessageId> {
    const ROWS_MAX: usize = 2048;
    let own = table::HIDDEN.under((chat, account)).from((chat, account, from));
    let own = own.keys(kv, ROWS_MAX)?.get(ROWS_MAX - 1).map(|(.., last)| last + 1);
    let withheld = table::WITHHELD_MESSAGE.under(chat).from((chat, from));
    let withheld = withheld.values(kv, ROWS_MAX)?.get(ROWS_MAX - 1).map(|last| last + 1);
    Ok(own.into_iter().chain(withheld).min().unwrap_or(MessageId::MAX))
}

/// Hidden ranges that one walk over a chat's messages passes.
pub(crate) const WALKED_RANGES_MAX: usize = 64;

/// The result of [`last_records`]. Both lists begin with the newest message.
#[derive(Debug)]
pub struct LastRecords {
    pub headers: Vec<(MessageId, RecordHeader)>,
    /// The records of those headers, except the large ones.
    pub small: Vec<(MessageId, rows::RecordRow)>,
    /// The id before which the walk has not looked.
    pub end: MessageId,
}

/// Walks backwards over the messages in `ids` that `account`, or any account, gets.
///
/// Returns up to `limit` headers, the newest first, and the id before which it has not looked. That
/// is `ids.start` if no message is left. Many hidden ranges end the walk early.
pub fn last_shown(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: Option<&AccountId>,
    ids: Range<MessageId>,
    limit: usize,
) -> KvResult<(Vec<(MessageId, RecordHeader)>, MessageId)> {
    last_records(kv, chat, account, ids, limit, false).map(|last| (last.headers, last.end))
}

/// Like [`last_shown`], but keeps the small records, which the walk must load anyway.
pub fn last_records(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: Option<&AccountId>,
    ids: Range<MessageId>,
    limit: usize,
    with_annotations: bool,
) -> KvResult<LastRecords> {
    let mut kept = Vec::new();
    let first_kept = read::cleared(kv, chat)?.map_or(1, |row| row.next);
    let floor = ids.start.max(first_kept).max(first_shown(kv, chat)?);
    let (mut found, mut end, mut ranges) = (Vec::new(), ids.end, 0);
    while end > floor && found.len() < limit && ranges < WALKED_RANGES_MAX {
        let run = if with_annotations { None } else { annotations::run_before(kv, chat, end)? };
        let skipped = run.map(|run| (run.first, run.last)).into_iter();
        let hidden =
            skipped.chain(last_hidden(kv, chat, account, end)?).max_by_key(|range| range.1);
        let start = hidden.map_or(floor, |(_, last)| last.saturating_add(1).clamp(floor, end));
        let large = table::LARGE_RECORD.between((chat, start), (chat, end)).reverse().first(kv)?;
        let large = large.map(|((_, id), header)| (id, header));
        let small =
            table::RECORD.between((chat, large.map_or(start, |(id, _)| id + 1)), (chat, end));
        let small = small.reverse().rows(kv, limit - found.len())?;
        found.extend(small.iter().map(|((_, id), row)| (*id, RecordHeader::from(row))));
        kept.extend(small.into_iter().map(|((_, id), row)| (id, row)));
        found.extend(large.filter(|_| found.len() < limit));
        end = match found.last() {
            Some((id, _)) if found.len() == limit || large.is_some() => *id,
            _ => {
                ranges += 1;
                let before = hidden.map_or(floor, |(first, _)| first);
                if run.is_some() && before > floor {
                    // Runs outlive their records, so the walk goes on at the next stored one.
                    let stored = table::RECORD.between((chat, floor), (chat, before)).reverse();
                    stored.keys(kv, 1)?.first().map_or(floor, |(_, id)| id + 1)
                } else {
                    before
                }
            }
        };
    }
    Ok(LastRecords { headers: found, small: kept, end: if end > floor { end } else { ids.start } })
}

/// The end of a collection window, with its chat and epoch.
pub type DueEpoch = (WallMs, ChatId, EpochNo);

/// Epochs whose collection window has ended, the oldest first, after `after`.
pub fn due(
    kv: &dyn KvRead,
    now_ms: WallMs,
    after: Option<DueEpoch>,
    limit: usize,
) -> KvResult<Vec<DueEpoch>> {
    let next_ms = now_ms.max(read::meta(kv)?.time_ms).saturating_add(1);

    let mut found = Vec::new();
    // The second range has the windows that began while the entry time was ahead.
    for (from, to) in [(0, next_ms), (next_ms.saturating_add(COLLECTION_MS_MAX), WallMs::MAX)] {
        if found.len() < limit {
            let windows = table::REKEY_DUE.between(from, to).resume(after);
            found.extend(windows.keys(kv, limit - found.len())?);
        }
    }
    Ok(found)
}

/// Whether a step that began at `since_ms` has waited for a day, by an undisputed clock.
pub fn has_waited(kv: &dyn KvRead, since_ms: WallMs) -> KvResult<bool> {
    Ok(read::meta(kv)?.sweep_ms.saturating_sub(since_ms) >= REKEY_WAIT_MS_MAX)
}

/// Whether an epoch may switch to a key that only `holders` have shares of.
pub fn suffice(
    kv: &dyn KvRead,
    (policy, margins): &(Policy, Margins),
    holders: &BTreeSet<CustodianId>,
    pending: &PendingRekey,
) -> KvResult<bool> {
    let Some(tolerance) = policy.margin_of(holders) else { return Ok(false) };
    let best = policy.margin_of(&policy.custodians()).unwrap_or(0);
    Ok(tolerance >= best.min(margins.write_margin.into()) || has_waited(kv, pending.since_ms)?)
}

/// Whether enough custodians have stored the epoch's new key.
pub fn can_switch(kv: &dyn KvRead, row: &RekeyRow) -> KvResult<bool> {
    let (Some(next), Some(pending)) = (&row.successor, &row.pending) else { return Ok(false) };
    let Some(policy) = read::policy(kv, &next.split.policy)? else { return Ok(false) };
    suffice(kv, &policy, &next.split.acked(), pending)
}

/// Retired keys that are not yet erasable, with the log index and time of their retirement.
pub fn unreplicated(kv: &dyn KvRead, limit: usize) -> KvResult<Vec<(u64, WallMs, RetiredKeyId)>> {
    waiting(kv, table::UNREPLICATED, limit)
}

/// Like [`unreplicated`], for keys whose wait for a backup is over.
pub fn backed_up(kv: &dyn KvRead, limit: usize) -> KvResult<Vec<(u64, WallMs, RetiredKeyId)>> {
    let (backup, mut found) = (read::meta(kv)?.backup, Vec::new());
    for key @ (index, since_ms, _) in waiting(kv, table::AWAITS_BACKUP, limit)? {
        if backup.needs(index) && !has_waited(kv, since_ms)? {
            break;
        }
        found.push(key);
    }
    Ok(found)
}

fn waiting(
    kv: &dyn KvRead,
    queue: Table<(LogIndex, RetiredKeyId), WallMs>,
    limit: usize,
) -> KvResult<Vec<(u64, WallMs, RetiredKeyId)>> {
    let found = queue.all().rows(kv, limit)?;
    Ok(found.into_iter().map(|((index, id), since_ms)| (index.0, since_ms, id)).collect())
}

pub fn retired(kv: &dyn KvRead, id: &RetiredKeyId) -> KvResult<Option<RetiredRow>> {
    table::RETIRED.get(kv, id)
}

/// Returns a custodian's latest answer about a retired key.
pub fn answer(kv: &dyn KvRead, key_id: &KeyId, by: &CustodianId) -> KvResult<Option<EraseOutcome>> {
    table::ERASE_ANSWER.get(kv, (key_id, by))
}

/// The keys in one of a custodian's queues, or all retired keys, after `after`.
pub fn retired_ids(
    kv: &dyn KvRead,
    queue: Option<(EraseQueue, &CustodianId)>,
    after: Option<&RetiredKeyId>,
    limit: usize,
) -> KvResult<Vec<RetiredKeyId>> {
    let Some((queue, of)) = queue else {
        return table::RETIRED.all().resume(after).keys(kv, limit);
    };
    let queued = table::ERASE_QUEUE.under((of, queue)).resume(after.map(|id| (of, queue, id)));
    Ok(queued.keys(kv, limit)?.into_iter().map(|(.., id)| id).collect())
}

/// Returns the key that now opens what is left of a retired key's records.
pub(crate) fn successor(kv: &dyn KvRead, id: &RetiredKeyId) -> KvResult<Option<KeyId>> {
    match id.epoch {
        KeyEpoch::Content(epoch) => read::current_key(kv, &id.chat, epoch),
        KeyEpoch::Admin(_) => Ok(None),
    }
}

/// Returns the deletion that ended a retired key's epoch, if the key's row may lack it.
pub(crate) fn ended_by(kv: &dyn KvRead, id: &RetiredKeyId) -> KvResult<Option<DeletionId>> {
    match id.epoch {
        KeyEpoch::Content(epoch) => Ok(rekey(kv, &id.chat, epoch)?.ended_by),
        KeyEpoch::Admin(_) => Ok(None),
    }
}

/// Returns the request for an erasable key, and the deletions that permit it, the best first.
pub fn erasure(
    kv: &dyn KvRead,
    id: &RetiredKeyId,
) -> KvResult<Option<(EraseKey, Vec<DeletionId>)>> {
    let Some(row) = retired(kv, id)?.filter(|row| row.erasable) else { return Ok(None) };
    let (RetiredKeyId { epoch, key_id, .. }, successor) = (*id, successor(kv, id)?);
    let causes = ended_by(kv, id)?.into_iter().chain(row.causes.into_iter().rev());
    Ok(Some((EraseKey { epoch, key_id, successor }, causes.collect())))
}

/// Returns the causes to present for a key of these deletions, the best first.
pub fn erase_causes(
    kv: &dyn KvRead,
    chat: &ChatId,
    deletions: &[DeletionId],
) -> KvResult<Vec<EraseCause>> {
    let mut statements = Vec::new();
    for id in deletions {
        statements.extend(deletion(kv, chat, id)?.map(|row| row.statement));
    }
    let ends_epochs = |s| Mandate::read(s).is_ok_and(|m| m.deletion().what.ends_epochs());
    // A message's deletion promises a new key, which a chat that has ended cannot have.
    let closing_at = if statements.iter().any(ends_epochs) { statements.len() } else { 0 };
    let mut causes = Vec::from_iter(statements.into_iter().map(EraseCause::Statement));
    // After its statement is gone, a destroyed key is attested under any cause. And once a chat
    // has ended with its accounts, nobody can replace a statement that the custodian refuses.
    if causes.is_empty() || read::chat(kv, chat)?.is_none() {
        causes.insert(closing_at, EraseCause::AccountsClosed);
    }
    Ok(causes)
}

/// Whether epochs or rows of cleared or deleted chats are left.
pub fn has_garbage(kv: &dyn KvRead) -> KvResult<bool> {
    Ok(table::GARBAGE.all().any(kv)?
        || table::ENDING.all().any(kv)?
        || table::UNSUBSCRIBING.all().any(kv)?)
}

/// Whether an epoch before `end` may still have a key.
pub fn has_key_before(kv: &dyn KvRead, chat: &ChatId, end: EpochNo) -> KvResult<bool> {
    /// Beyond this many ended epochs, an earlier one is assumed to have a key.
    const EPOCHS_READ_MAX: usize = 1024;
    let found = table::EPOCH.between(chat, (chat, end)).reverse().raw(kv, EPOCHS_READ_MAX)?;
    for (_, value) in &found {
        if !table::EPOCH.decode_row(value)?.ended {
            return Ok(true);
        }
    }
    Ok(found.len() == EPOCHS_READ_MAX)
}
