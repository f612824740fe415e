//! Answers "no such row" without searching a tree.
//!
//! Commands look for many rows that do not exist: freezes, tombstones, due timers, and ids that are
//! newer than all stored ones.

use super::layers::Span;
use parking_lot::Mutex;
use quorate_core::types::kv::KvError;
use std::sync::OnceLock;

/// With the 8,000 rows of a full write buffer, one absent key in 16 passes the filter.
const FILTER_WORDS: usize = 2_048;
/// A table's number and two ids, such as chat and device.
const PREFIX_BYTES: usize = 65;
const PREFIX_SLOTS: usize = 256;
/// Finding a prefix's last key costs more than a lookup, so this many lookups come first.
const LOOKUPS_BEFORE_FENCE: u8 = 2;

/// Hashes a key quickly. A collision only costs a search, so it need not resist attacks.
pub(super) fn hash(key: &[u8]) -> usize {
    let mix = |h: u64, word: u64| (h.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = key.as_chunks();
    let h = words.iter().map(|word| u64::from_be_bytes(*word)).fold(0, mix);
    (mix(h, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte))) >> 40) as usize
}

/// A Bloom filter with one hash function.
#[derive(Clone)]
pub(super) struct KeyFilter(Vec<u64>);

impl Default for KeyFilter {
    fn default() -> Self {
        Self(vec![0; FILTER_WORDS])
    }
}

impl KeyFilter {
    pub(super) fn insert(&mut self, hash: usize) {
        self.0[hash / 64 % FILTER_WORDS] |= 1 << (hash % 64);
    }

    pub(super) fn may_contain(&self, hash: usize) -> bool {
        self.0[hash / 64 % FILTER_WORDS] & 1 << (hash % 64) != 0
    }
}

/// A table's first and last key, unless it is empty.
pub(super) type Fence = Option<(Vec<u8>, Vec<u8>)>;

/// The fence keys of a view that never changes. A table is all keys with the same first byte.
pub(super) struct Fences(Vec<OnceLock<Result<Fence, KvError>>>);

impl Fences {
    pub(super) fn new() -> Self {
        Self(vec![OnceLock::new(); 256])
    }

    /// Whether no key lies in `span`. `read` is called once for each table.
    pub(super) fn exclude_span(
        &self,
        span: Span<'_>,
        read: impl FnOnce(u8) -> Result<Fence, KvError>,
    ) -> bool {
        let (Some(&table), Some(to)) = (span.from.first(), span.to) else { return false };
        let within_table = table.checked_add(1).is_none_or(|next| to <= &[next][..]);
        within_table && self.exclude(table, read, |first, last| to <= first || last < span.from)
    }

    /// Whether `key` is certainly absent.
    pub(super) fn exclude_key(
        &self,
        key: &[u8],
        read: impl FnOnce(u8) -> Result<Fence, KvError>,
    ) -> bool {
        let Some(&table) = key.first() else { return false };
        self.exclude(table, read, |first, last| key < first || last < key)
    }

    fn exclude(
        &self,
        table: u8,
        read: impl FnOnce(u8) -> Result<Fence, KvError>,
        outside: impl FnOnce(&[u8], &[u8]) -> bool,
    ) -> bool {
        // After an error, the caller's own search decides.
        let fence = self.0[usize::from(table)].get_or_init(|| read(table)).as_ref();
        fence.is_ok_and(|fence| fence.as_ref().is_none_or(|(first, last)| outside(first, last)))
    }
}

#[derive(Default)]
struct PrefixSlot {
    prefix: Vec<u8>,
    lookups: u8,
    /// `None` until it is read. Empty if no key has the prefix.
    last_key: Option<Vec<u8>>,
}

/// The last keys of busy prefixes, in a view that never changes.
///
/// A device's idempotency keys usually grow, so a new one lies behind the last stored one.
pub(super) struct PrefixFences(Vec<Mutex<PrefixSlot>>);

impl PrefixFences {
    pub(super) fn new() -> Self {
        Self((0..PREFIX_SLOTS).map(|_| Mutex::default()).collect())
    }

    /// Whether `key` is certainly absent. `read` returns the last key in a span.
    pub(super) fn exclude_key(
        &self,
        key: &[u8],
        read: impl FnOnce(Span<'_>) -> Result<Option<Vec<u8>>, KvError>,
    ) -> Result<bool, KvError> {
        if key.len() <= PREFIX_BYTES {
            return Ok(false);
        }
        let prefix = &key[..PREFIX_BYTES];
        let Some(mut slot) = self.0[hash(prefix) % PREFIX_SLOTS].try_lock() else {
            return Ok(false);
        };
        if slot.prefix != prefix {
            prefix.clone_into(&mut slot.prefix);
            slot.lookups = 0;
            slot.last_key = None;
        }
        if slot.lookups < LOOKUPS_BEFORE_FENCE {
            slot.lookups += 1;
            return Ok(false);
        }
        if slot.last_key.is_none() {
            let raised = prefix.iter().rposition(|byte| *byte < u8::MAX);
            let to = raised.map(|at| [&prefix[..at], &[prefix[at] + 1][..]].concat());
            let span = Span { from: prefix, to: to.as_deref(), limit: 1, reverse: true };
            slot.last_key = Some(read(span)?.unwrap_or_default());
        }
        Ok(slot.last_key.as_deref().is_some_and(|last| last < key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_never_hide_a_row() {
        let keys: [&[u8]; 9] =
            [&[], &[1], &[1, 0], &[1, 255], &[2], &[2, 0], &[3], &[255], &[255, 1]];
        let mut excluded = 0;
        for subset in 0..1 << keys.len() {
            let rows: Vec<_> = (0..9).filter(|n| subset >> n & 1 == 1).map(|n| keys[n]).collect();
            let read = |table| {
                let all = rows.iter().filter(|k| k.first() == Some(&table)).map(|k| k.to_vec());
                Ok(all.clone().min().zip(all.max()))
            };
            let fences = Fences::new();
            for from in keys {
                assert!(!(fences.exclude_key(from, read) && rows.contains(&from)));
                for to in keys {
                    let span = Span { from, to: Some(to), limit: 1, reverse: false };
                    if from < to && fences.exclude_span(span, read) {
                        assert!(!rows.iter().any(|key| (from..to).contains(key)));
                        excluded += 1;
                    }
                }
            }
        }
        assert!(excluded > 1_000, "{excluded}");
    }

    #[test]
    fn prefix_fences_exclude_only_keys_behind_the_last_of_their_prefix() {
        let key =
            |fill: u8, id: u8, end: u8| [vec![fill; PREFIX_BYTES - 1], vec![id, end]].concat();
        // More prefixes than slots. Those with an even id have no row.
        let prefixes = || [0, 7, 255].into_iter().flat_map(|f| (0..=255u8).map(move |id| (f, id)));
        let stored = prefixes().filter(|(_, id)| id % 2 == 1);
        let rows: Vec<Vec<u8>> = stored.map(|(fill, id)| key(fill, id, id % 8)).collect();
        let fences = PrefixFences::new();
        for (fill, id) in prefixes() {
            for end in 0..9 {
                let excluded = fences.exclude_key(&key(fill, id, end), |span| {
                    assert_eq!(end, LOOKUPS_BEFORE_FENCE);
                    let mut all = rows.iter().map(Vec::as_slice);
                    let last = all.rfind(|&k| span.from <= k && span.to.is_none_or(|to| k < to));
                    Ok(last.map(<[u8]>::to_vec))
                });
                let is_behind = id % 2 != 1 || end > id % 8;
                assert_eq!(excluded.unwrap(), is_behind && end >= LOOKUPS_BEFORE_FENCE);
            }
        }
    }
}
