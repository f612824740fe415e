//! Checks an account's rights in a chat against a shard's state.
//!
//! The leader checks before it fetches a key. For records, `apply` checks again, so that no write
//! commits after the removal or demotion of its author.

use crate::moderation::{exclusion, takedown};
use crate::read;
use crate::rows::{ChatRow, KvResult};
use crate::view::withheld::is_ending;
use quorate_authz::membership::{ChatAction, ChatRefusal};
use quorate_authz::standing::Role;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, MessageId};

/// Returns the reason if `account` may not do `action` in `chat`.
pub fn refusal(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    action: ChatAction,
) -> KvResult<Option<ChatRefusal>> {
    match read::chat(kv, chat)? {
        Some(row) => refusal_in(kv, &row, account, action),
        None => Ok(Some(ChatRefusal::NotMember)),
    }
}

/// Like [`refusal`], for a caller that has read the chat's row from `kv` already.
pub fn refusal_in(
    kv: &dyn KvRead,
    row: &ChatRow,
    account: &AccountId,
    action: ChatAction,
) -> KvResult<Option<ChatRefusal>> {
    match role_refusal(kv, row, account, action)? {
        None if takedown(kv, &row.summary.chat)?.is_some() => Ok(Some(ChatRefusal::TakenDown)),
        None => match exclusion(kv, row, account)? {
            None if action != ChatAction::Administer => crate::quota::refusal(kv, account, 0),
            excluded => Ok(excluded),
        },
        refused => Ok(refused),
    }
}

/// Like [`refusal`], but ignores blocks, bans, takedowns and quotas, which stop no deletion.
pub(super) fn role_refusal(
    kv: &dyn KvRead,
    row: &ChatRow,
    account: &AccountId,
    action: ChatAction,
) -> KvResult<Option<ChatRefusal>> {
    let chat = &row.summary.chat;
    // A bot's role only lets it write.
    let role = read::member(kv, chat, account)?.map(|member| match action {
        ChatAction::WriteProfile | ChatAction::Administer if member.is_bot() => Role::Member,
        _ => member.role,
    });
    let ending = is_ending(kv, chat)?.then_some(ChatRefusal::BeingDeleted);
    Ok(row.summary.kind.permits(role, action).err().or(ending))
}

/// Returns the action of writing record `id`. `author` wrote its current revision, if it has one.
pub fn record_action(id: MessageId, author: Option<AccountId>, writer: &AccountId) -> ChatAction {
    match author {
        _ if id == 0 => ChatAction::WriteProfile,
        Some(author) => ChatAction::Edit { own: author == *writer },
        None => ChatAction::Write,
    }
}
