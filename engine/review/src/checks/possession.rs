//! Compares the custodians' answers in a possession check with their logs and with decoys.
//!
//! A custodian could falsely claim to hold a share. So the auditor mixes in decoys: its own chats,
//! which custodians cannot recognise. It then reads them through ordinary releases, and the home
//! computes the expected proofs from the released shares.

use super::drills::unavailable;
use super::fault_tolerance::{ToleranceCount, best};
use crate::checklist::{Check, Inconclusive};
use crate::finding::{Code, Finding, Notes};
use crate::input::{self, AuditInfo, AuditRequest, PoliciesByHome};
use crate::replay::{ReplayedLogs, Share, moves};
use quorate_core::types::{CustodianId, HomeId, KeyId, WallMs};
use quorate_log::HexBytes;
use quorate_protocol::api::drills::ShareAnswer;
use quorate_protocol::possession::{Found, PossessionAnswer};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Keeps a file at a few MiB.
pub const ANSWERS_PER_FILE: usize = 256;
/// Enough for every share of a large deployment.
const FILES_MAX: usize = 100_000;
const LISTED_MAX: usize = 1_000;

/// The result of fetching a decoy's share through a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DecoyShare {
    /// The home that read it. Its word counts only for its own keys.
    pub home: HomeId,
    pub custodian: CustodianId,
    pub key: KeyId,
    /// The generation of the key's shares that the home asked for.
    pub generation: u64,
    #[serde(rename = "told")]
    pub answer: ShareAnswer,
    /// The expected proof, computed by the home from the share.
    pub proof: Option<HexBytes<32>>,
}

/// One of the files that record a possession check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PossessionReport {
    /// By the auditor's clock.
    pub made_ms: WallMs,
    /// At most [`ANSWERS_PER_FILE`].
    pub answers: Vec<PossessionAnswer>,
    /// Read after all answers had arrived.
    pub decoys: Vec<DecoyShare>,
    /// Why custodians did not answer completely.
    pub missing: Vec<Inconclusive>,
}

pub fn possession_file(n: usize) -> String {
    format!("possession/{n:06}.json")
}

/// Share counts of one custodian.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundCount {
    pub asked: u64,
    /// Reported as intact.
    pub whole: u64,
    /// Confirmed as intact through decoys.
    pub decoys: u64,
}

/// A key whose fault tolerance is below its policy's write margin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyTolerance {
    pub key: KeyId,
    /// When its first share was stored.
    pub stored_ms: WallMs,
    /// Fault tolerance, or `None` if the key is unrecoverable.
    pub margin: Option<u64>,
    /// Custodians whose share is missing or damaged.
    pub lacking: BTreeSet<CustodianId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PossessionView {
    pub made_ms: WallMs,
    pub found: BTreeMap<CustodianId, FoundCount>,
    pub margins: Vec<ToleranceCount>,
    /// Oldest first, at most 1,000.
    pub lost: Vec<KeyTolerance>,
}

/// The answers that have a valid signature.
#[derive(Default)]
pub(crate) struct Answers {
    made_ms: WallMs,
    found: BTreeMap<CustodianId, FoundCount>,
    /// Whether each custodian's share of a key is intact.
    keys: BTreeMap<KeyId, BTreeMap<CustodianId, bool>>,
}

/// Checks all answers. Returns `None` if no possession check was made.
pub(crate) fn read(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    logs: &ReplayedLogs<'_>,
    notes: &mut Notes,
) -> Option<Answers> {
    let file = |n| {
        notes.ok(
            Check::Possession,
            "auditor",
            input::read_json(request.files, &possession_file(n)),
        )?
    };
    let reports: Vec<PossessionReport> = (0..FILES_MAX).map_while(file).collect();
    let first = reports.first()?;
    let mut out = Answers { made_ms: first.made_ms, ..Answers::default() };
    let missing = reports.iter().flat_map(|p| &p.missing);
    notes.inconclusive.extend(missing.filter(|gap| !about.has_ended(&gap.whom)).cloned());
    let home_of = |custodian: &CustodianId, key: &KeyId| {
        let (log, _) = logs.get(custodian)?;
        log.home_of(log.shares.get(key)?).cloned()
    };
    let is_own = |d: &&DecoyShare| home_of(&d.custodian, &d.key).is_none_or(|home| home == d.home);
    let decoys = reports.iter().flat_map(|p| &p.decoys).filter(is_own);
    let decoys: BTreeMap<_, _> = decoys.map(|d| ((&d.custodian, d.key), d)).collect();
    // By custodian: the affected shares or their number, and the key and entry of the first.
    let (mut lost, mut liars) = (BTreeMap::new(), BTreeMap::new());
    let custodians = about.present(request.parties).into_iter().filter(|party| !party.home);
    let lacks_a_log = logs.len() < custodians.count();
    let mut signed_ms: Option<WallMs> = None;
    let answers = reports.iter().flat_map(|p| &p.answers);
    for answer in answers.filter(|answer| !about.ended.contains(&answer.custodian)) {
        let whom = &answer.custodian;
        let party = request.parties.iter().find(|p| p.name == whom.as_str());
        let log_key = party.and_then(|p| p.keys.present.as_ref()).map(|period| period.log_key.0);
        if !log_key.is_some_and(|key| answer.is_by(&about.deployment, &key)) {
            notes.inconclusive(
                Check::Possession,
                whom.as_str(),
                "a possession answer has an invalid signature, or one by a retired key",
                Check::Possession.next(),
            );
            continue;
        }
        signed_ms = signed_ms.max(Some(answer.time_ms));
        check_recorded(answer, logs, notes);
        for share in &answer.shares {
            let whole = match share.found {
                // A destroyed share counts as lost only if the log does not record that.
                Found::Destroyed if destroyed(answer, share.key, share.destroyed, logs) => continue,
                found => found == Found::Whole,
            };
            let count = out.found.entry(whom.clone()).or_default();
            count.asked += 1;
            count.whole += u64::from(whole);
            let who = out.keys.entry(share.key).or_default();
            who.insert(whom.clone(), whole);
            if !whole {
                lost.entry(whom)
                    .or_insert((BTreeSet::new(), share.key, answer.entry))
                    .0
                    .insert(share.key);
                continue;
            }
            match decoys.get(&(whom, share.key)) {
                None => {}
                Some(d) if d.answer == ShareAnswer::Good && d.proof.is_none() => {}
                Some(d)
                    if d.answer == ShareAnswer::Good
                        && share.proof.iter().chain(&share.newer).any(|p| d.proof == Some(*p)) =>
                {
                    count.decoys += 1
                }
                Some(d) if unavailable(Check::Possession, whom, d.answer).is_some() => {
                    notes.inconclusive.extend(unavailable(Check::Possession, whom, d.answer));
                }
                Some(_) if was_moving(answer, &share.key, logs) => {
                    let what = "cannot verify its answers, because the decoy shares were moving";
                    let next =
                        "ask the home's operator when the move ends, and repeat the test then";
                    notes.inconclusive(Check::Possession, whom.as_str(), what, next);
                }
                Some(d) if is_outdated(d, logs) => {
                    let what = "it asked for decoy shares that a move has replaced, so it cannot verify the custodians' answers";
                    let next = "ask the home's operator whether the home went back to old disks, and repeat the test with new decoys";
                    notes.inconclusive(Check::Possession, d.home.as_str(), what, next);
                }
                Some(d) if lacks_a_log && may_have_replaced(d, logs) => {
                    let what = "cannot verify its answers, because a missing log may show that the decoy shares have moved";
                    let next = "repeat the audit when all custodians serve their logs";
                    notes.inconclusive(Check::Possession, whom.as_str(), what, next);
                }
                Some(d) => {
                    liars.entry((whom, &d.home)).or_insert((0u64, share.key, answer.entry)).0 += 1
                }
            }
        }
    }
    for (whom, (log, _)) in logs {
        let held = |s: &Share| s.destroyed.is_none() && s.stored_ms < out.made_ms;
        let answered = reports.iter().flat_map(|p| &p.answers).any(|a| a.custodian == **whom);
        if !answered && log.shares.values().any(|share| held(share)) {
            notes.missing(Check::Possession, whom.as_str(), "its answers are not here");
        }
    }
    for (whom, (keys, key, entry)) in lost {
        let count = keys.len();
        let what = format!("it reports {count} shares as damaged or missing (first key: {key})");
        // Each check has a new entry, so only the keys identify the loss.
        let finding = Finding::new(Code::ShareLost, whom.as_str(), vec![entry], what);
        notes.found.push(finding.identified_by(keys));
    }
    for ((whom, home), (count, key, entry)) in &liars {
        let what = format!(
            "it signed false proofs for {count} decoy shares (home {home}, first key: {key})"
        );
        notes.found.add_citing(
            Code::PossessionFalse,
            whom.as_str(),
            *entry,
            (home, signed_ms),
            what,
        );
    }
    // One false answer invalidates all answers of that custodian about the keys of that home.
    for (key, who) in &mut out.keys {
        for (custodian, whole) in who {
            let is_of = |home: &HomeId| home_of(custodian, key).is_none_or(|own| own == *home);
            *whole &= !liars.keys().any(|(liar, home)| *liar == custodian && is_of(home));
        }
    }
    // Nobody signs the date of the file, so it must not make old answers look recent.
    out.made_ms = out.made_ms.min(signed_ms.unwrap_or(WallMs::MAX));
    Some(out)
}

/// Checks that the custodian logged the request that it answered.
fn check_recorded(answer: &PossessionAnswer, logs: &ReplayedLogs<'_>, notes: &mut Notes) {
    let Some((log, size)) = logs.get(&answer.custodian) else {
        return;
    };
    let there = log.checks.get(&answer.entry) == Some(&answer.asked_hash());
    // Entry times never decrease, so a log with later entries must have this one.
    let due = answer.entry < *size || answer.time_ms < log.time_ms;
    if !there && due && answer.entry >= log.from {
        let what = "it answered a possession check that its log does not record";
        let (whom, entry) = (answer.custodian.as_str(), (answer.entry, answer.time_ms));
        notes.found.add_at(Code::PossessionUnrecorded, whom, entry, what);
    }
}

/// Whether the log is consistent with the claim that a share was destroyed at entry `at`.
fn destroyed(
    answer: &PossessionAnswer,
    key: KeyId,
    at: Option<u64>,
    logs: &ReplayedLogs<'_>,
) -> bool {
    let Some((log, size)) = logs.get(&answer.custodian) else {
        return true;
    };
    let known = log.shares.get(&key).is_none_or(|s| s.destroyed.is_some());
    known || at.is_some_and(|at| at >= *size)
}

/// Whether the answer and the release of a decoy may be about different generations.
fn was_moving(answer: &PossessionAnswer, key: &KeyId, logs: &ReplayedLogs<'_>) -> bool {
    let moved_ms = logs.get(&answer.custodian).and_then(|(log, _)| log.shares.get(key)?.moved_ms);
    moved_ms
        .is_some_and(|at| at.abs_diff(answer.time_ms) < quorate_protocol::reshare::DEALING_LIFE_MS)
}

/// Whether the home asked for a share that the custodian has replaced in a move that others saw.
fn is_outdated(decoy: &DecoyShare, logs: &ReplayedLogs<'_>) -> bool {
    let logged = logs.get(&decoy.custodian).and_then(|(log, _)| log.shares.get(&decoy.key));
    let moved = moves::retired(logs, &decoy.home, &decoy.key);
    logged
        .zip(moved)
        .is_some_and(|(share, (moved, _))| decoy.generation < share.generations.0.min(moved))
}

/// Whether the custodian's own log is missing, or says that a move replaced the share.
fn may_have_replaced(decoy: &DecoyShare, logs: &ReplayedLogs<'_>) -> bool {
    logs.get(&decoy.custodian).is_none_or(|(log, _)| {
        log.shares.get(&decoy.key).is_some_and(|share| decoy.generation < share.generations.0)
    })
}

impl Answers {
    /// Whether the custodian's share of a key is known to be unusable.
    pub(crate) fn lacks(&self, custodian: &CustodianId, key: &KeyId) -> bool {
        let who = self.keys.get(key);
        who.and_then(|who| who.get(custodian)) == Some(&false)
    }

    /// Computes the fault tolerance of each key for which all holders answered.
    pub(crate) fn view(self, policies: &PoliciesByHome, logs: &ReplayedLogs<'_>) -> PossessionView {
        let mut margins: BTreeMap<Option<u64>, u64> = BTreeMap::new();
        let mut lost = Vec::new();
        for (key, who) in &self.keys {
            let shares = logs.iter().filter_map(|(c, (log, _))| Some((*c, log.shares.get(key)?)));
            let shares: Vec<_> = shares.collect();
            let has_answered = |(c, _): &(&CustodianId, _)| who.contains_key(*c);
            let going = shares.iter().any(|(_, s)| s.destroyed.is_some());
            if going || !shares.iter().all(has_answered) {
                continue;
            }
            let part = |whole: bool| -> BTreeSet<CustodianId> {
                let of = who.iter().filter(|(_, w)| **w == whole);
                of.map(|(c, _)| c.clone()).collect()
            };
            let home = logs.values().find_map(|(log, _)| log.home_of(log.shares.get(key)?));
            let own = home.and_then(|home| policies.get(home));
            let Some((policy, margin)) = own.and_then(|own| best(own, &part(true))) else {
                continue;
            };
            *margins.entry(margin).or_default() += 1;
            if margin.is_none_or(|m| m < u64::from(policy.write_margin)) {
                lost.push(KeyTolerance {
                    key: *key,
                    stored_ms: shares.iter().map(|(_, s)| s.stored_ms).min().unwrap_or(0),
                    margin,
                    lacking: part(false),
                });
            }
        }
        lost.sort_by_key(|k| (k.stored_ms, k.key));
        lost.truncate(LISTED_MAX);
        PossessionView {
            made_ms: self.made_ms,
            found: self.found,
            margins: ToleranceCount::rows(margins),
            lost,
        }
    }
}
