//! The index from chats to their keys. Disclosure orders and scrubbing read it.
//!
//! Chat ids are random, so an index ordered only by chat would rewrite an old page of the store for
//! each new share. Rows are therefore grouped into *periods* in order of arrival, and only the
//! newest period grows. In return, reading a chat takes one seek for each period.
//!
//! Any approved home can store keys under any chat's id. A chat's rows are therefore ordered by
//! home first, so that one home's keys never use up the limit of a search for another's.

use super::rows::HomeChat;
use crate::state::tables;
use quorate_authz::orders::StoredEpoch;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, EpochNo, HomeId, KeyEpoch, KeyId};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// About 2 MiB, so that the newest period stays in the store's cache.
const ROWS_PER_PERIOD: u64 = 32_768;

/// Counts the rows that were ever inserted.
fn inserted(kv: &dyn KvRead) -> Result<u64, KvError> {
    Ok(tables::INDEXED.get(kv, ())?.unwrap_or(0))
}

fn period_of(row: u64) -> u32 {
    u32::try_from(row / ROWS_PER_PERIOD).unwrap_or(u32::MAX)
}

fn periods(kv: &dyn KvRead) -> Result<RangeInclusive<u32>, KvError> {
    Ok(0..=period_of(inserted(kv)?))
}

pub(crate) fn insert(
    kv: &mut dyn Kv,
    home: &HomeId,
    new: &[(ChatId, StoredEpoch)],
) -> Result<(), KvError> {
    if new.is_empty() {
        return Ok(());
    }
    let before = inserted(kv)?;
    for (chat, stored) in new {
        let key = (period_of(before), chat, home, stored.epoch, stored.key);
        tables::CHAT_EPOCH.put(kv, key, &stored.stored_ms)?;
    }
    tables::INDEXED.put(kv, (), &(before + new.len() as u64))
}

/// Removes a key's row. Searches from the newest period, so it is cheap for a recent key.
pub(crate) fn remove(
    kv: &mut dyn Kv,
    (home, chat): HomeChat<'_>,
    epoch: KeyEpoch,
    id: &KeyId,
) -> Result<(), KvError> {
    for period in periods(kv)?.rev() {
        let key = (period, chat, home, epoch, id);
        if tables::CHAT_EPOCH.contains(kv, key)? {
            return tables::CHAT_EPOCH.delete(kv, key);
        }
    }
    Ok(())
}

/// Returns the range for a [`scan`] of the content keys of `first` and all later epochs.
pub(crate) fn content_from(first: EpochNo) -> RangeInclusive<KeyEpoch> {
    KeyEpoch::Content(first)..=KeyEpoch::Content(EpochNo::MAX)
}

/// Returns up to `limit` of a home's keys of a chat, ordered by epoch and key id.
pub(crate) fn scan(
    kv: &dyn KvRead,
    (home, chat): HomeChat<'_>,
    epochs: RangeInclusive<KeyEpoch>,
    limit: usize,
    reverse: bool,
) -> Result<Vec<StoredEpoch>, KvError> {
    let mut found = Vec::new();
    for period in periods(kv)?.filter(|_| !epochs.is_empty()) {
        let [start, end] = [epochs.start(), epochs.end()].map(|epoch| (period, chat, home, epoch));
        let range = tables::CHAT_EPOCH.all().from(start).through(end);
        let range = if reverse { range.reverse() } else { range };
        for ((.., epoch, key), stored_ms) in range.rows(kv, limit)? {
            found.push(StoredEpoch { epoch, stored_ms, key });
        }
        found.sort_by(|a, b| {
            let order = (a.epoch, a.key).cmp(&(b.epoch, b.key));
            if reverse { order.reverse() } else { order }
        });
        found.truncate(limit);
    }
    Ok(found)
}

/// Returns the homes that have stored keys under a chat's id.
pub(crate) fn homes(kv: &dyn KvRead, chat: &ChatId) -> Result<BTreeSet<HomeId>, KvError> {
    let mut homes = BTreeSet::new();
    for period in periods(kv)? {
        let mut rest = tables::CHAT_EPOCH.under::<(u32, ChatId)>((period, chat)).reverse();
        while let Some(((_, _, home, ..), _)) = rest.first(kv)? {
            rest = rest.before((period, chat, &home));
            homes.insert(home);
        }
    }
    Ok(homes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::kv::MemKv;

    #[test]
    fn keys_are_found_in_order_and_removed_across_periods() {
        let (mut kv, chat) = (MemKv::default(), ChatId([1; 32]));
        let key = KeyId([0xff; 16]);
        let [home, other]: [HomeId; 2] = ["ae", "ae2"].map(|name| name.parse().unwrap());
        insert(
            &mut kv,
            &other,
            &[(chat, StoredEpoch { epoch: KeyEpoch::Content(1), stored_ms: 0, key })],
        )
        .unwrap();
        // A share may arrive after those of later epochs.
        for (period, epoch) in [(0, 2), (0, 5), (1, 9), (3, 0), (3, 3)] {
            tables::INDEXED.put(&mut kv, (), &(period * ROWS_PER_PERIOD)).unwrap();
            let epoch = KeyEpoch::Content(epoch);
            let stored = || StoredEpoch { epoch, stored_ms: period, key };
            insert(&mut kv, &home, &[(chat, stored()), (ChatId([2; 32]), stored())]).unwrap();
            assert!(
                tables::CHAT_EPOCH.contains(&kv, (period as u32, chat, &home, epoch, key)).unwrap()
            );
        }
        let admin_key = StoredEpoch { epoch: KeyEpoch::Admin(1), stored_ms: 0, key };
        insert(&mut kv, &home, &[(chat, admin_key)]).unwrap();
        let epochs = |kv: &MemKv, from, limit, reverse| -> Vec<_> {
            let found = scan(kv, (&home, &chat), content_from(from), limit, reverse).unwrap();
            found.iter().map(|e| e.epoch.ignoring_purpose()).collect()
        };
        assert_eq!(epochs(&kv, 0, 9, false), [0, 2, 3, 5, 9]);
        assert_eq!(epochs(&kv, 1, 2, false), [2, 3]);
        assert_eq!(epochs(&kv, 0, 3, true), [9, 5, 3]);
        assert_eq!(homes(&kv, &chat).unwrap(), [home.clone(), other].into());
        remove(&mut kv, (&home, &chat), KeyEpoch::Content(2), &key).unwrap();
        assert_eq!(epochs(&kv, 0, 2, false), [0, 3]);
    }
}
