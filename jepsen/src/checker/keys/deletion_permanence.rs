//! Checks that deleted data stays unreadable when old disk images are restored.
//!
//! A key stays deleted unless the custodians that kept or restored their share satisfy the policy.
//!
//! - `attack-before.json` is the control: images from before the deletion must yield every key.
//! - `attack-after.json` has all later images and the restored ones. It must yield nothing.

use super::theft::run_attack;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use serde_json::json;

pub const CHECKER: Checker = Checker::new("deletion-permanence", judge);

fn judge(test: &TestRecord) -> Judgement {
    let (attacked, before) = run_attack(test, "attack-before.json")?;
    let (_, after) = run_attack(test, "attack-after.json")?;
    let opened = after.allowed.iter().map(|(target, names)| {
        format!("{} gave the data key of target {target}", names.join(", "))
    });
    let found = after.canaries.iter().chain(&after.breaches).cloned().chain(opened);
    let found: Vec<Evidence> =
        found.map(|what| format!("after the deletion: {what}").into()).collect();
    let silent = before.without_control(attacked.targets.len());
    let targets = attacked.targets.len() + before.key_splits;
    let details = json!({
        "targets": targets, "without_control": silent,
        "shares_before": before.shares, "shares_after": after.shares,
    });
    Ok(CheckResult::from_findings(found, details).unknown_if(
        targets == 0 || !silent.is_empty(),
        "the images from before the deletion did not open every key: the control failed",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::attacker::fixture;
    use crate::checker::testing::{Directory, record};
    use crate::verdict::Verdict;

    #[test]
    fn one_returned_image_of_three_is_survived_and_two_are_not() {
        let dir = Directory::new("deletion");
        let mut test = record("");
        test.dir = dir.0.clone();
        assert_eq!(CHECKER.check(&test).verdict, Verdict::Unknown);
        for (returned, control, verdict) in [
            (&["at"][..], &["at", "ch"][..], Verdict::True),
            (&["at", "de"], &["at", "ch"], Verdict::False),
            (&["at"], &["ch"], Verdict::Unknown),
        ] {
            for (file, stolen) in [("attack-before.json", control), ("attack-after.json", returned)]
            {
                dir.write(file, fixture::deployment(&dir, stolen).to_string());
            }
            assert_eq!(CHECKER.check(&test).verdict, verdict, "{returned:?} {control:?}");
        }
    }
}
