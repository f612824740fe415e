//! Polls custodians for their freezes, holds, changed chains, and the health of their nodes.

use crate::context::{Context, CustodianStanding};
use quorate_core::types::CustodianId;
use quorate_home::rollbacks::Rollbacks;
use quorate_net::workers::{Next, Signal, Step, WorkResult, Worker, Workers};
use quorate_protocol::peer::to_custodian;
use std::sync::Arc;
use std::time::Duration;

/// Minimum poll interval. A freeze arrives within a second even without long polling.
const FEED_MS: u64 = 400;
const FEED_WAIT_MS: u64 = 2_000;
/// Every nth poll asks for an immediate answer, to measure the round trip.
const PROMPT_EVERY: u64 = 4;
/// Every nth poll also asks for the custodian's programs.
const NODES_EVERY: u64 = 8;
/// Timeout for probing one node.
const NODE_WAIT_MS: u64 = 1_000;

struct FeedPoller {
    cx: Arc<Context>,
    custodian: CustodianId,
    /// Raised when the condition of its nodes may have changed.
    check_nodes: Signal,
    /// Raised when it is time to ask which programs its nodes run.
    fetch_programs: Signal,
    rollbacks: Rollbacks,
    turn: u64,
    /// The position of the latest feed, or 0 after a failure.
    seen: u64,
    /// The standing and the number of closed accounts that other workers were last told of.
    reported: Option<(CustodianStanding, u64)>,
}

pub fn start(cx: &Arc<Context>, custodian: CustodianId, workers: &Workers) {
    let (check_nodes, fetch_programs) = (Signal::default(), Signal::default());
    // Separate workers send these requests, so that a slow reply cannot delay news of a freeze.
    let worker = workers.add("check-custodian").woken_by([check_nodes.wakeup(0)]);
    worker.spawn_fn(&(cx.clone(), custodian.clone()), |(cx, custodian)| async move {
        cx.custodians.check_nodes(&custodian, NODE_WAIT_MS).await;
        Ok(Next::Idle)
    });
    let worker = workers.add("fetch-programs").woken_by([fetch_programs.wakeup(0)]);
    worker.spawn_fn(&(cx.clone(), custodian.clone()), |(cx, custodian)| async move {
        cx.custodians.probe(&custodian, NODE_WAIT_MS).await;
        Ok(Next::Idle)
    });
    let worker = workers.add("poll-feed").woken_by([cx.poll_feeds.wakeup(0)]);
    let poller = FeedPoller {
        cx: cx.clone(),
        custodian,
        check_nodes,
        fetch_programs,
        rollbacks: Rollbacks::default(),
        turn: 0,
        seen: 0,
        reported: None,
    };
    worker.backoff_max(Duration::from_millis(FEED_MS)).spawn(poller);
}

impl Worker for FeedPoller {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let asked = self.cx.clock.mono();
        let polled = self.poll(asked).await;
        let Self { cx, custodian, check_nodes, fetch_programs, turn, reported, .. } = self;
        if !cx.custodians.answers(custodian) {
            cx.custodians.state(custodian).observed.forget_withheld();
        }
        if polled.is_err() {
            check_nodes.raise();
        }
        let closed_accounts = cx.changes.read().closed_accounts(custodian);
        let news = Some((cx.standing(custodian), closed_accounts));
        if *reported != news {
            *reported = news;
            cx.custodian_news.raise();
            check_nodes.raise();
        }
        if turn.is_multiple_of(NODES_EVERY) {
            fetch_programs.raise();
        }
        *turn += 1;
        polled.map(|()| Next::within_ms((asked + FEED_MS).saturating_sub(cx.clock.mono())))
    }
}

impl FeedPoller {
    async fn poll(&mut self, asked: u64) -> WorkResult<()> {
        let (cx, custodian, seen) = (&self.cx, &self.custodian, std::mem::take(&mut self.seen));
        let since = if self.turn.is_multiple_of(PROMPT_EVERY) { 0 } else { seen };
        let request = to_custodian::Feed { since };
        let feed = cx.custodians.ask(custodian, request, FEED_WAIT_MS).await?;
        cx.leases.on_feed(custodian, &feed);
        cx.custodians.state(custodian).rolled_back_ms =
            self.rollbacks.admit(asked, feed.rolled_back_ms);
        cx.custodians.state(custodian).has_feed = true;
        if cx.custodians.state(custodian).holds.as_deref() != Some(&feed.holds) {
            cx.custodians.state(custodian).holds = Some(Arc::new(feed.holds.clone()));
            cx.custodian_news.raise();
        }
        let mut changes = cx.changes.write();
        changes.on_feed(asked, cx.clock.mono(), custodian, &feed);
        self.seen = changes.position(custodian).unwrap_or(feed.position);
        Ok(())
    }
}
