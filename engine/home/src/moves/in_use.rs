//! Decides which policies a home uses beside its current one.
//!
//! Statements go to every policy under which shares may exist, so that a revocation holds for them.
//! Questions about accounts, chats and the time go to one policy, whose custodians have keys.

use crate::moves::state;
use crate::read;
use crate::rows::KvResult;
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, PolicyId};
use std::collections::{BTreeMap, BTreeSet};

/// Where the shards' keys and old shares may be.
#[derive(Default)]
pub struct ShareLocations {
    policies: BTreeMap<PolicyId, Policy>,
    /// Those `policies` under which a movable key may have its present shares.
    may_have_keys: BTreeSet<PolicyId>,
    /// Those under which a movable key certainly has its shares.
    have_keys: BTreeSet<PolicyId>,
    /// The policy that the latest move has replaced.
    previous: Option<PolicyId>,
    /// Keys that the latest move has moved.
    moved: u64,
    /// Custodians that the latest move has declared lost, and that its target does not name.
    lost: BTreeSet<CustodianId>,
}

/// The policies that a home uses beside its current one.
#[derive(Debug)]
pub struct OtherPolicies {
    /// Their custodians still get statements.
    pub former: Vec<Policy>,
    /// The previous policy, until a first batch shows that the new custodians know all accounts.
    pub consulted: Option<Policy>,
    /// Custodians that the latest move has declared lost.
    pub lost: BTreeSet<CustodianId>,
}

impl ShareLocations {
    /// Adds a shard. The last one with a move says which move is the latest.
    ///
    /// # Errors
    ///
    /// Fails if the store does, or if it lacks the policy of a movable key.
    pub fn add_shard(&mut self, kv: &dyn KvRead) -> KvResult<()> {
        let mut ids = state::policies_with_old_shares(kv)?;
        for (class, _) in state::key_counts(kv)? {
            let missed = state::missed_policies_at(kv, class.mark, 0)?;
            ids.extend(&missed);
            if class.mark.unmovable {
                continue;
            }
            if !self.load(kv, class.policy)? {
                return Err(KvError(format!("policy {} is missing", class.policy)));
            }
            // After a restore, the keys may have left the policy in their rows.
            if missed.is_empty() {
                self.have_keys.insert(class.policy);
            }
            self.may_have_keys.extend(missed.into_iter().chain([class.policy]));
        }
        for id in ids {
            self.load(kv, id)?;
        }
        if let Some(job) = state::latest(kv)? {
            let target = read::current_policy(kv)?.map(|(policy, _)| policy.custodians());
            self.lost = &job.start.lost - &target.unwrap_or_default();
            self.previous = job.previous;
            self.moved += job.moved;
        }
        Ok(())
    }

    /// Adds a policy to `policies`, and returns whether it is known.
    fn load(&mut self, kv: &dyn KvRead, id: PolicyId) -> KvResult<bool> {
        if !self.policies.contains_key(&id) {
            self.policies.extend(read::policy(kv, &id)?.map(|(policy, _)| (id, policy)));
        }
        Ok(self.policies.contains_key(&id))
    }

    /// Selects the policies to use beside `current`.
    ///
    /// `is_gone` says whether the home no longer trusts a custodian, or the charter declares it lost.
    pub fn beside(
        mut self,
        current: &Policy,
        is_gone: impl Fn(&CustodianId) -> bool,
    ) -> OtherPolicies {
        let lost = self.lost;
        self.policies.remove(&current.id());
        // Statements must not wait for a policy whose custodians are gone, unless keys depend on it.
        self.policies.retain(|id, policy| {
            let mut left = &policy.custodians() - &lost;
            left.retain(|custodian| !is_gone(custodian));
            self.have_keys.contains(id) || policy.satisfied_by(&left)
        });
        // The target of an abandoned move has no keys, and its custodians may be switched off.
        let consulted = self
            .previous
            .filter(|id| self.moved == 0 && self.may_have_keys.contains(id))
            .and_then(|id| self.policies.get(&id))
            .filter(|policy| policy.satisfied_by(&(&policy.custodians() - &lost)))
            .cloned();
        OtherPolicies { former: self.policies.into_values().collect(), consulted, lost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::id;
    use quorate_core::types::Structure;

    fn two_of(names: [&str; 3]) -> Policy {
        let children = names.map(|name| Structure::Leaf(id(name))).into();
        let hashes = (1..).zip(names).map(|(n, name)| (id(name), [n; 32]));
        Policy::new(Structure::Gate { threshold: 2, children }, hashes.collect()).unwrap()
    }

    #[test]
    fn the_previous_policy_gets_statements_while_it_has_shares_and_questions_while_it_has_keys() {
        #[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
        enum Has {
            OldShares,
            PerhapsKeys,
            Keys,
        }
        use Has::*;
        let (current, old) = (two_of(["ch", "is", "sg"]), two_of(["br", "ch", "nz"]));
        let (none, both): (&[&str], &[&str]) = (&[], &["br", "nz"]);
        // What it has, keys moved, declared lost, gone; then whether it gets statements, and questions.
        let cases = [
            (Keys, 0, none, none, (true, true)),
            (Keys, 1, none, none, (true, false)),
            (Keys, 0, &["br"], none, (true, true)),
            (Keys, 0, both, none, (true, false)),
            (Keys, 0, none, both, (true, true)),
            (PerhapsKeys, 0, none, none, (true, true)),
            (PerhapsKeys, 1, none, none, (true, false)),
            (PerhapsKeys, 0, none, both, (false, false)),
            (PerhapsKeys, 0, &["br"], &["nz"], (false, false)),
            (OldShares, 0, none, none, (true, false)),
            (OldShares, 0, none, &["br"], (true, false)),
            (OldShares, 0, both, none, (false, false)),
        ];
        for case @ (has, moved, lost, gone, expected) in cases {
            let old_if = |holds: bool| BTreeSet::from_iter(holds.then(|| old.id()));
            let locations = ShareLocations {
                policies: [&current, &old].map(|policy| (policy.id(), policy.clone())).into(),
                may_have_keys: old_if(has >= PerhapsKeys),
                have_keys: old_if(has == Keys),
                previous: Some(old.id()),
                moved,
                lost: lost.iter().map(|name| id(name)).collect(),
            };
            let other = locations.beside(&current, |c| gone.contains(&c.as_str()));
            assert!(other.former.iter().all(|policy| policy.id() == old.id()), "{case:?}");
            assert_eq!((!other.former.is_empty(), other.consulted.is_some()), expected, "{case:?}");
        }
    }
}
