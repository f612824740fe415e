//! Commands that report on other entities: their decisions, and unapproved descriptors.

use super::Officers;
use quorate_core::types::{AuthorityId, CustodianId, HomeId};
use quorate_log::Operator;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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

/// Stores which witnesses a peer's officers have declared lost. It replaces the earlier report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerLosses {
    pub peer: CustodianId,
    /// The hash of the identity key under which the leader authenticated the peer.
    pub identity: [u8; 32],
    pub lost: BTreeSet<CustodianId>,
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
    /// Returns its role and its name.
    pub fn describe(&self) -> (&'static str, &str) {
        match self {
            Self::Home(id) => ("home", id.as_str()),
            Self::Authority(id) => ("authority", id.as_str()),
            Self::Custodian(id) => ("custodian", id.as_str()),
        }
    }
}
