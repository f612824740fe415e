//! Answers "no such row" without searching a tree.
//!
//! Commands look for many rows that do not exist: freezes, tombstones, due timers, and ids that are
//! newer than all stored ones.

use quorate_core::types::kv::KvError;
use quorate_core::types::layers::Span;
use std::sync::OnceLock;

/// With the 100,000 rows of a write buffer of 32 MiB, one absent key in 11 passes the filter.
const FILTER_WORDS: usize = 16_384;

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
}
