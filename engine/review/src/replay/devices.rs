//! Finds devices that a custodian invented, so that it could sign grants itself.
//!
//! A device works for 30 days after a statement enrolled or renewed it. So a log with recent
//! statements knows every live device, even if older fields have expired. Custodians also pass
//! statements on to each other.

use super::disclosed_fields::DisclosedFields;
use super::tally::DAY_MS;
use super::{Dated, Replay, ReplayedLogs};
use crate::finding::{Code, Findings};
use quorate_authz::deletion::ERASURE_LIFE_MS;
use quorate_authz::identity::DEVICE_LIFE_MS_MAX;
use quorate_core::types::{AccountId, DeviceId, WallMs};
use quorate_log::{Entry, EntryKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a statement may take to reach the other custodians, with wrong clocks.
const SPREAD_MS_MAX: u64 = 4 * DAY_MS;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Devices {
    /// The time of the newest account statement that is pruned, or lacks its fields.
    gap_ms: Option<WallMs>,
    /// The first release to each device that a gap does not excuse, and the entry of the last.
    served: BTreeMap<(AccountId, DeviceId), (Dated, u64)>,
}

impl Devices {
    /// Records an entry. It `follows_pruned` if it is the first one of a pruned log.
    pub(super) fn entry(&mut self, entry: &Entry, fields: &DisclosedFields, follows_pruned: bool) {
        if follows_pruned || (entry.kind() == EntryKind::AccountStatement && fields.is_incomplete())
        {
            self.gap_ms = Some(entry.time_ms);
        }
    }

    pub(super) fn forget_before(&mut self, (kept, kept_ms): Dated) {
        self.gap_ms = self.gap_ms.max(Some(kept_ms));
        self.served.retain(|_, (_, last)| *last >= kept);
    }

    /// Whether the log shows a statement of each device that is live at `at_ms`.
    fn are_known_at(&self, at_ms: WallMs) -> bool {
        self.gap_ms.is_none_or(|gap_ms| gap_ms.saturating_add(DEVICE_LIFE_MS_MAX + DAY_MS) < at_ms)
    }
}

impl Replay {
    /// Whether the log proves that a device which signed at `at_ms` was not the account's.
    pub(super) fn is_never_enrolled(
        &self,
        account: &AccountId,
        device: &DeviceId,
        at_ms: WallMs,
    ) -> bool {
        self.devices.are_known_at(at_ms) && !self.accounts.knows(account, device)
    }

    /// Checks that the device which got shares could act for the account.
    pub(super) fn check_device(&mut self, entry: &Entry, account: AccountId, device: DeviceId) {
        let is_mandate = entry.kind() == EntryKind::MandateRelease;
        // A mandate's device may have expired since it signed.
        let live_ms = entry.time_ms.saturating_sub(if is_mandate { ERASURE_LIFE_MS } else { 0 });
        let is_complete = self.devices.are_known_at(live_ms);
        if let Some(why) = self.accounts.refusal(&account, &device, is_complete, is_mandate) {
            self.find(Code::ReleaseToStranger, entry, format!("shares were released to {why}"));
        } else if self.devices.are_known_at(live_ms.saturating_sub(SPREAD_MS_MAX)) {
            let first = ((entry.index, entry.time_ms), 0);
            self.devices.served.entry((account, device)).or_insert(first).1 = entry.index;
        }
    }
}

/// Reports devices that got shares from one custodian, although no other one has heard of them.
pub(crate) fn compare(logs: &ReplayedLogs<'_>, found: &mut Findings) {
    for (custodian, (log, _)) in logs.iter().filter(|(_, (log, _))| !log.is_former) {
        let others = || logs.iter().filter(|(id, _)| *id != custodian).map(|(_, (other, _))| other);
        for ((account, device), &((entry, at_ms), _)) in &log.devices.served {
            // A custodian that joined later, or knows no other device of the account, proves nothing.
            let would_know = others().filter(|other| {
                other.first_ms.is_some_and(|first_ms| first_ms < at_ms)
                    && at_ms.saturating_add(SPREAD_MS_MAX) <= other.time_ms
                    && other.devices.are_known_at(at_ms)
                    && other.accounts.has_devices(account)
            });
            if !others().any(|other| other.accounts.knows(account, device))
                && would_know.count() > 1
            {
                let what = "shares were released to a device that no other custodian has enrolled";
                found.add_at(Code::DeviceUnconfirmed, custodian.as_str(), (entry, at_ms), what);
            }
        }
    }
}
