//! Limits how many reads of large records are in memory at once.

use super::locks::LockMap;
use quorate_core::types::AccountId;
use std::sync::Arc;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// A read needs a [`Turn`] if its large records have more bytes.
pub const SMALL_READ_BYTES_MAX: usize = 128 << 10;
/// Parsed JSON can take 30 times the memory of its text.
const TURNS_MAX: usize = 4;
/// Accounts whose lock is kept while not in use.
const ACCOUNTS_MAX: usize = 1_024;

/// Gives out turns in order of arrival. Each account has one place in that queue.
pub struct LargeReads {
    accounts: LockMap<AccountId, (), ACCOUNTS_MAX>,
    turns: Arc<Semaphore>,
}

/// Permits loading one page. Move it into blocking work, which outlives a cancelled request.
pub struct Turn {
    _account: OwnedMutexGuard<()>,
    _node: Option<OwnedSemaphorePermit>,
}

impl Default for LargeReads {
    fn default() -> Self {
        Self { accounts: LockMap::default(), turns: Arc::new(Semaphore::new(TURNS_MAX)) }
    }
}

impl LargeReads {
    pub async fn turn(&self, account: AccountId) -> Turn {
        metrics::counter!("quorate_home_large_reads_total").increment(1);
        let _account = self.accounts.get(account).lock_owned().await;
        Turn { _account, _node: self.turns.clone().acquire_owned().await.ok() }
    }
}
