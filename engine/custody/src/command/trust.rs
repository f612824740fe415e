//! Commands that report on other entities: their endorsements, and unapproved descriptors.

use super::{Officers, Operator};
use quorate_core::types::{AuthorityId, CustodianId, HomeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Most custodians in a deployment.
pub const CUSTODIANS_MAX: usize = 64;

/// Replaces officers who have lost their quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverOfficers {
    pub submitted: Officers,
    /// The custodians that confirmed their endorsement to the leader, with the hash of the
    /// identity key under which each was authenticated.
    pub endorsed_by: BTreeMap<CustodianId, [u8; 32]>,
}

/// Logs that the leader's trust directory has a descriptor that the officers did not approve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unapproved {
    pub operator: Operator,
    pub party: Party,
    pub entity: String,
}

/// An entity that officers can approve.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Party {
    Home(HomeId),
    Authority(AuthorityId),
    Custodian(CustodianId),
}

impl Party {
    /// Returns its role, its name, and the subcommand of `officer propose` that approves it.
    pub fn describe(&self) -> (&'static str, &str, &'static str) {
        match self {
            Self::Home(id) => ("home", id.as_str(), "approve-home"),
            Self::Authority(id) => ("authority", id.as_str(), "approve-authority"),
            Self::Custodian(id) => ("custodian", id.as_str(), "approve-custodians"),
        }
    }
}
