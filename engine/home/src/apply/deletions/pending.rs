//! Begins, cancels and ends the day in which a deletion is pending.
//!
//! The shard's log decides a race between a cancellation and the deadline. No key is retired before
//! [`end`], so custodians are never asked to destroy anything for a cancelled deletion.

use super::lost_epochs::{add_lost_epochs, retire_lost_epochs};
use super::{
    Checked, carry_out, count_old, erasure, id_of, price, put_deletion, refused, rekey, remove,
    rounds, signer_context,
};
use crate::apply::context::Context;
use crate::apply::files;
use crate::command::{RecordDeletion, Reply};
use crate::deletion::holds::Hold;
use crate::deletion::pending::{
    FOREIGN, PENDING_MAX, WHOLE_CHAT_MAX, may_cancel, must_wait, pending_deletion,
};
use crate::deletion::plan::Plan;
use crate::deletion::read::deletion;
use crate::deletion::rows::{ALL_REMOVED, DeletionRow, PendingRow, Timer};

use crate::events;
use crate::limits::COMMAND_BYTES_MAX;
use crate::marks::mark;
use crate::objects::ObjectRef;
use crate::read;
use crate::rows::table::CLOSURES;
use crate::rows::{ChatEvent, KvResult, Removal, has_level_4, table};
use crate::view::withheld::{EVERYTHING, is_ending, shown_header, shown_object};
use quorate_authz::deletion::pending::{Cancellation, PENDING_MS, kept_until_ms};
use quorate_authz::deletion::{Deletion, DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, ChatStatement, Member, MembershipDelta};
use quorate_core::types::{AccountId, ChatId, MessageId, PROFILE_EPOCH, StatementHash};
use quorate_protocol::code::StatementCode;

/// Members among whom the last one to leave looks for another open account.
const MEMBERS_READ_MAX: usize = 1024;

/// Carries a new deletion out, or makes it pending.
pub(super) fn admit(
    cx: &mut Context<'_>,
    checked: Checked,
    c: &RecordDeletion,
    keep_files: bool,
) -> KvResult<Reply> {
    let (d, plan) = (checked.mandate.deletion(), &checked.plan);
    // A pending deletion that is not required would only hide content from court orders.
    let is_required = must_wait(cx.kv, &d.into(), plan, cx.now)?;
    if d.pending != is_required {
        let why = format!("sign the statement again with \"pending\": {is_required}");
        return Ok(Reply::refused(StatementCode::Pending, why, None));
    }
    if d.pending
        && let Some(refusal) = check_limits(cx, d)?
    {
        return Ok(refusal);
    }
    if let Some(why) = crate::quota::refusal(cx.kv, &d.account, 0)?
        && !price::is_prepaid(cx, d, plan)?
    {
        return Ok(Reply::Forbidden(why));
    }
    cx.pay(&d.account, price::unpaid_bytes(&checked.mandate, plan))?;
    if d.what == DeletionScope::Anyone && plan.foreign > 0 {
        let key = (d.chat, FOREIGN, cx.now, checked.mandate.id());
        table::DELETED_COUNT.put(cx.kv, key, &plan.foreign)?;
    }
    count_old(cx, &checked, c)?;
    if keep_files {
        files::keep_all(cx, &d.chat, &plan.messages)?;
    }
    if !d.pending {
        return carry_out(cx, checked, c.now);
    }
    begin(cx, &checked.mandate, &d.messages, checked.plan)?;
    Ok(Reply::DeletionRecorded { at_ms: cx.now, repeated: false })
}

/// Limits pending deletions, because each one needs a cancellation of its own.
fn check_limits(cx: &Context<'_>, d: &Deletion) -> KvResult<Option<Reply>> {
    let (found, max) = match d.what.ends_epochs() {
        true => (table::WITHHELD_CHAT.under(d.chat).raw(cx.kv, WHOLE_CHAT_MAX)?, WHOLE_CHAT_MAX),
        false => (table::PENDING_DUE.under(d.chat).raw(cx.kv, PENDING_MAX)?, PENDING_MAX),
    };
    // No number of `clear`s may keep a chat from being deleted.
    let is_exempt = d.what == DeletionScope::Chat && !is_ending(cx.kv, &d.chat)?;
    if found.len() == max && !is_exempt {
        let why = format!("{max} such deletions are pending in the chat; cancel some, or wait");
        return Ok(Some(Reply::refused(StatementCode::TooManyPending, why, None)));
    }
    let mut hides_more = d.what.ends_epochs();
    for id in &d.messages {
        hides_more = hides_more || shown_header(cx.kv, &d.chat, *id)?.is_some();
    }
    for &blob in &d.objects {
        hides_more =
            hides_more || shown_object(cx.kv, &ObjectRef { chat: d.chat, blob })?.is_some();
    }
    let why = "a pending deletion hides all of this already; wait for it, or cancel it first";
    Ok((!hides_more).then(|| Reply::refused(StatementCode::AlreadyPending, why, None)))
}

/// Hides a statement's objects and those of its `messages` that exist. It removes nothing.
pub(in crate::apply) fn begin(
    cx: &mut Context<'_>,
    mandate: &Mandate,
    messages: &[MessageId],
    plan: Plan,
) -> KvResult<()> {
    let (d, id) = (mandate.deletion(), id_of(mandate));
    let (chat, due_ms) = (d.chat, cx.now.saturating_add(PENDING_MS));
    // New messages must not use the keys that a `clear` is going to destroy.
    let closed = if d.what.ends_epochs() { remove::close_all(cx, &chat)? } else { None };
    let mut row = PendingRow {
        account: d.account,
        due_ms,
        whole: if d.what == DeletionScope::Chat { Some(EVERYTHING) } else { closed },
        messages: Vec::new(),
        objects: Vec::new(),
        out_of_reach: plan.out_of_reach,
        cancellation: None,
        is_final: false,
    };
    for id in messages {
        // In a restore, custodians have checked only that the signer may read the named epochs.
        let header = read::header(cx.kv, &chat, *id)?.filter(|header| d.covers(header.epoch));
        row.messages.extend(header.map(|_| *id));
    }
    for &blob in &d.objects {
        row.objects.extend(read::object(cx.kv, &ObjectRef { chat, blob })?.map(|_| blob));
    }
    start_hiding(cx, chat, id.hash, &row)?;
    table::SIGNED.insert(cx.kv, (d.account, d.device, chat, 0u64, id.hash))?;
    let recorded = DeletionRow {
        statement: mandate.envelope().clone(),
        at_ms: cx.now,
        epochs: Vec::new(),
        ends_before: 0,
        kept_by_others: false,
        covers_annotations: has_level_4(cx.kv)?,
    };
    table::DELETION.put(cx.kv, id.key(&chat), &recorded)?;
    table::PENDING_DELETION.put(cx.kv, (chat, id.hash), &row)?;
    announce(cx, mandate.envelope())?;
    // A restore may lack the chat. Only the keys that the lost home made for it are then at stake.
    if cx.chat(&chat)?.is_none() {
        return Ok(());
    }
    rounds::hold(cx, mandate)?;
    for &(epoch, _) in d.epochs.iter().filter(|(_, round)| *round == 0) {
        erasure::keep_for_proof(cx, &chat, (epoch, cx.rekey(&chat, epoch)?.covers))?;
    }
    let mut messages = Vec::from_iter(runs(&row.messages));
    messages.extend(closed.filter(|closed| closed.next > 1).map(|closed| (1, closed.next - 1)));
    let removal = Removal { messages, objects: row.objects, only_for: None };
    events::record_removal(cx.kv, &chat, removal)?;
    events::record(cx.kv, &chat, &ChatEvent::DeletionPending(id.hash, d.account, due_ms))
}

/// Joins ascending ids to ranges without gaps.
fn runs(ids: &[MessageId]) -> impl Iterator<Item = (MessageId, MessageId)> {
    ids.chunk_by(|a, b| a + 1 == *b).map(|run| (run[0], run[run.len() - 1]))
}

/// Hides a deletion's content, and starts its timer. Each row has its hash, so deletions can overlap.
fn start_hiding(
    cx: &mut Context<'_>,
    chat: ChatId,
    hash: StatementHash,
    row: &PendingRow,
) -> KvResult<()> {
    table::PENDING_DUE.insert(cx.kv, (chat, row.due_ms, hash))?;
    if let Some(whole) = row.whole {
        table::WITHHELD_CHAT.put(cx.kv, (chat, whole, hash), &0)?;
    }
    for &blob in &row.objects {
        table::WITHHELD_OBJECT.insert(cx.kv, (ObjectRef { chat, blob }, hash))?;
    }
    for (first, last) in runs(&row.messages) {
        for id in first..=last {
            table::WITHHELD_MESSAGE.put(cx.kv, (chat, id, hash), &last)?;
        }
    }
    Timer::Pending(chat, hash).start(cx.kv, row.due_ms)
}

/// Reverses [`start_hiding`], and lets the rounds of new keys rise again.
fn stop_hiding(cx: &mut Context<'_>, mandate: &Mandate, row: &PendingRow) -> KvResult<()> {
    let (chat, hash) = (mandate.deletion().chat, mandate.id());
    table::SIGNED.delete(cx.kv, (row.account, mandate.deletion().device, chat, 0u64, hash))?;
    table::PENDING_DUE.delete(cx.kv, (chat, row.due_ms, hash))?;
    if let Some(whole) = row.whole {
        table::WITHHELD_CHAT.delete(cx.kv, (chat, whole, hash))?;
    }
    for &blob in &row.objects {
        table::WITHHELD_OBJECT.delete(cx.kv, (ObjectRef { chat, blob }, hash))?;
    }
    for id in &row.messages {
        table::WITHHELD_MESSAGE.delete(cx.kv, (chat, id, hash))?;
    }
    rounds::release(cx, mandate)?;
    Timer::Pending(chat, hash).stop(cx.kv, row.due_ms)
}

/// Queues a statement for all custodians, including those that a move adds later.
fn announce(cx: &mut Context<'_>, statement: &Envelope) -> KvResult<()> {
    let last = table::ANNOUNCED.all().reverse().keys(cx.kv, 1)?.pop();
    // A leader's cursor stays valid when the entry time is set back, and when all rows expire.
    let number = last.map_or(0, |last| last.saturating_add(1)).max(cx.now);
    table::ANNOUNCED.put(cx.kv, number, statement)
}

/// Checks and applies a cancellation.
pub(super) fn cancel(cx: &mut Context<'_>, c: &RecordDeletion) -> KvResult<Reply> {
    let verified = Cancellation::read(&c.statement).and_then(|s| {
        let shown = signer_context(cx, c, (s.account, s.device));
        s.verify(&c.statement, &shown)?;
        shown.require_recent(s.at_ms).map(|()| s)
    });
    let s = match verified {
        Ok(s) => s,
        Err(why) => return Ok(refused(why)),
    };
    let found = pending_deletion(cx.kv, &s.chat, s.cancels)?;
    let signed_ms = found.as_ref().map_or(cx.now, |(mandate, _)| mandate.deletion().at_ms);
    let (code, why) = if cx.chat(&s.chat)?.is_none() {
        return Ok(Reply::NotFound);
    } else if !may_cancel(cx.kv, &s.chat, &s.account, signed_ms)? {
        (StatementCode::RoleMissing, "only an admin of the chat can cancel a deletion; ask one")
    } else if found.as_ref().is_none_or(|(_, row)| row.is_final) {
        (
            StatementCode::NotPending,
            "no such deletion is pending; once its 24 hours are over, it is final",
        )
    } else if s.at_ms <= signed_ms {
        (StatementCode::Form, "a cancellation must be dated after its deletion; sign it again")
    } else {
        return apply_cancellation(cx, &s, &c.statement).map(|()| Reply::Done);
    };
    Ok(Reply::refused(code, why, None))
}

/// Shows a deletion's content again, if it is pending. The caller has checked the statement.
pub(in crate::apply) fn apply_cancellation(
    cx: &mut Context<'_>,
    s: &Cancellation,
    statement: &Envelope,
) -> KvResult<()> {
    let Some((mandate, row)) = pending_deletion(cx.kv, &s.chat, s.cancels)? else { return Ok(()) };
    if row.cancellation.is_some() {
        return Ok(());
    }
    stop_hiding(cx, &mandate, &row)?;
    let cancellation = Some((cx.now, statement.clone()));
    table::PENDING_DELETION.put(cx.kv, (s.chat, s.cancels), &PendingRow { cancellation, ..row })?;
    announce(cx, statement)?;
    if cx.chat(&s.chat)?.is_none() {
        return Ok(());
    }
    rekey::close_held_keys(cx, mandate.deletion())?;
    table::CANCELLED_SIGNER.insert(cx.kv, (s.chat, row.account))?;
    events::record(cx.kv, &s.chat, &ChatEvent::DeletionCancelled(s.cancels, s.account))
}

/// Carries out a deletion whose timer has ended, on those of its targets that are left.
pub(in crate::apply) fn end(
    cx: &mut Context<'_>,
    chat: ChatId,
    hash: StatementHash,
) -> KvResult<()> {
    let Some((mandate, mut row)) = pending_deletion(cx.kv, &chat, hash)? else { return Ok(()) };
    let Some(until_ms) = row.until_ms(&cx.meta) else { return Ok(()) };
    if until_ms > cx.meta.sweep_ms || remove_some(cx, (chat, hash), &mut row)? {
        return Timer::Pending(chat, hash).start(cx.kv, until_ms);
    }
    let (d, id) = (mandate.deletion(), id_of(&mandate));
    let Some(mut recorded) = deletion(cx.kv, &chat, &id)? else { return Ok(()) };
    let mut plan = Plan { out_of_reach: row.out_of_reach.clone(), ..Plan::default() };
    if let Some(whole) = row.whole.filter(|_| d.what == DeletionScope::Clear) {
        let deleted_later = table::WITHHELD_CHAT.get(cx.kv, (chat, whole, hash))?;
        plan.clears = Some((whole, deleted_later.unwrap_or(0)));
    }
    stop_hiding(cx, &mandate, &row)?;
    table::PENDING_DELETION.delete(cx.kv, (chat, hash))?;
    let lost = retire_lost_epochs(cx, &mandate)?;
    if cx.chat(&chat)?.is_some() {
        for id in row.messages {
            if let Some(header) = read::header(cx.kv, &chat, id)? {
                plan.messages.push(id);
                // After a restore, it can be in an epoch that the statement names with round 0.
                plan.out_of_reach.insert(header.epoch);
            }
        }
        for &(epoch, _) in d.epochs.iter().filter(|_| !d.what.ends_epochs()) {
            plan.epochs.extend(read::epoch(cx.kv, &chat, epoch)?.map(|_| epoch));
        }
        carry_out(cx, Checked { mandate: mandate.clone(), plan }, true)?;
        if let Some(done) = deletion(cx.kv, &chat, &id)? {
            recorded = DeletionRow { at_ms: recorded.at_ms, ..done };
        }
    } else {
        // The chat has ended meanwhile, so this deletion is complete when all its keys are gone.
        recorded.ends_before = read::cleared(cx.kv, &chat)?.map_or(0, |all| all.last_epoch + 1);
        recorded.epochs.extend(d.covers(PROFILE_EPOCH).then_some((PROFILE_EPOCH, ALL_REMOVED)));
    }
    put_deletion(cx, &mandate, &recorded)?;
    add_lost_epochs(cx, &mandate, &lost)
}

/// Removes some of a due deletion's messages, if a hold would copy too much for one command.
///
/// Returns whether it did. The others stay hidden, and the last step schedules the new keys.
fn remove_some(
    cx: &mut Context<'_>,
    (chat, hash): (ChatId, StatementHash),
    row: &mut PendingRow,
) -> KvResult<bool> {
    if cx.chat(&chat)?.is_none() || Hold::in_force(cx.kv, &chat)?.is_none() {
        return Ok(false);
    }
    let mut left = Vec::new();
    for &id in &row.messages {
        left.extend(read::header(cx.kv, &chat, id)?.map(|header| (id, header)));
    }
    if left.iter().map(|(_, header)| header.bytes).sum::<usize>() <= COMMAND_BYTES_MAX {
        return Ok(false);
    }
    let mut removal = Removal::default();
    for (id, header) in left {
        remove::remove_message(cx, &chat, id)?;
        row.out_of_reach.insert(header.epoch);
        removal.messages.push((id, id));
        if cx.is_step_full() {
            break;
        }
    }
    row.is_final = true;
    table::PENDING_DELETION.put(cx.kv, (chat, hash), row)?;
    events::record_removal(cx.kv, &chat, removal).map(|()| true)
}

/// Notes who leaves a chat or stops being an admin. Call it before storing `delta`.
pub(in crate::apply) fn note_losses(cx: &mut Context<'_>, delta: &MembershipDelta) -> KvResult<()> {
    let chat = &delta.summary.chat;
    // Ending the subscribers' access is like removing them.
    if read::chat(cx.kv, chat)?.is_some_and(|row| row.summary.loses_subscribers(&delta.summary)) {
        table::DEPARTED.put(cx.kv, chat, &cx.now)?;
        table::LAST_REMOVAL.put(cx.kv, chat, &cx.now)?;
    }
    // Leaving last must end a chat no sooner than deleting it, which waits after any departure.
    if delta.summary.members == 0
        && let Some(at_ms) = table::DEPARTED.get(cx.kv, chat)?
    {
        table::LAST_REMOVAL.put(cx.kv, chat, &at_ms)?;
    }
    for (account, next) in &delta.members {
        let admin = read::member(cx.kv, chat, account)?.filter(Member::administers);
        if admin.is_some_and(|admin| next.is_none_or(|next| next.role < admin.role)) {
            table::DEMOTED.put(cx.kv, (chat, account), &cx.now)?;
        }
        if next.is_none() {
            table::DEPARTED.put(cx.kv, chat, &cx.now)?;
        }
    }
    Ok(())
}

/// Notes that a valid statement removes an open account, or that its signer leaves.
pub(in crate::apply) fn note_removal(cx: &mut Context<'_>, s: &ChatStatement) -> KvResult<()> {
    match s.change {
        ChatChange::Remove { account } if !CLOSURES.is_closed(cx.kv, &account)? => {
            table::LEFT.delete(cx.kv, (s.chat, account))?;
            table::LAST_REMOVAL.put(cx.kv, s.chat, &cx.now)
        }
        ChatChange::Leave => table::LEFT.insert(cx.kv, (s.chat, s.account)),
        _ => Ok(()),
    }
}

/// Whether the last member leaves subscribers behind, or within a day after a removal.
///
/// Nobody can join or read such a chat again, so this would end it without a pending day.
pub(in crate::apply) fn deserts_too_soon(cx: &Context<'_>, s: &ChatStatement) -> KvResult<bool> {
    let removed_ms = table::LAST_REMOVAL.get(cx.kv, s.chat)?;
    let is_recent = kept_until_ms(removed_ms, cx.now).is_some();
    let has_subscribers =
        read::chat(cx.kv, &s.chat)?.is_some_and(|row| row.summary.subscribers_from.is_some());
    if s.change != ChatChange::Leave || !(is_recent || has_subscribers) {
        return Ok(false);
    }
    // Anybody can decline a request. `imposes_chat` keeps that from emptying a chat.
    if admin_has_accepted(cx, &s.chat, &s.account)? != Some(true) {
        return Ok(false);
    }
    // Bots have no rank, and closed accounts lose theirs, so neither can fill this page.
    for (.., account) in table::MEMBER_RANK.under(s.chat).keys(cx.kv, MEMBERS_READ_MAX)? {
        if account != s.account && !CLOSURES.is_closed(cx.kv, &account)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the signer removes or demotes an admin who could cancel the signer's pending deletion.
///
/// A thief could otherwise delete while the chat is not guarded, and hide that from its second
/// admin. The removal need not wait, because its signer can cancel at once.
pub(in crate::apply) fn evades_cancellation(cx: &Context<'_>, s: &ChatStatement) -> KvResult<bool> {
    let (ChatChange::Remove { account } | ChatChange::SetRole { account, .. }) = s.change else {
        return Ok(false);
    };
    let is_admin = read::member(cx.kv, &s.chat, &account)?.is_some_and(|m| m.administers());
    if account == s.account || !is_admin {
        return Ok(false);
    }
    let own = table::PENDING_DUE.under(s.chat).filter_map(cx.kv, 1, |(.., hash), _| {
        Ok(table::PENDING_DELETION
            .get(cx.kv, (s.chat, hash))?
            .filter(|row| row.account == s.account))
    })?;
    Ok(!own.is_empty())
}

/// Whether the signer leaves the chat to admins of whom none has accepted it.
///
/// The last admin cannot simply leave, so it could not decline the request.
pub(in crate::apply) fn imposes_chat(
    cx: &Context<'_>,
    s: &ChatStatement,
    delta: &MembershipDelta,
) -> KvResult<bool> {
    let own = delta.members.iter().find(|(account, _)| *account == s.account);
    let resigns = own.is_some_and(|(_, next)| !next.as_ref().is_some_and(Member::administers));
    if !resigns
        || delta.summary.creator
        || delta.summary.kind.has_fixed_members()
        || admin_has_accepted(cx, &s.chat, &s.account)? != Some(true)
    {
        return Ok(false);
    }
    let mut has_other_admin = false;
    // Admins come first.
    for (.., account) in table::MEMBER_RANK.under(s.chat).keys(cx.kv, MEMBERS_READ_MAX)? {
        match admin_has_accepted(cx, &s.chat, &account)?.filter(|_| account != s.account) {
            Some(true) => return Ok(false),
            Some(false) => has_other_admin = true,
            None => {}
        }
    }
    Ok(has_other_admin)
}

/// Returns whether an admin has accepted the chat, or `None` if the account is no admin.
fn admin_has_accepted(
    cx: &Context<'_>,
    chat: &ChatId,
    account: &AccountId,
) -> KvResult<Option<bool>> {
    match read::member(cx.kv, chat, account)?.filter(Member::administers) {
        Some(_) => Ok(Some(mark(cx.kv, chat, account)?.is_some())),
        None => Ok(None),
    }
}
