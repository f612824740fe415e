//! Checks append-only lists: one order for all readers, and no lost or invented elements.
//!
//! [`LISTS`] is simple and explains violations on one key. [`TRANSACTIONS`] uses `adya` to find
//! cycles across keys (Elle; Kingsbury and Alvaro, 2020). They are independent, so that each covers
//! bugs in the other.
//!
//! A `:txn` is `[[:append k v]]`, or `[[:r k nil]]` answered by `[[:r k [v …]]]`. In an answer
//! `[:append k v n]`, `n` must be the element's position in the list, starting at 1.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{History, Kind, Operation, Process, Value};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// Order, duplicates, losses and staleness, key by key.
pub const LISTS: Checker = Checker::new("lists", judge_lists);

/// Strict serializability over all keys, by `adya`.
pub const TRANSACTIONS: Checker = Checker::new("list-append", judge_transactions);

enum TxnStep<'a> {
    ListAppend { key: &'a Value, element: &'a Value, number: Option<i64> },
    ListRead { key: &'a Value, elements: Option<&'a [Value]> },
}

fn step(value: &Value) -> Option<TxnStep<'_>> {
    match value.as_list()? {
        [Value::Keyword(f), key, element, more @ ..] if f == "append" => {
            Some(TxnStep::ListAppend { key, element, number: more.first().and_then(Value::as_int) })
        }
        [Value::Keyword(f), key, Value::Nil, ..] if f == "r" => {
            Some(TxnStep::ListRead { key, elements: None })
        }
        [Value::Keyword(f), key, Value::List(all), ..] if f == "r" => {
            Some(TxnStep::ListRead { key, elements: Some(all) })
        }
        _ => None,
    }
}

fn steps(value: &Value) -> Result<Vec<TxnStep<'_>>, String> {
    let all = value.as_list().and_then(|all| all.iter().map(step).collect());
    all.ok_or_else(|| format!("{value} is not a list of [:append k v] and [:r k list]"))
}

struct ListAppend {
    invoked: u64,
    completed: Option<u64>,
    outcome: Kind,
    number: Option<i64>,
}

struct ListRead<'a> {
    invoked: u64,
    completed: u64,
    elements: &'a [Value],
}

#[derive(Default)]
struct ListHistory<'a> {
    appends: BTreeMap<&'a Value, ListAppend>,
    reads: Vec<ListRead<'a>>,
}

fn transactions(history: &History) -> impl Iterator<Item = Operation<'_>> {
    let all = history.operations();
    all.filter(|op| op.invoked.process != Process::Nemesis && op.invoked.f == "txn")
}

fn by_key(history: &History) -> Result<(BTreeMap<&Value, ListHistory<'_>>, Vec<Evidence>), String> {
    let mut keys: BTreeMap<&Value, ListHistory<'_>> = BTreeMap::new();
    let mut found = Vec::new();
    for op in transactions(history) {
        let invoked = op.invoked.index;
        let completed = op.completed.map(|c| c.index);
        let known = op.outcome() == Kind::Ok;
        // A successful completion repeats the request and adds the results.
        let said = op.completed.filter(|_| known).unwrap_or(op.invoked);
        for step in steps(&said.value).map_err(|why| format!("operation {invoked}: {why}"))? {
            match step {
                TxnStep::ListAppend { key, element, number } => {
                    let append = ListAppend { invoked, completed, outcome: op.outcome(), number };
                    let appends = &mut keys.entry(key).or_default().appends;
                    if let Some(before) = appends.insert(element, append) {
                        let both = format!("operations {} and {invoked}", before.invoked);
                        return Err(format!(
                            "element {element} is appended to key {key} by {both}: elements must be unique"
                        ));
                    }
                }
                TxnStep::ListRead { key, elements } if known => {
                    let reads = &mut keys.entry(key).or_default().reads;
                    if let (Some(elements), Some(completed)) = (elements, completed) {
                        reads.push(ListRead { invoked, completed, elements });
                    } else {
                        let what = format!(
                            "operation {invoked}: a read of key {key} succeeded without a list"
                        );
                        found.push(Evidence::new(what, [invoked]));
                    }
                }
                TxnStep::ListRead { .. } => {}
            }
        }
    }
    Ok((keys, found))
}

fn judge_lists(test: &TestRecord) -> Judgement {
    let (keys, mut found) = by_key(&test.history)?;
    let (mut appends, mut reads, mut unread, mut numbered) = (0, 0, 0, 0);
    for (name, key) in &keys {
        appends += key.appends.len();
        reads += key.reads.len();
        numbered += key.appends.values().filter(|a| a.number.is_some()).count();
        contents(name, key, &mut found);
        order(name, key, &mut found);
        unread += staleness(name, key, &mut found);
        numbers(name, key, &mut found);
    }
    let details = json!({
        "keys": keys.len(), "appends": appends, "reads": reads,
        "acknowledged_but_never_read_after": unread, "numbered": numbered,
        "findings": found.len(),
    });
    let never =
        format!("{unread} acknowledged elements were never read after their acknowledgement");
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(reads == 0, "nothing was read")
        .unknown_if(unread > 0, never))
}

/// Finds duplicates, and elements that were never successfully appended.
fn contents(name: &Value, key: &ListHistory<'_>, found: &mut Vec<Evidence>) {
    let mut reported = BTreeSet::new();
    for read in &key.reads {
        let mut seen = BTreeSet::new();
        for element in read.elements {
            let append = key.appends.get(element);
            let what = match append {
                _ if !seen.insert(element) => "twice",
                None => "although it was never appended",
                Some(a) if a.outcome == Kind::Fail => "although its append failed",
                Some(a) if a.invoked > read.completed => "before it was appended",
                Some(_) => continue,
            };
            if reported.insert((element, what)) {
                let what = format!("key {name}: a read shows {element} {what}");
                let append = append.map(|a| a.invoked).into_iter();
                found.push(Evidence::new(what, append.chain([read.invoked, read.completed])));
            }
        }
    }
}

/// Checks that every read is a prefix of the longest one.
fn order(name: &Value, key: &ListHistory<'_>, found: &mut Vec<Evidence>) {
    let Some(longest) = key.reads.iter().max_by_key(|r| r.elements.len()) else {
        return;
    };
    for read in &key.reads {
        let mut pairs = read.elements.iter().zip(longest.elements).enumerate();
        if let Some((at, (a, b))) = pairs.find(|(_, (a, b))| a != b) {
            let at = at + 1;
            let what = format!("key {name}: two readers disagree about element {at}: {a} and {b}");
            found.push(Evidence::new(what, [read.completed, longest.completed]));
            return;
        }
    }
}

/// Finds reads that miss an element which was acknowledged or observed before they began.
///
/// Returns the number of acknowledged elements that no read followed.
fn staleness(name: &Value, key: &ListHistory<'_>, found: &mut Vec<Evidence>) -> usize {
    let last_begun = key.reads.iter().map(|r| r.invoked).max();
    let mut unread = 0;
    let sets: Vec<(&ListRead<'_>, BTreeSet<&Value>)> =
        key.reads.iter().map(|r| (r, r.elements.iter().collect())).collect();
    for (element, append) in &key.appends {
        let acknowledged = append.completed.filter(|_| append.outcome == Kind::Ok);
        let shown = sets.iter().filter(|(_, set)| set.contains(element));
        let shown = shown.map(|(read, _)| read.completed).min();
        let Some(known) = acknowledged.into_iter().chain(shown).min() else {
            continue;
        };
        if acknowledged.is_some() && last_begun.is_none_or(|last| last < known) {
            unread += 1;
            continue;
        }
        let later = || sets.iter().filter(|(read, _)| read.invoked > known);
        let Some((missing, _)) = later().find(|(_, set)| !set.contains(element)) else {
            continue;
        };
        let again =
            later().any(|(read, set)| read.invoked > missing.invoked && set.contains(element));
        let what = if again { "stale" } else { "lost" };
        let why = if acknowledged == Some(known) { "acknowledged" } else { "shown to a reader" };
        let missed = format!("missing from the read that began at line {}", missing.invoked);
        found.push(Evidence::new(
            format!("key {name}: {element} is {what}: {why} at line {known}, {missed}"),
            [append.invoked, known, missing.invoked, missing.completed],
        ));
    }
    unread
}

/// Checks that sequence numbers are unique and equal the positions in the list.
fn numbers(name: &Value, key: &ListHistory<'_>, found: &mut Vec<Evidence>) {
    let mut owner: BTreeMap<i64, (&Value, &ListAppend)> = BTreeMap::new();
    for (element, append) in &key.appends {
        let Some(number) = append.number else {
            continue;
        };
        if let Some((other, first)) = owner.insert(number, (element, append)) {
            let what =
                format!("key {name}: {other} and {element} both have sequence number {number}");
            found.push(Evidence::new(what, first.completed.into_iter().chain(append.completed)));
        }
    }
    let longest = key.reads.iter().max_by_key(|r| r.elements.len());
    for (at, element) in longest.iter().flat_map(|r| r.elements.iter().enumerate()) {
        let (append, at) = (key.appends.get(element), at as i64 + 1);
        if let Some(append) = append
            && let Some(number) = append.number.filter(|number| *number != at)
        {
            let what =
                format!("has sequence number {number} but is element {at}: the numbers have a gap");
            let lines = append.completed.into_iter().chain(longest.map(|r| r.completed));
            found.push(Evidence::new(format!("key {name}: {element} {what}"), lines));
            return;
        }
    }
}

fn judge_transactions(test: &TestRecord) -> Judgement {
    let history = adya::History::from_json(&to_adya(&test.history)?)
        .map_err(|e| format!("adya cannot read the history: {e}"))?;
    let options =
        adya::Opts { timeout: std::time::Duration::from_secs(20), ..adya::Opts::default() };
    let report = adya::check(&history, adya::Workload::ListAppend, &options);
    let details = json!({
        "models": options.models, "anomalies": report.anomaly_types,
        "not": report.not, "also_not": report.also_not,
    });
    let found = report.anomalies.into_values().flatten();
    let found: Vec<Evidence> =
        found.map(|a| Evidence::new(format!("{}: {}", a.kind, a.explanation), a.ops)).collect();
    Ok(match report.valid {
        adya::Valid::True => CheckResult::from_findings(Vec::new(), details),
        adya::Valid::False => CheckResult::from_findings(found, details),
        adya::Valid::Unknown => {
            let why: Vec<String> = found.into_iter().map(|e| e.what).collect();
            CheckResult::unknown(why.join("; "), details)
        }
    })
}

/// Converts transactions to the input format of `adya`: string keys, no sequence numbers.
fn to_adya(history: &History) -> Result<String, String> {
    let mut out = String::new();
    for op in history.ops().iter().filter(|op| op.f == "txn") {
        let Process::Client(process) = op.process else {
            continue;
        };
        let of = |e: &Value| e.as_int().map_or_else(|| json!(e.to_string()), |n| json!(n));
        let steps = steps(&op.value).map_err(|why| format!("operation {}: {why}", op.index))?;
        let step = |step| match step {
            TxnStep::ListAppend { key, element, .. } => {
                json!(["append", key.to_string(), of(element)])
            }
            TxnStep::ListRead { key, elements } => {
                let all = elements.map(|all| all.iter().map(of).collect::<Vec<_>>());
                json!(["r", key.to_string(), all])
            }
        };
        let line = json!({
            "index": op.index, "time": op.time, "process": process,
            "type": op.kind.name(), "f": "txn",
            "value": steps.into_iter().map(step).collect::<Vec<Json>>(),
        });
        out.push_str(&format!("{line}\n"));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict;

    fn verdicts(lines: &str) -> [Verdict; 2] {
        let test = record(lines);
        [LISTS.check(&test).verdict, TRANSACTIONS.check(&test).verdict]
    }
    fn first(lines: &str) -> String {
        LISTS.check(&record(lines)).evidence[0].what.clone()
    }

    const GOOD: &str = "0 invoke txn [[:append \"a\" 1]]
        1 invoke txn [[:r \"a\" nil]]
        0 ok txn [[:append \"a\" 1 1]]
        1 ok txn [[:r \"a\" []]]
        0 invoke txn [[:append \"a\" 2]]
        2 invoke txn [[:append \"a\" 3]]
        0 ok txn [[:append \"a\" 2 3]]
        2 info txn [[:append \"a\" 3]] !timeout
        3 invoke txn [[:append \"a\" 4]]
        3 fail txn [[:append \"a\" 4]] !refused
        1 invoke txn [[:r \"a\" nil]]
        1 ok txn [[:r \"a\" [1 3 2]]]";

    #[test]
    fn one_order_with_an_indeterminate_append_in_it_is_valid() {
        assert_eq!(verdicts(GOOD), [Verdict::True, Verdict::True]);
    }

    #[test]
    fn each_way_of_being_wrong_is_named() {
        let with = |last: &str| GOOD.replace("[1 3 2]", last);
        for (bad, says) in [
            (with("[1 3 2 3]"), "shows 3 twice"),
            (with("[1 3 2 9]"), "never appended"),
            (with("[1 3 2 4]"), "its append failed"),
            (with("[1]"), "2 is lost"),
            (with("[1 2]"), "sequence number 3 but is element 2"),
            (
                format!("{GOOD}\n1 invoke txn [[:r \"a\" nil]]\n1 ok txn [[:r \"a\" [1 2 3]]]"),
                "disagree about element 2",
            ),
            (
                format!("{GOOD}\n1 invoke txn [[:r \"a\" nil]]\n1 ok txn [[:r \"a\" [1]]]"),
                "is lost",
            ),
            (GOOD.replace("\"a\" 2 3]", "\"a\" 2 1]"), "both have sequence number 1"),
        ] {
            let test = record(&bad);
            let found = LISTS.check(&test);
            assert_eq!(found.verdict, Verdict::False, "{bad}");
            assert!(
                found.evidence.iter().any(|e| e.what.contains(says)),
                "{says}: {:?}",
                found.evidence
            );
            assert!(found.evidence.iter().all(|e| !e.ops.is_empty()));
        }
    }

    #[test]
    fn both_reject_a_stale_read_a_disagreement_and_a_refused_append() {
        let stale = "0 invoke txn [[:append \"a\" 1]]
            0 ok txn [[:append \"a\" 1]]
            1 invoke txn [[:r \"a\" nil]]
            1 ok txn [[:r \"a\" []]]
            1 invoke txn [[:r \"a\" nil]]
            1 ok txn [[:r \"a\" [1]]]";
        assert_eq!(verdicts(stale), [Verdict::False; 2]);
        assert!(first(stale).contains("1 is stale"));
        let disagreement =
            format!("{GOOD}\n1 invoke txn [[:r \"a\" nil]]\n1 ok txn [[:r \"a\" [1 2 3]]]");
        assert_eq!(verdicts(&disagreement), [Verdict::False; 2]);
        assert_eq!(verdicts(&GOOD.replace("[1 3 2]", "[1 3 2 4]")), [Verdict::False; 2]);
    }

    #[test]
    fn cycles_over_several_keys_are_what_the_other_checker_is_for() {
        let skew = "0 invoke txn [[:r \"a\" nil] [:append \"b\" 1]]
            1 invoke txn [[:r \"b\" nil] [:append \"a\" 2]]
            0 ok txn [[:r \"a\" []] [:append \"b\" 1]]
            1 ok txn [[:r \"b\" []] [:append \"a\" 2]]
            2 invoke txn [[:r \"a\" nil] [:r \"b\" nil]]
            2 ok txn [[:r \"a\" [2]] [:r \"b\" [1]]]";
        assert_eq!(verdicts(skew), [Verdict::True, Verdict::False]);
    }

    #[test]
    fn what_nobody_looked_for_afterwards_is_unknown() {
        let lines = "1 invoke txn [[:r \"a\" nil]]
            1 ok txn [[:r \"a\" []]]
            0 invoke txn [[:append \"a\" 1]]
            0 ok txn [[:append \"a\" 1]]";
        assert_eq!(verdicts(lines)[0], Verdict::Unknown);
        assert_eq!(verdicts("0 invoke txn 7\n0 ok txn 7"), [Verdict::Unknown; 2]);
        assert_eq!(verdicts(""), [Verdict::Unknown; 2]);
    }
}
