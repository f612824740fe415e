//! Checks deletion statements and carries them out. [`crate::deletion`] describes the steps.

pub(super) mod admin_list;
pub(super) mod erasure;
pub(super) mod holds;
pub(super) mod lost_epochs;
pub(super) mod pending;
mod price;
pub(super) mod rekey;
pub(super) mod remove;
mod retry;
pub(super) mod rounds;
mod stalls;
pub(super) mod unseen;

pub(super) use remove::end_chat;

use crate::apply::context::Context;
use crate::apply::{files, messages};
use crate::command::{DeletionStep, EditMessage, RecordDeletion, Reply};
use crate::deletion::dependents::Dependents;
use crate::deletion::pending::{must_announce, old_counter};
use crate::deletion::plan::{self, Plan, PlanError, Selection};
use crate::deletion::read::{deletion, has_key_before};
use crate::deletion::rows::{ALL_REMOVED, DeletionId, DeletionRow, EndingKeys};
use crate::deletion::unfinished::may_finish;
use crate::events;
use crate::limits::COMMAND_BYTES_MAX;
use crate::moderation::{is_blocked_in, keeps_removed};
use crate::objects::{EditedFiles, ObjectRef};
use crate::read;
use crate::rows::rules::LogIndex;
use crate::rows::{ChatRow, KvResult, Removal, has_level_4, table};
use crate::view::View;
use quorate_authz::deletion::{Deletion, DeletionScope, Mandate, MandateContext, MandateRefusal};
use quorate_authz::identity::device_id;
use quorate_authz::membership::ChatRefusal;
use quorate_authz::standing::DeviceStanding;
use quorate_core::planted::{Fault, planted};
use quorate_core::refusal::require;
use quorate_core::types::{AccountId, ChatId, DeviceId, EpochNo, MessageId, PROFILE_EPOCH};
use quorate_protocol::code::StatementCode;
use std::collections::BTreeSet;

/// A statement that its signer may carry out in the present state.
pub(super) struct Checked {
    pub mandate: Mandate,
    pub plan: Plan,
}

pub(super) fn step(cx: &mut Context<'_>, step: DeletionStep) -> KvResult<Reply> {
    match step {
        DeletionStep::Record(c) => record(cx, &c, false),
        DeletionStep::RecordKeepingFiles(c) => record(cx, &c, true),
        DeletionStep::Edit(edit, former) => {
            edit_and_delete(cx, *edit, &former, EditedFiles::default())
        }
        DeletionStep::EditWithFiles(edit, former, files) => {
            edit_and_delete(cx, *edit, &former, files)
        }
        DeletionStep::Stalled(key) => stalls::note_unopened(cx, &key),
        DeletionStep::Pause(key) => rekey::pause(cx, key),
        DeletionStep::Intent(c) => rekey::intent(cx, c),
        DeletionStep::Switch { chat, epoch } => rekey::switch(cx, &chat, epoch),
        DeletionStep::Replicated { index } => erasure::replicated(cx, index),
        DeletionStep::Erased { custodian, answers } => erasure::erased(cx, &custodian, &answers),
        DeletionStep::DropGarbage => remove::drop_garbage(cx).map(|()| Reply::Done),
        DeletionStep::NotAbandoned(keys) => erasure::not_abandoned(cx, &keys),
        DeletionStep::Retry(hash, c) => retry::retry(cx, hash, &c),
        DeletionStep::Cancel(c) => pending::cancel(cx, &c),
        DeletionStep::Hold(chat, holders) => holds::set(cx, chat, holders),
    }
}

pub(super) fn id_of(mandate: &Mandate) -> DeletionId {
    DeletionId { account: mandate.deletion().account, hash: mandate.id() }
}

fn refused(why: MandateRefusal) -> Reply {
    Reply::refused(why.code().into(), why.text(), None)
}

fn record(cx: &mut Context<'_>, c: &RecordDeletion, keep_files: bool) -> KvResult<Reply> {
    let mandate = match Mandate::read(&c.statement) {
        Ok(mandate) => mandate,
        Err(why) => return Ok(refused(why)),
    };
    let (d, id) = (mandate.deletion(), id_of(&mandate));
    if let Some(row) = deletion(cx.kv, &d.chat, &id)? {
        let gets_new_key =
            |(epoch, removals): &&(EpochNo, u64)| d.covers(*epoch) && *removals != ALL_REMOVED;
        for count in row.epochs.iter().filter(|_| c.now).filter(gets_new_key) {
            rekey::hurry(cx, &d.chat, *count)?;
        }
        return Ok(Reply::DeletionRecorded { at_ms: row.at_ms, repeated: true });
    }
    if d.what == DeletionScope::Former {
        return Ok(Reply::refused(
            StatementCode::Form,
            "send a statement `former` with its edit",
            None,
        ));
    }
    match check(cx, c, keep_files)? {
        Ok(checked) if evades_block(cx, &checked)? => Ok(Reply::Forbidden(ChatRefusal::Blocked)),
        Ok(checked) => pending::admit(cx, checked, c, keep_files),
        Err(reply) => Ok(reply),
    }
}

/// Whether a blocked person deletes what the other person of the dialogue has written.
fn evades_block(cx: &Context<'_>, Checked { mandate, plan }: &Checked) -> KvResult<bool> {
    let d = mandate.deletion();
    let is_foreign = d.what.ends_epochs() || (d.what == DeletionScope::Anyone && plan.foreign > 0);
    let Some(chat) = cx.chat(&d.chat)?.filter(|_| is_foreign) else { return Ok(false) };
    Ok(is_blocked_in(cx.kv, &chat, &d.account)? && has_level_4(cx.kv)?)
}

/// Whether an admin deletes other people's content from before its own start.
fn precedes_start(cx: &Context<'_>, d: &Deletion) -> KvResult<bool> {
    let view = View::of(cx.kv, &d.chat, &d.account)?;
    match d.what {
        DeletionScope::Clear => {
            Ok(!read::headers(cx.kv, &d.chat, 1..view.start().message, 1)?.is_empty())
        }
        DeletionScope::Anyone => {
            let mut authors = Vec::new();
            for &id in d.messages.iter().filter(|id| view.is_earlier(**id)) {
                authors.extend(read::header(cx.kv, &d.chat, id)?.map(|header| header.account));
            }
            for &blob in &d.objects {
                if view.is_earlier_object(blob)? {
                    let row = read::object(cx.kv, &ObjectRef { chat: d.chat, blob })?;
                    authors.extend(row.map(|row| row.header.account));
                }
            }
            Ok(authors.iter().any(|author| *author != d.account))
        }
        _ => Ok(false),
    }
}

/// Applies an edit and the deletion of the content that it replaces, or neither.
fn edit_and_delete(
    cx: &mut Context<'_>,
    edit: EditMessage,
    former: &RecordDeletion,
    EditedFiles { sent, dropped, keep }: EditedFiles,
) -> KvResult<Reply> {
    let target = (edit.key.chat, edit.record.account, edit.message);
    messages::edit_after(cx, edit, sent, |cx| {
        let checked = match check_former(cx, target, former)? {
            Ok(checked) => checked,
            Err(reply) => return Ok(Some(reply)),
        };
        let (chat, _, id) = target;
        holds::preserve_record(cx, (&chat, id), |cx| read::record(cx.kv, &chat, id))?;
        for blob in dropped {
            files::detach(cx, (&chat, id), blob, (!keep).then(|| checked.mandate.id()))?;
        }
        if planted(Fault::EditKeepsFormer) {
            return Ok(None);
        }
        cx.pay(&former.account, price::unpaid_bytes(&checked.mandate, &checked.plan))?;
        count_old(cx, &checked, former)?;
        carry_out(cx, checked, former.now).map(|_| None)
    })
}

/// Checks the statement that comes with an account's edit of a message.
pub(super) fn check_former(
    cx: &Context<'_>,
    (chat, account, message): (ChatId, AccountId, MessageId),
    former: &RecordDeletion,
) -> KvResult<Result<Checked, Reply>> {
    let checked = match check(cx, former, false)? {
        Ok(checked) => checked,
        refused => return Ok(refused),
    };
    let d = checked.mandate.deletion();
    let is_used = deletion(cx.kv, &d.chat, &id_of(&checked.mandate))?.is_some();
    let target = (chat, account, DeletionScope::Former, &[message][..]);
    if is_used || (d.chat, d.account, d.what, &d.messages[..]) != target {
        let why = "an edit needs a new statement `former` that names only the edited message";
        return Ok(Err(Reply::refused(StatementCode::Form, why, None)));
    }
    Ok(Ok(checked))
}

/// Checks that the caller's device signed the statement, for this home and recently.
fn check_signer(
    cx: &Context<'_>,
    c: &RecordDeletion,
    mandate: &Mandate,
) -> Result<(), MandateRefusal> {
    let d = mandate.deletion();
    let shown = signer_context(cx, c, (d.account, d.device));
    mandate.decide_signer(&shown).and_then(|()| shown.require_recent(d.at_ms))
}

/// Describes a statement's signer. Only the caller's device counts as live.
fn signer_context<'a>(
    cx: &Context<'_>,
    c: &'a RecordDeletion,
    signer: (AccountId, DeviceId),
) -> MandateContext<'a> {
    let device = match signer == (c.account, device_id(&c.device)) {
        true => DeviceStanding::Live { public: c.device.0 },
        false => DeviceStanding::Unknown,
    };
    MandateContext { deployment: &c.deployment, home: &c.home, device, now_ms: cx.now }
}

/// Checks that the signer's account may make this kind of statement in the chat.
fn check_role(
    cx: &Context<'_>,
    chat: &ChatRow,
    mandate: &Mandate,
) -> KvResult<Result<(), MandateRefusal>> {
    let d = mandate.deletion();
    let Some(member) = read::member(cx.kv, &d.chat, &d.account)? else {
        let may_hide = d.only_hides() && table::LEFT.contains(cx.kv, (d.chat, d.account))?;
        return Ok(require(may_hide, MandateRefusal::NotMember));
    };
    if d.what == DeletionScope::Rekey
        && !member.administers()
        && !may_finish(cx.kv, chat, &member)?
        && !table::DELETION.under((d.chat, d.account)).any(cx.kv)?
    {
        return Ok(Err(MandateRefusal::RoleMissing));
    }
    Ok(mandate.decide_member(chat.summary.kind, member.standing()).map(drop))
}

/// Checks a statement's signature, its signer's rights, and its list of epochs.
pub(super) fn check(
    cx: &Context<'_>,
    c: &RecordDeletion,
    keep_files: bool,
) -> KvResult<Result<Checked, Reply>> {
    let mandate = match Mandate::read(&c.statement) {
        Ok(mandate) => mandate,
        Err(why) => return Ok(Err(refused(why))),
    };
    let d = mandate.deletion();
    let Some(chat) = cx.chat(&d.chat)? else { return Ok(Err(Reply::NotFound)) };
    if d.retry {
        return Ok(Err(refused(MandateRefusal::Form)));
    }
    // A later restore would take it for a statement of the lost home, and not repeat it.
    if d.at_ms < cx.meta.backup.restored_ms {
        let why =
            "the statement is dated before the home's restore; check your clock, and sign it again";
        return Ok(Err(Reply::refused(MandateRefusal::HorizonOver.code().into(), why, None)));
    }
    let signed_epochs = Some(d.epoch_numbers().collect());
    let selection = Selection { now_ms: cx.now, signed_epochs, keep_files, ..d.into() };
    if let Err(why) = check_signer(cx, c, &mandate).and(check_role(cx, &chat, &mandate)?) {
        return Ok(Err(refused(why)));
    }
    if !selection.ranges.is_empty() && d.restores != read::restores(cx.kv, &d.chat)? {
        let why = "the statement must name the `restores` of the plan; sign it again";
        return Ok(Err(Reply::refused(StatementCode::Epochs, why, None)));
    }
    let joined = selection.first_epoch(cx.kv)?;
    let before_membership = MandateRefusal::EpochBeforeMembership;
    let is_earlier = precedes_start(cx, d)?;
    if d.what == DeletionScope::Clear && (is_earlier || has_key_before(cx.kv, &d.chat, joined)?) {
        let why = "the chat has history from before your membership; ask an admin who can read it \
                   to clear the chat, or delete a range of messages";
        return Ok(Err(Reply::refused(before_membership.code().into(), why, None)));
    }
    // An author may have written a message during an earlier membership.
    let is_limited = !d.what.ends_epochs() && d.what != DeletionScope::Own;
    if is_earlier || (is_limited && d.epoch_numbers().any(|epoch| epoch < joined)) {
        return Ok(Err(refused(before_membership)));
    }
    let (code, why) = match plan::plan(cx.kv, &selection)? {
        Err(PlanError::NotFound) => return Ok(Err(Reply::NotFound)),
        Err(why @ PlanError::TooLarge) => (StatementCode::TooLarge, why.to_string()),
        // This is not part of the plan, because a restore must repeat even a larger deletion.
        Ok(plan) if plan.bytes > COMMAND_BYTES_MAX && table::HOLD.contains(cx.kv, d.chat)? => {
            let mebibytes = COMMAND_BYTES_MAX >> 20;
            let why = format!(
                "during a legal hold, one statement can delete {mebibytes} MiB of messages at most; delete fewer at a time"
            );
            (StatementCode::TooLarge, why)
        }
        Ok(plan) if d.what == DeletionScope::Own && plan.foreign > 0 => {
            return Ok(Err(refused(MandateRefusal::RoleMissing)));
        }
        Ok(plan) if d.what == DeletionScope::Anyone && plan.needs_own => {
            return Ok(Err(refused(before_membership)));
        }
        Ok(plan) if !c.is_announced && must_announce(cx.kv, &selection, &plan, cx.now)? => {
            let why = "deleting or editing this much cannot be undone, and nobody else could stop \
                       a thief; run `quorate chat announce` first; a newly appointed admin must also wait 14 days";
            (StatementCode::Unannounced, why.into())
        }
        Ok(plan) if !plan.needs_ms.is_empty() && d.what != DeletionScope::Rekey => {
            return Ok(Err(refused(MandateRefusal::DateNotNamed)));
        }
        Ok(plan) if plan.rounds == d.epochs => return Ok(Ok(Checked { mandate, plan })),
        Ok(plan) => {
            let pairs = plan.rounds.iter().map(|(epoch, round)| format!("[{epoch}, {round}]"));
            let epochs = Vec::from_iter(pairs).join(", ");
            (
                StatementCode::Epochs,
                format!("the statement must name the key epochs [{epochs}]; sign it again"),
            )
        }
    };
    Ok(Err(Reply::refused(code, why, None)))
}

/// Counts the content that [`must_announce`] limits.
fn count_old(
    cx: &mut Context<'_>,
    Checked { mandate, plan }: &Checked,
    c: &RecordDeletion,
) -> KvResult<()> {
    let d = mandate.deletion();
    if plan.old > 0
        && !c.is_announced
        && let Some(counter) = old_counter(cx.kv, &d.into(), cx.now)?
    {
        table::DELETED_COUNT.put(cx.kv, (d.chat, counter, cx.now, mandate.id()), &plan.old)?;
    }
    Ok(())
}

/// Hides the content, and schedules the destruction of the keys that open it.
pub(super) fn carry_out(cx: &mut Context<'_>, mut checked: Checked, now: bool) -> KvResult<Reply> {
    let touched = match checked.mandate.deletion().what.ends_epochs() {
        true => BTreeSet::new(),
        false => hide(cx, &checked)?,
    };
    checked.plan.out_of_reach.extend(touched);
    let (d, id) = (checked.mandate.deletion(), id_of(&checked.mandate));
    let last = cx.chat(&d.chat)?.and_then(|chat| chat.last).filter(|_| d.what.ends_epochs());
    let last = checked.plan.clears.map(|(until, _)| until.last_epoch).or(last.map(|(n, _)| n));
    let ends_before = last.map_or(0, |epoch| epoch + 1);
    let epochs = match d.what {
        DeletionScope::Chat => {
            end_chat(cx, &d.chat, Some(id)).map(|()| vec![(PROFILE_EPOCH, ALL_REMOVED)])?
        }
        DeletionScope::Clear => {
            remove::clear(cx, &d.chat, id, checked.plan.clears).map(|()| Vec::new())?
        }
        _ => {
            let counts = schedule_keys(cx, &checked, now)?;
            // Its status would tell the signer what the partner has hidden.
            let is_secret = checked.plan.secret_epochs.is_some() && d.epochs.is_empty();
            if is_secret { Vec::new() } else { counts }
        }
    };
    let covers_annotations = has_level_4(cx.kv)? && !leaves_annotations(cx, &checked)?;
    let (statement, kept_by_others) =
        (checked.mandate.envelope().clone(), checked.plan.kept_by_others);
    let row = DeletionRow {
        statement,
        at_ms: cx.now,
        epochs,
        ends_before,
        kept_by_others,
        covers_annotations,
    };
    put_deletion(cx, &checked.mandate, &row)?;
    table::RECENT_DELETION.insert(cx.kv, (LogIndex(cx.at.index), d.chat, id.account, id.hash))?;
    Ok(Reply::DeletionRecorded { at_ms: cx.now, repeated: false })
}

/// Whether removed messages have annotations left, which later commands must drop.
fn leaves_annotations(cx: &Context<'_>, Checked { mandate, plan }: &Checked) -> KvResult<bool> {
    let d = mandate.deletion();
    let removed = match d.what {
        DeletionScope::Own | DeletionScope::Anyone => &d.messages,
        DeletionScope::Me if plan.secret_epochs.is_none() => &plan.messages,
        _ => return Ok(false),
    };
    for id in removed {
        if table::ANNOTATION.under((d.chat, id)).any(cx.kv)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Schedules the new keys. Returns each epoch with the removals that its key must cover.
fn schedule_keys(
    cx: &mut Context<'_>,
    Checked { mandate, plan }: &Checked,
    now: bool,
) -> KvResult<Vec<(EpochNo, u64)>> {
    let (d, id, mut counts) = (mandate.deletion(), id_of(mandate), Vec::new());
    for &epoch in plan.epochs.union(&plan.out_of_reach) {
        let mut row = cx.rekey(&d.chat, epoch)?;
        let mut removals = row.removals;
        if let Some(round) = d.round(epoch).filter(|round| *round > 0) {
            if d.pending && row.covers != ALL_REMOVED {
                row.carried_out = row.carried_out.max(Some((round, id)));
                cx.put_rekey(&d.chat, epoch, &row)?;
            }
            removals = rekey::schedule(cx, &d.chat, epoch, id, now)?;
        } else if !plan.out_of_reach.contains(&epoch) {
            // Round 0: only keys that were replaced before the statement have the content.
            removals = removals.min(row.covers);
            erasure::keep_for_proof(cx, &d.chat, (epoch, removals))?;
        } else if row.pending.map_or(row.covers, |pending| pending.removals) < removals {
            cx.await_statement(&d.chat, epoch, stalls::cause_of(mandate))?;
        }
        counts.push((epoch, removals));
    }
    Ok(counts)
}

/// Stores a deletion that was carried out, and lists it if it has ended epochs.
fn put_deletion(cx: &mut Context<'_>, mandate: &Mandate, row: &DeletionRow) -> KvResult<()> {
    let (d, id) = (mandate.deletion(), id_of(mandate));
    if d.what.ends_epochs() && row.all_epochs().next().is_some() {
        table::ENDED_BY.put(
            cx.kv,
            (d.chat, u8::from(d.what == DeletionScope::Chat), d.at_ms),
            &id,
        )?;
    }
    table::DELETION.put(cx.kv, id.key(&d.chat), row)
}

/// Removes or hides the content. Returns the epochs of what the plan has not listed.
fn hide(cx: &mut Context<'_>, Checked { mandate, plan }: &Checked) -> KvResult<BTreeSet<EpochNo>> {
    let d = mandate.deletion();
    if d.what == DeletionScope::Rekey {
        return Ok(BTreeSet::new());
    }
    if d.what == DeletionScope::Former {
        // The edit overwrites the row, counts the removal, and has an event of its own.
        for id in &plan.messages {
            if let Some(row) = read::record(cx.kv, &d.chat, *id)? {
                admin_list::keep(cx, &d.chat, *id, &row)?;
            }
        }
        return Ok(BTreeSet::new());
    }
    let touched = match &plan.secret_epochs {
        Some(recent) => {
            recent.iter().try_for_each(|epoch| cx.count_removal(&d.chat, *epoch, None))?;
            &remove::remove_unseen(cx, &d.chat, &plan.messages)? | recent
        }
        None => remove_messages(cx, d, &plan.messages)?,
    };
    for blob in &d.objects {
        remove::remove_object(cx, &ObjectRef { chat: d.chat, blob: *blob })?;
    }
    for range in &plan.hidden {
        remove::hide_from(cx, &d.chat, &d.account, *range)?;
    }
    let only_for = (d.what == DeletionScope::Me).then_some(d.account);
    let messages = match only_for {
        Some(_) => plan.hidden.clone(),
        // After a restore, new messages may have some of the ids that the statement names.
        None if d.pending => plan.messages.iter().map(|id| (*id, *id)).collect(),
        None => d.ranges().collect(),
    };
    events::record_removal(
        cx.kv,
        &d.chat,
        Removal { messages, objects: d.objects.clone(), only_for },
    )?;
    Ok(touched)
}

/// Removes messages with their files and annotations, and returns the epochs of those.
fn remove_messages(
    cx: &mut Context<'_>,
    d: &Deletion,
    messages: &[MessageId],
) -> KvResult<BTreeSet<EpochNo>> {
    let dependents = Dependents::find(cx.kv, &d.chat, (messages, &d.objects), true)?;
    for id in &dependents.annotations {
        remove::remove_message(cx, &d.chat, *id)?;
    }
    let chat = cx.chat(&d.chat)?.filter(|_| d.what == DeletionScope::Own);
    let is_listed = chat.map_or(Ok(false), |chat| keeps_removed(cx.kv, &chat))?;
    for id in messages {
        let text = if is_listed { read::record(cx.kv, &d.chat, *id)? } else { None };
        remove::remove_message(cx, &d.chat, *id)?;
        if let Some(row) = text {
            admin_list::keep(cx, &d.chat, *id, &row)?;
        }
    }
    Ok(dependents.epochs)
}

/// Leaves keys for [`drop_garbage`] to retire.
fn queue(cx: &mut Context<'_>, keys: &EndingKeys) -> KvResult<()> {
    // One command can queue a chat's epochs, and the admin keys of several of them.
    let (chat, number) = match keys {
        EndingKeys::Epochs(ending) => (ending.chat, 0),
        EndingKeys::AdminKeys { chat, epoch, .. } => (*chat, u64::from(*epoch) + 1),
    };
    table::ENDING.put(cx.kv, (cx.now, chat, cx.at.index, number), keys)
}
