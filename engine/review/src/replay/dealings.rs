//! Finds shares that were dealt for a move, a refresh or a repair that nobody confirmed.
//!
//! A dealer believes each sealing key that the receiver's log key has signed. A thief of log keys
//! therefore only has shares dealt, and stops. So does a home whose move is interrupted. They
//! differ in the keys: a custodian logs each of its own before it gives it out.

use super::tally::DAY_MS;
use super::{Dated, Replay, ReplayedLogs};
use crate::finding::{Code, Findings};
use crate::words::{counted, time};
use quorate_core::types::{CustodianId, KeyId, WallMs};
use quorate_log::{Entry, Event, HexBytes, KeyOutcome};
use quorate_protocol::statement::SEALING_LIFE_MS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Logs are fetched at different times, so a newer dealing may use a key that a copy lacks.
const FETCH_MS: u64 = 60_000;

/// What one log says about sealing keys and dealt shares.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Dealings {
    own_keys: BTreeSet<HexBytes<32>>,
    /// The first entry that dealt to each sealing key.
    sealed_to: BTreeMap<(CustodianId, HexBytes<32>), Dated>,
    /// The generation and entry of each key's first dealing since its old share was last retired.
    open: BTreeMap<KeyId, (u64, Dated)>,
}

impl Dealings {
    pub(super) fn entry(&mut self, entry: &Entry) {
        let (keys, dated) = (entry.keys.iter(), (entry.index, entry.time_ms));
        match &entry.event {
            Event::UseVersion { statement, .. } => self.own_keys.extend(*statement),
            Event::MoveDeal { batch, sealed_to, .. } if !entry.keys.is_empty() => {
                for (to, key) in sealed_to {
                    self.sealed_to.entry((to.clone(), *key)).or_insert(dated);
                }
                // A repair makes no generation that a log could show.
                for line in keys.filter(|_| batch.generation > 0) {
                    self.open.entry(line.key).or_insert((batch.generation, dated));
                }
            }
            _ => {
                use KeyOutcome::{Destroyed, MovedAway, Retired};
                for line in keys.filter(|l| matches!(l.outcome, Destroyed | MovedAway | Retired)) {
                    self.open.remove(&line.key);
                }
            }
        }
    }
}

/// Whether a log must have every sealing key of its custodian that was valid at `at_ms`.
fn has_all_keys(log: &Replay, at_ms: WallMs, now_ms: WallMs) -> bool {
    // The days cover wrong clocks.
    let since_ms = at_ms.saturating_sub(SEALING_LIFE_MS_MAX + DAY_MS);
    let until_ms = at_ms.saturating_add(DAY_MS);
    let begins_ms = if log.from == 0 { at_ms } else { since_ms };
    let mut rollbacks = log.governance.rollbacks.iter();
    log.first_ms.is_some_and(|first_ms| first_ms <= begins_ms)
        && at_ms <= log.time_ms.max(log.judged_ms(now_ms).saturating_sub(FETCH_MS))
        && log.recovered_ms < Some(since_ms)
        && rollbacks.all(|lost| lost.noticed_ms < since_ms || Some(until_ms) < lost.kept_ms)
}

pub(super) fn compare(logs: &ReplayedLogs<'_>, now_ms: WallMs, found: &mut Findings) {
    for (dealer, (log, _)) in logs {
        for ((to, key), (entry, time_ms)) in &log.dealings.sealed_to {
            // The audit reports a missing log by itself.
            let Some((receiver, _)) = logs.get(to) else { continue };
            if receiver.dealings.own_keys.contains(key) {
                continue;
            }
            let (code, why) = match has_all_keys(receiver, *time_ms, now_ms) {
                true => (Code::DealtToUnknownKey, "that it has never logged"),
                false => (Code::DealingUnconfirmed, "from a time that its log does not cover"),
            };
            let what = format!("shares were dealt to a sealing key of {to} {why}");
            found.add_citing(code, dealer.as_str(), *entry, (to, key), what);
        }
        let is_unconfirmed = |(key, (generation, (_, time_ms))): &(&KeyId, &(u64, Dated))| {
            let mut shares = logs.values().filter_map(|(other, _)| other.shares.get(*key));
            time_ms.saturating_add(DAY_MS) < log.judged_ms(now_ms)
                && shares.all(|share| share.generations.1 < *generation)
        };
        let open = log.dealings.open.iter().filter(is_unconfirmed);
        let entries = Vec::from_iter(open.map(|(_, (_, entry))| *entry));
        if let Some(first) = entries.iter().min().copied() {
            let (keys, since) = (counted(entries.len(), "key"), time(first.1));
            let what = format!("it has dealt {keys} since {since}, and nobody stored new shares");
            found.add_at(Code::DealingUnconfirmed, dealer.as_str(), first, what);
        }
    }
}
