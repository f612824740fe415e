//! Checks that a shredded share is gone from every node, including nodes that were down.
//!
//! Every node also needs the tombstone, or it would accept the share again. The value of `:shred`
//! is a key, a chat, or `[custodian key]`.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use crate::history::Value;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;

pub const CHECKER: Checker = Checker::new("late-nodes", judge);

/// A share or tombstone on a node's disk at the end of the run. Only a tombstone has a `cause`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ShareRecord {
    pub(super) custodian: String,
    node: u64,
    pub(super) key: String,
    chat: Option<String>,
    pub(super) state: ShareState,
    cause: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ShareState {
    Share,
    Tombstone,
}

fn text(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        other => other.to_string(),
    }
}

fn judge(test: &TestRecord) -> Judgement {
    let kept: Vec<ShareRecord> = records::read(test, "shares")?;
    let known = kept.iter().map(|k| (&*k.custodian, k.node, &*k.key));
    let known: BTreeSet<(&str, u64, &str)> = known.collect();
    let nodes: BTreeSet<(&str, u64)> = known.iter().map(|(c, node, _)| (*c, *node)).collect();
    let (mut found, mut shredded, mut looked) = (Vec::new(), 0_u64, 0_u64);
    for (begun, end) in test.history.succeeded("shred") {
        shredded += 1;
        let (custodian, key) = match begun.value.as_list() {
            Some([custodian, key]) => (Some(text(custodian)), text(key)),
            _ => (None, text(&begun.value)),
        };
        let named = |who: &str| custodian.as_ref().is_none_or(|custodian| custodian == who);
        let meant: Vec<&ShareRecord> = kept
            .iter()
            .filter(|k| k.key == key || k.chat.as_ref() == Some(&key))
            .filter(|k| named(&k.custodian))
            .collect();
        looked += meant.len() as u64;
        let mut add = |what| found.push(Evidence::new(what, [begun.index, end.index]));
        // A tombstone on any node must be on every node.
        let destroyed = meant.iter().filter(|k| k.cause.as_deref() == Some("shredded"));
        let destroyed: BTreeSet<&str> = destroyed.map(|k| &*k.key).collect();
        for (who, node) in nodes.iter().filter(|(who, _)| named(who)) {
            for key in destroyed.iter().filter(|key| !known.contains(&(*who, *node, **key))) {
                add(format!("{who} node {node} has no tombstone for {key}"));
            }
        }
        for kept in meant.iter().filter(|k| k.state == ShareState::Share) {
            add(format!("{} node {} still has the share of {key}", kept.custodian, kept.node));
        }
    }
    let details = json!({"shredded": shredded, "looked_at": looked, "findings": found.len()});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(looked == 0, "no disk has a record of a shredded key"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn every_node_has_a_tombstone_and_none_the_share() {
        let dir = Directory::new("late-nodes");
        let kept = |node, state| {
            format!(
                "{{\"custodian\":\"ch\",\"node\":{node},\"key\":\"5\",\"state\":\"{state}\"}}\n"
            )
        };
        let check = |shares: &[String]| {
            let mut test = with_records(&dir, &[("shares", &shares.concat())]);
            test.history = record("0 invoke shred [\"ch\" 5]\n0 ok shred [\"ch\" 5]").history;
            CHECKER.check(&test).verdict
        };
        assert_eq!(check(&[kept(1, "tombstone"), kept(2, "tombstone")]), Verdict::True);
        assert_eq!(check(&[kept(1, "tombstone"), kept(2, "share")]), Verdict::False);
        let tombstone = kept(1, "tombstone").replace("\"}", "\",\"cause\":\"shredded\"}");
        let elsewhere = kept(2, "share").replace("\"5\"", "\"6\"");
        assert_eq!(check(&[tombstone, elsewhere]), Verdict::False, "node 2 forgot it");
        let other = kept(1, "share").replace("\"5\"", "\"6\"");
        assert_eq!(check(std::slice::from_ref(&other)), Verdict::Unknown);
        let of_chat = other.replace("\"key\"", "\"chat\":\"5\",\"key\"");
        assert_eq!(check(&[of_chat]), Verdict::False, "named by its chat");
    }
}
