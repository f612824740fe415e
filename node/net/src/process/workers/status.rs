//! Records how each worker's steps end, for the log, the status and the metrics.

use super::{Next, WorkResult, Workers};
use parking_lot::Mutex;
use quorate_protocol::api::operator::{WorkerState, WorkerStatus};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// A worker keeps failing if it has failed this often in a row, and for at least this long.
const PROBLEM_AFTER: (u32, Duration) = (3, Duration::from_secs(10));
/// A step that gives no sign of life for this long counts as failing.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(3_600);
/// Each worker logs at most one line in this time.
const LOG_EVERY: Duration = Duration::from_secs(30);
/// An error may quote a text that another entity chose.
const ERROR_CHARS_MAX: usize = 300;
/// Workers that one problem names.
const NAMES_MAX: usize = 3;

#[derive(Default)]
struct Record {
    name: String,
    /// When the running step began, or last reported anything. `None` between steps.
    alive: Option<Instant>,
    /// Whether the running step has reported a failure, and no progress after it.
    step_failed: bool,
    /// Whether the latest step panicked.
    panicked: bool,
    progress: Option<Instant>,
    error: Option<(Instant, String)>,
    /// The first of the failures since the last progress, and their number.
    failures: Option<(Instant, u32)>,
    logged: Option<Instant>,
}

/// The records of a node's running workers.
#[derive(Default)]
pub(super) struct Registry(Mutex<Vec<Weak<Mutex<Record>>>>);

impl Registry {
    pub fn register(&self, name: String) -> Step {
        let record = Arc::new(Mutex::new(Record { name, ..Record::default() }));
        let mut all = self.0.lock();
        all.retain(|record| record.strong_count() > 0);
        all.push(Arc::downgrade(&record));
        Step(record)
    }

    fn collect<T>(&self, read: impl Fn(&Record) -> Option<T>) -> Vec<T> {
        self.0.lock().iter().filter_map(|record| read(&record.upgrade()?.lock())).collect()
    }
}

/// Lets a worker report results before its step ends. Most workers only return theirs.
pub struct Step(Arc<Mutex<Record>>);

impl Step {
    /// Shows that a long step does not hang, without a word on whether it succeeds.
    pub fn keep_alive(&self) {
        if let Some(alive) = &mut self.0.lock().alive {
            *alive = Instant::now();
        }
    }

    pub fn progressed(&self) {
        self.keep_alive();
        let mut record = self.0.lock();
        (record.progress, record.failures, record.step_failed) =
            (Some(Instant::now()), None, false);
    }

    /// Records a failure, and returns their number since the last progress.
    ///
    /// If the step then returns `Ok`, the worker still counts as failing, but has no backoff.
    pub fn failed(&self, error: impl Display) -> u32 {
        self.keep_alive();
        let text = error.to_string();
        let text: String = text.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
        let (mut record, now) = (self.0.lock(), Instant::now());
        let (since, before) = record.failures.unwrap_or((now, 0));
        let failures = before.saturating_add(1);
        if record.logged.is_none_or(|at| now - at >= LOG_EVERY) {
            record.logged = Some(now);
            tracing::warn!(failures, "worker {} failed: {text}", record.name);
        }
        (record.error, record.failures) = (Some((now, text)), Some((since, failures)));
        record.step_failed = true;
        failures
    }

    pub(super) fn begin(&self) {
        let mut record = self.0.lock();
        (record.alive, record.step_failed) = (Some(Instant::now()), false);
    }

    /// Takes the step's result, which is `None` after a panic. Fails with the number of failures.
    pub(super) fn end(&self, result: Option<WorkResult>) -> Result<Next, u32> {
        let step_failed = {
            let mut record = self.0.lock();
            (record.alive, record.panicked) = (None, result.is_none());
            record.step_failed
        };
        let result = result.unwrap_or_else(|| Err("it panicked".into()));
        if result.is_ok() && !step_failed {
            self.progressed();
        }
        result.map_err(|error| self.failed(error))
    }
}

impl Workers {
    /// Describes all running workers of the node, in the order of their names.
    pub fn status(&self) -> Vec<WorkerStatus> {
        self.status_at(Instant::now())
    }

    pub(super) fn status_at(&self, now: Instant) -> Vec<WorkerStatus> {
        let age_ms = |at: Instant| u64::try_from((now - at).as_millis()).unwrap_or(u64::MAX);
        let mut all = self.registry.collect(|record| {
            let (error, failures) = match record.alive.filter(|at| now - *at >= STALLED_AFTER) {
                Some(at) => {
                    let text = "its step has run for over an hour without a result".to_owned();
                    (Some((now, text)), record.failures.or(Some((at, 1))))
                }
                None => (record.error.clone(), record.failures),
            };
            Some(WorkerStatus {
                name: record.name.clone(),
                state: match (failures, record.alive) {
                    (Some(_), _) => WorkerState::Failing,
                    (None, Some(_)) => WorkerState::Busy,
                    (None, None) => WorkerState::Idle,
                },
                last_progress_age_ms: record.progress.map(age_ms),
                last_error_age_ms: error.as_ref().map(|(at, _)| age_ms(*at)),
                last_error: error.map(|(_, text)| text),
                consecutive_failures: failures.map_or(0, |(_, count)| count),
                failing_for_ms: failures.map(|(since, _)| age_ms(since)),
            })
        });
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Describes the workers whose latest step panicked. They make the node unready.
    pub fn panics(&self) -> Vec<String> {
        self.registry.collect(|r| r.panicked.then(|| format!("worker {} panicked", r.name)))
    }

    /// Sets the gauges of the running workers, for [`crate::metrics::render_gauges`].
    pub fn set_gauges(&self) {
        for worker in self.status() {
            let labels = [("worker", worker.name)];
            metrics::gauge!("quorate_worker_consecutive_failures", &labels)
                .set(worker.consecutive_failures);
            for (name, ms) in [
                ("quorate_worker_last_progress_age_seconds", worker.last_progress_age_ms),
                ("quorate_worker_last_error_age_seconds", worker.last_error_age_ms),
                ("quorate_worker_failing_seconds", worker.failing_for_ms.or(Some(0))),
            ] {
                if let Some(ms) = ms {
                    metrics::gauge!(name, &labels).set(ms as f64 / 1e3);
                }
            }
        }
    }
}

/// Describes the workers that keep failing. Those with the same error share a line.
pub fn problems(workers: &[WorkerStatus]) -> Vec<String> {
    crate::failpoint!("workers::problems", |_| Vec::new());
    let mut by_error = BTreeMap::<&str, Vec<&str>>::new();
    for worker in workers {
        let failing_for = Duration::from_millis(worker.failing_for_ms.unwrap_or(0));
        let repeats = worker.consecutive_failures >= PROBLEM_AFTER.0;
        if failing_for >= if repeats { PROBLEM_AFTER.1 } else { STALLED_AFTER } {
            let error = worker.last_error.as_deref().unwrap_or_default();
            by_error.entry(error).or_default().push(&worker.name);
        }
    }
    let describe = |(error, names): (&str, Vec<&str>)| {
        let shown = names[..names.len().min(NAMES_MAX)].join(", ");
        match names.len() {
            1 => format!("worker {shown} keeps failing: {error}"),
            ..=NAMES_MAX => format!("workers {shown} keep failing: {error}"),
            all => format!("workers {shown} and {} more keep failing: {error}", all - NAMES_MAX),
        }
    };
    by_error.into_iter().map(describe).collect()
}
