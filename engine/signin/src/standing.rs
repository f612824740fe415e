//! What the custodians say about an account, and what follows from it for the service's records.
//!
//! The service keeps no list of devices. It asks the custodians instead.

use crate::directory::{self, AccountRecord, Claim, LogEntry, Sponsor};
use quorate_authz::chain::{STATEMENT_AGE_MS_MAX, STATEMENT_AHEAD_MS_MAX};
use quorate_authz::identity::{Announcement, Restrictions};
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, CustodianId, Kv, KvError, PublicKey, WallMs};
use quorate_protocol::api::registry::{Account, AccountDevice};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// An account as custodians agree on it. `None`: they know none that names this authority.
///
/// It has no expired announcement.
pub type Standing = Option<Account>;

/// Returns what custodians agree on who together can open a key.
///
/// Such a set has a member in every blocking set, so it knows each revocation that is in force.
/// If the answers `are_final`, it need not agree on revocations and vetoes: a stolen device can
/// give each custodian different ones.
pub fn agreed(
    answers: &BTreeMap<CustodianId, Standing>,
    are_final: bool,
    policies: &[Policy],
    now_ms: WallMs,
) -> Option<Standing> {
    // Each custodian dates events by its own clock, so times of events are left out.
    let details = |a: &Account| {
        let devices = a.devices.iter();
        let devices =
            devices.map(|d| (&d.id, &d.public, &d.by, d.expires_ms, d.revoked_ms.is_some()));
        let recovery = a.recovery.as_ref();
        let recovery =
            recovery.map(|r| (&r.statement, &r.public, &r.providers, is_due(r.ready_ms, now_ms)));
        let open = open_announcements(a, now_ms).map(|(key, n)| (key, is_due(n.ready_ms, now_ms)));
        let rest = (&a.restrictions, &a.fork, a.inactivity_months, a.restricted);
        json!([Vec::from_iter(devices), recovery, Vec::from_iter(open), rest]).to_string()
    };
    let mut groups = BTreeMap::<_, BTreeSet<CustodianId>>::new();
    for (custodian, standing) in answers {
        let facts = standing.as_ref().map(|a| {
            let settings = (&a.authorities, &a.code, a.code_only, a.closed_ms.is_some());
            (a.number, &a.hash, a.at_ms, &a.id, settings, (!are_final).then(|| details(a)))
        });
        groups.entry(facts).or_default().insert(custodian.clone());
    }
    let newest = groups.into_values().rfind(|set| is_quorum(policies, set))?;
    let copies = newest.iter().filter_map(|id| Some((id, answers[id].as_ref()?))).collect();
    Some(Copies { copies, policies }.merge(now_ms))
}

fn is_quorum(policies: &[Policy], set: &BTreeSet<CustodianId>) -> bool {
    policies.iter().any(|policy| policy.satisfied_by(set))
}

/// Whether a custodian's wait is over. Its clock may be a little ahead.
pub(crate) fn is_due(ready_ms: WallMs, now_ms: WallMs) -> bool {
    ready_ms <= now_ms + STATEMENT_AHEAD_MS_MAX
}

/// Returns each unexpired announcement, with a text that is the same at all custodians.
fn open_announcements(
    a: &Account,
    now_ms: WallMs,
) -> impl Iterator<Item = (String, &Announcement)> {
    let open = a.announced.iter().filter(move |n| now_ms <= n.until_ms);
    open.map(|n| (json!([n.statement, n.device, n.intent]).to_string(), n))
}

/// An account at custodians who have the same tip.
struct Copies<'a> {
    copies: Vec<(&'a CustodianId, &'a Account)>,
    policies: &'a [Policy],
}

impl<'a> Copies<'a> {
    /// Returns for each key the item with the lowest rank that a quorum does not exceed.
    fn common<K: Ord, R: Ord, T, I: Iterator<Item = (K, R, T)>>(
        &self,
        items: impl Fn(&'a Account) -> I,
    ) -> Vec<T> {
        let mut all = BTreeMap::<K, BTreeMap<(R, &CustodianId), T>>::new();
        for &(custodian, copy) in &self.copies {
            for (key, rank, item) in items(copy) {
                all.entry(key).or_default().insert((rank, custodian), item);
            }
        }
        let chosen = all.into_values().filter_map(|ranked| {
            let mut set = BTreeSet::new();
            ranked.into_iter().find_map(|((_, custodian), item)| {
                set.insert(custodian.clone());
                is_quorum(self.policies, &set).then_some(item)
            })
        });
        chosen.collect()
    }

    /// Returns the lowest value of a field that a quorum does not exceed.
    fn value<T: Ord + Copy>(&self, field: impl Fn(&Account) -> T) -> Option<T> {
        self.common(|a| std::iter::once(((), field(a), field(a)))).pop()
    }

    /// Takes no text and no item from fewer than a quorum, or one custodian could inflate the result.
    fn merge(&self, now_ms: WallMs) -> Standing {
        // `agreed` has compared these fields.
        let Account { id, number, hash, at_ms, authorities, code, code_only, .. } =
            self.copies.first()?.1.clone();
        let closed_ms = self.value(|a| a.closed_ms)?;
        let revoked = self.common(|a| {
            a.restrictions.revoked.iter().map(|(&id, &ends_veto)| (id, !ends_veto, (id, ends_veto)))
        });
        let vetoed = self.common(|a| a.restrictions.vetoed.iter().map(|&hash| (hash, (), hash)));
        let recovery = self.common(|a| {
            a.recovery
                .iter()
                .map(|r| ((&r.statement, &r.public, &r.providers), r.ready_ms, r.clone()))
        });
        let announced = self
            .common(|a| open_announcements(a, now_ms).map(|(key, n)| (key, n.ready_ms, n.clone())));
        let mut devices = self.common(|a| {
            let rank = |d: &AccountDevice| (d.revoked_ms.is_some(), Reverse(d.expires_ms));
            a.devices.iter().map(move |d| ((&d.id, &d.public, &d.by), rank(d), d.clone()))
        });
        // If only some have revoked a device, it counts as expired, so that its owner still sees it.
        let ids = BTreeSet::from_iter(revoked.iter().map(|(id, _)| id.to_string()));
        for device in devices.iter_mut().filter(|d| d.revoked_ms.is_some() && !ids.contains(&d.id))
        {
            (device.revoked_ms, device.expires_ms) = (closed_ms, 0);
        }
        let (revoked, vetoed) = (revoked.into_iter().collect(), vetoed.into_iter().collect());
        let unfinished =
            self.common(|a| a.restrictions.keeps_unknown.iter().map(|&id| (id, (), id)));
        let keeps_unknown = unfinished.into_iter().collect();
        let (restrictions, recovery) =
            (Restrictions { revoked, vetoed, keeps_unknown }, recovery.first().cloned());
        Some(Account {
            id,
            number,
            hash,
            at_ms,
            authorities,
            code,
            code_only,
            devices,
            restrictions,
            recovery,
            announced,
            closed_ms,
            fork: self.common(|a| a.fork.iter().map(|s| (s, (), s.clone()))),
            inactivity_months: self.value(|a| a.inactivity_months)?,
            restricted: self.value(|a| a.restricted)?,
            homes: Vec::new(),
        })
    }
}

/// Finds a device that is not revoked. It may have expired.
pub fn find_device<'a>(state: &'a Account, key: &PublicKey) -> Option<&'a AccountDevice> {
    let key = key.to_string();
    state.devices.iter().find(|d| d.public == key && d.revoked_ms.is_none())
}

pub fn is_live(state: &Account, key: &PublicKey, now_ms: WallMs) -> bool {
    state.closed_ms.is_none() && find_device(state, key).is_some_and(|d| now_ms < d.expires_ms)
}

impl Sponsor {
    pub(crate) fn new(device: PublicKey, state: &Account) -> Self {
        Self { device, code: state.code.as_ref().and_then(|code| code.parse().ok()) }
    }

    /// Whether the owner may have taken the account back from this device.
    ///
    /// A revocation alone is not enough: a thief or one authority could then prevent a recovery.
    pub(crate) fn has_lapsed(&self, state: &Account) -> bool {
        find_device(state, &self.device).is_none() && *self != Self::new(self.device, state)
    }
}

/// A change of a record that follows from the account's standing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The record's [`Claim::Genesis`] is true.
    Confirm,
    /// The record's [`Claim::Introduced`] is true.
    Introduce(Sponsor),
    /// The account is closed, has left this authority, or was never created.
    Erase,
}

impl Settlement {
    /// Decides for a record. `caller` is a device that has signed the present call.
    pub fn of(
        record: &AccountRecord,
        standing: Option<&Account>,
        caller: Option<&PublicKey>,
        now_ms: WallMs,
    ) -> Option<Self> {
        let Some(state) = standing else {
            let is_over = match record.claim {
                Some(Claim::Genesis { at_ms }) => at_ms + 2 * STATEMENT_AGE_MS_MAX < now_ms,
                _ => record.leaving,
            };
            return (is_over && record.suspended.is_none()).then_some(Self::Erase);
        };
        if state.closed_ms.is_some() {
            // Otherwise a suspended person could close the account to get a new one.
            let is_due = record.suspended.is_none() && *record != AccountRecord::default();
            return is_due.then_some(Self::Erase);
        }
        match record.claim.as_ref()? {
            // If the device is gone, a new genesis must be able to take the login.
            Claim::Genesis { .. } => find_device(state, caller?).map(|_| Self::Confirm),
            // Only a statement in the chain gives the other devices a notice.
            Claim::Introduced { device, statement, .. } => {
                let is_true =
                    state.hash == statement.to_string() && find_device(state, device).is_some();
                is_true.then(|| Self::Introduce(Sponsor::new(*device, state)))
            }
        }
    }

    pub fn apply(self, kv: &mut dyn Kv, account: AccountId, now_ms: WallMs) -> Result<(), KvError> {
        match self {
            Self::Confirm => directory::update(kv, &account, |record| record.claim = None),
            Self::Introduce(sponsor) => directory::update(kv, &account, |record| {
                (record.claim, record.sponsor) = (None, Some(sponsor));
            }),
            Self::Erase => {
                directory::erase(kv, &account, now_ms)?;
                let event = "forget".into();
                directory::log(
                    kv,
                    LogEntry { at_ms: now_ms, event, account, ..LogEntry::default() },
                )
            }
        }
    }
}
