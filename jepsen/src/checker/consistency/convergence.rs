//! Checks that all replicas reach the same state within `spec.converge_ms_max` of the last
//! recovery.

use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("convergence", judge);

const CONVERGE_MS_MAX: u64 = 60_000;

/// One poll of a node's state hash. `healed_ms` is the time of the last recovery.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HashRecord {
    cluster: String,
    node: u64,
    applied: u64,
    hash: String,
    healed_ms: u64,
    at_ms: u64,
}

fn judge(test: &TestRecord) -> Judgement {
    let lines: Vec<HashRecord> = records::read(test, "hashes")?;
    let limit = test.spec.get("converge_ms_max").and_then(Json::as_u64).unwrap_or(CONVERGE_MS_MAX);
    let mut found = Vec::new();
    let mut took = BTreeMap::new();
    let mut at: BTreeMap<(&str, u64), BTreeMap<&str, u64>> = BTreeMap::new();
    let mut clusters: BTreeMap<&str, Vec<&HashRecord>> = BTreeMap::new();
    for line in &lines {
        at.entry((&line.cluster, line.applied)).or_default().insert(&line.hash, line.node);
        clusters.entry(&line.cluster).or_default().push(line);
    }
    for ((cluster, applied), hashes) in at.iter().filter(|(_, hashes)| hashes.len() > 1) {
        let nodes: Vec<String> = hashes.values().map(u64::to_string).collect();
        let nodes = nodes.join(", ");
        found.push(format!("{cluster}: nodes {nodes} differ at log index {applied}").into());
    }
    for (cluster, lines) in clusters {
        let nodes: BTreeSet<u64> = lines.iter().map(|l| l.node).collect();
        let mut last: BTreeMap<u64, (u64, &str)> = BTreeMap::new();
        let mut equal_ms = None;
        for line in lines {
            last.insert(line.node, (line.applied, &line.hash));
            let states: BTreeSet<_> = last.values().collect();
            if last.len() == nodes.len() && states.len() == 1 {
                equal_ms = equal_ms.or(Some(line.at_ms.saturating_sub(line.healed_ms)));
            }
        }
        match equal_ms {
            Some(ms) if ms <= limit => drop(took.insert(cluster, ms)),
            Some(ms) => {
                found.push(format!("{cluster}: equal after {ms} ms, the limit is {limit}").into());
            }
            None => {
                found.push(format!("{cluster}: its {} nodes never agreed", nodes.len()).into());
            }
        }
    }
    let details = json!({"lines": lines.len(), "took_ms": took, "limit_ms": limit});
    Ok(CheckResult::from_findings(found, details))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn replicas_become_equal_in_time() {
        let dir = Directory::new("convergence");
        let line = |node: u64, applied: u64, hash: &str, at_ms: u64| {
            json!({"cluster": "home", "node": node, "applied": applied, "hash": hash, "healed_ms": 100, "at_ms": at_ms}).to_string() + "\n"
        };
        let check = |lines: &[String]| {
            CHECKER.check(&with_records(&dir, &[("hashes", &lines.concat())])).verdict
        };
        assert_eq!(
            check(&[line(1, 9, "b", 110), line(2, 8, "a", 110), line(2, 9, "b", 500)]),
            Verdict::True
        );
        assert_eq!(check(&[line(1, 9, "b", 110), line(2, 8, "a", 110)]), Verdict::False, "never");
        assert_eq!(check(&[line(1, 9, "b", 110), line(2, 9, "b", 90_000)]), Verdict::False, "late");
        assert_eq!(
            check(&[line(1, 9, "b", 110), line(2, 9, "a", 110), line(2, 9, "b", 120)]),
            Verdict::False,
            "two states at one position"
        );
    }
}
