//! Reports counts and latencies by function. If one never succeeded, the verdict is `unknown`.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::Kind;
use crate::verdict::Verdict;
use serde_json::{Map, json};
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("stats", judge);

#[derive(Default)]
struct FunctionStats {
    ok: u64,
    fail: u64,
    info: u64,
    /// Successful operations only.
    latencies_ns: Vec<u64>,
}

pub(crate) fn quantile(sorted: &[u64], per_mille: usize) -> Option<u64> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[(last * per_mille).div_ceil(1000)])
}

fn judge(test: &TestRecord) -> Judgement {
    let mut counts: BTreeMap<&str, FunctionStats> = BTreeMap::new();
    for op in test.history.client_operations() {
        let count = counts.entry(&op.invoked.f).or_default();
        match op.outcome() {
            Kind::Ok => {
                count.ok += 1;
                let end = op.completed.map_or(op.invoked.time, |c| c.time);
                count.latencies_ns.push(end - op.invoked.time);
            }
            Kind::Fail => count.fail += 1,
            Kind::Info | Kind::Invoke => count.info += 1,
        }
    }
    if counts.is_empty() {
        return Err("the history has no client operations".into());
    }
    let mut details = Map::new();
    let mut never: Vec<Evidence> = Vec::new();
    for (f, mut count) in counts {
        count.latencies_ns.sort_unstable();
        let ms = |q| quantile(&count.latencies_ns, q).map(|ns| ns as f64 / 1_000_000.0);
        let latency = json!({"p50": ms(500), "p95": ms(950), "p99": ms(990), "max": ms(1000)});
        let (ok, fail, info) = (count.ok, count.fail, count.info);
        let counts = json!({"ok": ok, "fail": fail, "info": info, "latency_ms": latency});
        details.insert(f.to_owned(), counts);
        if ok == 0 {
            never.push(format!("no :{f} ever succeeded").into());
        }
    }
    let verdict = if never.is_empty() { Verdict::True } else { Verdict::Unknown };
    Ok(CheckResult { verdict, evidence: never, details: details.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;

    #[test]
    fn counts_by_function_and_leaves_the_nemesis_out() {
        let test = record(
            "0 invoke add 1
             n info kill nil
             0 ok add 1
             1 invoke add 2
             1 fail add 2 !full
             2 invoke add 3
             2 info add 3 !timeout
             3 invoke read nil
             n info kill nil
             3 ok read [1]",
        );
        let found = CHECKER.check(&test);
        assert_eq!(found.verdict, Verdict::True);
        let add = &found.details["add"];
        assert_eq!([&add["ok"], &add["fail"], &add["info"]], [1, 1, 1]);
        assert_eq!(add["latency_ms"]["max"], 2.0);
        assert_eq!(found.details.as_object().unwrap().len(), 2);
    }

    #[test]
    fn a_function_that_never_succeeds_or_an_empty_run_is_unknown() {
        for lines in ["0 invoke add 1\n0 fail add 1", ""] {
            let found = CHECKER.check(&record(lines));
            assert_eq!(found.verdict, Verdict::Unknown);
            assert_eq!(found.evidence.len(), 1);
        }
    }

    #[test]
    fn quantiles_are_values_of_the_list() {
        let all: Vec<u64> = (1..=100).collect();
        assert_eq!([500, 990, 1000].map(|q| quantile(&all, q)), [Some(51), Some(100), Some(100)]);
        assert_eq!(quantile(&[], 500), None);
    }
}
