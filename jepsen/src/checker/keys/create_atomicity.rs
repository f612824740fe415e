//! Checks that a used key reached enough custodians, and that an abandoned key left no share.

use super::late_nodes::{ShareRecord, ShareState};
use crate::checker::attacker::allows;
use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use quorate_core::types::{CustodianId, Structure};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("create-atomicity", judge);

/// A key split. It is `opened` if a message was acknowledged under it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Epoch {
    key: String,
    structure: Structure,
    opened: bool,
}

fn judge(test: &TestRecord) -> Judgement {
    let epochs: Vec<Epoch> = records::read(test, "epochs")?;
    let kept: Vec<ShareRecord> = records::read(test, "shares")?;
    let mut holders: BTreeMap<&str, BTreeSet<CustodianId>> = BTreeMap::new();
    for kept in kept.iter().filter(|k| k.state == ShareState::Share) {
        let custodian = CustodianId::new(&kept.custodian).map_err(|e| e.to_string())?;
        holders.entry(&kept.key).or_default().insert(custodian);
    }
    let (mut found, none) = (Vec::new(), BTreeSet::new());
    for Epoch { key, structure, opened } in &epochs {
        let have = holders.get(&**key).unwrap_or(&none);
        let names: Vec<&str> = have.iter().map(CustodianId::as_str).collect();
        let names = if names.is_empty() { "nobody".into() } else { names.join(", ") };
        if *opened && !allows(structure, &have.iter().collect()) {
            found.push(format!("key {key} was used, but only {names} holds a share").into());
        }
        if !opened && !have.is_empty() {
            found
                .push(format!("key {key} was abandoned, but {names} still holds its share").into());
        }
    }
    let details = json!({"epochs": epochs.len(), "shares": kept.len(), "findings": found.len()});
    Ok(CheckResult::from_findings(found, details))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn opened_keys_have_enough_holders_and_others_none() {
        let dir = Directory::new("create");
        let epoch = |key: &str, opened| {
            let children = json!([{"Leaf": "at"}, {"Leaf": "ch"}, {"Leaf": "de"}]);
            json!({"key": key, "opened": opened, "structure": {"Gate": {"threshold": 2, "children": children}}}).to_string() + "\n"
        };
        let kept = |key: &str, custodian: &str, state: &str| {
            json!({"custodian": custodian, "node": 1, "key": key, "state": state}).to_string()
                + "\n"
        };
        let check = |shares: &[String]| {
            let epochs = epoch("k", true) + &epoch("given-up", false);
            let test = with_records(&dir, &[("epochs", &epochs), ("shares", &shares.concat())]);
            CHECKER.check(&test).verdict
        };
        let (at, ch) = (kept("k", "at", "share"), kept("k", "ch", "share"));
        assert_eq!(
            check(&[at.clone(), ch.clone(), kept("given-up", "ch", "tombstone")]),
            Verdict::True
        );
        assert_eq!(check(std::slice::from_ref(&at)), Verdict::False, "one holder of two");
        assert_eq!(check(&[at, ch, kept("given-up", "de", "share")]), Verdict::False, "an orphan");
    }
}
