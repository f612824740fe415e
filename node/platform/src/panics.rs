//! Decides whether a node survives a panic. By default, it does not.
//!
//! | where the panic happens | effect |
//! |---|---|
//! | inside [`catch`] or one of its variants | only that work fails |
//! | there, but while a [`storing`] guard exists | the process ends |
//! | anywhere else, also in a task or thread that such work has started | the process ends |
//!
//! The node's panic hook asks [`is_caught`], and exits before the stack unwinds. So no lock is
//! released over a half-made change, and nobody has to watch how a task or thread ends.
//!
//! Catch panics in work whose input another party chooses, and that stores nothing itself.
//! Otherwise one bug would let that party stop every node of a cluster.
//!
//! Stopping is the default because a forgotten exception causes a restart that everybody sees,
//! while a forgotten mark on a critical task would lose data in silence. `panic = "abort"` would
//! allow no exception, and an abort can write keys into a core dump.

use futures::FutureExt;
use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// The error of work that panicked. The panic hook has logged the place and the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it panicked; see this node's log")]
pub struct Panicked;

/// Whether the process would survive a panic of this thread now.
pub fn is_caught() -> bool {
    IS_CAUGHT.get()
}

/// Runs `work`, and turns its panic into an error.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let _scope = PanicScope::enter(true);
    catch_unwind(AssertUnwindSafe(work)).map_err(|_| Panicked)
}

/// Like [`catch`], for a future. The caller pins it, so that a large one is not stored twice.
pub async fn catch_async<F: Future + Unpin>(mut work: F) -> Result<F::Output, Panicked> {
    poll_fn(|cx| match catch(|| Pin::new(&mut work).poll(cx)) {
        Ok(polled) => polled.map(Ok),
        Err(panicked) => Poll::Ready(Err(panicked)),
    })
    .await
}

/// Starts a task whose panic ends only that task.
pub fn spawn_caught(work: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(catch_async(work.boxed()));
}

/// Like [`spawn_blocking`](crate::spawn_blocking), but a panic is only an error.
pub async fn catch_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    crate::spawn_blocking(|| catch(work)).await?.map_err(io::Error::other)
}

/// Makes a panic end the process even inside [`catch`], until the result is dropped.
///
/// Code that changes a file calls this, because memory and disk could differ after its panic.
pub fn storing() -> PanicScope {
    PanicScope::enter(false)
}

/// Restores the thread's earlier rule when it is dropped.
#[must_use]
pub struct PanicScope {
    was_caught: bool,
    /// Not `Send`, so that no task holds it across an `await`.
    thread: PhantomData<*const ()>,
}

impl PanicScope {
    fn enter(is_caught: bool) -> Self {
        Self { was_caught: IS_CAUGHT.replace(is_caught), thread: PhantomData }
    }
}

impl Drop for PanicScope {
    fn drop(&mut self) {
        IS_CAUGHT.set(self.was_caught);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_work_itself_is_caught_and_not_while_it_stores() {
        let work = async {
            assert!(is_caught());
            // This task runs on the same thread while the work waits.
            assert!(!tokio::spawn(async { is_caught() }).await.unwrap());
            assert!(!crate::spawn_blocking(is_caught).await.unwrap());
            let guard = storing();
            assert!(!is_caught());
            drop(guard);
            is_caught()
        };
        assert_eq!(catch_async(Box::pin(work)).await, Ok(true));
        assert_eq!(catch_async(Box::pin(async { panic!("a bug") })).await, Err::<(), _>(Panicked));
        assert!(!is_caught());
    }
}
