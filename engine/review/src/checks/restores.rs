//! Finds the history that the home has lost, and whether it declared that.
//!
//! A restore loses the receipts and the register's entries since its backup. Custodians' logs
//! still have both, and also the takeover that ends the lost time. Entries that are lost at any
//! other time show a rollback. That takes two custodians, because one can invent a record or its time.
//!
//! Every restore is a warning. A message under a leased key leaves no entry, so no log can show
//! that none was lost. If the home declared what it lost, it would decide whether its own audit is
//! clean.

use super::PROOF_MS_MAX;
use super::register::{Register, Restore, confirmed_ms};
use crate::finding::{Code, Findings, disputants, names};
use crate::replay::deletions::OVERDUE_MS;
use crate::replay::{RegisterRecord, Replay, ReplayedLogs, tally::DAY_MS};
use crate::words::{counted, time};
use quorate_core::types::{CustodianId, HomeId, KeyId, WallMs};
use quorate_protocol::api::register::{CHECKPOINT_MS, HomeEvent, RegisterEntry};
use std::collections::{BTreeMap, BTreeSet};

/// Covers clocks that differ, and receipts that were on their way to the journal.
const MARGIN_MS: u64 = 5 * 60 * 1000;

type Hash = [u8; 32];
type Witnesses = BTreeMap<Hash, BTreeSet<CustodianId>>;

/// A part of the home's history that its register no longer has.
struct Loss {
    cause: Cause,
    /// The lost time by each custodian's clock, inclusive.
    spans: BTreeMap<CustodianId, (WallMs, WallMs)>,
    /// The entry of the takeover that ends it, in each log that has one.
    ///
    /// Later entries can have the same time, because a log's time stands still after a fast clock.
    ends: BTreeMap<CustodianId, u64>,
    receipts: u64,
    /// Log entries that destroyed shares whose new key never arrived.
    destructions: u64,
}

enum Cause {
    Declared(Restore),
    /// The number and hash of the last lost entry, and when it was recorded.
    Rollback {
        number: u64,
        hash: Hash,
        time_ms: WallMs,
    },
}

/// All losses of one home. Other checks ask them before they report a custodian.
pub(crate) struct Losses {
    home: HomeId,
    all: Vec<Loss>,
    /// The shares whose destruction a restore explains.
    explained: BTreeSet<(CustodianId, KeyId)>,
}

impl Losses {
    /// For a home whose register is not here.
    pub(crate) fn none(home: &HomeId) -> Self {
        Self { home: home.clone(), all: Vec::new(), explained: BTreeSet::new() }
    }

    /// Compares the register, as of `journal_ms`, with the custodians' records.
    pub(crate) fn find(
        register: &Register<'_>,
        journal_ms: WallMs,
        logs: &ReplayedLogs<'_>,
        found: &mut Findings,
    ) -> Self {
        let mut lost =
            BTreeMap::from_iter(logs.iter().map(|(custodian, (log, _))| {
                (*custodian, lost_records(register, log, journal_ms))
            }));
        let (mut out, mut declared) = (Self::none(register.home), 0);
        for (at, entry) in register.entries.iter().enumerate() {
            let HomeEvent::Takeover { number, backup_ms } = entry.event else { continue };
            if number <= declared {
                continue;
            }
            // The backup has the entry before this one, so it cannot be older than that.
            let kept_ms = at.checked_sub(1).map_or(0, |at| register.entries[at].time_ms);
            let from_ms = backup_ms.map(|ms| ms.max(kept_ms).saturating_sub(MARGIN_MS));
            let spans = lost_spans(register, (declared, number), (entry.number, from_ms), logs);
            declared = number;
            let Some(spans) = spans else { continue };
            let ends = logs.iter().filter_map(|(custodian, (log, _))| {
                let mut own = log.takeovers.iter().filter(|t| t.home == *register.home);
                Some(((*custodian).clone(), own.find(|t| t.number == number)?))
            });
            let times = ends.clone().map(|(_, takeover)| takeover.time_ms);
            let ends = BTreeMap::from_iter(ends.map(|(id, takeover)| (id, takeover.entry)));
            for (custodian, records) in &mut lost {
                let (Some(span), Some((log, _))) = (spans.get(*custodian), logs.get(custodian))
                else {
                    continue;
                };
                let end = ends.get(*custodian).copied().unwrap_or(u64::MAX);
                let earlier = records.partition_point(|lost| lost.record.entry < end);
                excuse(register, entry, (log, *span), &mut records[..earlier]);
            }
            let logged_ms = confirmed_ms(times.clone().collect()).or(times.min());
            let restore = Restore {
                takeover: number,
                time_ms: entry.time_ms,
                logged_ms: logged_ms.unwrap_or(entry.time_ms),
                backup_ms,
                receipts_lost: 0,
            };
            out.all.push(Loss {
                cause: Cause::Declared(restore),
                spans,
                ends,
                receipts: 0,
                destructions: 0,
            });
        }
        find_undeclared_takeovers(register, (declared, journal_ms), logs, found);
        find_lost_disclosures(register, &lost, found);
        out.find_rollbacks(&lost, found);
        out.explain_destructions(logs);
        out
    }

    fn find_rollbacks(&mut self, lost: &LostRecords<'_>, found: &mut Findings) {
        let witnesses = witnesses(lost, |lost| (!lost.is_declared).then_some(lost.record.hash));
        let is_confirmed = |lost: &&LostRecord<'_>| witnesses[&lost.record.hash].len() > 1;
        let mut rollbacks = BTreeMap::new();
        for (custodian, records) in lost {
            let open = Vec::from_iter(records.iter().filter(|lost| !lost.is_declared));
            for run in open.chunk_by(|a, b| a.after == b.after) {
                let Some(last) = run.iter().copied().rfind(is_confirmed) else {
                    let (first, count) = (run[0].record, counted(run.len(), "checkpoint"));
                    let what = format!(
                        "the home's register lacks {count} that {custodian} recorded, from entry {} of its log on; no other log confirms that as a rollback",
                        first.entry
                    );
                    let hashes = Vec::from_iter(run.iter().map(|lost| lost.record.hash));
                    let whom = disputants(&self.home, custodian);
                    found.add_about(Code::RegisterDisputed, &whom, hashes, what);
                    continue;
                };
                let RegisterRecord { number, hash, time_ms, .. } = *last.record;
                let from_ms = last
                    .after
                    .map_or(run[0].record.time_ms.saturating_sub(CHECKPOINT_MS), |(_, ms)| ms);
                // Had the home gone on for longer, it would have made another checkpoint.
                let to_ms = time_ms.saturating_add(CHECKPOINT_MS + MARGIN_MS);
                let span = (from_ms.saturating_sub(MARGIN_MS), to_ms.min(last.before_ms));
                let loss = rollbacks.entry((number, hash)).or_insert_with(|| Loss {
                    cause: Cause::Rollback { number, hash, time_ms },
                    spans: BTreeMap::new(),
                    ends: BTreeMap::new(),
                    receipts: 0,
                    destructions: 0,
                });
                loss.spans.insert((*custodian).clone(), span);
            }
        }
        self.all.extend(rollbacks.into_values());
    }

    /// A restore loses keys, and the work of delivering new ones, and repeats later deletions.
    fn explain_destructions(&mut self, logs: &ReplayedLogs<'_>) {
        for loss in self.all.iter_mut().filter(|loss| matches!(loss.cause, Cause::Declared(_))) {
            for (custodian, (log, _)) in logs {
                let Some(&(from_ms, to_ms)) = loss.spans.get(*custodian) else { continue };
                let mut entries = BTreeSet::new();
                for share in log.destroyed_without_successor() {
                    let is_lost = (from_ms..=to_ms).contains(&share.stored_ms)
                        || (from_ms..=to_ms.saturating_add(OVERDUE_MS)).contains(&share.asked_ms);
                    if is_lost
                        && share.home == Some(&self.home)
                        && self.explained.insert(((*custodian).clone(), share.key))
                    {
                        entries.insert(share.entry);
                    }
                }
                loss.destructions += entries.len() as u64;
            }
        }
    }

    /// Whether the home lost the receipt of this log entry. If so, its finding counts it.
    pub(crate) fn explain_receipt(
        &mut self,
        custodian: &CustodianId,
        entry: u64,
        time_ms: WallMs,
    ) -> bool {
        let covers = |loss: &&mut Loss| {
            loss.spans.get(custodian).is_some_and(|(from, to)| (*from..=*to).contains(&time_ms))
                && loss.ends.get(custodian).is_none_or(|end| entry < *end)
        };
        self.all.iter_mut().find(covers).map(|loss| loss.receipts += 1).is_some()
    }

    /// Adds a finding about the home for each loss, and returns those that it declared.
    pub(crate) fn report(&self, found: &mut Findings) -> Vec<Restore> {
        let mut restores = Vec::new();
        for Loss { cause, spans, receipts, destructions, .. } in &self.all {
            let mut effects =
                format!("{} in that time lack a receipt", counted(*receipts, "release"));
            if *destructions > 0 {
                let count = counted(*destructions, "time");
                effects += &format!(
                    "; {count}, a custodian destroyed shares without getting their new key"
                );
            }
            match cause {
                Cause::Declared(restore) => {
                    let (at, number) = (time(restore.time_ms), restore.takeover);
                    let what = match restore.backup_ms.map(time) {
                        Some(backup) => format!(
                            "it was restored on {at} from the backup of {backup}, and lost all messages and changes in between; {effects}"
                        ),
                        None => format!(
                            "a cluster took over on {at}, without what other clusters of the home did before; {effects}"
                        ),
                    };
                    found.add_about(
                        Code::HomeRestored,
                        self.home.as_str(),
                        (number, restore.time_ms),
                        what,
                    );
                    restores.push(Restore { receipts_lost: *receipts, ..restore.clone() });
                }
                Cause::Rollback { number, hash, time_ms } => {
                    let what = format!(
                        "it went back to older data, and declared no restore: its register has lost entry {number} of {}, which {} recorded; {effects}",
                        time(*time_ms),
                        names(&spans.keys().cloned().collect()),
                    );
                    found.add_about(Code::HomeRolledBack, self.home.as_str(), hash, what);
                }
            }
        }
        restores
    }

    /// Whether [`Self::report`] gives the destruction of this share to the home.
    pub(crate) fn explains_destruction(&self, custodian: &CustodianId, key: KeyId) -> bool {
        self.explained.contains(&(custodian.clone(), key))
    }
}

/// A custodian's record of an entry that the register lacks.
struct LostRecord<'a> {
    record: &'a RegisterRecord,
    /// The index and time of the last earlier record that the register has.
    after: Option<(u64, WallMs)>,
    /// The time of the first later one.
    before_ms: WallMs,
    /// Whether a takeover in the register explains it.
    is_declared: bool,
}

type LostRecords<'a> = BTreeMap<&'a CustodianId, Vec<LostRecord<'a>>>;

/// Lists the records whose entries the register lacks, without those made after the journal.
fn lost_records<'a>(
    register: &Register<'_>,
    log: &'a Replay,
    journal_ms: WallMs,
) -> Vec<LostRecord<'a>> {
    let (mut out, mut after, mut settled) = (Vec::<LostRecord<'a>>::new(), None, 0);
    for record in register.records(log) {
        if register.contains(record) {
            out[settled..].iter_mut().for_each(|lost| lost.before_ms = record.time_ms);
            (after, settled) = (Some((record.entry, record.time_ms)), out.len());
        } else {
            out.push(LostRecord { record, after, before_ms: WallMs::MAX, is_declared: false });
        }
    }
    out.retain(|lost| lost.before_ms < WallMs::MAX || is_before(lost.record.time_ms, journal_ms));
    out
}

fn is_before(time_ms: WallMs, journal_ms: WallMs) -> bool {
    time_ms.saturating_add(PROOF_MS_MAX) < journal_ms
}

/// Returns the time that takeover `number` has lost at each custodian, if any log has it.
///
/// A restore loses everything since `from_ms`. A cluster that kept its data lacks only what other
/// clusters did since takeover `previous`, its own last one.
///
/// The home chooses the times in its register, and when it sends a takeover. So the lost time also
/// lies between the custodians' records of `entry`, which declares it, and of the entries before.
fn lost_spans(
    register: &Register<'_>,
    (previous, number): (u64, u64),
    (entry, from_ms): (u64, Option<WallMs>),
    logs: &ReplayedLogs<'_>,
) -> Option<BTreeMap<CustodianId, (WallMs, WallMs)>> {
    let times = |log: &Replay, numbers: std::ops::RangeInclusive<u64>| {
        let own = log.takeovers.iter().filter(|t| t.home == *register.home);
        own.filter(|t| numbers.contains(&t.number)).map(|t| t.time_ms).min()
    };
    let anywhere = |numbers: std::ops::RangeInclusive<u64>| {
        logs.values().filter_map(|(log, _)| times(log, numbers.clone())).min()
    };
    let others = previous + 1..=number - 1;
    let (others_ms, end_ms) = (anywhere(others.clone()), anywhere(number..=number)?);
    let (kept_ms, declared_ms) = recorded_around(register, entry, end_ms, logs);
    let from_ms = from_ms.map(|ms| ms.max(kept_ms.saturating_sub(MARGIN_MS)));
    let span = |log: &Replay| {
        // A custodian that was down hears of a takeover later, or never.
        let to_ms = times(log, number..=number).unwrap_or(end_ms.saturating_add(MARGIN_MS));
        Some((
            from_ms.or(times(log, others.clone())).or(others_ms)?,
            to_ms.min(declared_ms.saturating_add(MARGIN_MS)),
        ))
    };
    Some(logs.iter().filter_map(|(id, (log, _))| Some(((*id).clone(), span(log)?))).collect())
}

/// Returns when custodians last recorded an entry before `entry`, and when they first knew of it.
///
/// The first time ignores records after `end_ms`. Neither rests on one log if there are two.
fn recorded_around(
    register: &Register<'_>,
    entry: u64,
    end_ms: WallMs,
    logs: &ReplayedLogs<'_>,
) -> (WallMs, WallMs) {
    let (mut earlier, mut later) = (BTreeMap::<u64, BTreeMap<_, WallMs>>::new(), Vec::new());
    for (custodian, (log, _)) in logs {
        for record in register.records(log).into_iter().filter(|r| register.contains(r)) {
            if record.number >= entry {
                later.push(record.time_ms);
                break;
            } else if record.time_ms < end_ms {
                earlier
                    .entry(record.number)
                    .or_default()
                    .entry(custodian)
                    .or_insert(record.time_ms);
            }
        }
    }
    let confirmed = earlier.values().filter(|by| by.len() > 1);
    let kept_ms = confirmed.filter_map(|by| by.values().min().copied()).max().unwrap_or(0);
    later.sort_unstable();
    (kept_ms, later.get(1).or(later.first()).copied().unwrap_or(WallMs::MAX))
}

/// Marks the records that the takeover in `entry` explains.
fn excuse(
    register: &Register<'_>,
    entry: &RegisterEntry,
    (log, (from_ms, to_ms)): (&Replay, (WallMs, WallMs)),
    lost: &mut [LostRecord<'_>],
) {
    // An entry that was lost before one that survived did not go with this takeover.
    let survived = register.records(log).into_iter().rfind(|record| {
        record.number < entry.number
            && record.time_ms < to_ms.min(entry.time_ms)
            && register.contains(record)
    });
    let is_restore = matches!(entry.event, HomeEvent::Takeover { backup_ms: Some(_), .. });
    // The time of a backup is by the home's clock, which may have been wrong.
    let from_ms = from_ms.saturating_sub(if is_restore { DAY_MS } else { 0 });
    for lost in lost {
        lost.is_declared |= (from_ms..=to_ms).contains(&lost.record.time_ms)
            && survived.is_none_or(|kept| kept.entry < lost.record.entry);
    }
}

/// Returns the custodians that have lost records with each hash.
fn witnesses(lost: &LostRecords<'_>, hash: impl Fn(&LostRecord<'_>) -> Option<Hash>) -> Witnesses {
    let mut out = Witnesses::new();
    for (custodian, records) in lost {
        for hash in records.iter().filter_map(&hash) {
            out.entry(hash).or_default().insert((*custodian).clone());
        }
    }
    out
}

/// Finds the takeovers after number `declared`, the last one in the register.
fn find_undeclared_takeovers(
    register: &Register<'_>,
    (declared, journal_ms): (u64, WallMs),
    logs: &ReplayedLogs<'_>,
    found: &mut Findings,
) {
    let mut undeclared = BTreeMap::<u64, BTreeSet<CustodianId>>::new();
    for (custodian, (log, _)) in logs {
        for step in log.takeovers.iter().filter(|t| t.home == *register.home && t.is_confirmed) {
            if step.number > declared && is_before(step.time_ms, journal_ms) {
                undeclared.entry(step.number).or_default().insert((*custodian).clone());
            }
        }
    }
    for (number, by) in undeclared.into_iter().filter(|(_, by)| by.len() > 1) {
        let what = format!(
            "{} logged takeover {number}, and the register lacks it: the journal is from a replaced cluster or from older disks",
            names(&by)
        );
        found.add_about(Code::HomeRolledBack, register.home.as_str(), number, what);
    }
}

/// Finds the disclosures that custodians recorded, unless the home has entered them again.
fn find_lost_disclosures(register: &Register<'_>, lost: &LostRecords<'_>, found: &mut Findings) {
    let undeclared = witnesses(lost, |lost| lost.record.disclosure.filter(|_| !lost.is_declared));
    let mut witnesses = witnesses(lost, |lost| lost.record.disclosure);
    for (_, disclosed) in register.disclosures() {
        witnesses.remove(&disclosed.hash().0);
    }
    for (custodian, records) in lost {
        for LostRecord { record, .. } in records.iter().rev() {
            let Some((hash, by)) = record.disclosure.and_then(|hash| witnesses.remove_entry(&hash))
            else {
                continue;
            };
            let is_declared = undeclared.get(&hash).is_none_or(|by| by.len() < 2);
            let (code, whom) = match (by.len() > 1, is_declared) {
                (true, true) => (Code::DisclosureLost, register.home.to_string()),
                (true, false) => (Code::RegisterWithdrawn, register.home.to_string()),
                (false, _) => (Code::RegisterDisputed, disputants(register.home, custodian)),
            };
            let (by, at) = (names(&by), time(record.time_ms));
            let what = format!(
                "the home's register lacks the disclosure of metadata that {by} recorded on {at}"
            );
            found.add_about(code, &whom, record.hash, what);
        }
    }
}
