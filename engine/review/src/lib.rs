//! Audits custodian logs without trusting any single node.
//!
//! ```text
//!  input ──▶ replay ──▶ checks ──▶ examine ─┬─▶ report
//!  (bundle or directory)                    └─▶ lifecycle of findings
//! ```
//!
//! A custodian's log records its inputs and its releases, so [`Replay`] can apply the custodian's
//! rules again at every entry. The home's receipts reveal releases that have no entry. Possession
//! checks and drills test what logs cannot show: that the stored shares are intact and sufficient.
//!
//! Every finding states the strength of its evidence ([`Claim`]). Fetching, storing, printing and
//! deciding which descriptors to trust are left to the `quorate` program.
#![forbid(unsafe_code)]

mod checklist;
mod checks;
mod examine;
mod finding;
mod input;
mod lifecycle;
mod proof;
mod replay;
mod report;
mod words;

pub use checklist::{Check, CheckState, ChecklistItem, DESCRIPTOR_NEXT, Inconclusive};
pub use checks::documents::{DOCUMENTS, Document, OrderView};
pub use checks::drills::{DRILL, DrillAttempt, DrillReport, DrillView, drill_sets, judge_drill};
pub use checks::fault_tolerance::ToleranceCount;
pub use checks::freezes::FreezeSpan;
pub use checks::log::{AHEAD_S_MAX, LogView, signed_checkpoint};
pub use checks::placement::{lint_placement, undeclared_placement};
pub use checks::possession::{
    ANSWERS_PER_FILE, DecoyShare, FoundCount, KeyTolerance, PossessionReport, PossessionView,
    possession_file,
};
pub use checks::receipts::PROOF_MS_MAX;
pub use checks::register::Metadata;
pub use checks::witnesses::{AuditDate, WitnessAnswer};
pub use examine::{Audit, HeldKey, PolicyView, examine, held_keys};
pub use finding::{Claim, Code, Finding, Severity, names};
pub use input::bundle::{Bundle, BundleError, Bytes, FILE_BYTES_MAX, ManifestEntry, Packer};
pub use input::*;
pub use lifecycle::{FindingState, TrackedFinding, acknowledge, renew};
pub use proof::{ProvenReceipt, ReceiptProof, ReceiptProofError};
pub use replay::Replay;
pub use replay::changes::Change;
pub use replay::orders::OrderProgress;
pub use replay::tally::{ByReason, DAY_MS, NodeSoftware, Tally};
pub use report::{Figure, LogPosition, Report, report};
pub use words::{span, time};

#[cfg(test)]
mod tests;
