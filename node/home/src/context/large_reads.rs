//! Limits how many reads are in memory at once. Large and small ones have separate queues.

use super::locks::LockMap;
use quorate_core::types::AccountId;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// A read is large if its records have more bytes.
pub const SMALL_READ_BYTES_MAX: usize = 128 << 10;
/// Parsed JSON can take 30 times the memory of its text.
const TURNS_MAX: usize = 4;
const SMALL_TURNS_MAX: usize = 16;
/// The places that each account has in the queue of small reads.
pub const SMALL_PLACES: usize = 4;
/// Accounts whose lock is kept while not in use.
const ACCOUNTS_MAX: usize = 1_024;

/// Gives out turns in order of arrival. Each account has one place in that queue.
pub struct LargeReads {
    accounts: LockMap<AccountId, (), ACCOUNTS_MAX>,
    turns: Arc<Semaphore>,
    small_places: LockMap<(AccountId, usize), (), ACCOUNTS_MAX>,
    small_turns: Arc<Semaphore>,
    /// Counts small reads, to spread them over their account's places.
    small_reads: AtomicUsize,
}

/// Permits loading one page. Move it into blocking work, which outlives a cancelled request.
pub struct Turn {
    _account: OwnedMutexGuard<()>,
    _node: Option<OwnedSemaphorePermit>,
}

impl Default for LargeReads {
    fn default() -> Self {
        Self {
            accounts: LockMap::default(),
            turns: Arc::new(Semaphore::new(TURNS_MAX)),
            small_places: LockMap::default(),
            small_turns: Arc::new(Semaphore::new(SMALL_TURNS_MAX)),
            small_reads: AtomicUsize::new(0),
        }
    }
}

impl LargeReads {
    pub async fn turn(&self, account: AccountId) -> Turn {
        metrics::counter!("quorate_home_large_reads_total").increment(1);
        let _account = self.place(account).await;
        Turn { _account, _node: self.turns.clone().acquire_owned().await.ok() }
    }

    /// Like [`Self::turn`], for a read of at most [`SMALL_READ_BYTES_MAX`].
    pub async fn small_turn(&self, account: AccountId) -> Turn {
        let place = self.small_reads.fetch_add(1, Ordering::Relaxed) % SMALL_PLACES;
        let _account = self.small_places.get((account, place)).lock_owned().await;
        Turn { _account, _node: self.small_turns.clone().acquire_owned().await.ok() }
    }

    /// Takes only the account's place, for a read that keeps records while it waits for custodians.
    pub async fn place(&self, account: AccountId) -> OwnedMutexGuard<()> {
        self.accounts.get(account).lock_owned().await
    }
}
