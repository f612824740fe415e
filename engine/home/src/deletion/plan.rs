//! Determines what a deletion removes, and which epochs its statement must name.
//!
//! Raft logs can hold copies of a message under other keys. For example, a write is encrypted in
//! epoch 4 and refused, and its retry is stored in epoch 5. So a deletion also covers the epochs of
//! a message's former and refused revisions, and recent *stained* epochs. An epoch is stained if
//! the home refused a write under its key, or if the raft term changed while it was open.

use super::dependents::Dependents;
use super::read::rekey;
use super::stalled::stalled_epochs;

use crate::dates::OpenDates;
use crate::limits::{
    COMMAND_BYTES_MAX, DELETED_AT_ONCE_MAX, EPOCH_AGE_MS_MAX, EXTRA_EPOCHS_MAX, IDEMPOTENCY_MS_MAX,
};
use crate::moderation::keeps_removed;
use crate::objects::ObjectRef;
use crate::read;
use crate::rows::table::CLOSURES;
use crate::rows::{ChatRow, ClearedRow, KvResult, RecordHeader, has_level_4, table};
use crate::view::{hidden_range, hides};
use quorate_authz::deletion::pending::{FOREIGN_PER_DAY_MAX, PENDING_MS};
use quorate_authz::deletion::{DELETION_EPOCHS_MAX, Deletion, DeletionScope};
use quorate_authz::membership::ChatKind;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{
    AccountId, BlobId, ChatId, Dates, EpochNo, KeyEpoch, MessageId, PROFILE_EPOCH, Round, WallMs,
};
use std::collections::BTreeSet;
use std::ops::Range;

/// Records held in memory at a time.
const STEP: usize = 64;
/// Earlier epochs with removals that are searched for stains.
const STAIN_SEARCH_MAX: usize = 256;

/// What an account wants to delete.
#[derive(Clone, Debug)]
pub struct Selection {
    pub chat: ChatId,
    pub account: AccountId,
    pub what: DeletionScope,
    /// First and last message of each range.
    pub ranges: Vec<(MessageId, MessageId)>,
    pub objects: Vec<BlobId>,
    /// For `own`: the statement names no epoch.
    pub hide_only: bool,
    /// The messages' files stay, unless `objects` has them.
    pub keep_files: bool,
    /// The dates that the statement opens, beside those that are recent at `now_ms`.
    pub old: Option<Dates>,
    pub now_ms: WallMs,
    /// The epochs that a signed statement names. `None` if the plan is made before the signature.
    pub signed_epochs: Option<BTreeSet<EpochNo>>,
}

impl Selection {
    fn is_old(&self, at_ms: WallMs) -> bool {
        self.now_ms.saturating_sub(at_ms) > PENDING_MS
    }

    /// Returns the date of an epoch's key, if the statement does not open it.
    fn closed_date(&self, kv: &dyn KvRead, epoch: EpochNo) -> KvResult<Option<WallMs>> {
        let dates = OpenDates::new(self.now_ms, self.old);
        Ok(read::epoch(kv, &self.chat, epoch)?.and_then(|row| dates.closed_ms(&row.terms)))
    }

    /// Returns the first epoch that the account may read, or 0 if it is no member.
    pub(crate) fn first_epoch(&self, kv: &dyn KvRead) -> KvResult<EpochNo> {
        let member = read::member(kv, &self.chat, &self.account)?;
        member.map_or(Ok(0), |m| read::first_epoch(kv, &self.chat, m.reads.start(), m.since_ms))
    }
}

impl From<&Deletion> for Selection {
    fn from(d: &Deletion) -> Self {
        let (ranges, objects) = (d.ranges().collect(), d.objects.clone());
        let Deletion { chat, account, what, old, at_ms: now_ms, .. } = *d;
        let (hide_only, signed_epochs) = (d.only_hides(), None);
        Self {
            chat,
            account,
            what,
            ranges,
            objects,
            hide_only,
            keep_files: false,
            old,
            now_ms,
            signed_epochs,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The messages that go for everyone.
    pub messages: Vec<MessageId>,
    /// The ciphertext of `messages`, in bytes.
    pub bytes: usize,
    /// For `me`: the ranges that leave the account's view.
    pub hidden: Vec<(MessageId, MessageId)>,
    /// For `me`: the ranges that the account or its partner hid earlier, and that this one spans.
    pub spanned: usize,
    /// For `me`: other members may still see some of the messages.
    pub kept_by_others: bool,
    /// For `me` in a dialogue: the recent epochs of all messages that it hides.
    ///
    /// The signer must not learn what the partner has hidden. So such a statement names no epoch,
    /// and these wait for a new key whether or not anything in them is destroyed.
    pub secret_epochs: Option<BTreeSet<EpochNo>>,
    /// How many of the messages and objects other accounts wrote.
    pub foreign: usize,
    /// How many of them are older than a day. For `me`, the first hidden ones count, too.
    pub old: usize,
    /// For a `clear` that was pending: where it ends, and how many later messages are deleted.
    pub clears: Option<(ClearedRow, u64)>,
    /// The epochs that the statement must name.
    pub epochs: BTreeSet<EpochNo>,
    /// The same epochs, each with the round to name. That is 0 if its key can stay.
    pub rounds: Vec<(EpochNo, Round)>,
    /// The dates of the keys to replace that [`Selection::old`] lacks. `rekey` leaves those out.
    pub needs_ms: Vec<WallMs>,
    /// The account wrote all of it, and some during an earlier membership. `anyone` is refused.
    pub needs_own: bool,
    /// Epochs with the content whose keys the statement need not open. They wait for a later one.
    pub out_of_reach: BTreeSet<EpochNo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("nothing to delete")]
    NotFound,
    #[error(
        "one statement can delete {DELETED_AT_ONCE_MAX} messages or hidden ranges in {DELETION_EPOCHS_MAX} key epochs at most, and {} MiB of your own texts in a group or channel; delete fewer at a time",
        COMMAND_BYTES_MAX >> 20
    )]
    TooLarge,
}

/// Who else can read the messages that an account deletes for itself.
///
/// Such a deletion always hides the messages from the account. It also destroys a message, but only
/// if nobody else can ever read it again: one account must not take a message from another.
#[derive(Clone, Copy, Debug)]
enum OtherReaders {
    /// A group or channel. Even if all members have hidden a message, others can join later.
    FutureMembers,
    /// The other person of a dialogue, who reads every message that they have not hidden.
    Partner(AccountId),
    /// An own chat, or a dialogue whose other person left or closed their account. Nobody can join.
    Nobody,
}

impl OtherReaders {
    fn new(kind: &ChatKind, active_partner: Option<AccountId>) -> Self {
        match (kind.has_fixed_members(), active_partner) {
            (false, _) => Self::FutureMembers,
            (true, Some(partner)) => Self::Partner(partner),
            (true, None) => Self::Nobody,
        }
    }

    /// Returns the first run of `ids` that no other reader sees, and that is therefore destroyed.
    ///
    /// `hidden_by` returns the first and last message of the first range that an account has hidden
    /// and that does not end before `ids`.
    fn first_unseen(
        self,
        ids: Range<MessageId>,
        hidden_by: impl FnOnce(&AccountId) -> KvResult<Option<(MessageId, MessageId)>>,
    ) -> KvResult<Option<Range<MessageId>>> {
        Ok(match self {
            Self::FutureMembers => None,
            Self::Nobody => Some(ids),
            Self::Partner(partner) => match hidden_by(&partner)? {
                // The partner still sees all of these messages.
                None => None,
                Some((first, _)) if first >= ids.end => None,
                // Both have now hidden the messages that are in both ranges.
                Some((first, last)) => Some(first.max(ids.start)..ids.end.min(last + 1)),
            },
        })
    }
}

/// Returns the other member of a dialogue, unless they left or closed their account.
fn active_partner(kv: &dyn KvRead, s: &Selection) -> KvResult<Option<AccountId>> {
    let members = read::members(kv, &s.chat, None, 2)?.into_iter();
    Ok(match members.map(|(account, _)| account).find(|other| *other != s.account) {
        Some(other) if !CLOSURES.is_closed(kv, &other)? => Some(other),
        _ => None,
    })
}

/// Counts the messages that are older than a day, up to one more than the daily number.
pub(super) fn old_messages(
    kv: &dyn KvRead,
    chat: &ChatId,
    ids: Range<MessageId>,
    now_ms: WallMs,
) -> KvResult<usize> {
    let oldest = read::headers(kv, chat, ids, FOREIGN_PER_DAY_MAX + 1)?;
    Ok(oldest.iter().filter(|(_, row)| now_ms.saturating_sub(row.sent_ms) > PENDING_MS).count())
}

/// Plans a deletion. It does not check the account's rights.
pub fn plan(kv: &dyn KvRead, s: &Selection) -> KvResult<Result<Plan, PlanError>> {
    let Some(chat) = read::chat(kv, &s.chat)? else { return Ok(Err(PlanError::NotFound)) };
    let (mut plan, last) = (Plan::default(), chat.last.map(|(epoch, _)| epoch));
    let found = match s.what {
        DeletionScope::Chat => return Ok(Ok(plan)),
        DeletionScope::Clear => {
            let plan = plan.naming_without_key(last);
            let cleared = read::cleared(kv, &s.chat)?.map(|row| row.last_epoch);
            return Ok(if cleared < last { Ok(plan) } else { Err(PlanError::NotFound) });
        }
        DeletionScope::Rekey => plan.add_stalled(kv, s)?,
        DeletionScope::Me => plan.add_hidden(kv, s, &chat)?,
        DeletionScope::Own | DeletionScope::Anyone | DeletionScope::Former => {
            plan.add_named(kv, s)?
        }
    };
    if !found {
        return Ok(Err(PlanError::NotFound));
    }
    // These texts are copied to the admin list.
    let are_listed = s.what == DeletionScope::Own && keeps_removed(kv, &chat)?;
    if plan.is_too_long() || (are_listed && plan.bytes > COMMAND_BYTES_MAX) {
        return Ok(Err(PlanError::TooLarge));
    }
    let mut with_content = plan.epochs.clone();
    // All versions of a profile are in one epoch.
    let has_copies = s.what != DeletionScope::Rekey && plan.messages != [0];
    if has_copies && !plan.add_copies(kv, s)? {
        return Ok(Err(PlanError::TooLarge));
    }
    if s.what == DeletionScope::Former && plan.epochs.is_empty() {
        // A bot, or a member who has joined again, may not open the key. `former` names an epoch.
        return Ok(Ok(plan.naming_without_key(last)));
    }
    if s.what != DeletionScope::Former && !plan.add_dependents(kv, s, &mut with_content)? {
        return Ok(Err(PlanError::TooLarge));
    }
    plan.add_rounds(kv, s, &with_content)?;
    Ok(if plan.epochs.len() <= DELETION_EPOCHS_MAX { Ok(plan) } else { Err(PlanError::TooLarge) })
}

impl Plan {
    fn naming_without_key(self, epoch: Option<EpochNo>) -> Self {
        let rounds = Vec::from_iter(epoch.map(|epoch| (epoch, 0)));
        Self { epochs: BTreeSet::from_iter(epoch), rounds, ..self }
    }

    fn add_rounds(
        &mut self,
        kv: &dyn KvRead,
        s: &Selection,
        with_content: &BTreeSet<EpochNo>,
    ) -> KvResult<()> {
        for epoch in std::mem::take(&mut self.epochs) {
            let row = rekey(kv, &s.chat, epoch)?;
            let needs_key = with_content.contains(&epoch) || row.covers < row.removals;
            let closed_ms = s.closed_date(kv, epoch)?.filter(|_| needs_key);
            // Tidying one's own view often spans years, and must not need their keys.
            if closed_ms.is_some() && s.what == DeletionScope::Me {
                self.out_of_reach.insert(epoch);
                continue;
            }
            self.needs_ms.extend(closed_ms);
            // A retry does what it can, so that old epochs hold up no recent one.
            if closed_ms.is_none() || s.what != DeletionScope::Rekey {
                self.epochs.insert(epoch);
                self.rounds.push((epoch, if needs_key { row.round() } else { 0 }));
            }
        }
        Ok(())
    }

    /// Adds those epochs of files and annotations that the statement can name without further dates.
    ///
    /// Returns false if there are too many files.
    fn add_dependents(
        &mut self,
        kv: &dyn KvRead,
        s: &Selection,
        with_content: &mut BTreeSet<EpochNo>,
    ) -> KvResult<bool> {
        let found = Dependents::find(kv, &s.chat, (&self.messages, &s.objects), !s.keep_files)?;
        let names_epochs = !self.epochs.is_empty() && !found.epochs.is_empty();
        let first = if names_epochs { s.first_epoch(kv)? } else { EpochNo::MAX };
        for &epoch in found.epochs.range(first..) {
            // A reaction that arrives after the signature must not make the statement outdated.
            if s.signed_epochs.as_ref().is_none_or(|signed| signed.contains(&epoch))
                && (self.epochs.len() < DELETION_EPOCHS_MAX || self.epochs.contains(&epoch))
                && s.closed_date(kv, epoch)?.is_none()
            {
                self.epochs.insert(epoch);
                with_content.insert(epoch);
            }
        }
        Ok(found.files == 0 || self.messages.len() + found.files <= DELETED_AT_ONCE_MAX)
    }

    /// Makes a deletion for oneself look the same, whatever the partner has hidden.
    fn keep_secret(&mut self, kv: &dyn KvRead, s: &Selection) -> KvResult<()> {
        let (mut epochs, mut left) = (BTreeSet::new(), DELETED_AT_ONCE_MAX);
        for &(first, last) in &self.hidden {
            let headers = read::headers(kv, &s.chat, first..last + 1, left)?;
            left -= headers.len();
            epochs.extend(headers.iter().map(|(_, header)| header.epoch));
        }
        let recent = self.secret_epochs.insert(BTreeSet::new());
        for epoch in epochs.into_iter().rev().take(DELETION_EPOCHS_MAX) {
            recent.extend(s.closed_date(kv, epoch)?.is_none().then_some(epoch));
        }
        self.kept_by_others = true;
        Ok(())
    }

    /// Returns whether any deletion is unfinished in the epochs that the account may replace.
    fn add_stalled(&mut self, kv: &dyn KvRead, s: &Selection) -> KvResult<bool> {
        let is_admin = read::member(kv, &s.chat, &s.account)?.is_some_and(|m| m.administers());
        let end = if is_admin { PROFILE_EPOCH + 1 } else { PROFILE_EPOCH };
        let allowed = s.first_epoch(kv)?.min(end)..end;
        self.epochs = stalled_epochs(kv, &s.chat, allowed.clone())?;
        self.add_unnamed(kv, s, allowed, DELETED_AT_ONCE_MAX)?;
        Ok(!self.epochs.is_empty() || !self.needs_ms.is_empty())
    }

    fn is_too_long(&self) -> bool {
        self.messages.len().max(self.spanned) > DELETED_AT_ONCE_MAX
    }

    fn add(&mut self, s: &Selection, id: MessageId, row: &RecordHeader) {
        self.messages.push(id);
        self.bytes += row.bytes;
        self.epochs.insert(row.epoch);
        self.foreign += usize::from(row.account != s.account);
        self.old += usize::from(s.is_old(row.sent_ms));
    }

    /// Returns whether all named messages and objects exist.
    fn add_named(&mut self, kv: &dyn KvRead, s: &Selection) -> KvResult<bool> {
        for (id, _) in &s.ranges {
            match read::header(kv, &s.chat, *id)? {
                Some(row) => self.add(s, *id, &row),
                // It may have gone with its target since the client listed it.
                None if crate::annotations::was_annotation(kv, &s.chat, *id)? => {}
                None => return Ok(false),
            }
        }
        for blob in &s.objects {
            let of = ObjectRef { chat: s.chat, blob: *blob };
            let Some(row) = read::object(kv, &of)? else { return Ok(false) };
            self.epochs.insert(row.header.epoch);
            self.foreign += usize::from(row.header.account != s.account);
            self.old += usize::from(s.is_old(row.header.at_ms));
        }
        Ok(s.ranges.is_empty() || !self.epochs.is_empty())
    }

    /// Returns whether each range has a message, and the deletion changes anything.
    fn add_hidden(&mut self, kv: &dyn KvRead, s: &Selection, chat: &ChatRow) -> KvResult<bool> {
        let others = OtherReaders::new(&chat.summary.kind, active_partner(kv, s)?);
        let mut old_hidden = 0;
        for &(first, last) in &s.ranges {
            // Messages that arrive later stay visible.
            let end = last.saturating_add(1).min(chat.next);
            if read::headers(kv, &s.chat, first..end, 1)?.is_empty() {
                return Ok(false);
            }
            if !hides(kv, &s.chat, &s.account, (first, end - 1))? {
                self.hidden.push((first, end - 1));
                // Nothing shows them again, so the account loses them although others keep them.
                if old_hidden <= FOREIGN_PER_DAY_MAX {
                    old_hidden += old_messages(kv, &s.chat, first..end, s.now_ms)?;
                }
                let own =
                    table::HIDDEN.between((s.chat, s.account, first), (s.chat, s.account, end));
                self.spanned += own.raw(kv, DELETED_AT_ONCE_MAX + 1)?.len();
            }
            let mut at = first;
            while at < end && !self.is_too_long() {
                let hidden_by = |partner: &AccountId| hidden_range(kv, &s.chat, partner, at);
                let unseen = others.first_unseen(at..end, hidden_by)?;
                let Range { start: from, end: to } = unseen.unwrap_or(end..end);
                self.kept_by_others |= !read::headers(kv, &s.chat, at..from, 1)?.is_empty();
                let step = read::headers(kv, &s.chat, from..to, STEP)?;
                // A range with messages counts with those.
                self.spanned += usize::from(from < to && step.is_empty());
                at = step.get(STEP - 1).map_or(to, |(id, _)| id + 1);
                step.iter().for_each(|(id, row)| self.add(s, *id, row));
            }
        }
        self.old = self.old.max(old_hidden);
        if matches!(others, OtherReaders::Partner(_)) && has_level_4(kv)? {
            self.keep_secret(kv, s)?;
        }
        Ok(!self.hidden.is_empty() || !self.messages.is_empty() || self.is_too_long())
    }

    /// Adds the epochs of former revisions, and those that may hold refused copies.
    ///
    /// Returns false if there are too many to look at.
    fn add_copies(&mut self, kv: &dyn KvRead, s: &Selection) -> KvResult<bool> {
        let (mut former, joined) = (BTreeSet::new(), s.first_epoch(kv)?);
        self.needs_own = self.foreign == 0 && self.epochs.range(..joined).next().is_some();
        if s.what == DeletionScope::Former || self.needs_own {
            former = std::mem::take(&mut self.epochs);
        }
        // An edit finds older revisions deleted already.
        let mut copies = BTreeSet::new();
        for id in self.messages.iter().filter(|_| s.what != DeletionScope::Former) {
            copies.extend(former_epochs(kv, &s.chat, *id)?);
        }
        if copies.len() > DELETED_AT_ONCE_MAX {
            return Ok(false);
        }
        for epoch in copies {
            if has_old_key(kv, &s.chat, epoch)? {
                former.insert(epoch);
            }
        }
        self.epochs.extend(former.split_off(&joined));
        self.out_of_reach = former;
        let (mut stained, mut from) = (BTreeSet::new(), joined);
        for epoch in self.epochs.iter().take(DELETION_EPOCHS_MAX) {
            stained.extend(stained_before(kv, &s.chat, from, *epoch)?);
            // The search for a later epoch would find nothing new before this one.
            from = from.max(*epoch);
            if stained.len() > DELETED_AT_ONCE_MAX && self.messages.len() > 1 {
                return Ok(false);
            }
        }
        // However many epochs are stained, a single message must remain deletable.
        let most = EXTRA_EPOCHS_MAX * (self.messages.len() + s.objects.len());
        self.epochs.extend(stained.into_iter().rev().take(most));
        // The signer cannot open the keys from before its membership, so those wait for another member.
        if let Some(&first) = self.epochs.first().filter(|_| joined > 0)
            && s.what == DeletionScope::Anyone
            && has_level_4(kv)?
        {
            let earlier = stained_before(kv, &s.chat, 0, first)?.into_iter();
            self.out_of_reach
                .extend(earlier.filter(|epoch| *epoch < joined).take(EXTRA_EPOCHS_MAX));
        }
        if s.hide_only || self.secret_epochs.is_some() {
            self.out_of_reach.append(&mut self.epochs);
        }
        if !self.epochs.is_empty() {
            self.add_unnamed(kv, s, joined..PROFILE_EPOCH, EXTRA_EPOCHS_MAX)?;
        }
        Ok(true)
    }

    /// Adds some of the newest `read_max` epochs that wait for a statement.
    fn add_unnamed(
        &mut self,
        kv: &dyn KvRead,
        s: &Selection,
        epochs: Range<EpochNo>,
        read_max: usize,
    ) -> KvResult<()> {
        let most = DELETION_EPOCHS_MAX.min(self.epochs.len() + EXTRA_EPOCHS_MAX);
        let unnamed = table::UNNAMED_EPOCH.between((s.chat, epochs.start), (s.chat, epochs.end));
        let mut waiting = Vec::new();
        match s.signed_epochs.as_ref().filter(|_| s.what != DeletionScope::Rekey) {
            // Other accounts add such epochs at any time, and must not make a statement outdated.
            Some(signed) => {
                for &epoch in signed.iter().filter(|epoch| epochs.contains(epoch)) {
                    let waits = table::UNNAMED_EPOCH.contains(kv, (s.chat, epoch))?;
                    waiting.extend(waits.then_some(epoch));
                }
            }
            None => waiting.extend(unnamed.reverse().keys(kv, read_max)?.iter().map(|key| key.1)),
        }
        for epoch in waiting {
            if table::UNFINISHED
                .get(kv, (s.chat, epoch))?
                .is_some_and(|row| !row.is_known_to(&s.account))
            {
                continue;
            }
            match s.closed_date(kv, epoch)? {
                None if self.epochs.len() < most => _ = self.epochs.insert(epoch),
                // Only a retry reports the dates that other people's deletions wait for.
                Some(date_ms)
                    if s.what == DeletionScope::Rekey && self.needs_ms.len() < EXTRA_EPOCHS_MAX =>
                {
                    self.needs_ms.push(date_ms);
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Whether an epoch has a key that a deletion must replace or report.
///
/// The shard forgets a purged key after a year. A proof needs a key for each named epoch.
fn has_old_key(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<bool> {
    let row = rekey(kv, chat, epoch)?;
    Ok(row.covers < row.removals
        || table::RETIRED.under((chat, KeyEpoch::Content(epoch))).any(kv)?)
}

/// Returns the epochs that hold former or refused revisions of a message.
pub(crate) fn former_epochs(
    kv: &dyn KvRead,
    chat: &ChatId,
    id: MessageId,
) -> KvResult<BTreeSet<EpochNo>> {
    Ok(table::FORMER_EPOCHS.get(kv, (chat, id))?.unwrap_or_default())
}

/// Returns the stained epochs from `from` on whose refused writes may have been retried in `epoch`.
fn stained_before(
    kv: &dyn KvRead,
    chat: &ChatId,
    from: EpochNo,
    epoch: EpochNo,
) -> KvResult<Vec<EpochNo>> {
    let began_ms = read::epoch(kv, chat, epoch)?.and_then(|row| row.opened_ms).unwrap_or(0);
    let newest_first = table::REKEY.between((chat, from), (chat, epoch)).reverse();
    let mut stained = Vec::new();
    for ((_, earlier), row) in newest_first.rows(kv, STAIN_SEARCH_MAX)? {
        if !row.stained {
            continue;
        }
        // In a silent chat, an epoch closes long after it has stopped taking writes.
        let closed_ms = read::epoch(kv, chat, earlier)?.and_then(|row| {
            let first_ms = row.terms.date_ms.or(row.opened_ms)?;
            Some(row.closed_ms?.min(first_ms.saturating_add(EPOCH_AGE_MS_MAX)))
        });
        if closed_ms.is_some_and(|at| began_ms.saturating_sub(at) > IDEMPOTENCY_MS_MAX) {
            break;
        }
        if has_old_key(kv, chat, earlier)? {
            stained.push(earlier);
        }
    }
    Ok(stained)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_for_oneself_destroys_only_messages_that_nobody_else_can_read() {
        use ChatKind::{Channel, Group, Own};
        let with = AccountId([2; 32]);
        let (dialogue, active) = (ChatKind::Dialogue { with }, Some(with));
        // The account deletes messages 10 to 19.
        let cases = [
            // (case, kind, other member, range that it hid, destroyed)
            ("own chat", &Own, None, None, Some(10..20)),
            ("partner left or closed the account", &dialogue, None, None, Some(10..20)),
            ("partner hid nothing", &dialogue, active, None, None),
            ("partner hid only later ones", &dialogue, active, Some((20, 30)), None),
            ("partner hid the same", &dialogue, active, Some((10, 19)), Some(10..20)),
            ("partner hid more", &dialogue, active, Some((5, 30)), Some(10..20)),
            ("partner hid the first", &dialogue, active, Some((5, 10)), Some(10..11)),
            ("partner hid the middle", &dialogue, active, Some((12, 15)), Some(12..16)),
            ("partner hid the last", &dialogue, active, Some((19, 30)), Some(19..20)),
            ("alone in a group", &Group, None, None, None),
            ("the whole group hid them", &Group, active, Some((10, 19)), None),
            ("alone in a channel", &Channel, None, None, None),
            ("the whole channel hid them", &Channel, active, Some((10, 19)), None),
        ];
        for (case, kind, other, hidden, destroyed) in cases {
            let unseen = OtherReaders::new(kind, other).first_unseen(10..20, |_| Ok(hidden));
            assert_eq!(unseen, Ok(destroyed), "{case}");
        }
    }
}
