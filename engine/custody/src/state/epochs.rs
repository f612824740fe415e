//! The index from chats to their keys. Disclosure orders and scrubbing read it.
//!
//! It is ordered by chat, so one seek finds a chat's keys however many keys there are. In return,
//! each new share rewrites a random page of the store, as each release does for its account.
//!
//! Any approved home can store keys under any chat's id. A chat's rows are therefore ordered by
//! home first, so that one home's keys never use up the limit of a search for another's.

use super::rows::{EpochKey, HomeChat};
use crate::state::tables;
use quorate_authz::orders::StoredEpoch;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, EpochNo, HomeId, KeyEpoch, KeyId, PROFILE_EPOCH};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub(crate) fn insert(
    kv: &mut dyn Kv,
    home: &HomeId,
    new: &[(ChatId, StoredEpoch)],
) -> Result<(), KvError> {
    for (chat, stored) in new {
        tables::CHAT_EPOCH.put(kv, (chat, home, stored.epoch, stored.key), &stored.stored_ms)?;
        if stored.epoch.content().is_some_and(|epoch| epoch != PROFILE_EPOCH) {
            tables::HELD_KEY.insert(kv, (chat, home, stored.key))?;
        }
    }
    Ok(())
}

pub(crate) fn remove(
    kv: &mut dyn Kv,
    (home, chat): HomeChat<'_>,
    epoch: KeyEpoch,
    id: &KeyId,
) -> Result<(), KvError> {
    tables::CHAT_EPOCH.delete(kv, (chat, home, epoch, id))
}

/// Returns the lowest ids of the content keys that have a share here, except the profile's.
///
/// A [`scan`] also finds destroyed keys, and a home can make any number of those.
pub(crate) fn held(
    kv: &dyn KvRead,
    (home, chat): HomeChat<'_>,
    limit: usize,
) -> Result<Vec<KeyId>, KvError> {
    let keys = tables::HELD_KEY.under::<(ChatId, HomeId)>((chat, home)).keys(kv, limit)?;
    Ok(keys.into_iter().map(|(.., id)| id).collect())
}

/// Returns the range for a [`scan`] of the content keys of `first` and all later epochs.
pub(crate) fn content_from(first: EpochNo) -> RangeInclusive<KeyEpoch> {
    KeyEpoch::Content(first)..=KeyEpoch::Content(EpochNo::MAX)
}

/// Like [`content_from`], for the epochs that follow in time. The profile's follows no other.
pub(crate) fn in_time_from(first: EpochNo) -> RangeInclusive<KeyEpoch> {
    KeyEpoch::Content(first)..=KeyEpoch::Content(first.max(PROFILE_EPOCH - 1))
}

/// Returns up to `limit` of a home's keys of a chat, ordered by epoch and key id.
pub(crate) fn scan(
    kv: &dyn KvRead,
    (home, chat): HomeChat<'_>,
    epochs: RangeInclusive<KeyEpoch>,
    limit: usize,
    reverse: bool,
) -> Result<Vec<StoredEpoch>, KvError> {
    if epochs.is_empty() {
        return Ok(Vec::new());
    }
    let [start, end] = [epochs.start(), epochs.end()].map(|epoch| (chat, home, epoch));
    let range = tables::CHAT_EPOCH.all().from(start).through(end);
    let rows = if reverse { range.reverse() } else { range }.rows(kv, limit)?;
    let stored =
        |((.., epoch, key), stored_ms): (EpochKey, _)| StoredEpoch { epoch, stored_ms, key };
    Ok(rows.into_iter().map(stored).collect())
}

/// Returns the homes that have stored keys under a chat's id.
pub(crate) fn homes(kv: &dyn KvRead, chat: &ChatId) -> Result<BTreeSet<HomeId>, KvError> {
    let mut homes = BTreeSet::new();
    let mut rest = tables::CHAT_EPOCH.under::<ChatId>(chat).reverse();
    while let Some(((_, home, ..), _)) = rest.first(kv)? {
        rest = rest.before((chat, &home));
        homes.insert(home);
    }
    Ok(homes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::kv::MemKv;

    #[test]
    fn keys_are_found_in_order_and_removed() {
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
        for epoch in [2, 5, 9, 0, 3] {
            let epoch = KeyEpoch::Content(epoch);
            let stored = || StoredEpoch { epoch, stored_ms: 0, key };
            insert(&mut kv, &home, &[(chat, stored()), (ChatId([2; 32]), stored())]).unwrap();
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
