//! Decides whether a custodian accepts a numbered statement of an account.
//!
//! | check | not vouched | vouched |
//! |---|---|---|
//! | the account is open, and does not change too often | yes | no |
//! | it fits its [`Room`] | yes | with some excess |
//! | the number of branches is limited | yes | unless peers hold it |
//! | the signers have the right | now | now, or before |
//! | it must have an effect | yes | no |
//! | every signature is needed | now | now, or before |

use super::history::Link;
use super::room::{EXCESS_BYTES_MAX, RENEWALS_BYTES, Room, WEEKLY_BYTES};
use super::state::DAY_MS;
use super::{
    AccountChange, AccountHistory, AccountStatement, AccountStep, CHANGES_PER_MONTH_MAX,
    DEVICE_LIFE_MS_MAX, FORKED_STATEMENTS_MAX, ForkStatus, IdentityContext, IdentityRefusal,
    Intent, Signers, signers,
};
use crate::chain::{STATEMENT_AGE_MS_MAX, SequenceError, Source, Tip, check_date};
use quorate_core::refusal::require;
use quorate_core::types::StatementHash;
use std::collections::BTreeSet;

type Decision<T = ()> = Result<T, IdentityRefusal>;

/// A statement with verified signers, and the account to which it is submitted.
pub(super) struct Submission<'a> {
    pub(super) history: &'a AccountHistory,
    pub(super) statement: &'a AccountStatement,
    pub(super) hash: StatementHash,
    pub(super) signers: &'a Signers,
    pub(super) ctx: &'a IdentityContext<'a>,
}

impl Submission<'_> {
    /// Returns the account with the statement, or the first reason to refuse it.
    pub(super) fn decide(&self) -> Decision<AccountHistory> {
        let before = self.find_predecessor()?;
        let has_room = self.history.fork.len() < FORKED_STATEMENTS_MAX;
        let IdentityContext { now_ms, source, .. } = *self.ctx;
        let may_branch = has_room || source == Source::Held;
        require(before == self.history.tip || may_branch, IdentityRefusal::Outdated)?;
        check_date(self.statement.at_ms, before.at_ms, now_ms, source, false)?;
        let next = if source.is_vouched() { self.accept_vouched() } else { self.accept_now() }?;
        self.check_room(&next)?;
        signers::check_change(self.history, &self.statement.change, self.signers, self.ctx)?;
        Ok(next)
    }

    /// Accepts a statement whose signers have their rights in the present state.
    ///
    /// So a revoked device cannot start a branch before its revocation.
    fn accept_now(&self) -> Decision<AccountHistory> {
        // This custodian may have told its peers that the account is due to close.
        require(self.ctx.now_ms < self.history.closes_ms(), IdentityRefusal::Closed)?;
        self.check_rate()?;
        let checked = self.step_in(self.history).check(&self.statement.change);
        checked.clone().or_else(|refusal| require(self.is_overtaken(), refusal))?;
        require(!self.voids_history(), IdentityRefusal::Outdated)?;
        let next = self.append();
        if checked.is_ok() {
            self.require_effect(&next)?;
        }
        // Two clients that continue the same statement merely race, and the second can sign again.
        if self.ctx.source == Source::Client && next.disputed().any(|d| d.hash == self.hash) {
            let was_forked = self.history.disputed().next().is_some();
            return Err(if was_forked {
                IdentityRefusal::Forked
            } else {
                IdentityRefusal::Outdated
            });
        }
        Ok(next)
    }

    /// Whether a recovery would make statements void that did not merely race with it.
    ///
    /// Its new device cannot read the chain yet, so a sign-in service can name an old tip and date.
    fn voids_history(&self) -> bool {
        let AccountStatement { previous, ref change, .. } = *self.statement;
        // A renewal counts on every branch.
        let is_old = |link: &Link| {
            link.accepted_ms.saturating_add(STATEMENT_AGE_MS_MAX) < self.ctx.now_ms
                && !matches!(link.change, AccountChange::Renew { .. })
        };
        let branch = || self.history.branch(&previous).map(|b| BTreeSet::from_iter(b.hashes()));
        let skips_old = |known: BTreeSet<StatementHash>| {
            self.history.links.iter().any(|link| is_old(link) && !known.contains(&link.tip.hash))
        };
        matches!(change, AccountChange::RecoverWithCode { .. })
            && previous != self.history.tip.hash
            && (self.ctx.source == Source::Client || branch().is_none_or(skips_old))
    }

    /// Whether another custodian may have accepted the statement before its device was revoked.
    ///
    /// A refusal would leave the two with different tips. The device gains nothing: either the
    /// revocation cancels the change, or its other signers could recover the account anyway.
    fn is_overtaken(&self) -> bool {
        use AccountChange::{AddDevice, Announce, Renew};
        let Self { history, statement: AccountStatement { change, .. }, .. } = *self;
        let is_cancelled = match change {
            AddDevice { by: device, .. } | Announce { device, .. } | Renew { device, .. } => {
                history.revoked.contains_key(device)
            }
            _ => false,
        };
        self.ctx.source == Source::Attested
            && (is_cancelled || self.step_in(history).is_signed_by_code())
            && self.step_in(&history.most_permissive()).check(change).is_ok()
    }

    /// Accepts a statement that can have been valid when a quorum vouched for it.
    ///
    /// Others keep it, so a refusal would separate this custodian from them for ever. They may not
    /// have known of a restriction or of another branch.
    fn accept_vouched(&self) -> Decision<AccountHistory> {
        let Self { history, statement, .. } = *self;
        if let Err(refusal) = self.step_in(history).check(&statement.change) {
            let valid_in = |known: &AccountHistory| {
                self.step_in(&known.most_permissive()).check(&statement.change).is_ok()
            };
            let branch = history.branch(&statement.previous);
            require(branch.as_ref().is_some_and(valid_in) || valid_in(history), refusal)?;
        }
        Ok(self.append())
    }

    /// Returns the statement that a new one continues.
    fn find_predecessor(&self) -> Decision<Tip> {
        let Self { history, statement, hash, .. } = *self;
        let (number, have) = (statement.number, history.tip.number);
        if history.hashes().any(|known| known == hash) {
            return Err(match history.fork.iter().find(|f| f.hash == hash).map(|f| f.status) {
                Some(ForkStatus::Discarded) => IdentityRefusal::Outdated,
                Some(ForkStatus::Disputed) => IdentityRefusal::Forked,
                _ => SequenceError::AlreadyApplied { number }.into(),
            });
        }
        let mut known = history.links.iter().map(|link| link.tip);
        match known.find(|tip| tip.hash == statement.previous && tip.number + 1 == number) {
            Some(tip) => Ok(tip),
            None if number > have + 1 => Err(SequenceError::Behind { have, got: number }.into()),
            None => Err(IdentityRefusal::Outdated),
        }
    }

    fn changes_within(&self, ms: u64) -> impl Iterator<Item = &AccountChange> {
        self.history.changes_after(self.statement.at_ms.saturating_sub(ms))
    }

    /// Whether the owner can recover, keep and close the account without this statement.
    fn is_optional(&self) -> bool {
        match self.statement.change {
            AccountChange::Close => false,
            AccountChange::Renew { device, .. } => {
                self.changes_within(DEVICE_LIFE_MS_MAX / 2).any(|c| {
                    c.device() == Some(device) && !matches!(c, AccountChange::Announce { .. })
                })
            }
            ref change => Room::of(change) == Room::Changes,
        }
    }

    fn check_rate(&self) -> Decision {
        let recent = self.changes_within(30 * DAY_MS).filter(|c| Room::of(c) == Room::Changes);
        // A thief cannot use up the second half.
        let halves = 1 + usize::from(self.step_in(self.history).is_signed_by_code());
        let is_rare = recent.count() < halves * CHANGES_PER_MONTH_MAX;
        require(is_rare || !self.is_optional(), IdentityRefusal::TooOften)
    }

    /// Requires that the statement was paid for in advance, or fits its room.
    fn check_room(&self, next: &AccountHistory) -> Decision {
        let is_paid = match self.statement.change {
            AccountChange::Close => self.history.closed_ms.is_none() && next.closed_ms.is_some(),
            AccountChange::Announce { intent: Intent::Close, code: None, .. } => {
                self.history.links.iter().all(|link| link.change != self.statement.change)
            }
            _ => false,
        };
        let room = Room::of(&self.statement.change);
        let reserved = if self.is_optional() { RENEWALS_BYTES } else { 0 };
        if is_paid || room.used(next) + reserved <= room.capacity() {
            return Ok(());
        }
        let excess = Room::ALL.map(|room| room.used(next).saturating_sub(room.capacity()));
        let fits = excess.iter().sum::<usize>() <= EXCESS_BYTES_MAX;
        let is_vouched = self.ctx.source.is_vouched();
        require(fits && (is_vouched || room == Room::AnnouncedWithCode), IdentityRefusal::Full)?;
        let weeks = room.used(next).saturating_sub(room.capacity()).div_ceil(WEEKLY_BYTES) as u64;
        let due_ms = self.history.links[0].tip.at_ms.saturating_add(weeks * 7 * DAY_MS);
        require(is_vouched || due_ms <= self.statement.at_ms, IdentityRefusal::AnnouncedTooOften)
    }

    /// Returns the check of the signers' rights in the state of `known`.
    fn step_in<'a>(&'a self, known: &'a AccountHistory) -> AccountStep<'a> {
        let Self { signers, statement, ctx, .. } = *self;
        AccountStep { state: known, signers, at_ms: statement.at_ms, ctx }
    }

    /// Refuses a statement that one on another branch overrides.
    fn require_effect(&self, next: &AccountHistory) -> Decision {
        let has_effect = match self.statement.change {
            AccountChange::RecoverBegin { .. } => {
                next.recovery.as_ref().is_some_and(|r| r.statement == self.hash)
            }
            AccountChange::Announce { .. } => {
                next.announced.iter().any(|a| a.statement == self.hash)
            }
            AccountChange::RecoverWithCode { next_code, .. }
            | AccountChange::SetCode { next_code, .. } => next.code == Some(next_code),
            _ => next.tip.hash == self.hash || !next.is_void(&self.hash),
        };
        require(has_effect, IdentityRefusal::Outdated)
    }

    fn append(&self) -> AccountHistory {
        let AccountStatement { number, previous, at_ms, ref change, .. } = *self.statement;
        self.history.with(Link {
            tip: Tip { number, hash: self.hash, at_ms },
            previous: Some(previous),
            change: change.clone(),
            accepted_ms: self.ctx.now_ms,
            recovery_wait_ms: self.ctx.recovery_wait_ms,
            is_discarded: false,
        })
    }
}
