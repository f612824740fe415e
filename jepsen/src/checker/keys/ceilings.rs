//! Checks that no custodian releases more keys under a `:spend` grant than its ceiling allows.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use crate::history::Value;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("ceilings", judge);

/// A logged release. `authority` is the grant's hash. A repeated request counts once.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantRelease {
    custodian: String,
    authority: String,
    request: String,
    keys: i64,
}

fn judge(test: &TestRecord) -> Judgement {
    let released: Vec<GrantRelease> = records::read(test, "released")?;
    let mut by_grant: BTreeMap<(&str, &str), BTreeMap<&str, i64>> = BTreeMap::new();
    for r in &released {
        let requests = by_grant.entry((&r.authority, &r.custodian)).or_default();
        let keys = requests.entry(&r.request).or_default();
        *keys = r.keys.max(*keys);
    }
    let (mut found, mut grants, mut spent) = (Vec::new(), 0_u64, 0_u64);
    for (begun, end) in test.history.succeeded("spend") {
        let Some([Value::Text(hash), ceiling]) = end.value.as_list() else {
            continue;
        };
        let ceiling = ceiling.as_int().unwrap_or(0);
        grants += 1;
        let all = by_grant.range((&**hash, "")..);
        for ((_, custodian), requests) in all.take_while(|((grant, _), _)| grant == hash) {
            let keys: i64 = requests.values().sum();
            spent += u64::from(keys == ceiling);
            if keys > ceiling {
                let what = format!("{custodian} released {keys} keys under a grant for {ceiling}");
                found.push(Evidence::new(what, [begun.index, end.index]));
            }
        }
    }
    let details = json!({"grants": grants, "spent": spent, "releases": released.len()});
    Ok(CheckResult::from_findings(found, details).unknown_if(spent == 0, "no grant was exhausted"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn no_custodian_releases_more_than_a_grant_says() {
        let dir = Directory::new("ceilings");
        let line = |request: &str, keys: i64| {
            let line =
                json!({"custodian": "ch", "authority": "aa", "request": request, "keys": keys});
            format!("{line}\n")
        };
        let check = |lines: &[String]| {
            let mut test = with_records(&dir, &[("released", &lines.concat())]);
            test.history = record("0 invoke spend 2\n0 ok spend [\"aa\" 2]").history;
            CHECKER.check(&test).verdict
        };
        assert_eq!(check(&[line("1", 1), line("2", 1)]), Verdict::True);
        assert_eq!(check(&[line("1", 2), line("1", 2)]), Verdict::True, "repeated");
        assert_eq!(check(&[line("1", 2), line("2", 1)]), Verdict::False);
        assert_eq!(check(&[line("1", 1)]), Verdict::Unknown);
    }
}
