//! The transparency report: an audit's statistics, each with the strength of its evidence.
//!
//! It depends only on the input files and the period, so anyone with the bundle can reproduce it.

use crate::checklist::{ChecklistItem, Inconclusive};
use crate::checks::witnesses::AuditDate;
use crate::checks::{fault_tolerance::ToleranceCount, freezes::FreezeSpan, register::Metadata};
use crate::examine::{Audit, PolicyView};
use crate::finding::{Claim, Finding};
use crate::input::{Party, Period, Volume};
use crate::replay::orders::OrderProgress;
use crate::replay::tally::{ByReason, NodeSoftware, Tally};
use quorate_core::types::{CustodianId, DeploymentId, NodeId, OrderId, WallMs};
use quorate_log::HexBytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Figure {
    /// Stable identifier.
    pub name: String,
    /// Human-readable label.
    pub what: String,
    pub claim: Claim,
    /// The total, if known. An order submitted to several custodians counts once.
    pub all: Option<u64>,
    pub each: BTreeMap<CustodianId, u64>,
}

/// The state of a log that the report is based on. See [`LogView`](crate::LogView).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogPosition {
    pub jurisdiction: String,
    pub entity: String,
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
    pub period: Period,
    pub date: AuditDate,
    pub rule: String,
    pub checklist: Vec<ChecklistItem>,
    pub logs: BTreeMap<CustodianId, LogPosition>,
    pub figures: Vec<Figure>,
    /// Shares released by all custodians, by day since 1970 and reason.
    pub by_day: BTreeMap<u64, ByReason>,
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

fn figures(audit: &Audit) -> Vec<Figure> {
    use Claim::{Attested, Declared, Proven};
    let total = |name: &str, what: &str, claim, all| Figure {
        name: name.into(),
        what: what.into(),
        claim,
        all,
        each: BTreeMap::new(),
    };
    let sum = |name: &str, what: &str, claim, of: &dyn Fn(&Tally) -> u64| {
        let read = audit.logs.iter().filter(|(_, log)| log.read);
        let each: BTreeMap<_, _> = read.map(|(c, log)| (c.clone(), of(&log.tally))).collect();
        Figure { all: Some(each.values().sum()), each, ..total(name, what, claim, None) }
    };
    let released = |reason: &str, what, claim| {
        let count = |t: &Tally| t.released.get(reason).copied().unwrap_or(0);
        sum(&format!("released_{reason}"), what, claim, &count)
    };
    let orders = |name, what, when: fn(&OrderProgress) -> Option<WallMs>| {
        let in_period = |o: &OrderProgress| when(o).is_some_and(|at| audit.period.has(at));
        let ids = |t: &Tally| -> Vec<OrderId> {
            t.orders.iter().filter(|(_, o)| in_period(o)).map(|(id, _)| *id).collect()
        };
        let distinct: BTreeSet<_> = audit.logs.values().flat_map(|l| ids(&l.tally)).collect();
        let all = Some(distinct.len() as u64);
        Figure { all, ..sum(name, what, Attested, &|t| ids(t).len() as u64) }
    };
    let metadata = |name, what, of: fn(&Metadata) -> u64| {
        total(name, what, Declared, audit.metadata.as_ref().map(of))
    };
    let volumes = audit.disclosed.as_ref().map(|all| all.values());
    let records = volumes.clone().map(|all| all.map(|v| v.records).sum());
    let bytes = volumes.and_then(|all| all.map(|v| v.bytes).sum());
    let beyond = "shares released under orders for epochs that extend beyond the order's dates";
    let effective = audit.unavailable.iter().filter(|d| d.unavailable_ms.is_some()).count() as u64;
    // The total includes findings about the home and about policies.
    let findings = || audit.findings.iter().filter(|f| f.counts());
    let all_findings = Some(findings().count() as u64 + audit.more);
    let about = |c: &CustodianId| findings().filter(|f| f.whom == c.as_str()).count() as u64;
    let each = audit.logs.keys().map(|c| (c.clone(), about(c))).collect();
    let statements: BTreeSet<_> = audit.logs.values().flat_map(|l| &l.tally.deletions).collect();
    let what = "deletions that destroyed keys (those carried out together count once)";
    let deletions = sum("deletions", what, Attested, &|t| t.deletions.len() as u64);
    vec![
        sum("released", "shares of keys released", Proven, &|t| t.released.values().sum()),
        released("read", "… for reads", Declared),
        released("write", "… for writes", Declared),
        released("search", "… for searches", Declared),
        released("deletion", "… to re-encrypt data after a deletion", Proven),
        released("order", "… under disclosure orders", Proven),
        released("drill", "… for drills", Declared),
        sum("refused", "shares refused", Proven, &|t| t.refused),
        orders("orders_received", "disclosure orders received", |o| Some(o.received_ms)),
        orders("orders_approved", "… approved by two officers or more", |o| o.approved_ms),
        orders("orders_refused", "… rejected by an officer", |o| o.refused_ms),
        orders("orders_withdrawn", "… withdrawn", |o| o.withdrawn_ms),
        orders("orders_executed", "… executed", |o| o.executed_ms),
        sum("order_epochs_beyond", beyond, Attested, &|t| t.order_keys_beyond),
        total("records_disclosed", "records disclosed under orders", Attested, records),
        total("bytes_disclosed", "… their size in bytes", Attested, bytes),
        metadata("metadata_disclosures", "metadata disclosures by the home", |m| m.disclosures),
        metadata("metadata_accounts", "… accounts affected", |m| m.accounts),
        metadata("metadata_records", "… records disclosed", |m| m.records),
        total("takedowns", "public chats taken down by the home", Declared, audit.takedowns),
        sum("freezes", "freezes", Proven, &|t| t.freezes),
        sum("thaws", "freezes ended", Proven, &|t| t.thaws),
        total("unavailable", "freezes that made keys unavailable", Attested, Some(effective)),
        sum("recoveries", "account recoveries started", Proven, &|t| t.recoveries),
        sum("recovered", "devices added by a recovery", Proven, &|t| t.recovered),
        sum("stored", "shares stored", Proven, &|t| t.stored),
        sum("destroyed", "shares destroyed", Attested, &|t| t.destroyed),
        sum("destroyed_deletion", "… after a deletion", Attested, &|t| t.erased),
        Figure { all: Some(statements.len() as u64), ..deletions },
        sum("holds", "legal holds decided or renewed", Proven, &|t| t.holds),
        Figure { each, ..total("findings", "findings, from any period", Proven, all_findings) },
        total("acknowledged", "… acknowledged", Attested, Some(audit.acknowledged() as u64)),
    ]
}

pub fn report(audit: &Audit, parties: &[Party]) -> Report {
    let mut by_day: BTreeMap<u64, ByReason> = BTreeMap::new();
    for (day, reasons) in audit.logs.values().flat_map(|l| &l.tally.by_day) {
        let all = by_day.entry(*day).or_default();
        for (reason, n) in reasons {
            *all.entry(reason.clone()).or_default() += n;
        }
    }
    let logs = audit.logs.iter().map(|(custodian, log)| {
        let party = parties.iter().find(|p| p.name == custodian.as_str());
        let said = |of: fn(&Party) -> &String| party.map(of).cloned().unwrap_or_default();
        let position = LogPosition {
            jurisdiction: said(|p| &p.jurisdiction),
            entity: said(|p| &p.entity),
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
        period: audit.period,
        date: audit.date,
        rule: audit.rule.clone(),
        checklist: audit.checklist.clone(),
        logs: logs.collect(),
        figures: figures(audit),
        by_day,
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
