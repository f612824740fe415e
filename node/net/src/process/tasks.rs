//! Supervises background tasks, so that a node never runs on with a part missing.
//!
//! Start a loop with [`supervise`]. If it owns a queue, a socket or a file and so cannot start
//! again, mark it with [`essential`]. The nodes of an embedded deployment share this state.

use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const RESTART_AFTER: Duration = Duration::from_secs(1);
/// Longer than [`RESTART_AFTER`], so that a task that keeps failing keeps the node unready.
const UNREADY_FOR: Duration = Duration::from_secs(5);

/// When each supervised task last ended.
static ENDED: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());
static FATAL: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(Default::default);

/// Runs `task(state)`, and runs it again if it returns or panics before `stop`.
///
/// The task must end by itself on `stop`. In debug builds, the failpoint `task::NAME=return`
/// makes it end at once.
pub fn supervise<S: Clone + Send + 'static, F: Future + Send + 'static>(
    name: &'static str,
    stop: &CancellationToken,
    state: &S,
    task: impl Fn(S) -> F + Send + 'static,
) -> JoinHandle<()> {
    let (stop, state) = (stop.clone(), state.clone());
    tokio::spawn(async move {
        loop {
            let running = AssertUnwindSafe(task(state.clone())).catch_unwind();
            let panicked = !fails_on_purpose(name) && running.await.is_err();
            if stop.is_cancelled() {
                return;
            }
            ENDED.lock().insert(name, Instant::now());
            metrics::counter!("quorate_task_restarts_total", "task" => name).increment(1);
            let how = if panicked { "panicked" } else { "ended" };
            tracing::error!("background task {name} {how}; restarting it");
            stop.run_until_cancelled(tokio::time::sleep(RESTART_AFTER)).await;
        }
    })
}

/// Panics if the failpoint `task::NAME=return` is set.
pub(super) fn panic_on_purpose(name: &str) {
    if fails_on_purpose(name) {
        // Skips the panic hook, which exits at once when failpoints are set.
        std::panic::resume_unwind(Box::new(()));
    }
}

fn fails_on_purpose(_name: &str) -> bool {
    crate::failpoint!(&format!("task::{_name}"), |_| true);
    false
}

/// The guard that [`essential`] returns.
#[must_use]
pub struct EssentialTask(&'static str);

/// Marks the current task or thread: a panic while the guard exists is a [`fatal_failure`].
///
/// Such a task may return only when its work is done or its owner is gone.
pub fn essential(name: &'static str) -> EssentialTask {
    let task = EssentialTask(name);
    panic_on_purpose(name);
    task
}

impl Drop for EssentialTask {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let why = format!("background task {} failed and cannot be restarted", self.0);
            tracing::error!("{why}");
            FATAL.send_replace(Some(why));
        }
    }
}

/// Waits until an essential task fails, and returns the reason. The process should then exit.
pub async fn fatal_failure() -> String {
    let mut fatal = FATAL.subscribe();
    fatal.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
}

/// Lists the task failures that make this process unready.
pub fn failures() -> Vec<String> {
    let ended = ENDED.lock();
    let recent = ended.iter().filter(|(_, at)| at.elapsed() < UNREADY_FOR);
    let recent = recent.map(|(name, _)| format!("background task {name} ended and is restarting"));
    recent.chain(FATAL.borrow().clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn a_task_is_restarted_after_a_panic_and_a_return_but_not_after_stop() {
        let (stop, runs) = (CancellationToken::new(), Arc::new(AtomicU32::new(0)));
        let state = (stop.clone(), runs.clone());
        let task = supervise("example", &stop, &state, |(stop, runs)| async move {
            match runs.fetch_add(1, Ordering::SeqCst) {
                0 => panic!("on purpose"),
                1 => {}
                _ => stop.cancel(),
            }
        });
        task.await.unwrap();
        assert_eq!(runs.load(Ordering::SeqCst), 3);
        assert!(ENDED.lock().contains_key("example"));
    }
}
