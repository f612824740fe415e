//! Lists a custodian's budgets for its status, all in one form.

use super::erasure::budget::erasure_budgets;
use super::storage::{HomeStorage, StorageLimit};
use super::view::home_entities;
use quorate_authz::budget::{Spender, shared_buckets};
use quorate_core::types::{KvError, KvRead, WallMs};
use quorate_protocol::api::operator::BudgetStatus;

/// Returns each home's erasures and storage, and the other shared budgets that are partly used.
pub fn used_budgets(
    kv: &dyn KvRead,
    storage: &StorageLimit,
    now_ms: WallMs,
) -> Result<Vec<BudgetStatus>, KvError> {
    let mut all = Vec::new();
    let mut add =
        |(name, unit): (&str, &str), spender: Spender, [left, capacity, per_hour]: [u64; 3]| {
            let (name, unit, spender) = (name.into(), unit.into(), spender.to_string());
            all.push(BudgetStatus { name, spender, unit, left, capacity, per_hour });
        };
    for (budget, spender, left) in shared_buckets(kv, now_ms)? {
        add((budget.name, budget.unit), spender, [left, budget.capacity, budget.per_hour]);
    }
    for budget in erasure_budgets(kv, now_ms)? {
        let left = budget.limit.saturating_sub(budget.used);
        add(
            ("erasures", "keys"),
            Spender::Home(budget.home),
            [left, budget.limit, budget.limit / 24],
        );
    }
    for home in home_entities(kv)?.into_keys() {
        if let HomeStorage { bytes, bytes_max: Some(max) } = storage.of(kv, &home)? {
            add(("storage", "bytes"), Spender::Home(home), [max.saturating_sub(bytes), max, 0]);
        }
    }
    Ok(all)
}
