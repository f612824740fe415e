//! Checks that an auditor who requires cosignatures rejects a forked log.

use super::audit_truth::{Leaf, roots};
use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;

pub const CHECKER: Checker = Checker::new("split-view", judge);

/// A checkpoint shown to one auditor only. `control`: the auditor then accepted the real log.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct View {
    custodian: String,
    size: u64,
    root: String,
    believed: bool,
    control: bool,
}

fn judge(test: &TestRecord) -> Judgement {
    let views: Vec<View> = records::read(test, "views")?;
    let log: Vec<Leaf> = records::read(test, "log")?;
    let logs = roots(&log)?;
    let (mut found, mut refused) = (Vec::new(), 0_u64);
    for View { custodian, size, root, believed, control } in &views {
        let roots = logs.get(&**custodian);
        let roots = roots.ok_or_else(|| format!("the log of {custodian} was not recorded"))?;
        // A prefix of the real log is not a fork.
        if roots.get(usize::try_from(*size).unwrap_or(usize::MAX)) == Some(root) {
            continue;
        }
        if *believed {
            found.push(format!("{custodian}: a forked log of {size} entries was accepted").into());
        } else if *control {
            refused += 1;
        }
    }
    let details = json!({"views": views.len(), "refused": refused, "findings": found.len()});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(refused == 0, "no fork was shown, or the real log was rejected too"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn another_log_is_believed_by_nobody_who_asks_for_cosignatures() {
        let dir = Directory::new("views");
        let leaf = "11".repeat(32);
        let log = json!({"custodian": "ch", "leaf": leaf}).to_string();
        let check = |root: &str, believed: bool, control: bool| {
            let view = json!({"custodian": "ch", "size": 1, "root": root, "believed": believed, "control": control});
            let files = [("views", view.to_string()), ("log", log.clone())];
            let files = files.each_ref().map(|(name, text)| (*name, text.as_str()));
            CHECKER.check(&with_records(&dir, &files)).verdict
        };
        let other = "22".repeat(32);
        assert_eq!(check(&other, false, true), Verdict::True);
        assert_eq!(check(&other, true, true), Verdict::False);
        assert_eq!(check(&other, false, false), Verdict::Unknown, "nothing is believed");
        assert_eq!(check(&leaf, true, true), Verdict::Unknown, "the same log");
    }
}
