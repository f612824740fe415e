//! Stores and deletes read marks, and counts views.

use crate::apply::context::Context;
use crate::command::{NewMark, Reply};
use crate::marks::{self, MARKS_PER_COMMAND_MAX, MarkEffect, VIEWED_IDS_MAX};
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::membership::ChatKind;
use quorate_core::types::{AccountId, ChatId, MessageId};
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
    if !table::MARKED_BY.contains(cx.kv, (new.chat, new.account))? {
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

pub(super) fn delete(cx: &mut Context<'_>, chat: &ChatId, account: &AccountId) -> KvResult<()> {
    table::MARKED_BY.delete(cx.kv, (chat, account))?;
    table::MARK.delete(cx.kv, (account, chat))
}
