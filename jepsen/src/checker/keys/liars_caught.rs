//! Checks that the home detects an altered share before using it, and reports its custodian.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("liars-caught", judge);

/// With fewer shares, all of them may have arrived too late to be verified.
const GIVEN_MIN: u64 = 5;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LiarRecord {
    custodian: String,
    given: u64,
    caught: u64,
}

fn judge(test: &TestRecord) -> Judgement {
    let liars: Vec<LiarRecord> = records::read(test, "liars")?;
    let believed = liars.iter().filter(|l| l.caught == 0 && l.given >= GIVEN_MIN);
    let found: Vec<Evidence> = believed
        .map(|l| {
            format!("{} gave {} wrong shares, and no home reported it", l.custodian, l.given).into()
        })
        .collect();
    let caught: u64 = liars.iter().map(|l| l.caught).sum();
    let details = json!({"liars": liars.len(), "caught": caught});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(caught == 0, "no custodian returned enough corrupt shares"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn whoever_gives_wrong_shares_is_blamed() {
        let dir = Directory::new("liars");
        let check = |given: u64, caught: u64| {
            let line = json!({"custodian": "ch", "given": given, "caught": caught});
            let test = with_records(&dir, &[("liars", &line.to_string())]);
            CHECKER.check(&test).verdict
        };
        assert_eq!(check(9, 2), Verdict::True);
        assert_eq!(check(9, 0), Verdict::False);
        assert_eq!(check(1, 0), Verdict::Unknown);
    }
}
