//! Starts the timers of seen objects, and ends all timers that are due.
//!
//! Only the undisputed time of a `Sweep` or `EndDue` ends a timer, so no single clock can.
//!
//! The timer of a seen object ends in a deletion that its recipient has signed. An expiring key
//! would add little, because the object's first key must be destroyed, too, and only a deletion
//! does that.

use crate::apply::context::Context;
use crate::apply::deletions::{
    self, Checked, admin_list, erasure, holds, pending, rekey, remove, rounds, unseen,
};
use crate::apply::{SWEEP_PER_SWEEP, accounts, marks, objects};
use crate::command::{RecordDeletion, Reply, TimerStep};
use crate::deletion::plan::Plan;
use crate::deletion::rows::Timer;
use crate::deletion::timers::due;
use crate::events;
use crate::limits::COMMAND_BYTES_MAX;
use crate::objects::{ObjectRef, UploadStep};
use crate::read;
use crate::rows::{KvResult, Removal, table};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_core::types::kv::Kv;
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::code::StatementCode;
use std::collections::BTreeMap;

pub(super) fn step(cx: &mut Context<'_>, step: TimerStep) -> KvResult<Reply> {
    match step {
        TimerStep::Seen { deletion, ttl_s } => seen(cx, &deletion, ttl_s),
        TimerStep::AdminKey { split, keys } => admin_list::store_key(cx, &split, keys),
        TimerStep::EndDue { chat, now_ms } => {
            end_due(cx, Some(&chat), now_ms, SWEEP_PER_SWEEP).map(|()| Reply::Done)
        }
    }
}

/// Checks the statement now, so that its signer cannot stop the timer by leaving the chat.
fn seen(cx: &mut Context<'_>, c: &RecordDeletion, ttl_s: u32) -> KvResult<Reply> {
    // The sender chose this deletion, so it needs no announcement.
    let c = &RecordDeletion { is_announced: true, ..c.clone() };
    let Checked { mandate, plan } = match deletions::check(cx, c, false)? {
        Ok(checked) => checked,
        Err(reply) => return Ok(reply),
    };
    let d = mandate.deletion();
    let of = match (d.what, &d.messages[..], &d.objects[..]) {
        (DeletionScope::Anyone, [], &[blob]) if !d.pending => ObjectRef { chat: d.chat, blob },
        _ => {
            return Ok(Reply::refused(
                StatementCode::Form,
                "sign `anyone` for the seen object alone",
                None,
            ));
        }
    };
    if plan.foreign == 0 {
        return Ok(Reply::refused(
            StatementCode::Sender,
            "only the recipient starts an object's timer",
            None,
        ));
    }
    if let Some((at_ms, _)) = table::SEEN.get(cx.kv, of)? {
        return Ok(Reply::DeletionRecorded { at_ms, repeated: true });
    }
    let at_ms = cx.now.saturating_add(u64::from(ttl_s) * 1000);
    table::SEEN.put(cx.kv, of, &(at_ms, c.statement.clone()))?;
    rounds::hold(cx, &mandate)?;
    Timer::Seen(of).start(cx.kv, at_ms)?;
    Ok(Reply::DeletionRecorded { at_ms, repeated: false })
}

fn delete_seen(cx: &mut Context<'_>, of: &ObjectRef) -> KvResult<()> {
    if let Some((_, statement)) = table::SEEN.get(cx.kv, of)?
        && let Ok(mandate) = Mandate::read(&statement)
        && cx.chat(&of.chat)?.is_some()
    {
        // Even if the object is gone, only new keys end the statement's mandate.
        rounds::release(cx, &mandate)?;
        let epochs = mandate.deletion().epoch_numbers().collect();
        deletions::carry_out(
            cx,
            Checked { mandate, plan: Plan { epochs, ..Plan::default() } },
            true,
        )?;
    }
    table::SEEN.delete(cx.kv, of)
}

pub(super) fn end_due(
    cx: &mut Context<'_>,
    chat: Option<&ChatId>,
    now_ms: WallMs,
    limit: usize,
) -> KvResult<()> {
    let (mut removals, mut bytes) = (BTreeMap::<ChatId, Removal>::new(), 0);
    for (at_ms, timer) in due(cx.kv, chat, now_ms, limit)? {
        if bytes >= COMMAND_BYTES_MAX || cx.is_step_full() {
            break;
        }
        timer.stop(cx.kv, at_ms)?;
        match timer {
            Timer::Message(chat, id) => {
                table::DEADLINE.delete(cx.kv, (chat, id))?;
                if let Some(header) = read::header(cx.kv, &chat, id)? {
                    bytes += header.bytes;
                    remove::remove_message(cx, &chat, id)?;
                    removals.entry(chat).or_default().messages.push((id, id));
                }
            }
            Timer::Object(of) if read::object(cx.kv, &of)?.is_some() => {
                remove::remove_object(cx, &of)?;
                removals.entry(of.chat).or_default().objects.push(of.blob);
            }
            Timer::Object(upload) => drop(objects::step(cx, UploadStep::Abandon(upload))?),
            Timer::Seen(of) => delete_seen(cx, &of)?,
            Timer::Unsent(of) => remove::expire_unsent(cx, &of)?,
            Timer::Unseen(chat, from) => {
                unseen::remove_some(cx, (chat, from), at_ms)?;
                break;
            }
            Timer::Epoch(chat, epoch) => rekey::end_epoch(cx, &chat, epoch, None)?,
            Timer::AdminKey(id) => admin_list::retire_key(cx, id, &[])?,
            Timer::Retired(id) => erasure::forget(cx, id)?,
            Timer::Hold(chat) => holds::forget(cx, chat)?,
            Timer::Row(key) => cx.kv.delete(&key)?,
            Timer::Subscriptions(chat) => marks::end_subscriptions(cx, chat, now_ms)?,
            Timer::Orphaned(chat) => {
                accounts::end_if_orphaned(cx, &chat)?;
                break;
            }
            Timer::Pending(chat, hash) => {
                pending::end(cx, chat, hash)?;
                // One deletion is as much work as a command may do.
                break;
            }
        }
    }
    removals.into_iter().try_for_each(|(chat, mut removal)| {
        removal.messages.sort_unstable();
        events::record_removal(cx.kv, &chat, removal)
    })
}
