//! Lists what revoked devices changed in chats, so that the owner can undo a thief's changes.

use super::session::Session;
use crate::commands::homes::require_all;
use crate::output::{list, time};
use quorate_authz::deletion::Mandate;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, ChatPayload};
use quorate_authz::standing::Role;
use quorate_client::accounts::registry::agreed_view;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{Client, ClientError, MissingHomes};
use quorate_core::types::{ChatId, DeviceId};
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{DeviceChangesQuery, ListDeviceChanges};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// How long the result of a revocation or recovery waits for the list.
const LIST_WAIT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct DeviceChange {
    chat: ChatId,
    device: DeviceId,
    change: &'static str,
    at_ms: u64,
    /// A command, or advice.
    undo: String,
}

impl std::fmt::Display for DeviceChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, {}; to undo it: {}", time(self.at_ms), self.change, self.undo)
    }
}

fn of_statement(statement: &Statement) -> Option<DeviceChange> {
    let Ok(ChatPayload::Statement(s)) = Envelope::from(statement).read("statement about a chat")
    else {
        return None;
    };
    let chat = s.chat;
    // The home could invent an entry, so no printed command gives anybody a right.
    let undo = match s.change {
        ChatChange::Add { account, .. } | ChatChange::AddBot { account, .. } => {
            format!("quorate chat remove {chat} {account}")
        }
        ChatChange::SetRole { account, role: Role::Admin } => {
            format!("quorate chat role {chat} {account} member")
        }
        ChatChange::Invite { .. } | ChatChange::AddMany { .. } => {
            format!("remove strangers that `quorate chat members {chat}` shows")
        }
        ChatChange::SetPublic { public: true } | ChatChange::AllowSubscribers => {
            format!("quorate chat make-private {chat}")
        }
        ChatChange::Join { .. } => format!("quorate chat leave {chat}"),
        ChatChange::SetTimer { .. } => format!("check `quorate chat ttl {chat}`"),
        ChatChange::Leave => format!("ask an admin of chat {chat} to add you"),
        ChatChange::Remove { account } | ChatChange::SetRole { account, .. } => {
            format!("restore {account} in chat {chat}, if you know that account")
        }
        ChatChange::RevokeInvite { .. } | ChatChange::SetPublic { .. } => {
            format!("create an invite for chat {chat}")
        }
    };
    Some(DeviceChange { chat, device: s.device, change: s.change.name(), at_ms: s.at_ms, undo })
}

fn of_deletion(statement: &Statement) -> Option<DeviceChange> {
    let mandate = Mandate::read(&statement.into()).ok()?;
    let d = mandate.deletion();
    let undo = format!("quorate deletion cancel {} {}", d.chat, mandate.id());
    Some(DeviceChange { chat: d.chat, device: d.device, change: "deletion", at_ms: d.at_ms, undo })
}

/// Asks every home. The newest change comes first.
async fn read(
    session: &Session<'_>,
    devices: &[DeviceId],
) -> Result<(Vec<DeviceChange>, MissingHomes), Failure> {
    let account = session.keystore.account;
    let ask = |client: Client| async move {
        let (client, mut all) = (client.collector(), Vec::new());
        for &device in devices {
            let mut next = Some(DeviceChangesQuery::default());
            while let Some(query) = next {
                let page = client.call(&ListDeviceChanges { account, device, query }).await?;
                all.extend(page.statements.iter().filter_map(of_statement));
                all.extend(page.pending_deletions.iter().filter_map(of_deletion));
                next = page.next.map(|after| DeviceChangesQuery { after: Some(after) });
            }
        }
        Ok::<Vec<DeviceChange>, ClientError>(all)
    };
    let answers = session.homes()?.ask_all(ask).await?;
    let mut all = Vec::from_iter(answers.answered.into_values().flatten());
    all.sort_by_key(|change| std::cmp::Reverse(change.at_ms));
    Ok((all, answers.missing))
}

/// `quorate device changes`.
pub(super) async fn show(session: &Session<'_>, device: DeviceId) -> CommandResult {
    let (all, missing) = read(session, &[device]).await?;
    session.context.show(&json!({"changes": all}), || match all.is_empty() {
        true => "No home reports a change by this device".to_owned(),
        false => Vec::from_iter(all.iter().map(ToString::to_string)).join("\n"),
    })?;
    require_all(&missing, "the list is incomplete", "try again later").map(|()| Exit::Ok)
}

/// Adds to a command's result what the owner should check after `devices` were revoked.
pub(super) async fn append(
    session: &Session<'_>,
    devices: &[DeviceId],
    value: &mut Value,
    text: &mut String,
) {
    let logins = async { session.online()?.service.read_account().await };
    let (changes, logins) = tokio::join!(
        timeout(LIST_WAIT, Box::pin(read(session, devices))),
        timeout(LIST_WAIT, Box::pin(logins))
    );
    match changes {
        Ok(Ok((all, missing))) if missing.is_empty() => {
            *text += &list("Changes in chats by the revoked devices", all.iter());
            value["changes"] = json!(all);
        }
        _ => {
            *text += "\nNot every home has listed the changes in chats; run `quorate device changes DEVICE`."
        }
    }
    if let Some(view) = agreed_view(&session.views) {
        *text += &list("Identity authorities", view.authorities.iter());
        value["authorities"] = json!(view.authorities);
    }
    if let Ok(Ok((_, info))) = logins {
        *text += &list("Logins", info.logins.iter().map(|l| format!("{} at {}", l.id, l.provider)));
        value["logins"] = json!(info.logins);
    }
}
