//! Tells members of the epochs that wait for a statement, so that their clients can finish them.
//!
//! Such an epoch has hidden content under a key that no deletion may open: its signer was a bot,
//! had left, or has lost a device since. Any member who writes can sign the `rekey` that ends this.

use super::read::deletion;
use super::rows::DeletionId;
use crate::limits::EXTRA_EPOCHS_MAX;
use crate::read;
use crate::rows::{ChatRow, KvResult, has_level_4, table};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatAction, Member};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, PROFILE_EPOCH};

/// Statements that a client is shown. One that it has not signed for yet is enough.
const CAUSES_MAX: usize = 8;

/// Whether a member may sign `rekey` without having deleted anything. Custodians ask for the same.
pub(crate) fn may_finish(kv: &dyn KvRead, chat: &ChatRow, member: &Member) -> KvResult<bool> {
    let writes = chat.summary.kind.permits(Some(member.role), ChatAction::Write).is_ok();
    Ok(writes && !member.is_bot() && has_level_4(kv)?)
}

/// Returns the signed causes of each waiting epoch that `account` may know of and finish, newest first.
fn waiting(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<Vec<Vec<DeletionId>>> {
    let Some((row, member)) = read::chat(kv, chat)?.zip(read::member(kv, chat, account)?) else {
        return Ok(Vec::new());
    };
    if !may_finish(kv, &row, &member)? {
        return Ok(Vec::new());
    }
    let first = read::first_epoch(kv, chat, member.reads.start(), member.since_ms)?;
    let end = PROFILE_EPOCH + u32::from(member.administers());
    let epochs = table::UNNAMED_EPOCH.between((chat, first.min(end)), (chat, end)).reverse();
    let mut found = Vec::new();
    for key in epochs.keys(kv, EXTRA_EPOCHS_MAX)? {
        let Some(causes) = table::UNFINISHED.get(kv, key)? else {
            found.push(Vec::new());
            continue;
        };
        if causes.is_known_to(account) {
            let own = causes.secret.into_iter().filter(|id| id.account == *account);
            found.push(own.chain(causes.shared).collect());
        }
    }
    Ok(found)
}

/// Whether the inbox of `account` offers to finish a deletion in the chat.
pub(crate) fn is_offered(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<bool> {
    Ok(!waiting(kv, chat, account)?.is_empty())
}

/// Returns the signed deletions for which the newest of those epochs wait.
pub fn causes(kv: &dyn KvRead, chat: &ChatId, account: &AccountId) -> KvResult<Vec<Envelope>> {
    let mut ids = Vec::new();
    for id in waiting(kv, chat, account)?.into_iter().flatten() {
        if ids.len() < CAUSES_MAX && !ids.contains(&id) {
            ids.push(id);
        }
    }
    let rows = ids.iter().filter_map(|id| deletion(kv, chat, id).transpose());
    rows.map(|row| Ok(row?.statement)).collect()
}
