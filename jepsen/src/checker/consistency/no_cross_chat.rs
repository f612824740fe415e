//! Checks that a read of one chat never returns a message of another chat.
//!
//! This relies on the `append` workload, whose elements are unique across all keys.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{Kind, Op, Process, Value};
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("no-cross-chat", judge);

/// Yields the transaction steps named `word` in history lines of one kind.
fn steps<'a>(
    test: &'a TestRecord,
    kind: Kind,
    word: &'a str,
) -> impl Iterator<Item = (&'a Op, &'a [Value])> {
    let client = |op: &&Op| op.f == "txn" && op.process != Process::Nemesis;
    let lines = test.history.ops().iter().filter(client).filter(move |op| op.kind == kind);
    let all = lines.flat_map(|op| op.value.as_list().into_iter().flatten().map(move |s| (op, s)));
    all.filter_map(|(op, step)| Some((op, step.as_list()?)))
        .filter(move |(_, step)| step.first().is_some_and(|first| first.is_keyword(word)))
}

fn judge(test: &TestRecord) -> Judgement {
    let mut home: BTreeMap<&Value, (&Value, u64)> = BTreeMap::new();
    for (op, step) in steps(test, Kind::Invoke, "append") {
        let [_, key, element, ..] = step else {
            continue;
        };
        let before = home.insert(element, (key, op.index));
        if let Some((other, line)) = before.filter(|(other, _)| *other != key) {
            let both = format!("to {other} at line {line} and to {key}");
            return Err(format!("{element} is appended {both}: elements must be unique"));
        }
    }
    let (mut found, mut shown) = (Vec::new(), 0_u64);
    for (op, step) in steps(test, Kind::Ok, "r") {
        let [_, key, Value::List(elements), ..] = step else {
            continue;
        };
        for element in elements {
            shown += 1;
            if let Some((other, line)) = home.get(element).filter(|(other, _)| *other != key) {
                let what =
                    format!("a read of {key} shows {element}, which was appended to {other}");
                found.push(Evidence::new(what, [*line, op.index]));
            }
        }
    }
    let details = json!({"elements_shown": shown, "findings": found.len()});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(shown == 0, "no read returned an element"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    #[test]
    fn an_element_belongs_to_one_chat() {
        let check = |read: &str| {
            let lines = "0 invoke txn [[:append \"a\" 1]]\n0 ok txn [[:append \"a\" 1]]\n1 invoke txn [[:append \"b\" 2]]\n1 ok txn [[:append \"b\" 2]]";
            CHECKER
                .check(&record(&format!(
                    "{lines}\n2 invoke txn [[:r \"a\" nil]]\n2 ok txn [[:r \"a\" {read}]]"
                )))
                .verdict
        };
        assert_eq!(
            [check("[1]"), check("[1 2]"), check("[]")],
            [Verdict::True, Verdict::False, Verdict::Unknown]
        );
    }
}
