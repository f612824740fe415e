//! Tells a home's shards what kind of [first start](FirstStart) this is, and ends that permission.

use super::state::NodeState;
use quorate_core::types::table;
use quorate_deployment::pki::enrolment::FirstStart;
use quorate_net::workers::{Next, Step, WorkResult, Worker};
use std::sync::{Arc, Weak};

const CHECK_EVERY_MS: u64 = 200;
/// A home is not ready until this worker has told its shards.
const FORMING_CHECK_EVERY_MS: u64 = 50;

struct EndFirstStart(Weak<NodeState>, FirstStart);

pub(super) fn start(node: &Arc<NodeState>, kind: FirstStart) {
    node.workers.add("end-first-start").spawn(EndFirstStart(Arc::downgrade(node), kind));
}

impl Worker for EndFirstStart {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Some(node) = self.0.upgrade() else { return Ok(Next::Done) };
        if node.cluster.status().groups.iter().any(|group| group.last_applied == 0) {
            return Ok(Next::within_ms(FORMING_CHECK_EVERY_MS));
        }
        if let Some(home) = node.home() {
            // Otherwise the first users, or a restore, would write the formats of the level before.
            for group in node.cluster.groups() {
                if group.view(table::level)?? < group.feature_level() {
                    return Ok(Next::within_ms(FORMING_CHECK_EVERY_MS));
                }
            }
            let is_for_restore = self.1 == FirstStart::Restore;
            home.found(is_for_restore).await?;
            // Until then, an operator can empty the nodes, and restore another backup.
            if is_for_restore && home.awaits_restore() {
                return Ok(Next::within_ms(CHECK_EVERY_MS));
            }
        }
        FirstStart::end(node.config.node_dir())?;
        Ok(Next::Done)
    }
}
