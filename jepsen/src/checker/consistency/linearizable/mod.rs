//! Checks that every operation took effect atomically between its invocation and its completion.
//!
//! Keys are checked independently (locality; Herlihy and Wing, 1990), which keeps the search small.
//! Histories are never truncated: a key whose search runs out of steps is `unknown`.
//!
//! Three workloads are modelled as one register per key:
//!
//! | workload | operation | on the register |
//! |---|---|---|
//! | register | `:read [k v]`, `:write [k v]`, `:cas [k [old new]]` | as named |
//! | members | `:add-member [chat who]`, `:remove-member [chat who]` | write true, write false |
//! | | `:read [chat who answer]`, `answer` true (plaintext came) or false (refused) | read |
//! | custody | `:store key` | write stored, unless shredded |
//! | | `:shred key` | write shredded |
//! | | `:release key`, answered `key` (a share came), `[key :gone]`, `[key :absent]` | read |

mod model;
mod search;

#[cfg(test)]
mod tests;

use self::search::{SearchResult, TimedCall};
use crate::checker::{CheckResult, Checker, EVIDENCE_MAX, Evidence, Judgement, TestRecord};
use crate::history::{Kind, Operation, Process, Value};
use crate::verdict::Verdict;
use model::Model;
use serde_json::json;
use std::collections::HashMap;

/// Budget for all keys together. A step takes about 0.1 µs, and an operation about one step.
const STEPS_MAX: u64 = 200_000_000;

pub(crate) const REGISTER: Checker =
    Checker::new("linearizable-register", |test| judge(Model::Register, STEPS_MAX, test));
pub(crate) const MEMBERS: Checker =
    Checker::new("linearizable-members", |test| judge(Model::Members, STEPS_MAX, test));
pub(crate) const CUSTODY: Checker =
    Checker::new("linearizable-custody", |test| judge(Model::Custody, STEPS_MAX, test));

/// Checks a history of register operations.
pub fn check_registers(test: &TestRecord) -> CheckResult {
    REGISTER.check(test)
}

/// Maps values to small integers.
#[derive(Default)]
struct Interner<'a> {
    numbers: HashMap<&'a Value, u32>,
    values: Vec<&'a Value>,
}

impl<'a> Interner<'a> {
    fn number(&mut self, value: &'a Value) -> u32 {
        *self.numbers.entry(value).or_insert_with(|| {
            self.values.push(value);
            // A history has fewer than 2^32 lines, and a line at most two values.
            (self.values.len() - 1) as u32
        })
    }
    fn show(&self, number: u32) -> String {
        self.values.get(number as usize).map_or("?".into(), |v| v.to_string())
    }
}

#[derive(Default)]
struct RegisterHistory<'a> {
    entries: Vec<TimedCall>,
    operations: Vec<Operation<'a>>,
}

fn judge(model: Model, steps_max: u64, test: &TestRecord) -> Judgement {
    let started = std::time::Instant::now();
    let mut values = Interner::default();
    let initial = values.number(model::initial(model));
    let mut by_key: HashMap<model::RegisterKey<'_>, RegisterHistory<'_>> = HashMap::new();
    let mut operations = 0_u64;
    for op in test.history.operations() {
        if op.invoked.process == Process::Nemesis || op.outcome() == Kind::Fail {
            continue;
        }
        let read = model::call(model, &op, &mut values);
        let read =
            read.map_err(|why| format!("operation {} cannot be read: {why}", op.invoked.index))?;
        let Some((key, call)) = read else {
            continue;
        };
        operations += 1;
        let known = op.outcome() == Kind::Ok;
        let key = by_key.entry(key).or_default();
        key.entries.push(TimedCall {
            call,
            invoked: op.invoked.index,
            completed: op.completed.filter(|_| known).map(|c| c.index),
        });
        key.operations.push(op);
    }
    if operations == 0 {
        return Err("there are no operations to check".into());
    }
    // Sort, so that the result is deterministic.
    let mut keys: Vec<_> = by_key.into_iter().collect();
    keys.sort_by_key(|(key, _)| *key);
    let mut left = steps_max;
    let (mut false_keys, mut unknown_keys, mut indeterminate) = (Vec::new(), Vec::new(), 0_u64);
    let mut evidence: Vec<Evidence> = Vec::new();
    for (key, found) in &keys {
        indeterminate += found.entries.iter().filter(|e| e.completed.is_none()).count() as u64;
        let before = left;
        match search::search(&found.entries, initial, &mut left) {
            SearchResult::Linearizable => {}
            SearchResult::OutOfSteps => {
                unknown_keys.push(key.to_string());
                let n = found.entries.len();
                let what = format!("key {key}: {before} steps were not enough for {n} operations");
                evidence.push(what.into());
            }
            SearchResult::Impossible(stuck) => {
                false_keys.push(key.to_string());
                evidence.push(explain(key, found, &stuck, &values));
            }
        }
    }
    let verdict = match (false_keys.is_empty(), unknown_keys.is_empty()) {
        (false, _) => Verdict::False,
        (true, false) => Verdict::Unknown,
        (true, true) => Verdict::True,
    };
    // Violations come before exhausted searches, and short ones first.
    evidence.sort_by_key(|e| (e.ops.is_empty(), e.ops.len()));
    evidence.truncate(EVIDENCE_MAX);
    let details = json!({
        "keys": keys.len(), "operations": operations, "indeterminate": indeterminate,
        "steps": steps_max - left, "took_ms": started.elapsed().as_secs_f64() * 1000.0,
        "false_keys": false_keys, "unknown_keys": unknown_keys,
    });
    Ok(CheckResult { verdict, evidence, details })
}

/// Describes the operation that cannot be linearized, the possible values, and their writers.
fn explain(
    key: &model::RegisterKey<'_>,
    found: &RegisterHistory<'_>,
    stuck: &search::DeadEnd,
    values: &Interner<'_>,
) -> Evidence {
    let op = &found.operations[stuck.entry];
    let held: Vec<String> = stuck.states.iter().map(|s| values.show(*s)).collect();
    let line = op.completed.unwrap_or(op.invoked);
    let writers = stuck.writers.iter().map(|w| &found.operations[*w]);
    let writers = writers.flat_map(|op| [Some(op.invoked), op.completed]).flatten();
    let mut lines: Vec<u64> = writers.chain([op.invoked, line]).map(|op| op.index).collect();
    lines.sort_unstable();
    lines.dedup();
    let (index, f, process) = (op.invoked.index, &op.invoked.f, op.invoked.process);
    let operation = format!("operation {index} ({f} {} by process {process})", line.value);
    let held = held.join(" or ");
    Evidence::new(format!("key {key}: {operation} fits nowhere: the register held {held}"), lines)
}
