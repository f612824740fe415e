//! Turns successive audits into events for a SIEM. Events have no ids of accounts or chats.

use super::entries::each_entry;
use super::names::Labels;
use super::sentences::{Narrator, Seen};
use crate::examine::Audit;
use crate::finding::Severity;
use crate::input::{Files, LogFiles};
use crate::lifecycle::{FindingState, TrackedFinding};
use crate::replay::alarms::HOUR_MS;
use crate::words::one_line;
use quorate_core::types::{CustodianId, WallMs};
use quorate_log::{Entry, EntryKind, HexBytes, LoggedName, root_at};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Keeps an event within one datagram, whatever a custodian wrote.
const TEXT_CHARS_MAX: usize = 1_000;
/// Events in an hour about one kind of entry that strangers or the home can cause at one custodian.
const ENTRIES_PER_HOUR_MAX: u64 = 20;

quorate_core::open_enum! {
    /// What an [`Event`] reports.
    pub enum EventName {
        Finding = "finding",
        Acknowledged = "acknowledged",
        Resolved = "resolved",
        Inconclusive = "inconclusive",
        Entry = "entry",
        Alarm = "alarm",
        Expired = "expired",
        Failure = "failure",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    pub event: EventName,
    /// With `event`, identifies an event that is delivered twice.
    pub id: String,
    pub time_ms: WallMs,
    pub severity: Severity,
    /// A finding's code, a check, an officers' action, or the kind of an entry or alarm.
    pub kind: String,
    pub whom: String,
    pub entries: Vec<u64>,
    pub what: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

fn limited(text: &str) -> String {
    one_line(text).chars().take(TEXT_CHARS_MAX).collect()
}

impl Event {
    /// Creates an event about the auditor's own program.
    pub fn of_watch(event: EventName, severity: Severity, time_ms: WallMs, what: &str) -> Self {
        Self {
            kind: event.to_string(),
            event,
            id: time_ms.to_string(),
            time_ms,
            severity,
            whom: "auditor".into(),
            entries: Vec::new(),
            what: limited(what),
            next: None,
        }
    }

    /// Whether it reports a finding that needs an answer.
    pub fn is_alert(&self) -> bool {
        self.event == EventName::Finding && self.severity != Severity::Note
    }
}

/// Whether an entry is more than routine work. A new kind of entry is sensitive by default.
fn is_sensitive(entry: &Entry) -> bool {
    use EntryKind as K;
    match entry.kind() {
        K::Store | K::Release | K::MandateRelease | K::Abandon | K::Expire | K::ChatStatement => {
            false
        }
        K::AccountClosed
        | K::AttestKey
        | K::Rewrap
        | K::Possession
        | K::Erase
        | K::Deletion
        | K::DeletionCancelled
        | K::FieldsExpired => false,
        // Anybody can send an unreadable statement.
        K::Invalid => false,
        K::HomeCheckpoint => {
            matches!(entry.event, quorate_log::Event::HomeCheckpoint { disclosure: Some(_), .. })
        }
        K::AccountStatement => {
            use LoggedName::{RecoverBegin, RecoverFinish, Veto};
            entry.is_done()
                && matches!(&entry.event, quorate_log::Event::AccountStatement(link)
                    if matches!(link.change, RecoverBegin | RecoverFinish | Veto))
        }
        _ => true,
    }
}

/// Returns `Warning` for the entries that follow from a break-in, or that lose something for good.
fn severity(entry: &Entry) -> Severity {
    use EntryKind::{CheckpointLost, Freeze, MoveFreeze, OfficerRecovery};
    let is_shred = entry.event.officers().is_some() && !entry.keys.is_empty();
    let is_grave = matches!(entry.kind(), Freeze | MoveFreeze | CheckpointLost | OfficerRecovery);
    if entry.is_done() && (is_grave || is_shred) { Severity::Warning } else { Severity::Note }
}

/// Remembers which events were delivered.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delivered {
    /// The ids of the events about entries and alarms.
    entries: BTreeSet<String>,
    /// The last event of each finding.
    findings: BTreeMap<String, EventName>,
    inconclusive: BTreeSet<String>,
    logs: BTreeMap<CustodianId, Cursor>,
    seen: Seen,
}

/// How far the entries of one log were delivered.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Cursor {
    size: u64,
    root: HexBytes<32>,
    /// The first entry of the last hour. The next round starts here, to count that hour's entries.
    from: u64,
}

impl Delivered {
    /// Returns the events that are new in `audit`, and marks them as delivered.
    pub fn advance(
        &mut self,
        files: &dyn Files,
        audit: &Audit,
        tracked: &[TrackedFinding],
    ) -> Vec<Event> {
        let mut out = self.new_entries(files, audit);
        out.extend(self.new_alarms(audit));
        out.sort_by_key(|event| event.time_ms);
        let now_ms = audit.about.made_ms;
        for TrackedFinding { finding: f, state, .. } in tracked {
            let (event, severity, what) = match (state, &f.acknowledged) {
                (FindingState::Remedied { .. }, _) => {
                    (EventName::Resolved, Severity::Note, f.what.clone())
                }
                (_, Some(answer)) => (EventName::Acknowledged, Severity::Note, answer.to_string()),
                (_, None) => (EventName::Finding, f.severity, f.what.clone()),
            };
            if self.findings.insert(f.id.clone(), event.clone()).as_ref() != Some(&event) {
                out.push(Event {
                    id: f.id.clone(),
                    kind: f.code.to_string(),
                    whom: f.whom.clone(),
                    entries: f.entries.clone(),
                    next: (event == EventName::Finding).then(|| f.next.clone()),
                    ..Event::of_watch(event, severity, now_ms, &what)
                });
            }
        }
        let before = std::mem::take(&mut self.inconclusive);
        for gap in &audit.inconclusive {
            let kind = serde_json::json!(gap.check).as_str().unwrap_or_default().to_owned();
            let id = format!("{kind}/{}", gap.whom);
            if self.inconclusive.insert(id.clone()) && !before.contains(&id) {
                let event =
                    Event::of_watch(EventName::Inconclusive, Severity::Warning, now_ms, &gap.what);
                out.push(Event {
                    id,
                    kind,
                    whom: gap.whom.clone(),
                    next: Some(limited(&gap.next)),
                    ..event
                });
            }
        }
        out
    }

    fn new_entries(&mut self, files: &dyn Files, audit: &Audit) -> Vec<Event> {
        let changes: BTreeMap<_, _> =
            audit.changes.iter().map(|c| ((c.custodian.clone(), c.entry), c)).collect();
        let mut narrator =
            Narrator::new(audit.about.deployment, Labels::default().with_audit(audit));
        let (mut out, mut per_hour) = (Vec::new(), BTreeMap::<_, u64>::new());
        narrator.seen = std::mem::take(&mut self.seen);
        let is_extended = |(custodian, cursor): &(&CustodianId, &Cursor)| {
            let (log, size) = (LogFiles { files, custodian }, audit.logs.get(*custodian)?.size);
            Some(root_at(&log.hashes(size), cursor.size).ok()? == cursor.root.0)
        };
        let cursors = self.logs.iter().filter(|one| is_extended(one) == Some(true));
        let from = BTreeMap::from_iter(cursors.map(|(id, cursor)| (id.clone(), cursor.from)));
        let mut hours = BTreeMap::new();
        each_entry(files, audit, &from, |entry, _| {
            let own = (entry.time_ms / HOUR_MS, entry.index);
            let last = hours.entry(entry.custodian.clone()).or_insert(own);
            if last.0 != own.0 {
                *last = own;
            }
            if !is_sensitive(entry) {
                return;
            }
            let (mut sentence, mut severity) = (narrator.describe(entry, &[]), severity(entry));
            if !entry.is_done()
                || matches!(entry.kind(), EntryKind::AccountStatement | EntryKind::HomeCheckpoint)
            {
                let kind = (entry.custodian.clone(), entry.kind().to_string());
                let earlier = per_hour.entry((kind, entry.time_ms / HOUR_MS)).or_default();
                match std::mem::replace(earlier, *earlier + 1) {
                    ..ENTRIES_PER_HOUR_MAX => {}
                    ENTRIES_PER_HOUR_MAX => {
                        sentence += "; further such entries of this hour are not reported";
                        severity = Severity::Warning;
                    }
                    _ => return,
                }
            }
            // After a rollback, another entry has the same index.
            let leaf = quorate_log::leaf_hash(&entry.to_json().unwrap_or_default());
            let id = hex::encode(&leaf[..16]);
            if self.entries.insert(id.clone()) {
                let change = changes.get(&(entry.custodian.clone(), entry.index));
                let what = change.map_or(sentence, |change| change.to_string());
                out.push(Event {
                    id,
                    kind: change
                        .map_or_else(|| entry.kind().to_string(), |change| change.kind.clone()),
                    whom: entry.custodian.to_string(),
                    entries: vec![entry.index],
                    ..Event::of_watch(EventName::Entry, severity, entry.time_ms, &what)
                });
            }
        });
        self.seen = narrator.seen;
        // Entries that are missing today must be delivered when they arrive.
        for (id, log) in audit.logs.iter().filter(|(_, log)| log.read) {
            let cursor = |(_, from)| Cursor { size: log.size, root: log.root, from };
            self.logs.extend(hours.remove(id).map(|last| (id.clone(), cursor(last))));
        }
        out
    }

    /// Reports an alarm once, and again whenever its count gets another digit.
    fn new_alarms(&mut self, audit: &Audit) -> Vec<Event> {
        let mut out = Vec::new();
        for (custodian, log) in &audit.logs {
            for (alarm, severity) in log.tally.alarms.raised() {
                let (kind, digits) = (alarm.kind.name(), alarm.count.max(1).ilog10() + 1);
                let home = alarm.home.as_ref().map(|home| format!("/{home}")).unwrap_or_default();
                let id = format!("{kind}/{custodian}{home}/{}/{digits}", alarm.from_ms);
                if self.entries.insert(id.clone()) {
                    let what = alarm.describe();
                    out.push(Event {
                        id,
                        kind: kind.into(),
                        whom: custodian.to_string(),
                        entries: alarm.entries.clone(),
                        next: Some(alarm.kind.next().into()),
                        ..Event::of_watch(EventName::Alarm, severity, alarm.last_ms, &what)
                    });
                }
            }
        }
        out
    }
}
