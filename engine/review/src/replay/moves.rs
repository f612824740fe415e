//! Checks moves of shares: their approval, and that old shares go neither too early nor too late.

use super::deletions::OVERDUE_MS;
use super::disclosed_fields::DisclosedFields;
use super::tally::DAY_MS;
use super::{Replay, ReplayedLogs, Share};
use crate::finding::{Code, Findings};
use crate::words::{counted, time};
use quorate_core::types::{HomeId, KeyId, WallMs};
use quorate_log::{Entry, EntryKind, Event, KeyOutcome, MoveBatch};
use std::collections::BTreeMap;

impl Replay {
    pub(super) fn move_step(&mut self, entry: &Entry, batch: &MoveBatch, fields: &DisclosedFields) {
        let generation = batch.generation;
        let approval = self.governance.moves.get(&(batch.from, batch.to)).cloned();
        let is_retirement = entry.kind() == EntryKind::MoveRetire;
        if approval.is_none() && self.from == 0 {
            let what = "shares were moved without the approval of the officers";
            self.find(Code::ReleaseUnjustified, entry, what);
        }
        if let Event::MoveRetire { confirmed, .. } = &entry.event {
            if approval.is_some_and(|to| !confirmed.keys().eq(&to)) {
                let what = "old shares were destroyed before every new custodian had confirmed";
                self.find(Code::DestroyedWithoutCause, entry, what);
            }
            self.end_policy(entry, (batch.from, batch.to));
            for (by, at) in confirmed {
                let dated = (entry.index, entry.time_ms);
                self.confirmations.push((dated, by.clone(), *at, batch.hash));
            }
        }
        if entry.kind() == EntryKind::MoveStore {
            self.store(entry, fields);
            self.check_policies(entry, &BTreeMap::new());
            self.stored_batches.insert(entry.index, batch.hash);
        }
        for line in &entry.keys {
            if line.outcome == KeyOutcome::Dealt {
                self.check_share(entry, line, fields);
                if let Event::MoveDeal { absent: Some(absent), .. } = &entry.event {
                    self.repairs.insert((absent.clone(), line.key), (entry.index, entry.time_ms));
                }
            }
            let Some(share) = self.shares.get_mut(&line.key) else { continue };
            share.moved_ms = Some(entry.time_ms);
            let key = (share.home, line.key);
            match line.outcome {
                KeyOutcome::Received => share.generations.1 = generation,
                KeyOutcome::Retired if is_retirement => {
                    share.generations.0 = generation;
                    self.retired.insert(key, (generation, entry.time_ms));
                }
                KeyOutcome::MovedAway if is_retirement => {
                    self.shares.remove(&line.key);
                    self.retired.insert(key, (generation, entry.time_ms));
                }
                _ => {}
            }
        }
    }
}

/// Returns the generation before which any custodian destroyed a key's shares, and when.
///
/// Another log must show that generation. Otherwise one custodian could invent a move, and make
/// the shares of all others look outdated.
pub(crate) fn retired(
    logs: &ReplayedLogs<'_>,
    home: &HomeId,
    key: &KeyId,
) -> Option<(u64, WallMs)> {
    let at = |log: &Replay| log.retired.get(&(log.index_of(home)?, *key)).copied();
    let has = |log: &Replay, generation| {
        log.shares.get(key).is_some_and(|share| share.generations.1 >= generation)
            || at(log).is_some_and(|(retired, _)| retired >= generation)
    };
    let all = logs.iter().filter_map(|(name, (log, _))| {
        let mut others = logs.iter().filter(|(other, _)| *other != name);
        at(log).filter(|(generation, _)| others.any(|(_, (other, _))| has(other, *generation)))
    });
    all.max_by_key(|(generation, at_ms)| (*generation, std::cmp::Reverse(*at_ms)))
}

/// Compares the logs. Finds confirmations that their author never logged, and old shares that stay.
pub(crate) fn compare(logs: &ReplayedLogs<'_>, now_ms: WallMs, found: &mut Findings) {
    super::dealings::compare(logs, now_ms, found);
    for (custodian, (log, _)) in logs {
        for (entry, by, at, batch) in &log.confirmations {
            let Some((other, size)) = logs.get(by) else { continue };
            // The other custodian answers for the entries that it lost, with `log_rolled_back`.
            let is_lost = other.governance.rollbacks.iter().any(|r| (r.kept..r.size).contains(at));
            if !is_lost
                && (other.from..*size).contains(at)
                && other.stored_batches.get(at) != Some(batch)
            {
                let what = format!(
                    "old shares were destroyed, but entry {at} of {by} does not store the new ones"
                );
                found.add_at(Code::DestroyedWithoutCause, custodian.as_str(), *entry, what);
            }
        }
        for ((absent, key), (entry, time_ms)) in &log.repairs {
            let held = logs.get(absent).and_then(|(other, _)| other.shares.get(key));
            // The day covers wrong clocks, and a share that arrived during its repair.
            if held.is_some_and(|share| share.stored_ms.saturating_add(DAY_MS) < *time_ms) {
                let what =
                    format!("parts of key {key} were sent for {absent}, which had its share");
                found.add_citing(
                    Code::ReleaseUnjustified,
                    custodian.as_str(),
                    *entry,
                    (time_ms, key),
                    what,
                );
            }
        }
        let now_ms = log.judged_ms(now_ms);
        let overdue = |(key, share): (&KeyId, &Share)| {
            let (generation, since_ms) = retired(logs, log.home_of(share)?, key)?;
            let held_until = log.held_until(share);
            let is_late = since_ms.max(held_until.unwrap_or(0)).saturating_add(OVERDUE_MS) < now_ms;
            (is_late && share.destroyed.is_none() && share.generations.0 < generation)
                .then_some((*key, since_ms))
        };
        for home in &log.homes {
            let keys: BTreeMap<_, _> = log.shares_of(home).filter_map(overdue).collect();
            let Some(since_ms) = keys.values().min() else { continue };
            let (shares, since) = (counted(keys.len(), "old share"), time(*since_ms));
            let what = format!(
                "it still holds {shares} of keys that have moved (home {home}, since {since})"
            );
            found.add_about(Code::DeletionOverdue, custodian.as_str(), &keys, what);
        }
    }
}
