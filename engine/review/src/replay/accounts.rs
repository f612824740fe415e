//! The accounts of one log, and which of their devices may get shares.
//!
//! The rules need all statements of an account. Once one of them is unreadable, only what the
//! entries say about its devices is left.

use super::disclosed_fields::DisclosedFields;
use super::tally::DAY_MS;
use quorate_authz::identity::{AccountHistory, INACTIVITY_MONTHS, absence_ms};
use quorate_core::types::{AccountId, DeviceId, StatementHash, WallMs};
use quorate_log::{ChainLink, Entry, LoggedName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Accounts {
    /// The accounts of which the log has every statement, with the entry of the first.
    histories: BTreeMap<AccountId, (AccountHistory, u64)>,
    /// All accounts that entries name.
    listed: BTreeMap<AccountId, ListedAccount>,
    /// Some entries are unreadable, so an account without a history may exist.
    is_partial: bool,
}

/// What entries say about an account.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ListedAccount {
    /// The newest entry that names it.
    named: u64,
    /// `false` means revoked. Each device has the newest entry that names it.
    devices: BTreeMap<DeviceId, (bool, u64)>,
    /// When its newest numbered statement arrived.
    seen_ms: WallMs,
    has_signed_closing: bool,
    /// Whether no recovery with the code has followed its owner's closing.
    is_closing: bool,
    is_closed: bool,
}

fn enrols(change: &LoggedName) -> bool {
    use LoggedName::{AddDevice, Genesis, RecoverFinish, RecoverWithCode, Renew};
    matches!(change, Genesis | AddDevice | Renew | RecoverFinish | RecoverWithCode)
}

impl Accounts {
    pub(super) fn history(&self, account: &AccountId) -> Option<&AccountHistory> {
        self.histories.get(account).map(|(history, _)| history)
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Whether the log may lack statements of this account.
    pub(super) fn is_unknown(&self, account: &AccountId) -> bool {
        self.is_partial && !self.histories.contains_key(account)
    }

    pub(super) fn store(&mut self, history: AccountHistory, entry: u64) {
        let first = self.histories.get(&history.account).map_or(entry, |(_, first)| *first);
        self.histories.insert(history.account, (history, first));
    }

    pub(super) fn forget_before(&mut self, kept: u64) {
        let before = self.histories.len();
        self.histories.retain(|_, (_, first)| *first >= kept);
        self.is_partial |= self.histories.len() < before;
        self.listed.retain(|_, listed| {
            listed.devices.retain(|_, (_, named)| *named >= kept);
            listed.named >= kept
        });
    }

    /// Drops the history that an unreadable entry has changed, or all if it names no account.
    pub(super) fn forget(&mut self, account: Option<AccountId>) {
        self.is_partial = true;
        match account {
            Some(account) => _ = self.histories.remove(&account),
            None => {
                self.histories.clear();
                // The entry may have been any account's closing.
                self.listed.values_mut().for_each(|of| of.seen_ms = 0);
            }
        }
    }

    pub(super) fn cap_dates(&mut self, max_ms: WallMs) {
        self.listed.values_mut().for_each(|of| of.seen_ms = of.seen_ms.min(max_ms));
        for (history, _) in self.histories.values_mut() {
            if let Some(capped) = history.capped_at(max_ms) {
                *history = capped;
            }
        }
    }

    pub(super) fn settle(&mut self, account: &AccountId, discard: &BTreeSet<StatementHash>) {
        if let Some((known, _)) = self.histories.get_mut(account)
            && let Ok(settled) = known.settle(discard)
        {
            *known = settled;
        }
    }

    /// Returns `false` if the log proves that an entry repeats nothing that is in effect.
    pub(super) fn may_repeat(&self, link: &ChainLink, fields: &DisclosedFields) -> bool {
        let Some(account) = fields.account(0) else { return true };
        let Some(history) = self.history(&account) else { return self.is_partial };
        let has_device = |device: DeviceId| match &link.change {
            LoggedName::Revoke => history.revoked.contains_key(&device),
            change => !enrols(change) || history.ever_had(&device),
        };
        let has_number = link.number <= history.tip.number
            || history.fork.iter().any(|forked| forked.number == link.number);
        has_number && fields.device(0).is_none_or(has_device)
    }

    /// Records what the entry of a valid, repeated or unreadable statement says.
    pub(super) fn note(&mut self, entry: &Entry, link: &ChainLink, fields: &DisclosedFields) {
        let Some(account) = fields.account(0) else { return };
        let (listed, change) = (self.listed.entry(account).or_default(), &link.change);
        listed.named = entry.index;
        if entry.evidence.is_some() && !matches!(change, LoggedName::Revoke | LoggedName::Veto) {
            listed.seen_ms = entry.time_ms;
            listed.has_signed_closing |= *change == LoggedName::Close;
            listed.is_closing |= *change == LoggedName::Close;
            listed.is_closing &= *change != LoggedName::RecoverWithCode;
        }
        if let Some(device) = fields.device(0).filter(|_| enrols(change)) {
            listed.devices.entry(device).or_insert((true, 0)).1 = entry.index;
        }
        if enrols(change) || *change == LoggedName::Revoke {
            // After its own device, an entry names the others that the statement revokes.
            let revoked = usize::from(enrols(change))..fields.device_count();
            let revoked = revoked.filter_map(|n| fields.device(n));
            listed.devices.extend(revoked.map(|device| (device, (false, entry.index))));
        }
    }

    /// Closes an account. Returns `false` if the log proves that it was not due.
    pub(super) fn close(&mut self, account: AccountId, entry: &Entry) -> bool {
        let (listed, now_ms) = (self.listed.entry(account).or_default(), entry.time_ms);
        listed.named = entry.index;
        let is_due = match self.histories.remove(&account) {
            Some((history, first)) => {
                // After a set-back of its time, a custodian also caps the dates of the next moments.
                let is_due = history.closes_ms() <= now_ms.saturating_add(DAY_MS);
                self.histories.insert(account, (history.closed_at(now_ms), first));
                is_due
            }
            None => {
                let is_absent =
                    now_ms.saturating_sub(listed.seen_ms) >= absence_ms(INACTIVITY_MONTHS[0]);
                self.is_partial && (listed.has_signed_closing || is_absent)
            }
        };
        std::mem::replace(&mut listed.is_closed, true) || is_due
    }

    /// Returns the reason if the log proves that a device may not act for an account.
    ///
    /// With `is_complete`, the log has a statement of each live device. A mandate outlasts the
    /// closing of its account.
    pub(super) fn refusal(
        &self,
        account: &AccountId,
        device: &DeviceId,
        is_complete: bool,
        is_mandate: bool,
    ) -> Option<&'static str> {
        let (history, listed) = (self.history(account), self.listed.get(account));
        let (is_closed, is_revoked) = match history {
            Some(history) => (
                history.closed_ms.is_some(),
                history.revoked.get(device).is_some_and(|revoked| !revoked.by_closing),
            ),
            None => listed.map_or((false, false), |listed| {
                let is_revoked = matches!(listed.devices.get(device), Some((false, _)));
                (listed.is_closing || listed.is_closed, is_revoked)
            }),
        };
        if is_closed && !is_mandate {
            Some("a closed account")
        } else if is_revoked {
            Some("a revoked device")
        } else if (is_complete || history.is_some()) && !self.knows(account, device) {
            Some("a device that was never enrolled")
        } else {
            None
        }
    }

    pub(super) fn knows(&self, account: &AccountId, device: &DeviceId) -> bool {
        match self.history(account) {
            Some(history) => history.ever_had(device),
            None => self.listed.get(account).is_some_and(|of| of.devices.contains_key(device)),
        }
    }

    pub(super) fn has_devices(&self, account: &AccountId) -> bool {
        self.listed.get(account).is_some_and(|of| !of.devices.is_empty())
    }
}
