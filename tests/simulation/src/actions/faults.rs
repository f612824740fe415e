//! Faults that are steps of their own: long ones, those for scripts, and old disks.

use super::charter::revise_everywhere;
use super::waiting::{end_incidents, wait_until_ready};
use crate::deployment::{HOMES, HOUR_MS, MINUTE_MS, SECOND_MS, files_in, replace_dir};
use crate::machine::{Death, now_ms};
use crate::model::{ArchiveState, Citation, DiskImage, Misdeed};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::nemesis::{Effect, Fault, RECOVERY_MS};
use quorate_log::Event;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Kills a node or a cluster, which restarts at once or stays down for many steps.
pub fn crash(w: &mut World) -> Option<()> {
    let host = w.pick_host().filter(|host| w.deployment.node(*host).is_running())?;
    let cluster = w.deployment.node(host).cluster;
    let hosts = if w.chance(0.2) { w.deployment.hosts_of(cluster) } else { vec![host] };
    let down_ms = if w.chance(0.5) { 0 } else { MINUTE_MS };
    w.inject(Fault::new(Effect::Down(Death::Kill), hosts, down_ms));
    Some(())
}

/// Stops one or two custodians for a while. The home's status must not count them as available.
pub fn outage(w: &mut World) -> Option<()> {
    let stopped = BTreeSet::from([w.pick_custodian()?, w.pick_custodian()?]);
    let hosts = Vec::from_iter(stopped.iter().flat_map(|name| w.deployment.hosts_of(name)));
    let home = w.pick_any_home();
    let status = w.during(Effect::Down(Death::Kill), hosts, |w| {
        w.run_for(MINUTE_MS / 2);
        // A node of the home that has just been paused knows nothing new.
        w.wait_for_calm(RECOVERY_MS);
        w.at_home(home, "status").json_lines().find(|line| line["clusters"].is_array())
    });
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
    Some(())
}

/// Cuts the power of all machines at once.
pub fn power_cut(w: &mut World) -> Option<()> {
    w.inject(Fault::new(Effect::Down(Death::PowerCut), w.all_hosts(), SECOND_MS));
    wait_until_ready(w)
}

/// Sets all clocks of a custodian ahead, while it writes a log entry.
pub fn clock_ahead(w: &mut World) -> Option<()> {
    let custodian = w.pick_custodian()?;
    let (effect, hosts) =
        (Effect::Clock { skew_ms: HOUR_MS as i64 }, w.deployment.hosts_of(custodian));
    w.during(effect, hosts, |w| {
        w.run_for(RECOVERY_MS);
        super::users::create_chat(w)
    })
}

/// Changes a chat's id in all pages of one of its home's nodes.
pub fn damage_pages(w: &mut World) -> Option<()> {
    let chat = w.pick_chat()?;
    let host = w.deployment.hosts_of(w.home_of(chat)).pop().filter(|host| w.can_rot(*host))?;
    let id: quorate_core::types::ChatId = w.chat_id(chat).parse().unwrap();
    w.deployment.stop(host);
    for path in files_in(&w.deployment.node(host).dir).iter().filter(|p| p.ends_with("state.redb"))
    {
        let mut bytes = std::fs::read(path).unwrap();
        for end in 1..=bytes.len() {
            bytes[end - 1] ^= u8::from(bytes[..end].ends_with(&id.0));
        }
        std::fs::write(path, bytes).unwrap();
    }
    w.nemesis.rotten = Some((host, false));
    w.tell(format!("pages of {} change", w.deployment.node(host)));
    w.deployment.start(host);
    wait_until_ready(w)
}

/// Takes a snapshot of a running cluster's disks, as a hosting provider can.
pub fn copy_disks(w: &mut World) -> Option<()> {
    let cluster = if w.chance(0.6) { w.pick_any_home() } else { w.pick_custodian()? };
    copy_disks_of(w, cluster)
}

pub fn copy_disks_of(w: &mut World, cluster: &'static str) -> Option<()> {
    w.nemesis.rotten.is_none().then_some(())?;
    let log_size = if HOMES.contains(&cluster) { None } else { Some(log_size(w, cluster)?) };
    let image = DiskImage {
        cluster,
        dir: w.new_name("image"),
        taken_ms: now_ms(),
        taken_uptime_ms: w.uptime_ms(),
        has_moved: w.model.replacement.as_ref().is_some_and(|r| !r.moving.contains(cluster)),
        log_size,
    };
    for (node_dir, copy) in node_dirs(w, &image) {
        replace_dir(&node_dir, &copy);
    }
    w.tell(format!("the disks of {cluster} are copied to {}", image.dir));
    w.model.images.push(image);
    Some(())
}

pub(super) fn log_size(w: &World, custodian: &str) -> Option<u64> {
    w.custodian_state(custodian, |kv| quorate_log::Log::load(kv).unwrap().size())
}

/// Pairs the directory of each node with its place in `image`.
fn node_dirs(w: &World, image: &DiskImage) -> Vec<(PathBuf, PathBuf)> {
    let nodes = w.deployment.nodes.iter().filter(|node| node.cluster == image.cluster);
    nodes.map(|node| (node.dir.clone(), Path::new(&image.dir).join(node.id.to_string()))).collect()
}

/// Crashes a cluster and starts it with the data of `image`.
pub fn put_back(w: &mut World, image: &DiskImage) {
    let hosts = w.deployment.hosts_of(image.cluster);
    hosts.iter().for_each(|host| w.deployment.crash(*host));
    for (node_dir, copy) in node_dirs(w, image) {
        replace_dir(&copy.join("data"), &node_dir.join("data"));
    }
    w.nemesis.rotten.take_if(|(host, _)| hosts.contains(host));
    w.start_nodes(&hosts);
    w.note_disruption(hosts, w.uptime_ms());
    w.tell(format!("{} gets the old disks of {}", image.cluster, image.dir));
}

/// Rolls a custodian back, and has all officers accept the loss as the runbook says.
pub fn old_custodian_disks(w: &mut World) -> Option<()> {
    let image = w.model.images.iter().rfind(|image| !HOMES.contains(&image.cluster))?.clone();
    let custodian = image.cluster;
    (w.model.damaged_custodian.is_none() && w.model.replacement.is_none()).then_some(())?;
    end_incidents(w);
    w.check_releases_are_logged();
    let cosigned_size = log_size(w, custodian);
    // Without a loss, officers have nothing to accept. An audit would rightly report their decision.
    (image.log_size < cosigned_size).then_some(())?;
    w.model.damaged_custodian = Some(custodian);
    w.model.incidents.insert("a custodian got old disks");
    w.model.forget_misdeeds_of(custodian);
    w.model.archives.entry(custodian).and_modify(|state| *state = ArchiveState::Unsure);
    // Witnesses cosign the newest entries meanwhile, and the other custodians get all their shares.
    w.run_for(MINUTE_MS / 4);
    w.wait_for_calm(MINUTE_MS / 2);
    w.copy_new_entries();
    let (kept, had) = (image.log_size?, w.logs.size(custodian));
    put_back(w, &image);
    let lost = w.logs.entries.get_mut(custodian)?.split_off(&kept);
    let keys = lost.values().flat_map(|seen| &seen.entry.keys).map(|line| line.key);
    w.excuse(
        &["destroyed_without_successor"],
        Citation::Successors(custodian, keys.clone().collect()),
    );
    w.excuse(
        &["margin_lost", "destroyed_without_successor", "deletion_overdue"],
        Citation::Keys(keys.collect()),
    );
    w.excuse(
        &[
            "receipt_contradicted",
            "receipt_unproven",
            "possession_unrecorded",
            "drill_contradicted",
            "result_contradicted",
        ],
        Citation::Entries(custodian, kept..had),
    );
    // Its old shares are back, until somebody refreshes them. That finding names no key.
    if lost.values().any(|seen| matches!(seen.entry.event, Event::MoveRetire { .. })) {
        let period = image.taken_ms - SECOND_MS..now_ms();
        w.excuse(&["deletion_overdue"], Citation::Time(custodian, period));
    }
    w.excuse(&["log_rewritten"], Citation::Checkpoint(custodian, kept + 1..had + 1));
    w.run_for(MINUTE_MS / 2);
    for at in [custodian].into_iter().chain(w.custodians().into_iter().filter(|c| *c != custodian))
    {
        let first = w.logs.size(at);
        let reply = w.insist(|w| {
            let checkpoint = w.quorate(format!("log checkpoint {custodian}"));
            let Some((size, root)) = checkpoint.field("size").zip(checkpoint.field("root")) else {
                return checkpoint;
            };
            w.decide(at, format!("accept-checkpoint {custodian} {size} {root}"))
        });
        w.tell_result(format!("the officers of {at} accept the log of {custodian}"), &reply);
        // Officers who get no answer decide again, and an audit reports each further decision.
        w.wait_for_stores();
        w.copy_new_entries();
        let is_decision = |event: &Event| matches!(event, Event::OfficerProposal(_));
        let mut new = w.logs.entries[at].range(first..);
        if let Some((index, _)) = new.find(|(_, seen)| is_decision(&seen.entry.event)) {
            w.excuse(&["log_rolled_back"], Citation::Entries(at, index + 1..w.logs.size(at)));
        }
    }
    wait_until_ready(w);
    let (codes, citation) =
        (&["log_rolled_back"], Citation::Entries(custodian, kept..w.logs.size(custodian)));
    w.excuse(codes, citation.clone());
    let what = format!("{custodian} lost entries");
    w.model.misdeeds.push(Misdeed { what, codes, citation, witness: custodian, due_ms: now_ms() });
    // The old disks may be from before the auditor's admission.
    w.model.auditor_admitted_ms = 0;
    w.model.charters.in_effect.remove(custodian);
    if w.model.charters.newest().revision > 1 {
        // The signatures of the revisions that it has lost may have expired.
        revise_everywhere(w, "")?;
    }
    Some(())
}
