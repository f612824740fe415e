//! A bounded map of async mutexes.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

pub type Lock<V> = Arc<tokio::sync::Mutex<V>>;

/// One mutex for each key. At `MAX` keys, or the chosen limit, all mutexes that are not in use are dropped.
pub struct LockMap<K, V, const MAX: usize = 0>(Mutex<HashMap<K, Lock<V>>>, usize);

impl<K, V, const MAX: usize> Default for LockMap<K, V, MAX> {
    fn default() -> Self {
        Self(Mutex::default(), MAX)
    }
}

impl<K: Eq + Hash, V: Default, const MAX: usize> LockMap<K, V, MAX> {
    pub fn with_limit(keys_max: usize) -> Self {
        Self(Mutex::default(), keys_max)
    }

    pub fn get(&self, key: K) -> Lock<V> {
        let mut locks = self.0.lock();
        if locks.len() >= self.1 {
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        locks.entry(key).or_default().clone()
    }

    /// Drops one entry, even if it is in use: later callers get a fresh value.
    pub fn remove(&self, key: &K) {
        self.0.lock().remove(key);
    }

    /// Drops the other entries, even those in use: later callers get a fresh value.
    pub fn retain(&self, keep: impl Fn(&K) -> bool) {
        self.0.lock().retain(|key, _| keep(key));
    }
}
