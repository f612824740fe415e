//! One thread for the whole process, which computes while the processors have time to spare.
//!
//! A new custodian checks and joins the parts of a move here. Work that other requests can wait
//! for, such as `apply` or a read of the store, must keep the normal priority. Only Linux has
//! priorities for single threads, and they do not count between containers.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Jobs that wait for the thread.
const JOBS_MAX: usize = 64;
/// Linux gives such a thread about 1.5% of a core that a normal thread also wants.
#[cfg(target_os = "linux")]
const NICE: i32 = 19;

type Job = Box<dyn FnOnce() + Send>;

static JOBS: LazyLock<SyncSender<Job>> = LazyLock::new(|| {
    let (jobs, waiting) = sync_channel::<Job>(JOBS_MAX);
    let run = move || {
        // Other systems would lower the priority of the whole process.
        #[cfg(target_os = "linux")]
        if let Err(e) = rustix::process::setpriority_process(None, NICE) {
            tracing::warn!("cannot lower the priority of background work: {e}");
        }
        for job in waiting {
            let _ = crate::panics::catch(job);
        }
    };
    // Without the thread, the channel is closed and refuses all jobs.
    let _ = std::thread::Builder::new().name("low-priority".into()).spawn(run);
    jobs
});

/// Runs `work` at the lowest priority, and returns its result if that takes at most `wait`.
///
/// The thread can stand still for seconds at any point, so `work` must take no lock and must not
/// read a store. After `None`, the caller computes the result in another way. A simulation always
/// gets `None`, and so does work that panics or finds the queue full.
///
/// Work that has not begun is skipped once the caller drops it, so the queue keeps no keys alive.
pub async fn try_at_low_priority<T, F>(work: &Arc<F>, wait: Duration) -> Option<T>
where
    T: Send + 'static,
    F: Fn() -> T + Send + Sync + 'static,
{
    if super::simulator().is_some() {
        return None;
    }
    let (work, (done, result)) = (Arc::downgrade(work), tokio::sync::oneshot::channel());
    let job = move || {
        if let Some(work) = work.upgrade().filter(|_| !done.is_closed()) {
            let _ = done.send(work());
        }
    };
    JOBS.try_send(Box::new(job)).ok()?;
    tokio::time::timeout(wait, result).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicBool, Ordering};

    const LONG: Duration = Duration::from_secs(60);

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_the_work_runs_at_the_lowest_priority() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        assert_eq!(try_at_low_priority(&Arc::new(nice), LONG).await, Some(NICE));
        assert_eq!(nice(), before);
    }

    #[tokio::test]
    async fn the_thread_outlives_a_panic() {
        let panics = Arc::new(|| -> u8 { std::panic::resume_unwind(Box::new(())) });
        assert_eq!(try_at_low_priority(&panics, LONG).await, None);
        assert_eq!(try_at_low_priority(&Arc::new(|| 7), LONG).await, Some(7));
    }

    #[tokio::test]
    async fn work_that_waits_too_long_is_given_up_and_never_runs() {
        let (barrier, ran) = (Arc::new(Barrier::new(2)), Arc::new(AtomicBool::new(false)));
        let (blocks, flag) = (barrier.clone(), ran.clone());
        assert!(JOBS.try_send(Box::new(move || _ = blocks.wait())).is_ok());
        let late = Arc::new(move || flag.store(true, Ordering::SeqCst));
        let result = try_at_low_priority(&late, Duration::from_millis(10)).await;
        let holders = Arc::strong_count(&late);
        barrier.wait();
        assert_eq!((result, holders), (None, 1));

        assert_eq!(try_at_low_priority(&Arc::new(|| 7), LONG).await, Some(7));
        assert!(!ran.load(Ordering::SeqCst));
    }
}
