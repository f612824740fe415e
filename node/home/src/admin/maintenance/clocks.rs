//! Compares this node's clock with the custodians', and repairs entry times that ran ahead.
//!
//! A node uses the time that a majority of the custodians agree on, and advances it by its
//! monotonic clock, because the system clock can jump between two comparisons. Rows are deleted for
//! their age only up to a time that both the leader's system clock and most custodians confirm. So
//! custodians can move a home's time, but cannot make it delete receipts early.

use crate::context::custodians::custodian_node;
use crate::context::{Context, LedShard};
use crate::error::Result;
use crate::shard::{CLOCK_OFF_MS_MAX, Shard};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_core::types::CustodianId;
use quorate_home::rows::table;
use quorate_home::{Command, read};
use quorate_net::clock::{ANSWER_WAIT_MAX, Reading, agreed_offset, median_offset};
use quorate_net::peer::{PeerTarget, services};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::{join_few, system_rng};
use rand::seq::IteratorRandom;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long a clock must be right before its node leads again. It may be jumping back and forth.
const PROBATION_MS: u64 = 15_000;
/// Corrected clocks can differ by this much, so an entry time that is less ahead is left alone.
const AHEAD_MS_MAX: u64 = 2_000;
const CHECK_ENTRY_TIME_MS: u64 = 1_000;

struct Comparison {
    cx: Arc<Context>,
    wrong_until: u64,
}

pub fn start(cx: &Arc<Context>, workers: &Workers) {
    workers.add("compare-clocks").spawn(Comparison { cx: cx.clone(), wrong_until: 0 });
}

impl Worker for Comparison {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let cx = &self.cx;
        compare(cx).await;
        let now = cx.clock.mono();
        if let Some(warning) = cx.clock.warning() {
            if now >= self.wrong_until {
                tracing::error!("node {}: {warning}", cx.config.node);
            }
            self.wrong_until = now + PROBATION_MS;
        }
        for shard in &cx.shards {
            shard.group.avoid_leading(now < self.wrong_until);
        }
        Ok(Next::After(cx.clock.node.compare_after()))
    }
}

async fn compare(cx: &Context) {
    let (clock, policy) = (&cx.clock.node, &cx.current_policy());
    let reading = Reading::new(clock.system_ms());
    let mut answers: FuturesUnordered<_> =
        policy.custodians().into_iter().map(|id| ask_custodian(cx, id, reading)).collect();
    let count = answers.len();
    let (mut answered, mut offsets, mut agreed) = (BTreeSet::new(), Vec::new(), None);
    while let Some(answer) = answers.next().await {
        let Some((id, offset)) = answer else { continue };
        answered.insert(id);
        offsets.push(offset);
        agreed = agreed_offset(&offsets, count, CLOCK_OFF_MS_MAX);
        // Requests wait for the first result, so a silent custodian must not delay it.
        if let (Some(offset), None) = (agreed, clock.checked()) {
            clock.set(reading, offset);
        }
    }
    if let Some(offset) = agreed {
        clock.set(reading, offset);
        metrics::gauge!("quorate_home_clock_off_seconds", "node" => cx.config.node.to_string())
            .set(offset.unsigned_abs() as f64 / 1e3);
    } else if clock.checked().is_none() && policy.satisfied_by(&answered) {
        // These custodians can open keys, so the node has to serve. Its own clock gets a vote.
        offsets.push(0);
        clock.set(reading, median_offset(&offsets));
    }
    *cx.clock.offset_ms.lock() = agreed;
}

async fn ask_custodian(
    cx: &Context,
    id: CustodianId,
    reading: Reading,
) -> Option<(CustodianId, i64)> {
    let descriptor = cx.custodians.descriptor(&id).ok()?;
    let leader = cx.custodians.state(&id).leader;
    let node = leader.or_else(|| descriptor.endpoints.keys().copied().choose(&mut system_rng()))?;
    let offset = offset_of(cx, custodian_node(&id, node), reading).await?;
    Some((id, offset))
}

async fn offset_of(cx: &Context, peer: PeerTarget, reading: Reading) -> Option<i64> {
    let reply =
        cx.transport.call(&peer, services::CLOCK, Vec::new(), ANSWER_WAIT_MAX).await.ok()?;
    reading.offset_ms(u64::from_be_bytes(reply.try_into().ok()?))
}

/// Returns how far a shard's entry time is in the future, if it is.
pub fn entry_time_ahead_ms(cx: &Context, shard: &Shard) -> Result<Option<u64>> {
    let entry_ms = shard.view(read::meta)?.time_ms;
    let ahead_ms = cx.clock.node.checked().map(|now| entry_ms.saturating_sub(now));
    Ok(ahead_ms.filter(|ms| *ms > AHEAD_MS_MAX))
}

pub fn start_repair(led: &LedShard, workers: &Workers) {
    let changes = led.1.group.signals().tables(&[table::META.id], CHECK_ENTRY_TIME_MS);
    workers.add("repair-entry-time").woken_by(changes).spawn_fn(led, repair_entry_time);
}

/// Sets the entry time back if it is ahead and all voters agree.
async fn repair_entry_time((cx, shard): LedShard) -> WorkResult {
    let Some(ahead_ms) = entry_time_ahead_ms(&cx, &shard)? else {
        return Ok(Next::poll_if(cx.clock.undisputed().is_none(), CHECK_ENTRY_TIME_MS));
    };
    if let Some(now) = cx.clock.undisputed()
        && voters_agree(&cx, &shard, Reading::new(now)).await
    {
        shard.propose(Command::SetTimeBack).await?;
        tracing::warn!(shard = shard.number, ahead_ms, "set the entry time back");
    }
    Ok(Next::after_ms(CHECK_ENTRY_TIME_MS))
}

async fn voters_agree(cx: &Context, shard: &Shard, reading: Reading) -> bool {
    let others = shard.group.members().voters.into_iter().filter(|node| *node != cx.config.node);
    let offsets = join_few(others.map(|node| offset_of(cx, cx.peer(node), reading))).await;
    offsets.iter().all(|offset| offset.is_some_and(|ms| ms.unsigned_abs() <= AHEAD_MS_MAX))
}
