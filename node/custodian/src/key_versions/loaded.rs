//! This node's vault, and the keys that are loaded from it.

use crate::key_versions::ring::Ring;
use crate::key_versions::vault::{Vault, VaultProblem};
use crate::options::TaskResult;
use crate::unlock::provider::OwnProvider;
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// This node's sealing and wrapping keys.
pub(crate) struct LoadedKeys {
    pub vault: Mutex<Vault>,
    pub ring: RwLock<Arc<Ring>>,
    /// Whether the vault is open.
    pub open: AtomicBool,
    /// Unlocks the vault without an operator.
    pub provider: Option<Arc<dyn OwnProvider>>,
    /// The term in which this leader confirmed that it has all live key versions, or 0.
    pub ready_term: AtomicU64,
}

impl LoadedKeys {
    pub(crate) fn new(vault: Vault, provider: Option<Arc<dyn OwnProvider>>) -> Self {
        Self {
            ring: RwLock::new(Arc::new(Ring::of(&vault))),
            open: AtomicBool::new(vault.is_open()),
            vault: Mutex::new(vault),
            provider,
            ready_term: AtomicU64::new(0),
        }
    }

    pub(crate) fn unlocked(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    pub(crate) fn ring(&self) -> Arc<Ring> {
        self.ring.read().clone()
    }

    /// Changes the vault on a blocking thread, because it syncs files, and reloads the ring.
    pub(crate) async fn with_vault<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Vault) -> Result<T, VaultProblem> + Send + 'static,
    ) -> TaskResult<T> {
        let keys = self.clone();
        let work = move || {
            let mut vault = keys.vault.lock();
            let result = change(&mut vault)?;
            *keys.ring.write() = Arc::new(Ring::of(&vault));
            keys.open.store(vault.is_open(), Ordering::Release);
            Ok(result)
        };
        quorate_platform::spawn_blocking(work).await?
    }
}
