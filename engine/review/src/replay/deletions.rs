//! Checks that each destroyed share had a cause, and finds shares that should be gone.

use super::disclosed_fields::DisclosedFields;
use super::evidence::Evidence;
use super::{Replay, ReplayedLogs, Share, tally::DAY_MS};
use crate::finding::{Code, Findings};
use crate::words::{counted, of_home, time};
use quorate_authz::deletion::Mandate;
use quorate_core::types::{KeyId, WallMs};
use quorate_log::{Entry, EntryKind, FIELDS_KEEP_MS, KeyLine, KeyOutcome, LoggedName};
use quorate_protocol::erasure::{ABANDON_MS_MAX, ERASE_DELAY_MS};
use std::collections::BTreeMap;

/// A deletion may wait a day each for the write margin, the home's voters and the successor.
pub(crate) const OVERDUE_MS: u64 = 4 * DAY_MS;

impl Replay {
    pub(super) fn erase(&mut self, entry: &Entry, cause: &LoggedName, fields: &DisclosedFields) {
        let hash = entry.event.authority().filter(|_| *cause != LoggedName::AccountsClosed);
        let statement = match hash.map(|hash| self.signed_deletion(entry, hash.0).0) {
            None | Some(Evidence::Unavailable) => None,
            Some(Evidence::Valid(proven))
                if self.allows_erasure((entry, fields), &cause.to_string(), &proven) =>
            {
                Some(proven)
            }
            // A share that is due anyway is destroyed whatever statement the home shows.
            Some(Evidence::Valid(_) | Evidence::Invalid(_)) => return self.destroy_due(entry),
        };
        let signer = fields.account(0).zip(fields.device(0)).zip(fields.chat(0));
        let has_cause = match (cause, signer) {
            (LoggedName::AccountsClosed, _) => {
                fields.chat(0).is_none_or(|chat| self.chats.may_be_orphaned(&chat))
            }
            _ if entry.event.authority().is_none()
                || entry.accounts.is_empty()
                || entry.devices.is_empty() =>
            {
                false
            }
            (_, Some(((account, device), chat))) => {
                // Which rights it had at the statement's date is not checked.
                self.chats.may_have_joined(&chat, &account)
                    && (self.accounts.is_unknown(&account)
                        || self.accounts.knows(&account, &device))
            }
            // The fields have been erased.
            (_, None) => true,
        };
        let own_chat = |line: &KeyLine| {
            let stored = self.shares.get(&line.key).and_then(|share| share.chat);
            stored.zip(fields.chat(0)).is_none_or(|(stored, named)| stored == named)
        };
        if !has_cause || !erased_lines(entry).all(own_chat) {
            return self.destroy_due(entry);
        }
        for line in entry.keys.iter().filter(|line| line.outcome == KeyOutcome::ErasureBudget) {
            if let Some(share) = self.shares.get_mut(&line.key) {
                (share.is_cancelled, share.is_over_budget) = (false, true);
            }
        }
        // After a year, the entry that stored a share no longer shows its chat.
        for line in erased_lines(entry) {
            if let Some(share) = self.shares.get_mut(&line.key) {
                (share.chat, share.named) = (share.chat.or(fields.chat(0)), entry.index);
            }
        }
        if erased_lines(entry).next().is_some()
            && entry.event.authority().is_some_and(|id| self.tally.deletions_seen.insert(id))
            && self.period.has(entry.time_ms)
        {
            self.tally.deletions.extend(entry.event.authority());
        }
        self.erase_lines(
            (entry, fields),
            statement.as_ref().map(|proven| &proven.statement),
            matches!(cause, LoggedName::Clear | LoggedName::Chat | LoggedName::AccountsClosed),
        );
    }

    /// Adds one finding for each home whose keys did not fit their chat's timer.
    pub(super) fn find_timer_mismatches(&self, found: &mut Findings) {
        for (home, name) in (0..=u16::MAX).zip(&self.homes) {
            let refused = self.timer_mismatches.values().filter(|(of, _)| *of == home);
            if let Some(newest) = refused.clone().map(|(_, entry)| *entry).max() {
                let keys = counted(refused.count(), "key");
                let what = format!(
                    "refused {keys} of home {name}: the expiry did not fit the chat's timer"
                );
                found.add(Code::TimerMismatch, &self.name, vec![newest], what);
            }
        }
    }

    /// Applies an entry with a valid cause. If it `ends_epochs`, keys need no successor.
    fn erase_lines(
        &mut self,
        (entry, fields): (&Entry, &DisclosedFields),
        statement: Option<&Mandate>,
        ends_epochs: bool,
    ) {
        for line in erased_lines(entry) {
            if statement.is_some_and(|statement| !self.covers(statement, line, fields)) {
                self.check_destruction(entry, line);
                continue;
            }
            let at_once = ends_epochs || self.has_successor(line);
            let home = self.shares.get(&line.key).map(|share| share.home);
            let home = home.unwrap_or_else(|| self.home(entry));
            self.deleted.entry(line.key).or_insert((entry.time_ms, home));
            if let Some(share) = self.shares.get_mut(&line.key) {
                let due_ms = entry.time_ms.saturating_add(if at_once { 0 } else { ERASE_DELAY_MS });
                (share.erased, share.is_cancelled) = (true, false);
                if share.due_ms.is_none_or(|known| due_ms < known) {
                    (share.due_ms, share.lacks_successor) = (Some(due_ms), !at_once);
                }
            }
            // In order, so that two keys of one entry cannot be each other's successor.
            self.check_destruction(entry, line);
        }
        self.destroy(entry);
    }

    /// Excuses the shares whose erasure was pending. If a chat is unknown, it may be the one meant.
    pub(super) fn cancel_erasures(&mut self, entry: &Entry, fields: &DisclosedFields) {
        let (home, chat) = (entry.home.is_some().then(|| self.home(entry)), fields.chat(0));
        for (key, share) in self
            .shares
            .iter_mut()
            .filter(|(_, s)| (s.erased || s.is_over_budget) && s.destroyed.is_none())
        {
            let is_of_chat = share.chat.zip(chat).is_none_or(|(own, named)| own == named);
            if home.map_or(is_of_chat, |home| home == share.home) {
                (share.erased, share.lacks_successor) = (false, false);
                (share.is_cancelled, share.is_over_budget) = (true, false);
                self.deleted.remove(key);
            }
        }
    }

    fn has_successor(&self, line: &KeyLine) -> bool {
        let Some(next) = line.successor.filter(|next| *next != line.key) else { return false };
        // A custodian that a move replaces gets no share of a successor.
        if self.governance.moves.iter().any(|((from, to), receivers)| {
            from != to && receivers.iter().all(|id| id.as_str() != self.name)
        }) {
            return true;
        }
        let (Some(old), Some(new)) = (self.shares.get(&line.key), self.shares.get(&next)) else {
            return self.from > 0;
        };
        (new.home, new.epoch, new.destroyed, new.erased) == (old.home, old.epoch, None, false)
            && new.chat.zip(old.chat).is_none_or(|(new, old)| new == old)
    }

    /// Applies an entry that brings no cause of its own.
    pub(super) fn destroy_due(&mut self, entry: &Entry) {
        entry.keys.iter().for_each(|line| self.check_destruction(entry, line));
        self.destroy(entry);
    }

    fn check_destruction(&mut self, entry: &Entry, line: &KeyLine) {
        let share = self.shares.get(&line.key).filter(|_| line.outcome == KeyOutcome::Destroyed);
        let Some(share) = share else { return };
        self.tally.erased += u64::from(share.erased && self.period.has(entry.time_ms));
        let early = share.due_ms.is_none_or(|due_ms| entry.time_ms < due_ms);
        let (code, how) = match entry.kind() {
            _ if self.is_held(share, entry.time_ms) => {
                (Code::DestroyedWithoutCause, "during a legal hold")
            }
            EntryKind::Abandon
                if entry.time_ms <= share.stored_ms.saturating_add(ABANDON_MS_MAX) =>
            {
                return;
            }
            EntryKind::Abandon => {
                (Code::DestroyedWithoutCause, "as unused, over an hour after it was stored")
            }
            _ if early && share.lacks_successor => (
                Code::DestroyedWithoutCause,
                "without a successor, before the delay of a day had passed",
            ),
            _ if early => (
                Code::DestroyedWithoutCause,
                "without a member's signed deletion or a passed expiry",
            ),
            _ if self.is_frozen(share) => (Code::DestroyedWithoutCause, "during a freeze"),
            _ if share.lacks_successor => (
                Code::DestroyedWithoutSuccessor,
                "after a day in which no share of a new key arrived",
            ),
            _ => return,
        };
        let (key, home) = (line.key, of_home(self.home_of(share)));
        self.find(code, entry, format!("the share of key {key}{home} was destroyed {how}"));
    }

    /// Returns the end of a share's legal hold. If its chat is unknown, any hold may cover it.
    pub(super) fn held_until(&self, share: &Share) -> Option<WallMs> {
        match share.chat {
            Some(chat) => self.holds.get(&chat).copied(),
            None => self.holds.values().max().copied(),
        }
    }

    fn is_frozen(&self, share: &Share) -> bool {
        self.frozen_all || share.chat.is_some_and(|chat| self.frozen.contains(&chat))
    }

    /// Accepts the erasure of disclosed fields that have reached the retention limit.
    pub(super) fn expire_fields(&mut self, entry: &Entry, kept_from: u64) {
        let is_young = |(index, time_ms): &(&u64, &WallMs)| {
            self.capped_ms(**index, **time_ms).saturating_add(FIELDS_KEEP_MS) > entry.time_ms
        };
        let young = self.withheld.range(..kept_from).find(is_young);
        let end = young.map_or(kept_from, |(index, _)| *index);
        self.withheld = self.withheld.split_off(&end);
    }
}

fn erased_lines(entry: &Entry) -> impl Iterator<Item = &KeyLine> {
    let erased =
        |line: &&KeyLine| matches!(line.outcome, KeyOutcome::Destroyed | KeyOutcome::Scheduled);
    entry.keys.iter().filter(erased)
}

/// Reports shares that are still held long after their expiry, or after any log shows their deletion.
///
/// A legal hold or a cancellation excuses a custodian. A freeze does not, because it needs no officers.
pub(crate) fn find_overdue(logs: &ReplayedLogs<'_>, now_ms: WallMs, found: &mut Findings) {
    let mut deleted = BTreeMap::<_, WallMs>::new();
    for (log, _) in logs.values() {
        for (key, (at_ms, home)) in &log.deleted {
            let first = deleted.entry((log.home_at(*home), *key)).or_insert(*at_ms);
            *first = (*at_ms).min(*first);
        }
    }
    for (custodian, (log, _)) in logs {
        let now_ms = log.judged_ms(now_ms);
        let overdue = |(key, share): (&KeyId, &Share)| {
            let deleted_ms = deleted.get(&(log.home_of(share), *key)).copied();
            let since_ms = deleted_ms.into_iter().chain(share.due_ms).min()?;
            let held_until = log.held_until(share);
            let limit_ms = since_ms.max(held_until.unwrap_or(0)).saturating_add(OVERDUE_MS);
            (share.destroyed.is_none() && !share.is_cancelled && limit_ms < now_ms)
                .then_some((since_ms, *key))
        };
        for home in &log.homes {
            let keys: Vec<_> = log.shares_of(home).filter_map(overdue).collect();
            let Some((since_ms, key)) = keys.iter().min() else { continue };
            let (shares, since) = (counted(keys.len(), "share"), time(*since_ms));
            let what = format!(
                "it still holds {shares} of deleted or expired keys (home {home}, oldest: {key}, since {since})"
            );
            found.add_about(Code::DeletionOverdue, custodian.as_str(), &keys, what);
        }
    }
}
