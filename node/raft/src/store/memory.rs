//! A store in memory: nothing survives the process but snapshots and the log.

use super::{Changes, RowSource, Store, StoreError, Usage, View, row_bytes};
use parking_lot::RwLock;
use quorate_core::types::kv::{KvError, KvRead, MemKv, Row};
use std::ops::Bound;
use std::sync::Arc;

/// A store's complete content.
#[derive(Clone, Debug, Default)]
pub struct Image {
    pub rows: MemKv,
    pub meta: Option<Vec<u8>>,
}

impl Image {
    pub fn change(&mut self, changes: Changes) {
        for (k, v) in changes.rows.into_pairs() {
            match v {
                Some(v) => self.rows.0.insert(k, v),
                None => self.rows.0.remove(&k),
            };
        }
        if changes.meta.is_some() {
            self.meta = changes.meta;
        }
    }
}

impl KvRead for Image {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.rows.get(key)
    }
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        self.rows.scan(from, to, limit, reverse)
    }
}

impl View for Image {
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.meta.clone())
    }
    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.rows.0.range::<[u8], _>((from, Bound::Unbounded));
        Ok(range.take(limit).map(|(k, v)| (k.clone(), v.clone())).collect())
    }
}

/// A commit copies all rows if a view is still held.
#[derive(Debug, Default)]
pub struct MemoryStore(RwLock<Arc<Image>>);

impl MemoryStore {
    pub fn with(image: Image) -> Self {
        Self(RwLock::new(Arc::new(image)))
    }

    pub fn image(&self) -> Arc<Image> {
        self.0.read().clone()
    }
}

impl Store for MemoryStore {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn view(&self) -> Result<Arc<dyn View>, StoreError> {
        Ok(self.image())
    }

    fn read(&self, f: &mut dyn FnMut(&dyn View)) -> Result<(), StoreError> {
        f(&**self.0.read());
        Ok(())
    }

    fn commit(&self, changes: Changes, _durable: bool) -> Result<(), StoreError> {
        let mut image = self.0.write();
        Arc::make_mut(&mut image).change(changes);
        Ok(())
    }

    fn reclaim(&self, _is_urgent: bool) -> Result<Usage, StoreError> {
        let live_bytes = self.0.read().rows.0.iter().map(|(k, v)| row_bytes(k, v)).sum();
        Ok(Usage { live_bytes, ..Usage::default() })
    }

    fn replace(&self, rows: RowSource<'_>, meta: Vec<u8>) -> Result<(), StoreError> {
        let mut new = Image { meta: Some(meta), ..Image::default() };
        while let chunk = rows()?
            && !chunk.is_empty()
        {
            new.rows.0.extend(chunk);
        }
        *self.0.write() = Arc::new(new);
        Ok(())
    }
}
