//! Computes the fault tolerance of each key from the custodians' logs.

use crate::finding::{Code, Findings, names};
use crate::input::KnownPolicy;
use crate::replay::{ReplayedLogs, moves};
use quorate_core::types::{CustodianId, HomeId, KeyId, KeyPurpose, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Younger keys are skipped, because some of their shares may still be in transit.
const DELIVERY_MS_MAX: u64 = 60_000;

/// The number of keys with a given fault tolerance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ToleranceCount {
    /// How many custodians may be lost, or `None` if the keys are unrecoverable.
    pub margin: Option<u64>,
    pub keys: u64,
}

impl ToleranceCount {
    pub(crate) fn rows(counts: BTreeMap<Option<u64>, u64>) -> Vec<Self> {
        counts.into_iter().map(|(margin, keys)| Self { margin, keys }).collect()
    }
}

#[derive(Default)]
struct Holders {
    /// One bit for each log, in order.
    by: u64,
    first_ms: WallMs,
    /// At least one custodian has destroyed its share because the key is no longer needed.
    destroyed: bool,
    /// The officers of at least one have destroyed theirs, although the home may use the key.
    shredded: bool,
    /// At least one log calls it a content key, so no custodian can pass it off as an admin key.
    opens_content: bool,
}

/// Returns the policy that gives `holders` the highest fault tolerance, and that tolerance.
pub(crate) fn best<'a>(
    policies: &'a [KnownPolicy],
    holders: &BTreeSet<CustodianId>,
) -> Option<(&'a KnownPolicy, Option<u64>)> {
    let margin = |p: &KnownPolicy| p.policy.margin_of(holders).map(|m| m as u64);
    let best = policies.iter().max_by_key(|p| margin(p))?;
    Some((best, margin(best)))
}

/// Returns a key's remaining holders, if officers' shreds made it unreadable while it was in use.
///
/// Its messages may have been deleted since then, which does not undo that loss.
fn left_by_shreds(
    policies: &[KnownPolicy],
    logs: &ReplayedLogs<'_>,
    key: &KeyId,
) -> Option<BTreeSet<CustodianId>> {
    let shares = logs.iter().filter_map(|(id, (log, _))| Some((*id, log.shares.get(key)?)));
    let unneeded = shares.clone().filter(|(_, share)| !share.is_shredded);
    let unneeded_ms = unneeded.filter_map(|(_, share)| share.destroyed_ms).min()?;
    let holders_at = |ms: WallMs| {
        let left = shares.clone().filter(|(_, s)| s.destroyed_ms.is_none_or(|at| at >= ms));
        BTreeSet::from_iter(left.map(|(id, _)| id.clone()))
    };
    let open = |holders: &BTreeSet<_>| policies.iter().any(|p| p.policy.satisfied_by(holders));
    Some(holders_at(unneeded_ms)).filter(|left| !open(left) && open(&holders_at(0)))
}

/// Adds a home's keys to `counts` by fault tolerance. `lacks` tells whether a custodian's share is unusable.
///
/// Logs do not record a key's policy, so the most favourable one is assumed.
/// An admin key with too few shares is only noted, and not counted: a home that is interrupted
/// while it sends them never uses that key, and leaves it to expire.
pub(crate) fn count(
    (home, policies): (&HomeId, &[KnownPolicy]),
    logs: &ReplayedLogs<'_>,
    lacks: &dyn Fn(&CustodianId, &KeyId) -> bool,
    made_ms: WallMs,
    counts: &mut BTreeMap<Option<u64>, u64>,
    found: &mut Findings,
) {
    let mut keys: BTreeMap<KeyId, Holders> = BTreeMap::new();
    for (n, (custodian, (log, _))) in logs.iter().enumerate() {
        for (key, share) in log.shares_of(home) {
            let held = keys.entry(*key).or_default();
            held.destroyed |= share.destroyed.is_some() && !share.is_shredded;
            held.shredded |= share.is_shredded;
            held.opens_content |= share.epoch.purpose() == KeyPurpose::Content;
            let outdated =
                moves::retired(logs, home, key).is_some_and(|(at, _)| share.generations.1 < at);
            if !outdated && !share.is_shredded && !lacks(custodian, key) {
                held.by |= 1u64.checked_shl(n as u32).unwrap_or(0);
            }
            let first = held.first_ms;
            let earlier = first == 0 || share.stored_ms < first;
            held.first_ms = if earlier { share.stored_ms } else { first };
        }
    }
    let delivered_ms = made_ms.saturating_sub(DELIVERY_MS_MAX);
    let bit = |n: usize| 1u64.checked_shl(n as u32).unwrap_or(0);
    let mut sets: BTreeMap<(u64, bool), Vec<KeyId>> = BTreeMap::new();
    for (key, held) in &keys {
        if !held.destroyed && (held.shredded || held.first_ms < delivered_ms) {
            sets.entry((held.by, held.opens_content)).or_default().push(*key);
        } else if held.shredded
            && held.opens_content
            && let Some(left) = left_by_shreds(policies, logs, key)
        {
            let by = logs.keys().enumerate().filter(|(_, id)| left.contains(**id));
            sets.entry((by.map(|(n, _)| bit(n)).sum(), true)).or_default().push(*key);
        }
    }
    for ((by, opens_content), all) in sets {
        let (count, first) = (all.len() as u64, all[0]);
        let holders = logs.keys().enumerate().filter(|(n, _)| by & bit(*n) != 0);
        let holders: BTreeSet<CustodianId> = holders.map(|(_, c)| (*c).clone()).collect();
        let Some((best, margin)) = best(policies, &holders) else {
            continue;
        };
        let by = if holders.is_empty() { "nobody".into() } else { names(&holders) + " only" };
        let kind = if opens_content { "keys" } else { "admin keys" };
        let mut whose = format!("{count} {kind} (home {home}, first: {first}) are held by {by}");
        let shredded = all.iter().filter(|key| keys[*key].shredded).count();
        if shredded > 0 {
            whose += &format!(" (officers shredded shares of {shredded})");
        }
        let required = u64::from(best.write_margin);
        if !opens_content && margin < Some(required) {
            found.add_about(Code::AdminKeyIncomplete, &best.name(), (&holders, &all), whose);
            continue;
        }
        *counts.entry(margin).or_default() += count;
        match margin {
            None => {
                let what = format!("{whose}: their data cannot be decrypted");
                found.add_about(Code::KeyLost, &best.name(), &all, what);
            }
            Some(m) if m < required => {
                let what = format!("{whose}: fault tolerance is {m}, but {required} is required");
                found.add_about(Code::MarginLost, &best.name(), (&holders, &all), what);
            }
            Some(_) => {}
        }
    }
}
