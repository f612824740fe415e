//! Decides where new members begin, and which invites no longer admit a removed one.
//!
//! Custodians know only epochs, and an epoch takes messages for a week. The home knows at which
//! message a statement arrived. As with epochs, nobody gives more than they have.

use crate::apply::context::Context;
use crate::quota::SMALL_ROW_BYTES;
use crate::read;
use crate::rows::{ChatRow, KvResult, Start, has_level_4, table};
use crate::view::View;
use quorate_authz::membership::{ChatChange, ChatStatement, MembershipDelta};
use quorate_core::types::{AccountId, ChatId};

/// Stores what a statement changes about starts and invites. Call it before `delta` is stored.
pub(super) fn record(
    cx: &mut Context<'_>,
    row: &ChatRow,
    s: &ChatStatement,
    delta: &MembershipDelta,
) -> KvResult<()> {
    if !has_level_4(cx.kv)? {
        return Ok(());
    }
    let start_of = |cx: &Context<'_>, account| Ok(View::of(cx.kv, &s.chat, account)?.start());
    // The start of whoever gives the history, if anybody does.
    let given = match &s.change {
        ChatChange::Add { history, .. } | ChatChange::AddMany { history, .. } => {
            history.then(|| start_of(cx, &s.account)).transpose()?
        }
        ChatChange::Join { invite: Some(key), .. } => match read::invite(cx.kv, &s.chat, key)? {
            Some(invite) if invite.limits.history => {
                Some(View::of(cx.kv, &s.chat, &invite.issuer)?.start())
            }
            _ => None,
        },
        ChatChange::Join { invite: None, .. } => {
            Some(table::PUBLIC_START.get(cx.kv, s.chat)?.unwrap_or_default())
        }
        ChatChange::AddBot { .. } => None,
        ChatChange::SetPublic { public: true } => {
            let start = start_of(cx, &s.account)?;
            return table::PUBLIC_START.put(cx.kv, s.chat, &start);
        }
        ChatChange::Remove { account } => return bar_invites(cx, s, account),
        _ => return Ok(()),
    };
    for (account, member) in &delta.members {
        let Some(member) = member.filter(|member| member.since == s.number) else { continue };
        let mut start = given.unwrap_or(Start { message: row.next, statement: s.number });
        // Otherwise an edit would bring a message from an earlier epoch into the member's view.
        if given.is_some()
            && let epoch @ 1.. =
                read::first_epoch(cx.kv, &s.chat, member.reads.start(), member.since_ms)?
        {
            let first = read::opened_from(cx.kv, &s.chat, epoch)?.map_or(row.next, |it| it.first);
            start.message = start.message.max(first);
        }
        table::MEMBER_START.put(cx.kv, (s.chat, account), &start)?;
    }
    Ok(())
}

/// A removed member may know any link that exists, because links are posted in the chat.
fn bar_invites(cx: &mut Context<'_>, s: &ChatStatement, account: &AccountId) -> KvResult<()> {
    let keys = Vec::from_iter(read::invites(cx.kv, &s.chat)?.into_iter().map(|(key, _)| key));
    if keys.is_empty() {
        return Ok(());
    }
    cx.pay(&s.account, SMALL_ROW_BYTES + size_of_val(&keys[..]) as u64)?;
    table::BARRED_INVITES.put(cx.kv, (s.chat, account, s.number), &keys)
}

/// Whether the signer joins with an invite that is older than one of its removals.
pub(super) fn is_barred(cx: &Context<'_>, s: &ChatStatement) -> KvResult<bool> {
    let ChatChange::Join { invite: Some(key), .. } = s.change else { return Ok(false) };
    // The newest row has every invite of the earlier ones that still exists.
    let newest = table::BARRED_INVITES.under((s.chat, s.account)).reverse().first(cx.kv)?;
    Ok(newest.is_some_and(|(_, keys)| keys.contains(&key)))
}

/// Reverses [`record`] for the statement `number`, which has changed these accounts.
pub(super) fn undo<'a>(
    cx: &mut Context<'_>,
    (chat, number): (&ChatId, u64),
    mut accounts: impl Iterator<Item = &'a AccountId>,
) -> KvResult<()> {
    accounts.try_for_each(|account| table::BARRED_INVITES.delete(cx.kv, (chat, account, number)))
}
