//! Checks that the log entry of every released share is on a majority of the custodian's disks.
//!
//! Its records are written after the nodes have recovered from kills and power cuts.

use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("audit-before-release", judge);

/// A reply with a share. `entry` is its log index, `nodes` the size of the custodian's cluster.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Release {
    custodian: String,
    request: String,
    entry: u64,
    nodes: usize,
}

/// A release entry on one node's disk.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EntryRecord {
    custodian: String,
    node: u64,
    entry: u64,
    request: String,
}

fn judge(test: &TestRecord) -> Judgement {
    let releases: Vec<Release> = records::read(test, "releases")?;
    let entries: Vec<EntryRecord> = records::read(test, "entries")?;
    let mut held: BTreeMap<(&str, u64, &str), BTreeSet<u64>> = BTreeMap::new();
    for e in &entries {
        held.entry((&e.custodian, e.entry, &e.request)).or_default().insert(e.node);
    }
    let mut found = Vec::new();
    for Release { custodian, request, entry, nodes } in &releases {
        let have = held.get(&(&**custodian, *entry, &**request)).map_or(0, BTreeSet::len);
        if have <= nodes / 2 {
            let what = format!("entry {entry} of release {request} is on {have} of {nodes} nodes");
            found.push(format!("{custodian}: {what}").into());
        }
    }
    let details =
        json!({"releases": releases.len(), "entries": entries.len(), "findings": found.len()});
    Ok(CheckResult::from_findings(found, details))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn a_majority_holds_the_entry_of_every_release() {
        let dir = Directory::new("audit-before-release");
        let entry = |node| {
            format!("{{\"custodian\":\"ch\",\"node\":{node},\"entry\":5,\"request\":\"r\"}}\n")
        };
        let release = "{\"custodian\":\"ch\",\"request\":\"r\",\"entry\":5,\"nodes\":3}\n";
        let check = |entries: &str| {
            let test = with_records(&dir, &[("releases", release), ("entries", entries)]);
            CHECKER.check(&test).verdict
        };
        assert_eq!(check(&(entry(1) + &entry(3))), Verdict::True);
        assert_eq!(check(&(entry(1) + &entry(1))), Verdict::False);
        assert_eq!(check(&entry(2).replace("\"entry\":5", "\"entry\":6")), Verdict::False);
        assert_eq!(check(""), Verdict::Unknown);
        assert_eq!(check("{\"custodian\":\"ch\"}"), Verdict::Unknown);
    }
}
