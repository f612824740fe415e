//! The checks of an audit, their inputs, and whether each could be made.

use quorate_core::types::HomeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

const FETCH: &str =
    "run `quorate audit run --key FILE --keep DIR` while all custodians are reachable";
const JOURNAL: &str = "ask each home's operator to run `quorate audit journal --out FILE`, and add `--journal FILE` to `quorate audit run` for each file";
const ADMISSION: &str = "add `--key FILE` to `quorate audit run`, with a key that the custodian's officers have admitted (`quorate audit credential issue`)";
pub const DESCRIPTOR_NEXT: &str = "get its descriptor, compare the fingerprint with its owner, put it into the trust directory, and run `quorate audit run` again";
/// The advice for a file that is there, but cannot be used.
pub(crate) const DAMAGED_NEXT: &str = "run `quorate audit run` with a new directory for --keep; if that does not help, ask the custodian's officers to explain";

macro_rules! checks {
    ($($name:ident [$($needs:ident),*] $title:literal, $inputs:literal, $next:expr;)+) => {
        /// One question that an audit answers.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Check { $($name),+ }

        impl Check {
            pub const ALL: &[Self] = &[$(Self::$name),+];
            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title),+ }
            }
            pub fn inputs(self) -> &'static str {
                match self { $(Self::$name => $inputs),+ }
            }
            /// Returns how to get the inputs.
            pub fn next(self) -> &'static str {
                match self { $(Self::$name => $next),+ }
            }
            /// Whether this check is `other`, or is incomplete without it.
            pub fn needs(self, other: Self) -> bool {
                let direct: &[Self] = match self { $(Self::$name => &[$(Self::$needs),*]),+ };
                self == other || direct.iter().any(|check| check.needs(other))
            }
        }
    };
}

checks! {
    Logs [] "signatures and hashes of the logs",
        "each custodian's descriptor, checkpoint and hashes", FETCH;
    Cosignatures [Logs] "cosignatures", "checkpoints, the log policy", FETCH;
    Witnesses [Logs] "comparison with the witnesses",
        "the newest checkpoint that each custodian has cosigned for each other one", FETCH;
    Date [Witnesses] "date of the audit", "the times of the witnesses' cosignatures",
        "set this machine's clock and run `quorate audit run` again; for a bundle, ask its author for a new one";
    History [Logs] "comparison with the last audit", "the checkpoints of the last audit",
        "restore the directory of the last audit, and name it with `quorate audit run --keep DIR`";
    Entries [Logs] "releases, decisions and rollbacks",
        "log entries, disclosed fields, signed orders",
        ADMISSION;
    Policies [] "the home's policies", "each home's descriptor and journal", JOURNAL;
    Receipts [Entries, Policies] "the home's receipts", "each home's journal, log entries", JOURNAL;
    Register [Entries, Policies] "the home's restores and disclosures of metadata", "each home's register, log entries", JOURNAL;
    Placement [Entries, Policies] "independence of the custodians", "descriptors, the charter's revisions in the logs",
        ADMISSION;
    FaultTolerance [Entries, Policies] "fault tolerance", "the home's policies, complete and trusted logs", FETCH;
    OrderDocuments [Entries] "documents of executed orders", "the served documents, signed orders",
        "ask the custodian's officers for the served document, and add `--documents DIR` to `quorate audit run`";
    OrderResults [Entries] "results of executed orders", "the signed manifests of the results",
        "ask the home's operator for the directory that `quorate order execute` wrote, and add `--result DIR` to `quorate audit run`";
    Programs [Entries, Register] "programs of the nodes", "signed manifests of releases, log entries, the home's journal",
        "add `--releases MANIFEST --release-key KEY` to `quorate audit run`";
    Possession [Entries, Policies] "possession of shares", "the custodians' answers, decoy chats",
        "run `quorate audit possession --key FILE --keep DIR`";
    Drill [Entries, Policies] "drill", "the result of a drill at each home, log entries",
        "run `quorate audit drill --keep DIR`";
}

/// A reason why a check could not be completed. An audit that has one is never clean.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inconclusive {
    pub check: Check,
    pub whom: String,
    pub what: String,
    /// The command to run, or the person to ask.
    pub next: String,
}

impl Inconclusive {
    /// Describes a cause, with the step that removes this cause.
    pub fn new(check: Check, whom: &str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check, whom: whom.to_owned(), what: what.into(), next: next.into() }
    }

    /// Describes an input that is absent or too old. The advice says how to get it.
    pub fn missing(check: Check, whom: &str, what: impl Into<String>) -> Self {
        Self::new(check, whom, what, check.next())
    }

    /// Like [`Self::missing`], for an input that comes from one home.
    pub fn of_home(check: Check, home: &HomeId, what: impl Into<String>) -> Self {
        let next = match check {
            Check::Policies | Check::Receipts | Check::Register => format!(
                "ask the operator of home {home} to run `quorate audit journal --home {home} --out FILE`, and add `--journal FILE` to `quorate audit run`"
            ),
            Check::OrderResults => format!(
                "ask the operator of home {home} for the directory that `quorate order execute` wrote, and add `--result DIR` to `quorate audit run`"
            ),
            Check::Drill => format!("run `quorate audit drill --keep DIR --home {home}`"),
            _ => check.next().to_owned(),
        };
        Self::new(check, home.as_str(), what, next)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckState {
    /// The check had all its inputs. It may have findings.
    Done,
    NotPossible,
    NotApplicable,
}

impl fmt::Display for CheckState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Done => "done",
            Self::NotPossible => "not possible",
            Self::NotApplicable => "not applicable",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChecklistItem {
    pub check: Check,
    pub state: CheckState,
    pub inputs: String,
    /// What was checked, or why it was not.
    pub detail: String,
}

/// Builds the checklist from the outcomes that the checks reported.
///
/// A check that reported nothing becomes inconclusive, so none can be skipped unnoticed.
pub(crate) fn checklist(
    mut outcomes: BTreeMap<Check, (CheckState, String)>,
    inconclusive: &mut Vec<Inconclusive>,
) -> Vec<ChecklistItem> {
    let item = |&check: &Check| {
        let own = inconclusive.iter().any(|u| u.check == check);
        let cause = inconclusive.iter().map(|u| u.check).filter(|c| check.needs(*c)).min();
        let (state, detail) = match (cause, outcomes.remove(&check)) {
            (None, Some(outcome)) => outcome,
            (Some(cause), _) if !own => {
                (CheckState::NotPossible, format!("needs the check \"{}\"", cause.title()))
            }
            _ => {
                let what = format!("not available: {}", check.inputs());
                inconclusive.extend((!own).then(|| Inconclusive::missing(check, "auditor", what)));
                (CheckState::NotPossible, "it could not be completed".to_owned())
            }
        };
        ChecklistItem { check, state, inputs: check.inputs().to_owned(), detail }
    };
    Check::ALL.iter().map(item).collect()
}
