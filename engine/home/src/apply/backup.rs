//! Records backups, and builds a shard from one. [`crate::backup`] describes the steps.

use super::deletions::lost_epochs::{
    add_lost_epochs, has_key, retire_late_orphans, retire_lost_epochs,
};
use crate::apply::context::Context;
use crate::apply::deletions::{
    Checked, carry_out, erasure, holds, id_of, pending, rekey, remove, rounds,
};
use crate::apply::{accounts, epochs, files, members, moves, objects, register, services};
use crate::backup::compare::{is_repeated, unknown_keys};
use crate::backup::{has_skipped_rows, restore_row, restore_time};
use crate::command::{BackupStep, Reply, RestoreStep, ServiceChange};
use crate::deletion::list::candidates;
use crate::deletion::pending::is_shared;
use crate::deletion::plan::{self, Plan, Selection};
use crate::deletion::read::deletion;
use crate::objects::{ObjectRef, UploadStep};
use crate::read;
use crate::rows::rules::Backup;
use crate::rows::rules::LogIndex;
use crate::rows::{BackupState, Incarnation, KvResult, Meta, RestoreRow, ShardPhase, table};
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::deletion::{Deletion, DeletionScope, Mandate};
use quorate_authz::service::service_id;
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::kv::Kv;
use quorate_core::types::table::{Declared, level};
use quorate_core::types::{ChatId, EpochNo, KeyId, MessageId, PROFILE_EPOCH, WallMs, codec};
use quorate_protocol::api::register::{BACKUP_GAP_MS, HomeEvent};
use quorate_protocol::backup::{BACKUP_VERSION, ChatLoss, ChunkName, PartRows, REMOVED_ROW};
use quorate_protocol::binary::Binary;
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;

/// Skipped chunks, and headers of large records, that one command checks.
const SKIPPED_ROWS_MAX: usize = 256;

pub(super) fn step(cx: &mut Context<'_>, step: BackupStep) -> KvResult<Reply> {
    let (state, mut event) = (&mut cx.meta.backup, None);
    match step {
        BackupStep::Restore(backup_ms, step) => return restore(cx, backup_ms, step),
        BackupStep::Begun { at_ms } => {
            (state.begun_ms, state.first_ms) = (Some(at_ms), state.first_ms.or(Some(at_ms)))
        }
        BackupStep::Completed { begun_ms, .. } if state.begun_ms != Some(begun_ms) => {
            return Ok(Reply::invalid("another backup has begun meanwhile; run one at a time"));
        }
        BackupStep::Completed { at_ms, index, .. } => {
            event = match state.newest.replace((at_ms, index)) {
                None => Some(HomeEvent::BackupsBegun),
                Some((from_ms, _)) => (at_ms.saturating_sub(from_ms) > BACKUP_GAP_MS)
                    .then_some(HomeEvent::BackupGap { from_ms, to_ms: at_ms }),
            };
        }
        BackupStep::Incarnation(change) => {
            let before = Incarnation::read(cx.kv)?;
            // The other cluster's deletions name other messages, so no restore may repeat them.
            if change.won > before.won && !state.phase.is_restoring() {
                state.restored_ms = cx.now;
                event = Some(HomeEvent::Takeover { number: change.won, backup_ms: None });
            }
            // Another cluster came in between, so the chats that were compared may have changed.
            if state.phase.is_restoring() && change.won > before.won.saturating_add(1) {
                table::COMPARED_UNTIL.delete(cx.kv, ())?;
            }
            table::INCARNATION.put(cx.kv, (), &before.merge(change))?;
        }
        BackupStep::Disable => {
            event = state.newest.map(|_| HomeEvent::BackupsDisabled);
            (state.begun_ms, state.newest) = (None, None);
        }
        BackupStep::EndWaits => erasure::end_backup_waits(cx)?,
        BackupStep::Orphans(chat, keys) => {
            // The home serves users meanwhile, so only `apply` knows which keys are its own.
            let keys = unknown_keys(cx.kv, keys)?;
            if cx.chat(&chat)?.is_some() || read::cleared(cx.kv, &chat)?.is_some() {
                erasure::note_orphans(cx, chat, &keys)?;
                retire_late_orphans(cx, &chat)?;
            }
        }
        BackupStep::Found { .. } if state.phase != ShardPhase::Forming => {}
        BackupStep::Found { awaits_restore: true } => state.phase = ShardPhase::AwaitsRestore,
        BackupStep::Found { awaits_restore: false } => state.phase = ShardPhase::Open,
        BackupStep::Recovered => {
            if matches!(state.phase, ShardPhase::Forming | ShardPhase::Open) {
                state.phase = ShardPhase::Recovered;
                table::RESTORE.put(cx.kv, (), &RestoreRow { backup_ms: cx.now, parts: 0 })?;
            }
            // The former nodes have the same token, so the next takeover needs a new one.
            table::INCARNATION.delete(cx.kv, ())?;
            // The other shards may have lost steps of a comparison that this one counts as done.
            table::COMPARED_UNTIL.delete(cx.kv, ())?;
        }
    }
    if let Some(event) = event {
        register::append(cx, event)?;
    }
    Ok(Reply::Done)
}

fn restore(cx: &mut Context<'_>, backup_ms: WallMs, step: RestoreStep) -> KvResult<Reply> {
    let is_recovered = cx.meta.backup.phase == ShardPhase::Recovered;
    let parts = match restore_row(cx.kv)? {
        Some(row) if is_recovered && step == RestoreStep::Begin => {
            let row = RestoreRow { backup_ms: backup_ms.min(row.backup_ms), ..row };
            return table::RESTORE.put(cx.kv, (), &row).map(|()| Reply::Done);
        }
        Some(_) if is_recovered && matches!(step, RestoreStep::Part { .. }) => {
            return Ok(Reply::invalid("a recovered home loads no backup"));
        }
        Some(row) if row.backup_ms == backup_ms && cx.meta.backup.phase.is_restoring() => row.parts,
        Some(row) if row.backup_ms == backup_ms => return Ok(Reply::Done),
        None if step == RestoreStep::Begin && cx.meta.is_unused() => 0,
        _ => return Ok(Reply::invalid("this home has other data; restore into new, empty nodes")),
    };
    match step {
        RestoreStep::Begin => {
            if parts == 0 {
                register::clear(cx)?;
            }
            // Without a sweep time, nodes keep the chunks whose rows have not arrived yet.
            (cx.meta.backup.phase, cx.meta.sweep_ms) = (ShardPhase::Restoring, 0);
            table::RESTORE.put(cx.kv, (), &RestoreRow { backup_ms, parts })?;
        }
        RestoreStep::Part { number, .. } if number < parts => {}
        RestoreStep::Part { number, .. } if number > parts => {
            return Ok(Reply::invalid(format!("part {parts} must be loaded first")));
        }
        RestoreStep::Part { rows, .. } => {
            match rows {
                Ok(file) if !load(cx, &file.0)? => {
                    return Ok(Reply::invalid("the part is malformed"));
                }
                Ok(_) => {}
                Err(lost) => {
                    for (chat, count) in lost {
                        cx.meta.records = cx.meta.records.saturating_sub(count);
                        let (skipped, _) =
                            table::SKIPPED_RECORDS.get(cx.kv, chat)?.unwrap_or_default();
                        table::SKIPPED_RECORDS.put(
                            cx.kv,
                            chat,
                            &(skipped.saturating_add(count), 0),
                        )?;
                        report(cx, &chat, &|loss| {
                            loss.damaged_records = loss.damaged_records.saturating_add(count)
                        })?;
                    }
                }
            }
            table::RESTORE.put(cx.kv, (), &RestoreRow { backup_ms, parts: parts + 1 })?;
        }
        RestoreStep::Damaged(ChunkName { chat, blob, index, tag }) => {
            table::SKIPPED_CHUNK.insert(cx.kv, (chat, blob, index, tag))?;
        }
        RestoreStep::Repeated(chat, cursor) => {
            table::REPEATED_UNTIL.put(cx.kv, chat, &(backup_ms, cursor))?
        }
        RestoreStep::Undecided(chat) => report(cx, &chat, &|loss| loss.deletions_undecided = true)?,
        RestoreStep::Compared(chat) => table::COMPARED_UNTIL.put(cx.kv, (), &chat)?,
        RestoreStep::Orphans(chat, keys) => erasure::note_orphans(cx, chat, &keys)?,
        RestoreStep::Deletions(statements) => {
            for statement in &statements {
                if let Ok(mandate) = Mandate::read(statement) {
                    let (chat, id) = (mandate.deletion().chat, id_of(&mandate));
                    let is_stored =
                        |cx: &Context<'_>| deletion(cx.kv, &chat, &id).map(|row| row.is_some());
                    let is_new = !is_stored(cx)?;
                    // The next command skips the stored ones, so each gets further.
                    if !repeat_deletion(cx, mandate)?
                        || is_new && cx.is_step_full() && is_stored(cx)?
                    {
                        return Ok(Reply::Unfinished);
                    }
                } else if let Ok(cancellation) = Cancellation::read(statement) {
                    pending::apply_cancellation(cx, &cancellation, statement)?;
                }
            }
        }
        RestoreStep::Statements(chat, deployment, statements) => {
            if !members::adopt_all(cx, &chat, deployment, statements)? {
                report(cx, &chat, &|loss| loss.members_outdated = true)?;
            }
            accounts::end_if_orphaned(cx, &chat)?;
        }
        RestoreStep::DropEpoch(chat, epoch) => return drop_epoch(cx, chat, epoch),
        RestoreStep::DropChat(chat) => {
            remove::end_chat(cx, &chat, None)?;
            report(cx, &chat, &|loss| loss.deleted_later = true)?;
        }
        RestoreStep::DropSkipped(chat) => {
            count_skipped_records(cx, &chat)?;
            remove_damaged(cx, &chat)?;
        }
        RestoreStep::PrepareChat { chat, .. } if has_skipped_rows(cx.kv, &chat)? => {
            return Ok(Reply::invalid("the chat's skipped rows must be removed first"));
        }
        RestoreStep::PrepareChat { chat, orphans, unconfirmed_epochs } => {
            prepare_chat(cx, chat, &orphans)?;
            report(cx, &chat, &|loss| loss.unconfirmed_epochs = unconfirmed_epochs)?;
        }
        RestoreStep::Hold(chat, holders) => return holds::set(cx, chat, holders),
        RestoreStep::MissedMove => cx.meta.backup.missed_move = true,
        RestoreStep::ExpectPolicy(policy) => return moves::expect_policy(cx, policy),
        RestoreStep::MissedPolicy(policy) => return moves::note_missed_policy(cx, policy),
        RestoreStep::Readopted(policy) => moves::readopt(cx, policy)?,
        RestoreStep::AdoptPolicy(policy) => return moves::adopt_policy(cx, policy),
        RestoreStep::Finish => {
            let number = Incarnation::read(cx.kv)?.won;
            register::append(cx, HomeEvent::Takeover { number, backup_ms: Some(backup_ms) })?;
            // Only the lost home knew which credentials were revoked after the backup.
            for row in read::services(cx.kv)? {
                services::change(cx, ServiceChange::End { service: service_id(&row.key.public) })?;
            }
            let state = &mut cx.meta.backup;
            if !is_recovered {
                (state.begun_ms, state.newest) = (Some(backup_ms), Some((backup_ms, 0)));
            }
            (state.phase, state.restored_ms) = (ShardPhase::Open, cx.now);
        }
    }
    Ok(Reply::Done)
}

/// Stores a part's rows. Returns false, and stores nothing, if it is malformed.
fn load(cx: &mut Context<'_>, file: &[u8]) -> KvResult<bool> {
    let Ok(mut part) = codec::decode::<PartRows>("part", BACKUP_VERSION, file) else {
        return Ok(false);
    };
    // Nothing would ever delete a row of an unknown table, and a forged local one could stop nodes.
    let is_expected = |Binary(key): &Binary| {
        let key = key.strip_prefix(&[REMOVED_ROW]).unwrap_or(key);
        table::properties(key).is_some_and(|table| table.backup != Backup::Omitted)
    };
    if !part.iter().all(|(key, _)| is_expected(key)) {
        return Ok(false);
    }
    if let Some((_, value)) = part.extract_if(.., |(key, _)| table::META.holds(&key.0)).last() {
        let Ok(saved) = table::META.decode_row(value.0) else { return Ok(false) };
        let BackupState { first_ms, restored_ms, .. } = saved.backup;
        cx.meta = Meta {
            time_ms: cx.now.max(saved.time_ms),
            sweep_ms: 0,
            backup: BackupState { first_ms, restored_ms, ..cx.meta.backup },
            ..saved
        };
    }
    let level = level(cx.kv)?;
    for (Binary(mut key), Binary(value)) in part {
        let is_removed = key.first() == Some(&REMOVED_ROW);
        key.drain(..usize::from(is_removed));
        // Indexes of the old raft log precede all of this one.
        if table::properties(&key).is_some_and(|table| table.backup == Backup::WithoutLogIndex)
            && let Some(index) = key.get_mut(1..=size_of::<LogIndex>())
        {
            index.fill(0);
        }
        // The shard's migration may have ended, so no later step would find an old row.
        let versions = Declared::find(table::TABLES, &key).and_then(|table| table.id.versions());
        let value = versions.and_then(|versions| versions.upgrade(&value, level)).unwrap_or(value);
        // The backup has the timers of its rows.
        let kv = &mut cx.kv.store;
        match is_removed {
            true => kv.delete(&key)?,
            false => kv.put(&key, &value)?,
        }
    }
    Ok(true)
}

fn report(cx: &mut Context<'_>, chat: &ChatId, change: &dyn Fn(&mut ChatLoss)) -> KvResult<()> {
    let own_ms = restore_time(cx.kv)?;
    let (_, mut loss) =
        table::LOSS.get(cx.kv, chat)?.filter(|(ms, _)| *ms == own_ms).unwrap_or_default();
    change(&mut loss);
    if loss == ChatLoss::default() {
        return table::LOSS.delete(cx.kv, chat);
    }
    table::LOSS.put(cx.kv, chat, &(own_ms, loss))
}

/// Removes an object or an upload. Returns the number of removed objects.
fn drop_object(cx: &mut Context<'_>, of: ObjectRef) -> KvResult<u64> {
    match read::object(cx.kv, &of)? {
        Some(_) => remove::remove_object(cx, &of).map(|()| 1),
        None => objects::step(cx, UploadStep::Abandon(of)).map(|_| 0),
    }
}

/// Whether a statement names content for which an honest home would have refused it.
///
/// Custodians keep it nevertheless, because they do not know who wrote what, or in which epoch.
fn exceeds_rights(cx: &Context<'_>, d: &Deletion) -> KvResult<bool> {
    let must_be_own = matches!(d.what, DeletionScope::Own | DeletionScope::Former);
    for id in d.messages.iter().filter(|id| must_be_own && **id > 0) {
        if read::header(cx.kv, &d.chat, *id)?.is_some_and(|row| row.account != d.account) {
            return Ok(true);
        }
    }
    for blob in &d.objects {
        if let Some(row) = read::object(cx.kv, &ObjectRef { chat: d.chat, blob: *blob })?
            && (if must_be_own {
                row.header.account != d.account
            } else {
                !d.covers(row.header.epoch)
            })
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Carries out a deletion that the lost home accepted. Returns false if it needs another command.
fn repeat_deletion(cx: &mut Context<'_>, mandate: Mandate) -> KvResult<bool> {
    let (signed, own) = (mandate.deletion(), read::restores(cx.kv, &mandate.deletion().chat)?);
    let d = &with_ids_below(signed, signed.restores.shared_below(&own));
    // The last restore has dealt with earlier statements. A `clear` must not hit what came since.
    let is_outdated = d.at_ms < cx.meta.backup.restored_ms;
    // A retry only destroys the old keys of its original. It must not delete what came since.
    if is_outdated
        || d.retry
        || deletion(cx.kv, &d.chat, &id_of(&mandate))?.is_some()
        || exceeds_rights(cx, d)?
    {
        return Ok(true);
    }
    if signed.restores.is_full() && d != signed {
        report(cx, &d.chat, &|loss| loss.deletions_undecided = true)?;
    }
    rounds::adopt(cx, &mandate)?;
    // A hostile home may have handed over a statement that does not say that it must be pending.
    if d.pending || d.what.ends_epochs() && is_shared(cx.kv, &d.chat, d.at_ms)? {
        return pending::begin(cx, &mandate, &d.messages, Plan::default()).map(|()| true);
    }
    let plan = plan_targets(cx, d)?;
    if !holds::preserve_ahead(cx, &d.chat, &plan.messages)? {
        return Ok(false);
    }
    let lost = retire_lost_epochs(cx, &mandate)?;
    if cx.chat(&d.chat)?.is_some() {
        remove_targets(cx, mandate.clone(), plan)?;
    }
    add_lost_epochs(cx, &mandate, &lost).map(|()| true)
}

/// Leaves out the ids from `end` on, which the statement's cluster gave to other messages.
fn with_ids_below(d: &Deletion, end: MessageId) -> Deletion {
    let messages = d.messages.iter().copied().filter(|id| *id < end).collect();
    let range = d.range.filter(|(first, _)| *first < end);
    Deletion { messages, range: range.map(|(first, last)| (first, last.min(end - 1))), ..d.clone() }
}

/// Finds those messages of a repeated deletion that the backup has.
fn plan_targets(cx: &Context<'_>, d: &Deletion) -> KvResult<Plan> {
    let mut plan = Plan::default();
    match d.what {
        _ if cx.chat(&d.chat)?.is_none() => {}
        DeletionScope::Chat | DeletionScope::Clear | DeletionScope::Rekey => {}
        DeletionScope::Me => {
            let mut selection = Selection::from(d);
            for (first, last) in std::mem::take(&mut selection.ranges) {
                let any = read::records(cx.kv, &d.chat, first..last.saturating_add(1), 1)?.pop();
                selection.ranges.extend(any.map(|_| (first, last)));
            }
            plan = plan::plan(cx.kv, &selection)?.unwrap_or_default();
        }
        DeletionScope::Own | DeletionScope::Anyone => {
            for id in &d.messages {
                // Custodians have checked that an admin may read the named epochs.
                let is_unnamed =
                    read::header(cx.kv, &d.chat, *id)?.is_some_and(|row| !d.covers(row.epoch));
                if !is_unnamed || d.what == DeletionScope::Own {
                    plan.messages.push(*id);
                }
            }
        }
        DeletionScope::Former => plan.messages.extend(d.messages.iter().filter(|id| **id > 0)),
    }
    Ok(plan)
}

/// Removes those targets of a repeated deletion that the backup has.
fn remove_targets(cx: &mut Context<'_>, mandate: Mandate, mut plan: Plan) -> KvResult<()> {
    let d = mandate.deletion();
    match d.what {
        DeletionScope::Chat => report(cx, &d.chat, &|loss| loss.deleted_later = true)?,
        DeletionScope::Clear | DeletionScope::Rekey | DeletionScope::Me => {}
        // No text goes to the admin list, because the admins' 48 hours may be over.
        DeletionScope::Own | DeletionScope::Anyone => {
            for id in &std::mem::take(&mut plan.messages) {
                let removed = remove::remove_message(cx, &d.chat, *id)?;
                plan.out_of_reach.extend(removed.map(|row| row.epoch));
            }
        }
        // Without a record of the deletion, no proof can claim that the old profile is gone.
        DeletionScope::Former if d.messages == [0] => {
            return report(cx, &d.chat, &|loss| loss.profile_outdated = true);
        }
        DeletionScope::Former => {
            // The lost edit may still name them. If it has dropped one, its deletion follows.
            files::keep_all(cx, &d.chat, &plan.messages)?;
            for id in &std::mem::take(&mut plan.messages) {
                let removed = remove::remove_message(cx, &d.chat, *id)?;
                let count = u64::from(removed.is_some());
                plan.out_of_reach.extend(removed.map(|row| row.epoch));
                report(cx, &d.chat, &|loss| loss.edited_messages += count)?;
            }
        }
    }
    for &blob in &d.objects {
        let object = read::object(cx.kv, &ObjectRef { chat: d.chat, blob })?;
        plan.out_of_reach.extend(object.map(|row| row.header.epoch));
    }
    // The lost home's disks may hold more under these keys than the backup does.
    for &(epoch, _) in d.epochs.iter().filter(|_| !d.what.ends_epochs()) {
        if has_key(cx, &d.chat, epoch)? {
            plan.epochs.insert(epoch);
        }
    }
    // The backup's key may need a replacement even if the statement names it with round 0.
    plan.out_of_reach.append(&mut plan.epochs);
    // The backup lacks the content and its epoch. A record would wait for a key for ever.
    let has_effect = !(plan.out_of_reach.is_empty() && plan.hidden.is_empty());
    if !has_effect && !d.what.ends_epochs() {
        return Ok(());
    }
    carry_out(cx, Checked { mandate, plan }, false).map(drop)
}

fn remove_damaged(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<()> {
    for key @ (_, blob, index, tag) in
        table::SKIPPED_CHUNK.under(chat).keys(cx.kv, SKIPPED_ROWS_MAX)?
    {
        table::SKIPPED_CHUNK.delete(cx.kv, key)?;
        let of = ObjectRef { chat: *chat, blob };
        // Later changes in the backup may have replaced the chunk.
        if read::tag(cx.kv, &of, index)? == Some(tag) {
            let count = drop_object(cx, of)?.max(holds::drop_damaged(cx, &of)?.into());
            report(cx, chat, &|loss| loss.damaged_objects += count)?;
        }
    }
    Ok(())
}

/// Counts the records of skipped parts as deleted, so that clients learn of the gap.
fn count_skipped_records(cx: &mut Context<'_>, chat: &ChatId) -> KvResult<()> {
    let Some((skipped, from)) = table::SKIPPED_RECORDS.get(cx.kv, chat)? else { return Ok(()) };
    if let Some(mut row) = cx.chat(chat)? {
        row.deleted = row.deleted.saturating_add(skipped).min(row.next.saturating_sub(1));
        cx.put_chat(chat, &row)?;
    }
    // Pages would count the headers of large records that are gone.
    let headers =
        table::LARGE_RECORD.under(chat).from((chat, from)).keys(cx.kv, SKIPPED_ROWS_MAX)?;
    for key in &headers {
        if !table::RECORD.contains(cx.kv, key)? {
            table::LARGE_RECORD.delete(cx.kv, key)?;
        }
    }
    match headers.get(SKIPPED_ROWS_MAX - 1) {
        Some((_, last)) => table::SKIPPED_RECORDS.put(cx.kv, chat, &(0, *last)),
        None => table::SKIPPED_RECORDS.delete(cx.kv, chat),
    }
}

fn drop_epoch(cx: &mut Context<'_>, chat: ChatId, epoch: EpochNo) -> KvResult<Reply> {
    let Some(row) = read::epoch(cx.kv, &chat, epoch)? else { return Ok(Reply::Done) };
    let mut count = 0;
    let (ids, others) = candidates(cx.kv, &chat, epoch, row.first)?;
    for item in ids.map(|id| ListItem::Record(id, 0)).chain(others) {
        match item {
            ListItem::Object(blob) => count += drop_object(cx, ObjectRef { chat, blob })?,
            ListItem::Record(id, _) => {
                if read::header(cx.kv, &chat, id)?.is_some_and(|header| header.epoch == epoch) {
                    count += u64::from(remove::remove_message(cx, &chat, id)?.is_some());
                }
            }
        }
        if count > 0 && cx.is_step_full() {
            report(cx, &chat, &|loss| loss.destroyed += count)?;
            return Ok(Reply::Unfinished);
        }
    }
    let mut texts = table::UNSEALED.under((chat, epoch));
    while let Some((key @ (.., id, revision), _)) = texts.next_page(cx.kv, 1)?.pop() {
        table::UNSEALED.delete(cx.kv, key)?;
        table::REMOVED_TEXT.delete(cx.kv, (chat, id, revision))?;
    }
    rekey::end_epoch(cx, &chat, epoch, None)?;
    report(cx, &chat, &|loss| loss.destroyed += count).map(|()| Reply::Done)
}

fn prepare_chat(cx: &mut Context<'_>, chat: ChatId, orphans: &[(EpochNo, KeyId)]) -> KvResult<()> {
    let Some(before) = cx.chat(&chat)? else {
        let is_unknown = read::cleared(cx.kv, &chat)?.is_none();
        return report(cx, &chat, &|loss| loss.created_later = is_unknown);
    };
    cx.note_restore(&chat, before.next)?;
    if let Some((_, key_id)) = before.intent {
        epochs::abandon(cx, KeyRef { chat, key_id })?;
    }
    // The lost home may have written more under this key, with ids that are now used again.
    if let Some((_, key_id)) = before.last {
        epochs::close(cx, KeyRef { chat, key_id })?;
        cx.note_refused(&KeyRef { chat, key_id }, None)?;
    }
    let mut row = cx.chat(&chat)?.unwrap_or(before);
    erasure::note_orphans(cx, chat, orphans)?;
    let (mut later, mut reverted) = (BTreeSet::new(), BTreeSet::new());
    for &(epoch, key_id) in orphans {
        match read::epoch(cx.kv, &chat, epoch)? {
            None => later.insert(epoch),
            Some(known) => {
                !known.ended && !is_repeated(cx.kv, &chat, epoch)? && reverted.insert(epoch)
            }
        };
        // Memberships and orders refer to epoch numbers, so none is used twice.
        if epoch != PROFILE_EPOCH && row.last.is_none_or(|(last, _)| last < epoch) {
            row.last = Some((epoch, key_id));
        }
    }
    cx.put_chat(&chat, &row)?;
    report(cx, &chat, &|loss| {
        (loss.later_epochs, loss.reverted_epochs) = (later.len() as u64, reverted.len() as u64);
    })
}
