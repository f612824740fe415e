//! Queries on blocks, bans, takedowns and the setting of the admin list. Only the home enforces them.
//!
//! Every shard stores all blocks. So a command about a chat checks them without asking another shard.

use crate::read;
use crate::rows::{ChatRow, KvResult, TakedownRow, has_level_4, table};
use quorate_authz::membership::ChatRefusal;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_protocol::api::journal::RECEIPT_MS_MAX;
use quorate_protocol::api::moderation::BLOCKS_PER_PAGE;
use std::collections::BTreeMap;

/// Takedowns are counted for periods of this length.
pub(crate) const COUNTED_MS: u64 = 3600 * 1000;

/// Whether an admin of the chat has banned the account.
pub fn is_banned(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<bool> {
    table::BAN.contains(kv, (chat, account))
}

/// Whether the account is banned and does not administer the chat.
///
/// An admin can appoint a banned member, who could then be the only one left to lift that ban.
pub fn is_ban_in_force(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<bool> {
    Ok(is_banned(kv, chat, account)?
        && !read::member(kv, chat, account)?.is_some_and(|member| member.administers()))
}

/// Returns a chat's banned accounts in order of id, after `after`.
pub fn bans(
    kv: &dyn KvRead,
    chat: &ChatId,
    after: Option<&AccountId>,
    limit: usize,
) -> KvResult<Vec<AccountId>> {
    let found = table::BAN.under(chat).resume(after.map(|id| (chat, id))).keys(kv, limit)?;
    Ok(found.into_iter().map(|(_, account)| account).collect())
}

/// Whether `blocker` has blocked `account`.
pub fn has_blocked(kv: &dyn KvRead, blocker: &AccountId, account: &AccountId) -> KvResult<bool> {
    table::BLOCK.contains(kv, (blocker, account))
}

/// Returns a page of the accounts that `blocker` has blocked, in order of id, after `after`.
pub fn blocks(
    kv: &dyn KvRead,
    blocker: &AccountId,
    after: Option<AccountId>,
) -> KvResult<Vec<AccountId>> {
    let found = table::BLOCK
        .under(blocker)
        .resume(after.map(|id| (blocker, id)))
        .keys(kv, BLOCKS_PER_PAGE)?;
    Ok(found.into_iter().map(|(_, account)| account).collect())
}

/// Returns the chat's takedown, unless there is none or it was lifted.
pub fn takedown(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<TakedownRow>> {
    table::TAKEDOWN.get(kv, chat)
}

/// Returns the takedowns in order of chat, after `after`.
pub fn takedowns(
    kv: &dyn KvRead,
    after: Option<&ChatId>,
    limit: usize,
) -> KvResult<Vec<(ChatId, TakedownRow)>> {
    table::TAKEDOWN.all().resume(after).rows(kv, limit)
}

/// Returns the number of takedowns by the start of their hour, including lifted ones.
pub fn takedown_counts(kv: &dyn KvRead) -> KvResult<BTreeMap<WallMs, u64>> {
    let hours = (RECEIPT_MS_MAX / COUNTED_MS) as usize + 1;
    Ok(table::TAKEDOWN_COUNT.all().reverse().rows(kv, hours)?.into_iter().collect())
}

/// Returns the reason if a ban, or a block in a dialogue, keeps `account` from writing.
pub(crate) fn exclusion(
    kv: &dyn KvRead,
    row: &ChatRow,
    account: &AccountId,
) -> KvResult<Option<ChatRefusal>> {
    let chat = &row.summary.chat;
    let other = match row.summary.kind.partner() {
        None => return Ok(is_ban_in_force(kv, chat, account)?.then_some(ChatRefusal::Banned)),
        Some(partner) if partner != *account => Some(partner),
        // The kind does not name a dialogue's creator.
        Some(_) => {
            read::members(kv, chat, None, 2)?.into_iter().map(|(id, _)| id).find(|id| id != account)
        }
    };
    let is_blocked = other.map_or(Ok(false), |other| has_blocked(kv, &other, account))?;
    Ok(is_blocked.then_some(ChatRefusal::Blocked))
}

/// Whether the other person of a dialogue has blocked `account`.
pub(crate) fn is_blocked_in(kv: &dyn KvRead, row: &ChatRow, account: &AccountId) -> KvResult<bool> {
    Ok(exclusion(kv, row, account)? == Some(ChatRefusal::Blocked))
}

/// Whether the chat's admins can read the texts that their authors have deleted or edited.
pub fn keeps_removed(kv: &dyn KvRead, row: &ChatRow) -> KvResult<bool> {
    Ok(!row.summary.kind.has_fixed_members()
        && (!has_level_4(kv)? || table::KEEPS_REMOVED.contains(kv, row.summary.chat)?))
}
