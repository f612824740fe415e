//! Follows a log whose officers have set its time back.

use super::Replay;
use crate::finding::Code;
use quorate_authz::officers::{Action, HOLD_MS};
use quorate_core::types::WallMs;
use quorate_log::{Entry, Hash};
use quorate_protocol::erasure::{DELETION_EVIDENCE_MS, ERASE_DELAY_MS};
use serde::{Deserialize, Serialize};

/// An entry that lowered the time. Its cosignatures have yet to be checked.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SetBack {
    pub(crate) entry: u64,
    pub(crate) time_ms: WallMs,
    /// The entry of the officers' decision, or the last pruned one.
    pub(crate) decided: u64,
    pub(crate) note: String,
    pub(crate) witnesses_min: usize,
}

impl Replay {
    pub(super) fn set_time_back(&mut self, entry: &Entry, proposal: &Hash, note: &str) {
        let (decided, mut checked) = self.governance.end_waiting(entry, proposal);
        // Otherwise a custodian could keep a decision and its cosignatures for later.
        let expected = Action::SetTimeBack { from_ms: self.time_ms };
        if let Some((decided, _)) = &decided
            && (decided.time_ms != self.time_ms
                || self.governance.proposal_of(decided).and_then(|(_, act)| act) != Some(&expected))
        {
            checked = Err("the officers decided something else, or at another time".into());
        }
        if let Err(why) = checked {
            self.find(Code::LogBackdated, entry, format!("the time was set back, but {why}"));
        }
        let decided = decided.map_or(self.from.saturating_sub(1), |(decided, _)| decided.index);
        let (entry, time_ms) = (entry.index, entry.time_ms);
        let (note, witnesses_min) = (note.to_owned(), self.governance.witnesses_min());
        self.set_backs.push(SetBack { entry, time_ms, decided, note, witnesses_min });
        self.cap_dates(time_ms);
    }

    /// Returns an entry's time, or the earlier one that the log was later set back to.
    pub(crate) fn capped_ms(&self, entry: u64, time_ms: WallMs) -> WallMs {
        let later = self.set_backs.iter().filter(|set_back| entry < set_back.entry);
        later.map(|set_back| set_back.time_ms).fold(time_ms, WallMs::min)
    }

    /// Caps the dates that later entries are checked against, as the custodian does.
    fn cap_dates(&mut self, to_ms: WallMs) {
        let end = |ms: &mut WallMs, life_ms| *ms = (*ms).min(to_ms.saturating_add(life_ms));
        let cap = |ms: &mut WallMs| end(ms, 0);
        // A hold that is over by the false time may be one that officers have ended.
        self.holds.values_mut().filter(|ms| **ms <= self.time_ms).for_each(cap);
        self.time_ms = to_ms;
        self.days.iter_mut().for_each(|(_, ms)| cap(ms));
        self.used.values_mut().for_each(|used| end(&mut used.until_ms, DELETION_EVIDENCE_MS));
        for share in self.shares.values_mut() {
            cap(&mut share.stored_ms);
            if let (true, Some(due_ms)) = (share.erased, &mut share.due_ms) {
                end(due_ms, ERASE_DELAY_MS);
            }
        }
        self.stored.values_mut().flatten().for_each(|key| cap(&mut key.at_ms));
        self.holds.values_mut().for_each(|ms| end(ms, HOLD_MS));
        self.orders.values_mut().flat_map(|order| order.approvals.values_mut()).for_each(cap);
        self.deleted.values_mut().for_each(|(ms, _)| cap(ms));
        self.freeze_events.iter_mut().for_each(|event| cap(&mut event.at_ms));
        self.registers.iter_mut().for_each(|record| cap(&mut record.time_ms));
        self.takeovers.iter_mut().for_each(|record| cap(&mut record.time_ms));
        self.accounts.cap_dates(to_ms);
        self.budgets.cap_dates(to_ms);
    }
}
