//! Checks a grow-only set. Operations are `:add n`, and `:read` answered by `[n …]`.
//!
//! An element is *known* once it is acknowledged or read. If a later read misses it, it is *stale*
//! when it reappears and *lost* otherwise. Its stable latency is the time until the last miss.

use crate::checker::health::stats::quantile;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{Kind, Op, Process, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("set-full", judge);

struct SetRead<'a> {
    invoked: &'a Op,
    completed: &'a Op,
    elements: BTreeSet<&'a Value>,
}

fn judge(test: &TestRecord) -> Judgement {
    let mut found: Vec<Evidence> = Vec::new();
    let mut adds: BTreeMap<&Value, (u64, Option<&Op>, Kind)> = BTreeMap::new();
    let adding = |op: &crate::history::Operation<'_>| {
        op.invoked.f == "add" && op.invoked.process != Process::Nemesis
    };
    for op in test.history.operations().filter(adding) {
        let (index, element) = (op.invoked.index, &op.invoked.value);
        if adds.insert(element, (index, op.completed, op.outcome())).is_some() {
            return Err(format!("operation {index} adds {element} again: elements must be unique"));
        }
    }
    let mut reads = Vec::new();
    for (invoked, completed) in test.history.succeeded("read") {
        let all = completed.value.as_list();
        let all =
            all.ok_or_else(|| format!("operation {} is answered without a list", invoked.index))?;
        let elements: BTreeSet<&Value> = all.iter().collect();
        if elements.len() < all.len() {
            found.push(Evidence::new("a read shows an element twice", [completed.index]));
        }
        reads.push(SetRead { invoked, completed, elements });
    }
    for read in &reads {
        for element in &read.elements {
            let what = match adds.get(element) {
                None => "nobody added",
                Some((.., Kind::Fail)) => "was refused",
                Some((invoked, ..)) if *invoked > read.completed.index => "was not yet added",
                Some(_) => continue,
            };
            let what = format!("a read shows {element}, which {what}");
            if !found.iter().any(|e| e.what == what) {
                found.push(Evidence::new(what, [read.completed.index]));
            }
        }
    }
    let (mut lost, mut stale, mut never_read, mut stable) = (0_u64, 0_u64, 0_u64, Vec::new());
    for (element, (invoked, completed, outcome)) in &adds {
        let acknowledged = completed.filter(|_| *outcome == Kind::Ok);
        let having = reads.iter().filter(|r| r.elements.contains(element));
        let shown = having.map(|r| r.completed).min_by_key(|c| c.index);
        let Some(known) = acknowledged.into_iter().chain(shown).min_by_key(|op| op.index) else {
            continue;
        };
        let later = || reads.iter().filter(|r| r.invoked.index > known.index);
        let missed = later().filter(|r| !r.elements.contains(element));
        let Some(last_missed) = missed.max_by_key(|r| r.invoked.index) else {
            if later().next().is_some() {
                stable.push(0);
            } else if acknowledged.is_some() {
                never_read += 1;
            }
            continue;
        };
        let missed_at = last_missed.invoked.index;
        let what = if later().any(|r| r.invoked.index > missed_at && r.elements.contains(element)) {
            stale += 1;
            stable.push(last_missed.invoked.time - known.time);
            "stale"
        } else {
            lost += 1;
            "lost"
        };
        let missing = format!("missing from the read that began at line {missed_at}");
        found.push(Evidence::new(
            format!("{element} is {what}: known at line {}, {missing}", known.index),
            [*invoked, known.index, missed_at, last_missed.completed.index],
        ));
    }
    stable.sort_unstable();
    let ms = |q| quantile(&stable, q).map(|ns| ns as f64 / 1_000_000.0);
    let details = json!({
        "added": adds.len(), "reads": reads.len(), "lost": lost, "stale": stale,
        "never_read": never_read, "stable": stable.len(),
        "stable_latency_ms": {"p50": ms(500), "p99": ms(990), "max": ms(1000)},
    });
    let never = format!("{never_read} acknowledged elements were not followed by a read");
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(never_read > 0, never)
        .unknown_if(stable.is_empty(), "no element was read after it was known"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    fn run(middle: &str, last: &str) -> CheckResult {
        CHECKER.check(&record(&format!(
            "0 invoke add 1
             0 ok add 1
             0 invoke add 2
             0 info add 2 !timeout
             1 invoke add 3
             1 fail add 3 !refused
             2 invoke read nil
             2 ok read {middle}
             2 invoke read nil
             2 ok read {last}"
        )))
    }

    #[test]
    fn known_elements_stay_and_indeterminate_ones_may_come_late() {
        for (middle, last) in [("[1]", "[1]"), ("[1]", "[1 2]"), ("[2 1]", "[1 2]")] {
            assert_eq!(run(middle, last).verdict, Verdict::True, "{middle} {last}");
        }
    }

    #[test]
    fn losses_and_inventions_are_named() {
        for (middle, last, says) in [
            ("[1]", "[]", "1 is lost"),
            ("[]", "[1]", "1 is stale"),
            ("[1 2]", "[1]", "2 is lost"),
            ("[1]", "[1 3]", "3, which was refused"),
            ("[1]", "[1 7]", "7, which nobody added"),
            ("[1 1]", "[1]", "twice"),
        ] {
            let found = run(middle, last);
            assert_eq!(found.verdict, Verdict::False, "{middle} {last}");
            assert!(found.evidence[0].what.contains(says), "{:?}", found.evidence);
        }
    }

    #[test]
    fn stable_latency_is_from_known_to_the_last_miss() {
        let found = run("[]", "[1]");
        assert_eq!(found.details["stable_latency_ms"]["max"], 5.0);
    }

    #[test]
    fn never_read_and_never_added_are_unknown() {
        for lines in ["0 invoke add 1\n0 ok add 1", "0 invoke read nil\n0 ok read []"] {
            assert_eq!(CHECKER.check(&record(lines)).verdict, Verdict::Unknown);
        }
    }
}
