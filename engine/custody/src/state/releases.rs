//! Lists the releases for one account at one home, without reading the entries of others.
//!
//! Each release links to the account's previous one at the same home, and one row names the newest.
//! Unlike an index by account, the links are in the order of the log, so they expire with its
//! disclosed fields. Each home has its own list, because an entry's number tells when it was written.

use crate::state::allowances::account_allowance;
use crate::state::log::audits::fields_kept_from;
use crate::state::retention::{Age, Expires};
use crate::state::rows::LastRelease;
use crate::state::tables;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, HomeId};
use quorate_log::archive::{ArchivedEntry, EntryMetadata, is_archived};
use quorate_log::{DisclosedField, DisclosedKind, Entry, EntryKind, KeyOutcome, PREVIOUS};
use quorate_protocol::limits::RELEASES_PER_PAGE;
use quorate_protocol::releases::{KeyRelease, KeyReleases};
use std::collections::BTreeMap;

/// Limit for the links that are followed to remove an erased entry from its list.
const LINKS_FOLLOWED_MAX: usize = 4_096;

impl Expires for LastRelease {
    fn remainder(self, age: Age) -> Option<Self> {
        (self.0 >= age.first_entry).then_some(self)
    }
}

/// Returns the account that an entry with these fields is about.
pub fn first_account(fields: &[DisclosedField]) -> Option<AccountId> {
    fields.iter().find(|f| f.kind == DisclosedKind::Account).map(|f| AccountId(f.value.0))
}

fn is_listed(entry: &Entry) -> bool {
    matches!(entry.kind(), EntryKind::Release | EntryKind::MandateRelease)
}

fn parse_entry(json: &[u8]) -> Result<Entry, KvError> {
    Entry::from_json(json).map_err(|e| KvError(e.to_string()))
}

fn last_release(kv: &dyn KvRead, list: (&AccountId, &HomeId)) -> Result<Option<u64>, KvError> {
    Ok(tables::LAST_RELEASE.get(kv, list)?.map(|last| last.0))
}

/// Adds a new entry to its account's list, if it is a release under a grant or a deletion statement.
pub(crate) fn link(
    kv: &mut dyn Kv,
    entry: &Entry,
    fields: &[DisclosedField],
) -> Result<(), KvError> {
    let account = first_account(fields).filter(|_| is_listed(entry));
    let Some(list) = account.as_ref().zip(entry.home.as_ref()) else { return Ok(()) };
    if let Some(previous) = last_release(kv, list)? {
        PREVIOUS.put(kv, entry.index, &previous)?;
    }
    tables::LAST_RELEASE.put(kv, list, &LastRelease(entry.index))
}

/// Erases disclosed fields ahead of their time, and keeps the account's older releases listed.
pub(crate) fn erase_early(
    kv: &mut dyn Kv,
    index: u64,
    chat: Option<&ChatId>,
) -> Result<usize, KvError> {
    let account = first_account(&quorate_log::disclosed_fields(kv, index)?);
    let home = match quorate_log::entry_bytes(kv, index)? {
        Some(json) => parse_entry(&json)?.home,
        None => None,
    };
    let previous = PREVIOUS.get(kv, index)?;
    let erased = quorate_log::erase_fields(kv, index, chat)?;
    let is_unlinked = match account.as_ref().zip(home.as_ref()).filter(|_| chat.is_none()) {
        Some(list) => unlink(kv, list, index, previous)?,
        None => false,
    };
    if let Some(previous) = previous.filter(|_| !is_unlinked) {
        PREVIOUS.put(kv, index, &previous)?;
    }
    Ok(erased)
}

/// Points the link to entry `index` at `previous`. Returns whether it found that link.
fn unlink(
    kv: &mut dyn Kv,
    list: (&AccountId, &HomeId),
    index: u64,
    previous: Option<u64>,
) -> Result<bool, KvError> {
    let (mut newer, mut at) = (None, last_release(kv, list)?);
    for _ in 0..LINKS_FOLLOWED_MAX {
        let Some(later) = at.filter(|at| *at > index) else { break };
        (newer, at) = (Some(later), PREVIOUS.get(kv, later)?);
    }
    match (newer, previous) {
        _ if at != Some(index) => return Ok(false),
        (Some(newer), Some(previous)) => PREVIOUS.put(kv, newer, &previous)?,
        (Some(newer), None) => PREVIOUS.delete(kv, newer)?,
        (None, Some(previous)) => tables::LAST_RELEASE.put(kv, list, &LastRelease(previous))?,
        (None, None) => tables::LAST_RELEASE.delete(kv, list)?,
    }
    Ok(true)
}

/// Returns a page of the requests of keys that `home` made for `account`, the newest first.
///
/// Releases under disclosure orders are left out. The page ends before an archived entry that is not
/// in `fetched`, even if that is its first.
pub fn account_releases(
    kv: &dyn KvRead,
    (home, account): (&HomeId, &AccountId),
    from: Option<u64>,
    fetched: &BTreeMap<u64, ArchivedEntry>,
    now_ms: u64,
) -> Result<KeyReleases, KvError> {
    // Entry 0 is never a release, so a caller that wants only the budget can ask for it.
    let (first, mut releases) = (fields_kept_from(kv)?.max(1), Vec::new());
    let mut next = from.or(last_release(kv, (account, home))?).filter(|index| *index >= first);
    for _ in 0..RELEASES_PER_PAGE {
        let Some(index) = next else { break };
        if !fetched.contains_key(&index) && is_archived(kv, index)? {
            break;
        }
        next = None;
        let (json, EntryMetadata { fields, previous }) = match fetched.get(&index) {
            Some(entry) => (Some(entry.json.clone().into_bytes()), entry.metadata.clone()),
            None => (quorate_log::entry_bytes(kv, index)?, EntryMetadata::load(kv, index)?),
        };
        let Some(json) = json else { break };
        let (entry, owner) = (parse_entry(&json)?, first_account(&fields));
        // The home chooses `from`, so it can point into any list.
        if entry.home.as_ref() != Some(home) || owner.is_some_and(|owner| owner != *account) {
            break;
        }
        if owner.is_some() && is_listed(&entry) {
            releases.push(key_release(&entry, &fields));
        }
        next = previous.filter(|index| *index >= first);
    }
    Ok(KeyReleases { releases, next, budget: account_allowance(kv, (account, home), now_ms)? })
}

/// Describes the release in a log entry for the account's owner.
fn key_release(entry: &Entry, fields: &[DisclosedField]) -> KeyRelease {
    let of = |kind| fields.iter().filter(move |f| f.kind == kind).map(|f| f.value.to_string());
    let released = entry.keys.iter().filter(|k| k.outcome == KeyOutcome::Released).count();
    KeyRelease {
        entry: entry.index,
        time_ms: entry.time_ms,
        reason: entry.reason.clone(),
        device: of(DisclosedKind::Device).next(),
        chats: of(DisclosedKind::Chat).collect(),
        released,
        refused: entry.keys.len() - released,
    }
}
