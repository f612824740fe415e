//! Judges a plan, and custodians' answers about single keys.

use crate::quorum::join_names;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, PolicyId};
use quorate_protocol::api::moves::{MovePlan, PlannedPolicy};
use quorate_protocol::reshare::{Generation, Holding, KeyRefusal, MovedKey};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

type Set = BTreeSet<CustodianId>;

/// Compares the new policy with those that keys are split under, each with its number of keys.
pub fn plan(from: &[(Policy, u64)], to: &Policy, lost: &Set, may_lower: bool) -> MovePlan {
    let planned = |policy: &Policy, keys| PlannedPolicy {
        id: policy.id(),
        text: policy.to_string(),
        keys,
        fault_tolerance: policy.margin_of(&(&policy.custodians() - lost)),
        threshold: policy.minimal_authorised_sets().first().map_or(0, BTreeSet::len),
    };
    let (mut warnings, mut obstacles) = (Vec::new(), Vec::new());
    let staying = lost & &to.custodians();
    if !staying.is_empty() {
        obstacles.push(format!("the new policy names {}, declared lost", join_names(&staying)));
    }
    let to = planned(to, from.iter().map(|(_, keys)| keys).sum());
    let from: Vec<_> = from.iter().map(|(policy, keys)| planned(policy, *keys)).collect();
    let after = to.fault_tolerance.unwrap_or(0);
    match from.iter().filter_map(|old| old.fault_tolerance).max() {
        None => obstacles.push("the custodians that are not lost cannot open any key".into()),
        Some(before) if after < before => {
            let change = format!("the fault tolerance falls from {before} to {after}");
            match may_lower {
                true => warnings.push(change),
                false => obstacles.push(change + "; if that is meant, add --lower-fault-tolerance"),
            }
        }
        Some(_) => {}
    }
    for PlannedPolicy { text, keys, fault_tolerance, threshold, .. } in &from {
        match fault_tolerance {
            None => warnings.push(format!("too few custodians are left of the {keys} keys under {text}")),
            Some(0) => warnings.push(format!("no redundancy under {text}: a lying custodian cannot be detected, so each key keeps its old shares until its first read")),
            Some(_) => {}
        }
        if to.threshold < *threshold {
            warnings.push(format!(
                "{} custodians will open a key, instead of {threshold}",
                to.threshold
            ));
        }
    }
    MovePlan { from, to, warnings, obstacles }
}

/// What to do with a key after custodians refused some keys of its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyVerdict {
    /// Move it in another batch, without these dealers.
    Without(Set),
    /// Try again later. Moving it without this custodian would bypass a freeze or a removal.
    Wait(CustodianId, KeyRefusal),
    /// Leave it where it is. Moving it would undo this custodian's shred.
    Shredded(CustodianId),
}

pub fn judge_key<'a>(refusals: impl Iterator<Item = (&'a CustodianId, KeyRefusal)>) -> KeyVerdict {
    let (mut lacking, mut wait) = (Set::new(), None);
    for (custodian, why) in refusals {
        match why {
            KeyRefusal::Destroyed => return KeyVerdict::Shredded(custodian.clone()),
            KeyRefusal::Frozen
            | KeyRefusal::Held
            | KeyRefusal::Behind
            | KeyRefusal::Unrecognised => wait = Some(KeyVerdict::Wait(custodian.clone(), why)),
            _ => _ = lacking.insert(custodian.clone()),
        }
    }
    wait.unwrap_or(KeyVerdict::Without(lacking))
}

/// Whether a batch may go on without the `accused` dealers.
///
/// Neither a complaint nor a failed check is a proof. Liars could use both to remove the dealers
/// that expose them.
pub fn may_leave_out(from: &Policy, dealers: &Set, accused: &Set) -> bool {
    !accused.is_disjoint(dealers) && from.exposes_liars(&(dealers - accused))
}

/// One generation of a key, according to the custodians that claim to hold it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldSplit {
    pub policy: PolicyId,
    pub generation: Generation,
    pub commitments: BTreeMap<CustodianId, [u8; 32]>,
    /// Whether its holders are enough to expose lying dealers.
    pub exposes_liars: bool,
}

/// The generations of a key that custodians claim to hold, beyond the one that the home knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewerSplits {
    /// Those whose holders satisfy their policy. Any of them can be wrong.
    ///
    /// Those that expose liars come first, because custodians refuse to deal from the others. Among
    /// equals, the newer one comes first.
    pub usable: Vec<HeldSplit>,
    /// The custodians that did not answer, and whose answers could make another one usable.
    pub awaited: Set,
}

/// Finds the generations after that of `key` that are under one of `policies`.
///
/// `silent` has the custodians that gave no answer, and are not lost.
pub fn newer_splits<'a>(
    key: &MovedKey,
    policies: &[Policy],
    holdings: impl Iterator<Item = (&'a CustodianId, &'a Holding)>,
    silent: &Set,
) -> NewerSplits {
    let mut splits = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (custodian, holding) in holdings.filter(|(_, holding)| holding.origin == key.origin) {
        for &(generation, policy, commitment) in
            holding.shares.iter().filter(|s| s.0 > key.generation)
        {
            splits.entry((generation, policy)).or_default().insert(custodian.clone(), commitment);
        }
    }
    let (mut usable, mut awaited) = (Vec::new(), Set::new());
    for policy in policies.iter().filter(|policy| policy.satisfied_by(silent)) {
        awaited.extend(&policy.custodians() & silent);
    }
    for ((generation, policy), commitments) in splits {
        let Some(known) = policies.iter().find(|known| known.id() == policy) else { continue };
        let holders = commitments.keys().cloned().collect();
        if known.satisfied_by(&holders) {
            let exposes_liars = known.exposes_liars(&holders);
            usable.push(HeldSplit { policy, generation, commitments, exposes_liars });
        } else if known.satisfied_by(&(&holders | silent)) {
            awaited.extend(&known.custodians() & silent);
        }
    }
    usable.sort_by_key(|split| Reverse((split.exposes_liars, split.generation)));
    NewerSplits { usable, awaited }
}

/// The generation that a move deals from, in place of the one in the key's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub split: HeldSplit,
    /// Whether another generation may be the only right one. All must then stay until a first read.
    pub is_doubtful: bool,
}

impl NewerSplits {
    /// Takes out the generation to deal from. Returns `None` if none is better than `own`.
    ///
    /// `own` is the present generation, if its holders still satisfy its policy. `opened` is the one
    /// that opened the key after a move had made wrong shares.
    pub fn take_source(
        &mut self,
        own: Option<Generation>,
        opened: Option<Generation>,
    ) -> Option<Source> {
        if let Some(at) = self.usable.iter().position(|split| Some(split.generation) == opened) {
            return Some(Source { split: self.usable.remove(at), is_doubtful: false });
        }
        let best = self.usable.first()?;
        if own.is_some() && (own == opened || !best.exposes_liars) {
            return None;
        }
        let has_others =
            self.usable.len() > 1 || !self.awaited.is_empty() || own.or(opened).is_some();
        Some(Source { split: self.usable.remove(0), is_doubtful: has_others })
    }
}
