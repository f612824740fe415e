//! What the custodians say about an account, and what follows from it for the service's records.

use crate::directory::{self, AccountRecord, Claim, LogEntry};
use quorate_authz::chain::STATEMENT_AGE_MS_MAX;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, CustodianId, Kv, KvError, PublicKey, WallMs};
use quorate_protocol::api::registry::{Account, AccountDevice};
use std::collections::{BTreeMap, BTreeSet};

/// An account as custodians agree on it. `None`: they know none that names this authority.
pub type Standing = Option<Account>;

/// Returns what custodians agree on who together can open a key.
///
/// Such a set has a member in every blocking set, so it knows each revocation that is in force.
pub fn agreed<'a>(
    answers: &'a BTreeMap<CustodianId, Standing>,
    policies: &[Policy],
) -> Option<&'a Standing> {
    // Each custodian dates events by its own clock, so times of events are left out.
    let facts = |standing: &'a Standing| {
        let a = standing.as_ref()?;
        let device = |d: &'a AccountDevice| (&d.public, d.expires_ms, d.revoked_ms.is_some());
        let devices = BTreeSet::from_iter(a.devices.iter().map(device));
        let recovery = a.recovery.as_ref().map(|recovery| &recovery.public);
        Some((a.number, &a.hash, devices, &a.authorities, &a.code, recovery, a.closed_ms.is_some()))
    };
    let mut groups = BTreeMap::<_, (BTreeSet<CustodianId>, &Standing)>::new();
    for (custodian, standing) in answers {
        let group = groups.entry(facts(standing)).or_insert((BTreeSet::new(), standing));
        group.0.insert(custodian.clone());
    }
    let mut newest_first = groups.into_values().rev();
    let found = newest_first.find(|(set, _)| policies.iter().any(|p| p.satisfied_by(set)));
    found.map(|(_, standing)| standing)
}

/// Finds a device that is not revoked. It may have expired.
pub fn find_device<'a>(state: &'a Account, key: &PublicKey) -> Option<&'a AccountDevice> {
    let key = key.to_string();
    state.devices.iter().find(|d| d.public == key && d.revoked_ms.is_none())
}

pub fn is_live(state: &Account, key: &PublicKey, now_ms: WallMs) -> bool {
    state.closed_ms.is_none() && find_device(state, key).is_some_and(|d| now_ms < d.expires_ms)
}

/// A change of a record that follows from the account's standing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The record's [`Claim`] is true.
    Confirm,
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
        let is_true = match record.claim.as_ref()? {
            // If the device is gone, a new genesis must be able to take the login.
            Claim::Genesis { .. } => caller.is_some_and(|key| find_device(state, key).is_some()),
            Claim::Introduced { device, by, statement, .. } => {
                let is_named = by.iter().any(|a| state.authorities.contains(&a.to_string()));
                state.devices.iter().any(|d| d.public == device.to_string())
                    && (is_named || state.hash == statement.to_string())
            }
        };
        is_true.then_some(Self::Confirm)
    }

    pub fn apply(self, kv: &mut dyn Kv, account: AccountId, now_ms: WallMs) -> Result<(), KvError> {
        match self {
            Self::Confirm => directory::update(kv, &account, |record| record.claim = None),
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
