//! `quorate login`: a keystore, an account, and its enrolment.

use super::online::join::{self, OnlineArgs};
use super::{NewDevice, describe_request, secrets};
use crate::commands::Context;
use quorate_authz::chain::ChainId;
use quorate_client::accounts::enrolment::{self, LocalAuthorities, SigningRequest};
use quorate_client::accounts::submission::{PendingStatement, payload_of};
use quorate_client::accounts::{Acceptance, Keystore, location, now_ms};
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file;
use quorate_core::crypto::recovery_code::RecoveryCode;
use quorate_core::types::{AuthorityId, DeploymentId, StatementHash};
use quorate_protocol::api::StatementAcks;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub struct LoginArgs {
    /// Your name on this machine: 1 to 32 characters of a-z, 0-9 and '-'
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    new: NewDevice,
    /// An identity authority that vouches for you; repeat for more [default: all of a local deployment]
    #[arg(long, value_name = "NAME")]
    authority: Vec<AuthorityId>,
    /// Deployment id, if client.toml does not have it
    #[arg(long, value_name = "HEX")]
    deployment_id: Option<DeploymentId>,
    /// Finish with the file that the identity authority sent back
    #[arg(long, value_name = "FILE", conflicts_with_all = ["passphrase", "authority", "out"])]
    complete: Option<PathBuf>,
    #[command(flatten)]
    online: OnlineArgs,
}

pub async fn run(args: LoginArgs, context: &Context) -> CommandResult {
    let deployment = match context.deployment() {
        Ok(deployment) => Some(deployment),
        Err(e) if context.global.deployment.is_some() => return Err(e),
        Err(_) => None,
    };
    if let Some(file) = &args.complete {
        return complete(file, &args, deployment.as_ref(), context).await;
    }
    let layout = deployment.as_ref().map(Deployment::layout).transpose()?.flatten();
    let has_service = deployment.as_ref().is_some_and(|d| d.sign_in_url().is_ok());
    let wants_files = !args.authority.is_empty() || args.new.out.is_some();
    let is_offline =
        args.online == OnlineArgs::default() && (layout.is_some() || wants_files || !has_service);
    let Some(name) = args.name.clone().filter(|_| is_offline) else {
        let given = (args.name.as_deref(), &args.new, args.authority.as_slice());
        return Box::pin(join::run(&args.online, given, context)).await;
    };
    let Some(layout) = layout else {
        return request(&name, &args, deployment.as_ref(), context);
    };
    if !args.authority.is_empty() || args.new.out.is_some() {
        let what = "a local deployment signs with its own identity authorities";
        return Err(Failure::usage(what, "omit --authority and --out"));
    }
    let dir = location::of_name(&context.choice(), deployment.as_ref(), &name)?;
    let sealed = Keystore::exists(&dir) && Keystore::load(&dir)?.is_sealed();
    let fd = context.global.keystore_passphrase_fd;
    let passphrase =
        (args.new.passphrase || sealed).then(|| secrets::keystore_passphrase(fd, !sealed));
    let passphrase = passphrase.transpose()?;
    let mut local = LocalAuthorities::of(&layout)?;
    if let Some(deployment) = &deployment {
        local.home = deployment.default_home()?.id()?;
    }
    let (keystore, acceptance) =
        enrolment::log_in_with(&local, &dir, &name, passphrase.as_ref()).await?;
    done(&keystore, Some(&acceptance), local.code_of(&keystore), context)
}

fn done(
    keystore: &Keystore,
    acceptance: Option<&Acceptance>,
    code: Option<RecoveryCode>,
    context: &Context,
) -> CommandResult {
    let code = code.map(|code| code.expose_text());
    let (name, account, device) = (&keystore.name, keystore.account, keystore.device().ok());
    let value = json!({
        "name": name, "account": account, "device": device, "deployment": keystore.deployment,
        "home": keystore.home(), "recovery_code": code.as_deref(),
        "keystore": keystore.dir, "enrolled": keystore.enrolled, "custodians": acceptance.map(|j| &j.signed),
    });
    context.done(&value, || {
        let by = match acceptance {
            Some(acceptance) => acceptance.to_string(),
            None => "Not verified: no --trust directory was given".to_owned(),
        };
        if !keystore.enrolled {
            return format!("Began the recovery of account {account}\n{by}\nAfter the wait, run `quorate recover finish`.");
        }
        let device = device.map_or_else(String::new, |d| format!("device   {d}\n"));
        format!(
            "Logged in as {name}\naccount  {account}\n{device}keystore {}\n{by}\nThis device has access for 30 days; `quorate device renew` extends it.",
            keystore.dir.display()
        )
    })
}

/// Makes the keystore, and a request for an identity authority on another machine.
fn request(
    name: &str,
    args: &LoginArgs,
    deployment: Option<&Deployment>,
    context: &Context,
) -> CommandResult {
    let written = deployment.and_then(|d| d.file.deployment.parse().ok());
    let id = args.deployment_id.or(written).ok_or_else(|| {
        let next = "give --deployment-id HEX, or a deployment directory whose client.toml has it";
        Failure::usage("the deployment's id is not known here", next)
    })?;
    let listed = deployment.map(|d| d.default_home()?.id()).transpose()?;
    let home = listed.or(context.global.home.clone()).ok_or_else(|| {
        let next = "give --home NAME, or a deployment directory whose client.toml names it";
        Failure::usage("the account's home is not known here", next)
    })?;
    let code = RecoveryCode::generate(&mut rand::rng());
    let keystore = args.new.keystore(name, deployment, context, |dir, key| {
        let authorities = args.authority.iter().cloned().collect();
        let genesis = enrolment::sign_genesis_with_code(
            &id,
            &home,
            authorities,
            &key,
            Some(&code),
            now_ms(),
        )?;
        Keystore::new(dir, name, genesis, key)
    })?;
    let path = args.new.request_path(&keystore);
    let genesis = keystore.genesis().expect("a new account has a genesis");
    small_file::save(&path, &SigningRequest::new(name, id, None, genesis))?;
    let next = "Within the hour, send it to an identity authority, and tell its staff the device's id over another channel, such as a phone call.\n\
                They run `quorate identity enrol`. Then run `quorate login --complete FILE` with the file that they send back.";
    let (mut value, text) = describe_request(&keystore, &path, next)?;
    let code = code.expose_text();
    value["recovery_code"] = json!(code.as_str());
    context.done(&value, || {
        format!("{text}\nWrite down your recovery code, and keep it apart from your devices. It is shown only once: {}", code.as_str())
    })
}

async fn complete(
    file: &Path,
    args: &LoginArgs,
    deployment: Option<&Deployment>,
    context: &Context,
) -> CommandResult {
    let SigningRequest { account, statement, acks, .. } = SigningRequest::load(file)?;
    let dir = match &args.name {
        Some(name) => location::of_name(&context.choice(), deployment, name)?,
        None => location::find(&context.choice(), deployment)?,
    };
    let mut keystore = Keystore::load(&dir)?;
    let tip = (keystore.awaited.map_or(0, |tip| tip.0), StatementHash(statement.hash()));
    let ours = match account {
        None => keystore.genesis().is_some_and(|g| statement.payload == g.payload),
        Some(account) => account == keystore.account && keystore.awaited == Some(tip),
    };
    if !ours {
        let what = format!("{} does not answer a request of this keystore", file.display());
        return Err(Failure::usage(what, "name the requesting keystore with --keystore DIR"));
    }
    let acks = StatementAcks { acks, refused: Vec::new(), unreachable: Vec::new() };
    let chain = ChainId::Account(keystore.account);
    let acceptance = match context.trusted(deployment)? {
        Some(trusted) => Some(trusted.judge_updated(chain, tip, &acks).await),
        None => None,
    };
    match &acceptance {
        _ if acks.acks.is_empty() => {
            let next =
                "use the file that the identity authority returns after `quorate identity enrol`";
            let what = "no custodian has accepted it yet";
            return Err(Failure::new(Exit::Unavailable, "statement_not_done", what, next));
        }
        Some(acceptance) => acceptance.require_done("the enrolment", true)?,
        None => {}
    }
    keystore.finish(&statement);
    keystore.save()?;
    // The used recovery code would open the present one.
    let _ = std::fs::remove_file(dir.join(join::NEXT_CODE_FILE));
    if let Ok(s) = payload_of(&statement) {
        PendingStatement::new(&dir, &s.account, &s.change).finish();
    }
    done(&keystore, acceptance.as_ref(), None, context)
}
