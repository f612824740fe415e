//! Checks that inboxes are current, that read marks only grow, and that streams miss no change.
//!
//! A chat's last id and its read mark are registers that only grow. So each result must be at
//! least every result that was complete before its operation began.

use crate::checker::health::stalls;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord};
use crate::history::{Kind, Op, Process, SECOND, Value};
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("inboxes", judge);

/// How long a fault may still delay a stream after it has ended.
const RECOVERY: u64 = 15 * SECOND;

/// A key's registers.
#[derive(Clone, Copy, Default)]
struct Registers {
    /// The highest result of each, with its line.
    last: (i64, u64),
    mark: (i64, u64),
    /// The highest mark that any client has asked for.
    asked: i64,
}

fn numbers(op: &Op) -> Result<Vec<i64>, String> {
    let all = op.value.as_list().and_then(|all| all.iter().map(Value::as_int).collect());
    all.ok_or_else(|| format!("operation {}: the value is not a list of numbers", op.index))
}

fn judge(test: &TestRecord) -> Judgement {
    let faults = test.history.faults();
    let disturbances = Vec::from_iter(faults.iter().map(|fault| fault.span()).chain(stalls(test)));
    let mut keys = BTreeMap::<i64, Registers>::new();
    let mut at_invocation = BTreeMap::<Process, (&Op, Registers)>::new();
    let (mut found, mut syncs, mut follows) = (Vec::new(), 0, 0);
    for op in test.history.ops().iter().filter(|op| op.process != Process::Nemesis) {
        let all = numbers(op)?;
        let (key, values) = all.split_first().ok_or("an operation has no key")?;
        let now = keys.entry(*key).or_default();
        if op.kind == Kind::Invoke {
            now.asked = now.asked.max(values.first().copied().unwrap_or(0));
            at_invocation.insert(op.process, (op, *now));
        }
        let Some(&(begun, before)) = at_invocation.get(&op.process).filter(|_| op.kind == Kind::Ok)
        else {
            continue;
        };
        let mut report = |what: String, earlier: Option<u64>| {
            let lines = earlier.into_iter().chain([begun.index, op.index]);
            found.push(Evidence::new(format!("chat {key}: {what}"), lines));
        };
        let (last, mark) = match (op.f.as_str(), values) {
            ("send", &[id]) => (Some(id), None),
            ("mark", &[mark]) => (None, Some(mark)),
            ("sync", &[last, mark]) => {
                syncs += 1;
                (Some(last), Some(mark))
            }
            ("follow", &[id, seen]) => {
                let overlaps = |&(from, to): &(u64, u64)| {
                    from <= op.time && begun.time <= to.saturating_add(RECOVERY)
                };
                let is_calm = !disturbances.iter().any(overlaps);
                follows += u64::from(is_calm);
                if is_calm && seen < id {
                    report(format!("an open stream stayed at message {seen} of {id}"), None);
                }
                (None, None)
            }
            _ => return Err(format!("operation {}: unknown form", op.index)),
        };
        if let Some(last) = last {
            if last < before.last.0 {
                report(
                    format!("the last id is {last} after {}", before.last.0),
                    Some(before.last.1),
                );
            }
            now.last = now.last.max((last, op.index));
        }
        if let Some(mark) = mark {
            let asked = numbers(begun)?.get(1).copied().unwrap_or(0);
            if mark < before.mark.0 {
                report(format!("the mark is {mark} after {}", before.mark.0), Some(before.mark.1));
            } else if mark < asked || mark > now.asked {
                report(format!("the mark is {mark}, which no request explains"), None);
            }
            now.mark = now.mark.max((mark, op.index));
        }
    }
    let details =
        json!({"syncs": syncs, "follows_without_faults": follows, "findings": found.len()});
    Ok(CheckResult::from_findings(found, details).unknown_if(syncs == 0, "no sync succeeded"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;
    use crate::verdict::Verdict::{False, True, Unknown};

    #[test]
    fn stale_rows_lowered_marks_and_missed_changes_are_found() {
        let start = "0 invoke send [0]\n0 ok send [0 7]\n0 invoke mark [0 5]\n0 ok mark [0 5]";
        let sync = "1 invoke sync [0]\n1 ok sync [0 7 5]";
        let missed = "0 invoke follow [9]\n0 ok follow [9 2 1]";
        for (lines, verdict) in [
            (sync, True),
            ("0 invoke mark [0 3]\n0 ok mark [0 5]", Unknown),
            ("0 invoke mark [0 3]\n0 ok mark [0 3]", False),
            ("0 invoke mark [0 6]\n0 ok mark [0 5]", False),
            ("1 invoke sync [0]\n1 ok sync [0 6 5]", False),
            ("1 invoke sync [0]\n1 ok sync [0 7 4]", False),
            ("1 invoke sync [0]\n1 ok sync [0 7 6]", False),
            ("0 invoke mark [0 6]\n0 info mark [0 6]\n1 invoke sync [0]\n1 ok sync [0 7 6]", True),
            ("1 invoke sync [0]\n0 invoke send [0]\n0 ok send [0 8]\n1 ok sync [0 7 5]", True),
            (&*format!("{sync}\n{missed}"), False),
            (&*format!("{sync}\nn info pause\nn info pause\n{missed}"), True),
        ] {
            let result = CHECKER.check(&record(&format!("{start}\n{lines}")));
            assert_eq!(result.verdict, verdict, "{lines}");
        }
    }
}
