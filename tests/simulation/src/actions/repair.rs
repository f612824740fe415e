//! Ends all faults, moves the clocks, and waits until the nodes serve again.

use super::HOME_COPY;
use crate::deployment::{DAY_MS, Deployment, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::machine::now_ms;
use crate::violation::Invariant;
use crate::world::World;
use quorate_custody::FreezeOrigin;
use quorate_protocol::peer::FreezeScope;

pub const SKEW_MS_MAX: u64 = 2 * HOUR_MS;

const READY_MS_MAX: u64 = 3 * MINUTE_MS;

/// Lifetimes, less a margin.
const DEVICE_LIFE_MS: u64 = 28 * DAY_MS;

/// Returns whether any node was down.
pub(super) fn start_nodes(w: &mut World) -> bool {
    let down = w.deployment.nodes.iter().filter(|node| !node.is_running());
    let down = Vec::from_iter(down.map(|node| node.host));
    down.iter().for_each(|host| w.deployment.start(*host));
    !down.is_empty()
}

/// Returns whether any bucket was down.
fn repair_buckets(w: &mut World) -> bool {
    let failed = std::mem::take(&mut w.model.failed_buckets);
    for bucket in &failed {
        std::fs::remove_file(bucket).unwrap();
        std::fs::rename(bucket.with_extension("down"), bucket).unwrap();
    }
    !failed.is_empty()
}

fn first_unready(deployment: &Deployment) -> Option<String> {
    let mut nodes = deployment.nodes.iter().filter(|node| node.cluster != HOME_COPY);
    nodes.find_map(|node| {
        let reasons =
            node.inspect(|node| node.not_ready()).unwrap_or(vec!["it does not run".into()]);
        let reason = reasons.first()?;
        Some(format!("{node} is not ready: {reason}"))
    })
}

pub fn wait_until_ready(w: &mut World) -> Option<()> {
    let end_ms = now_ms() + READY_MS_MAX;
    loop {
        w.deployment.run_for(SECOND_MS);
        let Some(what) = first_unready(&w.deployment) else { return Some(()) };
        if now_ms() > end_ms {
            w.violate(Invariant::Progress, None, what);
            return None;
        }
    }
}

pub fn let_hours_pass(w: &mut World, hours: u64) -> Option<()> {
    (now_ms() + hours * HOUR_MS < w.model.devices_renewed_ms + DEVICE_LIFE_MS).then_some(())?;
    // Requests that are on their way time out, and their answers are lost.
    w.model.expected_findings.insert("release_without_receipt");
    jump(w, hours * HOUR_MS);
    w.tell(format!("{hours} hours have passed"));
    Some(())
}

/// Moves all clocks, and lets the nodes notice that their connections and leaders are stale.
pub(super) fn jump(w: &mut World, ms: u64) {
    w.deployment.machines.jump(ms);
    w.deployment.run_for(5 * SECOND_MS);
}

/// Ends all faults, freezes and attacks, and waits until all nodes are ready.
pub fn repair(w: &mut World) -> Option<()> {
    w.model.hostile = None;
    w.deployment.planned_crashes.clear();
    let mut was_faulty = start_nodes(w) | w.deployment.machines.repair_network();
    was_faulty |= repair_buckets(w);
    if !std::mem::take(&mut w.deployment.machines.skews_ms).is_empty() {
        // The time of a log never goes back, so the true time must pass the wrong one.
        jump(w, SKEW_MS_MAX + MINUTE_MS);
        was_faulty = true;
    }
    if was_faulty || w.deployment.has_ended_a_node {
        // A lost answer leaves a log entry without a receipt.
        w.model.expected_findings.insert("release_without_receipt");
    }
    if was_faulty {
        w.tell("all faults end");
        w.deployment.run_for(5 * SECOND_MS);
    }
    wait_until_ready(w)?;
    w.model.chats.iter_mut().for_each(|chat| chat.may_be_cleared = false);
    (thaw_all(w) || was_faulty).then_some(())
}

/// Returns whether anything was frozen. A freeze whose command failed may be in force, too.
fn thaw_all(w: &mut World) -> bool {
    w.model.freezes.clear();
    let mut was_frozen = false;
    for custodian in w.custodians() {
        let freezes =
            w.deployment.custodian_state(custodian, |kv| quorate_custody::freezes(kv).unwrap());
        for (scope, row) in freezes.unwrap_or_default() {
            let option = match (scope, row.origin) {
                (_, FreezeOrigin::Move { .. }) => continue,
                (FreezeScope::All, _) => String::new(),
                (FreezeScope::Chat(chat), _) => format!("--chat {chat}"),
            };
            let reply = w.decide(custodian, format!("thaw {option}"));
            w.tell_result(format!("the officers of {custodian} end a freeze"), &reply);
            was_frozen = true;
        }
    }
    if was_frozen {
        w.deployment.run_for(5 * SECOND_MS);
    }
    was_frozen
}
