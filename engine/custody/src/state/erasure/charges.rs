//! The rows that count erasures against a budget, by the hour.

use crate::state::retention::{Age, Expires};
use quorate_authz::officers::ErasureBudget;
use quorate_core::types::{HomeId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) const HOUR_MS: u64 = 60 * 60 * 1000;

pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// Charges by the hour in which their keys are due. A scheduled key's hour is in the future.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Charges(BTreeMap<u64, u64>);

impl Charges {
    fn first_counted_hour(now_ms: WallMs) -> u64 {
        now_ms.saturating_sub(DAY_MS) / HOUR_MS
    }

    pub(super) fn used(&self, now_ms: WallMs) -> u64 {
        self.0.range(Self::first_counted_hour(now_ms)..).map(|(_, units)| units).sum()
    }

    /// Moves the charges from after `max_ms` to its hour, so that they count for a day from then.
    pub(crate) fn cap_dates(&mut self, max_ms: WallMs) {
        for units in self.0.split_off(&(max_ms / HOUR_MS)).into_values() {
            *self.0.entry(max_ms / HOUR_MS).or_default() += units;
        }
    }

    pub(super) fn add(&mut self, hour: u64, units: u64, now_ms: WallMs) {
        self.0 = self.0.split_off(&Self::first_counted_hour(now_ms));
        *self.0.entry(hour).or_default() += units;
    }
}

/// What an account's charges count against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ChargeKind {
    /// Its part of the home's budget, for its deletions.
    Signed,
    /// A second part, for its chats that have ended. It may have left them long ago.
    Created,
    /// Its own budget for recent keys.
    Recent,
}

pub(crate) type AccountErasures = BTreeMap<(HomeId, ChargeKind), Charges>;

impl Expires for AccountErasures {
    fn remainder(self, age: Age) -> Option<Self> {
        let first_hour = age.limit_ms() / HOUR_MS;
        let is_recent = self.values().flat_map(|c| c.0.keys()).any(|hour| *hour >= first_hour);
        is_recent.then_some(self)
    }
}

/// A home's budget, and what it is computed from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HomeErasures {
    pub(super) setting: Option<ErasureBudget>,
    pub(super) keys: u64,
    /// Day → the fewest keys on it. A day without a change has as many as the next change finds.
    pub(super) lowest: BTreeMap<u64, u64>,
    pub(super) charges: Charges,
    /// The sum of its accounts' charges for recent keys. Operators see it, and nothing limits it.
    pub(super) of_accounts: Charges,
    /// When an erasure last had to wait. It is renewed once an hour.
    pub(super) exceeded_ms: Option<WallMs>,
}

impl HomeErasures {
    /// Moves all that happened after `max_ms` to that time, and charges to `due_ms` at most.
    pub(crate) fn cap_dates(&mut self, max_ms: WallMs, due_ms: WallMs) {
        let fewest = self.lowest.split_off(&(max_ms / DAY_MS)).into_values().min();
        self.lowest.extend(fewest.map(|keys| (max_ms / DAY_MS, keys)));
        self.charges.cap_dates(due_ms);
        self.of_accounts.cap_dates(due_ms);
        self.exceeded_ms = self.exceeded_ms.min(Some(max_ms));
    }
}
