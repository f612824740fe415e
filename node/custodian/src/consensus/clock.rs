//! Checks each node's clock against the other nodes of its custodian.
//!
//! Budgets and expiries use the entry time, which only officers can lower. A leader that is an hour
//! ahead would age everything.

use super::clock_state::{CLOCK_OFF_MS_MAX, ClockState};
use crate::consensus::internal::to_node;
use crate::consensus::submit::Replica;
use crate::metrics::CLOCK_OFF;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_net::clock::{Reading, agreed_offset, median_offset};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::Arc;
use std::time::{Duration, Instant};

const WAIT_MAX: Duration = Duration::from_secs(1);
/// Once a majority's clocks are this close, further nodes get only [`LATE_WAIT`] to answer.
const AGREED_MS_MAX: u64 = 250;
const LATE_WAIT: Duration = Duration::from_millis(50);
/// The minimum interval between leadership transfers while only one peer answers.
/// Two nodes that disagree cannot tell which clock is wrong.
const HAND_OVER_EVERY: Duration = Duration::from_secs(30);

impl Replica {
    /// Returns the comparison made in `term`. An older one must not admit even a first command.
    pub(crate) fn clock_known(&self, term: u64) -> Option<ClockState> {
        let (compared_in, state) = *self.clock_state.read();
        (compared_in == term).then_some(state)
    }

    pub(crate) fn clock_state(&self) -> ClockState {
        self.clock_state.read().1
    }

    pub(crate) async fn compare_clocks(&self) -> ClockState {
        let term = self.consensus.lead().term;
        let others = self.other_nodes();
        let alone = others.is_empty();
        let (clock, voters) = (&self.clock, self.consensus.voters().len());
        let reading = Reading::new(clock.system_ms());
        let mut replies: FuturesUnordered<_> =
            others.into_iter().map(|n| self.offset_of(n, reading)).collect();
        let (mut offsets, mut wait) = (Vec::<i64>::new(), 2 * WAIT_MAX);
        while let Ok(Some(offset)) = tokio::time::timeout(wait, replies.next()).await {
            offsets.extend(offset);
            // A new leader serves nobody meanwhile, and its predecessor is probably silent.
            let all_agree = offsets.iter().all(|ms| ms.unsigned_abs() <= AGREED_MS_MAX);
            wait = if all_agree && offsets.len() >= (voters / 2).max(1) {
                LATE_WAIT
            } else {
                2 * WAIT_MAX
            };
        }
        let off_ms = median_offset(&offsets).unsigned_abs();
        let state = ClockState { off_ms, peers: offsets.len() };
        offsets.push(0);
        match agreed_offset(&offsets, voters, CLOCK_OFF_MS_MAX) {
            Some(offset) if !alone => clock.set(reading, offset),
            // Without voters, the node has not joined its cluster yet.
            Some(_) if voters == 1 => clock.trust_system(),
            _ => {}
        }
        self.metrics.set(CLOCK_OFF, state.off_ms as f64 / 1e3);
        *self.clock_state.write() = (term, state);
        state
    }

    async fn offset_of(&self, node: u64, reading: Reading) -> Option<i64> {
        reading.offset_ms(self.ask_node(node, to_node::Clock, WAIT_MAX).await.ok()?)
    }
}

struct Comparison {
    replica: Arc<Replica>,
    handed_over: Option<Instant>,
}

pub(crate) fn start(replica: &Arc<Replica>, workers: &Workers) {
    let replica = replica.clone();
    workers.add("compare-clocks").spawn(Comparison { replica, handed_over: None });
}

impl Worker for Comparison {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Self { replica, handed_over } = self;
        let state = replica.compare_clocks().await;
        if replica.consensus.lead().is_leader {
            let due = handed_over.is_none_or(|at| at.elapsed() > HAND_OVER_EVERY);
            if state.out() && (state.peers > 1 || due) {
                *handed_over = Some(Instant::now());
                tracing::error!(
                    off_ms = state.off_ms,
                    "the clock is off its peers' median, so only freezes are accepted; correct it"
                );
                replica.consensus.hand_over().await;
            }
        }
        Ok(Next::After(replica.clock.compare_after()))
    }
}
