//! Checks that an order discloses exactly its scope, and nothing while an approval is missing.
//!
//! `:disclose [n expected]` must be answered `[n expected]`: a list of numbers, or `:nothing`.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::Value;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("disclosures", judge);

fn judge(test: &TestRecord) -> Judgement {
    let (mut found, mut given, mut withheld) = (Vec::new(), 0_u64, 0_u64);
    for (begun, end) in test.history.succeeded("disclose") {
        match end.value.as_list() {
            Some([_, Value::List(_)]) => given += 1,
            _ => withheld += 1,
        }
        if end.value != begun.value {
            let what = format!("an order disclosed {} instead of {}", end.value, begun.value);
            found.push(Evidence::new(what, [begun.index, end.index]));
        }
    }
    let details = json!({"given": given, "withheld": withheld});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(given == 0 || withheld == 0, "no order was executed, or none was refused"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    #[test]
    fn what_is_disclosed_is_what_was_named_and_approved() {
        let one = |expected: &str, got: &str| {
            format!("0 invoke disclose [0 {expected}]\n0 ok disclose [0 {got}]\n")
        };
        let usual = one("[1 2]", "[1 2]") + &one(":nothing", ":nothing");
        let check = |more: &str| CHECKER.check(&record(&format!("{usual}{more}"))).verdict;
        assert_eq!(check(""), Verdict::True);
        assert_eq!(check(&one("[1 2]", "[1 2 3]")), Verdict::False, "out of scope");
        assert_eq!(check(&one("[1 2]", "[1]")), Verdict::False, "left out");
        assert_eq!(check(&one(":nothing", "[1 2]")), Verdict::False, "one too few");
        let only = CHECKER.check(&record(&one("[1]", "[1]")));
        assert_eq!(only.verdict, Verdict::Unknown);
    }
}
