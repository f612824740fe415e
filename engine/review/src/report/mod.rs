//! The transparency report: an audit's statistics, each with the strength of its evidence.
//!
//! It depends only on the input files and the period, so anyone with the bundle can reproduce it.

mod decisions;
mod figures;
mod openings;
mod orders;

pub use decisions::Decision;
pub use figures::{Figure, Topic};
pub use orders::OrderGroup;

use crate::checklist::{ChecklistItem, Inconclusive};
use crate::checks::witnesses::AuditDate;
use crate::checks::{
    charter::RevisionView,
    drills::DrillView,
    homes::HomeAudit,
    register::{HomeChange, HomeSoftware},
    tenure::Tenure,
};
use crate::checks::{fault_tolerance::ToleranceCount, freezes::FreezeSpan, register::Metadata};
use crate::examine::{Audit, PolicyView};
use crate::finding::Finding;
use crate::input::{Files, Party, Period, Volume};
use crate::journal::entries::gaps;
use crate::replay::tally::{ByReason, NodeSoftware};
use quorate_core::types::{CustodianId, DeploymentId, HomeId, NodeId, WallMs};
use quorate_log::HexBytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u32 = 1;

/// The company that runs a home, as its signed descriptor states it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Company {
    pub entity: String,
    pub jurisdiction: String,
}

/// One home, and what it recorded in the period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HomeReport {
    /// `None` if its descriptor is missing.
    pub operator: Option<Company>,
    /// When a revision of the charter first listed it, and when one removed it.
    pub since_ms: Option<WallMs>,
    pub until_ms: Option<WallMs>,
    /// `None` without its journal, like `metadata` and `takedowns`.
    pub events: Option<Vec<HomeChange>>,
    pub metadata: Option<Metadata>,
    pub takedowns: Option<u64>,
    /// The program that each of its nodes ran at the end of the period.
    pub software: BTreeMap<NodeId, HomeSoftware>,
    pub drill: Option<DrillView>,
}

impl HomeReport {
    fn new(home: &HomeAudit, party: Option<&Party>, period: Period) -> Self {
        let company =
            |p: &Party| Company { entity: p.entity.clone(), jurisdiction: p.jurisdiction.clone() };
        let mut started = Vec::from_iter(home.register.iter().flat_map(|view| &view.software));
        started.retain(|program| program.since_ms < period.to_ms);
        started.sort_by_key(|program| program.since_ms);
        let events = home.register.as_ref().map(|view| view.events.iter());
        Self {
            operator: party.map(company),
            since_ms: home.since_ms,
            until_ms: home.until_ms,
            events: events.map(|all| all.filter(|e| period.has(e.time_ms)).cloned().collect()),
            metadata: home.metadata.clone(),
            takedowns: home.takedowns,
            software: started.into_iter().map(|program| (program.node, program.clone())).collect(),
            drill: home.drill.clone(),
        }
    }
}

/// The state of a log that the report is based on. See [`LogView`](crate::LogView).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogPosition {
    pub size: u64,
    pub root: HexBytes<32>,
    /// First and last entry of the period.
    pub entries: Option<(u64, u64)>,
    pub cosigned: Vec<String>,
    pub from: u64,
    pub read: bool,
    pub shares: u64,
    /// The auditor erased who requested keys up to this time.
    pub expired_ms: Option<WallMs>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub running: BTreeMap<NodeId, NodeSoftware>,
}

/// A transparency report. See [`Audit`] for the fields that both have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub format: u32,
    pub deployment: DeploymentId,
    /// The name in the descriptor of the oldest home that states one.
    pub service: Option<String>,
    /// The homes of any time in the period.
    pub homes: BTreeMap<HomeId, HomeReport>,
    /// The companies that were custodians at any time in the period.
    pub custodians: BTreeMap<CustodianId, Tenure>,
    pub key_files: BTreeSet<String>,
    /// The charter's revisions of the period, oldest first.
    pub revisions: Vec<RevisionView>,
    pub period: Period,
    pub date: AuditDate,
    /// Until when both the logs and the receipts of all homes are complete. Later events may be missing.
    pub complete_ms: WallMs,
    pub rule: String,
    pub checklist: Vec<ChecklistItem>,
    pub logs: BTreeMap<CustodianId, LogPosition>,
    pub figures: Vec<Figure>,
    /// Granted requests for a chat's keys, by day since 1970 and reason, without the audit's tests.
    pub by_day: BTreeMap<u64, ByReason>,
    /// The decisions of the period, oldest first.
    pub decisions: Vec<Decision>,
    /// The orders of the period, by country and kind of legal basis.
    pub orders: Vec<OrderGroup>,
    pub disclosed: Option<BTreeMap<String, Volume>>,
    pub metadata: Option<Metadata>,
    pub unavailable: Vec<FreezeSpan>,
    pub policies: Vec<PolicyView>,
    pub margins: Vec<ToleranceCount>,
    pub findings: Vec<Finding>,
    /// Includes findings that are too many to list.
    pub open_findings: u64,
    pub inconclusive: Vec<Inconclusive>,
}

/// Computes the report of `audit`, which must be the audit of `files`.
pub fn report(audit: &Audit, parties: &[Party], files: &dyn Files) -> Report {
    let openings = openings::count(audit, files);
    let period = audit.period;
    let party = |id: &HomeId| parties.iter().find(|p| p.home && p.name == id.as_str());
    let mut homes = Vec::from_iter(audit.homes.iter());
    homes.sort_by_key(|(_, home)| home.since_ms.unwrap_or(WallMs::MAX));
    let service = homes.iter().find_map(|(id, _)| party(id)?.service_name.clone());
    homes.retain(|(_, home)| home.overlaps(&period));
    let journals_ms = audit.present_homes().filter_map(|(id, _)| audit.about.journals_ms.get(id));
    let mut custodians = audit.custodians.clone();
    custodians.retain(|_, tenure| tenure.overlaps(&period));
    let has_gaps = !gaps(audit).is_empty();
    let logs = audit.logs.iter().map(|(custodian, log)| {
        let position = LogPosition {
            size: log.size,
            root: log.root,
            entries: log.tally.entries,
            cosigned: log.cosigned.iter().map(|(who, _)| who.clone()).collect(),
            from: log.from,
            read: log.read,
            shares: log.shares,
            expired_ms: log.retention.expired_ms,
            running: log.tally.running.clone(),
        };
        (custodian.clone(), position)
    });
    Report {
        format: FORMAT,
        deployment: audit.about.deployment,
        service,
        homes: homes
            .into_iter()
            .map(|(id, home)| (id.clone(), HomeReport::new(home, party(id), period)))
            .collect(),
        custodians,
        key_files: audit.key_files.clone(),
        revisions: audit.revisions.iter().filter(|r| period.has(r.time_ms)).cloned().collect(),
        period: audit.period,
        date: audit.date,
        complete_ms: journals_ms.copied().fold(audit.date.ms, WallMs::min),
        rule: audit.rule.clone(),
        checklist: audit.checklist.clone(),
        logs: logs.collect(),
        figures: figures::all(audit, &openings, has_gaps),
        by_day: openings.by_day,
        decisions: decisions::list(audit),
        orders: orders::groups(audit),
        disclosed: audit.disclosed.clone(),
        metadata: audit.metadata.clone(),
        unavailable: audit.unavailable.clone(),
        policies: audit.policies.clone(),
        margins: audit.margins.clone(),
        findings: audit.findings.clone(),
        open_findings: audit.open(),
        inconclusive: audit.inconclusive.clone(),
    }
}
