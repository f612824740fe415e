//! Faults of machines and of the network. All but old disks end at the next repair.

use super::charter::revise_everywhere;
use super::repair::{SKEW_MS_MAX, repair, wait_until_ready};
use crate::deployment::{HOMES, MINUTE_MS, replace_dir};
use crate::machine::now_ms;
use crate::model::{ArchiveState, DiskImage, Misdeed};
use crate::violation::Invariant;
use crate::world::World;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub fn crash(w: &mut World) -> Option<()> {
    let host = w.pick_host().filter(|host| w.deployment.node(*host).is_running())?;
    let cluster = w.deployment.node(host).cluster;
    let hosts = if w.chance(0.2) { w.deployment.hosts_of(cluster) } else { vec![host] };
    let restarts = w.chance(0.5);
    for host in hosts {
        w.deployment.crash(host);
        w.tell(format!(
            "{} crashes{}",
            w.deployment.node(host),
            if restarts { " and restarts" } else { "" }
        ));
        if restarts {
            w.deployment.start(host);
        }
    }
    Some(())
}

/// Stops one or two custodians for a while. The home's status must not count them as available.
pub fn outage(w: &mut World) -> Option<()> {
    let stopped = BTreeSet::from([w.pick_custodian()?, w.pick_custodian()?]);
    let mut hosts = Vec::from_iter(stopped.iter().flat_map(|name| w.deployment.hosts_of(name)));
    hosts.retain(|host| w.deployment.node(*host).is_running());
    hosts.iter().for_each(|host| w.deployment.crash(*host));
    w.deployment.run_for(MINUTE_MS / 2);
    let home = w.pick_any_home();
    let status = w.at_home(home, "status").json_lines().find(|line| line["clusters"].is_array());
    let clusters = status.iter().flat_map(|status| status["clusters"].as_array()).flatten();
    for name in stopped {
        w.tell(format!("{name} was stopped for 30 s"));
        if let Some(shown) = clusters.clone().find(|cluster| cluster["name"] == name)
            && (shown["available"] == true || shown["state"] == "ok")
        {
            let what = format!("the status shows the stopped custodian {name} as working");
            w.violate(Invariant::VisibleFailure, None, what);
        }
    }
    hosts.into_iter().for_each(|host| w.deployment.start(host));
    Some(())
}

/// Interrupts the next action, or the background work of the last one.
pub fn crash_during_next(w: &mut World) -> Option<()> {
    let host = w.pick_host().filter(|host| w.deployment.node(*host).is_running())?;
    let after_ms = w.pick(30..300)?;
    w.deployment.planned_crashes.push((now_ms() + after_ms, host));
    w.tell(format!("{} will crash in {after_ms} ms", w.deployment.node(host)));
    Some(())
}

pub fn partition(w: &mut World) -> Option<()> {
    let host = w.pick_host()?;
    let node = w.deployment.node(host).to_string();
    let cluster = w.deployment.node(host).cluster;
    let (side, other_side, what) = if w.chance(0.5) {
        let others = w.deployment.nodes.iter().map(|node| node.host).filter(|other| *other != host);
        (vec![host], others.collect(), format!("{node} to all other nodes"))
    } else {
        let other = w.pick_custodian().filter(|other| *other != cluster)?;
        (
            w.deployment.hosts_of(cluster),
            w.deployment.hosts_of(other),
            format!("{cluster} to {other}"),
        )
    };
    let is_one_way = w.chance(0.25);
    for (from, to) in side.iter().flat_map(|from| other_side.iter().map(move |to| (*from, *to))) {
        w.deployment.machines.cut(from, to);
        if !is_one_way {
            w.deployment.machines.cut(to, from);
        }
    }
    w.tell(format!("no packet passes from {what}{}", if is_one_way { "" } else { ", or back" }));
    Some(())
}

pub fn delay(w: &mut World) -> Option<()> {
    let (host, ms) = (w.pick_host()?, w.pick([50, 100, 200, 300])?);
    w.deployment.machines.delay(host.site, ms);
    w.tell(format!("packets to and from {} take {ms} ms", w.deployment.node(host).cluster));
    Some(())
}

pub fn wrong_clock(w: &mut World) -> Option<()> {
    let (host, ms) = (w.pick_host()?, w.pick([MINUTE_MS / 2, 5 * MINUTE_MS, SKEW_MS_MAX])?);
    let (sign, direction) = w.pick([(1, "ahead"), (-1, "behind")])?;
    w.deployment.machines.skews_ms.insert(host, sign * ms as i64);
    w.tell(format!("the clock of {} is {} s {direction}", w.deployment.node(host), ms / 1000));
    Some(())
}

/// Takes a snapshot of a running cluster's disks, as a hosting provider can.
pub fn copy_disks(w: &mut World) -> Option<()> {
    let cluster = if w.chance(0.6) { w.pick_any_home() } else { w.pick_custodian()? };
    copy_disks_of(w, cluster)
}

pub fn copy_disks_of(w: &mut World, cluster: &'static str) -> Option<()> {
    let log_size = if HOMES.contains(&cluster) { None } else { log_size(w, cluster) };
    let image = DiskImage { cluster, dir: w.new_name("image"), taken_ms: now_ms(), log_size };
    for (node_dir, copy) in node_dirs(w, &image) {
        replace_dir(&node_dir, &copy);
    }
    w.tell(format!("the disks of {cluster} are copied to {}", image.dir));
    w.model.images.push(image);
    Some(())
}

pub(super) fn log_size(w: &World, custodian: &str) -> Option<u64> {
    w.deployment.custodian_state(custodian, |kv| quorate_log::Log::load(kv).unwrap().size())
}

/// Pairs the directory of each node with its place in `image`.
fn node_dirs(w: &World, image: &DiskImage) -> Vec<(PathBuf, PathBuf)> {
    let nodes = w.deployment.nodes.iter().filter(|node| node.cluster == image.cluster);
    nodes.map(|node| (node.dir.clone(), Path::new(&image.dir).join(node.id.to_string()))).collect()
}

/// Crashes a cluster and gives it the data of `image`. It stays down.
pub fn put_back(w: &mut World, image: &DiskImage) {
    w.deployment.hosts_of(image.cluster).into_iter().for_each(|host| w.deployment.crash(host));
    for (node_dir, copy) in node_dirs(w, image) {
        replace_dir(&copy.join("data"), &node_dir.join("data"));
    }
    w.tell(format!("{} gets the old disks of {}", image.cluster, image.dir));
}

/// Rolls a custodian back, and has all officers accept the loss as the runbook says.
pub fn old_custodian_disks(w: &mut World) -> Option<()> {
    let image = w.model.images.iter().rfind(|image| !HOMES.contains(&image.cluster))?.clone();
    let custodian = image.cluster;
    (w.model.damaged_custodian.is_none() && w.model.replacement.is_none()).then_some(())?;
    repair(w);
    w.check_releases_are_logged();
    let cosigned_size = log_size(w, custodian);
    // Without a loss, officers have nothing to accept. An audit would rightly report their decision.
    (image.log_size < cosigned_size).then_some(())?;
    w.model.damaged_custodian = Some(custodian);
    w.model.incidents.insert("a custodian got old disks");
    w.model.expected_findings.extend(["margin_lost", "destroyed_without_successor"]);
    w.model.expected_accusations.extend(ROLLBACK_FINDINGS.map(|code| (code, custodian)));
    w.model.forget_misdeeds_of(custodian);
    w.model.archives.entry(custodian).and_modify(|state| *state = ArchiveState::Unsure);
    // Witnesses cosign the newest entries meanwhile.
    w.deployment.run_for(MINUTE_MS / 4);
    put_back(w, &image);
    w.deployment.hosts_of(custodian).into_iter().for_each(|host| w.deployment.start(host));
    w.deployment.run_for(MINUTE_MS / 2);
    for at in [custodian].into_iter().chain(w.custodians().into_iter().filter(|c| *c != custodian))
    {
        let checkpoint = w.insist(|w| w.quorate(format!("log checkpoint {custodian}")));
        let Some((size, root)) = checkpoint.field("size").zip(checkpoint.field("root")) else {
            let what = format!("{custodian} shows no checkpoint: {}", checkpoint.last_line());
            w.violate(Invariant::Progress, None, what);
            return None;
        };
        if at == custodian && size.parse().ok() < cosigned_size {
            let (what, code) = (format!("{custodian} lost entries"), Some("log_rolled_back"));
            w.model.misdeeds.push(Misdeed { what, code, whom: vec![custodian], due_ms: now_ms() });
        }
        let reply = w.decide(at, format!("accept-checkpoint {custodian} {size} {root}"));
        w.tell_result(format!("the officers of {at} accept the log of {custodian}"), &reply);
    }
    wait_until_ready(w);
    // The old disks may be from before the auditor's admission.
    w.model.auditor_admitted_ms = 0;
    w.model.charters.in_effect.remove(custodian);
    if w.model.charters.newest().revision > 1 {
        // The signatures of the revisions that it has lost may have expired.
        revise_everywhere(w, "")?;
    }
    Some(())
}

/// What an audit rightly says about a custodian that has lost entries and shares.
const ROLLBACK_FINDINGS: [&str; 5] = [
    "log_rolled_back",
    "log_rewritten",
    "receipt_contradicted",
    "receipt_unproven",
    "deletion_overdue",
];
