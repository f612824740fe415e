//! Checks that all readers see the same append-only log, and that it has every receipt's entry.
//!
//! Equal sizes must have equal roots, and a reader's later read must not find fewer entries. An
//! accepted rollback starts a new log, which readers rightly report as rewritten.

use super::rollback_detected::RollbackRecord;
use crate::checker::{CheckResult, Checker, Evidence, Judgement, TestRecord, records};
use crate::history::Value;
use serde_json::json;
use std::collections::BTreeMap;

pub const CHECKER: Checker = Checker::new("logs-agree", judge);

fn judge(test: &TestRecord) -> Judgement {
    let rollbacks: Vec<RollbackRecord> = records::read_optional(test, "rollbacks")?;
    // Counts a custodian's accepted rollbacks up to time `at`.
    let rollback_count = |custodian: &Value, at: u64| {
        let of =
            |r: &&RollbackRecord| matches!(custodian, Value::Text(name) if *name == r.custodian);
        let accepted = rollbacks.iter().filter(|r| r.closed_ms.is_some());
        accepted.filter(of).filter(|r| r.at_ms <= at / 1_000_000).count()
    };
    let mut found = Vec::new();
    let mut roots: BTreeMap<(&Value, usize, i64), (&Value, u64)> = BTreeMap::new();
    // The sizes that each reader saw, with their history indexes.
    let mut had: BTreeMap<(&Value, &Value, usize), Vec<(u64, i64)>> = BTreeMap::new();
    let (mut read, mut receipts) = (0_u64, 0_u64);
    let reads = test.history.succeeded("read-log");
    for (begun, end) in reads.chain(test.history.succeeded("receipt")) {
        let lines = [begun.index, end.index];
        let parts = end.value.as_list().unwrap_or_default();
        if parts.iter().any(|part| part.is_keyword("broken")) {
            if !parts.iter().any(|name| rollback_count(name, end.time) > 0) {
                found.push(Evidence::new(end.value.to_string(), lines));
            }
            continue;
        }
        let [reader, custodian, size, root] = parts else {
            receipts += 1;
            continue;
        };
        let size = size.as_int().unwrap_or(-1);
        read += 1;
        let log = rollback_count(custodian, end.time);
        let (first, line) = roots.entry((custodian, log, size)).or_insert((root, end.index));
        if *first != root {
            let what = format!("{custodian} has two roots of {size} entries");
            found.push(Evidence::new(what, [*line, end.index]));
        }
        let had = had.entry((reader, custodian, log)).or_default();
        let earlier = had.iter().filter(|(line, _)| *line < begun.index);
        if let Some((line, more)) = earlier.max_by_key(|(_, size)| *size)
            && *more > size
        {
            let what = format!("{custodian} has {size} entries, it had {more}");
            found.push(Evidence::new(what, [*line, end.index]));
        }
        had.push((end.index, size));
    }
    let details = json!({"read": read, "receipts": receipts});
    Ok(CheckResult::from_findings(found, details)
        .unknown_if(read < 2 || receipts == 0, "too few logs or receipts were read"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::{Directory, record, with_records};
    use crate::verdict::Verdict;

    #[test]
    fn one_log_that_only_grows() {
        let read = |reader: u8, size: u8, root: &str| {
            format!(
                "{reader} invoke read-log [{reader} \"ch\"]\n{reader} ok read-log [{reader} \"ch\" {size} \"{root}\"]\n"
            )
        };
        let receipt =
            |answer: &str| format!("7 invoke receipt \"ch\"\n7 ok receipt [\"ch\" {answer}]\n");
        let usual = [read(0, 3, "aa"), read(1, 3, "aa"), receipt("2")].concat();
        let check = |more: &str| CHECKER.check(&record(&format!("{usual}{more}"))).verdict;
        assert_eq!(check(&read(0, 4, "bb")), Verdict::True);
        assert_eq!(check(&read(2, 3, "cc")), Verdict::False, "two roots");
        assert_eq!(check(&read(0, 2, "dd")), Verdict::False, "shorter");
        assert_eq!(check(&read(2, 2, "dd")), Verdict::True, "an older one, to another reader");
        assert_eq!(check(&receipt(":broken \"it is not there\"")), Verdict::False);
        assert_eq!(CHECKER.check(&record(&read(0, 3, "aa"))).verdict, Verdict::Unknown);
        // Entries lost in an accepted rollback are excused; later losses are not.
        let dir = Directory::new("logs-agree");
        let verdict_with = |closed: &str| {
            let rollback = format!(
                "{{\"custodian\":\"ch\",\"kept\":2,\"lost\":1,\"at_ms\":6,\"closed_ms\":{closed}}}"
            );
            let later = [&usual, &*read(0, 2, "ee"), &receipt(":broken \"\"")].concat();
            let mut test = with_records(&dir, &[("rollbacks", &rollback)]);
            test.history = record(&later).history;
            CHECKER.check(&test).verdict
        };
        assert_eq!(verdict_with("9"), Verdict::True);
        assert_eq!(verdict_with("null"), Verdict::False);
    }
}
