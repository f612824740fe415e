//! Checks that a custodian's log has at least as many releases as the home has receipts (`seen`).
//!
//! It may have more, because the entry is written before the reply, which can be lost.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("releases-counted", judge);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReleaseCount {
    custodian: String,
    seen: u64,
    entries: u64,
}

fn judge(test: &TestRecord) -> Judgement {
    let counts: Vec<ReleaseCount> = records::read(test, "counts")?;
    let seen: u64 = counts.iter().map(|c| c.seen).sum();
    let entries: u64 = counts.iter().map(|c| c.entries).sum();
    let short = counts.iter().filter(|c| c.entries < c.seen);
    let found: Vec<Evidence> = short
        .map(|c| {
            format!("{}: {} receipts, but {} log entries", c.custodian, c.seen, c.entries).into()
        })
        .collect();
    Ok(CheckResult::from_findings(found, json!({"seen": seen, "entries": entries}))
        .unknown_if(seen == 0, "no release was observed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn more_entries_are_fine_and_fewer_are_not() {
        let dir = Directory::new("counted");
        let check = |seen: u64, entries: u64| {
            let line = json!({"custodian": "ch", "seen": seen, "entries": entries}).to_string();
            CHECKER.check(&with_records(&dir, &[("counts", &line)])).verdict
        };
        assert_eq!(
            [check(5, 5), check(5, 9), check(5, 4), check(0, 0)],
            [Verdict::True, Verdict::True, Verdict::False, Verdict::Unknown]
        );
    }
}
