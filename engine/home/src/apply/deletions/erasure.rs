//! Tracks retired keys until every custodian has purged them.

use super::stalls::{note_refusal, refuses_statement};
use crate::apply::context::Context;
use crate::apply::{epochs, moves};
use crate::command::{Reply, RetiredKeyId};
use crate::deletion::holds::Hold;
use crate::deletion::later_statements::later_statements;
use crate::deletion::read::{
    answer, backed_up, deletion, ended_by, has_waited, retired, successor, unreplicated,
};
use crate::deletion::rows::{DeletionId, EraseQueue, Preserved, RekeyRow, RetiredRow, Timer};
use crate::limits::{BATCH_ITEMS_MAX, LIST_PARTS_MAX, METADATA_MS_MAX};
use crate::moves::rows::Holders;
use crate::moves::state;
use crate::read;
use crate::rows::rules::LogIndex;
use crate::rows::{EpochRow, KvResult, table};
use quorate_authz::deletion::{Deletion, Mandate, MandateRefusal};
use quorate_core::types::{ChatId, CustodianId, EpochNo, KeyEpoch, KeyId, PolicyId, WallMs};
use quorate_protocol::backup::RECENT_KEYS_MAX;
use quorate_protocol::erasure::{EraseOutcome, KeptReason};
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;

/// Pause between two looks at a key that is not purged after a year.
const RECHECK_MS: u64 = 24 * 3600 * 1000;
/// Newer keys that [`last_needed_ms`] examines, at most.
const UNUSED_KEYS_MAX: usize = 16;
/// A custodian's answer about a key that was made after the revocation of the signing device.
const REVOKED: EraseOutcome =
    EraseOutcome::Kept(KeptReason::Statement(MandateRefusal::DeviceRevoked));

/// Drops a key's list and undelivered shares, and marks it for destruction.
///
/// A legal hold preserves the split of a content key, and its holders still get their shares.
pub fn retire(
    cx: &mut Context<'_>,
    id: RetiredKeyId,
    split: &mut EpochRow,
    causes: &[DeletionId],
) -> KvResult<()> {
    drop_list(cx, id.key_id)?;
    retire_with_list(cx, id, split, causes)
}

pub fn drop_list(cx: &mut Context<'_>, key_id: KeyId) -> KvResult<()> {
    let parts = table::KEY_LIST.under(key_id).keys(cx.kv, LIST_PARTS_MAX)?;
    parts.into_iter().try_for_each(|part| table::KEY_LIST.delete(cx.kv, part))
}

/// Like [`retire`], but leaves the list to the caller.
pub fn retire_with_list(
    cx: &mut Context<'_>,
    id: RetiredKeyId,
    split: &mut EpochRow,
    causes: &[DeletionId],
) -> KvResult<()> {
    let hold = Hold::in_force(cx.kv, &id.chat)?.filter(|_| id.epoch.content().is_some());
    let holders = hold.as_ref().map(|hold| hold.row.holders.clone()).unwrap_or_default();
    let key = KeyRef { chat: id.chat, key_id: id.key_id };
    epochs::stop_delivery(cx, &key, id.epoch, split, &holders)?;
    if let Some(Hold { chat, row: mut hold }) = hold {
        // No move will find this key, so its own row must name each policy that it may be under.
        let missed = state::missed_policies_of(cx.kv, split)?;
        let mut preserved = Preserved { era: hold.era, row: split.clone() };
        preserved.row.history.former_policies.extend(&missed);
        table::PRESERVED_KEY.put(cx.kv, (chat, hold.first_ms, id.key_id), &preserved)?;
        let policies = BTreeSet::from_iter(missed.into_iter().chain([split.policy]));
        if !policies.is_subset(&hold.policies) {
            hold.policies.extend(policies);
            table::HOLD.put(cx.kv, chat, &hold)?;
        }
    }
    moves::release(cx, split)?;
    let other_holders = state::other_holders(cx.kv, split)?;
    mark_retired(cx, id, (split.policy, other_holders, split.expires_ms), causes, false)
}

fn mark_retired(
    cx: &mut Context<'_>,
    id: RetiredKeyId,
    (policy, other_holders, expires_ms): (PolicyId, Holders, Option<WallMs>),
    causes: &[DeletionId],
    is_orphan: bool,
) -> KvResult<()> {
    let expired = expires_ms.is_some_and(|at| at <= cx.meta.sweep_ms);
    let row = RetiredRow {
        policy,
        other_holders,
        causes: causes.to_vec(),
        erasable: false,
        awaits_backup: false,
        expired,
        is_orphan,
        retired_ms: cx.now,
        needed_ms: cx.now,
    };
    Timer::Retired(id).start(cx.kv, cx.now.saturating_add(METADATA_MS_MAX))?;
    table::RETIRED.put(cx.kv, id, &row)?;
    table::UNREPLICATED.put(cx.kv, (LogIndex(cx.at.index), id), &cx.now)
}

fn custodians(cx: &Context<'_>, row: &RetiredRow) -> KvResult<BTreeSet<CustodianId>> {
    let others = row.other_holders.values().flatten().cloned();
    Ok(others.chain(state::custodians(cx.kv, &row.policy)?).collect())
}

pub fn replicated(cx: &mut Context<'_>, index: u64) -> KvResult<Reply> {
    for (retired_at, since_ms, id) in unreplicated(cx.kv, BATCH_ITEMS_MAX)? {
        if retired_at > index && !has_waited(cx.kv, since_ms)? {
            break;
        }
        table::UNREPLICATED.delete(cx.kv, (LogIndex(retired_at), id))?;
        let Some(row) = retired(cx.kv, &id)? else { continue };
        if cx.meta.backup.needs(retired_at) && opens_what_stays(cx, &id, &row)? {
            table::AWAITS_BACKUP.put(cx.kv, (LogIndex(retired_at), id), &since_ms)?;
            table::RETIRED.put(cx.kv, id, &RetiredRow { awaits_backup: true, ..row })?;
        } else {
            mark_erasable(cx, id, row)?;
        }
    }
    Ok(Reply::Done)
}

/// Whether a restore would need the key for content that was not deleted.
///
/// An orphan's content may be in a newer backup than the restored one, or in a replaced cluster.
fn opens_what_stays(cx: &Context<'_>, id: &RetiredKeyId, row: &RetiredRow) -> KvResult<bool> {
    let is_partly_deleted = row.is_orphan
        && statements(cx, &id.chat, &row.causes)?.iter().any(|d| !d.what.ends_epochs());
    Ok(is_partly_deleted || !row.expired && successor(cx.kv, id)?.is_some())
}

fn statements(cx: &Context<'_>, chat: &ChatId, ids: &[DeletionId]) -> KvResult<Vec<Deletion>> {
    let mut found = Vec::new();
    for id in ids {
        let mandate = deletion(cx.kv, chat, id)?.and_then(|row| Mandate::read(&row.statement).ok());
        found.extend(mandate.map(|mandate| mandate.deletion().clone()));
    }
    Ok(found)
}

pub fn end_backup_waits(cx: &mut Context<'_>) -> KvResult<()> {
    for (retired_at, _, id) in backed_up(cx.kv, BATCH_ITEMS_MAX)? {
        table::AWAITS_BACKUP.delete(cx.kv, (LogIndex(retired_at), id))?;
        if let Some(row) = retired(cx.kv, &id)? {
            mark_erasable(cx, id, row)?;
        }
    }
    Ok(())
}

/// Stores the keys that a lost home split, unless they are retired already.
///
/// No move takes them along, so each keeps the policies of this time.
pub fn note_orphans(cx: &mut Context<'_>, chat: ChatId, keys: &[(EpochNo, KeyId)]) -> KvResult<()> {
    for &(epoch, key_id) in keys {
        let id = RetiredKeyId::of_content(chat, epoch, 0, key_id);
        if retired(cx.kv, &id)?.is_none() {
            let mut policies = state::recent_policies(cx.kv)?;
            policies.extend(table::ORPHAN.get(cx.kv, (chat, epoch, key_id))?.unwrap_or_default());
            table::ORPHAN.put(cx.kv, (chat, epoch, key_id), &Vec::from_iter(policies))?;
        }
    }
    Ok(())
}

/// Makes orphans of abandoned keys. Otherwise every later proof of their epoch would find them.
pub fn not_abandoned(cx: &mut Context<'_>, keys: &[KeyId]) -> KvResult<Reply> {
    if keys.len() > BATCH_ITEMS_MAX {
        return Ok(Reply::invalid("too many keys in one command"));
    }
    for key_id in keys {
        if let Some(split) = read::key_split(cx.kv, key_id)?.filter(|s| s.abandoned_ms.is_some())
            && cx.chat(&split.chat)?.is_some()
        {
            note_orphans(cx, split.chat, &[(split.epoch, *key_id)])?;
        }
    }
    Ok(Reply::Done)
}

/// Returns the orphans of one epoch, or of the whole chat.
pub fn orphans(
    cx: &Context<'_>,
    chat: &ChatId,
    epoch: Option<EpochNo>,
) -> KvResult<Vec<(EpochNo, KeyId)>> {
    let keys = match epoch {
        Some(epoch) => table::ORPHAN.under((chat, epoch)),
        None => table::ORPHAN.under(chat),
    };
    Ok(keys
        .keys(cx.kv, RECENT_KEYS_MAX)?
        .into_iter()
        .map(|(_, epoch, key_id)| (epoch, key_id))
        .collect())
}

/// Retires the orphans of one epoch, or of the whole chat. With the lost home's disks, they open records.
pub fn retire_orphans(
    cx: &mut Context<'_>,
    chat: &ChatId,
    epoch: Option<EpochNo>,
    causes: &[DeletionId],
) -> KvResult<()> {
    let Some(policy) = cx.meta.policy else { return Ok(()) };
    for (epoch, key_id) in orphans(cx, chat, epoch)? {
        let mut other_holders = Holders::new();
        let stored = table::ORPHAN.get(cx.kv, (chat, epoch, key_id))?.unwrap_or_default();
        for other in stored.into_iter().filter(|other| *other != policy) {
            other_holders.insert(other, state::custodians(cx.kv, &other)?);
        }
        table::ORPHAN.delete(cx.kv, (chat, epoch, key_id))?;
        let id = RetiredKeyId::of_content(*chat, epoch, 0, key_id);
        mark_retired(cx, id, (policy, other_holders, None), causes, true)?;
    }
    Ok(())
}

fn mark_erasable(cx: &mut Context<'_>, id: RetiredKeyId, row: RetiredRow) -> KvResult<()> {
    // Ask those without a share too: it may be in flight, and their tombstone refuses it.
    for custodian in custodians(cx, &row)? {
        table::ERASE_QUEUE.insert(cx.kv, (custodian, EraseQueue::Unanswered, id))?;
    }
    table::RETIRED.put(cx.kv, id, &RetiredRow { erasable: true, awaits_backup: false, ..row })
}

/// Stores answers. The latest one counts, because a restored custodian may hold a share again.
pub fn erased(
    cx: &mut Context<'_>,
    custodian: &CustodianId,
    answers: &[(RetiredKeyId, EraseOutcome)],
) -> KvResult<Reply> {
    if answers.len() > BATCH_ITEMS_MAX {
        return Ok(Reply::invalid("too many answers in one command"));
    }
    for (id, outcome) in answers {
        let Some(row) = retired(cx.kv, id)? else { continue };
        if !row.erasable || !custodians(cx, &row)?.contains(custodian) {
            continue;
        }
        let earlier = answer(cx.kv, &id.key_id, custodian)?;
        if let Some(queue) = EraseQueue::of(earlier.as_ref()) {
            table::ERASE_QUEUE.delete(cx.kv, (custodian, queue, id))?;
        }
        table::ERASE_ANSWER.put(cx.kv, (id.key_id, custodian), outcome)?;
        if refuses_statement(Some(outcome)) && !refuses_statement(earlier.as_ref()) {
            note_refusal(cx, id, &row)?;
        }
        if let Some(queue) = EraseQueue::of(Some(outcome)) {
            table::ERASE_QUEUE.insert(cx.kv, (custodian, queue, id))?;
        }
        if row.is_orphan
            && *outcome == REVOKED
            && let Some(epoch) = id.epoch.content()
            && follows_its_deletions(cx, id, &row)?
        {
            cancel_retirement(cx, id, &row)?;
            let policies = Vec::from_iter(row.other_holders.into_keys().chain([row.policy]));
            table::ORPHAN.put(cx.kv, (id.chat, epoch, id.key_id), &policies)?;
        }
    }
    Ok(Reply::Done)
}

/// Whether the lost home made an orphan when it had removed the content of all its deletions.
///
/// Custodians say that the key is newer than the revocation of the signing device. The lost home
/// accepted no statement of that device afterwards, and a new key leaves out all removed content.
/// It keeps the content of a deletion that is still pending.
fn follows_its_deletions(cx: &Context<'_>, id: &RetiredKeyId, row: &RetiredRow) -> KvResult<bool> {
    let mut refusing = BTreeSet::new();
    for custodian in custodians(cx, row)? {
        if answer(cx.kv, &id.key_id, &custodian)? == Some(REVOKED) {
            refusing.insert(custodian);
        }
    }
    if !read::policy(cx.kv, &row.policy)?.is_some_and(|(policy, _)| policy.satisfied_by(&refusing))
    {
        return Ok(false);
    }
    let ended_by = ended_by(cx.kv, id)?;
    let mut all = statements(cx, &id.chat, &[&row.causes[..], ended_by.as_slice()].concat())?;
    let later = later_statements(cx.kv, &id.chat, &[id.epoch].into(), 1)?;
    all.extend(later.iter().map(|mandate| mandate.deletion().clone()));
    Ok(all.iter().all(|d| d.begins_ms() < id.key_id.made_ms()))
}

/// Takes back the retirement of an orphan, so that it waits for the next deletion in its epoch.
fn cancel_retirement(cx: &mut Context<'_>, id: &RetiredKeyId, row: &RetiredRow) -> KvResult<()> {
    Timer::Retired(*id).stop(cx.kv, row.retired_ms.saturating_add(METADATA_MS_MAX))?;
    table::RETIRED.delete(cx.kv, id)?;
    for custodian in custodians(cx, row)? {
        if let Some(queue) = EraseQueue::of(answer(cx.kv, &id.key_id, &custodian)?.as_ref()) {
            table::ERASE_QUEUE.delete(cx.kv, (&custodian, queue, id))?;
        }
        table::ERASE_ANSWER.delete(cx.kv, (id.key_id, &custodian))?;
    }
    Ok(())
}

/// Keeps an epoch's newest retired key, up to `removals`, as long as a deletion that is recorded now.
///
/// A deletion's proof needs attestations for each epoch that it names, also if it replaces no key there.
pub(super) fn keep_for_proof(
    cx: &mut Context<'_>,
    chat: &ChatId,
    (epoch, removals): (EpochNo, u64),
) -> KvResult<()> {
    let epoch = KeyEpoch::Content(epoch);
    let retired = table::RETIRED.between((chat, epoch), (chat, epoch, removals));
    let Some((id, row)) = retired.reverse().first(cx.kv)? else { return Ok(()) };
    table::RETIRED.put(cx.kv, id, &RetiredRow { needed_ms: cx.now, ..row })
}

/// Returns when a deletion last needed a retired key for its proof.
///
/// A key that no custodian has received proves nothing. If [`keep_for_proof`] has chosen such a key,
/// the proof needs an older one. That function cannot tell, because the attestations may come later.
fn last_needed_ms(cx: &Context<'_>, id: &RetiredKeyId, row: &RetiredRow) -> KvResult<WallMs> {
    let mut needed_ms = row.needed_ms;
    let newer = table::RETIRED.under((id.chat, id.epoch)).after(id);
    for id in newer.keys(cx.kv, UNUSED_KEYS_MAX)? {
        let answers = table::ERASE_ANSWER.under(id.key_id).values(cx.kv, BATCH_ITEMS_MAX)?;
        if answers.iter().any(|a| matches!(a, EraseOutcome::Destroyed(a) if a.policy.is_some())) {
            break;
        }
        let kept = retired(cx.kv, &id)?.filter(|row| row.needed_ms > row.retired_ms);
        needed_ms = needed_ms.max(kept.map_or(0, |row| row.needed_ms));
    }
    Ok(needed_ms)
}

/// Removes the rows of a key that was last needed a year ago, and with the last one an ended epoch's.
///
/// A key that is not purged stays, without its causes, because later deletions must still report it.
pub fn forget(cx: &mut Context<'_>, id: RetiredKeyId) -> KvResult<()> {
    let Some(row) = retired(cx.kv, &id)? else { return Ok(()) };
    let RetiredKeyId { chat, epoch, key_id, .. } = id;
    if let Some(epoch) = epoch.content()
        && read::epoch(cx.kv, &chat, epoch)?.is_some_and(|row| row.key_id == key_id)
    {
        cx.put_rekey(&chat, epoch, &RekeyRow { ended_by: None, ..cx.rekey(&chat, epoch)? })?;
    }
    let custodians = custodians(cx, &row)?;
    let mut is_purged = true;
    for custodian in &custodians {
        is_purged &= EraseQueue::of(answer(cx.kv, &key_id, custodian)?.as_ref()).is_none();
    }
    // A held chat can have very many unpurged keys, and each comes here once a day.
    let needed_ms = if is_purged { last_needed_ms(cx, &id, &row)? } else { row.needed_ms };
    let needed_until_ms = needed_ms.saturating_add(METADATA_MS_MAX);
    if !is_purged || cx.now < needed_until_ms {
        table::RETIRED.put(cx.kv, id, &RetiredRow { causes: Vec::new(), ..row })?;
        let next_ms = needed_until_ms.max(cx.now.saturating_add(RECHECK_MS));
        return Timer::Retired(id).start(cx.kv, next_ms);
    }
    let retired_keys = table::RETIRED.under((chat, epoch)).keys(cx.kv, 2)?;
    if retired_keys.len() == 1
        && let Some(epoch) = epoch.content()
        && read::current_key(cx.kv, &chat, epoch)?.is_none()
    {
        table::EPOCH.delete(cx.kv, (chat, epoch))?;
        table::REKEY.delete(cx.kv, (chat, epoch))?;
    }
    for custodian in &custodians {
        table::ERASE_ANSWER.delete(cx.kv, (key_id, custodian))?;
    }
    table::KEY_SPLIT.delete(cx.kv, key_id)?;
    table::RETIRED.delete(cx.kv, id)
}
