//! An index of the chats that each account is or was in.
//!
//! A disclosure order's accounts are resolved to chats when it is submitted. Grants do not use this
//! index; they check the current member rows.

use crate::state::rows::{self, MEMBERSHIP, get};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::membership::Member;
use quorate_authz::orders::{OrderScope, SCOPE_MAX};
use quorate_authz::standing::{MemberStanding, Role};
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, EpochNo, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Limit for the chats that the accounts of one order resolve to.
pub const ORDER_CHATS_MAX: usize = 4 * SCOPE_MAX;
/// Limit for the memberships scanned for one order.
pub const MEMBERSHIPS_READ_MAX: usize = 16_384;

/// The period from an account's first joining of a chat to its last leaving.
///
/// Devices can backdate statements, so the period covers both the stated and the recorded times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipPeriod {
    from_ms: WallMs,
    until_ms: Option<WallMs>,
}

impl MembershipPeriod {
    fn overlaps(&self, scope: &OrderScope) -> bool {
        self.from_ms < scope.to_ms && self.until_ms.is_none_or(|until| until >= scope.from_ms)
    }
}

/// Records that `account` joined or left `chat`.
pub(crate) fn moved(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    is_in: bool,
    (made_ms, taken_ms): (WallMs, WallMs),
) -> Result<(), KvError> {
    let key = rows::membership_key(account, chat);
    let before: Option<MembershipPeriod> = get(&*kv, &key)?;
    let earliest = made_ms.min(taken_ms);
    let period = MembershipPeriod {
        from_ms: before.map_or(earliest, |b| b.from_ms.min(earliest)),
        until_ms: (!is_in).then_some(made_ms.max(taken_ms)),
    };
    if before == Some(period) { Ok(()) } else { rows::put(kv, &key, &period) }
}

/// The roles that an account lost in a chat, each with its first epoch and the time of the loss.
type FormerRoles = BTreeMap<Role, (EpochNo, WallMs)>;

/// Remembers a role that the account loses by becoming `next`. Call it before storing `next`.
pub(crate) fn keep_former_role(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    next: Option<&Member>,
    now_ms: WallMs,
) -> Result<(), KvError> {
    let old: Option<Member> = get(&*kv, &rows::member_key(chat, account))?;
    let succession = rows::CLOSURES.succession(kv, chat)?;
    let old = old.map(|old| succession.map_or(old, |s| s.promote(account, old)));
    let Some(old) = old.filter(|old| next.is_none_or(|next| next.role < old.role)) else {
        return Ok(());
    };
    let key = rows::former_role_key(account, chat);
    let mut roles: FormerRoles = get(&*kv, &key)?.unwrap_or_default();
    roles.insert(old.role, (old.from_epoch, now_ms));
    rows::put(kv, &key, &roles)
}

/// Returns the highest role that the account lost after `at_ms`, a time by its device's clock.
pub(crate) fn former_role(
    kv: &dyn KvRead,
    (account, chat): (&AccountId, &ChatId),
    at_ms: WallMs,
) -> Result<Option<MemberStanding>, KvError> {
    let roles: FormerRoles = get(kv, &rows::former_role_key(account, chat))?.unwrap_or_default();
    let then =
        roles.into_iter().rfind(|(_, (_, lost_ms))| at_ms <= lost_ms + STATEMENT_AHEAD_MS_MAX);
    Ok(then.map(|(role, (from_epoch, _))| MemberStanding::Member { role, from_epoch }))
}

/// Removes a membership and roles that ended before `before_ms`.
pub(crate) fn forget(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    before_ms: WallMs,
) -> Result<(), KvError> {
    let key = rows::membership_key(account, chat);
    if get::<MembershipPeriod>(&*kv, &key)?
        .and_then(|p| p.until_ms)
        .is_some_and(|at| at < before_ms)
    {
        kv.delete(&key)?;
    }
    retain_former_roles(kv, (account, chat), |_, lost_ms| lost_ms >= before_ms)
}

/// Keeps the former roles for which `keep` holds, given the time of their loss.
pub(crate) fn retain_former_roles(
    kv: &mut dyn Kv,
    (account, chat): (&AccountId, &ChatId),
    keep: impl Fn(Role, WallMs) -> bool,
) -> Result<(), KvError> {
    let key = rows::former_role_key(account, chat);
    let Some(mut roles) = get::<FormerRoles>(&*kv, &key)? else { return Ok(()) };
    roles.retain(|role, (_, lost_ms)| keep(*role, *lost_ms));
    if roles.is_empty() { kv.delete(&key) } else { rows::put(kv, &key, &roles) }
}

/// Returns the chats that the scope's accounts were in during its dates, or a refusal.
pub(crate) fn chats_of(
    kv: &dyn KvRead,
    scope: &OrderScope,
) -> Result<Result<BTreeSet<ChatId>, String>, KvError> {
    let mut left = MEMBERSHIPS_READ_MAX;
    let mut chats = BTreeSet::new();
    for account in &scope.accounts {
        let found = rows::scan_pairs(kv, MEMBERSHIP, &account.0, left + 1)?;
        if found.len() > left {
            return Ok(Err(format!(
                "its accounts are or were in more than {MEMBERSHIPS_READ_MAX} chats here; name fewer accounts, or chats"
            )));
        }
        left -= found.len();
        for (key, value) in &found {
            if rows::decode::<MembershipPeriod>(value)?.overlaps(scope) {
                chats.insert(ChatId(rows::suffix(key, 33)?));
            }
        }
        if chats.len() > ORDER_CHATS_MAX {
            return Ok(Err(format!(
                "its accounts were in more than {ORDER_CHATS_MAX} chats during its dates; split it by dates or accounts, or name chats"
            )));
        }
    }
    Ok(Ok(chats))
}
