//! A custodian's old log in a bucket, which is a directory here.

use super::faults::log_size;
use super::hostile::{ask_many, deployment_id};
use super::operators::admit_auditor;
use super::users::send_as;
use super::waiting::end_incidents;
use crate::deployment::{DAY_MS, MINUTE_MS, SECOND_MS, files_in};
use crate::machine::{crash_running_process, now_ms, running_host};
use crate::model::ArchiveState;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{HomeId, KeyId};
use quorate_net::failpoints::fail;
use quorate_protocol::peer::{AbandonRequest, CustodianRequest, KeyRef};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const BUNDLE_ENTRIES: u64 = 256;
/// The failpoints on a bundle's way into the bucket.
const STEPS: [&str; 4] = ["before-upload", "after-upload", "before-drop", "after-drop"];
/// Enough for witnesses to cosign, and for a worker to end its backoff.
const WORK_MS_MAX: u64 = 2 * MINUTE_MS;

/// Returns the absolute path of a custodian's bucket, which is the same in every run.
///
/// The path is sent in packets. With the real one, their sizes would depend on `TMPDIR`.
fn bucket_of(custodian: &str) -> PathBuf {
    format!("/proc/self/cwd/bucket-{custodian}").into()
}

/// Returns how many entries are only in the bucket, unless the custodian is down.
pub fn archived(w: &World, custodian: &str) -> Option<u64> {
    w.custodian_state(custodian, |kv| quorate_log::archived_until(kv).unwrap())
}

/// Completes the log's last bundle, as a busy home does that abandons keys which it never used.
fn fill_bundle(w: &mut World, custodian: &'static str) -> Option<()> {
    let chat = w.pick_chat()?;
    let (name, chat, deployment) = (w.home_of(chat), w.chat_id(chat), deployment_id(w));
    let home: HomeId = name.parse().unwrap();
    let requests = (log_size(w, custodian)? % BUNDLE_ENTRIES..=BUNDLE_ENTRIES).map(|_| {
        let key_id = KeyId::generate(now_ms(), &mut rand::rng()).tagged(home.tag());
        let keys = vec![KeyRef { chat: chat.parse().unwrap(), key_id }];
        CustodianRequest::Abandon(AbandonRequest { home: home.clone(), deployment, keys })
    });
    let requests = Vec::from_iter(requests);
    ask_many(w, name, &[custodian], &requests);
    Some(())
}

fn start_at(w: &mut World, custodian: &'static str, hours: u64) -> Option<()> {
    let url = bucket_of(custodian).display().to_string();
    let reply =
        w.quorate(format!("custodian archive start {custodian} --to {url} --keep-hours {hours}"));
    let state = if reply.is_done { ArchiveState::On } else { ArchiveState::Unsure };
    w.model.archives.insert(custodian, state);
    w.tell_result(format!("{custodian} archives entries after {hours} hours"), &reply)
}

/// Picks a custodian that has used its bucket, or else any.
fn pick_archiver(w: &mut World) -> Option<&'static str> {
    let known = w.custodians().into_iter().filter(|at| w.model.archives.contains_key(at));
    w.pick(Vec::from_iter(known)).or_else(|| w.pick_custodian())
}

/// Returns a custodian that has entries in its bucket and goes on archiving.
fn pick_with_files(w: &mut World) -> Option<&'static str> {
    let custodian = pick_archiver(w)?;
    end_incidents(w);
    admit_auditor(w);
    start_at(w, custodian, 0)?;
    if log_size(w, custodian)? < BUNDLE_ENTRIES {
        fill_bundle(w, custodian)?;
    }
    w.run_until(WORK_MS_MAX, |w| archived(w, custodian) > Some(0)).then_some(custodian)
}

/// Switches archiving on.
pub fn start(w: &mut World) -> Option<()> {
    let (custodian, hours) = (w.pick_custodian()?, w.pick([0, 0, 24])?);
    start_at(w, custodian, hours)?;
    fill_bundle(w, custodian)
}

/// Has a custodian take its entries back. Sometimes its leader dies meanwhile.
pub fn stop(w: &mut World) -> Option<()> {
    let custodian = pick_archiver(w).filter(|at| w.model.archives.contains_key(at))?;
    let crashes = w.chance(0.3) && archived(w, custodian) > Some(0);
    let mut stop = |w: &mut World| {
        let reply = w.quorate(format!("custodian archive stop {custodian}"));
        let state = if reply.is_done { ArchiveState::Off } else { ArchiveState::Unsure };
        w.model.archives.insert(custodian, state);
        w.tell_result(format!("{custodian} takes its entries back"), &reply)
    };
    if crashes { crash_at(w, custodian, "before-restore", &mut stop) } else { stop(w) }
}

/// Kills a node of `custodian` when it reaches a failpoint, to which `cause` must lead.
fn crash_at(
    w: &mut World,
    custodian: &str,
    step: &str,
    cause: &mut dyn FnMut(&mut World) -> Option<()>,
) -> Option<()> {
    let (point, site) =
        (format!("custodian-archive-{step}"), w.deployment.hosts_of(custodian)[0].site);
    let has_crashed = Arc::new(AtomicBool::new(false));
    let flag = has_crashed.clone();
    let crash = move || {
        if running_host().site == site && !flag.swap(true, Relaxed) {
            crash_running_process();
        }
    };
    fail::cfg_callback(&point, crash).unwrap();
    if cause(w).is_some() {
        w.run_until(WORK_MS_MAX / 4, |_| has_crashed.load(Relaxed));
    }
    fail::remove(&point);
    has_crashed.load(Relaxed).then(|| w.tell(format!("the leader of {custodian} dies {step}")))
}

pub fn crash_while_archiving(w: &mut World) -> Option<()> {
    let (custodian, step) = (pick_archiver(w)?, w.pick(STEPS)?);
    end_incidents(w);
    crash_at(w, custodian, step, &mut |w| start_at(w, custodian, 0).and(fill_bundle(w, custodian)))
}

/// Reads a custodian's whole log as an auditor, who has none of it yet.
fn read_log(w: &mut World, custodian: &str) -> Reply {
    w.quorate(format!("log verify {custodian} --key auditor.key --no-witnesses"))
}

/// The bucket fails until the incidents end. Reads go on, and an auditor is told why the log does not.
pub fn bucket_outage(w: &mut World) -> Option<()> {
    let (custodian, chat) = (pick_with_files(w)?, w.pick_chat()?);
    let creator = w.model.chats[chat].creator;
    let has_worked = send_as(w, chat, creator).is_some();
    let bucket = bucket_of(custodian);
    fs::rename(&bucket, bucket.with_extension("down")).unwrap();
    fs::write(&bucket, "").unwrap();
    w.model.failed_buckets.push(bucket);
    w.tell(format!("the bucket of {custodian} is down"));
    fill_bundle(w, custodian);
    // A search cannot use the lease of the last write, so it needs a release.
    let reply = w.insist(|w| w.as_user(creator, format!("search text --chat {}", w.chat_id(chat))));
    if has_worked && !reply.is_done {
        let what = format!("keys are not released while a bucket is down: {}", reply.last_line());
        w.violate(Invariant::Progress, Some(chat), what);
    }
    w.run_for(15 * SECOND_MS);
    let is_told = |reply: &Reply| reply.is_done || reply.text.contains("archive");
    let reply = w.outlast_faults(|w| read_log(w, custodian), is_told);
    if !is_told(&reply) {
        let what = format!("an auditor is not told that a bucket is down: {}", reply.last_line());
        w.violate(Invariant::VisibleFailure, None, what);
    }
    if w.quorate(format!("custodian archive verify {custodian}")).is_whole {
        let what = format!("{custodian} finds its archive sound while the bucket is down");
        w.violate(Invariant::VisibleFailure, None, what);
    }
    Some(())
}

/// Changes, swaps or removes a file. That must be named, and an auditor must get no false entry.
pub fn damage_file(w: &mut World) -> Option<()> {
    let custodian = pick_with_files(w)?;
    // Files from before a rollback are no longer used.
    (w.model.damaged_custodian != Some(custodian)).then_some(())?;
    let (bucket, folder) = (bucket_of(custodian), w.pick(["entries", "hashes"])?);
    let bundle = w.pick(0..archived(w, custodian)? / BUNDLE_ENTRIES)?;
    // A bundle that came back and was archived again can have unused files with other names.
    let in_use = |kv: &dyn KvRead| quorate_custody::bundle_files(kv, bundle).unwrap();
    let in_use = w.custodian_state(custodian, in_use)??;
    let name = if folder == "hashes" { in_use.hashes().name } else { in_use.entries()?.name };
    let files = files_in(&bucket);
    let Some(path) = files.iter().find(|path| path.ends_with(&name)) else {
        let what = format!("{custodian} has dropped bundle {bundle}, but its bucket lacks it");
        w.violate(Invariant::Archive, None, what);
        return None;
    };
    let sound = fs::read(path).unwrap();
    let verb = w.pick(["changes", "swaps", "removes"])?;
    match verb {
        "changes" => {
            let mut changed = sound.clone();
            changed[w.pick(0..sound.len())?] ^= 1;
            fs::write(path, changed)
        }
        "swaps" => {
            // An unused file of the same bundle has the same bytes.
            let others = files.iter().filter(|other| fs::read(other).unwrap() != sound);
            fs::copy(w.pick(others)?, path).map(drop)
        }
        _ => fs::remove_file(path),
    }
    .unwrap();
    w.tell(format!("the bucket of {custodian} {verb} a file in {folder} of bundle {bundle}"));
    let verify = |w: &mut World| w.quorate(format!("custodian archive verify {custodian}"));
    let checked = w.outlast_faults(verify, |reply| reply.is_whole || reply.text.contains(&name));
    // A node may have rebuilt a file of hashes already.
    let is_rebuilt = folder == "hashes" && fs::read(path).is_ok_and(|bytes| bytes == sound);
    if !is_rebuilt && (checked.is_whole || !checked.text.contains(&name)) {
        let what = format!("{custodian} does not name the damaged {name}: {}", checked.last_line());
        w.violate(Invariant::VisibleFailure, None, what);
    }
    let read = read_log(w, custodian);
    if read.json()["findings"].get(0).is_some() {
        let what = format!("{custodian} serves the damaged {name}: {}", read.last_line());
        w.violate(Invariant::Archive, None, what);
    }
    fs::write(path, sound).unwrap();
    Some(())
}

/// Checks that each log that was ever archived is whole, and where it should be.
///
/// A log that has not changed its place is read again only after months, because that is slow.
pub fn check_archives(w: &mut World) {
    for custodian in w.custodians() {
        let Some(&state) = w.model.archives.get(custodian) else { continue };
        if state == ArchiveState::Off
            && !w.run_until(5 * WORK_MS_MAX, |w| archived(w, custodian) == Some(0))
        {
            let status = w.quorate(format!("custodian archive status {custodian}")).last_line();
            let what = format!("{custodian} does not get its entries back: {status}");
            w.violate(Invariant::Archive, None, what);
        }
        let place = archived(w, custodian);
        let last = w.model.checked_archives.get(custodian);
        if last.is_some_and(|(at, ms)| *at == place && now_ms() < ms + 100 * DAY_MS) {
            continue;
        }
        w.model.checked_archives.insert(custodian, (place, now_ms()));
        admit_auditor(w);
        let mut replies = vec![w.insist_until(|w| read_log(w, custodian), |reply| reply.is_whole)];
        if place > Some(0) {
            replies.push(w.insist_until(
                |w| w.quorate(format!("custodian archive verify {custodian}")),
                |reply| reply.is_whole,
            ));
        }
        if let Some(reply) = replies.iter().find(|reply| !reply.is_whole) {
            let what = format!("the log of {custodian} is not whole: {}", reply.last_line());
            w.violate(Invariant::Archive, None, what);
        }
    }
}
