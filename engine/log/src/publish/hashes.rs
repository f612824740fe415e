//! Batched inclusion proofs.
//!
//! Hashes shared by several audit paths are stored once, so adjacent entries need about one hash
//! each.

use crate::merkle::Hash;
use crate::proof::{NodeSource, ProofError, inclusion_proof, verify_inclusion};
use quorate_core::types::bound::AtMost;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Enough for 256 entries of any log.
const HASHES_MAX: usize = 256 * 64;

/// Roots of perfect subtrees, by level (0 for leaves) and index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathHashes(#[serde(with = "AtMost::<HASHES_MAX>")] pub BTreeMap<(u8, u64), Hash>);

impl NodeSource for PathHashes {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let found = self.0.get(&(level, index)).copied();
        found.ok_or_else(|| ProofError::Source {
            level,
            index,
            reason: "it is not among the hashes of the proof".into(),
        })
    }
}

/// Records every hash read from `source`.
struct RecordingSource<'a> {
    source: &'a dyn NodeSource,
    read: RefCell<BTreeMap<(u8, u64), Hash>>,
}

impl NodeSource for RecordingSource<'_> {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        let hash = self.source.node(level, index)?;
        self.read.borrow_mut().insert((level, index), hash);
        Ok(hash)
    }
}

impl PathHashes {
    /// Collects the hashes that prove `entries` in a tree of `size` leaves.
    pub fn of(
        source: &dyn NodeSource,
        entries: impl IntoIterator<Item = u64>,
        size: u64,
    ) -> Result<Self, ProofError> {
        let recording = RecordingSource { source, read: RefCell::default() };
        for entry in entries {
            inclusion_proof(&recording, entry, size)?;
        }
        Ok(Self(recording.read.into_inner()))
    }

    /// Checks that `entry` of the tree with this size and root has this leaf hash.
    pub fn prove(
        &self,
        (entry, leaf): (u64, &Hash),
        (size, root): (u64, &Hash),
    ) -> Result<(), ProofError> {
        let path = inclusion_proof(self, entry, size)?;
        verify_inclusion(leaf, entry, size, &path, root)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leaf_hash;
    use crate::testkit::{Naive, naive};
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        /// Every entry that was asked for is proved, and nothing else passes for one.
        #[test]
        fn several_entries_are_proved_at_once(
            size in 1u64..200,
            chosen in prop::collection::btree_set(0u64..200, 1..20),
        ) {
            let leaves: Vec<Hash> = (0..size).map(|n| leaf_hash(&n.to_be_bytes())).collect();
            let root = naive(&leaves);
            let chosen: Vec<u64> = chosen.into_iter().map(|n| n % size).collect();
            let hashes = PathHashes::of(&Naive(&leaves), chosen.iter().copied(), size).unwrap();
            // No entry's bytes, and no root: the root of one entry is its leaf hash.
            let other = &leaf_hash(b"another entry");
            for entry in chosen {
                let leaf = &leaves[entry as usize];
                prop_assert!(hashes.prove((entry, leaf), (size, &root)).is_ok());
                prop_assert!(hashes.prove((entry, other), (size, &root)).is_err());
                prop_assert!(hashes.prove((entry, leaf), (size, other)).is_err());
            }
        }
    }

    #[test]
    fn neighbours_share_their_path() {
        let leaves: Vec<Hash> = (0..1u64 << 12).map(|n| leaf_hash(&n.to_be_bytes())).collect();
        let hashes = PathHashes::of(&Naive(&leaves), 1000..1256, 1 << 12).unwrap();
        // Alone, each has twelve.
        assert!(hashes.0.len() < 600, "{}", hashes.0.len());
    }
}
