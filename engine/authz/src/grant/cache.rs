//! A cache of parsed and verified grants, since one grant serves many requests.
//!
//! It holds only results of pure functions. Nodes with different cache contents therefore make the
//! same decisions, so `apply` may use it.

use super::secret::lease_digest;
use super::{Grant, GrantHash, GrantRefusal};
use quorate_core::crypto::sign::PUBLIC_LEN;
use quorate_core::types::CustodianId;
use std::fmt;
use std::sync::Arc;

/// A cache of grants that may evict any entry at any time.
pub trait KnownGrants: fmt::Debug + Send + Sync {
    fn recall(&self, hash: &GrantHash) -> Option<Arc<Grant>>;

    /// Returns the key that the grant was verified with, if cached.
    fn signer(&self, hash: &GrantHash) -> Option<[u8; PUBLIC_LEN]>;

    /// Caches a grant and its verified signer. `None` keeps a signer that is already cached.
    fn keep(&self, grant: &Arc<Grant>, signer: Option<[u8; PUBLIC_LEN]>);

    /// Returns the digest of the lease signature that was last verified for the grant, if cached.
    fn lease(&self, _: &GrantHash) -> Option<[u8; 32]> {
        None
    }

    /// Caches that digest, if the grant itself is cached.
    fn keep_lease(&self, _: &GrantHash, _digest: [u8; 32]) {}

    /// Like [`Grant::parse`], but cached. `hash` must be the hash of `compact`.
    fn read(&self, compact: &str, hash: &GrantHash) -> Result<Arc<Grant>, GrantRefusal> {
        match self.recall(hash) {
            Some(grant) => Ok(grant),
            None => Grant::parse(compact).map(Arc::new),
        }
    }

    /// Like [`Grant::verify`], but caches a success.
    fn verify(&self, grant: &Arc<Grant>, public: &[u8; PUBLIC_LEN]) -> Result<(), GrantRefusal> {
        if self.signer(grant.hash()) == Some(*public) {
            return Ok(());
        }
        grant.verify(public)?;
        self.keep(grant, Some(*public));
        Ok(())
    }

    /// Like [`Grant::allows_lease`], but caches a success. A home uses a lease key for minutes.
    fn allows_lease(
        &self,
        grant: &Grant,
        at: &CustodianId,
        lease_key: &[u8; 32],
        signature: &[u8],
    ) -> bool {
        let digest = lease_digest(at, lease_key, signature);
        if self.lease(grant.hash()) == Some(digest) {
            return true;
        }
        let is_allowed = grant.allows_lease(at, lease_key, signature);
        if is_allowed {
            self.keep_lease(grant.hash(), digest);
        }
        is_allowed
    }
}

/// Caches nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoGrantCache;

impl KnownGrants for NoGrantCache {
    fn recall(&self, _: &GrantHash) -> Option<Arc<Grant>> {
        None
    }
    fn signer(&self, _: &GrantHash) -> Option<[u8; PUBLIC_LEN]> {
        None
    }
    fn keep(&self, _: &Arc<Grant>, _: Option<[u8; PUBLIC_LEN]>) {}
}
