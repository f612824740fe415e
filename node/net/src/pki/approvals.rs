//! Builds officers' approvals from descriptors and policy files.

use super::Descriptor;
use super::trust::ca_hash;
use quorate_authz::officers::{Action, ApprovedCustodian, Dependence, KeyHash};
use quorate_core::policy::{Facts, Policy, PolicyFile};
use quorate_core::types::{CustodianId, HomeId};

/// Signed statements that a custodian submits at its first start. Stored next to its descriptor.
pub const FIRST_STATEMENTS_FILE: &str = "officers.json";
/// The directory of a local deployment that has a file `NAME.key` for each of [`LOCAL_OFFICERS`].
pub const LOCAL_OFFICERS_DIR: &str = "officers";
/// The officers of every custodian in a local deployment.
pub const LOCAL_OFFICERS: [&str; 3] = ["anna", "bo", "cy"];

pub fn approve_home(home: &Descriptor) -> Result<Action, String> {
    Ok(Action::ApproveHome {
        home: HomeId::new(&home.id).map_err(|e| e.to_string())?,
        entity: home.legal_entity.clone(),
        ca: KeyHash(ca_hash(home).map_err(|e| e.to_string())?),
    })
}

/// Approves the custodians among `descriptors`.
pub fn approve_custodians(descriptors: &[Descriptor]) -> Action {
    let custodian = |d: &Descriptor| {
        let (entity, identity) = (d.legal_entity.clone(), KeyHash(d.identity_hash()));
        Some((d.custodian()?, ApprovedCustodian { entity, identity }))
    };
    Action::ApproveCustodians { custodians: descriptors.iter().filter_map(custodian).collect() }
}

/// Approves a policy of `file`, which was loaded with `facts`.
pub fn approve_policy(policy: &Policy, file: &PolicyFile, facts: &Facts) -> Action {
    let member = |id: CustodianId| {
        let entity = facts.custodians.get(&id)?.entity.clone();
        let blocs = file.blocs.iter().filter(|(_, members)| members.contains(&id));
        let blocs = blocs.map(|(bloc, _)| bloc.clone()).collect();
        Some((id, Dependence { entity, blocs }))
    };
    let members = policy.custodians().into_iter().filter_map(member).collect();
    Action::ApprovePolicy { canonical: hex::encode(policy.canonical()), members }
}
