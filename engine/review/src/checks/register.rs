//! Reads the home's register, and checks that custodians have recorded it.
//!
//! [`super::restores`] looks for entries that custodians recorded and that the register lacks.

use super::programs::NodeStart;
use crate::finding::{Code, Findings, disputants, names};
use crate::input::Period;
use crate::replay::{RegisterRecord, Replay, ReplayedLogs, tally::DAY_MS};
use crate::words::{counted, one_line, short, span, time};
use quorate_core::types::{CustodianId, HomeId, NodeId, StatementHash, WallMs};
use quorate_log::HexBytes;
use quorate_protocol::api::register::{BACKUP_GAP_MS, DisclosedMetadata, HomeEvent, RegisterEntry};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Custodians must have recorded an entry within this time.
const WITNESSED_MS_MAX: u64 = DAY_MS;
/// A disclosure's own date may be this far from the time when custodians recorded it.
const ENTERED_MS_MAX: u64 = 30 * DAY_MS;

/// Totals of the home's metadata disclosures that custodians recorded in the period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metadata {
    pub disclosures: u64,
    /// An account counts once per disclosure.
    pub accounts: u64,
    pub records: u64,
    /// A disclosure can count in several categories.
    pub by_category: BTreeMap<String, u64>,
}

/// What the home's register says about the home, from any period and oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HomeView {
    /// Every program that a node has run.
    pub software: Vec<HomeSoftware>,
    /// Restores, takeovers, gaps in backups and service credentials.
    pub events: Vec<HomeChange>,
    pub restores: Vec<Restore>,
    /// The time of the newest entry that two custodians have recorded.
    pub witnessed_ms: Option<WallMs>,
}

/// A program that a node of the home declared. Nothing proves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HomeSoftware {
    pub node: NodeId,
    pub build: String,
    /// SHA-256 of the program.
    pub binary: HexBytes<32>,
    pub since_ms: WallMs,
}

impl HomeSoftware {
    pub(crate) fn start(&self) -> NodeStart {
        let Self { node, build, binary, since_ms } = self.clone();
        NodeStart { node, build, binary, time_ms: since_ms }
    }
}

/// An entry of the register, in words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HomeChange {
    pub number: u64,
    pub time_ms: WallMs,
    pub kind: String,
    /// A sentence whose subject is the home, and is left out.
    pub what: String,
}

/// A takeover that the home declared, and that custodians have logged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub takeover: u64,
    /// By the home's clock.
    pub time_ms: WallMs,
    /// When custodians logged it. This decides the period of a report.
    pub logged_ms: WallMs,
    /// `None` if a cluster took over with the data that it had.
    pub backup_ms: Option<WallMs>,
    /// The releases in the lost time for which the audit has no receipt.
    pub receipts_lost: u64,
}

/// A home's register, whose signature and links were verified.
pub(crate) struct Register<'a> {
    pub(crate) home: &'a HomeId,
    pub(crate) entries: &'a [RegisterEntry],
    hashes: Vec<StatementHash>,
}

/// Returns when a second custodian had logged something, given the time of each one.
///
/// One custodian can therefore neither advance nor delay it, if two others have logged it.
pub(super) fn confirmed_ms(mut times: Vec<WallMs>) -> Option<WallMs> {
    times.sort_unstable();
    times.get(1).copied()
}

impl Metadata {
    /// Adds the disclosures of another home.
    pub(crate) fn merged(mut self, other: &Self) -> Self {
        self.disclosures += other.disclosures;
        self.accounts = self.accounts.saturating_add(other.accounts);
        self.records = self.records.saturating_add(other.records);
        for (category, count) in &other.by_category {
            *self.by_category.entry(category.clone()).or_default() += count;
        }
        self
    }
}

impl<'a> Register<'a> {
    pub(crate) fn new(home: &'a HomeId, entries: &'a [RegisterEntry]) -> Self {
        Self { home, entries, hashes: entries.iter().map(RegisterEntry::hash).collect() }
    }

    /// Lists a custodian's records of this home's entries.
    pub(crate) fn records<'l>(&self, log: &'l Replay) -> Vec<&'l RegisterRecord> {
        log.registers.iter().filter(|record| record.home == *self.home).collect()
    }

    pub(crate) fn contains(&self, record: &RegisterRecord) -> bool {
        let at = record.number.checked_sub(1).and_then(|at| usize::try_from(at).ok());
        at.and_then(|at| self.hashes.get(at)).is_some_and(|hash| hash.0 == record.hash)
    }

    pub(crate) fn disclosures(&self) -> impl Iterator<Item = (&RegisterEntry, &DisclosedMetadata)> {
        self.entries.iter().filter_map(|entry| Some((entry, entry.event.disclosed()?)))
    }

    /// Returns the newest entry that a custodian has recorded, or 0.
    fn newest_at(&self, log: &Replay) -> u64 {
        let contained = self.records(log).into_iter().filter(|record| self.contains(record));
        contained.map(|record| record.number).max().unwrap_or(0)
    }

    /// Lists the disclosures, each with the time from which two custodians have had its hash.
    ///
    /// One that is entered again after a restore keeps its first time.
    fn recorded_disclosures(
        &self,
        logs: &ReplayedLogs<'_>,
    ) -> Vec<(&RegisterEntry, &DisclosedMetadata, Option<WallMs>)> {
        let began_ms = |log: &Replay| log.first_ms.unwrap_or(0);
        // For each hash and log: when the log began, and when it first had the hash.
        let mut times = BTreeMap::<_, Vec<(WallMs, WallMs)>>::new();
        for (log, _) in logs.values() {
            let mut seen = BTreeSet::new();
            for record in self.records(log) {
                if let Some(hash) = record.disclosure.filter(|hash| seen.insert(*hash)) {
                    times.entry(hash).or_default().push((began_ms(log), record.time_ms));
                }
            }
        }
        let recorded = |disclosed: &DisclosedMetadata| {
            let all = times.get(&disclosed.hash().0)?;
            let first_ms = all.iter().map(|(_, ms)| *ms).min()?;
            // A custodian that joins later gets all old disclosures at once.
            let older = logs.values().filter(|(log, _)| began_ms(log) <= first_ms).count();
            if older < 2 && logs.len() > older {
                return Some(first_ms);
            }
            confirmed_ms(all.iter().filter(|(ms, _)| *ms <= first_ms).map(|(_, ms)| *ms).collect())
        };
        self.disclosures().map(|(entry, d)| (entry, d, recorded(d))).collect()
    }

    /// Finds the disclosures whose date the custodians' logs do not support.
    pub(crate) fn check_dates(&self, logs: &ReplayedLogs<'_>, found: &mut Findings) {
        for (_, disclosed, recorded_ms) in self.recorded_disclosures(logs) {
            if let Some(ms) = recorded_ms.filter(|ms| ms.abs_diff(disclosed.at_ms) > ENTERED_MS_MAX)
            {
                let (stated, recorded) = (time(disclosed.at_ms), time(ms));
                let what = format!(
                    "it dated a disclosure of metadata {stated}, but custodians recorded it on {recorded}; reports count it there"
                );
                let hash = disclosed.hash();
                found.add_about(Code::DisclosureMisdated, self.home.as_str(), hash, what);
            }
        }
    }

    /// Counts the disclosures by the custodians' time, because the home chooses its own dates.
    ///
    /// Until two logs have one, its entry's time counts. After a day, that is a finding.
    pub(crate) fn metadata(
        &self,
        period: &Period,
        logs: &ReplayedLogs<'_>,
        now_ms: WallMs,
    ) -> Metadata {
        let mut out = Metadata::default();
        for (entry, disclosed, recorded_ms) in self.recorded_disclosures(logs) {
            if !period.has(recorded_ms.unwrap_or(entry.time_ms.min(now_ms))) {
                continue;
            }
            out.disclosures += 1;
            out.accounts = out.accounts.saturating_add(disclosed.accounts);
            out.records = out.records.saturating_add(disclosed.records);
            for category in &disclosed.categories {
                *out.by_category.entry(category.clone()).or_default() += 1;
            }
        }
        out
    }

    pub(crate) fn view(&self, logs: &ReplayedLogs<'_>, restores: Vec<Restore>) -> HomeView {
        let mut out = HomeView { restores, ..HomeView::default() };
        for entry in self.entries {
            let (number, time_ms, event) = (entry.number, entry.time_ms, &entry.event);
            if let HomeEvent::Program { node, version, binary } = event {
                let (node, build, binary) = (*node, one_line(version), *binary);
                out.software.push(HomeSoftware { node, build, binary, since_ms: time_ms });
            }
            let Some((kind, what)) = describe(event) else { continue };
            out.events.push(HomeChange {
                number,
                time_ms,
                kind: kind.into(),
                what: one_line(&what),
            });
        }
        out.events.extend(self.open_backup_gap());
        let mut newest = Vec::from_iter(logs.values().map(|(log, _)| self.newest_at(log)));
        newest.sort_unstable();
        let second = newest.iter().rev().nth(1).copied();
        out.witnessed_ms =
            self.entries.iter().find(|e| Some(e.number) == second).map(|e| e.time_ms);
        out
    }

    /// Returns the gap that the newest checkpoint shows, unless a later entry has ended it.
    fn open_backup_gap(&self) -> Option<HomeChange> {
        for entry in self.entries.iter().rev() {
            match entry.event {
                HomeEvent::Checkpoint { backup_ms, .. } => {
                    let (number, time_ms) = (entry.number, entry.time_ms);
                    let since_ms =
                        backup_ms.filter(|ms| time_ms.saturating_sub(*ms) > BACKUP_GAP_MS)?;
                    let what = format!("had made no backup since {}", time(since_ms));
                    return Some(HomeChange { number, time_ms, kind: "backup_gap".into(), what });
                }
                HomeEvent::BackupGap { .. } | HomeEvent::BackupsDisabled => return None,
                _ => {}
            }
        }
        None
    }

    /// Finds the entries that custodians have not recorded in time.
    pub(crate) fn check_witnessed(
        &self,
        logs: &ReplayedLogs<'_>,
        now_ms: WallMs,
        found: &mut Findings,
    ) {
        let is_due =
            |entry: &RegisterEntry| entry.time_ms.saturating_add(WITNESSED_MS_MAX) < now_ms;
        let mut lacking = BTreeMap::<_, BTreeSet<CustodianId>>::new();
        for (custodian, (log, _)) in logs.iter().filter(|(_, (log, _))| !log.is_former) {
            let records = self.records(log);
            let recorded = BTreeSet::from_iter(records.iter().filter_map(|r| r.disclosure));
            // The pruned part of the log may have recorded the earlier ones.
            let first = match log.from {
                0 => 0,
                _ => records.iter().find(|r| self.contains(r)).map_or(u64::MAX, |r| r.number),
            };
            let missing = self.disclosures().filter(|(entry, disclosed)| {
                entry.number > first && is_due(entry) && !recorded.contains(&disclosed.hash().0)
            });
            let missing = Vec::from_iter(missing.map(|(entry, _)| (entry.number, entry.time_ms)));
            if let Some(&(last, _)) = missing.last() {
                let is_skipped = last <= self.newest_at(log);
                lacking.entry((missing, is_skipped)).or_default().insert((*custodian).clone());
            }
        }
        for ((missing, is_skipped), custodians) in lacking {
            let (count, first) = (counted(missing.len(), "disclosure"), missing[0].0);
            let what = |by: &str| {
                format!(
                    "{by} did not record {count} of metadata within a day (first: entry {first} of the home's register)"
                )
            };
            // A custodian records only what the home sends, so it is never named alone.
            if is_skipped && custodians.len() > 1 {
                let what = what(&names(&custodians)) + ", but got later entries from the home";
                found.add_about(Code::RegisterUnwitnessed, self.home.as_str(), &missing, what);
                continue;
            }
            for custodian in &custodians {
                let (whom, what) = (disputants(self.home, custodian), what(custodian.as_str()));
                found.add_about(Code::RegisterUnwitnessed, &whom, &missing, what);
            }
        }
        let newest = logs.values().map(|(log, _)| self.newest_at(log)).max().unwrap_or(0);
        let is_unknown =
            logs.len() < 2 || newest == 0 && logs.values().any(|(log, _)| log.from > 0);
        let last = self.entries.iter().rfind(|entry| entry.event.is_urgent() && is_due(entry));
        if let Some(last) = last.filter(|last| last.number > newest && !is_unknown) {
            let (first, number) = (newest + 1, last.number);
            let what = format!(
                "no custodian has recorded entries {first} to {number} of its register within a day"
            );
            found.add_about(Code::RegisterUnwitnessed, self.home.as_str(), last.hash(), what);
        }
    }
}

/// Raises the takedowns of each hour to those in the register, which the home cannot lower.
pub(crate) fn add_takedowns(entries: &[RegisterEntry], counts: &mut BTreeMap<WallMs, u64>) {
    for entry in entries {
        let HomeEvent::Checkpoint { takedowns, .. } = &entry.event else { continue };
        for (hour, count) in takedowns {
            let most = counts.entry(*hour).or_default();
            *most = (*count).max(*most);
        }
    }
}

/// Returns the kind and the sentence of an event that an audit lists.
fn describe(event: &HomeEvent) -> Option<(&'static str, String)> {
    Some(match event {
        HomeEvent::Takeover { number, backup_ms: Some(ms) } => (
            "restore",
            format!("was restored from the backup of {} (takeover {number})", time(*ms)),
        ),
        HomeEvent::Takeover { number, backup_ms: None } => {
            ("takeover", format!("made custodians refuse its other clusters (takeover {number})"))
        }
        HomeEvent::BackupsBegun => ("backups_begun", "began to make backups".into()),
        HomeEvent::BackupGap { from_ms, to_ms } => {
            let (gap, from) = (span(to_ms.saturating_sub(*from_ms)), time(*from_ms));
            ("backup_gap", format!("made no backup for {gap} after {from}"))
        }
        HomeEvent::BackupsDisabled => ("backups_disabled", "stopped making backups".into()),
        HomeEvent::CredentialEnrolled { service, name, by } => (
            "credential_enrolled",
            format!(
                "enrolled service credential {name} ({}); decided by operator {by}",
                short(service)
            ),
        ),
        HomeEvent::CredentialRevoked { service, name } => (
            "credential_revoked",
            format!("revoked service credential {name} ({})", short(service)),
        ),
        HomeEvent::Disclosure { .. } | HomeEvent::Checkpoint { .. } | HomeEvent::Program { .. } => {
            return None;
        }
    })
}
