//! Starts the timer of each new row whose table declares a lifetime.
//!
//! Every command writes through [`ExpiringKv`]. So no command can store such a row and forget its
//! timer, which would keep metadata for longer than the home promises.

use crate::deletion::rows::Timer;
use crate::rows::rules::Expiry;
use crate::rows::{KvResult, table};
use quorate_core::types::WallMs;
use quorate_core::types::kv::{Kv, KvRead, Row};
use quorate_core::types::transaction::Transaction;

/// The store as one command sees it.
pub(crate) struct ExpiringKv<'a> {
    /// Writing to it directly starts no timer.
    pub store: Transaction<'a>,
    now_ms: WallMs,
}

impl<'a> ExpiringKv<'a> {
    pub fn new(store: &'a mut dyn Kv, now_ms: WallMs) -> Self {
        Self { store: Transaction::new(store, &table::ROW_LIMITS), now_ms }
    }
}

impl KvRead for ExpiringKv<'_> {
    fn get(&self, key: &[u8]) -> KvResult<Option<Vec<u8>>> {
        self.store.get(key)
    }
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> KvResult<Vec<Row>> {
        self.store.scan(from, to, limit, reverse)
    }
}

impl Kv for ExpiringKv<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> KvResult<()> {
        if let Some(Expiry::AfterCreation { ms }) = table::properties(key).map(|table| table.expiry)
            && self.store.get(key)?.is_none()
        {
            Timer::Row(key.to_vec()).start(&mut self.store, self.now_ms.saturating_add(ms))?;
        }
        self.store.put(key, value)
    }
    fn delete(&mut self, key: &[u8]) -> KvResult<()> {
        self.store.delete(key)
    }
}
