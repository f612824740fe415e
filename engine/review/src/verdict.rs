//! Says how many checks of an audit found no broken rule, and which ones were not made.

use crate::checklist::{Check, CheckState, ChecklistItem};
use crate::finding::{Code, Finding};
use std::fmt;

/// The checklist, divided by result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The checks that were made, and have at most notes.
    pub passed: Vec<Check>,
    /// An acknowledgement does not take a check off this list.
    pub with_findings: Vec<Check>,
    pub not_possible: Vec<Check>,
    pub not_applicable: Vec<Check>,
}

/// Returns the checks that a finding with this code counts against.
fn checks_of(code: Code) -> &'static [Check] {
    match code {
        Code::LogBroken => &[Check::Logs],
        Code::LogNotBelieved => &[Check::Logs, Check::Cosignatures],
        Code::LogOutdated | Code::LogForked => &[Check::Witnesses],
        Code::LogRewritten => &[Check::History],
        Code::PolicyNotApproved | Code::OldPolicyUsed => &[Check::Policies],
        Code::ReceiptInvented
        | Code::ReceiptContradicted
        | Code::ReceiptUnproven
        | Code::ReceiptHidden
        | Code::ReleaseConcealed
        | Code::HomeUnaudited => &[Check::Receipts],
        Code::HomeRestored
        | Code::HomeRolledBack
        | Code::DisclosureLost
        | Code::DisclosureMisdated
        | Code::RegisterWithdrawn
        | Code::RegisterDisputed
        | Code::RegisterUnwitnessed => &[Check::Register],
        Code::MarginLost | Code::KeyLost | Code::AdminKeyIncomplete => &[Check::FaultTolerance],
        Code::ResultContradicted => &[Check::OrderResults],
        Code::ProgramUnpublished => &[Check::Programs],
        Code::DrillFailed | Code::DrillOpened | Code::DrillContradicted => &[Check::Drill],
        _ if code.is_of_placement() => &[Check::Placement],
        _ if code.is_of_possession() => &[Check::Possession],
        // The replay of the logs finds all others.
        _ => &[Check::Entries],
    }
}

impl Verdict {
    /// Divides `checklist`. `open` also counts the findings that are too many to list.
    ///
    /// An unlisted finding can belong to any check, so none passes then.
    pub fn new(checklist: &[ChecklistItem], findings: &[Finding], open: u64) -> Self {
        let has_unlisted = (findings.iter().filter(|f| f.is_open()).count() as u64) < open;
        let mut out = Self::default();
        for item in checklist {
            let is_against = |f: &Finding| f.counts() && checks_of(f.code).contains(&item.check);
            let list = match item.state {
                CheckState::NotPossible => &mut out.not_possible,
                CheckState::NotApplicable => &mut out.not_applicable,
                CheckState::Done if has_unlisted || findings.iter().any(is_against) => {
                    &mut out.with_findings
                }
                CheckState::Done => &mut out.passed,
            };
            list.push(item.check);
        }
        out
    }

    /// Returns the sentence that counts the checks.
    pub fn count(&self) -> String {
        let lists = [&self.passed, &self.with_findings, &self.not_possible, &self.not_applicable];
        let all: usize = lists.iter().map(|list| list.len()).sum();
        format!("{} of {all} checks found no broken rule.", self.passed.len())
    }

    /// Returns a sentence for each kind of check that has not passed.
    pub fn exceptions(&self) -> Vec<String> {
        let kinds = [
            ("With findings", &self.with_findings),
            ("Not made, because not possible", &self.not_possible),
            ("Not made, because not applicable", &self.not_applicable),
        ];
        let sentence = |(kind, checks): (&str, &Vec<Check>)| {
            let titles = Vec::from_iter(checks.iter().map(|check| check.title()));
            (!titles.is_empty()).then(|| format!("{kind}: {}.", titles.join("; ")))
        };
        kinds.into_iter().filter_map(sentence).collect()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.count())?;
        self.exceptions().iter().try_for_each(|sentence| write!(f, " {sentence}"))
    }
}
