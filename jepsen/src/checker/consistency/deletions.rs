//! Checks that deleted, replaced and expired texts stay hidden, and that all others stay visible.

use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{History, Kind, Op, Operation, SECOND, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const CHECKER: Checker = Checker::new("deletions", judge);

/// Corrected clocks differ by up to two seconds, and a timer may end one second late.
const TIMER_TOLERANCE: u64 = 3 * SECOND;
/// Timers pause while the time is disputed, which can last this long after a fault.
const RECOVERY: u64 = 15 * SECOND;

/// What happened to one text. Operations that certainly failed are left out.
struct Text<'a> {
    write: Operation<'a>,
    removal: Option<Operation<'a>>,
    /// The earliest and latest time at which its timer may end.
    expiry: (u64, u64),
}

fn acknowledged<'a>(op: &Operation<'a>) -> Option<&'a Op> {
    op.completed.filter(|end| end.kind == Kind::Ok)
}

/// Returns the texts of each chat.
fn texts(history: &History) -> BTreeMap<i64, BTreeMap<i64, Text<'_>>> {
    let mut chats = BTreeMap::<_, BTreeMap<_, Text<'_>>>::new();
    for op in history.client_operations().filter(|op| op.outcome() != Kind::Fail) {
        let Some([Value::Int(chat), Value::Int(v), rest @ ..]) = op.invoked.value.as_list() else {
            continue;
        };
        let (texts, third) =
            (chats.entry(*chat).or_default(), rest.first().and_then(Value::as_int));
        if op.invoked.f == "add" {
            let ttl = third.map_or(u64::MAX, |s| s.unsigned_abs().saturating_mul(SECOND));
            let latest = acknowledged(&op).map_or(u64::MAX, |end| end.time + TIMER_TOLERANCE);
            let earliest = op.invoked.time.saturating_add(ttl).saturating_sub(TIMER_TOLERANCE);
            let expiry = (earliest, latest.saturating_add(ttl));
            texts.insert(*v, Text { write: op, removal: None, expiry });
        } else if let Some(old) = texts.get_mut(v) {
            old.removal = Some(op);
            let new = Text { write: op, removal: None, expiry: old.expiry };
            texts.extend(third.map(|v| (v, new)));
        }
    }
    chats
}

fn judge(test: &TestRecord) -> Judgement {
    let (chats, faults) = (texts(&test.history), test.history.faults());
    let (mut found, mut hidden, mut visible, none) = (Vec::new(), 0, 0, BTreeMap::new());
    // For each text, the earliest completion of a read that no longer showed it.
    let mut vanished = BTreeMap::<i64, &Op>::new();
    for (begun, end) in test.history.succeeded("read") {
        let Some([Value::Int(chat), Value::List(shown)]) = end.value.as_list() else {
            return Err(format!("line {} is not a read of a chat", end.index));
        };
        let shown: BTreeSet<i64> = shown.iter().filter_map(Value::as_int).collect();
        let texts = chats.get(chat).unwrap_or(&none);
        let mut report = |v: &i64, what: &str, cause: &Op| {
            found.push(Evidence::new(format!("text {v} {what}"), [cause.index, end.index]));
        };
        for v in shown.iter().filter(|v| !texts.contains_key(v)) {
            report(v, "was never written to this chat", begun);
        }
        let mut spans = faults.iter().map(|fault| fault.span());
        let calm =
            spans.all(|(from, to)| end.time < from || to.saturating_add(RECOVERY) < begun.time);
        let earlier = |op: &&Op| op.index < begun.index;
        for (v, text) in texts {
            let removed = text.removal.as_ref().and_then(acknowledged).filter(earlier);
            if shown.contains(v) {
                visible += 1;
                if let Some(gone) = removed.or(vanished.get(v).copied().filter(earlier)) {
                    report(v, "is shown after it was removed", gone);
                } else if calm && begun.time > text.expiry.1 {
                    report(v, "is shown after its timer ended", text.write.invoked);
                }
            } else if let Some(written) = acknowledged(&text.write).filter(earlier) {
                hidden += 1;
                let first = vanished.entry(*v).or_insert(end);
                *first = std::cmp::min_by_key(*first, end, |op| op.index);
                let asked = text.removal.is_some_and(|op| op.invoked.index < end.index);
                if !asked && end.time < text.expiry.0 {
                    report(v, "is gone, although it was neither deleted nor due", written);
                }
            }
        }
    }
    let details = json!({"hidden": hidden, "visible": visible, "violations": found.len()});
    Ok(CheckResult::from_findings(found, details).unknown_if(
        hidden == 0 || visible == 0,
        "the reads did not cover both kept and removed texts",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record_every;
    use crate::verdict::Verdict;

    #[test]
    fn reads_must_show_exactly_the_texts_that_are_neither_removed_nor_due() {
        let done = |op| format!("0 invoke {op}\n0 ok {op}\n");
        let adds =
            ["add [0 1 1]", "add [0 2 999]", "add [0 3 nil]", "add [0 4 nil]", "add [0 6 nil]"];
        let start = adds.map(done).concat()
            + &["delete [0 3]", "edit [0 4 5]"].map(done).concat()
            + "1 invoke delete [0 6]\n1 info delete [0 6]\n";
        for (reads, verdict) in [
            (["2 5 6", "2 5"], Verdict::True),
            (["2 5", "2 5 6"], Verdict::False),
            (["1 2 5", "2 5"], Verdict::False),
            (["2 3 5", "2 5"], Verdict::False),
            (["2 4 5", "2 5"], Verdict::False),
            (["2 5 7", "2 5"], Verdict::False),
            (["2 5", "5"], Verdict::False),
            (["2 5", "2"], Verdict::False),
        ] {
            let lines = reads.map(|shown| format!("0 invoke read [0]\n0 ok read [0 [{shown}]]\n"));
            let test = record_every(SECOND, &(start.clone() + &lines.concat()));
            assert_eq!(CHECKER.check(&test).verdict, verdict, "{reads:?}");
        }
    }
}
