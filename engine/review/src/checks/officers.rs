//! Finds officers who decide at several custodians.
//!
//! Every roster that a log has ever had counts, so a removal before the audit hides nothing.
//! Officers are compared by their keys: one person with two keys goes unnoticed.
//!
//! Trial deployments get no exception, because the audited companies would sign such a mark
//! themselves.

use super::placement::branches;
use crate::finding::{Code, Findings, names};
use crate::replay::{ReplayedLogs, changes::list, governance::Governance};
use crate::words::one_line;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, OfficerId};
use std::collections::{BTreeMap, BTreeSet};

type Custodians<'a> = BTreeMap<&'a CustodianId, &'a Governance>;

fn ever_appointed(at: &Governance) -> BTreeSet<OfficerId> {
    at.rosters.iter().flat_map(|(officers, _)| officers).copied().collect()
}

/// Returns the officers who have served at more than one of `custodians`.
fn shared_officers(custodians: &Custodians<'_>) -> BTreeSet<OfficerId> {
    let mut seen = BTreeSet::new();
    let all = custodians.values().flat_map(|at| ever_appointed(at));
    all.filter(|officer| !seen.insert(*officer)).collect()
}

/// Groups the custodians at which officers of other members of the group have been a quorum.
fn controlled_groups(mut rest: Custodians<'_>) -> Vec<Custodians<'_>> {
    loop {
        let (shared, before) = (shared_officers(&rest), rest.len());
        rest.retain(|_, at| {
            at.rosters.iter().any(|(all, quorum)| all.intersection(&shared).count() >= *quorum)
        });
        if rest.len() == before {
            break;
        }
    }
    let mut groups = Vec::<Custodians<'_>>::new();
    for (custodian, at) in rest {
        let own = ever_appointed(at);
        let (linked, others): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| {
            group.values().any(|other| !ever_appointed(other).is_disjoint(&own))
        });
        groups = others;
        groups.push(linked.into_iter().flatten().chain([(custodian, at)]).collect());
    }
    groups
}

/// Names `officers` as the first log that knows each of them does.
fn describe(officers: &BTreeSet<OfficerId>, custodians: &Custodians<'_>) -> String {
    let name = |id| custodians.values().find_map(|at| at.names.officers.get(id));
    let mut all = Vec::from_iter(officers.iter().filter_map(name));
    all.sort();
    one_line(&list(all))
}

/// Reports the custodians that one of `policies` counts separately, and that share officers.
pub(crate) fn check(policies: &[&Policy], logs: &ReplayedLogs<'_>, found: &mut Findings) {
    let everybody = Custodians::from_iter(logs.iter().map(|(id, (log, _))| (*id, &log.governance)));
    // For each group and its shared officers: whether they satisfy a policy.
    let mut breaches = BTreeMap::new();
    for policy in policies {
        let (named, mut own) = (policy.custodians(), everybody.clone());
        own.retain(|id, _| named.contains(*id));
        for group in controlled_groups(own) {
            let members = BTreeSet::from_iter(group.keys().map(|id| (*id).clone()));
            let opens = policy.satisfied_by(&members);
            if opens || branches(policy, &members) > 1 {
                *breaches.entry((members, shared_officers(&group))).or_insert(false) |= opens;
            }
        }
    }
    let mut others = shared_officers(&everybody);
    for ((members, officers), opens) in breaches {
        others.retain(|id| !officers.contains(id));
        let effect = match opens {
            true => "so these people can open every chat without anybody else",
            false => "which the policy counts as independent",
        };
        let (whom, people) = (names(&members), describe(&officers, &everybody));
        let what = format!(
            "the same officers ({people}) are or were enough to decide at each of {whom}, {effect}"
        );
        found.add_about(Code::SameOfficers, &whom, &officers, what);
    }
    if !others.is_empty() {
        let mut concerned = everybody;
        concerned.retain(|_, at| !ever_appointed(at).is_disjoint(&others));
        let what = format!(
            "officers serve or served at more than one of these custodians: {}",
            describe(&others, &concerned)
        );
        found.add_about(Code::SharedGround, &list(concerned.keys()), &others, what);
    }
}
