//! Ends the process if an essential task fails, so that a node never runs on with a part missing.
//!
//! Such a task owns a queue, a socket or a file, and so cannot start again. All other background
//! work is a [worker](super::workers). The nodes of an embedded deployment share this state.

use std::sync::LazyLock;
use tokio::sync::watch;

static FATAL: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(Default::default);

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

/// Returns the reason of a [`fatal_failure`], if there was one.
pub fn failure() -> Option<String> {
    FATAL.borrow().clone()
}
