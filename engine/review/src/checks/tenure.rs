//! Says who was a custodian when, and where the logs of former custodians end.
//!
//! Nobody serves a former custodian's log. The audit has the copy that it fetched last, if any, and
//! the last checkpoint that each remaining custodian cosigned. It reports the difference as unknown.
//!
//! Unread entries of a former custodian are only a note. Nobody can supply them, so every later
//! audit would otherwise be inconclusive. The others keep no copy of these entries, because more
//! companies would then store who read what. A name stands for one log for ever, so a company that
//! returns joins under another name.

use super::charter::{AgreedRevision, CharterHistory};
use super::log::{LogKeys, LogRead};
use super::witnesses::WitnessAnswer;
use crate::checklist::{Check, Inconclusive};
use crate::finding::{Code, Notes, names};
use crate::input::{AuditInfo, AuditRequest, LogFiles, Party, Period, witness_file};
use crate::words::{counted, time};
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::HexBytes;
use quorate_log::publish::{Checkpoint, Note, check_growth, log_name, witness_vkey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TenureState {
    /// The charter's policy names it.
    Serving,
    /// A member and witness that no policy has named.
    Spare,
    /// A member and witness that only former policies name.
    Replaced,
    /// It ended its log without shares, the others cosigned that, and a revision removed it.
    Left,
    /// A revision removed it, and the audit has no final checkpoint of its log.
    Removed,
    /// A revision declared it lost.
    Lost,
    /// The auditor has its descriptor, but has seen no agreed revision that lists it.
    ///
    /// The charter may still list it: an audit that cannot read the entries sees no revision.
    Unlisted,
}

impl TenureState {
    pub fn is_former(self) -> bool {
        matches!(self, Self::Left | Self::Removed | Self::Lost)
    }
}

impl fmt::Display for TenureState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Serving => "serving",
            Self::Spare => "spare",
            Self::Replaced => "replaced",
            Self::Left => "left",
            Self::Removed => "removed",
            Self::Lost => "lost",
            Self::Unlisted => "role unknown, because this audit has read no charter that lists it",
        })
    }
}

/// A company's time as a custodian.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tenure {
    pub entity: String,
    /// `None` without its descriptor.
    pub jurisdiction: Option<String>,
    pub state: TenureState,
    /// The time of the first agreed revision that lists it.
    pub since_ms: Option<WallMs>,
    /// The time of the revision that removed it or declared it lost.
    pub until_ms: Option<WallMs>,
    /// Only a former custodian has one.
    pub end: Option<LogEnd>,
}

impl Tenure {
    /// Whether the company was a custodian at any time in `period`.
    pub(crate) fn overlaps(&self, period: &Period) -> bool {
        self.since_ms.is_none_or(|ms| ms < period.to_ms)
            && self.until_ms.is_none_or(|ms| ms >= period.from_ms)
    }
}

/// The end of a former custodian's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogEnd {
    /// The size of the last checkpoint that another custodian cosigned, or 0.
    pub size: u64,
    pub cosigned_by: BTreeSet<CustodianId>,
    /// What the audit cannot know about this custodian. `None` if it has read up to a final checkpoint.
    pub unknown: Option<String>,
}

/// Returns whether the files treat exactly the former custodians as ended.
pub(crate) fn check_ended(about: &AuditInfo, charter: &CharterHistory, notes: &mut Notes) -> bool {
    let former = charter.former();
    for id in former.symmetric_difference(&about.ended) {
        let what = match former.contains(id) {
            true => {
                format!("{id} is a former custodian, but these files treat it as a present one")
            }
            false => format!("{id} is left out, but the logs do not show that it left or was lost"),
        };
        notes.inconclusive.push(Inconclusive::missing(Check::Logs, id.as_str(), what));
    }
    former == about.ended
}

/// Lists all present and former custodians, and checks the ends of the former ones' logs.
pub(crate) fn tenures(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    charter: &CharterHistory,
    logs: &mut [(CustodianId, LogRead)],
    notes: &mut Notes,
) -> BTreeMap<CustodianId, Tenure> {
    let described = request.parties.iter().filter(|party| !party.home);
    let described = described.filter_map(|party| CustodianId::new(&party.name).ok());
    let mut out = BTreeMap::new();
    for id in charter.custodians().into_iter().chain(described).collect::<BTreeSet<_>>() {
        let party = request.parties.iter().find(|party| party.name == id.as_str());
        let listing = || charter.0.iter().filter_map(|r| Some((r, r.terms.custodians.get(&id)?)));
        let mut tenure = Tenure {
            entity: party.map(|party| party.entity.clone()).unwrap_or_default(),
            jurisdiction: party.map(|party| party.jurisdiction.clone()),
            state: TenureState::Unlisted,
            since_ms: listing().next().map(|(revision, _)| revision.time_ms),
            until_ms: None,
            end: None,
        };
        if let Some((last, listed)) = listing().next_back() {
            tenure.entity.clone_from(&listed.entity);
            if last.is_confirmed && party.is_some_and(|party| party.identity != listed.identity.0) {
                let number = last.terms.number;
                let what =
                    format!("its descriptor has another identity key than revision {number}");
                notes.found.add_about(Code::IdentityOther, id.as_str(), listed.identity, what);
            }
            let since_end = charter.0.iter().rev().take_while(|r| !r.working().contains(&id));
            let since_end = since_end.filter(|r| Some(r.time_ms) >= tenure.since_ms);
            tenure.until_ms = since_end.last().map(|revision| revision.time_ms);
            let is_in = |revision: &AgreedRevision| revision.policy.identities().contains_key(&id);
            tenure.state = match tenure.until_ms {
                Some(_) if last.terms.lost.contains(&id) => TenureState::Lost,
                Some(_) => TenureState::Removed,
                None if is_in(last) => TenureState::Serving,
                None if charter.0.iter().any(is_in) => TenureState::Replaced,
                None => TenureState::Spare,
            };
            if tenure.state.is_former() && about.ended.contains(&id) {
                let copy = logs.iter_mut().find(|(of, _)| *of == id).map(|(_, log)| log);
                let former = FormerLog { request, about, id: &id, party };
                former.check_end(last, copy, &mut tenure, notes);
            }
        }
        out.insert(id, tenure);
    }
    out
}

struct FormerLog<'a> {
    request: &'a AuditRequest<'a>,
    about: &'a AuditInfo,
    id: &'a CustodianId,
    party: Option<&'a Party>,
}

impl FormerLog<'_> {
    /// Returns the checkpoint in a note, if `witness` cosigned it with its present key.
    fn cosigned(&self, bytes: &[u8], witness: &CustodianId) -> Option<Checkpoint> {
        let deployment = &self.about.deployment;
        let party = self.request.parties.iter().find(|party| party.name == witness.as_str())?;
        let witness = witness_vkey(deployment, witness, party.keys.present.as_ref()?.witness_key.0);
        if let Some(former) = self.party {
            let log = LogKeys::new(deployment, self.id, &former.keys);
            return Some(WitnessAnswer::verify(bytes, &log, &witness)?.checkpoint);
        }
        // Without the log's key there is no copy either, so this checkpoint accuses nobody.
        let note = Note::parse(bytes).ok()?;
        note.verify(&[witness]).ok()?.first()?;
        let origin = log_name(deployment, self.id);
        Checkpoint::parse(note.text()).ok().filter(|seen| seen.origin == origin.as_str())
    }

    /// Reads the witnesses' answers. A witness that never cosigned this log has none.
    fn answers(&self, notes: &mut Notes) -> BTreeMap<CustodianId, Checkpoint> {
        let (id, mut out) = (self.id, BTreeMap::new());
        for party in self.request.parties.iter().filter(|p| !p.home && p.name != id.as_str()) {
            let Ok(witness) = CustodianId::new(&party.name) else { continue };
            let file = self.request.files.read(&witness_file(id, &party.name));
            let Some(bytes) = notes.ok(Check::Witnesses, id.as_str(), file).flatten() else {
                continue;
            };
            match self.cosigned(&bytes, &witness) {
                Some(checkpoint) => _ = out.insert(witness, checkpoint),
                // Nobody can ask a former witness for an answer under its last key.
                None if self.about.ended.contains(&witness) && !party.keys.retired.is_empty() => {}
                None => {
                    let what =
                        format!("there is no valid answer of {witness} about the log of {id}");
                    notes.missing(Check::Witnesses, id.as_str(), what);
                }
            }
        }
        out
    }

    /// Compares the copy with the witnesses. `last` is the last revision that lists the custodian.
    fn check_end(
        &self,
        last: &AgreedRevision,
        mut copy: Option<&mut LogRead>,
        tenure: &mut Tenure,
        notes: &mut Notes,
    ) {
        let (whom, mut seen) = (self.id.as_str(), self.answers(notes));
        let mut witnesses = last.working();
        witnesses.remove(self.id);
        if let Some(log) = copy.as_deref_mut() {
            // How much of the copy each witness has cosigned.
            let mut confirmed = BTreeMap::new();
            let files = LogFiles { files: self.request.files, custodian: self.id };
            let hashes = files.hashes(log.checkpoint.size);
            for (witness, answer) in seen.iter().filter(|(_, a)| a.size <= log.checkpoint.size) {
                let is_admitted = log.replay.governance.lost.contains(&(answer.size, answer.root));
                if check_growth(answer, &log.checkpoint, &hashes).is_ok() {
                    confirmed.insert(witness.clone(), answer.size);
                } else if log.intact && !is_admitted {
                    let what = format!("{witness} cosigned other entries than the kept copy has");
                    notes.found.add_about(Code::LogRewritten, whom, HexBytes(answer.root), what);
                }
            }
            let note = log.note.to_string();
            for witness in &witnesses {
                if let Some(own) = self.cosigned(note.as_bytes(), witness) {
                    confirmed.insert(witness.clone(), own.size);
                    seen.entry(witness.clone()).or_insert(own);
                }
            }
            let majority_saw = |size: u64| {
                let saw = |id: &&CustodianId| confirmed.get(*id).is_some_and(|at| *at >= size);
                witnesses.iter().filter(saw).count() * 2 > witnesses.len()
            };
            log.view.trusted = log.intact && majority_saw(log.checkpoint.size);
            let has_left = log.replay.governance.left.is_some_and(|entry| majority_saw(entry + 1));
            if has_left && log.view.read && log.view.shares == 0 {
                tenure.state = TenureState::Left;
            }
        }
        let size = seen.values().map(|checkpoint| checkpoint.size).max().unwrap_or(0);
        seen.retain(|_, checkpoint| checkpoint.size == size);
        let mut end = LogEnd { size, cosigned_by: seen.into_keys().collect(), unknown: None };
        let copy = copy.as_deref().filter(|log| log.view.read);
        if tenure.state != TenureState::Left || copy.is_some_and(|log| log.view.from > 0) {
            let what = describe_unknown(tenure, &end, copy);
            notes.found.add_about(Code::LogEnded, whom, tenure.state, what.clone());
            end.unknown = Some(what);
        }
        tenure.end = Some(end);
    }
}

fn describe_unknown(tenure: &Tenure, end: &LogEnd, copy: Option<&LogRead>) -> String {
    let (until, size) = (time(tenure.until_ms.unwrap_or(0)), end.size);
    let how = if tenure.state == TenureState::Lost { "declared lost" } else { "removed" };
    let mut parts = vec![format!("it was {how} on {until}")];
    parts.push(match end.cosigned_by.is_empty() {
        true => "no other custodian has a checkpoint of its log".to_owned(),
        false => format!(
            "its log ends at a checkpoint of size {size}, cosigned by {}",
            names(&end.cosigned_by)
        ),
    });
    let Some(view) = copy.map(|log| &log.view) else {
        parts.push("this audit has none of its entries".to_owned());
        return parts.join("; ") + "; so its releases and what became of its shares are unknown";
    };
    let unread = [0..view.from, view.size..size].into_iter().filter(|range| !range.is_empty());
    parts.extend(unread.map(|r| format!("this audit lacks entries {} to {}", r.start, r.end - 1)));
    if !view.trusted {
        parts.push("too few witnesses confirm the kept copy".to_owned());
    }
    if tenure.state != TenureState::Left {
        let (last, shares) = (time(view.last_ms), counted(view.shares, "share"));
        parts.push(format!("it held {shares} on {last}, and what it did after that is unknown"));
    }
    parts.join("; ")
}
