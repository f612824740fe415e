//! Stores and deletes read marks, and counts views.

use crate::apply::context::Context;
use crate::command::{NewMark, Reply};
use crate::deletion::rows::Timer;
use crate::marks::{self, MARKS_PER_COMMAND_MAX, MarkEffect, VIEWED_IDS_MAX};
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::pending::kept_until_ms;
use quorate_authz::membership::ChatKind;
use quorate_core::types::{AccountId, ChatId, MessageId, WallMs};
use std::collections::BTreeMap;

/// Stores the marks that move, and skips the others.
pub(super) fn set(cx: &mut Context<'_>, all: &[NewMark]) -> KvResult<Reply> {
    if all.len() > MARKS_PER_COMMAND_MAX {
        return Ok(Reply::invalid("too many marks in one command"));
    }
    let mut views: BTreeMap<(ChatId, MessageId), u64> = BTreeMap::new();
    for new in all {
        let MarkEffect::Moves(old) = marks::effect(cx.kv, new)? else { continue };
        put(cx, new)?;
        if old.is_none() {
            cx.pay(&new.account, crate::quota::SMALL_ROW_BYTES)?;
        }
        if cx.chat(&new.chat)?.is_some_and(|row| row.summary.kind == ChatKind::Channel) {
            let passed = old.unwrap_or(0).max(new.id.saturating_sub(VIEWED_IDS_MAX)) + 1..=new.id;
            passed.for_each(|id| *views.entry((new.chat, id)).or_default() += 1);
        }
    }
    for ((chat, id), added) in views {
        let before = table::VIEWS.get(cx.kv, (chat, id))?;
        if before.is_some() || read::header(cx.kv, &chat, id)?.is_some() {
            table::VIEWS.put(cx.kv, (chat, id), &before.unwrap_or(0).saturating_add(added))?;
        }
    }
    Ok(Reply::Done)
}

/// Stores a mark without any check, and counts no view.
pub(super) fn put(cx: &mut Context<'_>, new: &NewMark) -> KvResult<()> {
    // Both rows exist or neither does. The mark's page is needed anyway.
    if !table::MARK.contains(cx.kv, (new.account, new.chat))? {
        table::MARKED_BY.insert(cx.kv, (new.chat, new.account))?;
    }
    table::MARK.put(cx.kv, (new.account, new.chat), &new.id)
}

pub(super) fn unsubscribe(
    cx: &mut Context<'_>,
    chat: &ChatId,
    account: &AccountId,
) -> KvResult<Reply> {
    if marks::is_subscribed(cx.kv, chat, account)? {
        delete(cx, chat, account)?;
    }
    Ok(Reply::Done)
}

/// Queues a chat for [`drop_ended`] once nobody has lost access to it for a day.
///
/// Marks are the only record of subscribers, so one stolen device must not delete them at once.
pub(super) fn end_subscriptions(
    cx: &mut Context<'_>,
    chat: ChatId,
    now_ms: WallMs,
) -> KvResult<()> {
    match kept_until_ms(table::LAST_REMOVAL.get(cx.kv, chat)?, now_ms) {
        Some(until_ms) => Timer::Subscriptions(chat).start(cx.kv, until_ms),
        None => table::UNSUBSCRIBING.put(cx.kv, chat, &None),
    }
}

/// Checks up to `limit` marks of a chat that has ended its subscriptions, and keeps the members'.
pub(super) fn drop_ended(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let Some((chat, after)) = table::UNSUBSCRIBING.all().first(cx.kv)? else { return Ok(()) };
    table::UNSUBSCRIBING.delete(cx.kv, chat)?;
    // If it allows subscribers again, a mark may belong to a new one.
    if cx.chat(&chat)?.is_none_or(|row| row.summary.subscribers_from.is_some()) {
        return Ok(());
    }
    let found =
        table::MARKED_BY.under(chat).resume(after.map(|id| (chat, id))).keys(cx.kv, limit)?;
    for (_, account) in &found {
        unsubscribe(cx, &chat, account)?;
    }
    match found.get(limit - 1) {
        Some((_, last)) => table::UNSUBSCRIBING.put(cx.kv, chat, &Some(*last)),
        None => Ok(()),
    }
}

pub(super) fn delete(cx: &mut Context<'_>, chat: &ChatId, account: &AccountId) -> KvResult<()> {
    table::MARKED_BY.delete(cx.kv, (chat, account))?;
    table::MARK.delete(cx.kv, (account, chat))
}
