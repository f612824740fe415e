//! A test store that keeps exactly what a power cut would leave.
//!
//! Reopening it on the same [`CrashDisk`] finds the last durable commit.

use super::memory::{Image, MemoryStore};
use super::{Changes, RowSource, Store, StoreError, View};
use parking_lot::Mutex;
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub struct CrashDisk(Arc<Mutex<Arc<Image>>>);

#[derive(Debug)]
pub struct CrashStore {
    disk: CrashDisk,
    now: MemoryStore,
}

impl CrashStore {
    pub fn open(disk: CrashDisk) -> Self {
        let now = MemoryStore::with(Image::clone(&disk.0.lock()));
        Self { disk, now }
    }

    fn sync(&self) {
        *self.disk.0.lock() = self.now.image();
    }
}

impl Store for CrashStore {
    fn name(&self) -> &'static str {
        "crash"
    }
    fn is_crash_safe(&self) -> bool {
        true
    }
    fn view(&self) -> Result<Arc<dyn View>, StoreError> {
        self.now.view()
    }
    fn read(&self, f: &mut dyn FnMut(&dyn View)) -> Result<(), StoreError> {
        self.now.read(f)
    }
    fn commit(&self, changes: Changes, durable: bool) -> Result<(), StoreError> {
        self.now.commit(changes, durable)?;
        if durable {
            self.sync();
        }
        Ok(())
    }
    fn replace(&self, rows: RowSource<'_>, meta: Vec<u8>) -> Result<(), StoreError> {
        self.now.replace(rows, meta)?;
        self.sync();
        Ok(())
    }
    fn close(&self) -> Result<(), StoreError> {
        // A crash store never stops cleanly.
        Ok(())
    }
}
