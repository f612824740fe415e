//! Compares a log with what the other custodians have cosigned, and dates the audit.
//!
//! Cosignatures on a checkpoint show that the log once had this content. Only the witnesses
//! themselves can say that it has no newer one. Each answer also has the log's own signature, so a
//! witness cannot accuse an honest custodian. Once that key is retired, it takes most witnesses.

use super::log::{AHEAD_S_MAX, LogKeys, LogRead};
use crate::checklist::Check;
use crate::finding::{Claim, Code, Notes};
use crate::input::{AuditInfo, AuditRequest, LogFiles, Party, witness_file};
use crate::words::{span, time};
use quorate_authz::periods::KeyStanding;
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::publish::{
    Checkpoint, Note, TrustError, VerifierKey, check_growth, witness_name, witness_vkey,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The time at which the audited logs were current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditDate {
    pub ms: WallMs,
    /// `Proven` by the witnesses' cosignatures, or `Declared` by the auditor.
    pub claim: Claim,
}

/// A witness's statement of the newest checkpoint that it had seen of a log at `time_ms`.
#[derive(Clone, Debug)]
pub struct WitnessAnswer {
    pub note: Note,
    pub checkpoint: Checkpoint,
    pub time_ms: WallMs,
    /// Of the log's key. It is retired until the witness gets a checkpoint of the new period.
    pub standing: KeyStanding,
}

impl WitnessAnswer {
    /// Returns `None` unless both the log and the witness signed the answer.
    pub fn verify(bytes: &[u8], log: &LogKeys, witness: &VerifierKey) -> Option<Self> {
        let (checkpoint, standing) = log.checkpoint(bytes)?;
        let note = Note::parse(bytes).ok()?;
        let time_s = note.verify(std::slice::from_ref(witness)).ok()?.first()?.time_s?;
        Some(Self { note, checkpoint, time_ms: time_s.saturating_mul(1000), standing })
    }
}

/// Decides whether a log is trusted. Returns the time at which most witnesses confirmed it.
///
/// `all_known` is false if a custodian's descriptor is missing.
pub(crate) fn check(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    (custodian, log): (&CustodianId, &mut LogRead),
    all_known: bool,
    notes: &mut Notes,
) -> Option<WallMs> {
    let whom = custodian.as_str();
    let (mut answers, mut witnesses, mut ready) = (BTreeMap::new(), Vec::new(), Vec::new());
    for party in request.parties.iter().filter(|p| !p.home && p.name != whom) {
        let Ok(id) = CustodianId::new(&party.name) else { continue };
        if about.ended.contains(&id) {
            continue;
        }
        witnesses.push(witness_name(&about.deployment, &id));
        let period = party.keys.present.as_ref();
        let key = period.map(|period| witness_vkey(&about.deployment, &id, period.witness_key.0));
        let bytes = request.files.read(&witness_file(custodian, &party.name)).ok().flatten();
        match bytes.and_then(|bytes| WitnessAnswer::verify(&bytes, &log.keys, key.as_ref()?)) {
            Some(answer) => {
                // Otherwise the witness may not know the log's new key yet.
                ready.extend(key.filter(|_| answer.standing == KeyStanding::Present));
                answers.insert(id, answer);
            }
            None => {
                let what = format!("there is no valid answer of {id} about the log of {whom}");
                notes.missing(Check::Witnesses, whom, what);
            }
        }
    }
    // The auditor's own log policy may still name a former custodian, or a retired key.
    let is_former = |key: &VerifierKey| {
        about.ended.iter().any(|id| *key.name() == witness_name(&about.deployment, id))
    };
    let excused = |key: &VerifierKey| {
        !all_known || is_former(key) || (witnesses.contains(key.name()) && !ready.contains(key))
    };
    let cosigned = check_cosignatures(request, about, (custodian, log), &excused, notes);
    let files = LogFiles { files: request.files, custodian };
    check_set_backs(request, about, (custodian, log), notes);
    let agrees = compare(&files, log, &answers, witnesses.len(), notes);
    log.view.trusted = cosigned && agrees;
    let mut times: Vec<WallMs> = answers.values().map(|answer| answer.time_ms).collect();
    times.sort_unstable();
    times.into_iter().rev().nth(witnesses.len() / 2)
}

/// Checks that no entry set the time back to before witnesses had cosigned the decision.
fn check_set_backs(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    (custodian, log): (&CustodianId, &LogRead),
    notes: &mut Notes,
) {
    let whom = custodian.as_str();
    for set_back in &log.replay.set_backs {
        let verify = |party: &Party| {
            let id = CustodianId::new(&party.name).ok().filter(|id| id != custodian)?;
            party.keys.all().find_map(|period| {
                let key = witness_vkey(&about.deployment, &id, period.witness_key.0);
                WitnessAnswer::verify(set_back.note.as_bytes(), &log.keys, &key)
            })
        };
        let confirms = |answer: &WitnessAnswer| {
            answer.checkpoint.size > set_back.decided && answer.time_ms <= set_back.time_ms
        };
        let confirmed = request.parties.iter().filter_map(verify).filter(confirms);
        if confirmed.count() < set_back.witnesses_min {
            let what = "the time was set back to before enough witnesses had cosigned that";
            notes.found.add_at(Code::LogBackdated, whom, (set_back.entry, set_back.time_ms), what);
        }
    }
}

/// Applies the log policy. A custodian is not blamed for `excused` witnesses, which may be down.
fn check_cosignatures(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    (custodian, log): (&CustodianId, &mut LogRead),
    excused: &dyn Fn(&VerifierKey) -> bool,
    notes: &mut Notes,
) -> bool {
    let (whom, policy) = (custodian.as_str(), request.trust);
    let (keys, own) = (policy.witnesses(), witness_name(&about.deployment, custodian));
    let mut signed = log.note.verify(keys).unwrap_or_default();
    signed.retain(|s| *keys[s.key].name() != own);
    let cosigner = |key: usize| keys[key].name().to_string();
    log.view.cosigned = signed.iter().map(|s| (cosigner(s.key), s.time_s.unwrap_or(0))).collect();
    log.view.cosigned.sort();
    // `date` compares the cosigners' clocks with the auditor's.
    let Err(why) = policy.verify(&log.note, None) else { return true };
    let may_cosign = |at: &usize| {
        *keys[*at].name() != own && (excused(&keys[*at]) || signed.iter().any(|s| s.key == *at))
    };
    let possible: Vec<usize> = (0..keys.len()).filter(may_cosign).collect();
    let what = format!("its checkpoint cannot be trusted: {why}");
    match why {
        TrustError::Log { .. } => {
            let next = "write a new log policy with `quorate log policy`";
            notes.inconclusive(Check::Cosignatures, whom, what, next);
        }
        TrustError::Retired => notes.missing(Check::Cosignatures, whom, what),
        TrustError::Quorum { .. } if policy.suffices(&possible) => {
            notes.inconclusive(Check::Cosignatures, whom, what, Check::Cosignatures.next());
        }
        _ => notes.found.add(Code::LogNotBelieved, whom, Vec::new(), what),
    }
    false
}

/// Returns whether the log contains every checkpoint that the witnesses have cosigned.
fn compare(
    files: &LogFiles<'_>,
    log: &LogRead,
    answers: &BTreeMap<CustodianId, WitnessAnswer>,
    witnesses: usize,
    notes: &mut Notes,
) -> bool {
    let (whom, size) = (files.custodian.as_str(), log.checkpoint.size);
    let hashes = files.hashes(size);
    let (mut longer, mut other) = (Vec::new(), Vec::new());
    let mut is_signed = false;
    for (witness, WitnessAnswer { checkpoint: seen, time_ms, standing, .. }) in answers {
        // A loss that the log admits is reported as a rollback.
        if log.replay.governance.lost.contains(&(seen.size, seen.root)) {
            continue;
        }
        let said = format!("{witness} had cosigned {} entries by {}", seen.size, time(*time_ms));
        if seen.size > size {
            longer.push(format!("{said} ({} more)", seen.size - size));
        } else if log.intact && check_growth(seen, &log.checkpoint, &hashes).is_err() {
            other.push(said);
        } else {
            continue;
        }
        is_signed |= *standing == KeyStanding::Present;
    }
    if !is_signed && (1..=witnesses / 2).contains(&(longer.len() + other.len())) {
        let said = [longer, other].concat().join(", and ");
        let what = format!("its log lacks a checkpoint that only a retired key signed: {said}");
        let next = "ask the officers of both custodians to explain; the retired key may be stolen";
        notes.inconclusive(Check::Witnesses, whom, what, next);
        return false;
    }
    if !longer.is_empty() {
        let what = format!("it shows {size} entries, but {}", longer.join(", and "));
        notes.found.add(Code::LogOutdated, whom, Vec::new(), what);
    }
    if !other.is_empty() {
        let what = format!("it showed its witnesses different entries: {}", other.join(", and "));
        notes.found.add(Code::LogForked, whom, Vec::new(), what);
    }
    longer.is_empty() && other.is_empty()
}

/// Dates the audit by its oldest confirmation, and compares that with the auditor's clock.
pub(crate) fn date(
    about: &AuditInfo,
    confirmed: &BTreeMap<CustodianId, Option<WallMs>>,
    notes: &mut Notes,
) -> AuditDate {
    let known: Vec<_> = confirmed.iter().filter_map(|(log, ms)| Some((log, (*ms)?))).collect();
    let distance = |ms: WallMs| ms.abs_diff(about.made_ms);
    let off: Vec<_> = known.iter().filter(|(_, ms)| distance(*ms) > AHEAD_S_MAX * 1000).collect();
    let declared = time(about.made_ms);
    if let Some((_, ms)) = off.first().filter(|_| off.len() == known.len()) {
        let (by, theirs) = (span(distance(*ms)), time(*ms));
        let what = format!(
            "your clock differs from the custodians' by {by}, or the audit's date was changed: it is dated {declared}, but they cosigned at {theirs}"
        );
        notes.inconclusive(Check::Date, "auditor", what, Check::Date.next());
    } else {
        for (log, ms) in off {
            let what = format!("its witnesses answered at {}, not at {declared}", time(*ms));
            let next = "ask the other custodians' operators to check their clocks, and run `quorate audit run` again";
            notes.inconclusive(Check::Date, log.as_str(), what, next);
        }
    }
    // `None` sorts first: one unconfirmed log leaves the date unproven.
    match confirmed.values().min().copied().flatten() {
        Some(ms) => {
            notes.done(Check::Date, time(ms));
            AuditDate { ms, claim: Claim::Proven }
        }
        None => AuditDate { ms: about.made_ms, claim: Claim::Declared },
    }
}
