//! Checks that an export equals the imported file, even if the import was interrupted.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use serde_json::json;
use std::collections::BTreeSet;

pub const CHECKER: Checker = Checker::new("imports", judge);

fn judge(test: &TestRecord) -> Judgement {
    let (mut found, mut same) = (Vec::new(), BTreeSet::new());
    let imported = test.history.succeeded("import").map(|(_, end)| &end.value);
    let imported: BTreeSet<_> = imported.collect();
    for (begun, end) in test.history.succeeded("export") {
        match end.value.as_list() {
            Some([n, word]) if word.is_keyword("same") => drop(same.insert(n)),
            _ => {
                let what = format!("file {}: the export differs from the import", begun.value);
                found.push(Evidence::new(what, [begun.index, end.index]));
            }
        }
    }
    let unseen: Vec<String> = imported.difference(&same).map(ToString::to_string).collect();
    let details = json!({"imported": imported.len(), "came_back": same.len()});
    let why = format!("imported and never exported: {unseen:?}");
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(same.is_empty() || !unseen.is_empty(), why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    #[test]
    fn everything_imported_must_come_back() {
        let check = |lines: &str| CHECKER.check(&record(lines)).verdict;
        let whole = "0 invoke import 1\n0 info import 1\n1 invoke import 1\n1 ok import 1\n";
        let back = |word| format!("{whole}2 invoke export 1\n2 ok export [1 :{word}]");
        assert_eq!(check(&back("same")), Verdict::True);
        assert_eq!(check(&back("other")), Verdict::False);
        assert_eq!(check(whole), Verdict::Unknown);
    }
}
