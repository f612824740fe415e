//! Planted faults that only falsify what a client is told.
//!
//! The harness applies them between a workload and the history, so that nodes contain no code for
//! them. All but `timeout-as-failure` change only the transactions of the workload `append`.

use super::{Completion, Invocation, Workload};
use crate::history::Value;
use crate::workload::client::{Client, Failure};
use async_trait::async_trait;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

/// The environment variable that names planted faults, with commas between them.
const VARIABLE: &str = "QUORATE_PLANTED";
/// How long after its acknowledgement a write is sent. Reads in this time miss it.
const COMMIT_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyFault {
    /// A write is acknowledged before the home has committed it.
    AcknowledgeBeforeCommit,
    /// A write is acknowledged and dropped.
    WriteDropped,
    /// A page of history lacks its last message.
    PageCutsLast,
    /// A page of history contains a message twice.
    PageRepeats,
    /// A page of history is in reverse order.
    PageReversed,
    /// A timeout is reported as a failure, although the write may have happened.
    TimeoutAsFailure,
}

const REPLY_FAULTS: [(&str, ReplyFault); 6] = [
    ("acknowledge-before-commit", ReplyFault::AcknowledgeBeforeCommit),
    ("write-dropped", ReplyFault::WriteDropped),
    ("page-cuts-last", ReplyFault::PageCutsLast),
    ("page-repeats", ReplyFault::PageRepeats),
    ("page-reversed", ReplyFault::PageReversed),
    ("timeout-as-failure", ReplyFault::TimeoutAsFailure),
];

fn reply_fault(name: &str) -> Option<ReplyFault> {
    REPLY_FAULTS.iter().find(|(known, _)| *known == name).map(|(_, fault)| *fault)
}

/// Lists the names of all planted faults: those of nodes, and those of this module.
pub fn all_names() -> Vec<&'static str> {
    let of_nodes = quorate_core::planted::PLANTED_FAULTS.iter().copied();
    of_nodes.chain(REPLY_FAULTS.map(|(name, _)| name)).collect()
}

/// Lists the planted faults that a run's environment variables ask for.
pub fn chosen_names(env: &[(String, String)]) -> impl Iterator<Item = &str> {
    let values = env.iter().filter(|(variable, _)| variable == VARIABLE);
    values.flat_map(|(_, names)| names.split_terminator(','))
}

/// Removes the faults of this module from `env`, because nodes refuse names that they lack.
pub fn env_for_nodes(env: &[(String, String)]) -> Vec<(String, String)> {
    let of_nodes = Vec::from_iter(chosen_names(env).filter(|name| reply_fault(name).is_none()));
    let planted = (!of_nodes.is_empty()).then(|| (VARIABLE.to_owned(), of_nodes.join(",")));
    env.iter().filter(|(variable, _)| variable != VARIABLE).cloned().chain(planted).collect()
}

/// Returns `workload` with those faults of this module that `env` asks for.
pub fn plant(workload: Box<dyn Workload>, env: &[(String, String)]) -> Box<dyn Workload> {
    chosen_names(env).filter_map(reply_fault).fold(workload, |inner, fault| {
        Box::new(FaultyWorkload { inner: inner.into(), fault }) as Box<dyn Workload>
    })
}

struct FaultyWorkload {
    inner: Arc<dyn Workload>,
    fault: ReplyFault,
}

fn sometimes(one_in: u32) -> bool {
    rand::random_range(0..one_in) == 0
}

fn is_append(of: &Invocation) -> bool {
    let first_step = of.value.as_list().and_then(|steps| steps.first()?.as_list());
    first_step.and_then(<[Value]>::first).is_some_and(|f| f.is_keyword("append"))
}

/// Applies `change` to the list that a transaction has read.
fn change_page(mut txn: Value, change: impl FnOnce(&mut Vec<Value>)) -> Value {
    if let Value::List(steps) = &mut txn
        && let [Value::List(step)] = steps.as_mut_slice()
        && let [f, _, Value::List(page)] = step.as_mut_slice()
        && f.is_keyword("r")
    {
        change(page);
    }
    txn
}

fn cut_last(page: &mut Vec<Value>) {
    if page.len() > 3 {
        page.pop();
    }
}

fn repeat_one(page: &mut [Value]) {
    if let [.., last, again] = page {
        again.clone_from(last);
    }
}

#[async_trait]
impl Workload for FaultyWorkload {
    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        match self.fault {
            ReplyFault::AcknowledgeBeforeCommit if is_append(of) => {
                let (inner, mut client, write) = (self.inner.clone(), client.clone(), of.clone());
                tokio::spawn(async move {
                    tokio::time::sleep(COMMIT_DELAY).await;
                    inner.perform(&mut client, &write).await
                });
                Ok(of.value.clone())
            }
            ReplyFault::WriteDropped if is_append(of) && sometimes(30) => Ok(of.value.clone()),
            ReplyFault::PageCutsLast => {
                Ok(change_page(self.inner.perform(client, of).await?, cut_last))
            }
            ReplyFault::PageRepeats if sometimes(10) => {
                Ok(change_page(self.inner.perform(client, of).await?, |page| repeat_one(page)))
            }
            ReplyFault::PageReversed if sometimes(10) => {
                Ok(change_page(self.inner.perform(client, of).await?, |page| page.reverse()))
            }
            ReplyFault::TimeoutAsFailure => {
                self.inner.perform(client, of).await.map_err(Failure::without_effect)
            }
            _ => self.inner.perform(client, of).await,
        }
    }

    async fn prepare(&self, client: &mut Client) -> anyhow::Result<()> {
        self.inner.prepare(client).await
    }

    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        self.inner.next(rng)
    }

    fn last_reads(&self) -> Vec<Invocation> {
        self.inner.last_reads()
    }

    fn successes_min(&self, f: &str) -> usize {
        self.inner.successes_min(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(f: &str, value: Value) -> Value {
        Value::List(vec![Value::List(vec![Value::keyword(f), Value::Int(1), value])])
    }

    #[test]
    fn nodes_get_only_their_own_faults() {
        let env = |names: &str| vec![("A".into(), "b".into()), (VARIABLE.into(), names.into())];
        assert_eq!(env_for_nodes(&env("write-dropped,stale-read")), env("stale-read"));
        assert_eq!(env_for_nodes(&env("write-dropped")), env("")[..1]);
    }

    #[test]
    fn faults_tell_reads_from_appends() {
        let read =
            |page: &[i64]| txn("r", Value::List(page.iter().map(|v| Value::Int(*v)).collect()));
        let append = txn("append", Value::Int(5));
        assert_eq!(change_page(read(&[1, 2, 3, 4]), cut_last), read(&[1, 2, 3]));
        assert_eq!(change_page(read(&[1, 2, 3]), |page| repeat_one(page)), read(&[1, 2, 2]));
        assert_eq!(change_page(append.clone(), Vec::clear), append);
        let appends = |value| is_append(&Invocation { f: "txn", value });
        assert!(appends(append) && !appends(read(&[])));
    }
}
