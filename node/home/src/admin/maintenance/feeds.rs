//! Polls custodians for their freezes, changed chains, and the health of their nodes.

use crate::context::Context;
use quorate_core::types::CustodianId;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Minimum poll interval. A freeze arrives within a second even without long polling.
const FEED_MS: u64 = 400;
const FEED_WAIT_MS: u64 = 2_000;
/// Every nth poll asks for an immediate answer, to measure the round trip.
const PROMPT_EVERY: u64 = 4;
/// Every nth poll also probes all nodes of the custodian.
const NODES_EVERY: u64 = 8;
/// Timeout for probing one node.
const NODE_WAIT_MS: u64 = 1_000;

/// Starts a polling task for each trusted custodian, including those added later.
///
/// Returns if one of them ends, so that all are restarted.
pub async fn poll_all(cx: Arc<Context>) {
    let (mut polled, mut tasks) = (BTreeSet::new(), tokio::task::JoinSet::new());
    loop {
        for custodian in cx.transport.custodians().into_keys() {
            if polled.insert(custodian.clone()) {
                tasks.spawn(poll_feed(cx.clone(), custodian));
            }
        }
        if !cx.pause(5 * FEED_MS).await || tasks.try_join_next().is_some() {
            return tasks.shutdown().await;
        }
    }
}

async fn poll_feed(cx: Arc<Context>, custodian: CustodianId) {
    let mut turn: u64 = 0;
    let mut seen: u64 = 0;
    loop {
        let since = if turn.is_multiple_of(PROMPT_EVERY) { 0 } else { seen };
        let request = CustodianRequest::Feed { since };
        let asked = cx.clock.mono();
        let next = tokio::time::Instant::now() + Duration::from_millis(FEED_MS);
        let reply = tokio::select! {
            () = cx.stop.cancelled() => return,
            reply = cx.custodians.ask(&custodian, &request, FEED_WAIT_MS) => reply,
        };
        seen = 0;
        match reply {
            Ok(CustodianReply::Feed(feed)) => {
                cx.leases.on_feed(&custodian, &feed);
                cx.custodians.state(&custodian).rolled_back_ms = feed.rolled_back_ms;
                let mut changes = cx.changes.write();
                changes.on_feed(asked, cx.clock.mono(), &custodian, &feed);
                seen = changes.position(&custodian).unwrap_or(feed.position);
            }
            Ok(_) => tracing::warn!(%custodian, "unexpected reply to a feed request"),
            Err(e) => tracing::debug!("feed request failed: {e}"),
        }
        if turn.is_multiple_of(NODES_EVERY) {
            cx.custodians.probe(&custodian, NODE_WAIT_MS).await;
        }
        turn += 1;
        tokio::select! {
            () = cx.stop.cancelled() => return,
            () = cx.poll_feeds.notified() => {}
            () = tokio::time::sleep_until(next) => {}
        }
    }
}
