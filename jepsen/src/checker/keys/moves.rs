//! Checks where shares are after the last move, and that none was destroyed too early.

use crate::checker::attacker::allows;
use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use quorate_core::types::{CustodianId, Structure};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("moves", judge);

/// One key at the end of the run. Shares of a lost custodian are not listed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Placement {
    key: String,
    /// The generation that the home reads, unless the key is no longer in use.
    current: Option<u64>,
    /// Whether older shares must stay until its first read.
    unproven: bool,
    /// Whether a custodian destroyed it for a deletion.
    erased: bool,
    shares: Vec<(CustodianId, HeldShare)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeldShare {
    generation: u64,
    structure: Structure,
}

/// A log entry that stored the shares of a batch, or destroyed the ones that they replace.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    custodian: CustodianId,
    generation: u64,
    /// A custodian that leaves does not store the new policy.
    structure: Option<Structure>,
    destroys: bool,
    at_ms: u64,
}

fn misplaced(Placement { key, current, unproven, erased, shares }: &Placement) -> Vec<String> {
    let mut generations = BTreeMap::new();
    for (custodian, HeldShare { generation, structure }) in shares {
        generations.entry(*generation).or_insert((structure, BTreeSet::new())).1.insert(custodian);
    }
    let mut found = Vec::new();
    if current.is_some_and(|generation| !generations.contains_key(&generation)) {
        found.push(format!("key {key}: nobody holds the generation that the home reads"));
    }
    for (generation, (structure, holders)) in generations {
        // The first split may miss a custodian, but a move needs all of them.
        let is_complete = generation == 0 || holders.len() == structure.leaves().len();
        let problem = match *current {
            Some(now) if generation == now && !is_complete => "the other new custodians do not",
            Some(now) if generation < now && !unproven => "its destruction was attested",
            _ if *erased && allows(structure, &holders) => "the key was deleted",
            _ => continue,
        };
        let names = Vec::from_iter(holders.iter().map(|id| id.as_str())).join(", ");
        found.push(format!("key {key}: {names} hold generation {generation}, but {problem}"));
    }
    found
}

fn judge(test: &TestRecord) -> Judgement {
    let keys: Vec<Placement> = records::read(test, "placements")?;
    let steps: Vec<Step> = records::read(test, "move-steps")?;
    let mut found = Vec::from_iter(keys.iter().flat_map(misplaced));
    let skew_ms = super::unreadable::skew_ms(test);
    let (destroyed, stored): (Vec<_>, Vec<_>) = steps.iter().partition(|step| step.destroys);
    for Step { custodian, generation, at_ms, .. } in &destroyed {
        let mut earlier =
            stored.iter().filter(|s| s.generation == *generation && s.at_ms <= at_ms + skew_ms);
        let holders = BTreeSet::from_iter(earlier.clone().map(|step| &step.custodian));
        let structure = earlier.find_map(|step| step.structure.as_ref());
        if structure.is_none_or(|new| new.leaves().iter().any(|id| !holders.contains(id))) {
            found.push(format!(
                "{custodian} destroyed old shares before all of generation {generation} were stored"
            ));
        }
    }
    let moved = keys.iter().filter(|key| key.current > Some(0) && !key.unproven).count();
    let erased = keys.iter().filter(|key| key.erased).count();
    let details = json!({"moved": moved, "erased": erased, "destructions": destroyed.len()});
    let why = format!("too little happened: {details}");
    Ok(CheckResult::from_findings(found.into_iter().map(Into::into).collect(), details)
        .unknown_if([moved, erased, destroyed.len()].contains(&0), why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn a_missing_a_kept_or_an_early_destroyed_share_is_a_violation() {
        let dir = Directory::new("moves");
        let both = json!({"Gate": {"threshold": 2, "children": [{"Leaf": "ch"}, {"Leaf": "is"}]}});
        let key = |current: Option<u64>, held: &[(&str, u64)]| {
            let shares = Vec::from_iter(
                held.iter().map(|(id, n)| json!([id, {"generation": n, "structure": both}])),
            );
            json!({"key": "k", "current": current, "unproven": false, "erased": current.is_none(), "shares": shares})
        };
        let step = |id: &str, at_ms: u64| json!({"custodian": id, "generation": 7, "structure": both, "destroys": id == "sg", "at_ms": at_ms});
        let held = [("ch", 7), ("is", 7), ("sg", 0)];
        for (live, deleted, destroyed_ms, verdict) in [
            (2, 1, 20, Verdict::True),
            (0, 1, 20, Verdict::False),
            (1, 1, 20, Verdict::False),
            (3, 1, 20, Verdict::False),
            (2, 2, 20, Verdict::False),
            (2, 1, 19, Verdict::False),
        ] {
            let keys = format!("{}\n{}", key(Some(7), &held[..live]), key(None, &held[..deleted]));
            let steps =
                format!("{}\n{}\n{}", step("ch", 10), step("is", 20), step("sg", destroyed_ms));
            let test = with_records(&dir, &[("placements", &keys), ("move-steps", &steps)]);
            assert_eq!(CHECKER.check(&test).verdict, verdict, "{keys}\n{steps}");
        }
    }
}
