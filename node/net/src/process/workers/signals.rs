//! Signals that wake workers, among them those of a raft group's applied commands.

use parking_lot::Mutex;
use quorate_core::types::table::TableId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// Reports that a reader of [`ChangeSignals::rows`] may leave unread.
const REPORTS_MAX: usize = 256;
/// Memory for the keys in [`ChangedKeys`].
const KEYS_BYTES_MAX: usize = 64 << 20;
/// Approximate overhead of one of these keys.
const KEY_OVERHEAD_BYTES: usize = 64;

/// Tells workers that they may have work. It carries no data.
#[derive(Debug, Default)]
pub struct Signal(watch::Sender<()>);

impl Signal {
    pub fn raise(&self) {
        // Fails, at no cost, if nobody listens.
        let _ = self.0.send(());
    }

    /// Listens to this signal. Work starts `delay_ms` after it, so that changes share one step.
    pub fn wakeup(&self, delay_ms: u64) -> Wakeup {
        Wakeup { raised: self.0.subscribe(), delay: Duration::from_millis(delay_ms) }
    }
}

/// One listener of a [`Signal`]. It remembers a signal that was raised while it did not wait.
pub struct Wakeup {
    raised: watch::Receiver<()>,
    delay: Duration,
}

impl From<watch::Receiver<()>> for Wakeup {
    fn from(raised: watch::Receiver<()>) -> Self {
        Self { raised, delay: Duration::ZERO }
    }
}

impl Wakeup {
    pub(super) fn clear(&mut self) {
        self.raised.mark_unchanged();
    }

    /// Returns whether the signal was raised since the last call.
    pub fn take(&mut self) -> bool {
        self.raised.borrow_and_update().has_changed()
    }

    pub async fn wait(&mut self) {
        if self.raised.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
    }
}

/// The table of a key, and the two ids of 32 bytes that often follow, such as chat and account.
///
/// The first is padded with zeros. The second is zero unless the key has all of it.
pub type ChangedRow = (u8, [[u8; 32]; 2]);

/// The rows that applied commands wrote or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangedRows {
    /// Any row may have changed, as after a snapshot.
    All,
    /// In order of key.
    Some(Arc<[ChangedRow]>),
}

impl ChangedRows {
    pub fn of(sorted_keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut rows = Vec::new();
        for key in sorted_keys {
            let Some((table, rest)) = key.as_ref().split_first() else { continue };
            let (mut id, len) = ([0; 32], rest.len().min(32));
            id[..len].copy_from_slice(&rest[..len]);
            let second = rest[len..].first_chunk::<32>().copied().unwrap_or_default();
            if rows.last() != Some(&(*table, [id, second])) {
                rows.push((*table, [id, second]));
            }
        }
        Self::Some(rows.into())
    }
}

/// Collects the keys of changed rows while a backup follows them.
#[derive(Default)]
pub struct ChangedKeys(Mutex<Option<CollectedKeys>>);

#[derive(Default)]
struct CollectedKeys {
    /// For each key, a log index at or after its last change.
    indexes: BTreeMap<Vec<u8>, u64>,
    bytes: usize,
}

impl ChangedKeys {
    /// Begins anew, or stops. Stop it before rows change in a way that is not noted.
    pub fn reset(&self, is_collecting: bool) {
        *self.0.lock() = is_collecting.then(CollectedKeys::default);
    }

    /// Notes the changes of the entries up to `index`. Call it before reads can see them.
    pub fn note(&self, index: u64, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let mut collecting = self.0.lock();
        let Some(CollectedKeys { indexes, bytes }) = &mut *collecting else { return };
        for key in keys {
            let key = key.as_ref();
            if indexes.insert(key.to_vec(), index).is_none() {
                *bytes += key.len() + KEY_OVERHEAD_BYTES;
            }
        }
        if *bytes > KEYS_BYTES_MAX {
            *collecting = None;
        }
    }

    /// Returns all keys in order, and forgets those whose changes a view at `index` has.
    ///
    /// Returns `None` if changes were missed.
    pub fn take(&self, index: u64) -> Option<Vec<Vec<u8>>> {
        let mut collecting = self.0.lock();
        let all = std::mem::take(collecting.as_mut()?).indexes;
        let CollectedKeys { indexes, bytes } = collecting.as_mut()?;
        for (key, at) in all.iter().filter(|(_, at)| **at > index) {
            *bytes += key.len() + KEY_OVERHEAD_BYTES;
            indexes.insert(key.clone(), *at);
        }
        drop(collecting);
        Some(all.into_keys().collect())
    }
}

/// The signals of one raft group on one node.
pub struct ChangeSignals {
    pub keys: ChangedKeys,
    /// Raised after the leader or the term has changed.
    pub leadership: Signal,
    /// Raised after any command.
    pub applied: Signal,
    /// By the first byte of a key.
    tables: Vec<Signal>,
    rows: broadcast::Sender<ChangedRows>,
}

impl Default for ChangeSignals {
    fn default() -> Self {
        Self {
            keys: ChangedKeys::default(),
            leadership: Signal::default(),
            applied: Signal::default(),
            tables: (0..=u8::MAX).map(|_| Signal::default()).collect(),
            rows: broadcast::Sender::new(REPORTS_MAX),
        }
    }
}

impl ChangeSignals {
    /// Wakes the listeners. Call it once reads see the change.
    pub fn report(&self, changed: ChangedRows) {
        let _ = self.rows.send(changed.clone());
        self.applied.raise();
        let ChangedRows::Some(rows) = changed else {
            return self.tables.iter().for_each(Signal::raise);
        };
        for of_table in rows.chunk_by(|a, b| a.0 == b.0) {
            self.tables[usize::from(of_table[0].0)].raise();
        }
    }

    /// Listens to changes of these tables. See [`Signal::wakeup`].
    pub fn tables(&self, tables: &[TableId], delay_ms: u64) -> Vec<Wakeup> {
        tables.iter().map(|table| self.tables[usize::from(table.number)].wakeup(delay_ms)).collect()
    }

    /// Receives each report before its signals. A reader that lags must assume that all changed.
    pub fn rows(&self) -> broadcast::Receiver<ChangedRows> {
        self.rows.subscribe()
    }
}
