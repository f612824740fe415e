//! Policies: which sets of custodians can open a key.
//!
//! ```text
//! TOML + descriptors' facts ──load──▶ PolicyFile { NamedPolicy { Policy, Margins, names } }
//!                                                     │ canonical bytes ─▶ PolicyId
//!                                                     ├ structure ─▶ sharing::split
//!                                                     └ analyse ─▶ Report (explain, lint)
//! ```
//!
//! A [`Policy`] is always valid: its thresholds can be met, it needs at least two custodians, names
//! each once, and has few enough minimal sets to enumerate. Rules about owners, jurisdictions and
//! failure domains are checked when a policy file is loaded.
//!
//! The algebra in `sharing` enforces a policy, not a check in this module. Comparable systems have
//! shipped an AND gate that gave one child the whole secret, so `tests/sharing/secrecy.rs` tests
//! every subset of custodians.
//!
//! The check of failure domains finds only what custodians declare about themselves. People have to
//! find out whether two of them secretly belong together.

mod analyse;
mod canonical;
mod file;
mod raw;
mod render;
mod sets;

pub use analyse::{Availability, Group, GroupKind, Probability, Report, analyse};
pub use canonical::{
    POLICY_BYTES_MAX, POLICY_CUSTODIANS_MAX, POLICY_GATES_DEPTH_MAX, POLICY_SETS_MAX, PolicyError,
};
pub use file::{
    CustodianFacts, Facts, HomeFacts, LoadError, NamedPolicy, POLICIES_MAX, POLICY_FILE_BYTES_MAX,
    PolicyFile, Problem, declared_blocs, load, normal, rename_custodian,
};
pub use sets::satisfied;

use crate::types::{CustodianId, PolicyId, Structure};
use std::collections::{BTreeMap, BTreeSet};

/// A validated access structure with its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    structure: Structure,
    identities: BTreeMap<CustodianId, [u8; 32]>,
    id: PolicyId,
}

/// The fault tolerance wanted for new epochs. It is not part of a policy's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Margins {
    /// How many of the custodians that acknowledged a share may be lost right after a write.
    pub write_margin: u8,
    /// Whether creating an epoch fails if `write_margin` is not reached.
    pub require_margin: bool,
}

impl Policy {
    /// Sorts and validates a tree, and computes its id.
    ///
    /// `identities` must hold the identity key hashes of exactly the custodians in the tree.
    pub fn new(
        structure: Structure,
        identities: BTreeMap<CustodianId, [u8; 32]>,
    ) -> Result<Self, PolicyError> {
        let structure = canonical::sorted(structure)?;
        canonical::check(&structure, &identities)?;
        let id = canonical::id_of(&canonical::encode(&structure, &identities));
        Ok(Self { structure, identities, id })
    }
    /// Returns the encoding that is hashed, stored and sent.
    pub fn canonical(&self) -> Vec<u8> {
        canonical::encode(&self.structure, &self.identities)
    }
    /// Reverses [`Policy::canonical`], refusing any other encoding. Checks the structure only.
    pub fn from_canonical(bytes: &[u8]) -> Result<Self, PolicyError> {
        let (structure, identities) = canonical::decode(bytes)?;
        let policy = Self::new(structure, identities)?;
        if policy.canonical() != bytes {
            return Err(PolicyError::NotCanonical);
        }
        Ok(policy)
    }
    pub fn id(&self) -> PolicyId {
        self.id
    }
    pub fn structure(&self) -> &Structure {
        &self.structure
    }
    /// Hash of each custodian's identity key.
    pub fn identities(&self) -> &BTreeMap<CustodianId, [u8; 32]> {
        &self.identities
    }
    pub fn custodians(&self) -> BTreeSet<CustodianId> {
        self.identities.keys().cloned().collect()
    }
    /// Whether this set of custodians may open.
    pub fn satisfied_by(&self, set: &BTreeSet<CustodianId>) -> bool {
        sets::satisfied(&self.structure, set)
    }
    /// Returns how many more children of the root (failure domains) `have` must satisfy.
    pub fn missing_branches(&self, have: &BTreeSet<CustodianId>) -> usize {
        match &self.structure {
            Structure::Leaf(id) => usize::from(!have.contains(id)),
            Structure::Gate { threshold, children } => {
                let met = children.iter().filter(|c| sets::satisfied(c, have));
                usize::from(*threshold).saturating_sub(met.count())
            }
        }
    }
    /// Returns the fault tolerance of `set`, or `None` if it does not satisfy the policy.
    pub fn margin_of(&self, set: &BTreeSet<CustodianId>) -> Option<usize> {
        sets::cost_to_break(&self.structure, set).checked_sub(1)
    }
    /// Whether `set` still satisfies the policy without any group that does not.
    ///
    /// Its honest members then expose every such group of liars. Under "t of n", it takes 2t - 1.
    pub fn exposes_liars(&self, set: &BTreeSet<CustodianId>) -> bool {
        sets::one_half_satisfies(&self.structure, set)
    }
    /// All minimal authorised sets, smallest first.
    pub fn minimal_authorised_sets(&self) -> Vec<BTreeSet<CustodianId>> {
        self.what_would_suffice(&BTreeSet::new(), &BTreeSet::new())
    }
    /// All minimal sets whose absence blocks every opening.
    pub fn minimal_blocking_sets(&self) -> Vec<BTreeSet<CustodianId>> {
        sets::smallest_first(sets::minimal_blocking(&self.structure))
    }
    /// Returns the minimal sets outside `excluded` that would complete `have`.
    ///
    /// The list is empty if there are none, and holds only the empty set if `have` suffices.
    /// `excluded` does not apply to members of `have`.
    pub fn what_would_suffice(
        &self,
        have: &BTreeSet<CustodianId>,
        excluded: &BTreeSet<CustodianId>,
    ) -> Vec<BTreeSet<CustodianId>> {
        sets::smallest_first(sets::minimal_additions(&self.structure, have, excluded))
    }
}

impl std::fmt::Display for Policy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&render::in_words(&self.structure, &BTreeMap::new()))
    }
}

#[cfg(test)]
mod tests;
