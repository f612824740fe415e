//! Disclosure orders: what a court may ask for, and how a custodian's officers
//! decide on it.
//!
//! ```text
//!  submit ─▶ open ─ approvals ─▶ approved ─ cool-off ─▶ releasable ─▶ executed
//!              │                    │
//!              └─ reject, withdraw, expiry, an approving officer who left ─▶ nothing is released
//! ```
//!
//! An order's id is the hash of its bytes, so it is the same at every custodian. Each custodian
//! decides independently: at least two officers other than the submitter must approve. The status
//! is never stored. It is computed from the decisions and the current roster, so it cannot go
//! stale.

use super::envelope::Envelope;
use super::officers::{
    Context, Decision, OfficerRefusal, Roster, Statement, Subject, Verdict, line, within_life,
};
use crate::officers::{COOL_OFF_MS_MIN, Order, OrderScope};
use quorate_core::crypto::labels;
use quorate_core::refusal::require;
use quorate_core::types::{EpochNo, KeyEpoch, KeyId, OfficerId, OrderId, PROFILE_EPOCH, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const ORDER_LIFE_MS_MAX: u64 = 90 * 24 * 60 * 60 * 1000;
/// Applies even if the roster's quorum is lower.
pub const APPROVALS_MIN: usize = 2;
/// Maximum number of chats, and of accounts, in one order.
pub const SCOPE_MAX: usize = 64;
pub const TEXT_BYTES_MAX: usize = 1024;
pub const RECIPIENT_BYTES_MAX: usize = 2048;
/// The longest period that an epoch is assumed to cover.
pub const EPOCH_RUN_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// The longest delay after which a share still counts from the date in its key's id.
pub const SHARE_LATE_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// How long custodians certainly remember a membership that has ended.
pub const MEMBERSHIP_KNOWN_MS: u64 = 360 * 24 * 60 * 60 * 1000;

pub fn order_id(envelope: &Envelope) -> OrderId {
    OrderId(blake3::derive_key(labels::ORDER_ID, envelope.payload.as_bytes()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum OrderStatus {
    /// Needs `missing` more approvals.
    Open { missing: usize },
    /// Approved, but nothing is released before `until_ms`.
    CoolingOff { until_ms: WallMs },
    /// Shares may be released.
    Releasable,
    /// Shares were released, and more may be until the order expires.
    Executed,
    /// So many officers rejected it that the quorum cannot be reached.
    Rejected,
    /// Withdrawn by its submitter.
    Withdrawn,
    /// Past its expiry date.
    Expired,
    /// Approved, but too few peer custodians have cosigned the approvals.
    Uncosigned,
}

impl OrderStatus {
    /// Returns the name used in output and log entries.
    pub fn name(&self) -> &'static str {
        self.into()
    }

    /// Whether shares may be released.
    pub fn releases(&self) -> bool {
        matches!(self, OrderStatus::Releasable | OrderStatus::Executed)
    }
}

/// One custodian's record of an order. It is never deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderState {
    pub envelope: Envelope,
    pub submitter: OfficerId,
    pub submitted_ms: WallMs,
    /// Nothing is released from then on.
    pub expires_ms: WallMs,
    /// Approvals and the entry time of each.
    pub approvals: BTreeMap<OfficerId, WallMs>,
    /// Officers who rejected the order, with their reasons.
    pub rejections: BTreeMap<OfficerId, String>,
    pub withdrawn_ms: Option<WallMs>,
    /// Log entry of the first release.
    pub executed: Option<u64>,
}

/// Validates a submitted order. The caller must refuse duplicate ids.
pub fn submit(envelope: &Envelope, at: &Context<'_>) -> Result<OrderState, OfficerRefusal> {
    let Statement::Order(order) = Statement::read(envelope)? else {
        return Err(OfficerRefusal::Type("disclosure order"));
    };
    let signed = at.signer(envelope)?;
    if signed != order.submitted_by {
        let (named, signed) = (order.submitted_by.id(), signed.id());
        return Err(OfficerRefusal::NotTheSigner { named, signed });
    }
    check(&order)?;
    within_life(order.expires_ms, ORDER_LIFE_MS_MAX, at)?;
    if !order.scope.has_ended(at.now_ms) {
        let why = "ends in the future, and an order covers only the past; choose an earlier end, or submit it later";
        return Err(OfficerRefusal::Order { what: "scope", why: why.into() });
    }
    Ok(OrderState {
        envelope: envelope.clone(),
        submitter: signed.id(),
        submitted_ms: at.now_ms,
        expires_ms: order.expires_ms,
        approvals: BTreeMap::new(),
        rejections: BTreeMap::new(),
        withdrawn_ms: None,
        executed: None,
    })
}

fn check(order: &Order) -> Result<(), OfficerRefusal> {
    let bad = |what, why: &str| Err(OfficerRefusal::Order { what, why: why.to_owned() });
    for (what, text) in
        [("issuer", &order.issuer), ("legal basis", &order.legal_basis), ("reason", &order.reason)]
    {
        if !line(text, TEXT_BYTES_MAX) {
            return bad(what, "must be 1 to 1024 printable bytes");
        }
    }
    let is_code = |text: &String| text.len() == 2 && text.bytes().all(|b| b.is_ascii_uppercase());
    if !order.country.as_ref().is_none_or(is_code) {
        return bad("country", "must be two capital letters, such as CH");
    }
    let scope = &order.scope;
    if scope.chats.is_empty() && scope.accounts.is_empty() {
        return bad("scope", "names no chat and no account");
    }
    if scope.chats.len() > SCOPE_MAX || scope.accounts.len() > SCOPE_MAX {
        return bad("scope", "names more than 64 chats or accounts; make several orders");
    }
    if scope.chat_range.is_some_and(|(first, last)| first > last || scope.accounts.is_empty()) {
        return bad("scope", "has a range of chats that is empty, or no account for it");
    }
    if scope.from_ms >= scope.to_ms {
        return bad("scope", "ends before it begins");
    }
    match hex::decode(&order.recipient) {
        Ok(key) if (32..=RECIPIENT_BYTES_MAX).contains(&key.len()) => Ok(()),
        _ => bad("recipient", "must be a public key of 32 to 2048 bytes in hex"),
    }
}

impl OrderState {
    pub fn id(&self) -> OrderId {
        order_id(&self.envelope)
    }

    /// Parses the order. Never fails for a state created by [`submit`].
    pub fn order(&self) -> Result<Order, OfficerRefusal> {
        match Statement::read(&self.envelope)? {
            Statement::Order(order) => Ok(order),
            _ => Err(OfficerRefusal::Type("disclosure order")),
        }
    }

    /// Computes the status at `now_ms`.
    ///
    /// The cool-off is the longest of `cool_off_ms`, the roster's setting and [`COOL_OFF_MS_MIN`].
    pub fn status(&self, roster: &Roster, cool_off_ms: u64, now_ms: WallMs) -> OrderStatus {
        if self.withdrawn_ms.is_some() {
            return OrderStatus::Withdrawn;
        }
        if now_ms >= self.expires_ms {
            return OrderStatus::Expired;
        }
        let needed = roster.quorum().max(APPROVALS_MIN);
        let may = roster.count(roster.officers().keys(), Some(&self.submitter));
        let against = roster.count(self.rejections.keys(), Some(&self.submitter));
        if against > 0 && may - against < needed {
            return OrderStatus::Rejected;
        }
        // Only current officers count. The approval that completes the quorum starts the cool-off.
        let mut times: Vec<_> = self
            .approvals
            .iter()
            .filter(|(id, _)| roster.has(id) && **id != self.submitter)
            .map(|(_, at)| *at)
            .collect();
        times.sort_unstable();
        let Some(complete_ms) = times.get(needed - 1) else {
            return OrderStatus::Open { missing: needed - times.len() };
        };
        let set_ms = roster.waits().cool_off_ms.unwrap_or(0);
        let cool_off_ms = cool_off_ms.max(set_ms).max(COOL_OFF_MS_MIN);
        let until_ms = complete_ms.saturating_add(cool_off_ms);
        if now_ms < until_ms {
            return OrderStatus::CoolingOff { until_ms };
        }
        match self.executed {
            None => OrderStatus::Releasable,
            Some(_) => OrderStatus::Executed,
        }
    }

    /// Returns the state after one more decision.
    ///
    /// An officer can replace an approval with a rejection, even after a release, to stop further
    /// releases. A rejection is final.
    pub fn decide(
        &self,
        roster: &Roster,
        d: &Decision,
        at: &Context<'_>,
    ) -> Result<Self, OfficerRefusal> {
        if d.subject != Subject::Order(self.id()) {
            return Err(OfficerRefusal::Unknown(format!("{:?}", d.subject)));
        }
        match self.status(roster, 0, at.now_ms) {
            OrderStatus::Withdrawn => return Err(OfficerRefusal::Closed("withdrawn")),
            OrderStatus::Rejected => return Err(OfficerRefusal::Closed("rejected")),
            OrderStatus::Expired => {
                return Err(OfficerRefusal::Expired {
                    expires_ms: self.expires_ms,
                    now_ms: at.now_ms,
                });
            }
            _ => {}
        }
        let mut next = self.clone();
        if d.verdict == Verdict::Withdraw {
            let (named, signed) = (self.submitter, d.officer);
            require(signed == named, OfficerRefusal::NotTheSigner { named, signed })?;
            next.withdrawn_ms = Some(at.now_ms);
            return Ok(next);
        }
        require(d.officer != self.submitter, OfficerRefusal::Submitter(d.officer))?;
        require(roster.has(&d.officer), OfficerRefusal::NotAnOfficer(d.officer))?;
        require(!self.rejections.contains_key(&d.officer), OfficerRefusal::Twice(d.officer))?;
        if d.verdict == Verdict::Reject {
            next.approvals.remove(&d.officer);
            next.rejections.insert(d.officer, d.reason.clone());
        } else if next.approvals.insert(d.officer, at.now_ms).is_some() {
            return Err(OfficerRefusal::Twice(d.officer));
        }
        Ok(next)
    }
}

/// One key epoch of a chat as a custodian sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredEpoch {
    pub epoch: KeyEpoch,
    pub stored_ms: WallMs,
    pub key: KeyId,
}

/// When a custodian first stored a key of an epoch, and that key. The least one is the first.
pub type FirstStore = (WallMs, KeyId);

/// A key epoch that an order's scope includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScopedEpoch {
    pub epoch: EpochNo,
    pub key: KeyId,
    /// The assumed start: its key's date, or when its first share was stored here.
    pub from_ms: WallMs,
    /// The assumed end: when the next epoch began, at most seven days later.
    pub to_ms: WallMs,
}

/// How long after the next epoch's date an epoch is assumed to take writes.
///
/// The home writes on until custodians have stored the next key, and its clock can be behind.
pub const EPOCH_OVERLAP_MS_MAX: u64 = 15 * 60 * 1000;

/// The dates that are sealed with a key, and with the keys that limit its period.
#[derive(Clone, Copy, Debug)]
pub struct SealedDates {
    pub own_ms: WallMs,
    /// Of the key of its epoch that was stored first.
    pub first_ms: Option<WallMs>,
    /// Of the key of the next epoch that was stored first.
    pub next_ms: Option<WallMs>,
}

/// Like [`in_scope`], for a key that has a date.
///
/// A replacement has the date of its epoch, so the period is right even at a custodian that never
/// had the earlier keys. No other key's date moves the start back: a home that lies about a key
/// gains only that key, which it made.
pub fn dated_in_scope(
    epoch: &StoredEpoch,
    first @ (at, _): FirstStore,
    next: Option<FirstStore>,
    order @ (scope, submitted_ms): (&OrderScope, WallMs),
    sealed: SealedDates,
) -> Option<ScopedEpoch> {
    let Some(number) = epoch.epoch.content().filter(|number| *number != PROFILE_EPOCH) else {
        return in_scope(epoch, first, next, order);
    };
    // The home copies a replacement's date from a row, which an attacker may have changed.
    let date_ms = sealed.own_ms.max(sealed.first_ms.unwrap_or(0));
    // A date can be ahead of the epoch's first records.
    let from_ms = date_ms.min(at);
    let closed_ms = sealed.next_ms.map(|ms| ms.saturating_add(EPOCH_OVERLAP_MS_MAX));
    let ends = next.map(|(stored_ms, _)| stored_ms).into_iter().chain(closed_ms);
    let to_ms = ends.fold(from_ms.saturating_add(EPOCH_RUN_MS_MAX), WallMs::min).max(from_ms + 1);
    // A home that knows the order must not be able to add epochs to it.
    let was_known = at < submitted_ms.max(scope.to_ms);
    let is_covered = was_known && from_ms < scope.to_ms && to_ms > scope.from_ms;
    is_covered.then_some(ScopedEpoch { epoch: number, key: epoch.key, from_ms, to_ms })
}

/// Returns `epoch` with its period, if that overlaps the dates of `scope`.
///
/// This is for a key without a date. The first key of its epoch that was stored here dates it.
/// `next` is the first key of the chat's next epoch, even if it was shredded since. If a share
/// arrived after its successor's, its start is unknown and taken as seven days before that one.
///
/// If the first key arrived after the dates, the ids of that key and of `next` date the epoch. The
/// home chooses these ids, so they count only for a share that was stored before `submitted_ms`, when
/// the order was submitted here. A key that is added to the epoch later cannot change the dates.
pub fn in_scope(
    epoch: &StoredEpoch,
    (at, first_key): FirstStore,
    next: Option<FirstStore>,
    (scope, submitted_ms): (&OrderScope, WallMs),
) -> Option<ScopedEpoch> {
    let number = match epoch.epoch {
        // The profile has no date, and its key opens no message. Each edit is soon followed by a
        // new key, so a much later key belongs to a later edit.
        KeyEpoch::Content(PROFILE_EPOCH) => {
            let (key, from_ms, to_ms) = (epoch.key, scope.from_ms, scope.to_ms);
            let is_in_time = key.made_ms() < to_ms.saturating_add(EPOCH_RUN_MS_MAX);
            return is_in_time.then_some(ScopedEpoch { epoch: PROFILE_EPOCH, key, from_ms, to_ms });
        }
        KeyEpoch::Content(number) => number,
        // Admin keys open only deleted texts, which no order covers.
        KeyEpoch::Admin(_) => return None,
    };
    let longest = at.saturating_add(EPOCH_RUN_MS_MAX);
    let (from_ms, to_ms) = match next.map(|(next_ms, _)| next_ms) {
        None => (at, longest),
        Some(next) if next < at => (next.saturating_sub(EPOCH_RUN_MS_MAX), next),
        Some(next) => (at, next.max(at + 1).min(longest)),
    };
    let made_ms = first_key.made_ms();
    let is_late = from_ms >= scope.to_ms && at.saturating_sub(made_ms) <= SHARE_LATE_MS_MAX;
    let (from_ms, to_ms) = if is_late && epoch.stored_ms < submitted_ms {
        // The successor may be late, too.
        let ended_ms = next.map_or(to_ms, |(_, key)| to_ms.min(key.made_ms().max(made_ms + 1)));
        (made_ms, ended_ms.min(made_ms.saturating_add(EPOCH_RUN_MS_MAX)))
    } else {
        (from_ms, to_ms)
    };
    let overlaps = from_ms < scope.to_ms && to_ms > scope.from_ms;
    overlaps.then_some(ScopedEpoch { epoch: number, key: epoch.key, from_ms, to_ms })
}

#[cfg(test)]
mod tests;
