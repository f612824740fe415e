//! Queries about deletions, and the work that a leader has left.

use super::rows::{DeletionId, DeletionRow, EraseQueue, PendingRekey, RekeyRow, RetiredRow};

use crate::command::RetiredKeyId;
use crate::limits::{COLLECTION_MS_MAX, REKEY_WAIT_MS_MAX};
use crate::read;
use crate::rows::rules::LogIndex;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::{Deletion, Mandate};
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::kv::KvRead;
use quorate_core::types::table::Table;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, EpochNo, KeyEpoch, KeyId, Round, StatementHash, WallMs,
};
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome};
use std::collections::BTreeSet;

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
