//! Ends a founding node's [permission to form a cluster](FirstStart), once it has been used.

use super::state::NodeState;
use quorate_deployment::pki::enrolment::FirstStart;
use quorate_net::workers::{Next, Step, WorkResult, Worker};
use std::sync::{Arc, Weak};

const CHECK_EVERY_MS: u64 = 200;

struct EndFirstStart(Weak<NodeState>);

pub(super) fn start(node: &Arc<NodeState>) {
    node.workers.add("end-first-start").spawn(EndFirstStart(Arc::downgrade(node)));
}

impl Worker for EndFirstStart {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Some(node) = self.0.upgrade() else { return Ok(Next::Done) };
        let is_formed = node.cluster.status().groups.iter().all(|group| group.last_applied > 0);
        if !is_formed || node.home().is_some_and(|home| home.awaits_restore()) {
            return Ok(Next::within_ms(CHECK_EVERY_MS));
        }
        FirstStart::end(node.config.node_dir())?;
        Ok(Next::Done)
    }
}
