//! Checks that a custodian's log has no release between a global freeze and the next thaw.

use crate::checker::{CheckResult, Checker, Judgement, TestRecord, records};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("frozen-releases", judge);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FreezeRecord {
    custodian: String,
    entry: u64,
    what: Event,
    keys: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Event {
    Freeze,
    Thaw,
    Release,
}

fn judge(test: &TestRecord) -> Judgement {
    let lines: Vec<FreezeRecord> = records::read(test, "freezes")?;
    let (mut found, mut freezes) = (Vec::new(), 0_u64);
    let mut frozen: BTreeMap<&str, u64> = BTreeMap::new();
    for FreezeRecord { custodian, entry, what, keys } in &lines {
        match what {
            Event::Freeze => {
                freezes += 1;
                frozen.insert(custodian, *entry);
            }
            Event::Thaw => drop(frozen.remove(&**custodian)),
            Event::Release => {
                if let Some(since) = frozen.get(&**custodian) {
                    found.push(format!("{custodian} froze everything with entry {since}, and released {keys} shares with entry {entry}").into());
                }
            }
        }
    }
    let details = json!({"freezes": freezes, "findings": found.len()});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(freezes == 0, "no custodian froze everything"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn nothing_leaves_between_a_freeze_and_its_end() {
        let dir = Directory::new("freezes");
        let check = |lines: &[(&str, &str)]| {
            let line = |(entry, (who, what)): (usize, &(&str, &str))| {
                let line = json!({"custodian": who, "entry": entry, "what": what, "keys": 1});
                format!("{line}\n")
            };
            let text: String = lines.iter().enumerate().map(line).collect();
            let test = with_records(&dir, &[("freezes", &text)]);
            CHECKER.check(&test).verdict
        };
        let (freeze, thaw, release) = (("ch", "freeze"), ("ch", "thaw"), ("ch", "release"));
        assert_eq!(check(&[release, freeze, thaw, release]), Verdict::True);
        assert_eq!(check(&[freeze, ("is", "release"), thaw]), Verdict::True);
        assert_eq!(check(&[freeze, release, thaw]), Verdict::False);
        assert_eq!(check(&[release]), Verdict::Unknown);
    }
}
