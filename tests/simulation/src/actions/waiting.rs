//! Waits for the nodes, moves the clocks, and ends what people have caused.

use super::HOME_COPY;
use crate::deployment::{DAY_MS, DRILL, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::machine::now_ms;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::nemesis::RECOVERY_MS;
use quorate_custody::FreezeOrigin;
use quorate_protocol::peer::FreezeScope;

const READY_MS_MAX: u64 = 3 * MINUTE_MS;

/// The lifetime of a device, less a margin.
pub const DEVICE_LIFE_MS: u64 = 28 * DAY_MS;

/// Lets the present faults, freezes and attacks pass, and waits until all nodes are ready.
pub fn calm_down(w: &mut World) -> Option<()> {
    end_incidents(w);
    w.wait_for_calm(RECOVERY_MS / 2);
    w.tell("everybody has waited for the end of the faults");
    wait_until_ready(w)
}

fn first_unready(w: &World) -> Option<String> {
    let nodes =
        w.deployment.nodes.iter().filter(|node| ![HOME_COPY, DRILL].contains(&node.cluster));
    nodes.filter(|node| !w.nemesis.is_broken(node.host)).find_map(|node| {
        let reasons =
            node.inspect(|node| node.not_ready()).unwrap_or(vec!["it does not run".into()]);
        let reason = reasons.first()?;
        Some(format!("{node} is not ready: {reason}"))
    })
}

pub fn wait_until_ready(w: &mut World) -> Option<()> {
    let end_ms = w.uptime_ms() + READY_MS_MAX;
    loop {
        w.run_for(SECOND_MS);
        let Some(what) = first_unready(w) else { return Some(()) };
        if w.uptime_ms() > end_ms && w.calm_ms() > Some(READY_MS_MAX) {
            w.violate(Invariant::Progress, None, what);
            return None;
        }
        w.wait_for_calm(0);
    }
}

pub fn let_hours_pass(w: &mut World, hours: u64) -> Option<()> {
    (now_ms() + hours * HOUR_MS < w.model.devices_renewed_ms + DEVICE_LIFE_MS).then_some(())?;
    w.jump(hours * HOUR_MS);
    w.tell(format!("{hours} hours have passed"));
    Some(())
}

/// Ends the attack of the hostile party, the outages of buckets, and all freezes. Faults go on.
pub fn end_incidents(w: &mut World) {
    let mut replaced = w.model.hostile.take().map_or(vec![], |name| w.deployment.hosts_of(name));
    replaced.retain(|host| !w.deployment.node(*host).is_running());
    if !replaced.is_empty() {
        w.start_nodes(&replaced);
        w.note_disruption(replaced, w.uptime_ms());
    }
    for bucket in std::mem::take(&mut w.model.failed_buckets) {
        std::fs::remove_file(&bucket).unwrap();
        std::fs::rename(bucket.with_extension("down"), bucket).unwrap();
    }
    w.model.freezes.clear();
    if std::mem::take(&mut w.model.may_be_frozen) {
        // A freeze whose command failed may still be on its way.
        w.wait_for_calm(2 * SECOND_MS);
        if w.insist_until(thaw_all, Option::is_none).is_some() {
            w.violate(Invariant::Progress, None, "officers cannot end a freeze");
        }
        w.run_for(5 * SECOND_MS);
    }
}

/// Lists each freeze, with its custodian and the option of `thaw` that names it.
fn freezes(w: &mut World) -> Vec<(&'static str, String)> {
    w.wait_for_stores();
    let of = |custodian| {
        let rows = w.custodian_state(custodian, |kv| quorate_custody::freezes(kv).unwrap());
        rows.into_iter().flatten().filter_map(move |(scope, row)| match (scope, row.origin) {
            (_, FreezeOrigin::Move { .. }) => None,
            (FreezeScope::All, _) => Some((custodian, String::new())),
            (FreezeScope::Chat(chat), _) => Some((custodian, format!("--chat {chat}"))),
        })
    };
    w.custodians().into_iter().flat_map(of).collect()
}

/// Returns a freeze that remains.
fn thaw_all(w: &mut World) -> Option<(&'static str, String)> {
    for (custodian, option) in freezes(w) {
        let reply = w.decide(custodian, format!("thaw {option}"));
        w.tell_result(format!("the officers of {custodian} end a freeze"), &reply);
    }
    freezes(w).pop()
}
