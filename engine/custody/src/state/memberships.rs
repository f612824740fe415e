//! An index of the chats that each account is or was in.
//!
//! A disclosure order's accounts are resolved to chats when it is submitted. Grants do not use this
//! index; they check the current member rows.

use super::rows::MembershipPeriod;
use crate::state::tables;
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::membership::{
    ChatAction, ChatChange, ChatStatement, Member, MembershipDelta, ReadRight,
};
use quorate_authz::officers::OrderScope;
use quorate_authz::standing::{MemberStanding, Role};
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, EpochNo, WallMs};
use quorate_protocol::order_chats::ORDER_CHATS_MAX;
use std::collections::BTreeSet;

/// Limit for the memberships scanned for one order.
pub const MEMBERSHIPS_READ_MAX: usize = 16_384;

/// Records that `account` joined or left `chat`, or was removed or demoted by an entry.
pub(crate) fn moved(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    is_in: bool,
    (made_ms, taken_ms): (WallMs, WallMs),
    restricted_by: Option<u64>,
) -> Result<(), KvError> {
    if !is_in {
        record_departure(kv, chat, taken_ms)?;
    }
    let before = tables::MEMBERSHIP.get(kv, (account, chat))?;
    let earliest = made_ms.min(taken_ms);
    let period = MembershipPeriod {
        from_ms: before.map_or(earliest, |b| b.from_ms.min(earliest)),
        until_ms: (!is_in).then_some(made_ms.max(taken_ms)),
        restricted_by: restricted_by.or(before.and_then(|b| b.restricted_by)),
    };
    if before == Some(period) {
        Ok(())
    } else {
        tables::MEMBERSHIP.put(kv, (account, chat), &period)
    }
}

/// Remembers a role that the account loses by becoming `next`. Call it before storing `next`.
///
/// Returns whether it loses one.
pub(crate) fn keep_former_role(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    next: Option<&Member>,
    now_ms: WallMs,
) -> Result<bool, KvError> {
    let old = stored_member(&*kv, (account, chat))?;
    let Some(old) = old.filter(|old| next.is_none_or(|next| next.role < old.role)) else {
        return Ok(false);
    };
    let mut roles = tables::FORMER_ROLE.get(kv, (account, chat))?.unwrap_or_default();
    // Joining again with a later epoch must not void the statements of the earlier membership.
    let reads = roles.get(&old.role).map_or(old.reads, |(reads, _)| old.reads.min(*reads));
    roles.insert(old.role, (reads, now_ms));
    tables::FORMER_ROLE.put(kv, (account, chat), &roles).map(|()| true)
}

fn stored_member(
    kv: &dyn KvRead,
    (account, chat): (&AccountId, &ChatId),
) -> Result<Option<Member>, KvError> {
    let member = tables::MEMBER.get(kv, (chat, account))?;
    let succession = tables::CLOSURES.succession(kv, chat)?;
    Ok(member.map(|member| succession.map_or(member, |s| s.promote(account, member))))
}

/// Remembers who loses the right to write by `delta`. Call it before storing `delta`.
pub(crate) fn keep_former_writers(kv: &mut dyn Kv, delta: &MembershipDelta) -> Result<(), KvError> {
    let chat = &delta.summary.chat;
    let writes = |m: &Member| delta.summary.kind.permits(Some(m.role), ChatAction::Write).is_ok();
    for (account, _) in delta.members.iter().filter(|(_, next)| !next.as_ref().is_some_and(writes))
    {
        let Some(old) = stored_member(&*kv, (account, chat))?.filter(writes) else { continue };
        // A bot got its row when it was added.
        let Some(from_epoch) = old.reads.first_epoch() else { continue };
        keep_writer(kv, (account, chat), delta.summary.tip.number, from_epoch)?;
    }
    Ok(())
}

fn keep_writer(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    number: u64,
    from_epoch: EpochNo,
) -> Result<(), KvError> {
    if wrote_from(kv, (account, chat))?.is_none_or(|known| from_epoch < known) {
        tables::FORMER_WRITER.put(kv, (chat, account, number), &from_epoch)?;
    }
    Ok(())
}

/// Records the facts about an accepted statement that the members' rows do not show.
pub(crate) fn record_change(
    kv: &mut dyn Kv,
    s: &ChatStatement,
    now_ms: WallMs,
) -> Result<(), KvError> {
    match s.change {
        // Like a former writer, a bot has messages in epochs that it may not read.
        ChatChange::AddBot { account, from_epoch } => {
            keep_writer(kv, (&account, &s.chat), s.number, from_epoch)
        }
        ChatChange::Remove { account } if !tables::CLOSURES.is_closed(kv, &account)? => {
            tables::LAST_REMOVAL.put(kv, s.chat, &now_ms)
        }
        _ => Ok(()),
    }
}

/// Returns the first epoch of the account's ended rights to write, or those as a bot.
pub(crate) fn wrote_from(
    kv: &dyn KvRead,
    (account, chat): (&AccountId, &ChatId),
) -> Result<Option<EpochNo>, KvError> {
    let last = tables::FORMER_WRITER.under((chat, account)).reverse().first(kv)?;
    Ok(last.map(|(_, from_epoch)| from_epoch))
}

/// Returns the highest role that the account lost after `at_ms`, a time by its device's clock.
pub(crate) fn former_role(
    kv: &dyn KvRead,
    (account, chat): (&AccountId, &ChatId),
    at_ms: WallMs,
) -> Result<Option<MemberStanding>, KvError> {
    let roles = tables::FORMER_ROLE.get(kv, (account, chat))?.unwrap_or_default();
    let then =
        roles.into_iter().rfind(|(_, (_, lost_ms))| at_ms <= lost_ms + STATEMENT_AHEAD_MS_MAX);
    // A device chooses `at_ms`, so this role must release no history.
    let since_ms = WallMs::MAX;
    Ok(then.map(|(role, (reads, _))| reads.standing(role, since_ms)))
}

/// Returns when the account last stopped being the creator, or an admin who is not a bot.
pub(crate) fn demoted_ms(
    kv: &dyn KvRead,
    (account, chat): (&AccountId, &ChatId),
) -> Result<Option<WallMs>, KvError> {
    let roles = tables::FORMER_ROLE.get(kv, (account, chat))?.unwrap_or_default();
    let held = roles.range(Role::Admin..).filter(|(_, (reads, _))| *reads != ReadRight::Bot);
    Ok(held.map(|(_, (_, lost_ms))| *lost_ms).max())
}

/// Keeps the former roles for which `keep` holds.
pub(crate) fn retain_former_roles(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    keep: impl Fn(Role) -> bool,
) -> Result<(), KvError> {
    let Some(mut roles) = tables::FORMER_ROLE.get(kv, (account, chat))? else { return Ok(()) };
    roles.retain(|role, _| keep(*role));
    if roles.is_empty() {
        tables::FORMER_ROLE.delete(kv, (account, chat))
    } else {
        tables::FORMER_ROLE.put(kv, (account, chat), &roles)
    }
}

/// Why an order's accounts are not resolved to chats.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScopeTooWide {
    #[error(
        "its accounts are or were in more than {MEMBERSHIPS_READ_MAX} chats here; split it by accounts, or with `order open --chat-range`"
    )]
    Memberships,
    #[error(
        "its accounts were in more than {ORDER_CHATS_MAX} chats during its dates; split it by dates, by accounts, or with `order open --chat-range`"
    )]
    Chats,
}

/// Returns the chats that the scope's accounts were in during its dates, or a refusal.
pub(crate) fn chats_of(
    kv: &dyn KvRead,
    scope: &OrderScope,
) -> Result<Result<BTreeSet<ChatId>, ScopeTooWide>, KvError> {
    let mut left = MEMBERSHIPS_READ_MAX;
    let mut chats = BTreeSet::new();
    let (first, last) = scope.chat_range.unwrap_or((ChatId([0; 32]), ChatId([0xff; 32])));
    for account in &scope.accounts {
        let in_range = tables::MEMBERSHIP.all().from((account, first)).through((account, last));
        let found = in_range.rows(kv, left + 1)?;
        if found.len() > left {
            return Ok(Err(ScopeTooWide::Memberships));
        }
        left -= found.len();
        let during = found.into_iter().filter(|(_, period)| period.overlaps(scope));
        chats.extend(during.map(|((_, chat), _)| chat));
        if chats.len() > ORDER_CHATS_MAX {
            return Ok(Err(ScopeTooWide::Chats));
        }
    }
    Ok(Ok(chats))
}

pub(crate) fn record_departure(
    kv: &mut dyn Kv,
    chat: &ChatId,
    now_ms: WallMs,
) -> Result<(), KvError> {
    tables::DEPARTED.put(kv, chat, &now_ms)
}
