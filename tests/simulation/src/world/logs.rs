//! Looks into the custodians' stores, which no hostile code can falsify.

use crate::deployment::{MINUTE_MS, SECOND_MS};
use crate::machine::now_ms;
use crate::violation::Invariant;
use crate::world::World;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{KeyId, StatementHash};
use quorate_log::{Entry, Event, KeyOutcome, Log};
use std::collections::{BTreeMap, BTreeSet};

const LOOK_EVERY_MS: u64 = 100;
/// A log that is less far ahead has no effect on requests.
const AHEAD_MS_MIN: u64 = 5 * SECOND_MS;

pub struct SeenEntry {
    pub entry: Entry,
    /// The uptime at which it appeared. Its own time may come from a wrong clock.
    pub seen_ms: u64,
}

/// A copy of each custodian's log, which outlives archiving, pruning and the custodian itself.
#[derive(Default)]
pub struct Logs {
    pub entries: BTreeMap<&'static str, BTreeMap<u64, SeenEntry>>,
    looked_ms: u64,
}

impl Logs {
    pub fn get(&self, custodian: &str, index: u64) -> Option<&SeenEntry> {
        self.entries.get(custodian)?.get(&index)
    }

    pub fn size(&self, custodian: &str) -> u64 {
        let last = self.entries.get(custodian).and_then(BTreeMap::last_key_value);
        last.map_or(0, |(index, _)| index + 1)
    }

    /// Whether a custodian has ever logged that it got a share of `key`.
    pub fn has_stored(&self, custodian: &str, key: &KeyId) -> bool {
        let log = self.entries.get(custodian).into_iter().flat_map(BTreeMap::values);
        let mut lines = log.flat_map(|seen| &seen.entry.keys).filter(|line| line.key == *key);
        lines.any(|line| matches!(line.outcome, KeyOutcome::Stored | KeyOutcome::Received))
    }

    /// Lists the keys of which a share was released under one of these grants or statements.
    pub fn released_under(&self, hashes: &BTreeSet<[u8; 32]>) -> impl Iterator<Item = KeyId> {
        let entries = self.entries.values().flat_map(BTreeMap::values).map(|seen| &seen.entry);
        entries
            .filter(|entry| entry.event.release().is_some_and(|r| hashes.contains(&r.authority.0)))
            .flat_map(|entry| &entry.keys)
            .filter(|line| line.outcome == KeyOutcome::Released)
            .map(|line| line.key)
    }

    /// Whether some custodian's last erasure for a statement before `until_ms` was a refusal.
    pub fn has_refused_erasure(&self, statement: &str, until_ms: u64) -> bool {
        let is_answer = |entry: &&Entry| {
            entry.time_ms < until_ms
                && matches!(entry.event, Event::Erase { authority: Some(hash), .. } if StatementHash(hash.0).to_string() == statement)
        };
        let logs = self.entries.values();
        let last = logs.filter_map(|log| log.values().map(|seen| &seen.entry).rfind(is_answer));
        let mut lines = last.flat_map(|entry| &entry.keys);
        lines.any(|line| matches!(line.outcome, KeyOutcome::Refused | KeyOutcome::Mandate(_)))
    }

    /// Returns the highest number of a takeover of `home` before entry `index` of a log, or 0.
    pub fn takeover_before(&self, custodian: &str, home: &str, index: u64) -> u64 {
        let number = |Entry { event, home: of, .. }: &Entry| match event {
            Event::Takeover { number, .. } if of.as_ref()?.as_str() == home => Some(*number),
            _ => None,
        };
        self.entries[custodian]
            .range(..index)
            .filter_map(|(_, seen)| number(&seen.entry))
            .max()
            .unwrap_or(0)
    }

    /// Returns how far the time of a custodian's log is in the future.
    pub fn ahead_ms_of(&self, custodian: &str) -> u64 {
        let last = self.entries.get(custodian).and_then(BTreeMap::last_key_value);
        let ms = last.map_or(0, |(_, seen)| seen.entry.time_ms.saturating_sub(now_ms()));
        if ms < AHEAD_MS_MIN { 0 } else { ms }
    }

    pub fn ahead_ms(&self) -> u64 {
        self.entries.keys().map(|custodian| self.ahead_ms_of(custodian)).max().unwrap_or(0)
    }
}

impl World {
    /// Reads a custodian's replicated state, unless all nodes that have the newest one are down.
    pub fn custodian_state<T>(
        &self,
        custodian: &str,
        read: impl Fn(&dyn KvRead) -> T,
    ) -> Option<T> {
        let is_sound = |host| self.nemesis.rotten.is_none_or(|(rotten, _)| rotten != host);
        let nodes =
            self.deployment.nodes.iter().filter(|n| n.cluster == custodian && is_sound(n.host));
        let groups = nodes.filter_map(|node| node.inspect(|node| node.cluster().group(0))?);
        let sized =
            groups.filter_map(|group| Some((group.view(Log::load).ok()?.ok()?.size(), group)));
        let (size, group) = sized.max_by_key(|(size, group)| (*size, group.is_leader()))?;
        (size >= self.logs.size(custodian)).then(|| group.view(read).ok())?
    }

    /// Waits until [`Self::custodian_state`] can read all honest custodians.
    pub fn wait_for_stores(&mut self) {
        let unreadable = |w: &Self| {
            let mut honest = w.custodians().into_iter().filter(|at| w.model.hostile != Some(at));
            honest.find(|at| w.custodian_state(at, |_| ()).is_none())
        };
        self.run_until(5 * MINUTE_MS, |w| unreadable(w).is_none());
        if let Some(custodian) = unreadable(self) {
            let what = format!("no node of {custodian} has all entries that its log once had");
            self.violate(Invariant::Logging, None, what);
        }
    }

    /// Adds the history of the keys or registers that `text` names to the transcript.
    pub fn note_entries_about(&mut self, text: &str) {
        for (custodian, log) in &self.logs.entries {
            for SeenEntry { entry, .. } in log.values() {
                let is_of_register =
                    matches!(entry.event, Event::HomeCheckpoint { .. } | Event::Takeover { .. });
                if is_of_register && text.contains("register")
                    || entry.keys.iter().any(|line| text.contains(&line.key.to_string()))
                {
                    let (time, json) =
                        (quorate_protocol::time(entry.time_ms), entry.to_json().unwrap());
                    self.deployment.note(&format!(
                        "      {custodian} {time} {}",
                        String::from_utf8_lossy(&json)
                    ));
                }
            }
        }
    }

    /// Checks that the logs which have the revocation of `device` name only `authority` for it.
    pub fn check_revoked_by(&mut self, device: &quorate_core::types::DeviceId, authority: &str) {
        let expected = BTreeSet::from([quorate_log::Signer::Authority(authority.parse().unwrap())]);
        let signers_at = |kv: &dyn KvRead, index| {
            let fields = quorate_log::disclosed_fields(kv, index).ok()?;
            // Only the entry that accepts a statement has its text.
            let is_revocation =
                |text: &str| text.contains(&format!(r#""revoke":{{"device":"{device}""#));
            fields.iter().find(|field| is_revocation(&field.text))?;
            match Entry::from_json(&quorate_log::entry_bytes(kv, index).ok()??).ok()?.event {
                Event::AccountStatement(link) => Some(link.signers),
                _ => None,
            }
        };
        for custodian in self.custodians() {
            let read = |kv: &dyn KvRead| {
                (0..Log::load(kv).ok()?.size()).rev().take(64).find_map(|n| signers_at(kv, n))
            };
            let signers = self.custodian_state(custodian, read).flatten();
            if signers.is_some_and(|signers| signers != expected) {
                let what = format!("{custodian} does not log that {authority} revoked a device");
                self.violate(Invariant::Logging, None, what);
            }
        }
    }

    pub fn follow_logs(&mut self) {
        if self.logs.looked_ms + LOOK_EVERY_MS <= self.uptime_ms() {
            self.copy_new_entries();
        }
    }

    pub fn copy_new_entries(&mut self) {
        let seen_ms = self.uptime_ms();
        self.logs.looked_ms = seen_ms;
        for custodian in self.custodians() {
            let read = |kv: &dyn KvRead| {
                let indexes = self.logs.size(custodian)..Log::load(kv).unwrap().size();
                Vec::from_iter(indexes.filter_map(|n| quorate_log::entry_bytes(kv, n).ok()?))
            };
            for bytes in self.custodian_state(custodian, read).unwrap_or_default() {
                let entry = Entry::from_json(&bytes).unwrap();
                let log = self.logs.entries.entry(custodian).or_default();
                log.insert(entry.index, SeenEntry { entry, seen_ms });
            }
        }
    }
}
