//! Shows the [release budgets](quorate_authz::budget) to users, operators and auditors.

use crate::state::tables;
use quorate_authz::budget::{
    ACCOUNT_BUDGET, ExtraBudget, ExtraBudgets, HOUR_MS, ReleaseBudget, Spender,
};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, HomeId, WallMs};
use quorate_log::Event;
use quorate_protocol::releases::{AccountAllowance, ExtraBudgetView};

/// Limit for a list of accounts with an extra budget.
const ROWS_MAX: usize = 4_096;

fn view(extra: &ExtraBudget, account: &AccountId) -> ExtraBudgetView {
    ExtraBudgetView {
        account: account.to_string(),
        export_device: extra.exporter.map(|device| device.to_string()),
        keys: extra.level / HOUR_MS,
        keys_per_hour: extra.budget().per_hour,
        until_ms: extra.until_ms,
    }
}

/// Lists the extra budgets that are in force, of up to 4,096 accounts.
///
/// Each shows what is left at the home that has used most of it.
pub fn extra_budgets(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<ExtraBudgetView>, KvError> {
    let mut views = Vec::new();
    for (account, all) in tables::EXTRA_BUDGET.all().rows(kv, ROWS_MAX)? {
        for (slot, decided) in all.decided.into_iter().enumerate() {
            let copies = all.used.values().map(|used| used[slot]).chain([decided]);
            let lowest =
                copies.filter_map(|extra| extra?.at(now_ms)).min_by_key(|extra| extra.level);
            views.extend(lowest.map(|extra| view(&extra, &account)));
        }
    }
    Ok(views)
}

/// Returns how many keys the account can have released to `home` now, and how fast that grows.
pub fn account_allowance(
    kv: &dyn KvRead,
    (account, home): (&AccountId, &HomeId),
    now_ms: WallMs,
) -> Result<AccountAllowance, KvError> {
    let extra = ExtraBudgets::load(kv, account)?.in_force(home, now_ms);
    let reader = Spender::Reader(*account, home.clone());
    Ok(AccountAllowance {
        keys: ACCOUNT_BUDGET.level(kv, &reader, now_ms)? / HOUR_MS,
        keys_per_hour: ACCOUNT_BUDGET.per_hour,
        extra: extra.map(|extra| view(&extra, account)).collect(),
    })
}

/// Writes the officers' budgets into a release's event, for audits that lack the decisions.
pub(crate) fn record_budgets(budget: &ReleaseBudget, event: &mut Event) {
    if let Event::Release(release) | Event::MandateRelease(release) = event {
        (release.extra_budget, release.overall_budget) = budget.decided();
    }
}
