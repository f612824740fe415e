//! Drills: reading a test chat through one set of custodians after another.
//!
//! Every minimal authorised set must decrypt the chat, and no maximal unauthorised set may. The
//! home reports the outcome, and the custodians' logs show who released shares.

use super::entries::Releases;
use crate::checklist::{Check, Inconclusive};
use crate::finding::{Code, Finding, Notes, names};
use crate::input::policy_name;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, HomeId, PolicyId, WallMs};
use quorate_protocol::api::drills::ShareAnswer;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Name of the file in a home's folder that holds a [`DrillReport`].
pub const DRILL: &str = "drill.json";
/// Limit for the authorised sets of one policy, and again for the unauthorised ones.
const DRILL_SETS_MAX: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillAttempt {
    pub policy: PolicyId,
    /// The only custodians that the home was allowed to ask.
    pub set: BTreeSet<CustodianId>,
    /// Whether every key was recovered and the messages were intact.
    pub opened: bool,
    /// The reason for a failure.
    pub why: Option<String>,
    /// The log entries that released the shares.
    pub releases: BTreeSet<(CustodianId, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillReport {
    /// Start time by the auditor's clock.
    pub made_ms: WallMs,
    pub home: HomeId,
    pub chat: ChatId,
    pub tries: Vec<DrillAttempt>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillView {
    pub made_ms: WallMs,
    /// Minimal authorised sets: how many were tried, and how many decrypted the chat.
    pub authorised: (u64, u64),
    /// Maximal unauthorised sets: how many were tried, and how many failed as they should.
    pub unauthorised: (u64, u64),
}

/// Returns a policy's minimal authorised sets, followed by its maximal unauthorised sets.
pub fn drill_sets(policy: &Policy) -> Vec<BTreeSet<CustodianId>> {
    let all = policy.custodians();
    // The maximal unauthorised sets are the complements of the minimal blocking sets.
    let blocked = policy.minimal_blocking_sets();
    let blocked = blocked.iter().map(|b| &all - b).filter(|rest| !rest.is_empty());
    let mut out = policy.minimal_authorised_sets();
    out.truncate(DRILL_SETS_MAX);
    out.extend(blocked.take(DRILL_SETS_MAX));
    out
}

/// Explains an answer that says nothing about the share. Returns `None` for other answers.
pub fn unavailable(
    check: Check,
    custodian: &CustodianId,
    answer: ShareAnswer,
) -> Option<Inconclusive> {
    let (what, next) = match answer {
        ShareAnswer::Good | ShareAnswer::False | ShareAnswer::Lost => return None,
        ShareAnswer::Frozen => (
            "is frozen, and releases no share for a test",
            "ask its officers when the freeze ends, and repeat the test then",
        ),
        ShareAnswer::Refused => (
            "refused to release a share for a test",
            "repeat the test in an hour; if it still refuses, ask its operator why",
        ),
        ShareAnswer::Unreachable => (
            "did not answer the home during a test, or when the home sent its share",
            "ask the home's operator why it cannot reach this custodian, and repeat the test",
        ),
    };
    Some(Inconclusive::new(check, custodian.as_str(), format!("{custodian} {what}"), next))
}

/// Returns a drill's summary, its findings, and its inconclusive checks.
pub fn judge_drill(
    report: &DrillReport,
    policies: &[&Policy],
) -> (DrillView, Vec<Finding>, Vec<Inconclusive>) {
    let mut view = DrillView { made_ms: report.made_ms, ..DrillView::default() };
    let (mut found, mut inconclusive) = (Vec::new(), Vec::new());
    let home = &report.home;
    let used: BTreeSet<PolicyId> = report.tries.iter().map(|t| t.policy).collect();
    if used.is_empty() {
        inconclusive.push(Inconclusive::of_home(Check::Drill, home, "no set was tried"));
    }
    for id in used {
        let Some(policy) = policies.iter().find(|p| p.id() == id) else {
            let what = format!("the chat's policy {id} is unknown");
            let next = "ask the home's operator for a new journal, and run `quorate audit drill --keep DIR`";
            inconclusive.push(Inconclusive::new(Check::Drill, home.as_str(), what, next));
            continue;
        };
        let whom = policy_name(&id);
        for set in drill_sets(policy) {
            let mut tries = report.tries.iter();
            let Some(tried) = tries.find(|t| t.policy == id && t.set == set) else {
                let what = format!("{} was not tried", names(&set));
                inconclusive.push(Inconclusive::of_home(Check::Drill, home, what));
                continue;
            };
            let may = policy.satisfied_by(&set);
            let count = match may {
                true => &mut view.authorised,
                false => &mut view.unauthorised,
            };
            count.0 += 1;
            count.1 += u64::from(may == tried.opened);
            let (code, what) = match (may, tried.opened) {
                (true, false) => {
                    let why = tried.why.as_deref().unwrap_or("no reason was given");
                    let what = format!(
                        "the authorised set {} could not decrypt a chat of home {home}: {why}",
                        names(&set)
                    );
                    (Code::DrillFailed, what)
                }
                (false, true) => {
                    let what = format!(
                        "the unauthorised set {} decrypted a chat of home {home}",
                        names(&set)
                    );
                    (Code::DrillOpened, what)
                }
                _ => continue,
            };
            found.push(Finding::new(code, &whom, Vec::new(), what).identified_by((
                home,
                &set,
                report.made_ms,
            )));
        }
    }
    (view, found, inconclusive)
}

/// Checks the releases that the home reported against the custodians' logs.
pub(crate) fn compare(
    report: &DrillReport,
    logs: &BTreeMap<&CustodianId, Releases<'_>>,
    notes: &mut Notes,
) {
    let home = &report.home;
    for tried in report.tries.iter().filter(|t| t.opened) {
        for (custodian, entry) in &tried.releases {
            let log = logs.get(custodian).filter(|log| (log.read.0..log.read.1).contains(entry));
            let Some(cited) = log.map(|log| log.among(*entry..entry + 1)) else { continue };
            let Some(cited) = notes.ok_at(Check::Drill, home, cited) else { continue };
            let released = cited.get(entry).is_some_and(|r| r.released && r.is_to(home));
            let asked = tried.set.contains(custodian);
            if !(released && asked) {
                let what = match asked {
                    true => format!(
                        "home {home} cites this entry for a drill, but it released nothing to that home"
                    ),
                    false => format!("home {home} used a custodian outside the drill's set"),
                };
                notes.found.add_citing(
                    Code::DrillContradicted,
                    custodian.as_str(),
                    *entry,
                    (home, report.made_ms),
                    what,
                );
            }
        }
    }
}
