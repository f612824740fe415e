//! Summarises a chat's statements for its members, each at its place among the messages.
//!
//! Place and time come from the shard's log, because a signer chooses its statement's date.
//!
//! A summary has no signature, so clients never sign or open anything because of it. The signed
//! statements would not serve: a client cannot tie another account's device to that account, and
//! joins contain invite keys, which only admins may know. A service message from the signer's
//! client would not serve either, because a hostile client leaves it out, and a timer deletes it.

use crate::read;
use crate::rows::{ChatRow, KvResult, table};
use crate::view::View;
use quorate_authz::membership::{
    ChatChange, ChatStatement, Member, MembershipDelta, WITHOUT_HISTORY_MS,
};
use quorate_authz::standing::Role;
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{AccountId, ChatId, MessageId, WallMs};
use quorate_protocol::api::{ListedChange, ListedStatement, ListedStatements};

/// A page ends once its statements name this many accounts.
const PAGE_ACCOUNTS_MAX: usize = 1_024;

/// Returns `None` for a change that members are not told of.
fn listed_change(change: &ChatChange, is_audience: bool) -> Option<ListedChange> {
    Some(match change {
        // Only admins may know of invites.
        ChatChange::Invite { .. } | ChatChange::RevokeInvite { .. } => return None,
        // The audience of a large channel would bury its messages.
        ChatChange::Join { .. } | ChatChange::Leave if is_audience => return None,
        ChatChange::SetTimer { .. } => ListedChange::Timer,
        ChatChange::Add { role: Role::Admin, .. } => ListedChange::AddAdmin,
        ChatChange::Add { .. } | ChatChange::AddMany { .. } => ListedChange::Add,
        ChatChange::AddBot { .. } => ListedChange::AddBot,
        ChatChange::Join { .. } => ListedChange::Join,
        ChatChange::Remove { .. } => ListedChange::Remove,
        ChatChange::Leave => ListedChange::Leave,
        ChatChange::SetRole { role: Role::Admin, .. } => ListedChange::Promote,
        ChatChange::SetRole { .. } => ListedChange::Demote,
        ChatChange::SetPublic { public: true } => ListedChange::Public,
        ChatChange::SetPublic { public: false } => ListedChange::Private,
        ChatChange::AllowSubscribers => ListedChange::Subscribers,
    })
}

/// Stores the summary of a statement of `chat`. Call it before the members' rows change,
/// and after the new ones have got their starts.
pub(crate) fn record(
    kv: &mut dyn Kv,
    chat: &ChatRow,
    s: &ChatStatement,
    delta: &MembershipDelta,
    now_ms: WallMs,
) -> KvResult<()> {
    // `add_many` skips accounts that are members, so only the delta says who is new.
    let changed = delta.members.iter().filter_map(|&(account, member)| Some((account, member?)));
    let added = Vec::from_iter(changed.filter(|(_, member)| member.since == s.number));
    let signer: Option<Member> = table::MEMBER.get(kv, (s.chat, s.account))?;
    let signer = signer.or(added.first().map(|(_, member)| *member));
    let is_audience = signer.is_some_and(|it| it.is_audience && it.role == Role::Member);
    let Some(change) = listed_change(&s.change, is_audience) else { return Ok(()) };
    let accounts = match s.change.subject() {
        Some(account) => vec![account],
        None => added.iter().map(|(account, _)| *account).collect(),
    };
    if change == ListedChange::Add && accounts.is_empty() {
        return Ok(());
    }
    let recent_ms = delta.summary.tip.at_ms.saturating_sub(WITHOUT_HISTORY_MS);
    let mut history =
        added.iter().any(|(_, member)| !member.is_bot() && member.since_ms < recent_ms);
    if let Some((account, _)) = added.first()
        && let Some(start) = table::MEMBER_START.get(kv, (s.chat, account))?
    {
        history = start.statement < s.number;
    }
    let row = ListedStatement {
        number: s.number,
        after: chat.next.saturating_sub(1),
        at_ms: now_ms,
        by: s.account,
        ttl_s: delta.summary.ttl_s().filter(|_| change == ListedChange::Timer),
        change,
        accounts,
        history,
    };
    table::LISTED_STATEMENT.put(kv, (s.chat, row.after, s.number), &row)
}

/// Removes the summary of the chat's newest statement, which has this number.
pub(crate) fn undo(kv: &mut dyn Kv, chat: &ChatId, number: u64) -> KvResult<()> {
    match table::LISTED_STATEMENT.under(chat).reverse().first(kv)? {
        Some((key, row)) if row.number == number => table::LISTED_STATEMENT.delete(kv, key),
        _ => Ok(()),
    }
}

/// Returns the statements before a place, newest first, or `None` if `account` is not a member.
///
/// A member gets those since its addition, and those among the messages that it may read. So an
/// admin cannot hide any from it by removing it and adding it again with the same messages.
pub fn page(
    kv: &dyn KvRead,
    chat: ChatId,
    account: &AccountId,
    (after, number): (MessageId, u64),
    limit: usize,
) -> KvResult<Option<ListedStatements>> {
    let Some(member) = read::member(kv, &chat, account)? else { return Ok(None) };
    let first_message = match read::first_epoch(kv, &chat, member.reads.start(), member.since_ms)? {
        0 => 0,
        epoch => read::opened_from(kv, &chat, epoch)?.map_or(MessageId::MAX, |row| row.first),
    };
    let first_message = first_message.max(View::of(kv, &chat, account)?.start().message);
    let earlier = table::LISTED_STATEMENT.under(chat).before((chat, after, number)).reverse();
    let (mut page, mut accounts) = (ListedStatements { statements: Vec::new(), next: None }, 0);
    for s in earlier.values(kv, limit)? {
        if page.next.is_some() || (s.number < member.since && s.after < first_message) {
            break;
        }
        accounts += s.accounts.len();
        let is_last = page.statements.len() + 1 == limit || accounts >= PAGE_ACCOUNTS_MAX;
        page.next = is_last.then(|| format!("{}.{}", s.after, s.number));
        page.statements.push(s);
    }
    Ok(Some(page))
}
