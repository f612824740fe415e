//! Background work: one trait, one loop and one rule for retries.
//!
//! ```text
//!            ┌──── Ok(Next) ───▶ sleep until a signal, the due time or the tick ───┐
//!  ┌─▶ work ─┤                                                                     │
//!  │         └── Err or panic ─▶ log, count, back off ─────────────────────────────┤
//!  └───────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! A worker finds its work in the state, never in a signal. So a missed signal costs at most
//! [`TICK`], and a worker can be stopped at any `await`.

mod signals;
mod status;
#[cfg(test)]
mod tests;

pub use signals::{ChangeSignals, ChangedKeys, ChangedRow, ChangedRows, Signal, Wakeup};
pub use status::{Step, problems};

use futures::future::{BoxFuture, select_all};
use quorate_platform::panics;
use status::Registry;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The longest wait for a signal. Nothing signals, for example, that the wall clock has jumped.
pub const TICK: Duration = Duration::from_secs(5);
/// The pause after the first failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A signal shortens a backoff to this, because the cause of the failure may be gone.
const BACKOFF_WOKEN: Duration = Duration::from_millis(200);

/// Operators read the text of an error, so it must contain no secret.
pub type WorkResult<T = Next> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// When a worker's next step begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// At once.
    Again,
    /// At a signal, or after [`TICK`].
    Idle,
    /// Like `Idle`, but no later than after this time.
    Within(Duration),
    /// After this time, regardless of signals and the tick.
    After(Duration),
    /// Never: the work is finished.
    Done,
}

impl Next {
    pub fn within_ms(ms: u64) -> Self {
        Self::Within(Duration::from_millis(ms))
    }

    pub fn after_ms(ms: u64) -> Self {
        Self::After(Duration::from_millis(ms))
    }

    /// Looks again within `ms` if there is unfinished work, and is idle otherwise.
    pub fn poll_if(is_unfinished: bool, ms: u64) -> Self {
        if is_unfinished { Self::within_ms(ms) } else { Self::Idle }
    }
}

/// Background work that is done in steps.
pub trait Worker: Send + 'static {
    /// Does the work that is due. After an error or a panic, it is called again with a backoff.
    fn work(&mut self, step: &Step) -> impl Future<Output = WorkResult> + Send;
}

/// A [`Worker`] as a trait object, so that the loop and its task are compiled only once.
trait AnyWorker: Send {
    fn boxed_work<'a>(&'a mut self, step: &'a Step) -> BoxFuture<'a, WorkResult>;
}

impl<W: Worker> AnyWorker for W {
    fn boxed_work<'a>(&'a mut self, step: &'a Step) -> BoxFuture<'a, WorkResult> {
        Box::pin(self.work(step))
    }
}

struct FnWorker<S, F>(S, F);

impl<S, F, W> Worker for FnWorker<S, F>
where
    S: Clone + Send + 'static,
    F: Fn(S) -> W + Send + 'static,
    W: Future<Output = WorkResult> + Send,
{
    fn work(&mut self, _: &Step) -> impl Future<Output = WorkResult> + Send {
        self.1(self.0.clone())
    }
}

/// The workers of one node, or a [scope](Self::scope) of them. Clones are handles to the same.
#[derive(Clone)]
pub struct Workers {
    registry: Arc<Registry>,
    /// Appended to the names of this scope's workers.
    suffix: String,
    stop: CancellationToken,
    /// One channel for each enclosing scope, and this one's last. Running workers hold receivers.
    running: Vec<watch::Sender<()>>,
}

impl std::fmt::Debug for Workers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Workers({})", self.suffix)
    }
}

impl Workers {
    /// Makes an empty set, whose workers run until `stop` is cancelled.
    pub fn new(stop: CancellationToken) -> Self {
        let running = vec![watch::Sender::new(())];
        Self { registry: Arc::default(), suffix: String::new(), stop, running }
    }

    /// Makes a subset that can be stopped alone. Unless `label` is empty, its names end in `/label`.
    pub fn scope(&self, label: &str) -> Self {
        let mut scope = Self { stop: self.stop.child_token(), ..self.clone() };
        scope.running.push(watch::Sender::new(()));
        if !label.is_empty() {
            scope.suffix = format!("{}/{label}", self.suffix);
        }
        scope
    }

    /// Returns the token that stops this scope.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Stops the workers of this scope and of those in it, and waits until they are dropped.
    pub async fn stop(&self) {
        self.stop.cancel();
        if let Some(running) = self.running.last() {
            running.closed().await;
        }
    }

    /// Begins to describe a new worker.
    ///
    /// In debug builds, the failpoint `worker::NAME=return` makes its steps fail, and
    /// `worker::NAME=panic(TEXT)` makes them panic.
    pub fn add(&self, name: &'static str) -> NewWorker<'_> {
        let schedule =
            Schedule { name, wakeups: Vec::new(), delay: Duration::ZERO, backoff_max: BACKOFF_MAX };
        NewWorker { workers: self, schedule }
    }
}

/// A worker that has not started yet.
#[must_use]
pub struct NewWorker<'a> {
    workers: &'a Workers,
    schedule: Schedule,
}

impl NewWorker<'_> {
    pub fn woken_by(mut self, wakeups: impl IntoIterator<Item = Wakeup>) -> Self {
        self.schedule.wakeups.extend(wakeups);
        self
    }

    /// Delays the first step.
    pub fn start_after(mut self, delay: Duration) -> Self {
        self.schedule.delay = delay;
        self
    }

    /// Lowers the longest backoff, for work that requests wait for.
    pub fn backoff_max(mut self, pause: Duration) -> Self {
        self.schedule.backoff_max = pause;
        self
    }

    pub fn spawn(self, worker: impl Worker) {
        self.start(Box::new(worker));
    }

    fn start(self, worker: Box<dyn AnyWorker>) {
        let Self { workers, schedule } = self;
        let step = workers.registry.register(format!("{}{}", schedule.name, workers.suffix));
        let running = Vec::from_iter(workers.running.iter().map(watch::Sender::subscribe));
        let (stop, run) = (workers.stop.clone(), Box::pin(schedule.run(worker, step)));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = run => {}
            }
            drop(running);
        });
    }

    /// Starts a worker that keeps nothing between its steps. Each is a call of `work(state)`.
    pub fn spawn_fn<S: Clone + Send + 'static, W: Future<Output = WorkResult> + Send>(
        self,
        state: &S,
        work: impl Fn(S) -> W + Send + 'static,
    ) {
        self.spawn(FnWorker(state.clone(), work));
    }
}

struct Schedule {
    name: &'static str,
    wakeups: Vec<Wakeup>,
    delay: Duration,
    backoff_max: Duration,
}

impl Schedule {
    async fn run(mut self, mut worker: Box<dyn AnyWorker>, step: Step) {
        if !self.delay.is_zero() {
            sleep(self.delay).await;
        }
        loop {
            // The step sees all earlier changes. A signal during the step starts another one.
            self.wakeups.iter_mut().for_each(Wakeup::clear);
            step.begin();
            let work = async {
                fail_on_purpose(self.name)?;
                worker.boxed_work(&step).await
            };
            let result = panics::catch_async(pin!(work)).await;
            if result.is_err() {
                metrics::counter!("quorate_worker_panics_total", "worker" => self.name)
                    .increment(1);
            }
            match step.end(result.ok()) {
                Ok(Next::Again) => tokio::task::yield_now().await,
                Ok(Next::Idle) => self.wait(TICK).await,
                Ok(Next::Within(time)) => self.wait(time.min(TICK)).await,
                Ok(Next::After(time)) => sleep(time).await,
                Ok(Next::Done) => return,
                Err(failures) => {
                    let pause = self.backoff_max.min(BACKOFF_MIN * (1 << (failures - 1).min(16)));
                    sleep(pause.min(BACKOFF_WOKEN)).await;
                    self.wait(pause.saturating_sub(BACKOFF_WOKEN)).await;
                }
            }
        }
    }

    async fn wait(&mut self, time: Duration) {
        if self.wakeups.is_empty() {
            return sleep(time).await;
        }
        let signals = self.wakeups.iter_mut().map(|wakeup| Box::pin(wakeup.wait()));
        let _ = timeout(time, select_all(signals)).await;
    }
}

fn fail_on_purpose(_name: &str) -> WorkResult<()> {
    crate::failpoint!(&format!("worker::{_name}"), |_| Err("a failpoint is set".into()));
    Ok(())
}
