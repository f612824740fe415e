//! What an audit must, and may, say about deletions that are not finished.
//!
//! `deletion_unfinished` says that custodians can still open a key of an old deletion. The finding
//! passes if the home itself lists the deletion as waiting, or if a hostile home misused or lost
//! the statement. It fails if the home has never waited for that key, because the home has then
//! missed it. It also fails if too few stores have the key, because the audit is then wrong.

use crate::audits::Finding;
use crate::deployment::{DAY_MS, MINUTE_MS, THRESHOLD};
use crate::machine::now_ms;
use crate::model::{ChatNo, Citation, Misdeed};
use crate::world::World;
use quorate_authz::deletion::Mandate;
use quorate_authz::envelope::Envelope;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{KeyId, StatementHash};
use quorate_home::deletion::pending::pending_deletion;
use quorate_home::deletion::status::KeyReport;
use quorate_home::rows::table;
use quorate_log::{Entry, Event};
use quorate_protocol::api::DeletionLevel;
use quorate_protocol::backup::DeletionCursor;

const UNFINISHED: &str = "deletion_unfinished";
/// A home has four days for a deletion, and one more if it is pending.
const OVERDUE_MS: u64 = 5 * DAY_MS + 10 * MINUTE_MS;
/// The longest time between a statement's date and the end of its command.
const COMMAND_MS_MAX: u64 = 2 * MINUTE_MS;

/// Lists the deletions that a shard knows to be unfinished, each with the keys that still open it.
fn waiting_in(kv: &dyn KvRead) -> Vec<(StatementHash, Vec<KeyId>)> {
    let rows = table::DELETION.all().rows(kv, 100_000).unwrap().into_iter();
    let waiting = rows.filter_map(|((chat, _, hash), row)| {
        if let Some((_, pending)) = pending_deletion(kv, &chat, hash).unwrap() {
            return pending.cancellation.is_none().then_some((hash, Vec::new()));
        }
        let keys = KeyReport::read(kv, &row, now_ms())
            .unwrap()
            .content_keys
            .into_iter()
            .map(|(key, _)| key);
        let left = keys.filter(|key| key.level() < DeletionLevel::Unreadable);
        let left = Vec::from_iter(left.map(|key| key.key_id));
        (!left.is_empty()).then_some((hash, left))
    });
    waiting.collect()
}

/// Returns the statement that an entry acts on, if it can be a deletion.
pub fn statement_of(entry: &Entry) -> Option<StatementHash> {
    let hash = match &entry.event {
        Event::Deletion { authority, .. } => *authority,
        Event::Erase { authority, .. } => (*authority)?,
        other => other.release()?.authority,
    };
    Some(StatementHash(hash.0))
}

impl World {
    /// Expects a finding about content that was deleted at `deleted_ms`, and is shown again.
    pub fn note_undone_deletion(&mut self, chat: ChatNo, deleted_ms: u64, what: &str) {
        let name = self.home_of(chat);
        let (home, id) = (name.parse().unwrap(), self.chat_id(chat).parse().unwrap());
        let from = DeletionCursor { at_ms: deleted_ms - COMMAND_MS_MAX, hash: Default::default() };
        let statements = |kv: &dyn KvRead| {
            let kept = quorate_custody::kept_deletions(kv, &home, &id, from).unwrap();
            // No log names a key for a statement that only hides.
            let destroys =
                |s: &&Envelope| !Mandate::read(s).is_ok_and(|m| m.deletion().only_hides());
            let kept =
                kept.iter().filter(destroys).filter_map(DeletionCursor::of).map(|(_, at)| at);
            Vec::from_iter(kept.filter(|at| at.at_ms <= deleted_ms).map(|at| at.hash))
        };
        let kept =
            self.custodians().into_iter().filter_map(|at| self.custodian_state(at, statements));
        let kept = Vec::from_iter(kept.filter(|hashes| !hashes.is_empty()));
        // A timer has no statement, and a statement may not have left the home.
        if kept.len() >= THRESHOLD && !self.are_keys_gone(&kept.concat()) {
            let what = format!("{name} undid a deletion: {what}");
            let keys = self.openable_keys(|_, row| row.chat == id);
            self.model.undone_deletions.insert(what.clone(), keys);
            let due_ms = now_ms() + OVERDUE_MS;
            self.model.misdeeds.push(Misdeed {
                what,
                codes: &[UNFINISHED],
                citation: Citation::Deletions(kept.concat()),
                witness: name,
                due_ms,
            });
        }
    }

    /// Whether the logs name keys for these statements, and all of them are destroyed.
    ///
    /// Content that is still shown must then be under another key, which no log can tell.
    fn are_keys_gone(&self, statements: &[StatementHash]) -> bool {
        let entries =
            self.logs.entries.values().flat_map(|log| log.values()).map(|seen| &seen.entry);
        let own = entries
            .filter(|entry| statement_of(entry).is_some_and(|hash| statements.contains(&hash)));
        let keys = Vec::from_iter(own.flat_map(|entry| &entry.keys).map(|line| line.key));
        !keys.is_empty() && self.openable_keys(|key, _| keys.contains(key)).is_empty()
    }

    /// Finds out which deletions the next audit may report.
    pub fn look_at_deletions(&mut self) {
        self.wait_for_stores();
        let openable = self.openable_keys(|_, _| true);
        // The home forgets a deletion after a year, also one whose key the custodians have kept.
        let waiting = &mut self.model.waiting_deletions;
        waiting.retain(|_, keys| keys.iter().any(|key| openable.contains(key)));
        let homes = self.homes();
        let nodes = self.deployment.nodes.iter().filter(|node| homes.contains(&node.cluster));
        let shards = nodes.filter_map(|node| node.inspect(|node| node.cluster().groups()));
        let waiting = shards.flatten().filter_map(|shard| shard.view(waiting_in).ok());
        self.model.waiting_deletions.extend(waiting.flatten());
        // Logs show keys, not messages. A key that expired or was replaced ends the finding.
        let undone = &self.model.undone_deletions;
        self.model.misdeeds.retain(|misdeed| {
            undone.get(&misdeed.what).into_iter().flatten().all(|key| openable.contains(key))
        });
        self.model.openable_keys = openable;
    }

    /// Whether the custodians' stores could open a key of a deletion when the audit began.
    fn is_still_readable(&self, statement: &StatementHash) -> bool {
        let entries =
            self.logs.entries.values().flat_map(|log| log.values().map(|seen| &seen.entry));
        let mut keys = Vec::new();
        for entry in entries {
            for line in &entry.keys {
                match statement_of(entry) == Some(*statement) {
                    true => keys.push(line.key),
                    // A pending deletion also covers the key that another one brings about.
                    false => keys.extend(line.successor.filter(|_| keys.contains(&line.key))),
                }
            }
        }
        keys.iter().any(|key| self.model.openable_keys.contains(key))
    }

    /// Whether a finding is true, and about a deletion that the home itself knows to be unfinished.
    ///
    /// Clocks jump by weeks, so an honest home can be late. A hostile one never meant to finish.
    pub fn is_truly_unfinished(&self, finding: &Finding) -> bool {
        let mut known = self.model.waiting_deletions.keys().chain(&self.model.misused_deletions);
        finding.code == UNFINISHED
            && known.any(|hash| {
                finding.what.contains(&hash.to_string()) && self.is_still_readable(hash)
            })
    }
}
