//! Counts activity that breaks no rule, but may be an attack.
//!
//! Anybody can cause such entries, so they are summed up by hour or day.

use crate::finding::Severity;
use crate::replay::changes::list;
use crate::words::{counted, of_home, time};
use quorate_authz::budget::{ACCOUNT_BUDGET, ReleaseBudget};
use quorate_core::types::{AccountId, HomeId, KeyId, WallMs};
use quorate_log::{Entry, Event, KeyLine, KeyOutcome, LoggedName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const HOUR_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// From this many refusals in an hour on, the alarm is a warning.
const REFUSALS_MANY: u64 = 100;
/// About half of the default budget for erasures: 300 keys, or one in 300 if that is more.
const DESTROYED_MANY: u64 = 300;
/// A small deployment never gets there. It has an alarm at this many lost keys, if they are a quarter.
const LOST_MANY: u64 = 20;
/// The refusal of a request for another home's chat. No honest home makes one.
const OTHER_HOME: &str = "other_home";
/// Entries that an alarm cites.
const ENTRIES_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    Refusals,
    MassDestruction,
    /// An account has used more than half of a release budget.
    AccountBudget,
    /// A home has used more than half of a release budget.
    HomeBudget,
}

impl AlarmKind {
    pub const ALL: [Self; 4] =
        [Self::Refusals, Self::MassDestruction, Self::AccountBudget, Self::HomeBudget];

    pub fn name(self) -> &'static str {
        match self {
            Self::Refusals => "refusals",
            Self::MassDestruction => "mass_destruction",
            Self::AccountBudget => "account_budget",
            Self::HomeBudget => "home_budget",
        }
    }

    /// Returns the recommended action.
    pub fn next(self) -> &'static str {
        match self {
            Self::Refusals => {
                "a few are normal; for many, read the cited entries with `quorate log show`, and ask the home's operator about the causes"
            }
            Self::MassDestruction => {
                "ask the home's operator whether people delete that much; if not, have the custodians frozen, and their pending erasures cancelled"
            }
            Self::AccountBudget => {
                "read the cited entries with `quorate log show`, and ask the account's owner whether they read or export that much; if not, have the device revoked"
            }
            Self::HomeBudget => {
                "ask the home's operator to explain the load; if nobody can, have the custodians frozen"
            }
        }
    }

    fn window_ms(self) -> u64 {
        if self == Self::MassDestruction { DAY_MS } else { HOUR_MS }
    }
}

/// One kind of activity at one custodian, in one hour or day.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The home whose requests it counts. `None` for accounts, and for everybody else's requests.
    pub home: Option<HomeId>,
    /// The beginning of the hour or day.
    pub from_ms: WallMs,
    /// The time of the newest entry that counts.
    pub last_ms: WallMs,
    /// Requests, shares, accounts or budgets.
    pub count: u64,
    /// The first entries that count.
    pub entries: Vec<u64>,
    /// Refusals by cause, or the highest use of each budget in percent.
    details: BTreeMap<String, u64>,
    /// The destroyed shares that have no successor.
    lost: u64,
    /// The home's shares before the first destruction, unless the log's beginning was pruned.
    held: Option<u64>,
}

impl Alarm {
    /// Returns `None` for ordinary activity.
    pub fn severity(&self) -> Option<Severity> {
        match self.kind {
            AlarmKind::Refusals if self.details.contains_key(OTHER_HOME) => Some(Severity::Warning),
            AlarmKind::Refusals if self.count < REFUSALS_MANY => Some(Severity::Note),
            AlarmKind::MassDestruction => {
                let limit = DESTROYED_MANY.max(self.held.unwrap_or(0) / DESTROYED_MANY);
                let is_quarter = self.held.is_some_and(|held| 4 * self.lost >= held);
                let is_many = self.count > limit || (self.lost >= LOST_MANY && is_quarter);
                is_many.then_some(Severity::Warning)
            }
            _ => Some(Severity::Warning),
        }
    }

    /// Describes it without naming an account or a chat.
    pub fn describe(&self) -> String {
        let (since, details) = (time(self.from_ms), self.details.iter());
        let home = of_home(self.home.as_ref());
        match self.kind {
            AlarmKind::Refusals => format!(
                "refused {}{home} in the hour from {since}: {}",
                counted(self.count, "request"),
                list(details.map(|(cause, count)| format!("{count} {cause}")))
            ),
            AlarmKind::MassDestruction => format!(
                "accepted the destruction of {}{home} on the day from {since}, {} of them without a successor",
                counted(self.count, "share"),
                self.lost
            ),
            AlarmKind::AccountBudget | AlarmKind::HomeBudget => format!(
                "{} used more than half of a release budget in the hour from {since}: {}",
                match self.kind {
                    AlarmKind::AccountBudget => counted(self.count, "account"),
                    _ => "a home".into(),
                },
                list(details.map(|(budget, percent)| format!("{percent} % of {budget}")))
            ),
        }
    }

    fn add(&mut self, entry: &Entry, count: u64) {
        self.count = self.count.saturating_add(count);
        if count > 0 && self.entries.len() < ENTRIES_MAX {
            self.entries.push(entry.index);
        }
    }
}

/// The alarms of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarms {
    windows: BTreeMap<(WallMs, AlarmKind, Option<HomeId>), Alarm>,
    /// The number of shares that the custodian holds for each home. A large home must not hide
    /// the destruction of a small one.
    held: BTreeMap<Option<HomeId>, u64>,
    /// The current day, and its keys that were counted. A key is first scheduled, then destroyed.
    destroyed: (u64, BTreeSet<KeyId>),
    /// The current hour, and its accounts that were counted.
    accounts: (u64, BTreeSet<AccountId>),
}

/// Adds `item` to the set of the current window. Returns whether it is new there.
fn is_new<T: Ord>((current, seen): &mut (u64, BTreeSet<T>), window: u64, item: T) -> bool {
    if std::mem::replace(current, window) != window {
        seen.clear();
    }
    seen.insert(item)
}

/// Whether a custodian denied something. A key that it does not have is no refusal.
fn is_refusal(line: &KeyLine) -> bool {
    use KeyOutcome as O;
    matches!(
        line.outcome,
        O::Grant(_)
            | O::Mandate(_)
            | O::Frozen
            | O::Refused
            | O::NotAuthorised
            | O::WrongChat
            | O::RequestMismatch
            | O::Conflict
            | O::TimerMismatch
            | O::TermsMismatch
            | O::PolicyNotApproved
            | O::HomeNotApproved
            | O::AccountBudget
            | O::HomeNodeBudget
            | O::OverallBudget
    )
}

/// Reads how many refusals before this one got no entry of their own.
fn unlogged(entry: &Entry) -> Option<u64> {
    let text = entry.refused.as_deref()?.strip_suffix(quorate_log::UNLOGGED_SUFFIX)?;
    text.rsplit_once('(')?.1.parse().ok()
}

impl Alarms {
    /// Lists the alarms with their severities, oldest first.
    pub fn raised(&self) -> impl Iterator<Item = (&Alarm, Severity)> {
        self.windows.values().filter_map(|alarm| Some((alarm, alarm.severity()?)))
    }

    /// Counts all refused requests by cause.
    pub fn refusals(&self) -> BTreeMap<&str, u64> {
        let mut total = BTreeMap::<_, u64>::new();
        let hours = self.windows.values().filter(|alarm| alarm.kind == AlarmKind::Refusals);
        for (cause, count) in hours.flat_map(|alarm| &alarm.details) {
            let sum = total.entry(cause.as_str()).or_default();
            *sum = sum.saturating_add(*count);
        }
        total
    }

    pub(super) fn forget_before(&mut self, kept_ms: WallMs) {
        if self.accounts.0 < kept_ms / HOUR_MS {
            self.accounts.1.clear();
        }
    }

    fn window(&mut self, kind: AlarmKind, entry: &Entry, held: Option<u64>) -> &mut Alarm {
        let from_ms = entry.time_ms - entry.time_ms % kind.window_ms();
        let (entries, details) = Default::default();
        let home = entry.home.clone().filter(|_| kind != AlarmKind::AccountBudget);
        let key = (from_ms, kind, home.clone());
        let new =
            Alarm { kind, home, from_ms, last_ms: 0, count: 0, entries, details, lost: 0, held };
        let alarm = self.windows.entry(key).or_insert(new);
        alarm.last_ms = entry.time_ms;
        alarm
    }

    /// Counts an entry. `is_whole` says that the replay began at the log's first entry.
    ///
    /// `home_of` returns the home that stored a key.
    pub(super) fn entry(
        &mut self,
        entry: &Entry,
        is_whole: bool,
        home_of: &dyn Fn(&KeyId) -> Option<HomeId>,
    ) {
        self.count_refusal(entry);
        // Officers can shred the keys of any home.
        let own = self.held.iter().filter(|(home, _)| entry.home.is_none() || **home == entry.home);
        let held = own.map(|(_, count)| count).sum();
        self.count_destruction(entry, is_whole.then_some(held));
        for line in &entry.keys {
            if line.outcome == KeyOutcome::Stored || line.stored_ms.is_some() {
                *self.held.entry(entry.home.clone()).or_default() += 1;
            } else if matches!(line.outcome, KeyOutcome::Destroyed | KeyOutcome::MovedAway) {
                let held = self.held.entry(home_of(&line.key)).or_default();
                *held = held.saturating_sub(1);
            }
        }
    }

    fn count_refusal(&mut self, entry: &Entry) {
        // The text of a refusal may name an account, so only fixed names serve as causes.
        let cause = match entry.keys.iter().find(|line| is_refusal(line)) {
            Some(line) => line.outcome.to_string(),
            None if entry.is_done() => return,
            None if entry.refused.as_ref().is_some_and(|why| why.starts_with(OTHER_HOME)) => {
                OTHER_HOME.to_owned()
            }
            None => entry.kind().to_string(),
        };
        let unlogged = unlogged(entry).unwrap_or(0);
        let alarm = self.window(AlarmKind::Refusals, entry, None);
        alarm.add(entry, unlogged.saturating_add(1));
        for (cause, count) in [(cause, 1), ("unlogged".into(), unlogged)] {
            if count > 0 {
                let sum = alarm.details.entry(cause).or_default();
                *sum = sum.saturating_add(count);
            }
        }
    }

    /// Counts what deletions and shreds destroy. Timers and moves destroy nothing early.
    fn count_destruction(&mut self, entry: &Entry, held: Option<u64>) {
        use KeyOutcome::{Destroyed, ErasureBudget, Scheduled};
        match &entry.event {
            Event::Erase { cause, .. } if *cause != LoggedName::Expiry => {}
            event if event.officers().is_some() => {}
            _ => return,
        }
        let (mut count, mut lost) = (0, 0);
        for line in &entry.keys {
            if matches!(line.outcome, Destroyed | Scheduled | ErasureBudget)
                && is_new(&mut self.destroyed, entry.time_ms / DAY_MS, line.key)
            {
                count += 1;
                lost += u64::from(line.successor.is_none() && line.outcome != ErasureBudget);
            }
        }
        if count > 0 {
            let alarm = self.window(AlarmKind::MassDestruction, entry, held);
            alarm.add(entry, count);
            alarm.lost += lost;
        }
    }

    /// Looks at the budgets that a release for `account` has just been charged to.
    pub(super) fn release(&mut self, entry: &Entry, account: &AccountId, budget: &ReleaseBudget) {
        for (of, percent) in budget.used_percent().filter(|(_, percent)| *percent > 50) {
            let (kind, name, is_new) = if of.is(ACCOUNT_BUDGET) {
                let is_new = is_new(&mut self.accounts, entry.time_ms / HOUR_MS, *account);
                (AlarmKind::AccountBudget, format!("\"{}\"", of.name), is_new)
            } else {
                let name = format!("\"{}\" by home {}", of.name, list(&entry.home));
                (AlarmKind::HomeBudget, name, false)
            };
            let alarm = self.window(kind, entry, None);
            let is_first = !alarm.details.contains_key(&name) && kind == AlarmKind::HomeBudget;
            alarm.add(entry, u64::from(is_new || is_first));
            let highest = alarm.details.entry(name).or_default();
            *highest = percent.max(*highest);
        }
    }
}
