//! Commands that say whom a custodian believes: by the word of its operators, until there are
//! officers. From then on their quorum decides ([`Act`](quorate_authz::officers::Act)), and what
//! operators register is refused, with an entry that says so.

use crate::command::Operator;
use quorate_authz::identity::AuthorityRecord;
use quorate_authz::officers::ApprovedCustodian;
use quorate_core::types::{CustodianId, HomeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Most custodians of a deployment, as one of them counts them.
pub const CUSTODIANS_MAX: usize = 64;

/// See [`Command::RegisterAuthority`](crate::Command::RegisterAuthority).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterAuthority {
    /// Who.
    pub operator: Operator,
    /// Why, at most [`REASON_BYTES_MAX`](crate::REASON_BYTES_MAX).
    pub reason: String,
    /// The authority.
    pub record: AuthorityRecord,
}

/// See [`Command::RegisterHome`](crate::Command::RegisterHome). Authorities of this entity never count for a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterHome {
    /// Who.
    pub operator: Operator,
    /// Why, at most [`REASON_BYTES_MAX`](crate::REASON_BYTES_MAX).
    pub reason: String,
    /// The home.
    pub home: HomeId,
    /// The legal entity that runs it, as authorities name theirs.
    pub entity: String,
    /// Hash of its CA, as its descriptor has it.
    pub ca: [u8; 32],
}

/// See [`Command::RegisterCustodians`](crate::Command::RegisterCustodians).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterCustodians {
    /// Who.
    pub operator: Operator,
    /// Why, at most [`REASON_BYTES_MAX`](crate::REASON_BYTES_MAX).
    pub reason: String,
    /// All the others, at most [`CUSTODIANS_MAX`]; this custodian itself is left out.
    pub custodians: BTreeMap<CustodianId, ApprovedCustodian>,
}
