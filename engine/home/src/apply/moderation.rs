//! Stores blocks, bans, takedowns and the setting of the admin list, and refuses the statements
//! that they forbid.

use crate::apply::context::Context;
use crate::apply::rights;
use crate::command::{ModerationStep, Reply};
use crate::limits::ADMIN_LIST_MS;
use crate::limits::OPERATOR_NAME_BYTES_MAX;
use crate::moderation::{COUNTED_MS, exclusion, has_blocked, is_ban_in_force, is_banned, takedown};
use crate::quota::{self, SMALL_ROW_BYTES};
use crate::read;
use crate::rows::table::CLOSURES;
use crate::rows::{ChatRow, KvResult, TakedownRow, has_level_4, table};
use quorate_authz::membership::{ChatAction, ChatRefusal, ChatStatement, MembershipDelta};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::moderation::check_reason;
use quorate_protocol::code::StatementCode;

pub(super) fn step(cx: &mut Context<'_>, step: ModerationStep) -> KvResult<Reply> {
    match step {
        ModerationStep::Block { by, account } => block(cx, by, account),
        ModerationStep::Unblock { by, account } => unblock(cx, by, account).map(|()| Reply::Done),
        ModerationStep::Ban { chat, by, account } => ban(cx, chat, by, account),
        ModerationStep::Unban { chat, by, account } => {
            match rights::refusal(cx.kv, &chat, &by, ChatAction::Administer)? {
                Some(why) => Ok(Reply::Forbidden(why)),
                None => unban(cx, chat, account).map(|()| Reply::Done),
            }
        }
        ModerationStep::KeepRemoved { chat, by, keeps } => keep_removed(cx, chat, by, keeps),
        ModerationStep::TakeDown { chat, reason, by } => take_down(cx, chat, reason, by),
        ModerationStep::LiftTakedown { chat } => match cx.chat(&chat)? {
            Some(_) => table::TAKEDOWN.delete(cx.kv, chat).map(|()| Reply::Done),
            None => Ok(Reply::NotFound),
        },
    }
}

fn block(cx: &mut Context<'_>, by: AccountId, account: AccountId) -> KvResult<Reply> {
    if by == account {
        return Ok(Reply::invalid("an account cannot block itself"));
    }
    // Nothing would ever drop a row that names a closed account.
    if has_blocked(cx.kv, &by, &account)?
        || CLOSURES.is_closed(cx.kv, &by)?
        || CLOSURES.is_closed(cx.kv, &account)?
    {
        return Ok(Reply::Done);
    }
    // Whoever is in no chat here troubles nobody here. Only such ids can be invented without end.
    if !table::ACCOUNT.under(account).any(cx.kv)?
        && let Some(why) = quota::refusal(cx.kv, &by, 0)?
    {
        return Ok(Reply::Forbidden(why));
    }
    cx.pay(&by, SMALL_ROW_BYTES)?;
    table::BLOCK.insert(cx.kv, (by, account))?;
    table::BLOCKED_BY.insert(cx.kv, (account, by))?;
    Ok(Reply::Done)
}

fn unblock(cx: &mut Context<'_>, by: AccountId, account: AccountId) -> KvResult<()> {
    table::BLOCK.delete(cx.kv, (by, account))?;
    table::BLOCKED_BY.delete(cx.kv, (account, by))
}

fn ban(cx: &mut Context<'_>, chat: ChatId, by: AccountId, account: AccountId) -> KvResult<Reply> {
    if let Some(why) = rights::refusal(cx.kv, &chat, &by, ChatAction::Administer)? {
        return Ok(Reply::Forbidden(why));
    }
    if is_banned(cx.kv, &chat, &account)? {
        return Ok(Reply::Done);
    }
    if read::member(cx.kv, &chat, &account)?.is_some_and(|member| member.administers()) {
        return Ok(Reply::Forbidden(ChatRefusal::BanOfAdmin));
    }
    if cx.chat(&chat)?.is_some_and(|row| row.summary.kind.has_fixed_members()) {
        let why = "nobody can join this chat, so it has no bans; block the account instead";
        return Ok(Reply::refused(StatementCode::FixedMembers, why, None));
    }
    // Nothing would ever drop a row that names a closed account.
    if CLOSURES.is_closed(cx.kv, &account)? {
        return Ok(Reply::Done);
    }
    if !table::MEMBER.contains(cx.kv, (chat, account))?
        && let Some(why) = quota::refusal(cx.kv, &by, 0)?
    {
        return Ok(Reply::Forbidden(why));
    }
    cx.pay(&by, SMALL_ROW_BYTES)?;
    table::BAN.insert(cx.kv, (chat, account))?;
    table::BANNED_FROM.insert(cx.kv, (account, chat))?;
    Ok(Reply::Done)
}

fn unban(cx: &mut Context<'_>, chat: ChatId, account: AccountId) -> KvResult<()> {
    table::BANNED_FROM.delete(cx.kv, (account, chat))?;
    table::BAN.delete(cx.kv, (chat, account))
}

fn keep_removed(cx: &mut Context<'_>, chat: ChatId, by: AccountId, keeps: bool) -> KvResult<Reply> {
    let Some(row) = cx.chat(&chat)? else { return Ok(Reply::Forbidden(ChatRefusal::NotMember)) };
    if let Some(why) = rights::role_refusal(cx.kv, &row, &by, ChatAction::Administer)? {
        return Ok(Reply::Forbidden(why));
    }
    match keeps {
        true if row.summary.kind.has_fixed_members() => {
            let why = "only a group or channel can keep removed texts for its admins";
            return Ok(Reply::refused(StatementCode::FixedMembers, why, None));
        }
        true if table::KEEPS_REMOVED.contains(cx.kv, chat)? => {}
        true => {
            let has_earlier = table::REMOVED_TEXT.under(chat).any(cx.kv)?;
            let earlier_end_ms = if has_earlier { cx.now.saturating_add(ADMIN_LIST_MS) } else { 0 };
            table::KEEPS_REMOVED.put(cx.kv, chat, &earlier_end_ms)?;
        }
        false => table::KEEPS_REMOVED.delete(cx.kv, chat)?,
    }
    Ok(Reply::Done)
}

fn take_down(cx: &mut Context<'_>, chat: ChatId, reason: String, by: String) -> KvResult<Reply> {
    if let Err(why) = check_reason(&reason) {
        return Ok(Reply::invalid(why.detail));
    }
    if by.len() > OPERATOR_NAME_BYTES_MAX {
        return Ok(Reply::invalid("the operator's name is too long"));
    }
    let Some(row) = cx.chat(&chat)? else { return Ok(Reply::NotFound) };
    let at_ms = match takedown(cx.kv, &chat)? {
        Some(earlier) => earlier.at_ms,
        None if row.summary.public_from.is_none() => {
            return Ok(Reply::invalid("the chat is private; only public chats can be taken down"));
        }
        None => {
            let hour = cx.now - cx.now % COUNTED_MS;
            let count = table::TAKEDOWN_COUNT.get(cx.kv, hour)?.unwrap_or(0);
            table::TAKEDOWN_COUNT.put(cx.kv, hour, &(count + 1))?;
            cx.now
        }
    };
    table::TAKEDOWN.put(cx.kv, chat, &TakedownRow { reason, by, at_ms })?;
    Ok(Reply::Done)
}

/// Deletes the other row of a ban or block, after `key` went with its chat or account.
pub(super) fn drop_counterpart(cx: &mut Context<'_>, key: &[u8]) -> KvResult<()> {
    if table::BAN.holds(key)
        && let Ok((chat, account)) = table::BAN.decode_key(key)
    {
        unban(cx, chat, account)
    } else if table::BANNED_FROM.holds(key)
        && let Ok((account, chat)) = table::BANNED_FROM.decode_key(key)
    {
        unban(cx, chat, account)
    } else if table::BLOCK.holds(key)
        && let Ok((by, account)) = table::BLOCK.decode_key(key)
    {
        unblock(cx, by, account)
    } else if table::BLOCKED_BY.holds(key)
        && let Ok((account, by)) = table::BLOCKED_BY.decode_key(key)
    {
        unblock(cx, by, account)
    } else {
        Ok(())
    }
}

/// Returns the refusal of a valid, new statement that would make the changes `delta`.
///
/// No custodian has the statement yet, so the chains stay equal. A statement that can take a right
/// away is never refused. That includes appointing an admin, without which the last one cannot leave.
pub(super) fn statement_refusal(
    cx: &Context<'_>,
    row: &ChatRow,
    s: &ChatStatement,
    delta: &MembershipDelta,
) -> KvResult<Option<Reply>> {
    // The chain makes an acting admin a real one with its first statement, because it knows no bans.
    let is_promoted = delta
        .members
        .iter()
        .any(|(id, new)| *id == s.account && new.is_some_and(|m| m.administers()));
    if is_promoted && is_ban_in_force(cx.kv, &s.chat, &s.account)? && has_level_4(cx.kv)? {
        return Ok(Some(Reply::Forbidden(ChatRefusal::Banned)));
    }
    if s.change.restricts() {
        return Ok(None);
    }
    if takedown(cx.kv, &s.chat)?.is_some() {
        return Ok(Some(Reply::Forbidden(ChatRefusal::TakenDown)));
    }
    if let Some(why) = exclusion(cx.kv, row, &s.account)? {
        return Ok(Some(Reply::Forbidden(why)));
    }
    // Only additions name accounts other than the signer's here.
    for (account, _) in &delta.members {
        if has_blocked(cx.kv, account, &s.account)? {
            return Ok(Some(Reply::Forbidden(ChatRefusal::Blocked)));
        }
    }
    Ok(None)
}
