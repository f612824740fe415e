//! Records when a home node drops receipts, as it does when it reaches no leader of their shard.

use crate::cluster::{Cluster, health};
use crate::machine::Ticker;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const EVERY: Duration = Duration::from_millis(500);

/// Returns a node's id, which changes when it is replaced, and its count of dropped receipts.
fn sample(at: SocketAddr) -> Option<(u64, u64)> {
    let (_, page) = health::get(at, "/metrics").ok()?;
    let info = page.lines().find(|line| line.starts_with("quorate_build_info"))?;
    let id = info.split_once("node=\"")?.1.split('"').next()?.parse().ok()?;
    Some((id, health::sum_of(&page, "quorate_home_receipts_dropped_total", "") as u64))
}

/// Polls each home node for the record `dropped-receipts`. Times are relative to `start`.
pub fn watch(cluster: &Cluster, start: Instant) -> Vec<Ticker<Vec<Value>>> {
    let watch_node = |at: usize| {
        let (plane, mut last) = (cluster.nodes[at].place.health, 0);
        Ticker::start(EVERY, move |lines: &mut Vec<Value>| {
            let Some((node, count)) = sample(plane) else { return };
            if count > std::mem::replace(&mut last, count) {
                lines.push(json!({"node": node, "at_ms": start.elapsed().as_millis() as u64}));
            }
        })
    };
    cluster.home().into_iter().map(watch_node).collect()
}
