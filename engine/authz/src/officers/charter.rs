//! The part of a charter's revision that a custodian's officers sign.

use super::{Action, ApprovedCustodian, Dependence, DocumentHash, KeyHash};
use crate::identity::AuthorityRecord;
use quorate_core::types::{CustodianId, HomeId, PolicyId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Ancestors that a revision lists. A custodian can be this many revisions behind.
pub const EARLIER_REVISIONS_MAX: usize = 64;
/// Former policies that a revision lists.
pub const FORMER_POLICIES_MAX: usize = 16;
/// Homes that a revision lists.
pub const HOMES_MAX: usize = 16;

/// The legal entity and CA that officers approve under a home's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApprovedHome {
    pub entity: String,
    pub ca: KeyHash,
}

/// All parties and the policy of a deployment. It cannot change a custodian's officers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CharterRevision {
    /// Counts up from 1.
    pub number: u64,
    /// The hash of the whole charter, which the companies compare.
    pub hash: DocumentHash,
    /// The hashes of up to [`EARLIER_REVISIONS_MAX`] revisions before it, oldest first.
    pub earlier: Vec<DocumentHash>,
    /// The numbers and hashes of up to [`EARLIER_REVISIONS_MAX`] ancestors on other branches.
    pub merged: Vec<(u64, DocumentHash)>,
    /// The highest feature level of statements. No revision lowers it.
    pub level: u32,
    /// 1 to [`HOMES_MAX`].
    pub homes: BTreeMap<HomeId, ApprovedHome>,
    pub authorities: Vec<AuthorityRecord>,
    /// Includes those that the policy does not name.
    pub custodians: BTreeMap<CustodianId, ApprovedCustodian>,
    /// The policy's canonical form, in hex.
    pub policy: String,
    /// The fault tolerance that the policy requires right after a write.
    pub write_margin: u8,
    /// The custodians of the policy.
    pub members: BTreeMap<CustodianId, Dependence>,
    /// The former policies, whose keys may move to this one.
    pub moves_from: BTreeSet<PolicyId>,
    /// Declared as by [`Action::DeclareLost`].
    pub lost: BTreeSet<CustodianId>,
    /// Homes, authorities and lost custodians that count although officers withdrew them before.
    pub readmitted: BTreeSet<String>,
}

impl CharterRevision {
    /// Returns the hash that this revision lists for an earlier one.
    pub fn ancestor(&self, number: u64) -> Option<&DocumentHash> {
        let between = self.number.checked_sub(number)?.checked_sub(1)?;
        self.earlier.iter().rev().nth(usize::try_from(between).ok()?)
    }

    pub fn approve_custodians(&self) -> Action {
        Action::ApproveCustodians { custodians: self.custodians.clone() }
    }

    /// Returns the actions that the revision consists of, for a custodian that withdrew nothing.
    pub fn parts(&self) -> Vec<Action> {
        let approve =
            |(home, ApprovedHome { entity, ca })| Action::ApproveHome { home, entity, ca };
        let mut parts = Vec::from_iter(self.homes.clone().into_iter().map(approve));
        let authorities = self.authorities.iter().cloned();
        parts.extend(authorities.map(|record| Action::ApproveAuthority { record }));
        let policy =
            Action::ApprovePolicy { canonical: self.policy.clone(), members: self.members.clone() };
        parts.extend([self.approve_custodians(), policy.clone()]);
        parts.extend(self.moves_from.iter().map(|from| policy.clone().moving_from(*from)));
        if !self.lost.is_empty() {
            parts.push(Action::DeclareLost { policy: None, custodians: self.lost.clone() });
        }
        parts
    }
}
