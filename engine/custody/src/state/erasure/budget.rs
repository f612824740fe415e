//! Limits how many keys a home can have destroyed in any 24 hours, at all custodians together.
//!
//! Custodians cannot tell whether a new key opens anything, so every replacement counts. All keys
//! of one epoch count once in an hour, because they open the same records. A token bucket would
//! allow twice the limit in a day, so this counts by the hour instead.
//!
//! Each account also has a budget of its own for recent keys, which pays first.
//!
//! Custodians share no counter, because each must decide while the others are away. So a home can
//! destroy too few shares of many keys first, and finish them all on one day: the limit holds for
//! the sum of the days of a breach.
//!
//! An account's part of the home's budget shrinks as that budget empties. A fixed small part would
//! make one person wait for weeks after deleting a few old chats, and a part that is guaranteed to
//! every account would lift the limit. An ended chat counts for its creator, because any other
//! member may have been added without consent.
//!
//! The budget for recent keys is not a percentage of these keys, because a hostile home could raise
//! that by storing junk. Drafts pay from it like other edits. If their keys expired instead, the
//! text of a sent draft would outlive the deletion of its message.

use super::charges::{ChargeKind, DAY_MS, HOUR_MS, HomeErasures};
use super::made_ms;
use crate::state::retention::{Age, Dated};
use crate::state::rows::ShareRow;
use crate::state::view::approved_policy;
use crate::state::{epochs, tables};
use quorate_authz::deletion::Deletion;
use quorate_authz::officers::ErasureBudget;
use quorate_core::policy::Policy;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, EpochNo, HomeId, WallMs};
use quorate_protocol::api::erasures::ErasureBudgetView;

/// The percentage refers to the fewest keys in this many days, so that storing junk does not raise it.
const LOWEST_DAYS: u64 = 30;
/// The keys of an epoch are recent for this long after its first one was made.
const RECENT_MS: u64 = 30 * DAY_MS;

/// Old rows of charged epochs that each new one removes.
const PRUNED_PER_CHARGE: usize = 4;
const HOMES_READ_MAX: usize = 256;
/// The unit of charges. Every number up to 16 divides it, so that the usual costs are exact.
const UNITS_PER_KEY: u64 = 720_720;

/// The account that an erasure counts for.
#[derive(Clone, Copy)]
pub(crate) struct Payer {
    account: AccountId,
    /// Its part of the home's budget.
    part: ChargeKind,
    may_use_own_budget: bool,
}

impl Payer {
    /// Returns the payer for a statement that destroys a key that was made at `made_ms`.
    pub(crate) fn signer(
        d: &Deletion,
        is_revoked: bool,
        (made_ms, now_ms): (WallMs, WallMs),
    ) -> Self {
        // A home stores 60 days of finished deletions, which also cover the keys that they brought
        // about. An honest one needs that only after a race, and waits at most a day for a backup.
        let looks_finished =
            d.begins_ms() < made_ms && d.recordable_until_ms().saturating_add(DAY_MS) < now_ms;
        let may_use_own_budget = !is_revoked && !looks_finished;
        Self { account: d.account, part: ChargeKind::Signed, may_use_own_budget }
    }

    /// Returns the payer for a chat whose members have left or closed their accounts.
    pub(crate) fn creator(account: AccountId) -> Self {
        Self { account, part: ChargeKind::Created, may_use_own_budget: false }
    }
}

/// Whether the share's epoch is recent at `at_ms`.
///
/// A successor may not have inherited its epoch's date. So this also looks at the epoch's first key,
/// and at the next epoch, because a new custodian has never seen that key.
fn is_recent(kv: &dyn KvRead, share: &ShareRow, at_ms: WallMs) -> Result<bool, KvError> {
    let (epoch, mut began_ms) = (share.epoch.ignoring_purpose(), share.epoch_ms);
    for from in [epoch, epoch.saturating_add(1)].map(epochs::in_time_from) {
        for first in epochs::scan(kv, (&share.home, &share.chat), from, 1, false)? {
            began_ms = began_ms.min(made_ms(first.key, first.stored_ms));
        }
    }
    Ok(at_ms < began_ms.saturating_add(RECENT_MS))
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
    account: AccountId,
    kind: ChargeKind,
    hour: u64,
    chat: ChatId,
    epoch: EpochNo,
    /// The epoch's row in `CHARGED_EPOCH`, with this charge.
    paid: [u64; 2],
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
        // A junk key must not pay for an older key, or for one under a more expensive policy.
        let is_recent = is_recent(kv, share, due_ms)?;
        let mut paid =
            tables::CHARGED_EPOCH.get(kv, (hour, chat, epoch, home))?.unwrap_or_default();
        let units = cost(kv, share)?.saturating_sub(paid[usize::from(is_recent)]);
        if units == 0 {
            return Ok(Affordable::Yes(None));
        }
        paid[usize::from(is_recent)] += units;
        let of_home = HomeErasures::load(kv, home)?;
        let limit = of_home.limit(now_ms).saturating_mul(UNITS_PER_KEY);
        let used = of_home.charges.used(now_ms);
        let left = limit.saturating_sub(used);
        let own_limit = u64::from(of_home.setting.unwrap_or_default().recent) * UNITS_PER_KEY;
        let Payer { account, part, may_use_own_budget } = payer;
        let of_account = tables::ACCOUNT_ERASURES.get(kv, account)?.unwrap_or_default();
        let of_payer = |kind| of_account.get(&(home.clone(), kind)).map_or(0, |c| c.used(now_ms));
        // Even a budget that is smaller than one erasure must only delay it.
        let fits = units <= left || used == 0;
        let kind = if is_recent
            && may_use_own_budget
            && of_payer(ChargeKind::Recent) + units <= own_limit
        {
            ChargeKind::Recent
        } else if fits && u128::from(of_payer(part)) <= part_of_payer(limit, left) {
            part
        } else {
            return Ok(Affordable::No { is_marked: of_home.is_exceeded_within(HOUR_MS, now_ms) });
        };
        let home = home.clone();
        Ok(Affordable::Yes(Some(Self { home, account, kind, hour, chat, epoch, paid, units })))
    }

    pub(crate) fn pay(self, kv: &mut dyn Kv, now_ms: WallMs) -> Result<(), KvError> {
        let Self { account, kind, hour, chat, epoch, units, .. } = self;
        HomeErasures::update(kv, &self.home, |row| match kind {
            ChargeKind::Recent => row.of_accounts.add(hour, units, now_ms),
            ChargeKind::Signed | ChargeKind::Created => row.charges.add(hour, units, now_ms),
        })?;
        let mut of_account = tables::ACCOUNT_ERASURES.get(kv, account)?.unwrap_or_default();
        of_account.retain(|_, charges| charges.used(now_ms) > 0);
        of_account.entry((self.home.clone(), kind)).or_default().add(hour, units, now_ms);
        tables::ACCOUNT_ERASURES.put(kv, account, &of_account)?;
        let ended = tables::CHARGED_EPOCH.all().before(now_ms / HOUR_MS);
        for old in ended.keys(kv, PRUNED_PER_CHARGE)? {
            tables::CHARGED_EPOCH.delete(kv, old)?;
        }
        tables::CHARGED_EPOCH.put(kv, (hour, chat, epoch, &self.home), &self.paid)
    }
}

/// Returns the budget of each home that has stored shares.
pub fn erasure_budgets(kv: &dyn KvRead, now_ms: WallMs) -> Result<Vec<ErasureBudgetView>, KvError> {
    let view = |(home, row): (HomeId, HomeErasures)| ErasureBudgetView {
        home,
        setting: row.setting.unwrap_or_default(),
        limit: row.limit(now_ms),
        used: row.charges.used(now_ms).div_ceil(UNITS_PER_KEY),
        used_by_accounts: row.of_accounts.used(now_ms).div_ceil(UNITS_PER_KEY),
        is_exceeded: row.is_exceeded_within(DAY_MS, now_ms),
    };
    Ok(tables::HOME_ERASURES.all().rows(kv, HOMES_READ_MAX)?.into_iter().map(view).collect())
}
