//! The rows of a move, and queries on them.

use super::rows::{HolderClass, Holders, KeyClass, MoveRow, OldShares, OldSharesRow};
use crate::deletion::admin_list::admin_key_id;
use crate::limits::BATCH_ITEMS_MAX;
use crate::read;
use crate::rows::{EpochRow, KvResult, MoveMark, table};
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{ChatId, CustodianId, EpochNo, KeyEpoch, KeyId, PolicyId, WallMs};
use quorate_protocol::api::moves::{MoveProgress, MoveState};
use quorate_protocol::reshare::{Generation, MovedKey, RetireRequest};
use std::collections::BTreeSet;

const CLASSES_MAX: usize = 4096;

/// Writes an epoch's row, and counts its key. Nothing else may write such a row.
pub(crate) fn put_epoch(kv: &mut dyn Kv, key: (ChatId, EpochNo), row: &EpochRow) -> KvResult<()> {
    let before = table::EPOCH.get(kv, key)?.and_then(|row| HolderClass::of(&row));
    let after = HolderClass::of(row);
    if before != after {
        for (class, change) in [(before, -1), (after, 1)] {
            let Some(class) = class else { continue };
            match table::HOLDER_COUNT.get(kv, &class)?.unwrap_or(0).saturating_add_signed(change) {
                0 => table::HOLDER_COUNT.delete(kv, &class)?,
                count => table::HOLDER_COUNT.put(kv, &class, &count)?,
            }
        }
    }
    table::EPOCH.put(kv, key, row)
}

/// Writes the row of an epoch's key or of an admin key.
pub(crate) fn put_split(kv: &mut dyn Kv, key: &MovedKey, row: &EpochRow) -> KvResult<()> {
    match key.epoch {
        KeyEpoch::Content(epoch) => put_epoch(kv, (key.chat, epoch), row),
        KeyEpoch::Admin(epoch) => {
            table::ADMIN_KEY.put(kv, admin_key_id(key.chat, epoch, key.key_id), row)
        }
    }
}

pub fn describe(chat: ChatId, epoch: KeyEpoch, row: &EpochRow) -> MovedKey {
    let (origin, generation) = (row.history.origin, row.history.generation);
    let EpochRow { key_id, terms, expires_ms, .. } = *row;
    MovedKey { chat, epoch, key_id, terms, expires_ms, origin, generation }
}

/// Returns the row of a key that is not retired.
pub fn live_split(kv: &dyn KvRead, key: &MovedKey) -> KvResult<Option<EpochRow>> {
    live_row(kv, &key.chat, key.epoch, &key.key_id)
}

fn live_row(
    kv: &dyn KvRead,
    chat: &ChatId,
    epoch: KeyEpoch,
    key_id: &KeyId,
) -> KvResult<Option<EpochRow>> {
    let row = match epoch {
        KeyEpoch::Content(epoch) => table::EPOCH.get(kv, (chat, epoch))?,
        KeyEpoch::Admin(epoch) => table::ADMIN_KEY.get(kv, admin_key_id(*chat, epoch, *key_id))?,
    };
    Ok(row.filter(|row| row.key_id == *key_id && !row.ended))
}

pub fn latest(kv: &dyn KvRead) -> KvResult<Option<MoveRow>> {
    table::MOVE.get(kv, ())
}

pub fn key_counts(kv: &dyn KvRead) -> KvResult<Vec<(KeyClass, u64)>> {
    table::KEY_COUNT.all().rows(kv, CLASSES_MAX)
}

/// Returns the live ones of the next `limit` keys. `cursor` is empty at the start and the end.
///
/// Custodians store shares in the order of key ids. In any other order, each key of a large
/// deployment would make every custodian read and write another page, three times.
pub fn next_splits(
    kv: &dyn KvRead,
    cursor: &mut Vec<u8>,
    limit: usize,
) -> KvResult<Vec<(MovedKey, EpochRow)>> {
    let (mut found, mut last) = (Vec::new(), None);
    for (key_id, row) in table::KEY_SPLIT.all().after_stored(cursor).rows(kv, limit)? {
        found.push((row.chat, KeyEpoch::Content(row.epoch), key_id));
        last = (found.len() == limit).then(|| table::KEY_SPLIT.key(key_id));
    }
    if found.len() < limit {
        const { assert!(table::KEY_SPLIT.id.number < table::ADMIN_KEY.id.number) };
        for id in table::ADMIN_KEY.all().after_stored(cursor).keys(kv, limit - found.len())? {
            found.push((id.chat, id.epoch, id.key_id));
            last = (found.len() == limit).then(|| table::ADMIN_KEY.key(id));
        }
    }
    *cursor = last.unwrap_or_default();
    let mut live = Vec::new();
    for (chat, epoch, key_id) in found {
        let row = live_row(kv, &chat, epoch, &key_id)?;
        live.extend(row.map(|row| (describe(chat, epoch, &row), row)));
    }
    Ok(live)
}

/// Lists the batches whose old shares a custodian must be asked to destroy, after `after`.
pub fn retire_queue(
    kv: &dyn KvRead,
    custodian: &CustodianId,
    after: Generation,
    limit: usize,
) -> KvResult<Vec<Generation>> {
    let keys = table::RETIRE_QUEUE.under(custodian).after((custodian, after)).keys(kv, limit)?;
    Ok(keys.into_iter().map(|(_, batch)| batch).collect())
}

/// Lists the custodians whose queue is not empty.
pub fn retiring(kv: &dyn KvRead) -> KvResult<Vec<CustodianId>> {
    let (mut rest, mut found) = (table::RETIRE_QUEUE.all(), Vec::new());
    while let Some((_, custodian)) = rest.first(kv)? {
        rest = rest.after((&custodian, Generation::MAX));
        found.push(custodian);
    }
    Ok(found)
}

/// Returns the request to destroy those old shares of a batch that are no longer needed.
pub fn retire_request(kv: &dyn KvRead, batch: Generation) -> KvResult<Option<RetireRequest>> {
    let stored = table::RETIRE_REQUEST.get(kv, batch)?;
    let Some(mut request) = stored else { return Ok(None) };
    for key in &request.batch.keys {
        let is_needed = |row: EpochRow| row.history.needs_shares_before(batch);
        if request.keep.contains(&key.key_id) && !live_split(kv, key)?.is_some_and(is_needed) {
            request.keep.remove(&key.key_id);
        }
    }
    Ok(Some(request))
}

pub(crate) fn old_shares(kv: &dyn KvRead, batch: Generation) -> KvResult<Option<OldSharesRow>> {
    table::OLD_SHARES.get(kv, batch)
}

pub(crate) fn custodians(kv: &dyn KvRead, policy: &PolicyId) -> KvResult<BTreeSet<CustodianId>> {
    Ok(read::policy(kv, policy)?.map(|(policy, _)| policy.custodians()).unwrap_or_default())
}

/// Returns the last move that can have moved a key whose row names another policy, if there is one.
pub(crate) fn last_move_outside(kv: &dyn KvRead, policy: PolicyId) -> KvResult<Option<u32>> {
    let others = key_counts(kv)?.into_iter().filter(|(class, _)| class.policy != policy);
    let last_move = |mark: MoveMark| mark.move_number.saturating_sub(mark.unmovable.into());
    Ok(others.map(|(class, _)| last_move(class.mark)).max())
}

/// Returns the policies to which a lost home may have moved keys after the restored backup.
pub fn missed_policies(kv: &dyn KvRead) -> KvResult<Vec<PolicyId>> {
    table::MISSED_POLICY.all().keys(kv, BATCH_ITEMS_MAX)
}

/// Returns those [`missed_policies`] under which a key may have shares that its row does not show.
pub(crate) fn missed_policies_of(kv: &dyn KvRead, row: &EpochRow) -> KvResult<Vec<PolicyId>> {
    missed_policies_at(kv, row.history.mark, row.key_id.made_ms())
}

/// Returns the [`missed_policies`] of any key with this mark that was made at `made_ms` or later.
pub fn missed_policies_at(
    kv: &dyn KvRead,
    MoveMark { move_number, unmovable }: MoveMark,
    made_ms: WallMs,
) -> KvResult<Vec<PolicyId>> {
    let mut all = table::MISSED_POLICY.all().rows(kv, BATCH_ITEMS_MAX)?;
    all.retain(|(_, (restored_ms, number))| {
        made_ms < *restored_ms && (move_number <= *number || unmovable)
    });
    Ok(all.into_iter().map(|(id, _)| id).collect())
}

/// Returns those [`missed_policies`] under which any live key may still have its shares.
pub fn missed_policies_in_use(kv: &dyn KvRead) -> KvResult<BTreeSet<PolicyId>> {
    let mut all = BTreeSet::new();
    for (class, _) in key_counts(kv)? {
        all.extend(missed_policies_at(kv, class.mark, 0)?);
    }
    Ok(all)
}

/// Whether shares may have moved after the restored backup, and no move has begun since.
pub fn needs_refresh(kv: &dyn KvRead) -> KvResult<bool> {
    let meta = read::meta(kv)?;
    let missed = missed_policies_at(kv, MoveMark::reached(meta.move_number), 0)?;
    Ok(meta.backup.missed_move || !missed.is_empty())
}

/// Returns the policies under which a recent key without a row may have shares.
pub(crate) fn recent_policies(kv: &dyn KvRead) -> KvResult<BTreeSet<PolicyId>> {
    let meta = read::meta(kv)?;
    let mut all = BTreeSet::from_iter(meta.policy.into_iter().chain(meta.backup.expected_policy));
    if progress(kv)?.remaining > 0 {
        all.extend(latest(kv)?.and_then(|job| job.previous));
    }
    if meta.backup.phase.is_restoring() {
        all.extend(missed_policies(kv)?);
    }
    Ok(all)
}

/// Returns who may hold shares of a key under other policies than that of its row.
pub fn other_holders(kv: &dyn KvRead, row: &EpochRow) -> KvResult<Holders> {
    let former = row.history.former_policies.iter().map(|id| (*id, BTreeSet::new()));
    let (meta, mut all) = (read::meta(kv)?, Holders::from_iter(former));
    for batch in &row.history.batches {
        let mut old = old_shares(kv, *batch)?.unwrap_or_default();
        old.holders
            .retain(|_, held| !matches!(held, OldShares::Only(k) if !k.contains(&row.key_id)));
        for policy in old.policies {
            let holders = custodians(kv, &policy)?.into_iter();
            all.entry(policy).or_default().extend(holders.filter(|c| old.holders.contains_key(c)));
        }
    }
    // After a restore, a key may have moved to the current policy without a trace in this state.
    let mut targets =
        BTreeSet::from_iter(meta.policy.into_iter().chain(meta.backup.expected_policy));
    targets.extend(missed_policies_of(kv, row)?);
    if row.history.mark != MoveMark::reached(meta.move_number) {
        // Dealers also attest the target of a move that was replaced before it stored anything.
        let jobs = latest(kv)?.into_iter();
        targets.extend(jobs.flat_map(|job| job.attempted.into_iter().chain(job.previous)));
    }
    for policy in targets.into_iter().filter(|policy| *policy != row.policy) {
        all.insert(policy, custodians(kv, &policy)?);
    }
    all.remove(&row.policy);
    Ok(all)
}

/// Returns the policies of unmovable keys and of old shares that may still exist.
///
/// While any batch has old shares, this names all replaced policies, to avoid reading every batch.
pub fn policies_with_old_shares(kv: &dyn KvRead) -> KvResult<BTreeSet<PolicyId>> {
    let unmovable = key_counts(kv)?.into_iter().filter(|(class, _)| class.mark.unmovable);
    let mut all = BTreeSet::from_iter(unmovable.map(|(class, _)| class.policy));
    let oldest = table::RETIRE_REQUEST.all().keys(kv, 1)?;
    if let Some(&batch) = oldest.first() {
        all.extend(old_shares(kv, batch)?.unwrap_or_default().policies);
        all.extend(latest(kv)?.into_iter().flat_map(|job| job.replaced));
    }
    Ok(all)
}

/// Returns the policies of the preserved keys that the holders of their chats can still open.
fn preserved_policies(kv: &dyn KvRead) -> KvResult<BTreeSet<PolicyId>> {
    let (mut rows, mut found) = (table::HOLD.all(), BTreeSet::new());
    while let page = rows.next_page(kv, BATCH_ITEMS_MAX)?
        && !page.is_empty()
    {
        for (_, row) in page {
            for id in &row.policies - &found {
                let policy = read::policy(kv, &id)?;
                found.extend(policy.filter(|(p, _)| p.satisfied_by(&row.holders)).map(|_| id));
            }
        }
    }
    Ok(found)
}

/// Returns the custodians that keys or the latest move depend on, except those declared lost.
///
/// While a key is unproven, all known policies count, to avoid reading every key.
pub fn needed_custodians(kv: &dyn KvRead) -> KvResult<BTreeSet<CustodianId>> {
    let lost = latest(kv)?.map(|job| job.start.lost).unwrap_or_default();
    // No move takes along the keys that a legal hold has preserved.
    let mut policies = preserved_policies(kv)?;
    policies.extend(read::meta(kv)?.policy);
    policies.extend(missed_policies_in_use(kv)?);
    for (class, _) in key_counts(kv)? {
        policies.insert(class.policy);
        if class.unproven {
            policies.extend(table::POLICY.all().keys(kv, CLASSES_MAX)?);
        }
    }
    let mut needed = BTreeSet::from_iter(retiring(kv)?);
    for policy in &policies {
        needed.extend(custodians(kv, policy)?);
    }
    Ok(&needed - &lost)
}

/// Reports the latest move, without [`needed_custodians`] and what only the leader knows.
pub fn progress(kv: &dyn KvRead) -> KvResult<MoveProgress> {
    let Some(MoveRow { start, paused, moved, findings, .. }) = latest(kv)? else {
        return Ok(MoveProgress::default());
    };
    let (number, counts) = (read::meta(kv)?.move_number, key_counts(kv)?);
    let count = |which: &dyn Fn(&KeyClass) -> bool| -> u64 {
        counts.iter().filter(|(class, _)| which(class)).map(|(_, count)| count).sum()
    };
    let (remaining, retiring) = (count(&|c| c.mark.move_number < number), retiring(kv)?);
    let state = match (remaining, retiring.len()) {
        (0, 0) => MoveState::Finished,
        _ if paused => MoveState::Paused,
        (0, _) => MoveState::Retiring,
        _ => MoveState::Moving,
    };
    let awaited = retiring.iter().filter(|_| state == MoveState::Retiring);
    Ok(MoveProgress {
        state,
        policy: start.text,
        moved,
        remaining,
        unproven: count(&|c| c.unproven),
        unmovable: count(&|c| c.mark == MoveMark { move_number: number, unmovable: true }),
        seconds_left: None,
        lost: start.lost,
        needed: BTreeSet::new(),
        waits_for: awaited.map(|c| format!("{c} has not destroyed all its old shares")).collect(),
        findings,
    })
}
