//! Tracks the disclosure orders in one log, and checks releases against them.
//!
//! `governance` checks that each approval is signed by an officer. An order's status is computed as
//! at a custodian, from the officers of that moment. If pruning hides them, the minimum for any
//! roster applies: two approvals, none by the submitter, and a cool-off of one hour.

use super::disclosed_fields::DisclosedFields;
use crate::words::counted;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{COOL_OFF_MS_MIN, Order, OrderScope, Roster};
use quorate_authz::orders::{
    self, APPROVALS_MIN, OrderStatus, SealedDates, StoredEpoch, dated_in_scope, in_scope,
};
use quorate_core::types::{ChatId, EpochNo, KeyEpoch, KeyId, OfficerId, PROFILE_EPOCH, WallMs};
use quorate_log::{Entry, LoggedName, OfficersStatement};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The progress of an order at one custodian.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderProgress {
    pub received_ms: WallMs,
    /// When a quorum of officers had approved it.
    pub approved_ms: Option<WallMs>,
    /// Time of the first rejection.
    pub refused_ms: Option<WallMs>,
    pub withdrawn_ms: Option<WallMs>,
    /// Time of the first release.
    pub executed_ms: Option<WallMs>,
    /// Current approvals, excluding the submitter's.
    pub approvals: u64,
    /// Number of shares released.
    pub keys: u64,
    /// Released shares whose epochs extend beyond the order's dates.
    pub beyond: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OrderState {
    submitter: Option<OfficerId>,
    /// The chats in scope at submission, or `None` if some are not disclosed.
    chats: Option<BTreeSet<ChatId>>,
    pub(super) approvals: BTreeMap<OfficerId, WallMs>,
    rejections: BTreeMap<OfficerId, String>,
    pub(super) fate: OrderProgress,
    /// Whether the audit had its signed text for the releases. `None` until the first one.
    pub(super) had_text: Option<bool>,
}

impl OrderState {
    pub(super) fn received(
        entry: &Entry,
        statement: &OfficersStatement,
        fields: &DisclosedFields,
    ) -> Self {
        Self {
            submitter: statement.officer,
            chats: fields.chats().collect(),
            approvals: BTreeMap::new(),
            rejections: BTreeMap::new(),
            had_text: None,
            fate: OrderProgress { received_ms: entry.time_ms, ..OrderProgress::default() },
        }
    }

    /// Applies an officer's accepted decision.
    pub(super) fn decided(
        &mut self,
        entry: &Entry,
        statement: &OfficersStatement,
        roster: Option<&Roster>,
    ) {
        let (Some(officer), Some(act)) = (statement.officer, statement.acts.first()) else {
            return;
        };
        let now = Some(entry.time_ms);
        match act {
            // A rejection is final, so this approval is an earlier one that was logged late or again.
            LoggedName::Approve if self.rejections.contains_key(&officer) => {}
            LoggedName::Approve if Some(officer) != self.submitter => {
                self.approvals.insert(officer, entry.time_ms);
                if self.approvals.len() >= roster.map_or(APPROVALS_MIN, Roster::quorum) {
                    self.fate.approved_ms = self.fate.approved_ms.or(now);
                }
            }
            LoggedName::Reject => {
                self.approvals.remove(&officer);
                self.rejections.insert(officer, String::new());
                self.fate.refused_ms = self.fate.refused_ms.or(now);
            }
            LoggedName::Withdraw => self.fate.withdrawn_ms = self.fate.withdrawn_ms.or(now),
            _ => {}
        }
        self.fate.approvals = self.approvals.len() as u64;
    }

    /// Returns the reason if the order is not in force at `now_ms`.
    pub(super) fn refusal(
        &self,
        signed: Option<&Order>,
        roster: Option<&Roster>,
        now_ms: WallMs,
    ) -> Option<String> {
        if self.fate.withdrawn_ms.is_some() {
            return Some("its submitter had withdrawn it".into());
        }
        if signed.is_some_and(|order| now_ms >= order.expires_ms) {
            return Some("it had expired".into());
        }
        if signed.is_some_and(|order| !order.scope.has_ended(self.fate.received_ms)) {
            return Some("its dates had not ended when it was submitted".into());
        }
        let submitter = signed.map(|order| order.submitted_by.id()).or(self.submitter);
        let status = match roster.zip(submitter) {
            Some((roster, submitter)) => self.as_stored(submitter).status(roster, 0, now_ms),
            None => self.status_with_any_roster(now_ms),
        };
        match status {
            _ if status.releases() => None,
            OrderStatus::Open { missing } => {
                Some(format!("the officers' quorum lacked {}", counted(missing, "approval")))
            }
            OrderStatus::CoolingOff { .. } => Some("its cool-off was not over".into()),
            _ => Some(format!("it was {}", status.name())),
        }
    }

    /// Returns the votes as a custodian stores them. The status does not depend on the text.
    fn as_stored(&self, submitter: OfficerId) -> orders::OrderState {
        orders::OrderState {
            envelope: Envelope { payload: String::new(), signatures: Vec::new() },
            submitter,
            submitted_ms: self.fate.received_ms,
            expires_ms: WallMs::MAX,
            approvals: self.approvals.clone(),
            rejections: self.rejections.clone(),
            withdrawn_ms: self.fate.withdrawn_ms,
            executed: None,
        }
    }

    fn status_with_any_roster(&self, now_ms: WallMs) -> OrderStatus {
        let mut times: Vec<WallMs> = self.approvals.values().copied().collect();
        times.sort_unstable();
        match times.get(APPROVALS_MIN - 1).map(|ms| ms.saturating_add(COOL_OFF_MS_MIN)) {
            None => OrderStatus::Open { missing: APPROVALS_MIN - times.len() },
            Some(until_ms) if now_ms < until_ms => OrderStatus::CoolingOff { until_ms },
            Some(_) => OrderStatus::Releasable,
        }
    }

    pub(super) fn forget_before(&mut self, kept_ms: WallMs) {
        self.chats.take_if(|_| self.fate.received_ms < kept_ms);
    }

    pub(super) fn excludes(&self, chat: &ChatId) -> bool {
        self.chats.as_ref().is_some_and(|all| !all.contains(chat))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct StoredKey {
    pub(super) key: KeyId,
    /// The entry that stored it.
    pub(super) entry: u64,
    /// The home's number in the replay.
    pub(super) home: u16,
    pub(super) epoch: KeyEpoch,
    pub(super) at_ms: WallMs,
    /// The home abandoned the key before its epoch opened.
    pub(super) abandoned: bool,
}

/// How an epoch relates to an order's dates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DateMatch {
    /// In scope. With `beyond`, the epoch also covers time outside the order.
    Overlaps { beyond: bool },
    /// Out of scope.
    Outside,
}

/// Compares the epoch of `key` with an order's dates. `stored` lists the chat's shares.
///
/// As at a custodian, only keys of the same home date an epoch. `order` has the order's scope, and
/// the time of its submission. `date_of` returns the date in a key's terms.
pub(super) fn dates(
    stored: &[StoredKey],
    key: &KeyId,
    order @ (scope, _): (&OrderScope, WallMs),
    date_of: &dyn Fn(KeyId) -> Option<WallMs>,
) -> DateMatch {
    let Some(&StoredKey { key, home, epoch, at_ms, .. }) = stored.iter().find(|s| s.key == *key)
    else {
        return DateMatch::Outside;
    };
    let first_store = |from: EpochNo| {
        let of_home = stored.iter().filter(|s| s.home == home && !s.abandoned);
        // The profile's epoch follows no other.
        let epochs = Some(from)..=Some(from.max(PROFILE_EPOCH - 1));
        let later = of_home.filter(|s| epochs.contains(&s.epoch.content()));
        later.map(|s| (s.epoch, (s.at_ms, s.key))).min().map(|(_, first)| first)
    };
    let scoped = epoch.content().and_then(|number| {
        let own = StoredEpoch { epoch, stored_ms: at_ms, key };
        let next = number.checked_add(1).and_then(first_store);
        let first = first_store(number)?;
        let Some(own_ms) = date_of(key) else { return in_scope(&own, first, next, order) };
        let (first_ms, next_ms) = (date_of(first.1), next.and_then(|(_, key)| date_of(key)));
        dated_in_scope(&own, first, next, order, SealedDates { own_ms, first_ms, next_ms })
    });
    scoped.map_or(DateMatch::Outside, |e| DateMatch::Overlaps {
        beyond: e.from_ms < scope.from_ms || e.to_ms > scope.to_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_authz::officers::testkit as kit;

    /// Judges keys that have no date.
    fn dates(stored: &[StoredKey], key: &KeyId, order: (&OrderScope, WallMs)) -> DateMatch {
        super::dates(stored, key, order, &|_| None)
    }

    #[test]
    fn an_order_whose_dates_had_not_ended_is_never_in_force() {
        let end_ms = 1_000;
        let mut order = Order {
            issuer: "a court".into(),
            legal_basis: "file 1".into(),
            country: None,
            basis_kind: None,
            document_hash: quorate_authz::officers::DocumentHash([1; 32]),
            scope: OrderScope {
                chats: [].into(),
                accounts: [].into(),
                chat_range: None,
                from_ms: 0,
                to_ms: end_ms,
            },
            reason: "served".into(),
            submitted_by: quorate_authz::officers::OfficerKey(kit::key(3).public()),
            expires_ms: WallMs::MAX,
            recipient: String::new(),
        };
        let state = OrderState {
            submitter: None,
            chats: None,
            approvals: [1, 2].map(|n| (kit::id(n), end_ms)).into(),
            rejections: BTreeMap::new(),
            had_text: None,
            fate: OrderProgress { received_ms: end_ms, ..OrderProgress::default() },
        };
        let now_ms = end_ms + 2 * COOL_OFF_MS_MIN;
        assert_eq!(state.refusal(Some(&order), None, now_ms), None);
        order.scope.to_ms += COOL_OFF_MS_MIN;
        assert!(state.refusal(Some(&order), None, now_ms).unwrap().contains("had not ended"));
    }

    #[test]
    fn a_late_share_is_in_scope_only_if_it_was_stored_before_the_order() {
        let key = KeyId((5u128 << 80).to_be_bytes());
        let epoch = KeyEpoch::Content(1);
        let stored = [StoredKey { key, entry: 0, home: 0, epoch, at_ms: 20, abandoned: false }];
        let scope = OrderScope {
            chats: [].into(),
            accounts: [].into(),
            chat_range: None,
            from_ms: 0,
            to_ms: 9,
        };
        assert_eq!(dates(&stored, &key, (&scope, 21)), DateMatch::Overlaps { beyond: true });
        assert_eq!(dates(&stored, &key, (&scope, 20)), DateMatch::Outside);
    }

    #[test]
    fn only_a_key_of_the_same_home_ends_an_epoch() {
        let stored = |number: u8, home| StoredKey {
            key: KeyId([number; 16]),
            entry: 0,
            home,
            epoch: KeyEpoch::Content(number.into()),
            at_ms: number.into(),
            abandoned: false,
        };
        let scope = OrderScope {
            chats: [].into(),
            accounts: [].into(),
            chat_range: None,
            from_ms: 0,
            to_ms: 9,
        };
        let with_next =
            |home| dates(&[stored(1, 0), stored(2, home)], &KeyId([1; 16]), (&scope, 9));
        assert_eq!(with_next(0), DateMatch::Overlaps { beyond: false });
        assert_eq!(with_next(1), DateMatch::Overlaps { beyond: true });

        // An order covers the profile's key unless that is much later. It ends no epoch.
        let profile = |n| StoredKey { epoch: KeyEpoch::Content(PROFILE_EPOCH), ..stored(n, 0) };
        let of = |n| dates(&[stored(1, 0), profile(0), profile(99)], &KeyId([n; 16]), (&scope, 9));
        assert_eq!(of(1), DateMatch::Overlaps { beyond: true });
        assert_ne!(of(0), DateMatch::Outside);
        assert_eq!(of(99), DateMatch::Outside);
    }
}
