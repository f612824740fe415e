//! What operators and auditors do. The steps are those of the runbooks in `docs/operations`.

use super::charter::{accept_everywhere, revise_everywhere, write_revision};
use super::users::{check_takes_chat, pick_item};
use super::waiting::end_incidents;
use super::{DOCUMENTS, HOME_COPY};
use crate::deployment::{
    DAY_MS, DIR, FIRST_CUSTODIANS, HOMES, MINUTE_MS, SPARE, SimulatedNode, replace_dir,
};
use crate::invariants::INSPECTIONS_WAITING_MAX;
use crate::machine::{COPY_SITE, Host, empty_dir, now_ms};
use crate::model::{Citation, Home, Misdeed, MoveStage, Replacement};
use crate::violation::Invariant;
use crate::world::commands::Reply;
use crate::world::{SETTLE_MS, World};
use quorate_client::deployment::ClientFile;
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::charter::CHARTER_FILE;
use quorate_deployment::pki::enrolment::FirstStart;
use quorate_deployment::pki::trust::revisions::is_former_file;
use quorate_home::rows::table;
use quorate_log::Event;
use std::fs;
use std::path::Path;

const COPY_CLIENT: Host = Host { site: COPY_SITE, number: 100 };
/// The auditor's own directory, which has no operator's certificate.
pub const AUDITOR_DIR: &str = "auditor";
/// The time in which nodes catch up with the shares and erasures that a fault has held back.
const CATCH_UP_MS: u64 = MINUTE_MS / 2;
pub const AUDITOR: &str = "audrey";

pub(super) fn takeover_options(home: &str) -> String {
    format!("--identity-key {DIR}/{home}/identity.key --yes")
}

/// Returns the directory with a home's backups.
pub(super) fn backups_of(home: &str) -> String {
    format!("backups-{home}")
}

fn backup_command(home: &str) -> String {
    format!("--home {home} home backup {}", backups_of(home))
}

fn restore_command(home: &str) -> String {
    format!("--home {home} home restore {} {}", backups_of(home), takeover_options(home))
}

pub fn restart(w: &mut World) -> Option<()> {
    let host = w.pick_host()?;
    let began_ms = w.uptime_ms();
    w.deployment.stop(host);
    w.start_nodes(&[host]);
    w.note_disruption(vec![host], began_ms);
    w.tell(format!("an operator restarts {}", w.deployment.node(host)));
    Some(())
}

pub fn transfer_leader(w: &mut World) -> Option<()> {
    let host = w.pick_host()?;
    let (cluster, id) = (w.deployment.node(host).cluster, w.deployment.node(host).id);
    (w.deployment.hosts_of(cluster).len() > 1).then_some(())?;
    let reply = w.quorate(format!("cluster transfer-leader {cluster} --to {id}"));
    w.tell_result(format!("{cluster}/{id} is made the leader"), &reply)
}

pub fn rotate_keys(w: &mut World) -> Option<()> {
    let custodian = w.pick_custodian()?;
    let reply = w.quorate(format!("custodian keys rotate {custodian} --reason simulation"));
    w.tell_result(format!("{custodian} rotates its keys"), &reply)
}

pub fn back_up(w: &mut World) -> Option<()> {
    let home = w.pick_any_home();
    back_up_at(w, home)
}

/// The backup service of a home runs, whatever its operators are doing.
pub fn back_up_meanwhile(w: &mut World) -> Option<()> {
    let home = w.pick_home(Home::is_restorable)?;
    back_up_at(w, home)
}

pub fn back_up_at(w: &mut World, home: &str) -> Option<()> {
    let began_ms = now_ms();
    let reply = w.quorate(backup_command(home));
    w.tell_result(format!("{home} makes a backup"), &reply)?;
    w.model.home_mut(home).backup_ms = Some(began_ms);
    Some(())
}

/// Makes the backup that must follow a takeover.
fn back_up_again(w: &mut World, home: &str) {
    let reply = w.insist(|w| w.quorate(backup_command(home)));
    w.require_done("no backup can follow a takeover", &reply);
    w.model.home_mut(home).backup_ms = Some(reply.began_ms);
}

/// Enters a disclosure of metadata, which every custodian must then record.
///
/// Every second one is dated back by a year.
pub fn disclose_metadata(w: &mut World) -> Option<()> {
    let home = w.pick_any_home();
    fs::write("demand.pdf", "a demand").unwrap();
    let number = w.model.homes[home].disclosures.len();
    let is_backdated = number % 2 == 1;
    let date_ms = now_ms() - if is_backdated { 365 * DAY_MS } else { 0 };
    let line = format!(
        "home disclosure enter --legal-basis law --document demand.pdf --category times \
         --accounts 1 --records {number} --date {date_ms}"
    );
    w.model.home_mut(home).disclosures.push(line.clone());
    let reply = w.at_home(home, line);
    // Two records must outlast the loss of one log. Otherwise they may be made much later.
    let is_recorded = reply.json()["recorded_by"].as_array().is_some_and(|by| by.len() > 2);
    let (codes, citation) = (&["disclosure_misdated"], || Citation::Disclosure(home, date_ms));
    if is_backdated || !is_recorded {
        w.excuse(codes, citation());
    }
    if is_backdated && is_recorded {
        let (what, due_ms) = (format!("{home} dated a disclosure back"), now_ms() + MINUTE_MS);
        w.model.misdeeds.push(Misdeed { what, codes, citation: citation(), witness: home, due_ms });
    }
    w.tell_result(format!("the operator of {home} enters a disclosure of metadata"), &reply)
}

/// Runs a backup while the target's disk is not mounted.
pub fn back_up_unmounted(w: &mut World) -> Option<()> {
    let home = w.pick_home(Home::is_restorable)?;
    w.act_alone();
    fs::rename(backups_of(home), "unmounted").unwrap();
    let reply = w.quorate(backup_command(home));
    fs::remove_dir_all(backups_of(home)).ok();
    fs::rename("unmounted", backups_of(home)).unwrap();
    let what = format!("{home} makes a backup while its target is not mounted");
    if w.tell_result(what, &reply).is_some() {
        let what = "a backup that nobody keeps lets custodians destroy keys";
        w.violate(Invariant::Durability, None, what);
    }
    Some(())
}

/// Leaves a node as the token of a restore would on an empty machine.
fn delete_data(w: &mut World, host: Host) {
    w.deployment.crash(host);
    w.nemesis.rotten.take_if(|(rotten, _)| *rotten == host);
    let dir = &w.deployment.node(host).dir;
    empty_dir(&dir.join("data"));
    FirstStart::Restore.save(dir).unwrap();
}

/// Accepts missing shares of the keys that a lost cluster of `home` has split since `from_ms`.
///
/// Only that cluster could have delivered or repaired them. Keys that the home uses get no excuse.
fn excuse_orphans(w: &mut World, home: &str, from_ms: u64) {
    w.copy_new_entries();
    let entries = w.logs.entries.values().flat_map(|log| log.values()).map(|seen| &seen.entry);
    let stores = entries.filter(|entry| {
        matches!(entry.event, Event::Store { .. })
            && entry.time_ms >= from_ms
            && entry.home.as_ref().is_some_and(|of| of.as_str() == home)
    });
    let mut keys = Vec::from_iter(stores.flat_map(|entry| &entry.keys).map(|line| line.key));
    let nodes = w.deployment.nodes.iter().filter(|node| node.cluster == home);
    let shards = nodes.filter_map(|node| node.inspect(|node| node.cluster().groups())).flatten();
    let epochs =
        shards.filter_map(|shard| shard.view(|kv| table::EPOCH.all().rows(kv, 100_000)).ok()?.ok());
    for (_, epoch) in epochs.flatten().filter(|(_, row)| row.opened_ms.is_some() && !row.ended) {
        keys.retain(|key| *key != epoch.key_id);
    }
    w.excuse(&["margin_lost", "key_lost"], Citation::Keys(keys));
}

/// Loses all disks of a home, and restores its newest backup.
pub fn restore(w: &mut World) -> Option<()> {
    let home = w.pick_home(|home| home.is_restorable() && !home.has_other_nodes)?;
    end_incidents(w);
    let verified =
        w.insist(|w| w.at_home(home, format!("home backup verify {}", backups_of(home))));
    if !verified.is_whole {
        let what = format!("the newest backup does not verify: {}", verified.last_line());
        w.violate(Invariant::Durability, None, what);
    }
    if !w.nemesis.is_on() || w.chance(0.5) {
        w.run_for(SETTLE_MS);
    }
    let (backup_ms, hosts) = (w.model.homes[home].backup_ms?, w.deployment.hosts_of(home));
    hosts.iter().for_each(|host| delete_data(w, *host));
    w.start_nodes(&hosts);
    w.model.doubt_recent_deletions(home);
    w.model.chats_of(home).for_each(|chat| chat.rewind_to(backup_ms));
    w.tell(format!("{home} loses all its disks"));
    w.model.incidents.insert("a restore");
    w.model.forget_hidden_releases(home, backup_ms);
    w.run_for(MINUTE_MS / 10);
    w.model.home_mut(home).has_takeover = true;
    let reply = w.insist(|w| w.quorate(restore_command(home)));
    if w.tell_result(format!("{home} restores its newest backup"), &reply).is_none() {
        w.violate(
            Invariant::Progress,
            None,
            format!("a restore does not end: {}", reply.last_line()),
        );
        return None;
    }
    excuse_orphans(w, home, backup_ms);
    w.model.home_mut(home).restore_ms = Some(now_ms());
    w.model.doubt_restrictions(home, backup_ms);
    for chat in w.model.chats_of(home) {
        chat.incidents.insert("a restore");
        let is_loss =
            |line: serde_json::Value| line["chat"] == *chat.id && line["loss"]["destroyed"] != 0;
        if reply.json_lines().any(is_loss) {
            chat.doubt(|_| true);
        }
    }
    let has_loss = reply.json_lines().any(|line| line["loss"]["destroyed"].as_u64() > Some(0));
    w.model.doubt_settings(home, if has_loss { 0 } else { backup_ms });
    for line in w.model.homes[home].disclosures.clone() {
        w.insist(|w| w.at_home(home, &line));
    }
    back_up_again(w, home);
    check_takes_chat(w, home);
    resume_lost_move(w, home)
}

/// Starts the move again if a restored home still depends on the replaced custodian, as the runbook says.
fn resume_lost_move(w: &mut World, home: &'static str) -> Option<()> {
    let Some(old) = w.model.replacement.as_ref().map(|r| r.old) else { return Some(()) };
    let status = w.insist(|w| w.at_home(home, "move status")).json();
    if status["needed"].as_array()?.iter().any(|name| name == old)
        && !status["policy"].as_str()?.contains(SPARE)
    {
        start_move(w, home)?;
        let replacement = w.model.replacement.as_mut()?;
        replacement.moving.insert(home);
        replacement.waits = 0;
        if replacement.stage != MoveStage::Left {
            replacement.stage = MoveStage::Started;
        }
    }
    Some(())
}

/// Restores the newest backup into new nodes while the home still runs, and reverses that mistake.
pub fn restore_beside_home(w: &mut World) -> Option<()> {
    let home = w.pick_home(|home| home.is_restorable() && !home.has_other_nodes)?;
    w.deployment.hosts_of(HOME_COPY).is_empty().then_some(())?;
    w.model.copied_home = home;
    let site = w.deployment.hosts_of(home)[0].site;
    w.deployment.machines.copy_site(site);
    for host in w.deployment.hosts_of(home) {
        let node = SimulatedNode::new(HOME_COPY, COPY_SITE, host.number);
        replace_dir(&w.deployment.node(host).dir, &node.dir);
        let host = node.host;
        w.deployment.nodes.push(node);
        delete_data(w, host);
        w.deployment.start(host);
    }
    w.run_for(MINUTE_MS / 10);
    w.model.home_mut(home).has_takeover = true;
    w.model.incidents.insert("a copy of the home ran");
    w.model.chats_of(home).for_each(|chat| _ = chat.incidents.insert("a copy of the home ran"));
    let reply = w.quorate_at(COPY_CLIENT, &restore_command(home));
    let result =
        w.tell_result(format!("an operator restores a backup into a copy of {home}"), &reply);
    if result.is_some() {
        w.run_for(MINUTE_MS / 10);
        if w.quorate(backup_command(home)).is_done {
            w.violate(Invariant::Permission, None, "the replaced home writes a backup");
        }
    }
    // A restore that failed may have taken over, too.
    end_incidents(w);
    take_over(w, home)?;
    excuse_orphans(w, home, reply.began_ms);
    back_up_again(w, home);
    result
}

/// Makes the custodians serve a home's original nodes again.
pub fn take_over(w: &mut World, home: &str) -> Option<()> {
    let reply = w.insist(|w| w.at_home(home, format!("home take-over {}", takeover_options(home))));
    if w.tell_result(format!("the operator of {home} reverses the takeover"), &reply).is_none() {
        w.violate(Invariant::Progress, None, format!("a takeover fails: {}", reply.last_line()));
        return None;
    }
    for chat in w.model.chats.iter_mut().filter(|chat| reply.text.contains(&chat.id)) {
        chat.doubt(|_| true);
    }
    // The other cluster notices within a second or two.
    w.run_for(MINUTE_MS / 10);
    Some(())
}

/// Tries the replaced copy out. It must refuse everything, and the home must lose nothing.
pub fn use_home_copy(w: &mut World) -> Option<()> {
    w.deployment.hosts_of(HOME_COPY).first()?;
    let home = w.model.copied_home;
    let chat = w.pick_chat().filter(|chat| w.home_of(*chat) == home)?;
    let (item, id) = pick_item(w, chat, |item| !item.is_file)?;
    let keystore = w.model.users[w.model.chats[chat].creator].keystore.clone();
    let chat_id = w.chat_id(chat);
    let (line, what) = match w.pick(0..5)? {
        0 => (format!("message history {chat_id}"), format!("reads chat {chat}")),
        1 => (format!("message send {chat_id} trial"), format!("writes to chat {chat}")),
        2 => (backup_command(home), "has a backup made".into()),
        _ => (
            format!("message delete {chat_id} {id} --now {}", item.dates()),
            format!("deletes {} in chat {chat}", item.text),
        ),
    };
    let reply = w.quorate_at(COPY_CLIENT, &format!("--keystore {keystore} {line}"));
    if w.tell_result(format!("in the copy of {home}, the creator {what}"), &reply).is_some() {
        w.violate(Invariant::Permission, Some(chat), "a replaced home still works");
    }
    Some(())
}

pub fn refresh_shares(w: &mut World) -> Option<()> {
    (!w.model.is_moving()).then_some(())?;
    let home = w.pick_any_home();
    let reply = w.at_home(home, "custodian refresh --yes --no-wait");
    w.model.incidents.insert("a refresh");
    w.tell_result(format!("{home} starts to refresh all shares"), &reply)
}

pub fn replace_custodian(w: &mut World) -> Option<()> {
    revise_policy(w, false)?;
    w.homes().into_iter().try_for_each(|home| start_move(w, home))
}

pub fn lose_custodian(w: &mut World) -> Option<()> {
    revise_policy(w, true)?;
    w.homes().into_iter().try_for_each(|home| start_move(w, home))
}

/// Gives the spare custodian the place of another in the charter, and returns that one.
pub(super) fn revise_policy(w: &mut World, is_lost: bool) -> Option<&'static str> {
    (w.model.replacement.is_none() && !w.model.has_rolled_back_home()).then_some(())?;
    let damaged = w.model.damaged_custodian.filter(|name| *name != SPARE);
    let old = damaged.or_else(|| w.pick(FIRST_CUSTODIANS))?;
    end_incidents(w);
    let mut change = format!("--replace {old}={SPARE}");
    if is_lost {
        // The outbox must deliver all shares first, or the loss is more than the policy survives.
        w.run_for(MINUTE_MS);
        w.wait_for_calm(MINUTE_MS);
        w.check_releases_are_logged();
        w.remove_cluster(old);
        // If no audit has read its record of a rollback, only the witnesses' logs will show that.
        let is_rollback = |m: &Misdeed| m.witness == old && m.codes == ["log_rolled_back"];
        if w.model.misdeeds.iter().any(is_rollback) {
            w.excuse(&["log_rolled_back"], Citation::Acceptance(old));
        }
        w.model.forget_misdeeds_of(old);
        w.tell(format!("{old} is lost for good"));
        w.model.incidents.insert("a custodian was lost");
        change += &format!(" --lost {old}");
    }
    w.model.incidents.insert("a move");
    w.model.replacement = Some(Replacement {
        old,
        is_lost,
        has_ended_log: false,
        stage: MoveStage::Started,
        moving: w.homes().into_iter().collect(),
        waits: 0,
    });
    revise_everywhere(w, &change).map(|()| old)
}

pub(super) fn start_move(w: &mut World, home: &str) -> Option<()> {
    let reply = w.insist(|w| {
        let reply = w.at_home(home, "move start --yes --no-wait");
        // A backup from before the move names the custodian that has left as a dealer.
        if w.move_stage() == Some(MoveStage::Left) {
            declare_lost_as_advised(w, &reply.text);
        }
        reply
    });
    w.tell_result(format!("{home} starts to move shares to {SPARE}"), &reply);
    w.require_done("a move cannot start", &reply)
}

/// Follows the status's advice if keys wait because a custodian has lost its shares of them.
fn declare_lost_shares(w: &mut World, home: &str) {
    let status = w.at_home(home, "move status").text;
    declare_lost_as_advised(w, &status);
}

fn declare_lost_as_advised(w: &mut World, output: &str) {
    let mut advice = output.split(['…', '`']);
    let Some(action) = advice.find(|text| text.starts_with(" declare-lost")) else { return };
    for at in w.custodians() {
        w.decide(at, action.trim());
    }
    w.tell(format!("the officers decide{action}"));
}

/// Looks whether all homes have finished the move. More than a day must pass between calls that count.
pub fn follow_move(w: &mut World, counts: bool) {
    if counts && ["a move", "a refresh"].iter().any(|what| w.model.incidents.contains(what)) {
        w.homes().into_iter().for_each(|home| declare_lost_shares(w, home));
    }
    let Some(mut replacement) = w.model.replacement.take_if(|r| !r.moving.is_empty()) else {
        return;
    };
    let mut waiting = None;
    for home in replacement.moving.clone() {
        if w.model.is_rolled_back(home) {
            continue;
        }
        let status = w.at_home(home, "move status").json();
        if status["state"] == "finished" {
            replacement.moving.remove(home);
            w.tell(format!("{home} has finished the move"));
        } else if w.model.chats_of(home).all(|chat| chat.held_until_ms <= now_ms()) {
            waiting = Some(format!("the move of {home} does not end: {status}"));
        }
    }
    if replacement.moving.is_empty() && replacement.stage == MoveStage::Started {
        replacement.stage = MoveStage::Finished;
    } else if let Some(what) = waiting.filter(|_| counts) {
        replacement.waits += 1;
        if replacement.waits == INSPECTIONS_WAITING_MAX {
            w.violate(Invariant::Progress, None, what);
        }
    }
    w.model.replacement = Some(replacement);
}

pub fn custodian_leaves(w: &mut World) -> Option<()> {
    (!w.model.has_rolled_back_home()).then_some(())?;
    follow_move(w, false);
    let replacement = w.model.replacement.as_ref().filter(|r| r.stage == MoveStage::Finished)?;
    let (old, is_lost) = (replacement.old, replacement.is_lost);
    end_incidents(w);
    if !is_lost {
        // It is refused while the custodian holds a share. The others can remove it nevertheless.
        let reply = w.decide(old, "leave");
        let has_ended_log = w.tell_result(format!("{old} ends its log"), &reply).is_some();
        w.model.replacement.as_mut()?.has_ended_log = has_ended_log;
        audit(w);
    }
    // A home refuses while unproven or unmovable keys depend on the custodian.
    for home in w.homes() {
        let status = w.at_home(home, "move status").json();
        status["needed"].as_array()?.iter().all(|name| name != old).then_some(())?;
    }
    write_revision(w, &format!("--remove {old}")).is_done.then_some(())?;
    accept_everywhere(w)?;
    w.check_releases_are_logged();
    w.remove_cluster(old);
    w.model.replacement.as_mut()?.stage = MoveStage::Left;
    w.model.incidents.insert("a custodian left");
    w.tell(format!("{old} leaves the deployment"));
    Some(())
}

/// Gives the auditor a key, the descriptors, and the addresses of the public planes.
pub fn set_up_auditor(w: &mut World) {
    w.at_home(HOMES[0], format!("login --name {AUDITOR}"));
    let key =
        w.quorate("audit init-key --no-passphrase --out auditor.key").field("public").unwrap();
    fs::write("auditor.pub", key).unwrap();
    empty_dir(&Path::new(AUDITOR_DIR).join("trust"));
    update_auditor(w);
    write_auditors_addresses();
}

pub(super) fn write_auditors_addresses() {
    let mut file = ClientFile::from_layout(&Layout::load(&fs::canonicalize(DIR).unwrap()).unwrap());
    (file.trust, file.operator) = (Some("trust".into()), Default::default());
    file.write(Path::new(AUDITOR_DIR)).unwrap();
}

/// Gives the auditor all revisions and the members' descriptors. Those of former members may stay.
pub(super) fn update_auditor(w: &mut World) {
    let trust = Path::new(AUDITOR_DIR).join("trust");
    if w.move_stage() == Some(MoveStage::Left) && w.chance(0.3) {
        empty_dir(&trust);
    }
    let charter = w.model.charters.newest();
    fs::write(trust.join(CHARTER_FILE), charter.to_json()).unwrap();
    for file in fs::read_dir(format!("{DIR}/{}/trust", HOMES[0])).unwrap().flatten() {
        if is_former_file(&file.path()) {
            fs::copy(file.path(), trust.join(file.file_name())).unwrap();
        }
    }
    for name in charter.members.keys() {
        fs::copy(format!("{DIR}/{name}/descriptor.json"), trust.join(format!("{name}.json")))
            .unwrap();
    }
}

/// Has the officers admit the auditor, unless the last admission is still valid.
pub(super) fn admit_auditor(w: &mut World) {
    if w.model.auditor_admitted_ms + 80 * DAY_MS < now_ms() {
        w.model.auditor_admitted_ms = now_ms();
        let key = fs::read_to_string("auditor.pub").unwrap();
        for at in w.custodians() {
            let line =
                format!("audit credential issue {AUDITOR}={key} --at {at} --reason simulation");
            w.outlast_faults(|w| w.quorate(&line), |reply| reply.is_done);
        }
    }
}

/// Audits with the journals of `homes`, and keeps what it has fetched in the directory `keep`.
pub(super) fn run_audit(w: &mut World, homes: &[&str], keep: &str, mut options: String) -> Reply {
    for home in homes {
        w.insist(|w| w.at_home(home, format!("audit journal --out journal-{home}.json")));
        options += &format!(" --journal journal-{home}.json");
    }
    w.look_at_deletions();
    w.quorate(format!(
        "--deployment {AUDITOR_DIR} --keystore {DIR}/keystores/{AUDITOR} audit run --key auditor.key \
         --keep {keep} --documents {DOCUMENTS}{options}"
    ))
}

/// Audits until no fault has kept a check from its end.
pub fn audit(w: &mut World) -> Option<()> {
    end_incidents(w);
    admit_auditor(w);
    follow_move(w, false);
    w.look_at_replaced_custodian();
    update_auditor(w);
    let results =
        String::from_iter(w.model.order_results.drain(..).map(|dir| format!(" --result {dir}")));
    let (mut is_first, fault_chance) = (true, w.nemesis.rates.fault_chance);
    loop {
        let began_ms = w.uptime_ms();
        let reply = run_audit(w, &w.homes(), "audits", results.clone());
        w.tell(format!(
            "the auditor finds the deployment {}clean",
            if reply.is_done { "" } else { "not " }
        ));
        // The first attempt may also meet work that a thaw or a move has only just begun.
        if w.check_audit(
            &reply,
            std::mem::take(&mut is_first) || w.is_disturbed(began_ms, CATCH_UP_MS),
        ) {
            w.nemesis.rates.fault_chance = fault_chance;
            return Some(());
        }
        w.nemesis.rates.fault_chance /= 2.0;
        w.act_alone();
        w.run_for(CATCH_UP_MS);
        w.wait_for_calm(CATCH_UP_MS);
    }
}
