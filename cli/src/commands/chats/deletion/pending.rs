//! `quorate deletion pending` and `quorate deletion cancel`.

use super::text::subject;
use crate::commands::Context;
use quorate_client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::{ChatId, StatementHash};
use quorate_protocol::api::PendingDeletion;
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_terminal::output::{remark, table, time};
use serde_json::json;

pub(super) async fn list(chat: ChatId, context: &Context) -> CommandResult {
    let all = context.client_of(chat).await?.pending_deletions(chat).await?;
    context.done(&json!({"deletions": all}), || {
        let rows = all.iter().map(|d| {
            let (account, device) = (d.account.to_string(), d.device.to_string());
            [d.id.to_string(), subject(&d.target), state(d), account, device]
        });
        table(["deletion", "what", "state", "account", "device"], rows)
    })
}

fn state(deletion: &PendingDeletion) -> String {
    match &deletion.cancelled {
        Some(by) => format!("cancelled at {} by {}", time(by.at_ms), by.account),
        None => format!("will be destroyed at {}", time(deletion.until_ms.unwrap_or_default())),
    }
}

/// Cancels the deletions in `ids`, or all pending ones. A failure does not stop the others.
pub(super) async fn cancel(
    chat: ChatId,
    ids: &[StatementHash],
    context: &Context,
) -> CommandResult {
    let client = context.client_of(chat).await?;
    let mut chosen = client.pending_deletions(chat).await?;
    chosen.retain(|d| if ids.is_empty() { d.cancelled.is_none() } else { ids.contains(&d.id) });
    let what = match ids.iter().find(|id| chosen.iter().all(|d| d.id != **id)) {
        Some(id) => Some(format!("deletion {id} is not pending in chat {chat}")),
        None => chosen.is_empty().then(|| format!("no deletion is pending in chat {chat}")),
    };
    let next = format!("see `quorate deletion pending {chat}`; any other deletion is final");
    let mut result = what
        .map_or(Ok(Exit::Ok), |what| Err(Failure::new(Exit::Conflict, "not_pending", what, next)));
    for deletion in &chosen {
        match client.cancel_deletion(chat, deletion).await.map_err(Failure::from) {
            Ok(d) => context
                .show(&d, || format!("Cancelled deletion {} of {}", d.id, subject(&d.target)))?,
            // Its day may have ended just now, while the later ones can still be cancelled.
            Err(e) if e.code == ErrorCode::Statement(StatementCode::NotPending) => result = Err(e),
            Err(e) if e.code == ErrorCode::Statement(StatementCode::RoleMissing) => {
                let next = format!(
                    "an admin runs `quorate deletion cancel {chat}`; `quorate chat members {chat}` lists the admins"
                );
                return Err(Failure { next, ..e });
            }
            Err(e) => return Err(e),
        }
    }
    if !chosen.is_empty() && !context.global.json {
        remark(
            "If the signing device was stolen, revoke it or remove its account: it can delete again.",
        );
    }
    result
}

/// Points to the pending deletion, if one can be the reason why a message was not found.
pub(crate) async fn explain_missing(
    mut failure: Failure,
    client: &Client,
    chat: ChatId,
    id: u64,
) -> Failure {
    if failure.code == ErrorCode::NotFound {
        let mut pending = client.pending_deletions(chat).await.unwrap_or_default();
        pending.retain(|d| d.cancelled.is_none());
        if pending.iter().any(|d| d.target.what.ends_epochs() || d.target.messages.contains(&id)) {
            failure.next =
                format!("a pending deletion may hide it; see `quorate deletion pending {chat}`");
        }
    }
    failure
}
