//! What the searches of a node share: turns to scan, and the cache of text blocks.

use super::locks::LockMap;
use lru::LruCache;
use parking_lot::Mutex;
use quorate_core::types::{AccountId, KeyId};
use quorate_home::search::{SearchedEpoch, TextBlock};
use std::sync::Arc;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// The memory that a cached block needs besides its ciphertext.
const ENTRY_BYTES: usize = 256;
/// Accounts whose lock is kept while not in use.
const ACCOUNTS_MAX: usize = 1_024;

/// Gives out turns in order of arrival, on half of the cores. An account has one place in the queue.
pub struct Scans {
    accounts: LockMap<AccountId, (), ACCOUNTS_MAX>,
    turns: Arc<Semaphore>,
    pub blocks: Mutex<BlockCache>,
}

/// Permits scanning for a short time. Move it into blocking work, which outlives a request.
pub struct ScanTurn {
    _account: OwnedMutexGuard<()>,
    _node: Option<OwnedSemaphorePermit>,
}

impl Scans {
    pub fn new(cache_bytes_max: usize) -> Self {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Self {
            accounts: LockMap::default(),
            turns: Arc::new(Semaphore::new(cores.div_ceil(2))),
            blocks: Mutex::new(BlockCache::new(cache_bytes_max)),
        }
    }

    pub async fn turn(&self, account: AccountId) -> ScanTurn {
        let _account = self.accounts.get(account).lock_owned().await;
        ScanTurn { _account, _node: self.turns.clone().acquire_owned().await.ok() }
    }
}

/// Complete text blocks by data key. A block is useless without a lease, so none is ever revoked.
pub struct BlockCache {
    /// Each block comes with its [`SearchedEpoch::written`].
    blocks: LruCache<KeyId, (Option<u32>, Arc<TextBlock>)>,
    bytes: usize,
    bytes_max: usize,
}

impl BlockCache {
    pub fn new(bytes_max: usize) -> Self {
        Self { blocks: LruCache::unbounded(), bytes: 0, bytes_max }
    }

    /// Returns the epoch's block, unless the epoch has gained a text since it was built.
    pub fn get(&mut self, epoch: &SearchedEpoch) -> Option<Arc<TextBlock>> {
        let (written, block) = self.blocks.get(&epoch.key.key_id)?;
        (*written == epoch.written).then(|| block.clone())
    }

    pub fn insert(&mut self, epoch: &SearchedEpoch, block: Arc<TextBlock>) {
        let size = |block: &TextBlock| block.bytes() + ENTRY_BYTES;
        self.bytes += size(&block);
        let replaced = self.blocks.put(epoch.key.key_id, (epoch.written, block));
        self.bytes -= replaced.map_or(0, |(_, block)| size(&block));
        while self.bytes > self.bytes_max
            && let Some((_, (_, block))) = self.blocks.pop_lru()
        {
            self.bytes -= size(&block);
        }
        metrics::gauge!("quorate_home_search_cache_bytes").set(self.bytes as f64);
    }
}
