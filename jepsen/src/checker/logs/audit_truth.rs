//! Checks that no node's log shrinks, and that every observed checkpoint belongs to the final log.
//!
//! Entries lost in a rollback are exempt if the custodian detected it and the loss was accepted.

use super::rollback_detected::RollbackRecord;
use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use quorate_log::{CompactRange, Hash, empty_root};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("audit-truth", judge);

/// An observed checkpoint, with its root in hex. Records are ordered by `at_ms`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckpointRecord {
    custodian: String,
    node: u64,
    size: u64,
    root: String,
    at_ms: u64,
}

/// The RFC 6962 leaf hash of an entry of the final log, in hex. Records are in log order.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Leaf {
    custodian: String,
    leaf: String,
}

/// Each custodian's root hash in hex, by log size.
pub(super) fn roots(log: &[Leaf]) -> Result<BTreeMap<&str, Vec<String>>, String> {
    let mut logs: BTreeMap<&str, (CompactRange, Vec<String>)> = BTreeMap::new();
    for line in log {
        let mut leaf: Hash = [0; 32];
        hex::decode_to_slice(&line.leaf, &mut leaf)
            .map_err(|e| format!("leaf {:?}: {e}", line.leaf))?;
        let (range, roots) = logs
            .entry(&line.custodian)
            .or_insert_with(|| (CompactRange::default(), vec![hex::encode(empty_root())]));
        range.append(leaf, |_, _, _| {});
        roots.push(hex::encode(range.root()));
    }
    Ok(logs.into_iter().map(|(custodian, (_, roots))| (custodian, roots)).collect())
}

fn judge(test: &TestRecord) -> Judgement {
    let checkpoints: Vec<CheckpointRecord> = records::read(test, "heads")?;
    let log: Vec<Leaf> = records::read(test, "log")?;
    let logs = roots(&log)?;
    let rollbacks: Vec<RollbackRecord> = records::read_optional(test, "rollbacks")?;
    let lost = |checkpoint: &CheckpointRecord| {
        let accepted =
            |r: &RollbackRecord| r.closed_ms.is_some() && r.custodian == checkpoint.custodian;
        rollbacks
            .iter()
            .any(|r| accepted(r) && checkpoint.at_ms <= r.at_ms && checkpoint.size > r.kept)
    };
    let mut found = Vec::new();
    let mut longest: BTreeMap<(&str, u64), &CheckpointRecord> = BTreeMap::new();
    let mut reported = BTreeSet::new();
    for checkpoint in checkpoints.iter().filter(|checkpoint| !lost(checkpoint)) {
        let CheckpointRecord { custodian, node, size, at_ms, .. } = checkpoint;
        let mut add = |what: String| {
            found.push(format!("{custodian} node {node} at {at_ms} ms: {what}").into())
        };
        let before = longest.entry((custodian, *node)).or_insert(checkpoint);
        if *size < before.size && reported.insert((custodian, node)) {
            let (had, then) = (before.size, before.at_ms);
            add(format!("the log has {size} entries, it had {had} at {then} ms"));
        }
        if *size > before.size {
            *before = checkpoint;
        }
        let roots = logs.get(&**custodian);
        let roots = roots.ok_or_else(|| format!("the log of {custodian} was not recorded"))?;
        match usize::try_from(*size).ok().and_then(|size| roots.get(size)) {
            Some(root) if *root == checkpoint.root => {}
            Some(_) => add(format!("the checkpoint of {size} entries is not of this log")),
            None => add(format!("a checkpoint of {size} entries, the log has {}", roots.len() - 1)),
        }
    }
    let details =
        json!({"heads": checkpoints.len(), "entries": log.len(), "findings": found.len()});
    Ok(CheckResult::from_findings(found, details))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;
    use quorate_log::leaf_hash;

    #[test]
    fn checkpoints_are_of_one_growing_log() {
        let dir = Directory::new("audit-truth");
        let leaves: Vec<Hash> = (0..4_u8).map(|i| leaf_hash(&[i])).collect();
        let log: String = leaves
            .iter()
            .map(|l| format!("{{\"custodian\":\"ch\",\"leaf\":\"{}\"}}\n", hex::encode(l)))
            .collect();
        let root = |size: usize| {
            let mut range = CompactRange::default();
            leaves[..size].iter().for_each(|l| range.append(*l, |_, _, _| {}));
            hex::encode(range.root())
        };
        let checkpoint = |node: u64, size: usize, root: String| {
            format!(
                "{{\"custodian\":\"ch\",\"node\":{node},\"size\":{size},\"root\":\"{root}\",\"at_ms\":{size}}}\n"
            )
        };
        let check = |checkpoints: &[String]| {
            let test = with_records(&dir, &[("heads", &checkpoints.concat()), ("log", &log)]);
            CHECKER.check(&test).verdict
        };
        assert_eq!(
            check(&[
                checkpoint(1, 2, root(2)),
                checkpoint(2, 1, root(1)),
                checkpoint(1, 4, root(4))
            ]),
            Verdict::True
        );
        assert_eq!(
            check(&[checkpoint(1, 3, root(3)), checkpoint(1, 2, root(2))]),
            Verdict::False,
            "shorter"
        );
        assert_eq!(check(&[checkpoint(1, 3, root(2))]), Verdict::False, "another log");
        assert_eq!(check(&[checkpoint(1, 5, root(4))]), Verdict::False, "entries are gone");
        assert_eq!(check(&[]), Verdict::Unknown);
        // Lost entries count as missing, unless the custodian later closed itself because of the loss.
        let gone = |at_ms: u64, closed: &str| {
            let seen =
                checkpoint(1, 5, root(4)).replace("\"at_ms\":5", &format!("\"at_ms\":{at_ms}"));
            let rollbacks = format!(
                "{{\"custodian\":\"ch\",\"kept\":4,\"lost\":1,\"at_ms\":9,\"closed_ms\":{closed}}}"
            );
            let files = [("heads", seen), ("log", log.clone()), ("rollbacks", rollbacks)];
            let files = files.each_ref().map(|(name, text)| (*name, text.as_str()));
            CHECKER.check(&with_records(&dir, &files)).verdict
        };
        assert_eq!(gone(5, "11"), Verdict::True);
        assert_eq!(gone(5, "null"), Verdict::False);
        assert_eq!(gone(10, "11"), Verdict::False);
    }
}
