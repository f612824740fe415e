//! Checks that a custodian stops serving after all its disks were rolled back.
//!
//! It has lost confirmed freezes, shreds and releases. It can detect that, because the other
//! custodians have cosigned more of its log than it has.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("rollback-detected", judge);

/// A restart on old disks that have `kept` entries and lack `lost` cosigned ones.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollbackRecord {
    pub(super) custodian: String,
    pub(super) kept: u64,
    lost: u64,
    pub(super) at_ms: u64,
    pub(super) closed_ms: Option<u64>,
}

fn judge(test: &TestRecord) -> Judgement {
    let all: Vec<RollbackRecord> = records::read(test, "rollbacks")?;
    let lossy = all.iter().filter(|r| r.lost > 0);
    let missed = lossy.clone().filter(|r| r.closed_ms.is_none());
    let found: Vec<Evidence> = missed
        .map(|RollbackRecord { custodian, lost, at_ms, .. }| {
            format!("{custodian} lost {lost} log entries at {at_ms} ms, but kept serving").into()
        })
        .collect();
    let took = lossy.filter_map(|r| r.closed_ms.map(|at| at.saturating_sub(r.at_ms)));
    let took: Vec<u64> = took.collect();
    let details = json!({"rollbacks": all.len(), "closed_after_ms": took});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(took.is_empty(), "no custodian lost an entry that others had cosigned"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn a_custodian_that_lost_entries_closes_itself() {
        let dir = Directory::new("rollback");
        let check = |lost: u64, closed: Option<u64>| {
            let line = json!({"custodian": "ch", "kept": 9, "lost": lost, "at_ms": 5, "closed_ms": closed});
            let test = with_records(&dir, &[("rollbacks", &line.to_string())]);
            CHECKER.check(&test).verdict
        };
        assert_eq!(check(3, Some(7)), Verdict::True);
        assert_eq!(check(3, None), Verdict::False);
        assert_eq!(check(0, None), Verdict::Unknown, "nothing was lost");
    }
}
