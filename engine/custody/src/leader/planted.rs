//! The code of the [planted faults](quorate_core::planted) in a custodian's leader.

use crate::state::rows::ShareRow;
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::sharing::reshare::Checksum;
use quorate_core::types::{CustodianId, Secret, Share};
use std::collections::BTreeMap;

/// Changes a share before it is released.
pub(super) fn alter_released(share: &mut Share) {
    if planted(Fault::ShareAltered) {
        share.0.expose_mut()[0] ^= 1;
    }
}

/// Changes the shares that `dealer` is about to deal.
pub(super) fn alter_dealt(shares: &mut [Share], dealer: &CustodianId, from: &Policy) {
    if planted(Fault::DealerLies)
        || planted(Fault::ShareAltered)
        || planted(Fault::PartNotVerified) && from.identities().keys().next() == Some(dealer)
    {
        shares.iter_mut().for_each(|share| share.0.expose_mut()[0] ^= 1);
    }
}

/// Changes the result of a receiver's check before it is signed.
pub(super) fn alter_check(errors: &mut BTreeMap<CustodianId, Checksum>) {
    if planted(Fault::ReceiverLies) {
        errors.values_mut().for_each(|error| error.0[0] ^= 1);
    }
    if planted(Fault::PartNotVerified) {
        errors.values_mut().for_each(|error| error.0.fill(0));
    }
}

/// Returns the commitment of a lost share in place of the share.
pub(super) fn forged_share(row: &ShareRow) -> Option<Share> {
    planted(Fault::PossessionFromNotes).then(|| Secret::from_slice(&row.commitment).map(Share))?
}
