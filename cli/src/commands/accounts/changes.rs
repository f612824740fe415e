//! Lists what revoked devices changed in chats, so that the owner can undo a thief's changes.

use super::session::Session;
use crate::commands::homes::require_all;
use parking_lot::Mutex;
use quorate_authz::deletion::Mandate;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_authz::membership::{ChatChange, ChatPayload};
use quorate_authz::standing::Role;
use quorate_client::accounts::registry::agreed_view;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{Client, ClientError};
use quorate_core::crypto::labels::{SIGN_DELETION, SIGN_MEMBERSHIP};
use quorate_core::types::{ChatId, DeploymentId, DeviceId, PublicKey};
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{DeviceChangesQuery, ListDeviceChanges};
use quorate_terminal::output::{list, time};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// How long the result of a revocation or recovery waits for the list.
const LIST_WAIT: Duration = Duration::from_secs(5);
/// Follows a list of changes, which lacks those that a thief made through another account.
const STRANGERS: &str = "\nUndo only the changes that you did not make. Accounts that joined, or that a new admin added, stay: remove the strangers that `quorate chat members CHAT` shows.";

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

/// Drops the statements that `device` has not signed, which the home has invented.
fn keep_signed(all: &mut Vec<Statement>, label: &str, deployment: &DeploymentId, device: DeviceId) {
    all.retain(|statement| {
        let signers = Envelope::from(statement).signers(label, deployment).unwrap_or_default();
        signers.into_iter().any(|key| device_id(&PublicKey(key)) == device)
    });
}

fn of_statement(statement: &Statement) -> Option<DeviceChange> {
    let Ok(ChatPayload::Statement(s)) = Envelope::from(statement).read("statement about a chat")
    else {
        return None;
    };
    let chat = s.chat;
    // The home and a thief could still invent an entry, so no printed command gives anybody a right.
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
        ChatChange::Leave => format!("ask an admin of chat {chat} to add you; a dialogue is lost"),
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

/// Asks every home. Returns the changes, the newest first, and why they may be incomplete.
///
/// A thief chooses the length of the list, so the pages before a failure still count.
async fn read(
    session: &Session<'_>,
    devices: &[DeviceId],
    wait: Duration,
) -> (Vec<DeviceChange>, Result<(), Failure>) {
    let (account, found) = (session.keystore.account, &Mutex::new(Vec::<DeviceChange>::new()));
    let deployment = &session.keystore.deployment;
    let ask = |client: Client| async move {
        let client = client.collector();
        for &device in devices {
            let mut next = Some(DeviceChangesQuery::default());
            while let Some(query) = next {
                let mut page = client.call(&ListDeviceChanges { account, device, query }).await?;
                keep_signed(&mut page.statements, SIGN_MEMBERSHIP, deployment, device);
                keep_signed(&mut page.pending_deletions, SIGN_DELETION, deployment, device);
                found.lock().extend(page.statements.iter().filter_map(of_statement));
                found.lock().extend(page.pending_deletions.iter().filter_map(of_deletion));
                next = page.next.map(|after| DeviceChangesQuery { after: Some(after) });
            }
        }
        Ok::<(), ClientError>(())
    };
    let (what, next) = ("the list is incomplete", "try again later");
    let asked = async { require_all(&session.homes()?.ask_all(ask).await?.missing, what, next) };
    let late = |_| Err(Failure::new(Exit::Unavailable, "timeout", what, next));
    let ended = timeout(wait, asked).await.unwrap_or_else(late);
    let mut all = std::mem::take(&mut *found.lock());
    all.sort_by_key(|change| std::cmp::Reverse(change.at_ms));
    (all, ended)
}

/// `quorate device changes`.
pub(super) async fn show(session: &Session<'_>, device: DeviceId) -> CommandResult {
    let (all, ended) = read(session, &[device], Duration::MAX).await;
    if all.is_empty() {
        ended.clone()?;
    }
    session.context.show(
        &json!({"changes": all, "changes_complete": ended.is_ok()}),
        || match all.is_empty() {
            true => "No home reports a change by this device".to_owned(),
            false => Vec::from_iter(all.iter().map(ToString::to_string)).join("\n") + STRANGERS,
        },
    )?;
    ended.map(|()| Exit::Ok)
}

/// Adds to a command's result what the owner should check after `devices` were revoked.
pub(super) async fn append(
    session: &Session<'_>,
    devices: &[DeviceId],
    value: &mut Value,
    text: &mut String,
) {
    let logins = async { session.online()?.service.read_account().await };
    let ((all, ended), logins) = tokio::join!(
        Box::pin(read(session, devices, LIST_WAIT)),
        timeout(LIST_WAIT, Box::pin(logins))
    );
    *text += &list("Changes in chats by the revoked devices", all.iter());
    if !all.is_empty() {
        *text += STRANGERS;
    }
    value["changes"] = json!(all);
    value["changes_complete"] = json!(ended.is_ok());
    if ended.is_err() {
        *text +=
            "\nThe list of changes in chats is incomplete; run `quorate device changes DEVICE`.";
    }
    *text += "\nBans and blocks are not listed; see `quorate chat bans CHAT` and `quorate account blocks`.";
    if let Some(view) = agreed_view(&session.views) {
        let months = view.inactivity_months;
        *text += &format!(
            "\nThe account closes after {months} months of absence; `quorate account inactivity` changes that."
        );
        if view.restricted {
            *text += "\nThe account is restricted; `quorate account restrict --lift` ends that.";
        }
        value["inactivity_months"] = json!(months);
        value["restricted"] = json!(view.restricted);
        *text += &list("Identity authorities", view.authorities.iter());
        if session.is_online() && view.authorities.len() > 1 {
            *text += "\nIf the recovery code has changed, confirm your login at each further \
                      authority: `quorate account add-authority URL`.";
        }
        value["authorities"] = json!(view.authorities);
    }
    if let Ok(Ok((_, info))) = logins {
        *text += &list("Logins", info.logins.iter().map(|l| format!("{} at {}", l.id, l.provider)));
        value["logins"] = json!(info.logins);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::sign::SigningKey;

    #[test]
    fn only_what_the_device_has_signed_is_listed() {
        let deployment = DeploymentId([1; 16]);
        let keys = [(); 2].map(|()| SigningKey::generate(&mut rand::rng()));
        let [own, foreign] =
            keys.each_ref().map(|key| Envelope::sign(SIGN_MEMBERSHIP, &deployment, &1, &[key]));
        let altered = Envelope { payload: "2".into(), ..own.clone() };
        let mut all = Vec::from([&foreign, &own, &altered].map(Statement::from));
        keep_signed(
            &mut all,
            SIGN_MEMBERSHIP,
            &deployment,
            device_id(&PublicKey(keys[0].public())),
        );
        assert_eq!(Vec::from_iter(all.iter().map(Envelope::from)), [own]);
    }
}
