//! An index of the chats that each account is or was in.
//!
//! A disclosure order's accounts are resolved to chats when it is submitted. Grants do not use this
//! index; they check the current member rows.

use crate::state::rows::{self, MEMBERSHIP, get};
use quorate_authz::orders::{OrderScope, SCOPE_MAX};
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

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
