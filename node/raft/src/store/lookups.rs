//! Remembers recent lookups in a view that never changes.
//!
//! Most commands read the same few rows, such as settings and accounts, or find them missing.

use super::filters::hash;
use parking_lot::Mutex;
use quorate_core::types::kv::KvError;

const SLOTS: usize = 256;
const VALUE_BYTES_MAX: usize = 2_048;

/// A slot keeps its buffers, so replacing a lookup rarely allocates.
#[derive(Default)]
struct Slot {
    key: Vec<u8>,
    /// Whether the row exists. `None` while the slot is unused.
    exists: Option<bool>,
    value: Vec<u8>,
}

pub(super) struct LookupCache(Vec<Mutex<Slot>>);

impl LookupCache {
    pub(super) fn new() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }

    /// Returns the remembered value of `key`, or else the result of `read`.
    pub(super) fn get(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Vec<u8>>, KvError>,
    ) -> Result<Option<Vec<u8>>, KvError> {
        let Some(mut slot) = self.0[hash(key) % SLOTS].try_lock() else { return read() };
        if let Some(exists) = slot.exists
            && slot.key == key
        {
            return Ok(exists.then(|| slot.value.clone()));
        }
        let found = read()?;
        let value = found.as_deref().unwrap_or_default();
        if value.len() <= VALUE_BYTES_MAX {
            key.clone_into(&mut slot.key);
            value.clone_into(&mut slot.value);
            slot.exists = Some(found.is_some());
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_share_a_slot_keep_their_own_values() {
        let cache = LookupCache::new();
        for (zeros, value) in [Some(vec![7]), None, Some(vec![])].into_iter().enumerate() {
            let key = vec![0; zeros];
            assert_eq!(cache.get(&key, || Ok(value.clone())).unwrap(), value);
            assert_eq!(cache.get(&key, || panic!("read twice")).unwrap(), value);
        }
    }
}
