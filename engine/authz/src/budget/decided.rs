//! The release budgets that officers decide: the overall one, and extra budgets of accounts.
//!
//! An audit applies the same functions to its own rows, so both count alike.
//!
//! These budgets protect users, so they are decisions of officers and not settings of an operator.
//! An account's extra budget pays first, so that an export leaves the ordinary budget to the
//! account's other devices.

use super::tables::{self, ExtraBudget, ExtraBudgets, Spender};
use super::{ACCOUNT_BUDGET, BUDGETS, Budget, HOME_NODE_BUDGET, HOUR_MS, OVERALL_BUDGET};
use crate::officers::{Action, RELEASE_BUDGET_MIN};
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, HomeId, WallMs};

/// Limit for the buckets of homes' nodes.
const ROWS_MAX: usize = 4_096;
/// Buckets of one budget that the status shows.
const LISTED_MAX: usize = 256;

impl ExtraBudget {
    pub fn budget(&self) -> Budget {
        let capacity = self.keys.into();
        let per_hour = if self.exporter.is_some() { 0 } else { capacity };
        Budget { name: "raised account", capacity, per_hour, ..ACCOUNT_BUDGET }
    }

    /// Returns its position in [`ExtraBudgets`].
    fn slot(&self) -> usize {
        usize::from(self.exporter.is_none())
    }

    /// Returns the bucket as it is at `time_ms`, unless it has ended.
    pub fn at(self, time_ms: WallMs) -> Option<Self> {
        let level = self.budget().refilled(self.level, time_ms.saturating_sub(self.time_ms));
        (time_ms < self.until_ms).then_some(Self { level, time_ms, ..self })
    }
}

impl ExtraBudgets {
    pub fn load(kv: &dyn KvRead, account: &AccountId) -> Result<Self, KvError> {
        Ok(tables::EXTRA_BUDGET.get(kv, account)?.unwrap_or_default())
    }

    /// Returns the budgets that have not ended and are not used up at `home`.
    pub fn in_force(
        mut self,
        home: &HomeId,
        time_ms: WallMs,
    ) -> impl Iterator<Item = ExtraBudget> + use<> {
        let used = self.used.remove(home).unwrap_or_default();
        let all = used.into_iter().zip(self.decided);
        all.filter_map(move |(used, decided)| used.or(decided)?.at(time_ms))
            .filter(|extra| extra.exporter.is_none() || extra.level >= HOUR_MS)
    }

    /// Replaces the account's extra budget of the same kind, at all homes.
    fn store_decided(
        kv: &mut dyn Kv,
        account: &AccountId,
        extra: ExtraBudget,
    ) -> Result<(), KvError> {
        let mut all = Self::load(kv, account)?;
        all.decided[extra.slot()] = Some(extra);
        for used in all.used.values_mut() {
            used[extra.slot()] = None;
        }
        tables::EXTRA_BUDGET.put(kv, account, &all)
    }

    /// Stores what is left of an extra budget at one home.
    pub(super) fn store_used(
        kv: &mut dyn Kv,
        (account, home): (&AccountId, &HomeId),
        extra: ExtraBudget,
    ) -> Result<(), KvError> {
        let mut all = Self::load(kv, account)?;
        all.used.entry(home.clone()).or_default()[extra.slot()] = Some(extra);
        tables::EXTRA_BUDGET.put(kv, account, &all)
    }
}

/// Returns the keys per hour that officers have set as the overall budget.
pub fn overall_budget(kv: &dyn KvRead) -> Result<Option<u32>, KvError> {
    tables::RELEASE_BUDGET.get(kv, ())
}

/// Returns the budget of a home's node and the overall one, in the proportions of their defaults.
pub(super) fn shared_budgets(keys_per_hour: Option<u32>) -> [Budget; 2] {
    let overall = keys_per_hour.map_or(OVERALL_BUDGET.per_hour, u64::from);
    [(HOME_NODE_BUDGET, overall / 4), (OVERALL_BUDGET, overall)].map(|(default, per_hour)| Budget {
        capacity: per_hour / 2,
        per_hour,
        ..default
    })
}

/// Lists the buckets that are not full and belong to no account, each with the tokens it has left.
pub fn shared_buckets(
    kv: &dyn KvRead,
    time_ms: WallMs,
) -> Result<Vec<(Budget, Spender, u64)>, KvError> {
    let (decided, mut found) = (shared_budgets(overall_budget(kv)?), Vec::new());
    for default in BUDGETS {
        let budget = decided.into_iter().find(|budget| budget.is(default)).unwrap_or(default);
        for ((_, spender), row) in tables::BUDGET.under(budget.id).rows(kv, LISTED_MAX)? {
            let left = budget.refilled(row.level, time_ms.saturating_sub(row.time_ms)) / HOUR_MS;
            found.extend((left < budget.capacity).then_some((budget, spender, left)));
        }
    }
    Ok(found)
}

/// Sets the overall budget, and fills its buckets, so that a larger one does not look used.
pub fn set_overall_budget(kv: &mut dyn Kv, keys_per_hour: u32) -> Result<(), KvError> {
    for budget in [HOME_NODE_BUDGET, OVERALL_BUDGET] {
        for key in tables::BUDGET.under(budget.id).keys(kv, ROWS_MAX)? {
            tables::BUDGET.delete(kv, &key)?;
        }
    }
    tables::RELEASE_BUDGET.put(kv, (), &keys_per_hour.max(RELEASE_BUDGET_MIN))
}

/// Carries out an action about release budgets that was decided in `entry`. Ignores other actions.
pub fn change_budget(
    kv: &mut dyn Kv,
    act: &Action,
    entry: u64,
    time_ms: WallMs,
) -> Result<(), KvError> {
    let full = |exporter, keys: u32, until_ms| {
        let level = u64::from(keys) * HOUR_MS;
        ExtraBudget { entry, exporter, keys, until_ms, level, time_ms }
    };
    let is_raised = |keys: u32| u64::from(keys) > OVERALL_BUDGET.per_hour;
    match *act {
        // Officers lower it against a home that has drained its buckets, so these stay empty.
        Action::SetReleaseBudget { keys_per_hour }
            if u64::from(keys_per_hour) < shared_budgets(overall_budget(kv)?)[1].per_hour =>
        {
            tables::RELEASE_BUDGET.put(kv, (), &keys_per_hour.max(RELEASE_BUDGET_MIN))
        }
        Action::SetReleaseBudget { keys_per_hour } => set_overall_budget(kv, keys_per_hour),
        Action::RaiseAccountBudget { account, keys_per_hour, until_ms } => {
            ExtraBudgets::store_decided(kv, &account, full(None, keys_per_hour.get(), until_ms))
        }
        Action::AllowExport { account, device, keys, until_ms } => {
            ExtraBudgets::store_decided(kv, &account, full(Some(device), keys.get(), until_ms))
        }
        Action::WithdrawBudget { account: Some(account) } => {
            tables::EXTRA_BUDGET.delete(kv, account)
        }
        // This acts without cosignatures, so it must not raise a budget below the default.
        Action::WithdrawBudget { account: None } if overall_budget(kv)?.is_some_and(is_raised) => {
            tables::RELEASE_BUDGET.delete(kv, ())
        }
        _ => Ok(()),
    }
}
