//! Actions that cannot be undone: they need the recovery code, or are announced and wait.

use super::session::{self, Sent, Session};
use crate::commands::Context;
use quorate_authz::identity::{AccountChange, Intent, device_id};
use quorate_client::accounts::now_ms;
use quorate_client::accounts::registry::AccountViews;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{ChatId, DeviceId, StatementHash};
use quorate_terminal::output::{table, time};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct CodeArgs {
    /// Read the recovery code from this file descriptor instead of the terminal
    #[arg(long, value_name = "FD")]
    pub(crate) code_fd: Option<u32>,
    /// Announce it to all your devices instead, and wait 14 days
    #[arg(long, conflicts_with = "code_fd")]
    pub(crate) without_code: bool,
}

/// A pending recovery or an open announcement.
#[derive(Serialize)]
pub(super) struct Waiting {
    pub(super) statement: StatementHash,
    /// [`RECOVERY`], or the name of an intent.
    pub(super) what: &'static str,
    device: DeviceId,
    /// The earliest end of its wait at any custodian.
    pub(super) ready_ms: u64,
    custodians: Vec<String>,
}

pub(super) const RECOVERY: &str = "recovery";

/// Returns what any custodian reports as waiting, the most reported first.
pub(super) fn waiting(views: &AccountViews) -> Vec<Waiting> {
    let mut all = BTreeMap::<StatementHash, Waiting>::new();
    for (custodian, view) in views {
        let recovery = view.recovery.as_ref().and_then(|r| {
            let statement: StatementHash = r.statement.parse().ok()?;
            Some((statement, RECOVERY, device_id(&r.public.parse().ok()?), r.ready_ms))
        });
        let open = view.announced.iter().filter(|a| now_ms() <= a.until_ms);
        let open = open.map(|a| (a.statement, a.intent.name(), a.device, a.ready_ms));
        for (statement, what, device, ready_ms) in open.chain(recovery) {
            let new = Waiting { statement, what, device, ready_ms, custodians: Vec::new() };
            let entry = all.entry(statement).or_insert(new);
            entry.ready_ms = entry.ready_ms.min(ready_ms);
            entry.custodians.push(custodian.clone());
        }
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by_key(|waiting| std::cmp::Reverse(waiting.custodians.len()));
    all
}

/// Returns lines to append to a command's output. Empty unless something waits.
pub(crate) fn describe(views: &AccountViews) -> String {
    let all = waiting(views);
    if all.is_empty() {
        return String::new();
    }
    let rows = all.iter().map(|w| {
        let (device, statement) = (w.device.to_string(), w.statement.to_string());
        [w.what.to_owned(), time(w.ready_ms), device, statement, w.custodians.join(", ")]
    });
    format!(
        "\n{}\nIf the owner did not begin one of these, run `quorate recover veto HASH` on a device of the account now.",
        table(["waiting", "until", "device", "hash", "reported by"], rows)
    )
}

/// `quorate account waiting`.
pub(super) async fn list(context: &Context) -> CommandResult {
    let mut session = Session::open(context)?;
    session.state().await?;
    context.done(&json!({"waiting": waiting(&session.views)}), || {
        match describe(&session.views).trim_start_matches('\n') {
            "" => "No recovery or announcement is reported".to_owned(),
            text => text.to_owned(),
        }
    })
}

/// Starts the wait for `intent`, and prints that.
pub(super) async fn begin(
    session: &mut Session<'_>,
    intent: Intent,
    keys: &[SigningKey],
) -> CommandResult {
    let change = AccountChange::Announce { device: session.keystore.device()?, intent, code: None };
    let sent = session.send(change, keys).await?;
    let text = "Announced it to all your devices. After 14 days, you have 30 days to repeat your command on this device";
    let (mut value, text) = session::describe(&sent, text);
    if matches!(sent, Sent::Done { .. }) {
        value["done"] = json!(false);
        value["announced"] = json!(session.keystore.tip.1);
    }
    session.context.done(&value, || text)
}

/// Returns when this device's wait for `intent` ends. If there is none, it calls [`begin`].
pub(super) async fn find_or_begin(
    session: &mut Session<'_>,
    intent: &Intent,
) -> Result<Option<u64>, Failure> {
    let (state, device) = (session.state().await?, session.keystore.device()?);
    let own = state.announced.iter().filter(|a| a.device == device && a.intent == *intent);
    let ready_ms = own.filter(|a| now_ms() <= a.until_ms).map(|a| a.ready_ms).min();
    if ready_ms.is_none() {
        Box::pin(begin(session, intent.clone(), &[])).await?;
    }
    Ok(ready_ms)
}

/// Asks for the recovery code. Returns an announcement without a wait, and the key that it needs.
pub(super) async fn with_code(
    session: &mut Session<'_>,
    intent: Intent,
    code_fd: Option<u32>,
) -> Result<(AccountChange, SigningKey), Failure> {
    let (code, device) = (session.read_code(code_fd).await?, session.keystore.device()?);
    Ok((AccountChange::Announce { device, intent, code: Some(code.public()) }, code.key()))
}

/// `quorate chat announce`.
pub(crate) async fn chat(chat: ChatId, args: CodeArgs, context: &Context) -> CommandResult {
    let mut session = Session::open(context)?;
    let intent = Intent::chat(&session.keystore.account, &chat);
    if !args.without_code {
        let (change, key) = with_code(&mut session, intent, args.code_fd).await?;
        let text =
            "Announced it. For a day, this device can clear, delete, leave or hand over the chat";
        return session.change(change, &[key], text).await;
    }
    let Some(ready_ms) = find_or_begin(&mut session, &intent).await? else { return Ok(Exit::Ok) };
    context.done(&json!({"done": ready_ms <= now_ms(), "ready_ms": ready_ms}), || {
        format!("It is announced already, and counts from {}", time(ready_ms))
    })
}
