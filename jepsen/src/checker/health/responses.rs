//! Checks that no response violated the API contract, such as by an undocumented status.
//!
//! Such a response is recorded as an error that starts with [`UNEXPECTED`].

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use serde_json::json;

pub const CHECKER: Checker = Checker::new("responses", judge);

pub const UNEXPECTED: &str = "unexpected:";

fn judge(test: &TestRecord) -> Judgement {
    let mut found = Vec::new();
    for op in test.history.ops() {
        if let Some(error) = op.error.as_deref().filter(|e| e.starts_with(UNEXPECTED)) {
            let begun = test.history.partner(op.index as usize).map(|o| o.index);
            found.push(Evidence::new(error, begun.into_iter().chain([op.index])));
        }
    }
    let count = found.len();
    Ok(CheckResult::from_findings(found, json!({"unexpected": count})))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    #[test]
    fn a_failure_is_an_answer_and_nonsense_is_not() {
        let lines = |error: &str| format!("0 invoke add 1\n0 info add 1 !{error}");
        let check = |error: &str| CHECKER.check(&record(&lines(error)));
        assert_eq!(check("timeout").verdict, Verdict::True);
        let found = check("unexpected: status 599");
        assert_eq!((found.verdict, &found.evidence[0].ops[..]), (Verdict::False, &[0, 1][..]));
    }
}
