//! Tells the user of new devices and recoveries, from the account's verified chain.

use crate::commands::Context;
use crate::output::{remark, time};
use quorate_authz::identity::{AccountChange, AccountStatement, Intent};
use quorate_client::Client;
use quorate_client::accounts::Notices;
use quorate_client::exit::Failure;
use quorate_core::types::StatementHash;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;

/// `quorate inbox` waits this long for the custodians.
const READ_WAIT: Duration = Duration::from_secs(5);
/// The home announces a statement before the custodians have it.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(300);

fn describe(hash: &StatementHash, s: &AccountStatement) -> String {
    let device = s.change.device().map(|device| device.to_string()).unwrap_or_default();
    let revoke = format!("run `quorate device revoke {device}`");
    let veto = format!("run `quorate recover veto {hash}`");
    let check = "check `quorate device list`, and revoke devices that you do not have".to_owned();
    let (what, remedy) = match &s.change {
        AccountChange::AddDevice { .. } => (format!("device {device} was added"), revoke),
        AccountChange::RecoverBegin { .. } => {
            (format!("a recovery began for device {device}"), veto)
        }
        AccountChange::RecoverFinish { .. } => (format!("device {device} recovered it"), revoke),
        AccountChange::RecoverWithCode { .. } => (
            format!("device {device} used and replaced the recovery code"),
            format!("{revoke}, secure your login, and run `quorate recover new-code --lost`"),
        ),
        AccountChange::Announce { intent, code, .. } => {
            let action = match intent {
                Intent::Close => "close the account",
                Intent::Code { .. } => "replace the recovery code",
                Intent::Authorities { .. } => "remove an identity authority",
                Intent::Unlink { .. } => "remove a login",
                Intent::Chat { .. } => "clear, delete or hand over a chat",
            };
            let how = if code.is_some() { "used the recovery code" } else { "waits 14 days" };
            (format!("device {device} {how} to {action}"), format!("{veto}, and {revoke}"))
        }
        AccountChange::SetCode { .. } => ("the recovery code was replaced".into(), check),
        AccountChange::SetRecovery { code_only } => {
            let state = if *code_only { "off" } else { "on" };
            (format!("recoveries without the code were switched {state}"), check)
        }
        _ => ("the identity authorities were changed".into(), check),
    };
    format!("Your account, {}: {what}. If that was not you, {remedy}.", time(s.at_ms))
}

/// Gives each new notice to `show`, and returns the number up to which the chain was read.
async fn show_new(
    context: &Context,
    mut show: impl FnMut(Value, String) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let deployment = context.deployment()?;
    let Some(trusted) = context.trusted(Some(&deployment))? else { return Ok(u64::MAX) };
    let keystore = context.keystore(&deployment)?;
    let (trusted, keystore) = (&trusted, &keystore);
    let read = |client: Client| async move { Notices::read(&client, trusted, keystore).await };
    let notices = context.homes()?.ask_any(read).await?;
    for (hash, s) in &notices.statements {
        let value = json!({
            "event": "notice", "change": s.change.name(), "device": s.change.device(),
            "number": s.number, "at_ms": s.at_ms, "statement": hash,
        });
        show(value, describe(hash, s))?;
    }
    if notices.has_unknown {
        let text = "Your account was changed in a way that this version cannot show. Update it.";
        show(json!({"event": "notice", "change": "unknown"}), text.to_owned())?;
    }
    notices.mark_shown(keystore);
    Ok(notices.tip.0)
}

/// Prints new notices to standard error. After a failure, the next call prints them.
pub(crate) async fn remark_new(context: &Context) {
    let show = |value: Value, text| {
        remark(if context.global.json { value.to_string() } else { text });
        Ok(())
    };
    if let Ok(Err(e)) = tokio::time::timeout(READ_WAIT, Box::pin(show_new(context, show))).await
        && e.code == quorate_protocol::code::ErrorCode::UpdateNeeded
    {
        remark(format!("Update this program: {}.", e.what));
    }
}

/// Prints notices whenever the chain has not been read up to `announced`.
pub(crate) async fn follow(mut announced: watch::Receiver<u64>, context: &Context) -> Infallible {
    let (mut read, mut pause) = (None, FIRST_PAUSE);
    loop {
        let wanted = Some(*announced.borrow_and_update());
        if read < wanted {
            let show = |value: Value, text| context.show(&value, || text);
            read = Box::pin(show_new(context, show)).await.ok().or(read);
        }
        tokio::select! {
            biased;
            Ok(()) = announced.changed() => pause = FIRST_PAUSE,
            () = tokio::time::sleep(pause) => pause = PAUSE_MAX.min(2 * pause),
        }
    }
}
