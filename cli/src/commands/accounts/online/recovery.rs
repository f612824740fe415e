//! Recovery codes in the terminal, and a slow recovery that sign-in services sign.

use super::{LoginOptions, read_answer};
use crate::commands::Context;
use crate::commands::accounts::session::{self, Sent, Session, unverified};
use crate::commands::accounts::{NewDevice, announce, show_request};
use quorate_authz::identity::{AccountChange, Intent};
use quorate_client::accounts::enrolment::SigningRequest;
use quorate_client::accounts::keystore::DEVICE_FILE;
use quorate_client::accounts::submission::refusal_code;
use quorate_client::accounts::{Keystore, now_ms};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::signin::SignIn;
use quorate_client::small_file;
use quorate_core::crypto::recovery_code::RecoveryCode;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::crypto::vault;
use quorate_core::types::{PublicKey, RootKey, Secret};
use quorate_terminal::output::remark;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::Path;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// Shows a code before any statement names it, so that a crash cannot lose it.
///
/// It fails if the code cannot be written, because nobody would then know it.
pub(super) fn show_new_code(
    code: &RecoveryCode,
    note: &str,
    context: &Context,
) -> Result<(), Failure> {
    let text = code.expose_text();
    let shown = match context.global.json {
        true => json!({"event": "recovery_code", "code": text.as_str()}).to_string(),
        false => format!(
            "Your new recovery code is shown only once:\n\n    {}\n\n\
             Write it down, and keep it apart from your devices. With it and your login, you get back in if you lose them.{note}",
            text.as_str()
        ),
    };
    writeln!(std::io::stderr().lock(), "{shown}").map_err(|e| {
        Failure::file("write the recovery code to", Path::new("standard error"), &e)
    })?;
    if !context.global.json && std::io::stdin().is_terminal() {
        remark("Press Enter when you have saved it.");
        read_answer();
    }
    Ok(())
}

/// Returns the code that is to follow `present`. `file` keeps it, encrypted under that code.
///
/// Every attempt of a recovery must name the same one, because an earlier attempt can arrive late.
pub(super) fn code_after(present: &RecoveryCode, file: &Path) -> Result<RecoveryCode, Failure> {
    let (root, label) = (RootKey(present.key().seed()), "keystore-next-code/1");
    let earlier = || {
        let locked: Vec<u8> = serde_json::from_slice(&small_file::read_limited(file).ok()?).ok()?;
        let text = vault::unlock(&root, label, &locked).ok()?;
        RecoveryCode::parse(&String::from_utf8_lossy(text.expose())).ok()
    };
    if let Some(code) = earlier() {
        return Ok(code);
    }
    let code = RecoveryCode::generate(&mut rand::rng());
    let text = Zeroizing::new(code.expose_text().replace('-', ""));
    let text = Secret::<32>::from_slice(text.as_bytes()).expect("a code has 32 characters");
    small_file::save(file, &vault::lock(&root, label, rand::random(), &text))?;
    Ok(code)
}

#[derive(Debug, clap::Args)]
pub struct NewCodeArgs {
    /// Do it without the present code: announce the new one, and run this again after 14 days
    #[arg(long)]
    lost: bool,
    /// Announce another code, although this device has announced one
    #[arg(long, requires = "lost")]
    again: bool,
    /// Read the present code from this file descriptor instead of the terminal
    #[arg(long, value_name = "FD", conflicts_with = "lost")]
    code_fd: Option<u32>,
}

pub async fn new_code(args: NewCodeArgs, context: &Context) -> CommandResult {
    let mut session = Session::open(context)?;
    let (state, device) = (session.state().await?, session.keystore.device()?);
    let parse = |key: &String| key.parse::<PublicKey>().map_err(Failure::bad_answer);
    let code = state.code.as_ref().map(parse).transpose()?;
    let replaced = "Replaced the recovery code. Only the new one works now";
    let next = RecoveryCode::generate(&mut rand::rng());
    let next_code = next.public();
    if !args.lost {
        let keys = [session.read_code(args.code_fd).await?.key(), next.key()];
        show_new_code(&next, " Keep the old one until this command has succeeded.", context)?;
        return session.change(AccountChange::SetCode { code, next_code }, &keys, replaced).await;
    }
    // Only the keystore names the code, or the home could have it finish a thief's announcement.
    let mut own = state.announced.iter().filter(|a| a.device == device && now_ms() <= a.until_ms);
    if let Some(next_code) = session.announced_code().filter(|_| !args.again)
        && own.any(|a| a.intent == Intent::Code { next_code })
    {
        return session.change(AccountChange::SetCode { code, next_code }, &[], replaced).await;
    }
    show_new_code(&next, " It works only after the wait.", context)?;
    session.remember_announced_code(next_code)?;
    announce::begin(&mut session, Intent::Code { next_code }, &[next.key()]).await
}

/// The services that sign the start of a recovery.
#[derive(Debug, clap::Args)]
pub struct BeginOnline {
    /// Log in at the sign-in service of one of the account's authorities. Name two, or take the request to another's staff
    #[arg(long, value_name = "URL", conflicts_with_all = ["account", "card"])]
    pub(crate) service: Vec<String>,
    #[command(flatten)]
    login: LoginOptions,
    /// The login provider at the second service
    #[arg(long, value_name = "NAME")]
    second_provider: Option<String>,
}

pub async fn begin(
    args: &BeginOnline,
    (name, new): (&str, &NewDevice),
    context: &Context,
) -> CommandResult {
    if args.service.len() > 2 {
        let what = "exactly two authorities sign a recovery";
        return Err(Failure::usage(what, "give --service at most twice"));
    }
    let deployment = context.deployment()?;
    let submitter = deployment.submitter(context.global.trust.as_deref())?;
    let id = *submitter.trusted.as_ref().ok_or_else(|| unverified("a recovery"))?.deployment();
    let key = SigningKey::generate(&mut rand::rng());
    let copy_key = || SigningKey::from_seed(&key.seed());
    let (mut services, mut providers, mut record) = (Vec::<SignIn>::new(), BTreeMap::new(), None);
    for url in &args.service {
        let mut options = args.login.clone();
        if record.is_some() {
            options.provider.clone_from(&args.second_provider);
            options.trial.take_if(|_| options.provider.is_some());
        }
        let mut service = SignIn::new(url, id, copy_key())?;
        let login = options.log_in(&mut service, context).await?;
        service.account = login.account;
        if login.account.is_none() || services.iter().any(|s| s.account != login.account) {
            let what = format!("the login at {url} does not belong to the account");
            return Err(Failure::new(Exit::Denied, "wrong_login", what, "use another login"));
        }
        providers.insert(service.info().await?.authority, login.login.issuer.clone());
        record.get_or_insert_with(|| options.record(Some(url.clone()), &login));
        services.push(service);
    }
    let (Some(first), Some(record)) = (services.first(), record) else {
        return Err(Failure::usage("no service given", "name one with --service URL"));
    };
    let (card, _) = first.read_account().await?;
    let change = AccountChange::RecoverBegin { public: first.public(), providers };
    let mut statement = first.sign_next(change, &[]).await?;
    for service in &services {
        statement = service.countersign(&statement).await?;
    }
    let mut keystore = new.keystore(name, Some(&deployment), context, |dir, _| {
        record.save(dir)?;
        Ok(Keystore::from_card(dir, name, &card, copy_key()))
    })?;
    if services.len() == 1 {
        let request = SigningRequest::new(name, id, Some(card.account), &statement);
        let path = new.request_path(&keystore);
        session::save_request(&mut keystore, &request, card.number + 1, &path)?;
        let next = "Within the hour, have the staff of another of the account's authorities sign and send it (`quorate identity enrol`).\n\
                    Then run `quorate login --complete FILE` with the file that comes back, wait, and run `quorate recover finish`.";
        return show_request(&keystore, &path, next, context);
    }
    let answer = submitter.submit(&statement, Instant::now()).await;
    if refusal_code(&answer).is_some() {
        // No custodian has the key, and its keystore would be in the way of the next attempt.
        let _ = std::fs::remove_file(keystore.dir.join(DEVICE_FILE));
    }
    let acceptance = submitter.confirm(&statement, &answer?)?;
    let text = "Began the recovery. After the wait, which is usually seven days, run `quorate recover finish`";
    session::show(&Sent::Done { acceptance, bypassed_home: false }, text, context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_recovery_names_the_same_next_code() {
        let dir = tempfile::tempdir().unwrap();
        let next =
            |code: &RecoveryCode| code_after(code, &dir.path().join("next")).unwrap().public();
        let [code, other] = [(); 2].map(|()| RecoveryCode::generate(&mut rand::rng()));
        let first = next(&code);
        assert_eq!(next(&code), first);
        assert_ne!(next(&other), first);
    }
}
