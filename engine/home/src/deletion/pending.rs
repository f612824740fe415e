//! Pending deletions: their content stays stored for a day, but no reader gets it.
//!
//! A pending deletion only adds rows to [`table::WITHHELD_MESSAGE`] and the tables beside it. Other
//! deletions, timers and new keys ignore these rows, so a cancellation, which removes them, brings
//! back nothing that is gone. Whatever shows content must read through [`crate::view`].

use super::plan::{Plan, Selection, old_messages};
use super::read::deletion;
use super::rows::{DeletionId, PendingRow};
use crate::marks::mark;
use crate::read;
use crate::rows::{KvResult, Meta, table};
use crate::view::withheld::EVERYTHING;
use quorate_authz::deletion::pending::{self, FOREIGN_PER_DAY_MAX, PENDING_MS};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::Member;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, EpochNo, StatementHash, WallMs};
use quorate_protocol::api::sync::InboxDeletion;
use quorate_protocol::backup::DELETIONS_PER_PAGE;

/// Pending deletions of one chat with the scope `clear` or `chat`. A first `chat` can exceed it.
pub(crate) const WHOLE_CHAT_MAX: usize = 16;
/// Pending deletions of one chat beyond which only those scopes are accepted.
pub(crate) const PENDING_MAX: usize = 1024;
/// How long an inbox tells the signer of a `clear` or `chat` that another account cancelled it.
pub(crate) const CANCELLATION_SHOWN_MS: WallMs = 3 * PENDING_MS;
/// Pending and cancelled deletions that an inbox row reads. One chat must not delay all streams.
const INBOX_READS_MAX: usize = 256;
/// The counter of other people's content in [`table::DELETED_COUNT`].
pub(crate) const FOREIGN: [u8; 32] = [0; 32];
/// The counter of content older than a day that admins of a guarded chat deleted or edited.
const OLD: [u8; 32] = [0xff; 32];

impl PendingRow {
    /// Returns when the destruction begins, unless the deletion was cancelled.
    pub fn until_ms(&self, meta: &Meta) -> Option<WallMs> {
        self.cancellation.is_none().then(|| postponed(self.due_ms, meta))
    }
}

/// Starts the day again after a restore or takeover, which may have lost a cancellation.
fn postponed(due_ms: WallMs, meta: &Meta) -> WallMs {
    match meta.backup.restored_ms {
        0 => due_ms,
        at_ms => due_ms.max(at_ms.saturating_add(PENDING_MS)),
    }
}

/// Returns a pending or cancelled deletion with its statement.
pub fn pending_deletion(
    kv: &dyn KvRead,
    chat: &ChatId,
    hash: StatementHash,
) -> KvResult<Option<(Mandate, PendingRow)>> {
    let Some(row) = table::PENDING_DELETION.get(kv, (chat, hash))? else {
        return Ok(None);
    };
    let recorded = deletion(kv, chat, &DeletionId { account: row.account, hash })?;
    Ok(recorded.and_then(|recorded| Mandate::read(&recorded.statement).ok()).map(|m| (m, row)))
}

/// Lists a chat's pending and cancelled deletions in order of hash, after `after`.
pub fn pending_deletions(
    kv: &dyn KvRead,
    chat: &ChatId,
    after: Option<&StatementHash>,
    limit: usize,
) -> KvResult<Vec<(Mandate, PendingRow)>> {
    let all = table::PENDING_DELETION.under(chat).resume(after.map(|hash| (chat, hash)));
    all.filter_map(kv, limit, |(_, hash), _| pending_deletion(kv, chat, hash))
}

/// Returns the chat's pending deletions with the scope `clear` or `chat`.
pub(crate) fn pending_clears(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Vec<InboxDeletion>> {
    table::WITHHELD_CHAT.under(chat).filter_map(kv, WHOLE_CHAT_MAX + 1, |(_, hidden, hash), _| {
        let Some(row) = table::PENDING_DELETION.get(kv, (chat, hash))? else { return Ok(None) };
        let (account, ends_chat) = (row.account, hidden == EVERYTHING);
        let until_ms = row.until_ms(&read::meta(kv)?);
        Ok(until_ms.map(|until_ms| InboxDeletion { account, own: false, ends_chat, until_ms }))
    })
}

/// Returns who cancelled the signer's last `clear` or `chat` and when, if another did so recently.
pub(crate) fn cancelled_clear(
    kv: &dyn KvRead,
    chat: &ChatId,
    signer: &AccountId,
) -> KvResult<Option<(AccountId, WallMs)>> {
    if !table::CANCELLED_SIGNER.contains(kv, (*chat, *signer))? {
        return Ok(None);
    }
    let rows = table::PENDING_DELETION.under(chat).values(kv, INBOX_READS_MAX)?;
    let own = rows.into_iter().filter(|row| row.account == *signer && row.whole.is_some());
    let Some(PendingRow { whole: Some(whole), cancellation: Some((at_ms, statement)), .. }) =
        own.max_by_key(|row| row.due_ms)
    else {
        return Ok(None);
    };
    let is_over = at_ms.saturating_add(CANCELLATION_SHOWN_MS) <= read::meta(kv)?.time_ms;
    // Another `clear` may have destroyed the content after all.
    if is_over || read::cleared(kv, chat)?.is_some_and(|all| all.last_epoch >= whole.last_epoch) {
        return Ok(None);
    }
    let by = pending::Cancellation::read(&statement).ok().map(|s| s.account);
    Ok(by.filter(|by| by != signer).map(|by| (by, at_ms)))
}

/// Whether a pending deletion names `epoch`.
pub(crate) fn names_epoch(kv: &dyn KvRead, chat: &ChatId, epoch: EpochNo) -> KvResult<bool> {
    // Only a restore asks, and only about an epoch whose key the lost home replaced.
    let naming = table::PENDING_DUE.under(chat).filter_map(kv, 1, |(.., hash), _| {
        Ok(pending_deletion(kv, chat, hash)?
            .filter(|(mandate, _)| mandate.deletion().covers(epoch)))
    })?;
    Ok(!naming.is_empty())
}

/// Returns when the chat's next pending deletion begins to destroy content.
pub fn next_due_ms(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<WallMs>> {
    let Some(((_, due_ms, _), _)) = table::PENDING_DUE.under(chat).first(kv)? else {
        return Ok(None);
    };
    Ok(Some(postponed(due_ms, &read::meta(kv)?)))
}

/// Returns the date of the statement of the chat's oldest pending deletion.
pub fn oldest_signed_ms(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<WallMs>> {
    let Some(((.., hash), _)) = table::PENDING_DUE.under(chat).first(kv)? else {
        return Ok(None);
    };
    Ok(pending_deletion(kv, chat, hash)?.map(|(mandate, _)| mandate.deletion().at_ms))
}

/// Whether a chat has other members or subscribers, or had them during the last day.
pub(crate) fn is_shared(kv: &dyn KvRead, chat: &ChatId, now_ms: WallMs) -> KvResult<bool> {
    let summary = read::chat(kv, chat)?.map(|row| row.summary);
    Ok(pending::is_shared(summary.as_ref(), table::DEPARTED.get(kv, chat)?, now_ms))
}

/// Whether a deletion has to be pending.
///
/// All admins share the daily number, or a thief would appoint further ones.
pub fn must_wait(kv: &dyn KvRead, s: &Selection, plan: &Plan, now_ms: WallMs) -> KvResult<bool> {
    if s.what == DeletionScope::Anyone && plan.foreign > 0 {
        let is_much = exceeds_daily_number(kv, (s.chat, FOREIGN), plan.foreign, now_ms)?;
        return Ok(is_much && is_shared(kv, &s.chat, now_ms)?);
    }
    Ok(s.what.ends_epochs() && is_shared(kv, &s.chat, now_ms)?)
}

fn exceeds_daily_number(
    kv: &dyn KvRead,
    (chat, counter): (ChatId, [u8; 32]),
    more: usize,
    now_ms: WallMs,
) -> KvResult<bool> {
    let since = (chat, counter, now_ms.saturating_sub(PENDING_MS));
    let today = table::DELETED_COUNT.under((chat, counter)).from(since);
    let counts = today.values(kv, FOREIGN_PER_DAY_MAX)?;
    Ok(counts.into_iter().fold(more, usize::saturating_add) > FOREIGN_PER_DAY_MAX)
}

/// Returns the counter that limits a deletion's old content, if nobody else could stop a thief.
///
/// Nobody can cancel `me`. Each account has its own counter for it, which no other can use up.
pub(crate) fn old_counter(
    kv: &dyn KvRead,
    s: &Selection,
    now_ms: WallMs,
) -> KvResult<Option<[u8; 32]>> {
    let Some(row) = read::chat(kv, &s.chat)? else { return Ok(None) };
    if read::member(kv, &s.chat, &s.account)?.is_some_and(|member| member.administers())
        && table::CLOSURES.is_guarded(kv, &row.summary, now_ms)?
    {
        return Ok(Some(OLD));
    }
    Ok((s.what == DeletionScope::Me && row.summary.is_established(now_ms)).then_some(s.account.0))
}

/// Whether a deletion or edit needs a ripe announcement of its device.
pub fn must_announce(
    kv: &dyn KvRead,
    s: &Selection,
    plan: &Plan,
    now_ms: WallMs,
) -> KvResult<bool> {
    let Some(counter) = old_counter(kv, s, now_ms)? else { return Ok(false) };
    Ok(s.what.ends_epochs()
        || (plan.old > 0 && exceeds_daily_number(kv, (s.chat, counter), plan.old, now_ms)?))
}

/// Whether leaving needs a ripe announcement, because it cannot be undone.
///
/// Nobody returns to a dialogue, so leaving one counts like hiding all its messages.
/// Anybody may decline a request. Only the home knows of that, so custodians judge only founders.
pub fn must_announce_leaving(
    kv: &dyn KvRead,
    (chat, account): (&ChatId, &AccountId),
    now_ms: WallMs,
) -> KvResult<bool> {
    let Some(row) = read::chat(kv, chat)? else { return Ok(false) };
    let is_founder = row.summary.founder == *account;
    let has_accepted = is_founder || mark(kv, chat, account)?.is_some();
    let loses_much = row.summary.kind.partner().is_some()
        && old_messages(kv, chat, 1..row.next.max(1), now_ms)? > FOREIGN_PER_DAY_MAX;
    let is_needed = !is_founder && table::CLOSURES.depends_on(kv, &row.summary, account)?;
    Ok(row.summary.is_established(now_ms) && has_accepted && (loses_much || is_needed))
}

/// Whether `account` may cancel a deletion in `chat` that is dated `signed_ms`.
pub fn may_cancel(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    signed_ms: WallMs,
) -> KvResult<bool> {
    let role = read::member(kv, chat, account)?.filter(Member::administers).map(|m| m.role);
    Ok(pending::may_cancel(role, table::DEMOTED.get(kv, (chat, account))?, signed_ms))
}

/// Returns the next pending deletions and cancellations for custodians, and advances `cursor`.
pub fn announced(kv: &dyn KvRead, cursor: &mut Vec<u8>) -> KvResult<Vec<Envelope>> {
    let found = table::ANNOUNCED.all().after_stored(cursor).rows(kv, DELETIONS_PER_PAGE)?;
    if let Some((last, _)) = found.last() {
        *cursor = table::ANNOUNCED.key(last);
    }
    Ok(found.into_iter().map(|(_, statement)| statement).collect())
}

/// Like [`announced`], but returns only the cancellations.
pub fn announced_cancellations(kv: &dyn KvRead, cursor: &mut Vec<u8>) -> KvResult<Vec<Envelope>> {
    let mut statements = announced(kv, cursor)?;
    statements.retain(|statement| pending::Cancellation::read(statement).is_ok());
    Ok(statements)
}
