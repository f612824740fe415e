//! Drops what later entries cannot need, and the names that the log itself has erased.
//!
//! Only entries decide which names are dropped, and when. So a continued replay equals one from the first
//! entry. Once names are forgotten, the replay is in the state of one that never got those fields:
//! it skips the checks that need them, and counts the statements as not fully checked.

use super::alarms::HOUR_MS;
use super::tally::DAY_MS;
use super::{Dated, FreezeEvent, Replay};
use quorate_authz::officers::HOLD_MS;
use quorate_core::types::WallMs;
use quorate_log::{Entry, FIELDS_KEEP_MS};
use std::collections::BTreeSet;

impl Replay {
    /// Moves the time to that of `entry`. Once an hour, drops the grants and mandates that are over.
    pub(super) fn advance(&mut self, entry: &Entry) {
        if entry.time_ms / HOUR_MS > self.time_ms / HOUR_MS {
            let ended_ms = entry.time_ms.saturating_sub(HOUR_MS);
            self.used.retain(|_, used| used.until_ms > ended_ms);
            self.statements.drop_ended(entry.time_ms);
        }
        self.time_ms = self.time_ms.max(entry.time_ms);
        if self.days.back().is_none_or(|(_, ms)| ms / DAY_MS < self.time_ms / DAY_MS) {
            self.days.push_back((entry.index, self.time_ms));
        }
    }

    /// Forgets the names of each day whose first entry has lost its fields at the retention limit.
    ///
    /// This goes through the whole state, which is why it takes a day at a time.
    pub(super) fn forget_expired(&mut self, entry: &Entry, kept_from: u64) {
        let is_expired = |(first, ms): &&Dated| {
            *first < kept_from && ms.saturating_add(FIELDS_KEEP_MS) <= entry.time_ms
        };
        let count = self.days.iter().take_while(is_expired).count();
        self.days.drain(..count);
        if let Some(&first_kept) = self.days.front().filter(|_| count > 0) {
            self.forget_before(first_kept);
        }
    }

    /// Stops expecting the fields that may have expired by the time they were fetched, at `now_ms`.
    ///
    /// The entry that records this can be later than the checkpoint. Returns the first entry of
    /// the days that must still have their fields.
    pub(crate) fn excuse_expiring(&mut self, now_ms: WallMs) -> u64 {
        // The day covers wrong clocks and a long download.
        let is_young = |ms: WallMs| ms.saturating_add(FIELDS_KEEP_MS - DAY_MS) > now_ms;
        self.withheld.retain(|_, ms| is_young(*ms));
        let young = self.days.iter().find(|(_, ms)| is_young(*ms));
        young.map_or(u64::MAX, |(first, _)| *first)
    }

    fn forget_before(&mut self, (kept, kept_ms): Dated) {
        self.accounts.forget_before(kept);
        self.chats.forget_before(kept);
        self.devices.forget_before((kept, kept_ms));
        self.chat_homes.forget_before(kept);
        forget_freezes(self.deletions.forget_before(kept), kept_ms);
        self.budgets.forget_before((kept, kept_ms));
        self.governance.forget_before(kept);
        self.tally.alarms.forget_before(kept_ms);
        self.shares.values_mut().filter(|s| s.named < kept).for_each(|share| share.chat = None);
        for keys in self.stored.values_mut() {
            let newest_ms = keys.extract_if(.., |key| key.entry < kept).map(|_| kept_ms).max();
            self.unknown_stores_ms = self.unknown_stores_ms.max(newest_ms);
        }
        self.stored.retain(|_, keys| !keys.is_empty());
        self.holds.retain(|_, end_ms| *end_ms >= kept_ms.saturating_add(HOLD_MS));
        self.orders.values_mut().for_each(|order| order.forget_before(kept_ms));
        forget_freezes(&mut self.freeze_events, kept_ms);
    }
}

/// Drops the freezes of single chats that ended before `kept_ms`. The custodian keeps the others.
fn forget_freezes(events: &mut Vec<FreezeEvent>, kept_ms: WallMs) {
    let mut ended = BTreeSet::new();
    events.reverse();
    events.retain(|event| {
        ended.extend(event.chat.filter(|_| !event.on && event.at_ms < kept_ms));
        event.chat.is_none_or(|chat| !ended.contains(&chat))
    });
    events.reverse();
}
