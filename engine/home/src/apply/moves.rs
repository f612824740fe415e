//! Applies the steps of a move, and changes of the policy.

use crate::apply::context::Context;
use crate::apply::epochs;
use crate::command::{MoveStep, Reply, SetPolicy, StartMove, SwitchBatch};
use crate::limits::{BATCH_ITEMS_MAX, POLICY_BYTES_MAX};
use crate::moves::rows::{FINDINGS_MAX, MoveRow, OldShares, OldSharesRow};
use crate::moves::state;
use crate::rows::{EpochRow, KvResult, LeafRow, LeafState, MoveMark, PolicyRow, SplitRow, table};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, PolicyId, StatementHash};
use quorate_protocol::peer::{ChainId, KeyRef};
use quorate_protocol::reshare::{Generation, MovedKey, RetireRequest};
use std::collections::BTreeSet;

/// Receipts that are searched for those of a lost custodian.
const UNPROVEN_MAX: usize = 65_536;

fn parse(canonical: &[u8]) -> Result<Policy, Reply> {
    if canonical.len() > POLICY_BYTES_MAX {
        return Err(Reply::invalid("the policy is too large"));
    }
    Policy::from_canonical(canonical)
        .map_err(|e| Reply::invalid(format!("the policy is refused: {e}")))
}

fn use_policy(cx: &mut Context<'_>, id: PolicyId, c: SetPolicy) -> KvResult<Reply> {
    cx.meta.policy = Some(id);
    let row = PolicyRow { canonical: c.canonical, margins: c.margins };
    table::POLICY.put(cx.kv, id, &row).map(|()| Reply::Done)
}

/// Sets a shard's first policy. Only a move or a restore changes it.
pub(super) fn set_policy(cx: &mut Context<'_>, c: SetPolicy) -> KvResult<Reply> {
    let id = match parse(&c.canonical) {
        Ok(policy) => policy.id(),
        Err(reply) => return Ok(reply),
    };
    if cx.meta.policy.is_some() {
        return Ok(Reply::Done);
    }
    use_policy(cx, id, c)
}

/// Stores the policy that [`adopt_policy`] will bring into use.
pub(super) fn expect_policy(cx: &mut Context<'_>, c: SetPolicy) -> KvResult<Reply> {
    let id = match parse(&c.canonical) {
        Ok(policy) => policy.id(),
        Err(reply) => return Ok(reply),
    };
    let is_replaced = state::latest(cx.kv)?.is_some_and(|job| job.replaced.contains(&id));
    if !is_replaced && cx.meta.policy != Some(id) {
        cx.meta.backup.expected_policy = Some(id);
        table::POLICY.put(cx.kv, id, &PolicyRow { canonical: c.canonical, margins: c.margins })?;
    }
    Ok(Reply::Done)
}

/// Notes that the restored keys may have shares under this policy, until they move again.
pub(super) fn note_missed_policy(cx: &mut Context<'_>, c: SetPolicy) -> KvResult<Reply> {
    let id = match parse(&c.canonical) {
        Ok(policy) => policy.id(),
        Err(reply) => return Ok(reply),
    };
    table::POLICY.put(cx.kv, id, &PolicyRow { canonical: c.canonical, margins: c.margins })?;
    // If the backup has an unfinished move to this policy, that move is enough to find the shares.
    let number = state::last_move_outside(cx.kv, id)?.unwrap_or(cx.meta.move_number);
    table::MISSED_POLICY.put(cx.kv, id, &(cx.now, number)).map(|()| Reply::Done)
}

/// Removes the missed policies that all keys have left.
///
/// They would count again for any key that a later move has to give up.
fn forget_missed_policies(cx: &mut Context<'_>) -> KvResult<()> {
    let in_use = state::missed_policies_in_use(cx.kv)?;
    let mut unused = state::missed_policies(cx.kv)?.into_iter().filter(|id| !in_use.contains(id));
    unused.try_for_each(|id| table::MISSED_POLICY.delete(cx.kv, id))
}

/// Lets a restore bring back a policy that a move has replaced.
pub(super) fn readopt(cx: &mut Context<'_>, policy: PolicyId) -> KvResult<()> {
    let Some(mut job) = state::latest(cx.kv)? else { return Ok(()) };
    job.replaced.remove(&policy);
    table::MOVE.put(cx.kv, (), &job)
}

/// Gives a restored shard today's policy, unless one of its moves has replaced that.
///
/// An unfinished move gets the new target too, or it would bring keys back to former custodians.
pub(super) fn adopt_policy(cx: &mut Context<'_>, policy: SetPolicy) -> KvResult<Reply> {
    let today = match parse(&policy.canonical) {
        Ok(today) => today,
        Err(reply) => return Ok(reply),
    };
    cx.meta.backup.expected_policy = None;
    match state::latest(cx.kv)? {
        Some(job) if job.replaced.contains(&today.id()) => Ok(Reply::Done),
        Some(job) if job.to != today.id() && state::progress(cx.kv)?.remaining > 0 => {
            // The id only has to differ from the restored one, and to be the same in all shards.
            let (id, text) = (!job.start.id, today.to_string());
            start(cx, StartMove { id, policy, text, ..job.start.clone() }, Some(job))
        }
        _ => use_policy(cx, today.id(), policy),
    }
}

pub(super) fn step(cx: &mut Context<'_>, step: MoveStep) -> KvResult<Reply> {
    let latest = state::latest(cx.kv)?;
    let (step, mut job) = match (step, latest) {
        (MoveStep::Start(c), latest) => {
            forget_missed_policies(cx)?;
            return start(cx, c, latest);
        }
        (_, None) => return Ok(Reply::NotFound),
        (step, Some(job)) => (step, job),
    };
    let number = cx.meta.move_number;
    match step {
        MoveStep::Pace(pace) => {
            job.paused = pace.paused;
            job.start.keys_per_second = pace.keys_per_second.unwrap_or(job.start.keys_per_second);
        }
        MoveStep::Attempt(policy) if policy == job.to => _ = job.attempted.insert(policy),
        MoveStep::Switch(c) if c.move_number == number && !job.paused => {
            if !switch(cx, &mut job, *c)? {
                return Ok(Reply::invalid("the batch does not fit the move"));
            }
        }
        MoveStep::Skip { move_number, keys } if move_number == number => {
            update_all(cx, &keys, |row| {
                row.history.mark = MoveMark { move_number, unmovable: true };
            })?;
        }
        MoveStep::Proven(keys) => update_all(cx, &keys, |row| {
            row.history.fallback.take_if(|old| old.generation < row.history.generation);
        })?,
        // The fallback stays, because a batch that was dealt from the wrong shares may be under way.
        MoveStep::Revert { key, opened } => update_all(cx, &[key], |row| {
            if let Some(SplitRow { policy, generation, leaves }) = row.history.fallback.clone() {
                (row.policy, row.history.generation, row.leaves) = (policy, generation, leaves);
                (row.history.mark, row.history.opened) = (MoveMark::default(), Some(opened));
            }
        })?,
        MoveStep::Retired(answers) => {
            for (custodian, batch, left) in answers.into_iter().take(BATCH_ITEMS_MAX) {
                retired(cx, custodian, batch, left.map_or(OldShares::Lost, OldShares::Only))?;
            }
        }
        MoveStep::Finding(text) if job.findings.len() < FINDINGS_MAX => {
            _ = job.findings.insert(text)
        }
        _ => return Ok(Reply::invalid("the move was paused or replaced")),
    }
    table::MOVE.put(cx.kv, (), &job).map(|()| Reply::Done)
}

fn start(cx: &mut Context<'_>, mut start: StartMove, latest: Option<MoveRow>) -> KvResult<Reply> {
    let policy = match parse(&start.policy.canonical) {
        Ok(policy) => policy,
        Err(reply) => return Ok(reply),
    };
    let (to, previous, progress) = (policy.id(), cx.meta.policy, state::progress(cx.kv)?);
    start.lost = &(&start.lost | &progress.lost) - &policy.custodians();
    let is_complete = progress.remaining == 0;
    let repeats = is_complete && (start.refresh || progress.unmovable > 0);
    let job = match latest {
        Some(job) if job.start.id == start.id => return Ok(Reply::Done),
        Some(job) if (job.to, previous) == (to, Some(to)) && !repeats => {
            MoveRow { start, paused: false, ..job }
        }
        latest => {
            cx.meta.move_number += 1;
            cx.meta.backup.missed_move = false;
            let earlier = latest.iter().flat_map(|job| job.replaced.iter().copied());
            let replaced = earlier.chain(previous).filter(|id| *id != to).collect();
            let unfinished = latest.filter(|_| !is_complete || progress.unmovable > 0);
            let attempted = unfinished.map(|job| job.attempted).unwrap_or_default();
            let (paused, moved, cursor, findings) = Default::default();
            let started_ms = cx.now;
            MoveRow {
                start,
                started_ms,
                to,
                previous,
                attempted,
                replaced,
                paused,
                moved,
                cursor,
                findings,
            }
        }
    };
    // A lost custodian proves no receipt any more. Its receipts stay in the journal.
    for custodian in &job.start.lost {
        for key in table::UNPROVEN.all().keys(cx.kv, UNPROVEN_MAX)? {
            if key.1 == *custodian {
                table::UNPROVEN.delete(cx.kv, &key)?;
            }
        }
    }
    table::MOVE.put(cx.kv, (), &job)?;
    use_policy(cx, to, job.start.policy)
}

/// Changes those of `keys` that are live and still have the named generation.
fn update_all(
    cx: &mut Context<'_>,
    keys: &[MovedKey],
    change: impl Fn(&mut EpochRow),
) -> KvResult<()> {
    for key in keys.iter().take(BATCH_ITEMS_MAX) {
        let row = state::live_split(cx.kv, key)?;
        let Some(mut row) = row.filter(|row| row.history.generation == key.generation) else {
            continue;
        };
        release(cx, &row)?;
        change(&mut row);
        cx.count_key(&row, 1)?;
        state::put_split(cx.kv, key, &row)?;
    }
    Ok(())
}

/// Stops counting a key, and has the old shares that were kept for it reconsidered.
pub(super) fn release(cx: &mut Context<'_>, row: &EpochRow) -> KvResult<()> {
    for &batch in row.history.batches.iter().filter(|b| row.history.needs_shares_before(**b)) {
        let old = state::old_shares(cx.kv, batch)?.unwrap_or_default();
        enqueue(cx, batch, &old)?;
    }
    cx.count_key(row, -1)
}

fn enqueue(cx: &mut Context<'_>, batch: Generation, old: &OldSharesRow) -> KvResult<()> {
    let mut asked = old.holders.iter().filter(|(_, held)| **held != OldShares::Lost);
    asked.try_for_each(|(custodian, _)| {
        table::RETIRE_QUEUE.put(cx.kv, (custodian, batch), custodian)
    })
}

/// Makes readers use a batch's new shares. Returns false, without a change, if it is malformed.
fn switch(cx: &mut Context<'_>, job: &mut MoveRow, c: SwitchBatch) -> KvResult<bool> {
    let SwitchBatch { move_number, batch, confirmations, commitments, cursor, is_doubtful } = c;
    let (Ok(from), Ok(to)) = (parse(&batch.from), parse(&batch.to)) else { return Ok(false) };
    let (generation, receivers) = (batch.generation, to.structure().leaves());
    let fits = to.id() == job.to
        && batch.keys.len() <= BATCH_ITEMS_MAX
        && confirmations.iter().map(|c| &c.custodian).eq(receivers.iter().copied())
        && commitments.len() == receivers.len()
        && commitments.iter().all(|of_one| of_one.len() == 32 * batch.keys.len())
        && state::old_shares(cx.kv, generation)?.is_none();
    if !fits {
        return Ok(false);
    }
    let is_redundant = confirmations.iter().all(|c| c.body.transcript.is_redundant(&from));
    let (mut policies, mut keep) = (&job.attempted | &[from.id(), job.to].into(), BTreeSet::new());
    for (n, key) in batch.keys.iter().enumerate() {
        let Some(mut row) = state::live_split(cx.kv, key)? else { continue };
        // A restored row is older than what was dealt. A newer one means that the batch is stale.
        let is_source = (row.history.generation..generation).contains(&key.generation);
        if is_source && row.is_unmoved(move_number) {
            let leaf = |(custodian, of_one): (&&CustodianId, &serde_bytes::ByteBuf)| {
                let (custodian, commitment) = ((*custodian).clone(), of_one.as_chunks().0[n]);
                LeafRow { custodian, commitment, session: None, state: LeafState::Acked }
            };
            let leaves = receivers.iter().zip(&commitments).map(leaf).collect();
            policies.extend(state::missed_policies_of(cx.kv, &row)?);
            let former =
                replace_split(cx, key, &mut row, SplitRow { policy: job.to, generation, leaves })?;
            policies.insert(former.policy);
            row.history.former_policies.extend(policies.iter().filter(|id| **id != job.to));
            if !is_redundant || is_doubtful {
                row.history.fallback.get_or_insert(former);
            }
            cx.count_key(&row, 1)?;
            state::put_split(cx.kv, key, &row)?;
            job.moved += 1;
        }
        keep.extend(row.history.needs_shares_before(generation).then_some(key.key_id));
    }
    let mut old = OldSharesRow { policies, ..OldSharesRow::default() };
    for policy in &old.policies {
        old.holders
            .extend(state::custodians(cx.kv, policy)?.into_iter().map(|c| (c, OldShares::All)));
    }
    if keep.len() < batch.keys.len() {
        enqueue(cx, generation, &old)?;
    }
    job.cursor = cursor;
    let request = RetireRequest { batch, confirmations, keep, opened: !is_redundant };
    table::RETIRE_REQUEST.put(cx.kv, generation, &request)?;
    table::OLD_SHARES.put(cx.kv, generation, &old).map(|()| true)
}

/// Puts `new` into the row, and returns what it replaces.
fn replace_split(
    cx: &mut Context<'_>,
    key: &MovedKey,
    row: &mut EpochRow,
    new: SplitRow,
) -> KvResult<SplitRow> {
    release(cx, row)?;
    let key_ref = KeyRef { chat: key.chat, key_id: key.key_id };
    epochs::stop_delivery(cx, &key_ref, key.epoch, row, &BTreeSet::new())?;
    // A new custodian believes no single peer, so one dealer could hide the chat from it.
    for LeafRow { custodian, .. } in &new.leaves {
        let queued = (custodian, ChainId::Chat(key.chat));
        let is_new = row.leaves.iter().all(|old| old.custodian != *custodian);
        if is_new && !table::UNDELIVERED.contains(cx.kv, queued)? {
            table::UNDELIVERED.put(cx.kv, queued, &StatementHash([0; 32]))?;
        }
    }
    for batch in std::mem::replace(&mut row.history.batches, vec![new.generation]) {
        row.history.batches.extend(table::OLD_SHARES.contains(cx.kv, batch)?.then_some(batch));
    }
    (row.history.mark, row.history.opened) = (MoveMark::reached(cx.meta.move_number), None);
    Ok(SplitRow {
        policy: std::mem::replace(&mut row.policy, new.policy),
        generation: std::mem::replace(&mut row.history.generation, new.generation),
        leaves: std::mem::replace(&mut row.leaves, new.leaves),
    })
}

fn retired(
    cx: &mut Context<'_>,
    custodian: CustodianId,
    batch: Generation,
    left: OldShares,
) -> KvResult<()> {
    let mut old = state::old_shares(cx.kv, batch)?.unwrap_or_default();
    if old.holders.remove(&custodian).is_none() {
        return Ok(());
    }
    let is_answered = match &left {
        OldShares::Only(keys) if !keys.is_empty() => {
            state::retire_request(cx.kv, batch)?.is_none_or(|request| keys.is_subset(&request.keep))
        }
        _ => true,
    };
    if is_answered {
        table::RETIRE_QUEUE.delete(cx.kv, (&custodian, batch))?;
    }
    if left != OldShares::Only(BTreeSet::new()) {
        old.holders.insert(custodian, left);
    }
    if old.holders.values().all(|held| *held == OldShares::Lost) {
        table::RETIRE_REQUEST.delete(cx.kv, batch)?;
    }
    if old.holders.is_empty() {
        table::OLD_SHARES.delete(cx.kv, batch)
    } else {
        table::OLD_SHARES.put(cx.kv, batch, &old)
    }
}
