//! The worker that returns the disk space of a group's removed rows.
//!
//! It also removes copies of the state that are out of date. The log needs no help: its size follows
//! that of the state.
//!
//! If the store has failed in the background, the worker stops the node. An idle node would
//! otherwise look healthy until its next write, when the cause may be long gone.

use crate::network::service::Member;
use crate::network::transfer::{blocking, remove_obsolete};
use crate::space::Space;
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause between two rounds, unless the disk is nearly full or the last round returned space.
const ROUND_EVERY: Duration = Duration::from_secs(30);
/// Any pause is at least this many times as long as the round before it.
const PAUSE_FACTOR: u32 = 5;

struct Reclaimer {
    member: Weak<Member>,
    labels: [(&'static str, String); 2],
    /// The earliest start of the next round: on a nearly full disk, and otherwise.
    due: (Instant, Instant),
}

pub(crate) fn start(cluster: &str, member: &Arc<Member>, workers: &Workers) {
    let (id, now) = (member.group.id(), Instant::now());
    let labels = [("cluster", cluster.to_owned()), ("group", id.to_string())];
    let reclaimer = Reclaimer { member: Arc::downgrade(member), labels, due: (now, now) };
    let workers = workers.scope(&format!("group-{id}"));
    workers.add("return-space").start_after(CHECK_EVERY).spawn(reclaimer);
}

impl Worker for Reclaimer {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Some(member) = self.member.upgrade() else { return Ok(Next::Done) };
        let (reader, began) = (member.group.reader().clone(), Instant::now());
        if reader.report_failure() {
            return Ok(Next::Done);
        }
        let space = Space::of(reader.incoming_dir());
        let is_urgent = space.is_some_and(Space::is_low);
        let due = if is_urgent { self.due.0 } else { self.due.1 };
        // A round begins with a commit, and a commit that finds no space ends the node.
        if began < due || space.is_some_and(Space::is_full) {
            return Ok(Next::After(CHECK_EVERY));
        }
        let state = reader.clone();
        let usage = blocking(move || Ok(state.reclaim(is_urgent)?)).await;
        if reader.report_failure() {
            return Ok(Next::Done);
        }
        let usage = usage?;
        let earliest = Instant::now() + began.elapsed() * PAUSE_FACTOR;
        let pause = if usage.returned_bytes > 0 { Duration::ZERO } else { ROUND_EVERY };
        self.due = (earliest, earliest + pause);
        metrics::gauge!("quorate_state_bytes", &self.labels).set(usage.allocated_bytes as f64);
        metrics::gauge!("quorate_state_unused_bytes", &self.labels)
            .set(usage.unused_bytes() as f64);
        metrics::counter!("quorate_state_returned_bytes_total", &self.labels)
            .increment(usage.returned_bytes);
        if reader.has_outdated_copy(is_urgent) {
            // This fails only if the group has ended, which is reported elsewhere.
            let _ = member.group.raft().trigger().snapshot().await;
        }
        if let (Ok(mut incoming), Some(applied)) = (member.incoming.try_lock(), reader.applied()) {
            remove_obsolete(reader.incoming_dir(), &mut incoming, applied.index).await?;
        }
        Ok(Next::After(CHECK_EVERY))
    }
}
