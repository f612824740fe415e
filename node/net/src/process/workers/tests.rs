use super::*;
use quorate_core::types::table::{Nothing, Table};
use quorate_protocol::api::operator::WorkerState;
use tokio::sync::mpsc;

/// Far below [`TICK`], so that only a signal or a backoff can start a step within it.
const SOON: Duration = Duration::from_secs(3);

/// Ends each step as the test says. `None` panics.
struct Scripted(mpsc::Sender<()>, mpsc::Receiver<Option<WorkResult>>);

impl Worker for Scripted {
    async fn work(&mut self, _: &Step) -> WorkResult {
        self.0.send(()).await?;
        self.1.recv().await.flatten().expect("on purpose")
    }
}

struct Script(mpsc::Receiver<()>, mpsc::Sender<Option<WorkResult>>);

impl Script {
    fn start(worker: NewWorker<'_>) -> Self {
        let ((begins, begun), (end, ends)) = (mpsc::channel(1), mpsc::channel(1));
        worker.spawn(Scripted(begins, ends));
        Self(begun, end)
    }

    async fn begins_within(&mut self, time: Duration) -> bool {
        timeout(time, self.0.recv()).await.is_ok()
    }

    async fn end(&self, result: Option<WorkResult>) {
        self.1.send(result).await.unwrap();
    }
}

#[tokio::test]
async fn only_a_change_of_its_table_wakes_a_worker_also_during_a_step() {
    let (workers, changes) = (Workers::new(CancellationToken::new()), ChangeSignals::default());
    let table = Table::<(), Nothing>::new(7, "watched").id;
    let mut script = Script::start(workers.add("a").woken_by(changes.tables(&[table], 0)));
    assert!(script.begins_within(SOON).await);
    changes.report(ChangedRows::of([vec![6], vec![7, 1]]));
    script.end(Some(Ok(Next::Idle))).await;
    assert!(script.begins_within(SOON).await);
    script.end(Some(Ok(Next::Idle))).await;
    changes.report(ChangedRows::of([vec![6, 7], vec![8]]));
    assert!(!script.begins_within(Duration::from_millis(100)).await);
    changes.report(ChangedRows::All);
    assert!(script.begins_within(SOON).await);
}

#[tokio::test]
async fn errors_and_panics_are_retried_and_shown_until_a_step_succeeds() {
    let workers = Workers::new(CancellationToken::new());
    let mut script = Script::start(workers.scope("ch").add("a"));
    for result in [Some(Err("no\ndisk".into())), None] {
        assert!(script.begins_within(SOON).await);
        script.end(result).await;
    }
    assert!(script.begins_within(SOON).await);
    let mut all = workers.status();
    assert_eq!((all[0].state, all[0].consecutive_failures), (WorkerState::Failing, 2));
    assert_eq!(workers.panics(), ["worker a/ch panicked"]);
    let page = crate::metrics::render_gauges(|| workers.set_gauges());
    assert!(page.contains("quorate_worker_consecutive_failures{worker=\"a/ch\"} 2\n"));
    assert!(problems(&all).is_empty());
    (all[0].consecutive_failures, all[0].failing_for_ms) = (3, Some(10_000));
    assert_eq!(problems(&all), ["worker a/ch keeps failing: it panicked"]);

    script.end(Some(Ok(Next::Again))).await;
    assert!(script.begins_within(SOON).await);
    let status = workers.status().remove(0);
    assert_eq!((status.state, status.consecutive_failures), (WorkerState::Busy, 0));
    assert!(status.last_error.is_some() && workers.panics().is_empty());
}

#[tokio::test]
async fn a_step_that_hangs_is_shown_but_a_long_pause_is_not() {
    let workers = Workers::new(CancellationToken::new());
    let mut scripts = ["hangs", "pauses"].map(|name| Script::start(workers.add(name)));
    for script in &mut scripts {
        assert!(script.begins_within(SOON).await);
    }
    scripts[1].end(Some(Ok(Next::After(Duration::from_secs(86_400))))).await;
    while workers.status()[1].state != WorkerState::Idle {
        tokio::task::yield_now().await;
    }
    assert!(problems(&workers.status()).is_empty());
    let shown = problems(&workers.status_at(tokio::time::Instant::now() + status::STALLED_AFTER));
    assert!(shown.len() == 1 && shown[0].starts_with("worker hangs keeps failing"), "{shown:?}");
}

#[tokio::test]
async fn stopping_a_scope_ends_the_workers_in_it_and_no_others() {
    let workers = Workers::new(CancellationToken::new());
    let scope = workers.scope("shard-0");
    let _outer = Script::start(workers.add("outer"));
    let mut inner = Script::start(scope.scope("ch").add("inner"));
    assert!(inner.begins_within(SOON).await);
    scope.stop().await;
    assert!(inner.1.is_closed());
    assert!(workers.status().iter().map(|worker| &worker.name).eq(["outer"]));
}

#[test]
fn a_changed_key_is_reported_until_a_view_has_it_and_a_gap_is_never_hidden() {
    let (keys, a, b) = (super::ChangedKeys::default(), vec![1], vec![2]);
    keys.note(1, [&a]);
    assert_eq!(keys.take(1), None);
    keys.reset(true);
    keys.note(2, [&b, &a]);
    keys.note(3, [&b]);
    assert_eq!(keys.take(2), Some(vec![a, b.clone()]));
    assert_eq!([keys.take(3), keys.take(3)], [Some(vec![b]), Some(vec![])]);
    keys.note(4, [&vec![0; 64 << 20]]);
    assert_eq!(keys.take(4), None);
}
