//! Limits how many keys a home can have destroyed in any 24 hours, at all custodians together.
//!
//! Custodians cannot tell whether a new key opens anything, so every replacement counts. All keys
//! of one epoch count once in an hour, because they open the same records. A token bucket would
//! allow twice the limit in a day, so this counts by the hour instead.
//! See `docs/decisions/0019-brakes-for-erasure.md`.

use super::charges::{DAY_MS, HOUR_MS, HomeErasures};
use crate::state::retention::{Age, Dated};
use crate::state::rows::ShareRow;
use crate::state::tables;
use crate::state::view::approved_policy;
use quorate_authz::officers::ErasureBudget;
use quorate_core::policy::Policy;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, EpochNo, HomeId, WallMs};
use quorate_protocol::api::erasures::ErasureBudgetView;

/// The percentage refers to the fewest keys in this many days, so that storing junk does not raise it.
const LOWEST_DAYS: u64 = 30;

/// Old rows of charged epochs that each new one removes.
const PRUNED_PER_CHARGE: usize = 4;
const HOMES_READ_MAX: usize = 256;
/// The unit of charges. Every number up to 16 divides it, so that the usual costs are exact.
const UNITS_PER_KEY: u64 = 720_720;

/// Whose part of a home's budget an erasure uses.
#[derive(Clone, Copy)]
pub(crate) enum Payer {
    Signer(AccountId),
    /// The creator of a chat whose members have closed their accounts.
    ///
    /// It may have left the chat long ago, so this does not count against its own deletions.
    Creator(AccountId),
}

impl Payer {
    /// Returns the payer's account, and the place of its charges in the account's row.
    fn place(self, home: &HomeId) -> (AccountId, (HomeId, bool)) {
        let (Self::Signer(account) | Self::Creator(account)) = self;
        (account, (home.clone(), matches!(self, Self::Creator(_))))
    }
}

/// Returns the units that destroying this share costs.
///
/// A home ruins a key with `b` requests, the size of the smallest blocking set, and has the budgets
/// of `n` custodians for that. So each request costs `n / b` keys.
fn cost(kv: &dyn KvRead, share: &ShareRow) -> Result<u64, KvError> {
    let mut units = UNITS_PER_KEY;
    for id in share.newer.iter().map(|newer| &newer.policy).chain([&share.policy]) {
        let Some(row) = approved_policy(kv, id)? else { continue };
        let policy = Policy::from_canonical(&row.canonical).map_err(|e| KvError(e.to_string()))?;
        let all = policy.custodians();
        let blocking = policy.margin_of(&all).unwrap_or(0) as u64 + 1;
        units = units.max((UNITS_PER_KEY * all.len() as u64).div_ceil(blocking));
    }
    Ok(units)
}

/// Returns how much a payer may have used and still be served: `limit * (left / limit)³`.
///
/// The part shrinks faster than the budget, so that the rest serves many payers with small needs.
fn part_of_payer(limit: u64, left: u64) -> u128 {
    let [limit, left] = [limit.max(1), left].map(u128::from);
    left * left / limit * left / limit
}

/// The key of `CHARGED_EPOCH`, which starts with an hour.
impl Dated for (u64, ChatId, EpochNo, HomeId) {
    fn first_kept(age: Age) -> u64 {
        age.now_ms / HOUR_MS
    }
}

impl HomeErasures {
    fn load(kv: &dyn KvRead, home: &HomeId) -> Result<Self, KvError> {
        Ok(tables::HOME_ERASURES.get(kv, home)?.unwrap_or_default())
    }

    pub(crate) fn update(
        kv: &mut dyn Kv,
        home: &HomeId,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), KvError> {
        let mut row = Self::load(&*kv, home)?;
        change(&mut row);
        tables::HOME_ERASURES.put(kv, home, &row)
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
    payer: Payer,
    hour: u64,
    chat: ChatId,
    epoch: EpochNo,
    /// What the epoch has cost in that hour so far.
    paid: u64,
    units: u64,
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
        payer: Payer,
        (due_ms, now_ms): (WallMs, WallMs),
    ) -> Result<Affordable, KvError> {
        let (home, chat, hour) = (&share.home, share.chat, due_ms / HOUR_MS);
        let epoch = share.epoch.ignoring_purpose();
        // Otherwise a home could pay for the epoch with a junk key under a cheaper policy.
        let paid = tables::CHARGED_EPOCH.get(kv, (hour, chat, epoch, home))?.unwrap_or(0);
        let units = cost(kv, share)?.saturating_sub(paid);
        if units == 0 {
            return Ok(Affordable::Yes(None));
        }
        let of_home = HomeErasures::load(kv, home)?;
        let limit = of_home.limit(now_ms).saturating_mul(UNITS_PER_KEY);
        let used = of_home.charges.used(now_ms);
        let left = limit.saturating_sub(used);
        let (account, place) = payer.place(home);
        let of_account = tables::ACCOUNT_ERASURES.get(kv, account)?.unwrap_or_default();
        let of_payer = of_account.get(&place).map_or(0, |charges| charges.used(now_ms));
        // Even a budget that is smaller than one erasure must only delay it.
        let fits = units <= left || used == 0;
        Ok(if fits && u128::from(of_payer) <= part_of_payer(limit, left) {
            Affordable::Yes(Some(Self {
                home: home.clone(),
                payer,
                hour,
                chat,
                epoch,
                paid,
                units,
            }))
        } else {
            Affordable::No { is_marked: of_home.is_exceeded_within(HOUR_MS, now_ms) }
        })
    }

    pub(crate) fn pay(self, kv: &mut dyn Kv, now_ms: WallMs) -> Result<(), KvError> {
        let Self { hour, chat, epoch, units, .. } = self;
        HomeErasures::update(kv, &self.home, |row| row.charges.add(hour, units, now_ms))?;
        let (account, place) = self.payer.place(&self.home);
        let mut of_account = tables::ACCOUNT_ERASURES.get(kv, account)?.unwrap_or_default();
        of_account.retain(|_, charges| charges.used(now_ms) > 0);
        of_account.entry(place).or_default().add(hour, units, now_ms);
        tables::ACCOUNT_ERASURES.put(kv, account, &of_account)?;
        let ended = tables::CHARGED_EPOCH.all().before(now_ms / HOUR_MS);
        for old in ended.keys(kv, PRUNED_PER_CHARGE)? {
            tables::CHARGED_EPOCH.delete(kv, old)?;
        }
        tables::CHARGED_EPOCH.put(kv, (hour, chat, epoch, &self.home), &(self.paid + units))
    }
}

/// Returns the budget of each home that has stored shares.
pub fn erasure_budgets(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<ErasureBudgetView>, KvError> {
    let view = |(home, row): (HomeId, HomeErasures)| ErasureBudgetView {
        home,
        setting: row.setting.unwrap_or_default(),
        limit: row.limit(now_ms),
        used: row.charges.used(now_ms).div_ceil(UNITS_PER_KEY),
        is_exceeded: row.is_exceeded_within(DAY_MS, now_ms),
    };
    Ok(tables::HOME_ERASURES.all().rows(kv, HOMES_READ_MAX)?.into_iter().map(view).collect())
}
