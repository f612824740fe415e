//! Checks that stored shares are intact, also for an [auditor](quorate_protocol::possession).

use crate::leader::{WrappingKeys, open_row, planted};
use crate::state::rows::ShareRow;
use crate::state::view::Held;
use quorate_core::crypto::seal::Place;
use quorate_core::sharing::possession;
use quorate_core::types::KeyId;
use quorate_log::HexBytes;
use quorate_protocol::possession::{Found, ShareFound};

/// Checks each share and computes its proof. Only one share is unwrapped at a time.
pub fn look_for(
    place: &Place,
    keys: &dyn WrappingKeys,
    nonce: &HexBytes<32>,
    held: &[(KeyId, Held)],
) -> Vec<ShareFound> {
    let one = |(key, held): &(KeyId, Held)| {
        let prove = |row: ShareRow| {
            let share = open_row(place, keys, key, &row).or_else(|| planted::forged_share(&row))?;
            Some(HexBytes(possession(&nonce.0, key, &place.custodian, &share)))
        };
        let (found, proofs, destroyed) = match held {
            Held::Nothing => (Found::Missing, Vec::new(), None),
            Held::Tombstone(stone) => (Found::Destroyed, Vec::new(), Some(stone.entry)),
            Held::Share(row) => match row.generations().map(prove).collect() {
                None => (Found::Damaged, Vec::new(), None),
                Some(proofs) => (Found::Whole, proofs, None),
            },
        };
        let mut proofs = proofs.into_iter();
        ShareFound { key: *key, found, proof: proofs.next(), newer: proofs.collect(), destroyed }
    };
    held.iter().map(one).collect()
}

/// Returns whether a share unwraps and matches its commitment.
pub fn is_whole(place: &Place, keys: &dyn WrappingKeys, key: &KeyId, row: &ShareRow) -> bool {
    row.generations().all(|row| open_row(place, keys, key, &row).is_some())
}
