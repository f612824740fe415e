//! Finds the revisions of the charter that the custodians agreed on, from their logs alone.
//!
//! Officers sign each revision, and their custodian logs it. One log proves nothing about the other
//! custodians, so a revision counts only if enough custodians of the one before it accepted it.
//!
//! The auditor's own copy of the charter does not decide whom to audit, because nobody signs that
//! file, and a bundle's author could replace it to hide a custodian.

use crate::input::Party;
use crate::replay::Replay;
use crate::replay::changes::decode_policy;
use quorate_authz::officers::CharterRevision;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, HomeId, PolicyId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// No custodian can change the charter alone.
const ACCEPTORS_MIN: usize = 2;

/// What a revision of the charter changed for the custodians.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevisionView {
    pub number: u64,
    /// When the second custodian accepted it.
    pub time_ms: WallMs,
    pub joined: BTreeSet<CustodianId>,
    pub removed: BTreeSet<CustodianId>,
    /// Those that the revision before it had not declared lost.
    pub lost: BTreeSet<CustodianId>,
    /// The policy, in words.
    pub policy: String,
}

pub(crate) struct AgreedRevision {
    pub(crate) terms: CharterRevision,
    pub(crate) policy: Policy,
    pub(crate) time_ms: WallMs,
    accepted_by: BTreeSet<CustodianId>,
    /// False for an old revision that only one log still shows. It only names former custodians.
    pub(crate) is_confirmed: bool,
}

impl AgreedRevision {
    fn members(&self) -> BTreeSet<CustodianId> {
        self.terms.custodians.keys().cloned().collect()
    }

    /// Returns the members that are not declared lost.
    pub(crate) fn working(&self) -> BTreeSet<CustodianId> {
        &self.members() - &self.terms.lost
    }

    /// Returns the custodians of each failure domain that the policy declares.
    pub(crate) fn blocs(&self) -> BTreeMap<String, BTreeSet<CustodianId>> {
        let mut out = BTreeMap::<_, BTreeSet<_>>::new();
        for (id, member) in &self.terms.members {
            for bloc in &member.blocs {
                out.entry(bloc.clone()).or_default().insert(id.clone());
            }
        }
        out
    }
}

/// The agreed revisions, oldest first. Empty if the logs' entries were not read.
#[derive(Default)]
pub(crate) struct CharterHistory(pub(crate) Vec<AgreedRevision>);

/// Each revision in the logs, in order, with the time at which each custodian accepted it.
///
/// The whole content is the key, because only the full charter can be checked against a hash.
type Acceptances<'a> =
    BTreeMap<(u64, Vec<u8>), (&'a CharterRevision, BTreeMap<CustodianId, WallMs>)>;
type Identities = BTreeMap<CustodianId, [u8; 32]>;
pub(crate) type Replays<'a> = BTreeMap<&'a CustodianId, &'a Replay>;

fn identities(parties: &[Party]) -> Identities {
    let custodians = parties.iter().filter(|party| !party.home);
    custodians.filter_map(|p| Some((CustodianId::new(&p.name).ok()?, p.identity))).collect()
}

fn lists(terms: &CharterRevision, id: &CustodianId, described: &Identities) -> bool {
    terms.custodians.get(id).is_some_and(|listed| described.get(id) == Some(&listed.identity.0))
}

fn acceptances<'a>(logs: &Replays<'a>, described: &Identities) -> Acceptances<'a> {
    let mut out = Acceptances::new();
    for (&id, &log) in logs {
        for (terms, time_ms) in &log.governance.revisions {
            if terms.number > 0 && lists(terms, id, described) {
                let key = (terms.number, serde_json::to_vec(terms).unwrap_or_default());
                let (_, times) = out.entry(key).or_insert((terms, BTreeMap::new()));
                times.entry(id.clone()).or_insert(*time_ms);
            }
        }
    }
    out
}

/// Returns the custodians whose logs count. The descriptors of the `ended` ones are not trusted.
///
/// A bundle's author could invent those. So each counts only once a revision in two logs that
/// already count lists its identity key.
pub(crate) fn vouched(
    logs: &Replays<'_>,
    parties: &[Party],
    ended: &BTreeSet<CustodianId>,
) -> BTreeSet<CustodianId> {
    let described = identities(parties);
    let accepted = acceptances(logs, &described);
    let mut out = &BTreeSet::from_iter(described.keys().cloned()) - ended;
    loop {
        let is_listed = |id: &&CustodianId| {
            accepted.values().any(|(terms, by)| {
                lists(terms, id, &described)
                    && parties.iter().any(|party| {
                        party.name == id.as_str()
                            && party.identity_key == terms.custodians[*id].identity_key
                    })
                    && by.keys().filter(|by| out.contains(*by)).count() >= ACCEPTORS_MIN
            })
        };
        match ended.iter().filter(|id| !out.contains(*id)).find(is_listed) {
            Some(id) => out.insert(id.clone()),
            None => return out,
        };
    }
}

impl CharterHistory {
    /// `logs` must have only those of [`vouched`] custodians.
    pub(crate) fn derive(
        logs: &Replays<'_>,
        parties: &[Party],
        ended: &BTreeSet<CustodianId>,
    ) -> Self {
        let described = identities(parties);
        let acceptors_min = ACCEPTORS_MIN.min(described.len()).max(1);
        let (mut agreed, mut others) = (Vec::<AgreedRevision>::new(), Vec::new());
        for (terms, times) in acceptances(logs, &described).into_values() {
            let accepted_by: BTreeSet<_> = times.keys().cloned().collect();
            let is_majority_of = |voters: BTreeSet<CustodianId>| {
                voters.intersection(&accepted_by).count() * 2 > voters.len()
            };
            let is_agreed = match agreed.last() {
                Some(last) if last.terms.number == terms.number => false,
                Some(last) => {
                    let voters = last.working().into_iter().filter(|id| described.contains_key(id));
                    is_majority_of(voters.collect())
                        || last.policy.satisfied_by(&(&accepted_by - &last.terms.lost))
                }
                // Custodians that joined later have no say about the first revision.
                None => {
                    let had_joined = |log: &Replay| {
                        let first = log.governance.revisions.first();
                        first.is_some_and(|(first, _)| first.number <= terms.number)
                    };
                    let voters = logs.iter().filter(|(_, log)| had_joined(log));
                    is_majority_of(voters.map(|(id, _)| (*id).clone()).collect())
                }
            };
            let mut times = Vec::from_iter(times.into_values());
            times.sort_unstable();
            let is_confirmed = is_agreed && times.len() >= acceptors_min;
            let time_ms = times.into_iter().take(acceptors_min).max().unwrap_or(0);
            let Some(policy) = decode_policy(&terms.policy) else { continue };
            let revision =
                AgreedRevision { terms: terms.clone(), policy, time_ms, accepted_by, is_confirmed };
            if is_confirmed {
                agreed.push(revision);
            } else if is_agreed && agreed.is_empty() {
                others.push(revision);
            }
        }
        // Former custodians alone must not be able to vote a present one out.
        while agreed.pop_if(|last| (&last.accepted_by - ended).len() < acceptors_min).is_some() {}
        // After several replacements, a new auditor finds the oldest revisions in one log only.
        others.retain(|AgreedRevision { terms, .. }| {
            agreed
                .first()
                .is_some_and(|first| first.terms.ancestor(terms.number) == Some(&terms.hash))
        });
        others.dedup_by_key(|revision| revision.terms.number);
        others.extend(agreed);
        Self(others)
    }

    pub(crate) fn policies(&self) -> impl Iterator<Item = &Policy> {
        self.0.iter().map(|revision| &revision.policy)
    }

    /// Returns the policy of the revision that was in force at `at_ms`, unless it still is.
    pub(crate) fn former_policy_at(&self, at_ms: WallMs) -> Option<&Policy> {
        let later = self.0.iter().skip(1).position(|revision| revision.time_ms > at_ms)?;
        let then = &self.0[later].policy;
        (*then != self.newest()?.policy).then_some(then)
    }

    pub(crate) fn newest(&self) -> Option<&AgreedRevision> {
        self.0.last()
    }

    /// Returns the newest revision that has this policy.
    pub(crate) fn with_policy(&self, id: &PolicyId) -> Option<&AgreedRevision> {
        self.0.iter().rfind(|revision| revision.is_confirmed && revision.policy.id() == *id)
    }

    /// Whether a revision has this policy, or lists it as a former one.
    pub(crate) fn names_policy(&self, id: &PolicyId) -> bool {
        self.with_policy(id).is_some()
            || self.0.iter().any(|r| r.is_confirmed && r.terms.moves_from.contains(id))
    }

    /// Returns the former policies, each with the time of the revision that replaced it last.
    pub(crate) fn replaced_policies(&self) -> BTreeMap<PolicyId, WallMs> {
        let mut out = BTreeMap::new();
        for revision in self.0.iter().filter(|revision| revision.is_confirmed) {
            for former in &revision.terms.moves_from {
                out.entry(*former).or_insert(revision.time_ms);
            }
            out.remove(&revision.policy.id());
        }
        out
    }

    /// Returns everybody who has ever been a member.
    pub(crate) fn custodians(&self) -> BTreeSet<CustodianId> {
        self.0.iter().flat_map(AgreedRevision::members).collect()
    }

    /// Returns every home that a revision has listed: since when, and when a later one removed it.
    pub(crate) fn homes(&self) -> BTreeMap<HomeId, (WallMs, Option<WallMs>)> {
        let mut out = BTreeMap::<HomeId, (WallMs, Option<WallMs>)>::new();
        for AgreedRevision { terms, time_ms, .. } in &self.0 {
            for (home, (_, until_ms)) in &mut out {
                *until_ms = (!terms.homes.contains_key(home)).then(|| until_ms.unwrap_or(*time_ms));
            }
            for home in terms.homes.keys() {
                out.entry(home.clone()).or_insert((*time_ms, None));
            }
        }
        out
    }

    /// Returns the custodians that were removed or declared lost.
    pub(crate) fn former(&self) -> BTreeSet<CustodianId> {
        &self.custodians() - &self.newest().map(AgreedRevision::working).unwrap_or_default()
    }

    pub(crate) fn views(&self) -> Vec<RevisionView> {
        let (mut members, mut lost) = (BTreeSet::new(), BTreeSet::new());
        let view = |revision: &AgreedRevision| {
            let members_before = std::mem::replace(&mut members, revision.members());
            let lost_before = std::mem::replace(&mut lost, revision.terms.lost.clone());
            RevisionView {
                number: revision.terms.number,
                time_ms: revision.time_ms,
                joined: &members - &members_before,
                removed: &members_before - &members,
                lost: &lost - &lost_before,
                policy: revision.policy.to_string(),
            }
        };
        self.0.iter().map(view).collect()
    }
}
