//! Finds shares of new keys under a policy that a move has ended.
//!
//! A custodian ends a policy for a home when it logs the first finished batch of that home's move to
//! the charter's policy. Only a later revision brings it back. Older shares can still be released and erased.

use super::changes::decode_policy;
use super::tally::DAY_MS;
use super::{Replay, ReplayedLogs};
use crate::finding::{Code, Findings, disputants};
use crate::input::policy_name;
use crate::words::{counted, time};
use quorate_authz::officers::{CharterRevision, MOVE_MS};
use quorate_core::types::{HomeId, KeyId, PolicyId, WallMs};
use quorate_log::{Entry, KeyLine, KeyOutcome};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The move that ended a policy at one custodian.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct PolicyEnd {
    entry: u64,
    time_ms: WallMs,
    /// The number of revisions that the custodian had accepted by then.
    revisions: usize,
}

fn has_policy((revision, _): &(CharterRevision, WallMs), id: &PolicyId) -> bool {
    decode_policy(&revision.policy).is_some_and(|policy| policy.id() == *id)
}

impl Replay {
    fn end_of(&self, home: &HomeId, policy: &PolicyId) -> Option<PolicyEnd> {
        let end = *self.policy_ends.get(&(home.clone(), *policy))?;
        let mut later = self.governance.revisions.iter().skip(end.revisions);
        (!later.any(|revision| has_policy(revision, policy))).then_some(end)
    }

    /// Records that a batch has moved. A refresh, or a late batch of an earlier move, ends nothing.
    pub(super) fn end_policy(&mut self, entry: &Entry, (from, to): (PolicyId, PolicyId)) {
        let Some(home) = &entry.home else { return };
        let revisions = &self.governance.revisions;
        let is_chartered = revisions.last().is_some_and(|newest| has_policy(newest, &to));
        if from != to && is_chartered && self.end_of(home, &from).is_none() {
            let (time_ms, revisions) = (entry.time_ms, revisions.len());
            let end = PolicyEnd { entry: entry.index, time_ms, revisions };
            self.policy_ends.insert((home.clone(), from), end);
        }
    }

    /// Checks an entry that stored shares. `policies` has the positions of its new keys.
    pub(super) fn check_policies(
        &mut self,
        entry: &Entry,
        policies: &BTreeMap<PolicyId, Vec<usize>>,
    ) {
        for (policy, positions) in policies {
            for line in positions.iter().filter_map(|at| entry.keys.get(*at)) {
                if let Some(share) = self.shares.get_mut(&line.key) {
                    share.policy.get_or_insert(*policy);
                }
            }
        }
        let is_stored =
            |line: &KeyLine| matches!(line.outcome, KeyOutcome::Stored | KeyOutcome::Received);
        let left = self.governance.left.filter(|_| entry.keys.iter().any(is_stored));
        let ended =
            policies.keys().find_map(|id| Some((id, self.end_of(entry.home.as_ref()?, id)?.entry)));
        let what = match (left, ended) {
            (Some(left), _) => format!("it stored a share after it had left in entry {left}"),
            (None, Some((id, at))) => {
                format!("it stored a share under {}, which entry {at} had ended", policy_name(id))
            }
            (None, None) if !self.names_own_policies(entry, policies) => {
                "it stored a share under no approved policy that names it".to_owned()
            }
            (None, None) => return,
        };
        self.find(Code::StoredAfterMove, entry, what);
    }

    /// Whether each stored share has a policy that is approved here and names this custodian.
    fn names_own_policies(&self, entry: &Entry, policies: &BTreeMap<PolicyId, Vec<usize>>) -> bool {
        let is_own = |id: &PolicyId| {
            let custodians = self.governance.moves.get(&(*id, *id));
            custodians.is_some_and(|all| all.contains(&entry.custodian))
        };
        let named: BTreeSet<_> =
            policies.iter().filter(|(id, _)| is_own(id)).flat_map(|(_, at)| at).collect();
        let is_named = |(at, line): (usize, &KeyLine)| {
            line.outcome != KeyOutcome::Stored || named.contains(&at)
        };
        self.from > 0
            || self.governance.revisions.is_empty()
            || entry.keys.iter().enumerate().all(is_named)
    }
}

/// Finds a home's new keys under a former policy, which a custodian that saw no move may still accept.
///
/// A policy ends when two logs show a move, or when the approval of that move has run out: the
/// home decides whether it ever moves a key. `replaced` has the time of each approval.
pub(crate) fn compare(
    home: &HomeId,
    logs: &ReplayedLogs<'_>,
    replaced: &BTreeMap<PolicyId, WallMs>,
    found: &mut Findings,
) {
    for (policy, replaced_ms) in replaced {
        let ends = logs.values().filter_map(|(log, _)| log.end_of(home, policy));
        let mut ends = Vec::from_iter(ends.map(|end| end.time_ms));
        ends.sort_unstable();
        let due_ms = replaced_ms.saturating_add(MOVE_MS);
        let end_ms = ends.get(1).map_or(due_ms, |moved_ms| due_ms.min(*moved_ms));
        // The day covers wrong clocks. A late share of an older key is no new key.
        let is_new = |key: &KeyId| {
            let mut shares = logs.values().filter_map(|(log, _)| log.share_of(home, key));
            shares.all(|share| share.stored_ms > end_ms.saturating_add(DAY_MS))
        };
        let mut holders = BTreeMap::<KeyId, Vec<_>>::new();
        for (custodian, (log, _)) in logs {
            let under = log.shares_of(home).filter(|(_, share)| share.policy == Some(*policy));
            for (key, _) in under.filter(|(key, _)| is_new(key)) {
                holders.entry(*key).or_default().push(*custodian);
            }
        }
        let mut accused = BTreeMap::<String, Vec<KeyId>>::new();
        for (key, by) in holders {
            // One log alone does not prove that the home sent the share.
            let whom = if let [only] = by[..] { disputants(home, only) } else { home.to_string() };
            accused.entry(whom).or_default().push(key);
        }
        for (whom, keys) in accused {
            let (count, name) = (counted(keys.len(), "new key"), policy_name(policy));
            let what = format!(
                "shares of {count} were stored under {name}, which ended on {}",
                time(end_ms)
            );
            found.add_about(Code::OldPolicyUsed, &whom, &keys, what);
        }
    }
}
