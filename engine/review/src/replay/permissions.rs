//! Applies what officers decided, at the entry from which it is in effect.
//!
//! A restriction is in effect at once. A permission that waits for cosignatures is in effect from
//! its entry `permission_effective`, and never without one.

use super::Replay;
use super::disclosed_fields::DisclosedFields;
use crate::finding::Code;
use quorate_authz::officers::HOLD_MS;
use quorate_core::types::WallMs;
use quorate_log::{Entry, Hash, LoggedName};

impl Replay {
    /// Applies the permission `proposal`, which has waited until `entry`.
    pub(super) fn end_waiting(&mut self, entry: &Entry, proposal: &Hash) {
        let (decided, checked) = self.governance.end_waiting(entry, proposal);
        if let Err(why) = checked {
            self.find(Code::DecisionUnauthorised, entry, why);
        }
        self.budgets.is_overall_unknown |= decided.is_none();
        if let Some((decided, fields)) = decided {
            self.change_budgets(&decided, entry.time_ms);
            self.take_effect(
                &Entry { index: entry.index, time_ms: entry.time_ms, ..decided },
                &fields,
            );
        }
    }

    /// Applies a decision to freezes, holds, erasures and accounts, at the time of `entry`.
    pub(super) fn take_effect(&mut self, entry: &Entry, fields: &DisclosedFields) {
        let Some(statement) = entry.event.officers() else { return };
        self.settle(entry, statement, fields);
        let hold_end_ms = entry.time_ms.saturating_add(HOLD_MS);
        match (&statement.change, fields.chat(0)) {
            (Some(LoggedName::Hold), chat) => {
                self.holds.extend(chat.map(|chat| (chat, hold_end_ms)));
                self.tally.holds += u64::from(self.period.has(entry.time_ms));
            }
            (Some(LoggedName::EndHold), Some(chat)) => _ = self.holds.insert(chat, entry.time_ms),
            (Some(LoggedName::EndHold), None) => self.holds_unknown_until_ms = hold_end_ms,
            (Some(LoggedName::CancelErasures), _) => self.cancel_erasures(entry, fields),
            _ => {}
        }
        if statement.scope.is_some() {
            self.freeze(entry, fields, false);
        }
    }

    /// Whether the log proves that the chat of a share is under a legal hold.
    pub(super) fn is_held(&self, share: &super::Share, now_ms: WallMs) -> bool {
        let end_ms = share.chat.and_then(|chat| self.holds.get(&chat));
        self.holds_unknown_until_ms <= now_ms && end_ms.is_some_and(|end_ms| now_ms < *end_ms)
    }
}
