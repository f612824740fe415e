//! This node's vault, and the keys that are loaded from it.

use crate::custodian::Custodian;
use crate::key_versions::ring::Ring;
use crate::key_versions::vault::{Vault, VaultProblem};
use crate::options::TaskResult;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Custodian {
    pub fn unlocked(&self) -> bool {
        self.0.open.load(Ordering::Acquire)
    }

    pub(crate) fn ring(&self) -> Arc<Ring> {
        self.0.ring.read().clone()
    }

    /// Changes the vault on a blocking thread, because it syncs files, and reloads the ring.
    pub(crate) async fn with_vault<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Vault) -> Result<T, VaultProblem> + Send + 'static,
    ) -> TaskResult<T> {
        let inner = self.0.clone();
        let work = move || {
            let mut vault = inner.vault.lock();
            let result = change(&mut vault)?;
            *inner.ring.write() = Arc::new(Ring::of(&vault));
            inner.open.store(vault.is_open(), Ordering::Release);
            Ok(result)
        };
        quorate_net::platform::spawn_blocking(work).await?
    }
}
