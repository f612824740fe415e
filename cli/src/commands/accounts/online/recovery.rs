//! Recovery codes in the terminal, and a slow recovery that sign-in services sign.

use super::{LoginOptions, read_answer, tell};
use crate::commands::Context;
use crate::commands::accounts::session::{self, Sent, Session, unverified};
use crate::commands::accounts::{NewDevice, secrets, show_request};
use crate::output::remark;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::Keystore;
use quorate_client::accounts::enrolment::SigningRequest;
use quorate_client::accounts::keystore::DEVICE_FILE;
use quorate_client::accounts::submission::refusal_code;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::signin::SignIn;
use quorate_core::crypto::recovery_code::RecoveryCode;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::PublicKey;
use quorate_protocol::api::registry::Account;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use tokio::time::Instant;

/// Shows a code before any statement names it, so that a crash cannot lose it.
pub(super) fn show_new_code(code: &RecoveryCode, note: &str, context: &Context) {
    let text = code.expose_text();
    tell(context, &json!({"event": "recovery_code", "code": text.as_str()}), || {
        format!(
            "Your new recovery code is shown only once:\n\n    {}\n\n\
             Write it down, and keep it apart from your devices. With it and your login, you get back in if you lose them.{note}",
            text.as_str()
        )
    });
    if !context.global.json && std::io::stdin().is_terminal() {
        remark("Press Enter when you have saved it.");
        read_answer();
    }
}

/// Asks for the account's recovery code, and compares it with the key that custodians have.
pub(super) fn read_code(fd: Option<u32>, state: &Account) -> Result<RecoveryCode, Failure> {
    let wrong = |what: &str, next: &str| Failure::new(Exit::Denied, "recovery_code", what, next);
    let without = "without it, use `quorate recover new-code --lost` on a device, or else `quorate recover begin`";
    let key =
        state.code.as_ref().ok_or_else(|| wrong("the account has no recovery code", without))?;
    let text = secrets::recovery_code(fd)?;
    let code = RecoveryCode::parse(&String::from_utf8_lossy(&text))
        .map_err(|e| Failure::usage(e, "check it, and run the command again"))?;
    match code.public().to_string() == *key {
        true => Ok(code),
        false => Err(wrong("this is not the account's recovery code; each works once", without)),
    }
}

#[derive(Debug, clap::Args)]
pub struct NewCodeArgs {
    /// Do it without the present code: announce the new one, and run this again after the wait
    #[arg(long)]
    lost: bool,
    /// Announce another code, although this device has announced one
    #[arg(long, requires = "lost")]
    again: bool,
    /// Read the present code from this file descriptor instead of the terminal
    #[arg(long, value_name = "FD", conflicts_with = "lost")]
    code_fd: Option<u32>,
    /// Read the account secret from this file descriptor instead of the terminal
    #[arg(long, value_name = "FD", requires = "lost")]
    secret_fd: Option<u32>,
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
        let keys = [read_code(args.code_fd, &state)?.key(), next.key()];
        show_new_code(&next, " Keep the old one until this command has succeeded.", context);
        return session.change(AccountChange::SetCode { code, next_code }, &keys, replaced).await;
    }
    let own = state.announced_code.filter(|a| a.device == device.to_string() && !args.again);
    if let Some(announced) = own {
        let next_code = parse(&announced.public)?;
        // Otherwise the service or the home could have this device finish a thief's announcement.
        if session.announced_code() != Some(next_code) {
            let what = "this keystore did not make the code that is announced for its device";
            let next =
                "announce another with --again; if the keystore was copied, revoke this device";
            return Err(Failure::new(Exit::Conflict, "recovery_code", what, next));
        }
        return session.change(AccountChange::SetCode { code, next_code }, &[], replaced).await;
    }
    let secret = session.present_secret(args.secret_fd).await?;
    let keys = Vec::from_iter(secret.into_iter().chain([next.key()]));
    show_new_code(&next, " It works only after the wait.", context);
    session.remember_announced_code(next_code)?;
    let text = "Announced the new recovery code to all your devices. After the wait, which is usually seven days,\n\
                run `quorate recover new-code --lost` here again";
    session.change(AccountChange::AnnounceCode { device, code, next_code }, &keys, text).await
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
    (name, new, secret_fd): (&str, &NewDevice, Option<u32>),
    context: &Context,
) -> CommandResult {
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
    let secret = card.secret.then(|| secrets::secret_key(&card.account, secret_fd, false));
    let secret = secret.transpose()?;
    let change = AccountChange::RecoverBegin { public: first.public(), providers };
    let mut statement = first.sign_next(change, &Vec::from_iter(&secret)).await?;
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
