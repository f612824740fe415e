//! Tells the user of new devices and recoveries, from the account's verified chain.

use super::device_names::DeviceNames;
use crate::commands::Context;
use quorate_authz::identity::{AccountChange, AccountStatement, Intent};
use quorate_client::Client;
use quorate_client::accounts::{Freshness, Notices};
use quorate_client::exit::Failure;
use quorate_core::types::StatementHash;
use quorate_terminal::output::{remark, time};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// `quorate inbox` waits this long for the custodians.
const READ_WAIT: Duration = Duration::from_secs(5);
/// The home announces a statement before the custodians have it.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// A stream waits this long for the custodians.
const FOLLOW_WAIT: Duration = Duration::from_secs(60);
/// A stream reads the chain this often, because a home that hides a statement announces none.
const READ_EVERY: Duration = Duration::from_secs(3_600);

/// Warns on standard error if a recovery could be hidden.
pub(crate) fn warn_if_stale(context: &Context, freshness: Freshness) {
    if !freshness.is_stale() {
        return;
    }
    let since = match freshness.signed_ms {
        0 => "recently".to_owned(),
        signed_ms => format!("since {}", time(signed_ms)),
    };
    remark(match context.global.json {
        true => json!({"event": "stale_tip", "signed_ms": freshness.signed_ms}).to_string(),
        false => format!(
            "Warning: the custodians have not confirmed your account's statements {since}, so your home could be hiding a recovery or an announcement. Check this device's clock. If it is right, run `quorate device list`, and ask your identity authority what it has signed."
        ),
    });
}

fn describe(hash: &StatementHash, s: &AccountStatement, names: &DeviceNames) -> String {
    let id = s.change.device().map(|device| device.to_string()).unwrap_or_default();
    let device = s.change.device().map(|device| names.describe(device)).unwrap_or_default();
    let revoke = format!("run `quorate device revoke {id}`");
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

/// Gives each new notice to `show`, and returns the number up to which the chain was read, if any.
async fn show_new(
    context: &Context,
    wait: Duration,
    mut show: impl FnMut(Value, String) -> Result<(), Failure>,
) -> Result<Option<u64>, Failure> {
    let deployment = context.deployment()?;
    let Some(trusted) = context.trusted(Some(&deployment))? else { return Ok(Some(u64::MAX)) };
    let keystore = context.keystore(&deployment)?;
    let (trusted, keystore) = (&trusted, &keystore);
    let read = |client: Client| async move { Notices::read(&client, trusted, keystore).await };
    let homes = context.homes()?;
    let notices = match tokio::time::timeout(wait, homes.ask_any(read)).await {
        Ok(Ok(notices)) => notices,
        failed => {
            if let Ok(Err(e)) = failed
                && e.code == quorate_protocol::code::ErrorCode::UpdateNeeded
            {
                remark(format!("Update this program: {}.", e.what));
            }
            warn_if_stale(context, Freshness::last_known(keystore));
            return Ok(None);
        }
    };
    warn_if_stale(context, notices.freshness);
    let names = match context.global.json || notices.statements.is_empty() {
        true => DeviceNames::default(),
        false => DeviceNames::read(Ok(homes.clone())).await,
    };
    for (hash, s) in &notices.statements {
        let value = json!({
            "event": "notice", "change": s.change.name(), "device": s.change.device(),
            "number": s.number, "at_ms": s.at_ms, "statement": hash,
        });
        show(value, describe(hash, s, &names))?;
    }
    if notices.has_unknown {
        let text = "Your account was changed in a way that this version cannot show. Update it.";
        show(json!({"event": "notice", "change": "unknown"}), text.to_owned())?;
    }
    notices.mark_shown(keystore);
    Ok(Some(notices.tip.0))
}

/// Prints new notices to standard error. After a failure, the next call prints them.
pub(crate) async fn remark_new(context: &Context) {
    let show = |value: Value, text| {
        remark(if context.global.json { value.to_string() } else { text });
        Ok(())
    };
    let _ = Box::pin(show_new(context, READ_WAIT, show)).await;
}

/// Prints notices whenever the chain has not been read up to `announced`, or not for an hour.
pub(crate) async fn follow(mut announced: watch::Receiver<u64>, context: &Context) -> ! {
    let (mut read, mut pause) = (None, FIRST_PAUSE);
    let mut due = Instant::now() + READ_EVERY;
    loop {
        let wanted = Some(*announced.borrow_and_update());
        if read < wanted || due <= Instant::now() {
            due = Instant::now() + READ_EVERY;
            let show = |value: Value, text| context.show(&value, || text);
            read = Box::pin(show_new(context, FOLLOW_WAIT, show)).await.ok().flatten().or(read);
        }
        tokio::select! {
            biased;
            Ok(()) = announced.changed() => pause = FIRST_PAUSE,
            () = tokio::time::sleep(pause) => pause = PAUSE_MAX.min(2 * pause),
        }
    }
}
