//! The worker that reads the stores of all groups from the disk, and stops the node at damage.
//!
//! Otherwise a page that nobody reads could decay on one node after the other.

use crate::network::service::Member;
use crate::network::transfer::blocking;
use crate::space::Space;
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

const START_AFTER: Duration = Duration::from_secs(1);
/// A step reads 4 MiB, so a pass reads at most 16 MiB per second.
const STEP_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a pass is this many times as long as the pass, but at least [`PASS_PAUSE_MIN`].
const PASS_PAUSE_FACTOR: u32 = 9;
const PASS_PAUSE_MIN: Duration = Duration::from_secs(3_600);

struct Scrubber {
    cluster: String,
    members: Vec<Weak<Member>>,
    /// The position in `members`.
    next: usize,
    pass_began: Option<Instant>,
}

pub(crate) fn start(cluster: &str, members: Vec<Weak<Member>>, workers: &Workers) {
    let scrubber = Scrubber { cluster: cluster.into(), members, next: 0, pass_began: None };
    workers.add("scrub-state").start_after(START_AFTER).spawn(scrubber);
}

impl Worker for Scrubber {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let began = *self.pass_began.get_or_insert_with(Instant::now);
        let Some(member) = self.members.get(self.next) else {
            (self.next, self.pass_began) = (0, None);
            metrics::counter!("quorate_state_scrubs_total", "cluster" => self.cluster.clone())
                .increment(1);
            quorate_net::failpoint!("scrub::pause", |_| Ok(Next::After(STEP_PAUSE)));
            return Ok(Next::After(PASS_PAUSE_MIN.max(began.elapsed() * PASS_PAUSE_FACTOR)));
        };
        let Some(reader) = member.upgrade().map(|member| member.group.reader().clone()) else {
            return Ok(Next::Done);
        };
        // A step may commit, and a commit that finds no space ends the node.
        if Space::of(reader.incoming_dir()).is_some_and(Space::is_full) {
            return Err(
                "the disk is full, so the state is not checked for damage; free some space".into(),
            );
        }
        let state = reader.clone();
        let is_finished = blocking(move || Ok(state.scrub()?)).await;
        if reader.report_failure() {
            return Ok(Next::Done);
        }
        // All groups have the same kind of store.
        let Some(is_finished) = is_finished? else { return Ok(Next::Done) };
        self.next += usize::from(is_finished);
        Ok(Next::After(STEP_PAUSE))
    }
}
