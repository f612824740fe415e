//! Decides when a leader sends its appends to one follower.
//!
//! - An append does not wait for the answer to the previous one.
//! - In a busy group, a commit position waits for entries that it can be sent with.
//! - In a busy group, a follower that answers after a majority gets fewer and larger appends.
//!
//! Delays are always safe, and an entry is still committed only when a majority has synced it.
//! Answers need more care, because openraft trusts them: see [`Pipeline::accept`].
//!
//! The order of the answers decides which follower gets fewer appends. A fixed choice would need
//! rules for slow and failed nodes. In return, such a follower has each entry about 10 ms later,
//! and so do its event streams.

use crate::{LogId, TypeConfig};
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::{AnyError, EntryPayload};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

const IN_FLIGHT_MAX: usize = 4;
/// No append follows while this many bytes are unanswered, so that none times out in a queue.
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// A group is busy after this many appends with entries, each soon after the previous one.
const BUSY_APPENDS_MIN: u32 = 8;
const BUSY_GAP_MAX: Duration = Duration::from_millis(20);
/// How long a busy group holds an append back, counted from the last one with entries.
const DELAY_MAX: Duration = Duration::from_millis(10);
/// A follower that gets this many entries at once is not delayed, so that it catches up.
const CATCH_UP_ENTRIES_MIN: usize = 128;

pub type Append = AppendEntriesRequest<TypeConfig>;
pub type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
pub type Progress = RpcResult<AppendResult<TypeConfig>>;

/// A follower's answer to one append.
pub struct Delivery {
    /// A success names an earlier entry than the last one if the append was cut.
    pub response: AppendResult<TypeConfig>,
    /// Whether the leader and the followers that had answered before are a majority.
    pub is_spare: bool,
}

/// The way from a leader's log to one follower.
pub trait Route: Sync {
    /// Sends an append. With `overlaps`, the entries before it are still unanswered.
    fn deliver(&self, append: Append, overlaps: bool) -> BoxFuture<'_, RpcResult<Delivery>>;

    /// Waits until the leader's log has an entry after `last`.
    fn wait_for_entries(&self, last: Option<LogId>) -> BoxFuture<'_, ()>;
}

/// Returns about the size of an entry in a message.
pub fn entry_bytes(entry: &crate::Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len() + 64,
        _ => 4_096,
    }
}

/// Sends `appends`, and yields the follower's progress. Ends at the first failure.
pub fn replicate<'a>(
    route: &'a dyn Route,
    appends: BoxStream<'static, Append>,
) -> BoxStream<'a, Progress> {
    let step = |mut pipeline: Pipeline<'a>| async move {
        let progress = pipeline.next_progress().await?;
        Some((progress, pipeline))
    };
    stream::unfold(Pipeline::new(route, appends), step).boxed()
}

/// When the next append may be taken from openraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Now,
    At(Instant),
    WithEntries,
    WithEntriesOrAt(Instant),
    AfterAnswer,
}

#[derive(Clone, Copy)]
struct SentAppend {
    last: Option<LogId>,
    entries: usize,
    bytes: usize,
    overlaps: bool,
}

type InFlight<'a> = VecDeque<(SentAppend, MaybeDone<BoxFuture<'a, RpcResult<Delivery>>>)>;

enum PipelineEvent {
    Answer(SentAppend, RpcResult<Delivery>),
    Append(Option<Append>),
}

struct Pipeline<'a> {
    route: &'a dyn Route,
    /// `None` once nothing more may be sent.
    appends: Option<BoxStream<'static, Append>>,
    in_flight: InFlight<'a>,
    /// Whether the follower has accepted an append of this stream.
    is_matching: bool,
    /// See [`Delivery::is_spare`]. It refers to the newest answered entries.
    is_spare: bool,
    last_sent: Option<LogId>,
    entries_sent_at: Instant,
    /// Counts up to [`BUSY_APPENDS_MIN`].
    streak: u32,
}

/// Drives all appends, and removes the oldest once it has its answer.
fn oldest_answer(in_flight: &mut InFlight<'_>, cx: &mut std::task::Context) -> Poll<PipelineEvent> {
    for (_, answer) in in_flight.iter_mut() {
        let _ = answer.poll_unpin(cx);
    }
    let Some((sent, answer)) = in_flight.front_mut() else { return Poll::Pending };
    let Some(answer) = Pin::new(answer).take_output() else { return Poll::Pending };
    let event = PipelineEvent::Answer(*sent, answer);
    in_flight.pop_front();
    Poll::Ready(event)
}

impl<'a> Pipeline<'a> {
    fn new(route: &'a dyn Route, appends: BoxStream<'static, Append>) -> Self {
        Self {
            route,
            appends: Some(appends),
            in_flight: VecDeque::new(),
            is_matching: false,
            is_spare: false,
            last_sent: None,
            entries_sent_at: Instant::now(),
            streak: 0,
        }
    }

    async fn next_progress(&mut self) -> Option<Progress> {
        while self.appends.is_some() || !self.in_flight.is_empty() {
            match self.next_event().await {
                PipelineEvent::Append(Some(append)) => self.send(append, Instant::now()),
                PipelineEvent::Append(None) => self.appends = None,
                PipelineEvent::Answer(sent, answer) => {
                    if let Some(progress) = self.accept(sent, answer) {
                        return Some(progress);
                    }
                }
            }
        }
        None
    }

    async fn next_event(&mut self) -> PipelineEvent {
        let (pace, route, last_sent) = (self.pace(), self.route, self.last_sent);
        let (appends, in_flight) = (&mut self.appends, &mut self.in_flight);
        let next_append = async move {
            let Some(appends) = appends else { return std::future::pending().await };
            match pace {
                Pace::Now => {}
                Pace::At(time) => sleep_until(time).await,
                Pace::WithEntries => route.wait_for_entries(last_sent).await,
                Pace::WithEntriesOrAt(time) => {
                    let _ = timeout_at(time, route.wait_for_entries(last_sent)).await;
                }
                Pace::AfterAnswer => std::future::pending::<()>().await,
            }
            appends.next().await
        };
        tokio::select! {
            biased;
            event = std::future::poll_fn(|cx| oldest_answer(in_flight, cx)) => event,
            append = next_append => PipelineEvent::Append(append),
        }
    }

    fn pace(&self) -> Pace {
        let is_busy = self.streak == BUSY_APPENDS_MIN;
        let (is_delayed, due) = (is_busy && self.is_spare, self.entries_sent_at + DELAY_MAX);
        let bytes: usize = self.in_flight.iter().map(|(sent, _)| sent.bytes).sum();
        let is_full = self.in_flight.len() >= IN_FLIGHT_MAX || bytes >= IN_FLIGHT_BYTES_MAX;
        match self.in_flight.is_empty() {
            true if is_delayed => Pace::At(due),
            true if is_busy => Pace::WithEntriesOrAt(due),
            true => Pace::Now,
            false if is_delayed || is_full || !self.is_matching => Pace::AfterAnswer,
            // An append without entries would delay the answer before it.
            false => Pace::WithEntries,
        }
    }

    fn send(&mut self, append: Append, now: Instant) {
        let sent = SentAppend {
            last: append.last_log_id(),
            entries: append.entries.len(),
            bytes: append.entries.iter().map(entry_bytes).sum(),
            overlaps: self.in_flight.iter().any(|(earlier, _)| earlier.entries > 0),
        };
        if sent.entries > 0 {
            let is_soon = now - self.entries_sent_at <= BUSY_GAP_MAX;
            self.streak = if is_soon { (self.streak + 1).min(BUSY_APPENDS_MIN) } else { 1 };
            self.entries_sent_at = now;
        } else if self.streak == BUSY_APPENDS_MIN {
            // The commit position has waited in vain. A client may be waiting for it.
            self.streak = 0;
        }
        self.last_sent = sent.last;
        let route = self.route;
        self.in_flight.push_back((sent, maybe_done(route.deliver(append, sent.overlaps))));
    }

    /// Returns what openraft may learn from the answer to the oldest append.
    fn accept(&mut self, sent: SentAppend, answer: RpcResult<Delivery>) -> Option<Progress> {
        let progress = match answer {
            Ok(Delivery { response: Ok(last), is_spare }) if last == sent.last => {
                self.is_matching = true;
                if sent.entries > 0 {
                    self.is_spare = is_spare && sent.entries < CATCH_UP_ENTRIES_MIN;
                }
                // An answer must not count for a later append that ends at the same entry. It would
                // then confirm reads that began after the follower wrote this answer.
                let is_repeated = self.in_flight.front().is_some_and(|(next, _)| next.entries == 0);
                return (!is_repeated).then_some(Ok(Ok(sent.last)));
            }
            // It has overtaken the append before it. A conflict at an answered entry is fatal.
            Ok(Delivery { response: Err(AppendError::Conflict { .. }), .. }) if sent.overlaps => {
                let why = AnyError::error("an append has overtaken the previous one");
                Err(RPCError::Network(NetworkError::new(&why)))
            }
            other => other.map(|got| got.response),
        };
        self.appends = None;
        self.in_flight.clear();
        Some(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, LeaderId, Vote};
    use futures::channel::oneshot;
    use parking_lot::Mutex;

    const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };

    /// Keeps each append, with its `overlaps`, until the test answers it.
    #[derive(Default)]
    struct HeldRoute(Mutex<VecDeque<(bool, oneshot::Sender<Delivery>)>>);

    impl Route for HeldRoute {
        fn deliver(&self, _: Append, overlaps: bool) -> BoxFuture<'_, RpcResult<Delivery>> {
            let (answer, answered) = oneshot::channel();
            self.0.lock().push_back((overlaps, answer));
            Box::pin(async move { Ok(answered.await.unwrap()) })
        }

        fn wait_for_entries(&self, _: Option<LogId>) -> BoxFuture<'_, ()> {
            Box::pin(async {})
        }
    }

    impl HeldRoute {
        fn overlaps(&self) -> Vec<bool> {
            self.0.lock().iter().map(|(overlaps, _)| *overlaps).collect()
        }

        fn answer(&self, position: usize, response: AppendResult<TypeConfig>) {
            let (_, answer) = self.0.lock().remove(position).unwrap();
            assert!(answer.send(Delivery { response, is_spare: false }).is_ok());
        }
    }

    fn success(last: u64) -> AppendResult<TypeConfig> {
        Ok(Some(LogId::new(LEADER, last)))
    }

    /// Returns the append of the entries after `previous`, up to `last`.
    fn append((previous, last): (u64, u64)) -> Append {
        let entry = |at| Entry { log_id: LogId::new(LEADER, at), payload: EntryPayload::Blank };
        Append {
            vote: Vote { leader_id: LEADER, committed: true },
            prev_log_id: Some(LogId::new(LEADER, previous)),
            entries: (previous + 1..=last).map(entry).collect(),
            leader_commit: None,
        }
    }

    /// Returns the index that the follower has reached, if there is news.
    fn reached(progress: &mut BoxStream<'_, Progress>) -> Option<u64> {
        let news = progress.next().now_or_never()?;
        Some(news.unwrap().unwrap().unwrap().unwrap().index)
    }

    /// Returns a stream whose first append, of entry 1, is answered. `ranges` follow it.
    fn start<'a>(route: &'a HeldRoute, ranges: &[(u64, u64)]) -> BoxStream<'a, Progress> {
        let appends: Vec<_> = [(0, 1)].iter().chain(ranges).copied().map(append).collect();
        let mut progress = replicate(route, stream::iter(appends).boxed());
        assert_eq!((reached(&mut progress), route.overlaps()), (None, vec![false]));
        route.answer(0, success(1));
        assert_eq!(reached(&mut progress), Some(1));
        assert_eq!(reached(&mut progress), None);
        progress
    }

    #[tokio::test]
    async fn a_few_appends_overlap_and_their_answers_keep_their_order() {
        let route = HeldRoute::default();
        let mut progress = start(&route, &[(1, 2), (2, 3), (3, 4), (4, 5), (5, 6)]);
        assert_eq!(route.overlaps(), [false, true, true, true]);
        route.answer(1, success(3));
        assert_eq!(reached(&mut progress), None);
        route.answer(0, success(2));
        assert_eq!([(); 3].map(|()| reached(&mut progress)), [Some(2), Some(3), None]);
        assert_eq!(route.overlaps(), [true; 3]);
    }

    #[tokio::test]
    async fn an_answer_does_not_count_for_a_later_append_without_entries() {
        let route = HeldRoute::default();
        let mut progress = start(&route, &[(1, 2), (2, 2)]);
        route.answer(0, success(2));
        assert_eq!(reached(&mut progress), None);
        route.answer(0, success(2));
        assert_eq!(reached(&mut progress), Some(2));
        assert!(progress.next().await.is_none());
    }

    #[tokio::test]
    async fn an_append_that_overtakes_another_is_no_conflict() {
        let route = HeldRoute::default();
        let mut progress = start(&route, &[(1, 2), (2, 3), (3, 4)]);
        route.answer(1, Err(AppendError::Conflict { log_id: LogId::new(LEADER, 2), hint: None }));
        route.answer(0, success(2));
        assert_eq!(reached(&mut progress), Some(2));
        assert!(matches!(progress.next().await, Some(Err(RPCError::Network(_)))));
        assert!(progress.next().await.is_none());
    }

    #[tokio::test]
    async fn nothing_counts_after_an_append_that_was_cut() {
        let route = HeldRoute::default();
        let mut progress = start(&route, &[(1, 3), (3, 4)]);
        route.answer(0, success(2));
        assert_eq!(reached(&mut progress), Some(2));
        assert!(progress.next().await.is_none());
    }

    #[tokio::test]
    async fn only_a_busy_group_delays_commit_positions_and_spare_followers() {
        let route = HeldRoute::default();
        let (mut pipeline, now) = (Pipeline::new(&route, stream::empty().boxed()), Instant::now());
        let mut exchange = |entries: usize, is_spare, at| {
            pipeline.send(append((0, entries as u64)), at);
            let (sent, _) = pipeline.in_flight.pop_front().unwrap();
            let response = Ok(sent.last);
            assert!(pipeline.accept(sent, Ok(Delivery { response, is_spare })).is_some());
            pipeline.pace()
        };
        let due = now + DELAY_MAX;
        for (entries, at) in [(0, now), (1, now + 2 * BUSY_GAP_MAX)] {
            for _ in 1..BUSY_APPENDS_MIN {
                assert_eq!([exchange(1, true, now), exchange(0, true, now)], [Pace::Now; 2]);
            }
            assert_eq!(exchange(1, true, now), Pace::At(due));
            assert_eq!(exchange(1, false, now), Pace::WithEntriesOrAt(due));
            assert_eq!(exchange(CATCH_UP_ENTRIES_MIN, true, now), Pace::WithEntriesOrAt(due));
            assert_eq!(exchange(entries, true, at), Pace::Now);
        }
    }
}
