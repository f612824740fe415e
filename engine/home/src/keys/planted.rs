//! The code of the [planted faults](quorate_core::planted) in a home's handling of keys.

use crate::limits::LEASE_MS_MAX;
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::sharing::{self, SharingError};
use quorate_core::types::{CustodianId, DataKey, Share};
use rand_core::CryptoRng;

/// Replaces the last share with one of another key.
pub(super) fn mix_splits<R: CryptoRng + ?Sized>(
    shares: &mut Vec<(CustodianId, Share)>,
    policy: &Policy,
    rng: &mut R,
) -> Result<(), SharingError> {
    if planted(Fault::KeySplitsMixed) {
        let mut other = sharing::split(policy.structure(), &DataKey::generate(rng), rng)?;
        shares.pop();
        shares.extend(other.pop());
    }
    Ok(())
}

/// Ignores the configured limit of a lease's age.
pub(super) fn extend_lease(age_ms_max: u64) -> u64 {
    if planted(Fault::LeaseOutlivesFreeze) { LEASE_MS_MAX } else { age_ms_max }
}
