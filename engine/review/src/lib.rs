//! Audits custodian logs without trusting any single node.
//!
//! ```text
//!  input ──▶ replay ──▶ checks ──▶ examine ─┬─▶ report
//!  (bundle or directory)                    ├─▶ journal: accesses, sentences, events
//!                                           └─▶ lifecycle of findings
//! ```
//!
//! A custodian's log records its inputs and its releases, so [`Replay`] can apply the custodian's
//! rules again at every entry. The homes' receipts reveal releases that have no entry. Possession
//! checks and drills test what logs cannot show: that the stored shares are intact and sufficient.
//!
//! An audit returns the state of each log as a [`SavedLog`], so that the next one reads only what is new.
//!
//! Every finding states the strength of its evidence ([`Claim`]). Fetching, storing, printing and
//! deciding which descriptors to trust are left to the `quorate` program.
#![forbid(unsafe_code)]

mod acknowledgement;
mod checklist;
mod checks;
mod examine;
mod finding;
mod input;
mod journal;
mod lifecycle;
mod parallel;
mod replay;
mod report;
mod saved;
mod stored;
mod verdict;
mod words;

pub use acknowledgement::{ACKNOWLEDGEMENTS, Acknowledgements, admitted_auditor};
pub use checklist::{Check, CheckState, ChecklistItem, DESCRIPTOR_NEXT, Inconclusive};
pub use checks::PROOF_MS_MAX;
pub use checks::charter::RevisionView;
pub use checks::documents::{DOCUMENTS, Document, OrderView};
pub use checks::drills::{
    DRILL, DrillAttempt, DrillReport, DrillView, drill_sets, judge_drill, unavailable,
};
pub use checks::fault_tolerance::ToleranceCount;
pub use checks::freezes::FreezeSpan;
pub use checks::homes::HomeAudit;
pub use checks::log::{AHEAD_S_MAX, LogKeys, LogView};
pub use checks::placement::{lint_placement, undeclared_placement};
pub use checks::possession::{
    ANSWERS_PER_FILE, DecoyShare, FoundCount, KeyTolerance, PossessionReport, PossessionView,
    possession_file,
};
pub use checks::programs::{RELEASES, ReleaseManifest, SignedManifest};
pub use checks::register::{HomeChange, HomeSoftware, HomeView, Metadata, Restore};
pub use checks::tenure::{LogEnd, Tenure, TenureState};
pub use checks::witnesses::{AuditDate, WitnessAnswer};
pub use examine::{Audit, HeldKey, PolicyView, examine, examine_after, held_keys};
pub use finding::{Acknowledgement, Claim, Code, Finding, Severity, names};
pub use input::bundle::{
    Bundle, BundleChain, BundleError, Bytes, FILE_BYTES_MAX, ManifestEntry, Packer,
};
pub use input::expiry::{EXPIRY_MS, Expiry, Retention, expiry_file};
pub use input::*;
pub use journal::access::{Access, AccessQuery, AccessRequest, Accesses, accesses};
pub use journal::entries::gaps;
pub use journal::events::{Delivered, Event, EventName};
pub use journal::names::Labels;
pub use journal::sentences::Narrator;
pub use lifecycle::{FindingState, TrackedFinding, renew, select_open};
pub use replay::Replay;
pub use replay::alarms::{Alarm, AlarmKind, Alarms};
pub use replay::chains::UncheckedStatements;
pub use replay::changes::Change;
pub use replay::orders::OrderProgress;
pub use replay::tally::{AuthorityTally, ByReason, DAY_MS, NodeSoftware, Tally};
pub use report::{
    Company, Decision, Figure, HomeReport, LogPosition, OrderGroup, Report, Topic, report,
};
pub use saved::{CHECKS_VERSION, SavedChanges, SavedLog, SavedLogs};
pub use verdict::Verdict;
pub use words::{counted, one_line, short, span};

#[cfg(test)]
mod tests;
