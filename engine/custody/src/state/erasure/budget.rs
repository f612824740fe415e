//! Limits how many keys a home can have destroyed in any 24 hours.
//!
//! Custodians cannot tell whether a new key opens anything, so every replacement counts. All keys
//! of one epoch count once in an hour, because they open the same records. A token bucket would
//! allow twice the limit in a day, so this counts by the hour instead.
//! See `docs/decisions/0019-brakes-for-erasure.md`.

use crate::state::rows::{self, BUDGET, CHARGED_EPOCH, HOME_ERASURES, ShareRow, get};
use quorate_authz::grant::ADMIN_EPOCH;
use quorate_authz::officers::ErasureBudget;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, HomeId, WallMs};
use quorate_protocol::api::erasures::ErasureBudgetView;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const HOUR_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The percentage refers to the fewest keys in this many days, so that storing junk does not raise it.
const LOWEST_DAYS: u64 = 30;
/// The second byte of an account's key in the table of budgets.
const ACCOUNT_TAG: u8 = 0x61;
/// Old rows of charged epochs that each new one removes.
const PRUNED_PER_CHARGE: usize = 4;
const HOMES_READ_MAX: usize = 256;

/// The payer for all chats whose accounts are closed.
pub(crate) const CLOSED_ACCOUNTS: AccountId = AccountId([0; 32]);

/// Charges by the hour in which their keys are due. A scheduled key's hour is in the future.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Charges(BTreeMap<u64, u64>);

impl Charges {
    fn first_counted_hour(now_ms: WallMs) -> u64 {
        now_ms.saturating_sub(DAY_MS) / HOUR_MS
    }

    fn used(&self, now_ms: WallMs) -> u64 {
        self.0.range(Self::first_counted_hour(now_ms)..).map(|(_, keys)| keys).sum()
    }

    fn add(&mut self, hour: u64, now_ms: WallMs) {
        self.0 = self.0.split_off(&Self::first_counted_hour(now_ms));
        *self.0.entry(hour).or_default() += 1;
    }
}

type AccountErasures = BTreeMap<HomeId, Charges>;

fn account_key(account: &AccountId) -> Vec<u8> {
    rows::keyed(BUDGET, &[&[ACCOUNT_TAG], &account.0])
}

/// Removes an account's charges if all of them are older than `before_ms`.
pub(crate) fn forget_erasures(
    kv: &mut dyn Kv,
    account: &AccountId,
    before_ms: WallMs,
) -> Result<(), KvError> {
    let (key, end) = (account_key(account), before_ms / HOUR_MS);
    let is_old =
        |all: AccountErasures| all.values().flat_map(|c| c.0.keys()).all(|hour| *hour < end);
    if get(&*kv, &key)?.is_some_and(is_old) { kv.delete(&key) } else { Ok(()) }
}

/// A home's budget, and what it is computed from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HomeErasures {
    setting: Option<ErasureBudget>,
    keys: u64,
    /// Day → the fewest keys on it. A day without a change has as many as the next change finds.
    lowest: BTreeMap<u64, u64>,
    charges: Charges,
    /// When an erasure last had to wait. It is renewed once an hour.
    exceeded_ms: Option<WallMs>,
}

impl HomeErasures {
    fn row_key(home: &HomeId) -> Vec<u8> {
        rows::keyed(HOME_ERASURES, &[home.as_str().as_bytes()])
    }

    fn load(kv: &dyn KvRead, home: &HomeId) -> Result<Self, KvError> {
        Ok(get(kv, &Self::row_key(home))?.unwrap_or_default())
    }

    pub(crate) fn update(
        kv: &mut dyn Kv,
        home: &HomeId,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), KvError> {
        let mut row = Self::load(&*kv, home)?;
        change(&mut row);
        rows::put(kv, &Self::row_key(home), &row)
    }

    /// Also ends the alert, until an erasure has to wait again.
    pub(crate) fn set(&mut self, budget: ErasureBudget) {
        (self.setting, self.exceeded_ms) = (Some(budget), None);
    }

    pub(crate) fn mark_exceeded(&mut self, now_ms: WallMs) {
        self.exceeded_ms = Some(now_ms);
    }

    pub(crate) fn count_keys(&mut self, change: i64, now_ms: WallMs) {
        let (before, today) = (self.keys, now_ms / DAY_MS);
        self.keys = before.saturating_add_signed(change);
        self.lowest = self.lowest.split_off(&today.saturating_sub(LOWEST_DAYS));
        let lowest = self.lowest.entry(today).or_insert(before);
        *lowest = self.keys.min(*lowest);
    }

    fn limit(&self, now_ms: WallMs) -> u64 {
        let recent = self.lowest.range((now_ms / DAY_MS).saturating_sub(LOWEST_DAYS)..);
        let keys = recent.map(|(_, keys)| *keys).fold(self.keys, u64::min);
        let setting = self.setting.unwrap_or_default();
        (keys.saturating_mul(setting.percent.into()) / 100).max(setting.keys.get().into())
    }

    fn is_exceeded_within(&self, period_ms: u64, now_ms: WallMs) -> bool {
        self.exceeded_ms.is_some_and(|at_ms| now_ms < at_ms.saturating_add(period_ms))
    }
}

/// What the erasure of one key takes from the budgets of its home and of its payer.
pub(crate) struct Charge {
    home: HomeId,
    payer: AccountId,
    hour: u64,
    epoch_key: Vec<u8>,
}

pub(crate) enum Affordable {
    /// Without a charge if the epoch has been paid for in that hour.
    Yes(Option<Charge>),
    /// `is_marked`: the alert is on already.
    No { is_marked: bool },
}

impl Charge {
    /// Checks whether `payer` can have the key of `share` destroyed at `due_ms`.
    pub(crate) fn check(
        kv: &dyn KvRead,
        share: &ShareRow,
        payer: AccountId,
        (due_ms, now_ms): (WallMs, WallMs),
    ) -> Result<Affordable, KvError> {
        let (home, hour, epoch) = (&share.home, due_ms / HOUR_MS, share.epoch & !ADMIN_EPOCH);
        let epoch_key = rows::keyed(
            CHARGED_EPOCH,
            &[&hour.to_be_bytes(), &share.chat.0, &epoch.to_be_bytes(), home.as_str().as_bytes()],
        );
        if kv.get(&epoch_key)?.is_some() {
            return Ok(Affordable::Yes(None));
        }
        let of_home = HomeErasures::load(kv, home)?;
        let left = of_home.limit(now_ms).saturating_sub(of_home.charges.used(now_ms));
        let of_payer: AccountErasures = get(kv, &account_key(&payer))?.unwrap_or_default();
        // A payer always leaves as much to the others as it has taken.
        Ok(if of_payer.get(home).map_or(0, |charges| charges.used(now_ms)) < left {
            Affordable::Yes(Some(Self { home: home.clone(), payer, hour, epoch_key }))
        } else {
            Affordable::No { is_marked: of_home.is_exceeded_within(HOUR_MS, now_ms) }
        })
    }

    pub(crate) fn pay(self, kv: &mut dyn Kv, now_ms: WallMs) -> Result<(), KvError> {
        HomeErasures::update(kv, &self.home, |row| row.charges.add(self.hour, now_ms))?;
        let key = account_key(&self.payer);
        let mut of_payer: AccountErasures = get(&*kv, &key)?.unwrap_or_default();
        of_payer.retain(|_, charges| charges.used(now_ms) > 0);
        of_payer.entry(self.home).or_default().add(self.hour, now_ms);
        rows::put(kv, &key, &of_payer)?;
        let end = rows::keyed(CHARGED_EPOCH, &[&(now_ms / HOUR_MS).to_be_bytes()]);
        for (old, _) in kv.scan(&[CHARGED_EPOCH], &end, PRUNED_PER_CHARGE, false)? {
            kv.delete(&old)?;
        }
        kv.put(&self.epoch_key, &[])
    }
}

/// Returns the budget of each home that has stored shares.
pub fn erasure_budgets(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<ErasureBudgetView>, KvError> {
    let view = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let home = std::str::from_utf8(&key[1..]).ok().and_then(|name| HomeId::new(name).ok());
        let row: HomeErasures = rows::decode(value)?;
        Ok(ErasureBudgetView {
            home: home.ok_or_else(|| rows::malformed(key))?,
            setting: row.setting.unwrap_or_default(),
            limit: row.limit(now_ms),
            used: row.charges.used(now_ms),
            is_exceeded: row.is_exceeded_within(DAY_MS, now_ms),
        })
    };
    rows::scan(kv, HOME_ERASURES, HOMES_READ_MAX)?.iter().map(view).collect()
}
