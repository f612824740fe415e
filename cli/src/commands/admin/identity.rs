//! `quorate identity`: an identity authority. It runs no node. On its own machine it signs
//! statements about user accounts. A genesis goes to each custodian's registry plane, and later
//! statements go through the home.

use super::authority::{AuthorityArgs, OwnAuthority, THOROUGH};
use crate::commands::Context;
use crate::commands::accounts::device::save_card;
use crate::commands::accounts::restrict::{self, ConfirmArgs};
use crate::commands::accounts::session::{self, unverified};
use crate::commands::accounts::{announce, forks};
use crate::commands::entity::{ContactChange, failed, open, report_contact};
use quorate_authz::chain::ChainId;
use quorate_authz::identity::{AccountChange, AccountPayload, account_id, device_id};
use quorate_client::accounts::enrolment::{SigningRequest, sign_restriction};
use quorate_client::accounts::{KnownDevices, now_ms};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file;
use quorate_core::types::{AccountId, DeviceId, StatementHash};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::{ca, files};
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

#[derive(Debug, clap::Subcommand)]
pub enum IdentityCommand {
    #[cfg(feature = "sign-in")]
    #[command(flatten)]
    SignIn(super::sign_in::SignInCommand),
    /// Show an authority's keys and when they expire
    Show(AuthorityArgs),
    /// Renew the client certificate before it expires
    Renew(AuthorityArgs),
    /// Create a new statement key, and tell the custodians
    ///
    /// This also renews the client certificate. The new keys get the passphrase of statement.key. If you have lost
    /// that passphrase, remove the file first, and they get the passphrase of the root keys.
    Rotate {
        #[command(flatten)]
        authority: AuthorityArgs,
        /// The old key was stolen: make custodians stop accepting it
        #[arg(long)]
        forget_old: bool,
        /// Send nothing; `quorate identity publish` does that later
        #[arg(long)]
        no_push: bool,
    },
    /// Change how the other companies reach you, and tell the custodians
    SetContact {
        #[command(flatten)]
        authority: AuthorityArgs,
        #[command(flatten)]
        change: ContactChange,
    },
    /// Send the descriptor to the custodians, and fetch everybody's newest addresses
    Publish(AuthorityArgs),
    /// Sign a person's request and send it to the custodians; changes of an account go through the home of --deployment
    Enrol(SignArgs),
    /// Sign a recovery that another authority will send to the custodians
    Attest(SignArgs),
    /// Write an account's card, for a person who has lost all devices
    Card {
        #[command(flatten)]
        at: AccountArgs,
        /// Where to write it
        #[arg(long, short, value_name = "FILE")]
        out: PathBuf,
    },
    /// Revoke a device of an account permanently, for a person who lost it; it keeps its veto
    Revoke {
        #[command(flatten)]
        at: AccountArgs,
        /// The device
        #[arg(long)]
        device: DeviceId,
        /// Also write a request to end the device's veto, which an authority of another entity enrols
        #[arg(long, value_name = "FILE")]
        end_veto: Option<PathBuf>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct AccountArgs {
    #[command(flatten)]
    authority: AuthorityArgs,
    /// The account
    #[arg(long)]
    account: AccountId,
}

#[derive(Debug, clap::Args)]
pub struct SignArgs {
    /// The file that `quorate login`, `quorate device` or `quorate recover begin` wrote
    request: PathBuf,
    #[command(flatten)]
    authority: AuthorityArgs,
    /// The device's id, as the person told you over another channel
    #[arg(long, value_name = "HEX")]
    device: DeviceId,
    /// Where to write the signed request [default: over the request]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Name the change, unless it creates an account, renews a device or finishes a recovery; check first that the account's owner wants it
    #[arg(long, value_name = "CHANGE")]
    confirm: Option<String>,
}

pub async fn run(command: IdentityCommand, context: &Context) -> CommandResult {
    let with_root_keys =
        |args: &AuthorityArgs| open(ClusterRole::Authority, &args.load(context)?.dir);
    match command {
        #[cfg(feature = "sign-in")]
        IdentityCommand::SignIn(command) => super::sign_in::run(command, context).await,
        IdentityCommand::Enrol(args) => enrol(&args, context).await,
        IdentityCommand::Attest(args) => attest(&args, context),
        IdentityCommand::Card { at, out } => {
            let registry = at.authority.load(context)?.submitter(context).await?.direct;
            let views = registry.views(&at.account).await?;
            let (fork, recovery) = (forks::describe(&views), announce::describe(&views));
            let next = format!(
                "The person gives it to `quorate login --recover --card`, or without the code to `quorate recover begin --card`{fork}{recovery}"
            );
            save_card(&registry.card_of(at.account, &views)?, &out, &next, context)
        }
        IdentityCommand::Revoke { at, device, end_veto, confirm } => {
            revoke(&at, device, end_veto, confirm, context).await
        }
        IdentityCommand::Show(args) => show(&args.load(context)?, &[], context),
        IdentityCommand::Renew(args) => {
            let entity = with_root_keys(&args)?;
            entity.issue_authority().map_err(failed)?;
            let path = entity.dir.join("authority.crt");
            context.done(&path, || format!("Renewed {}", path.display()))
        }
        IdentityCommand::SetContact { authority, change } => {
            change.sign(&mut with_root_keys(&authority)?)?;
            let authority = authority.load(context)?;
            if !change.no_push {
                authority.publish(THOROUGH).await?;
            }
            report_contact(&authority.descriptor, context)
        }
        IdentityCommand::Rotate { authority, forget_old, no_push } => {
            with_root_keys(&authority)?.rotate_statement_key(forget_old).map_err(failed)?;
            let authority = authority.load(context)?;
            if no_push {
                remark("Custodians learn of the new key with `quorate identity publish`.");
                return show(&authority, &[], context);
            }
            show(&authority, &authority.publish(THOROUGH).await?, context)
        }
        IdentityCommand::Publish(args) => {
            let authority = args.load(context)?;
            show(&authority, &authority.publish(THOROUGH).await?, context)
        }
    }
}

impl SignArgs {
    /// Signs the request if it is about the device that the person named. Returns the change's name.
    fn sign(
        &self,
        authority: &OwnAuthority,
        request: &mut SigningRequest,
    ) -> Result<&'static str, Failure> {
        if request.deployment != authority.descriptor.deployment {
            let what = format!("the request is for deployment {}", request.deployment);
            return Err(Failure::usage(what, "ask the person for a request for this deployment"));
        }
        let (change, device, risk) = match request.payload()? {
            AccountPayload::Genesis(g) => ("genesis", Some(device_id(&g.device)), None),
            AccountPayload::Statement(s) => {
                (s.change.name(), s.change.device(), risk_of(&s.change))
            }
            AccountPayload::Restriction(r) => {
                (r.change.name(), r.change.device(), Some("can lock the owner out"))
            }
        };
        if device.is_some_and(|d| d != self.device) {
            let what = format!("the request is not for device {}", self.device);
            let next = "do not sign it; ask the person again, over a channel that you trust";
            return Err(Failure::new(Exit::Conflict, "device", what, next));
        }
        if let Some(risk) = risk
            && self.confirm.as_deref() != Some(change)
        {
            let what = format!("the request is for {change}, which {risk}");
            let next = format!("ask the owner, not over the device; then add --confirm {change}");
            return Err(Failure::usage(what, next));
        }
        request.sign(&authority.statement_key()?);
        Ok(change)
    }

    fn out(&self) -> &Path {
        self.out.as_deref().unwrap_or(&self.request)
    }
}

/// Describes the harm if an attacker presents `change` as a routine request.
fn risk_of(change: &AccountChange) -> Option<&'static str> {
    Some(match change {
        // Only the device that two authorities confirmed can finish a recovery.
        AccountChange::Renew { .. } | AccountChange::RecoverFinish { .. } => return None,
        AccountChange::AddDevice { .. }
        | AccountChange::RecoverBegin { .. }
        | AccountChange::RecoverWithCode { .. } => {
            "gives a new device access to an existing account"
        }
        AccountChange::Announce { .. } => "prepares something that cannot be undone",
        AccountChange::SetRecovery { .. } | AccountChange::SetAuthorities { .. } => {
            "can prevent every recovery of the account"
        }
        AccountChange::SetCode { .. } => "replaces the code that recovers the account",
        AccountChange::Close | AccountChange::SetInactivity { .. } => {
            "can destroy the account's data"
        }
        AccountChange::SetRestricted { .. } => "changes how the account's data may be used",
    })
}

async fn enrol(args: &SignArgs, context: &Context) -> CommandResult {
    let mut request = SigningRequest::load(&args.request)?;
    let authority = args.authority.load(context)?;
    let change = args.sign(&authority, &mut request)?;
    let account = request.account.unwrap_or_else(|| account_id(&request.statement));
    let submitter = authority.submitter(context).await?;
    let acks = match request.account {
        None => submitter.direct.submit(None, &request.statement).await,
        Some(_) => submitter.submit(&request.statement, Instant::now()).await?.acks,
    };
    request.acks.clone_from(&acks.acks);
    let (device, out) = (args.device, args.out());
    small_file::save(out, &request)?;
    let (number, gives_access) = match request.payload()? {
        AccountPayload::Genesis(_) => (0, true),
        AccountPayload::Statement(s) => (s.number, true),
        AccountPayload::Restriction(_) => (0, false),
    };
    let tip = (number, StatementHash(request.statement.hash()));
    let trusted = submitter.trusted.as_ref().ok_or_else(|| unverified(change))?;
    let acceptance = trusted.judge_updated(ChainId::Account(account), tip, &acks).await;
    acceptance.require_done(change, gives_access)?;
    context.remark_missing(&submitter.tell_all_homes(&request.statement).await);
    let value = json!({"account": account, "device": device, "change": change, "custodians": acceptance.signed, "assurance": acceptance.assurance, "answer": out});
    let next =
        format!("\nSend {} back to the person, for `quorate login --complete`", out.display());
    let next = if gives_access { next.as_str() } else { "" };
    context.done(&value, || {
        format!("Signed {change} of account {account}, device {device}\n{acceptance}{next}")
    })
}

fn attest(args: &SignArgs, context: &Context) -> CommandResult {
    let mut request = SigningRequest::load(&args.request)?;
    let recovers = matches!(request.payload()?, AccountPayload::Statement(s)
        if matches!(s.change, AccountChange::RecoverBegin { .. }));
    if !recovers {
        let next = "sign this one and send it to the custodians with `quorate identity enrol`";
        return Err(Failure::usage("only a recovery is signed without being sent", next));
    }
    let change = args.sign(&args.authority.load(context)?, &mut request)?;
    small_file::save(args.out(), &request)?;
    let (device, out) = (args.device, args.out());
    let value = json!({"account": request.account, "device": device, "change": change, "answer": out, "done": false});
    context.done(&value, || {
        format!(
            "Signed {change}, device {device}. It is not submitted yet.\n\
             Within the hour, send {} to an authority of another legal entity, for `quorate identity enrol`",
            out.display()
        )
    })
}

async fn revoke(
    at: &AccountArgs,
    device: DeviceId,
    end_veto: Option<PathBuf>,
    confirm: ConfirmArgs,
    context: &Context,
) -> CommandResult {
    let authority = at.authority.load(context)?;
    let (key, submitter) = (authority.statement_key()?, authority.submitter(context).await?);
    let (deployment, account) = (authority.descriptor.deployment, at.account);
    let known = KnownDevices::reported(&submitter.direct.views(&account).await?);
    let sign = |ends_veto| {
        let change = known.revocation(device, None, ends_veto);
        sign_restriction((deployment, account), now_ms(), change, &[&key])
    };
    let (signed, started) = (sign(false), Instant::now());
    let answer = submitter.submit(&signed, started).await?;
    let sent = confirm.finish(&submitter, &signed, &answer, context).await?;
    let kept = known.descendants(device);
    let (mut value, mut text) = session::describe(&sent, &format!("Revoked device {device}"));
    text += &restrict::describe_kept(&kept);
    if let Some(path) = &end_veto {
        let request =
            SigningRequest::new(&authority.descriptor.id, deployment, Some(account), &sign(true));
        small_file::save(path, &request)?;
        text += &format!(
            "\nTo end its veto, an authority of another legal entity runs `quorate identity enrol {} --device {device} --confirm revoke`.",
            path.display()
        );
    }
    value["account"] = json!(account);
    value["device"] = json!(device);
    value["kept"] = json!(kept);
    value["request"] = json!(end_veto);
    context.done(&value, || text)
}

/// Prints an authority's descriptor and keys.
fn show(authority: &OwnAuthority, sent_to: &[String], context: &Context) -> CommandResult {
    authority.statement_key()?;
    let d = &authority.descriptor;
    let pem = files::read(&authority.dir.join("authority.crt")).map_err(failed)?;
    let expires = ca::not_after(&String::from_utf8_lossy(&pem)).map_err(failed)?;
    let expires_s = expires.duration_since(std::time::UNIX_EPOCH).map_or(0, |d| d.as_secs());
    let (path, fingerprint) = (authority.dir.join("descriptor.json"), d.fingerprint());
    let value = json!({
        "name": d.id, "deployment": d.deployment, "revision": d.revision,
        "jurisdiction": d.jurisdiction, "legal_entity": d.legal_entity,
        "descriptor": path, "fingerprint": fingerprint,
        "statement_keys": d.statement_keys, "certificate_expires_s": expires_s, "sent_to": sent_to,
    });
    context.done(&value, || {
        let next = match sent_to {
            [] => String::new(),
            _ => format!("\nSent the descriptor to {}. Their nodes pass it on.", sent_to.join(", ")),
        };
        let (version, key_ms) = d.statement_keys.last().map_or((0, 0), |k| (k.version, k.not_after_ms));
        let (key, certificate, path) = (time(key_ms), time(expires_s * 1000), path.display());
        format!(
            "authority {} of deployment {}, revision {}\n{}, jurisdiction {}\ndescriptor {path}\n  fingerprint {fingerprint}\n\
             statement key version {version} expires at {key}; client certificate expires at {certificate}{next}",
            d.id, d.deployment, d.revision, d.legal_entity, d.jurisdiction,
        )
    })
}
