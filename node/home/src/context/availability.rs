//! Refuses requests that this node cannot judge: it is cut off, or does not know the time.

use crate::context::Context;
use crate::error::{Result, no_quorum, not_done};
use crate::shard::{Shard, sleep_ms};
use quorate_home::rows::ShardPhase;
use std::collections::BTreeSet;

/// How long a new request waits for a node that is cut off to reconnect.
const RECONNECT_WAIT_MS: u64 = 500;
const CHECK_EVERY_MS: u64 = 50;

/// Runs `work`, but returns `None` as soon as this node is cut off in all of `shards`.
pub async fn while_connected<T>(shards: &[Shard], work: impl Future<Output = T>) -> Option<T> {
    let cut_off = || shards.iter().all(|shard| shard.group.is_cut_off());
    if cut_off() {
        sleep_ms(RECONNECT_WAIT_MS).await;
    }
    let mut work = std::pin::pin!(work);
    while !cut_off() {
        tokio::select! {
            biased;
            done = &mut work => return Some(done),
            // The block delays making the timer, which most calls never need.
            () = async { sleep_ms(CHECK_EVERY_MS).await } => {}
        }
    }
    None
}

impl Context {
    /// Whether any shard is in this phase, according to this node's own state.
    pub fn has_phase(&self, phase: ShardPhase) -> bool {
        self.shards.iter().any(|shard| shard.phase().is_ok_and(|own| own == phase))
    }

    /// Whether any shard awaits a restore, or has not finished a restore or a recovery.
    pub fn is_restoring(&self) -> bool {
        self.has_phase(ShardPhase::AwaitsRestore) || self.shards.iter().any(Shard::is_restoring)
    }

    pub fn cut_off_reason(&self) -> String {
        let (node, home) = (self.config.node, &self.config.home);
        if self.shards.iter().all(|shard| shard.group.members().voters.is_empty()) {
            return format!(
                "node {node} has joined no cluster of home {home}; if it has run before, mount its data directory. \
                 Add a new node with `quorate cluster add-node`. \
                 For a restore, enrol all new nodes with the tokens of `quorate home move-node --restore`"
            );
        }
        format!("node {node} is cut off from the majority of home {home}; use another node")
    }

    /// Runs `work`, which must write nothing, and fails as soon as this node is cut off.
    pub async fn unless_cut_off<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let done = while_connected(&self.shards, work).await;
        done.unwrap_or_else(|| Err(not_done(self.cut_off_reason())))
    }

    /// Waits for the first comparison, so that no caller is blamed for this clock.
    pub async fn require_checked_clock(&self) -> Result<()> {
        if self.clock.node.checked().is_some() {
            return Ok(());
        }
        let waiting = async { Ok(self.clock.wait_checked().await) };
        let checked = Box::pin(self.unless_cut_off(waiting)).await?;
        checked.map(drop).ok_or_else(|| {
            let policy = &self.current_policy();
            let (answered, silent): (BTreeSet<_>, _) =
                policy.custodians().into_iter().partition(|id| self.custodians.answers(id));
            if policy.satisfied_by(&answered) {
                return not_done("this node has not compared its clock with the custodians yet");
            }
            no_quorum(policy, answered, silent).into()
        })
    }
}
