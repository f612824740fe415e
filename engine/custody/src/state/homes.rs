//! What belongs to each home, and which of its clusters this custodian serves.
//!
//! A key id ends with a tag of its home. Without the tag, a home that learns another's key id could
//! have a tombstone stored for it at a custodian that lacks the share. Shares are not stored by
//! home and key id, because logs, proofs and shreds name a key by its id alone.
//!
//! An account has a separate release budget at each home. Otherwise any home with a grant could use
//! it up, and every home could watch it. `docs/reasons.md` has the reasons for the design of
//! several homes.

use crate::state::rows::Withdrawals;
use crate::state::{tables, view};
use quorate_authz::identity::{AccountChange, AccountHistory};
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, HomeId, KeyId, PolicyId, WallMs};
use quorate_protocol::peer::{ChainId, Feed, FreezeScope, KeyRef};
use quorate_protocol::takeover::Takeovers;
use std::collections::{BTreeMap, BTreeSet};

/// Whether the chat's genesis is known here, and names another home.
///
/// A custodian that missed a genesis still stores the chat's shares, so that they have their full
/// fault tolerance. Rows about keys therefore name their home, too.
pub fn is_foreign_chat(kv: &dyn KvRead, home: &HomeId, chat: &ChatId) -> Result<bool, KvError> {
    Ok(!planted(Fault::HomeUnchecked)
        && !tables::HOME_CHAT.contains(kv, (home, chat))?
        && tables::CHAT_SUMMARY.contains(kv, chat)?)
}

/// Returns the approved homes and the withdrawn ones, whose keys may still be here.
pub(crate) fn known_homes(kv: &dyn KvRead) -> Result<BTreeSet<HomeId>, KvError> {
    let withdrawn = Withdrawals::load(kv)?.homes.into_keys();
    Ok(view::home_entities(kv)?.into_keys().chain(withdrawn).collect())
}

/// Returns those of `ids` that have the tag of another home, also of a withdrawn one.
pub(crate) fn foreign_ids(
    kv: &dyn KvRead,
    home: &HomeId,
    ids: impl Iterator<Item = KeyId>,
) -> Result<BTreeSet<KeyId>, KvError> {
    let own = home.tag();
    let mut ids = BTreeSet::from_iter(ids.filter(|id| id.tag() != own));
    if !ids.is_empty() {
        let tags = BTreeSet::from_iter(known_homes(kv)?.iter().map(HomeId::tag));
        ids.retain(|id| tags.contains(&id.tag()) && !planted(Fault::HomeUnchecked));
    }
    Ok(ids)
}

/// Returns the first key whose chat or id belongs to another home.
pub fn first_foreign_key(
    kv: &dyn KvRead,
    home: &HomeId,
    keys: &[KeyRef],
) -> Result<Option<KeyRef>, KvError> {
    let ids = foreign_ids(kv, home, keys.iter().map(|key| key.key_id))?;
    let mut checked = BTreeSet::new();
    for key in keys {
        if ids.contains(&key.key_id)
            || checked.insert(key.chat) && is_foreign_chat(kv, home, &key.chat)?
        {
            return Ok(Some(*key));
        }
    }
    Ok(None)
}

/// Returns the home that has to give `change` its number, unless `caller` may.
///
/// That is the account's home. Once officers have withdrawn it, it is the first one by name.
pub(crate) fn required_home(
    kv: &dyn KvRead,
    caller: &HomeId,
    (account, change): (&AccountHistory, &AccountChange),
) -> Result<Option<HomeId>, KvError> {
    if !change.needs_own_home() || planted(Fault::HomeUnchecked) {
        return Ok(None);
    }
    let required = match tables::HOME.contains(kv, account.home())? {
        true => Some(account.home().clone()),
        false => view::home_entities(kv)?.into_keys().next(),
    };
    Ok(required.filter(|home| home != caller))
}

/// Counts the keys that each home has here, by the policy of their oldest share.
pub(crate) fn key_counts(kv: &dyn KvRead) -> Result<BTreeMap<(HomeId, PolicyId), u64>, KvError> {
    Ok(tables::HOME_KEYS.all().rows(kv, view::LIST_MAX)?.into_iter().collect())
}

pub fn takeovers(kv: &dyn KvRead, home: &HomeId) -> Result<Takeovers, KvError> {
    Ok(tables::TAKEOVER.get(kv, home)?.unwrap_or_default())
}

/// Returns when this custodian last accepted a takeover of the home, or 0.
pub(crate) fn taken_over_ms(kv: &dyn KvRead, home: &HomeId) -> Result<WallMs, KvError> {
    Ok(tables::TAKEOVER_TIME.get(kv, home)?.unwrap_or(0))
}

/// Removes the freezes, holds and changes of other homes' chats from a feed.
pub fn hide_foreign_chats(kv: &dyn KvRead, home: &HomeId, mut feed: Feed) -> Result<Feed, KvError> {
    for freeze in std::mem::take(&mut feed.freezes) {
        if !matches!(&freeze.0, FreezeScope::Chat(chat) if is_foreign_chat(kv, home, chat)?) {
            feed.freezes.push(freeze);
        }
    }
    for chat in std::mem::take(&mut feed.holds.chats) {
        if !is_foreign_chat(kv, home, &chat)? {
            feed.holds.chats.push(chat);
        }
    }
    if let Some(changes) = &mut feed.changes {
        for change in std::mem::take(&mut changes.chains) {
            if !matches!(&change.0, ChainId::Chat(chat) if is_foreign_chat(kv, home, chat)?) {
                changes.chains.push(change);
            }
        }
    }
    Ok(feed)
}
