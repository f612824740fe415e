//! The index from chats to their keys. Disclosure orders and scrubbing read it.
//!
//! Chat ids are random, so an index ordered only by chat would rewrite an old page of the store for
//! each new share. Rows are therefore grouped into *periods* in order of arrival, and only the
//! newest period grows. In return, reading a chat takes one seek for each period.

use crate::state::rows::{self, CHAT_EPOCH, INDEXED};
use quorate_authz::orders::StoredEpoch;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, EpochNo, KeyId};
use std::ops::{Range, RangeInclusive};

/// About 2 MiB, so that the newest period stays in the store's cache.
const ROWS_PER_PERIOD: u64 = 32_768;

/// Counts the rows that were ever inserted.
fn inserted(kv: &dyn KvRead) -> Result<u64, KvError> {
    Ok(rows::get(kv, &[INDEXED])?.unwrap_or(0))
}

fn period_of(row: u64) -> u32 {
    u32::try_from(row / ROWS_PER_PERIOD).unwrap_or(u32::MAX)
}

fn periods(kv: &dyn KvRead) -> Result<RangeInclusive<u32>, KvError> {
    Ok(0..=period_of(inserted(kv)?))
}

fn row_key(period: u32, chat: &ChatId, epoch: EpochNo, key: &[u8]) -> Vec<u8> {
    rows::keyed(CHAT_EPOCH, &[&period.to_be_bytes(), &chat.0, &epoch.to_be_bytes(), key])
}

pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<StoredEpoch, KvError> {
    let [a, b, c, d, id @ ..] = rows::suffix::<20>(key, 1 + size_of::<u32>() + ChatId::LEN)?;
    let epoch = EpochNo::from_be_bytes([a, b, c, d]);
    Ok(StoredEpoch { epoch, stored_ms: rows::decode(value)?, key: KeyId(id) })
}

pub(crate) fn insert(kv: &mut dyn Kv, new: &[(ChatId, StoredEpoch)]) -> Result<(), KvError> {
    if new.is_empty() {
        return Ok(());
    }
    let before = inserted(kv)?;
    for (chat, stored) in new {
        let key = row_key(period_of(before), chat, stored.epoch, &stored.key.0);
        rows::put(kv, &key, &stored.stored_ms)?;
    }
    rows::put(kv, &[INDEXED], &(before + new.len() as u64))
}

/// Removes a key's row. Searches from the newest period, so it is cheap for a recent key.
pub(crate) fn remove(
    kv: &mut dyn Kv,
    chat: &ChatId,
    epoch: EpochNo,
    id: &KeyId,
) -> Result<(), KvError> {
    for period in periods(kv)?.rev() {
        let key = row_key(period, chat, epoch, &id.0);
        if kv.get(&key)?.is_some() {
            return kv.delete(&key);
        }
    }
    Ok(())
}

/// Returns up to `limit` keys of `chat` in `epochs`, ordered by epoch and key id.
pub(crate) fn scan(
    kv: &dyn KvRead,
    chat: &ChatId,
    epochs: Range<EpochNo>,
    limit: usize,
    reverse: bool,
) -> Result<Vec<StoredEpoch>, KvError> {
    let mut found = Vec::new();
    for period in periods(kv)?.filter(|_| !epochs.is_empty()) {
        let [start, end] =
            [epochs.start, epochs.end].map(|epoch| row_key(period, chat, epoch, &[]));
        for (key, value) in kv.scan(&start, &end, limit, reverse)? {
            found.push(decode(&key, &value)?);
        }
        found.sort_by(|a, b| {
            let order = (a.epoch, a.key).cmp(&(b.epoch, b.key));
            if reverse { order.reverse() } else { order }
        });
        found.truncate(limit);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::kv::MemKv;

    #[test]
    fn keys_are_found_in_order_and_removed_across_periods() {
        let (mut kv, chat) = (MemKv::default(), ChatId([1; 32]));
        let key = KeyId([0xff; 16]);
        // A share may arrive after those of later epochs.
        for (period, epoch) in [(0, 2), (0, 5), (1, 9), (3, 0), (3, 3)] {
            rows::put(&mut kv, &[INDEXED], &(period * ROWS_PER_PERIOD)).unwrap();
            let stored = || StoredEpoch { epoch, stored_ms: period, key };
            insert(&mut kv, &[(chat, stored()), (ChatId([2; 32]), stored())]).unwrap();
            assert!(kv.0.contains_key(&row_key(period as u32, &chat, epoch, &key.0)));
        }
        let epochs = |kv: &MemKv, from, limit, reverse| -> Vec<_> {
            scan(kv, &chat, from..10, limit, reverse).unwrap().iter().map(|e| e.epoch).collect()
        };
        assert_eq!(epochs(&kv, 0, 9, false), [0, 2, 3, 5, 9]);
        assert_eq!(epochs(&kv, 1, 2, false), [2, 3]);
        assert_eq!(epochs(&kv, 0, 3, true), [9, 5, 3]);
        remove(&mut kv, &chat, 2, &key).unwrap();
        assert_eq!(epochs(&kv, 0, 2, false), [0, 3]);
    }
}
