//! `quorate identity`: an identity authority. It runs no node. On its own machine it signs
//! statements about user accounts. A genesis goes to each custodian's registry plane, and later
//! statements go through the home.

use crate::commands::Context;
use crate::commands::accounts::device::save_card;
use crate::commands::accounts::session::BYPASSED;
use crate::commands::accounts::{forks, recover};
use crate::commands::entity::{SEND_DESCRIPTOR, failed, open};
use crate::output::time;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, account_id, device_id};
use quorate_client::accounts::enrolment::{SigningRequest, sign_statement, statement_key};
use quorate_client::accounts::submission::{PendingStatement, Submitter, refusal_code};
use quorate_client::accounts::{RegistryClient, TrustedCustodians};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file;
use quorate_core::types::{
    AccountId, AuthorityId, CustodianId, DeploymentId, DeviceId, StatementHash,
};
use quorate_net::config::{ClusterRole, KeyProvider, RaftOptions, StoreKind};
use quorate_net::pki::entity::{self, Entity, EntitySpec};
use quorate_net::pki::{ca, files};
use quorate_protocol::api::StatementAcks;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

#[derive(Debug, clap::Subcommand)]
pub enum IdentityCommand {
    /// Create an authority's keys and client certificate, and print its descriptor's fingerprint
    Init {
        /// A new directory on the authority's own machine
        #[arg(long)]
        dir: PathBuf,
        /// Name, unique in the deployment (id-ee, ...)
        #[arg(long)]
        name: AuthorityId,
        /// Deployment id from `home init`
        #[arg(long, value_name = "HEX")]
        deployment_id: DeploymentId,
        /// Jurisdiction, as a short code
        #[arg(long)]
        jurisdiction: String,
        /// The legal entity that runs it
        #[arg(long)]
        entity: String,
    },
    /// Show an authority's keys and when they expire
    Show(AuthorityDir),
    /// Renew the client certificate before it expires
    Renew(AuthorityDir),
    /// Create a new statement key, and name it in the next revision of the descriptor
    Rotate {
        #[command(flatten)]
        authority: AuthorityDir,
        /// The old key was stolen: entities with the new descriptor stop accepting it
        #[arg(long)]
        forget_old: bool,
    },
    /// Sign a person's request and send it to the custodians; changes of an account go through the home of --deployment
    Enrol {
        #[command(flatten)]
        sign: SignArgs,
        #[command(flatten)]
        registry: RegistryArgs,
    },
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
    /// Revoke a device of an account permanently, for a person who lost it
    Revoke {
        #[command(flatten)]
        at: AccountArgs,
        /// The device
        #[arg(long)]
        device: DeviceId,
    },
}

#[derive(Debug, clap::Args)]
pub struct AuthorityDir {
    /// The authority's own directory, made by `identity init`
    #[arg(long)]
    dir: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct AccountArgs {
    /// The authority's own directory, made by `identity init`
    #[arg(long, value_name = "DIR")]
    authority: PathBuf,
    #[command(flatten)]
    registry: RegistryArgs,
    /// The account
    #[arg(long)]
    account: AccountId,
}

#[derive(Debug, clap::Args)]
pub struct RegistryArgs {
    /// A custodian's registry plane, as NAME=HOST:PORT[,HOST:PORT...]; repeat for each [default: those of the local deployment]
    #[arg(long, value_name = "NAME=ADDRESSES")]
    registry: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub struct SignArgs {
    /// The file that `quorate login`, `quorate device` or `quorate recover begin` wrote
    request: PathBuf,
    /// The authority's own directory, made by `identity init`
    #[arg(long, value_name = "DIR")]
    authority: PathBuf,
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
    let authority = |dir: &Path| open(ClusterRole::Authority, dir);
    match command {
        IdentityCommand::Enrol { sign, registry } => enrol(&sign, &registry, context).await,
        IdentityCommand::Attest(args) => attest(&args, context),
        IdentityCommand::Card { at, out } => {
            authority(&at.authority)?;
            let registry = at.registry.open(&at.authority, context)?.direct;
            let views = registry.views(&at.account).await?;
            let (fork, recovery) = (forks::describe(&views), recover::describe(&views));
            let next =
                format!("The person gives it to `quorate recover begin --card`{fork}{recovery}");
            save_card(&registry.card_of(at.account, &views)?, &out, &next, context)
        }
        IdentityCommand::Revoke { at, device } => revoke(&at, device, context).await,
        IdentityCommand::Init { dir, name, deployment_id, jurisdiction, entity } => {
            let spec = EntitySpec {
                deployment: deployment_id,
                key_provider: KeyProvider::KeyFile,
                role: ClusterRole::Authority,
                id: name.to_string(),
                jurisdiction,
                legal_entity: entity,
                provider: "undeclared".into(),
                network: "undeclared".into(),
                nodes: Vec::new(),
                store: StoreKind::default(),
                raft: RaftOptions::default(),
                home: None,
            };
            let next = format!(
                "\n{SEND_DESCRIPTOR}\n\
                 Trust the custodians' descriptors here, too, before you enrol the first person.\n\
                 The machine that signs needs only statement.key, authority.crt, authority.key, descriptor.json and trust/.\n\
                 Keep ca.key and identity.key elsewhere."
            );
            show(&entity::init(&dir, &spec).map_err(failed)?, &next, context)
        }
        IdentityCommand::Show(AuthorityDir { dir }) => show(&authority(&dir)?, "", context),
        IdentityCommand::Renew(AuthorityDir { dir }) => {
            authority(&dir)?.issue_authority().map_err(failed)?;
            let path = dir.join("authority.crt");
            context.done(&path, || format!("Renewed {}", path.display()))
        }
        IdentityCommand::Rotate { authority: AuthorityDir { dir }, forget_old } => {
            let mut entity = authority(&dir)?;
            entity.rotate_statement_key(forget_old).map_err(failed)?;
            let next = "\nEvery custodian and home needs the new descriptor.json (`quorate trust add`, same fingerprint).\n\
                        Until a custodian has it, it refuses signatures of the new key.";
            show(&entity, next, context)
        }
    }
}

impl RegistryArgs {
    /// Connects to the home and the custodians' registry planes, and loads the keys to verify their answers.
    fn open(&self, authority: &Path, context: &Context) -> Result<Submitter, Failure> {
        let next = "give each custodian's as --registry NAME=HOST:PORT,HOST:PORT";
        let trusted = context.trusted(context.deployment().ok().as_ref())?;
        let home = context.deployment().and_then(|deployment| deployment.client(None));
        if self.registry.is_empty() {
            let layout = context.deployment()?.layout()?;
            let layout =
                layout.ok_or_else(|| Failure::usage("no registry plane is known", next))?;
            return Ok(Submitter {
                home,
                direct: RegistryClient::of_layout(&layout, authority)?,
                trusted,
            });
        }
        let mut addresses = BTreeMap::new();
        for text in &self.registry {
            let invalid = || Failure::usage(format!("invalid registry plane: {text}"), next);
            let (name, list) = text.split_once('=').ok_or_else(invalid)?;
            let list = list.split(',').map(|address| format!("https://{address}"));
            addresses.insert(CustodianId::new(name).map_err(|_| invalid())?, list.collect());
        }
        Ok(Submitter { home, direct: RegistryClient::of(authority, &addresses)?, trusted })
    }
}

impl SignArgs {
    /// Signs the request if it is about the device that the person named. Returns the change's name.
    fn sign(&self, request: &mut SigningRequest) -> Result<&'static str, Failure> {
        let authority = open(ClusterRole::Authority, &self.authority)?;
        if request.deployment != authority.descriptor.deployment {
            let what = format!("the request is for deployment {}", request.deployment);
            return Err(Failure::usage(what, "ask the person for a request for this deployment"));
        }
        let (change, device, risk) = match request.payload()? {
            AccountPayload::Genesis(g) => ("genesis", Some(device_id(&g.device)), None),
            AccountPayload::Statement(s) => {
                (s.change.name(), s.change.device(), risk_of(&s.change))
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
        request.sign(&statement_key(&authority)?);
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
        AccountChange::AddDevice { .. } | AccountChange::RecoverBegin { .. } => {
            "gives a new device access to an existing account"
        }
        AccountChange::Revoke { .. } | AccountChange::Veto => "can lock the owner out",
        AccountChange::SetSecret { .. } | AccountChange::SetAuthorities { .. } => {
            "can prevent every recovery of the account"
        }
        AccountChange::Close | AccountChange::SetInactivity { .. } => {
            "can destroy the account's data"
        }
        AccountChange::SetRestricted { .. } => "changes how the account's data may be used",
    })
}

async fn enrol(args: &SignArgs, registry: &RegistryArgs, context: &Context) -> CommandResult {
    let mut request = SigningRequest::load(&args.request)?;
    let change = args.sign(&mut request)?;
    let account = request.account.unwrap_or_else(|| account_id(&request.statement));
    let submitter = registry.open(&args.authority, context)?;
    let acks = match request.account {
        None => submitter.direct.submit(None, &request.statement).await,
        Some(_) => submitter.submit(&request.statement, Instant::now()).await?.acks,
    };
    request.acks.clone_from(&acks.acks);
    let (device, out) = (args.device, args.out());
    small_file::save(out, &request)?;
    let by = confirmed(submitter.trusted, account, &request.statement, &acks)?;
    let value = json!({"account": account, "device": device, "change": change, "custodians": by, "answer": out});
    let (by, out) = (by.join(", "), out.display());
    context.done(&value, || {
        format!("Signed {change} of account {account}, device {device}\nConfirmed by {by}\nSend {out} back to the person, for `quorate login --complete`")
    })
}

fn attest(args: &SignArgs, context: &Context) -> CommandResult {
    let mut request = SigningRequest::load(&args.request)?;
    let recovers = matches!(request.payload()?, AccountPayload::Statement(s)
        if matches!(s.change, AccountChange::RecoverBegin { .. }));
    if !recovers {
        let next = "sign this one and send it to the custodians with `quorate identity enrol`";
        return Err(Failure::usage("only a recovery needs two authorities", next));
    }
    let change = args.sign(&mut request)?;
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

/// Returns the custodians that accepted a statement. Without their keys, one answer is enough.
fn confirmed(
    trusted: Option<TrustedCustodians>,
    account: AccountId,
    statement: &Envelope,
    acks: &StatementAcks,
) -> Result<Vec<String>, Failure> {
    let (number, change, gives_access) =
        match statement.read("account statement").map_err(failed)? {
            AccountPayload::Genesis(_) => (0, "genesis", true),
            AccountPayload::Statement(s) => {
                (s.number, s.change.name(), !matches!(s.change, AccountChange::Revoke { .. }))
            }
        };
    if trusted.is_some() || acks.acks.is_empty() {
        let tip = (number, StatementHash(statement.hash()));
        let acceptance = trusted.unwrap_or_default().judge(ChainId::Account(account), tip, acks);
        acceptance.require_done(change, gives_access)?;
    }
    Ok(acks.acks.iter().map(|a| a.custodian.clone()).collect())
}

async fn revoke(at: &AccountArgs, device: DeviceId, context: &Context) -> CommandResult {
    let key = statement_key(&open(ClusterRole::Authority, &at.authority)?)?;
    let submitter = at.registry.open(&at.authority, context)?;
    let (account, card) = (at.account, submitter.direct.card(at.account).await?);
    let change = AccountChange::Revoke { device };
    let pending = PendingStatement::new(&at.authority, &account, &change);
    let (mut earlier, started) = (pending.load(card.tip()), Instant::now());
    let sign = || sign_statement((card.deployment, account), card.tip(), change.clone(), &[&key]);
    let (signed, answer) = loop {
        let is_retry = earlier.is_some();
        let signed = earlier.take().unwrap_or_else(sign);
        pending.save(&signed)?;
        let result = submitter.submit(&signed, started).await;
        if !is_retry || refusal_code(&result).is_none() {
            break (signed, result?);
        }
    };
    let by = confirmed(submitter.trusted, account, &signed, &answer.acks)?;
    let value = json!({"account": account, "device": device, "custodians": by, "bypassed_home": answer.bypassed_home});
    let note = if answer.bypassed_home { BYPASSED } else { "" };
    context
        .done(&value, || format!("Revoked device {device}\nConfirmed by {}{note}", by.join(", ")))
}

/// Prints an authority's descriptor and keys.
fn show(authority: &Entity, next: &str, context: &Context) -> CommandResult {
    authority.statement_key().map_err(failed)?;
    let d = &authority.descriptor;
    let pem = files::read(&authority.dir.join("authority.crt")).map_err(failed)?;
    let expires = ca::not_after(&String::from_utf8_lossy(&pem)).map_err(failed)?;
    let expires_s = expires.duration_since(std::time::UNIX_EPOCH).map_or(0, |d| d.as_secs());
    let (path, fingerprint) = (authority.dir.join("descriptor.json"), d.fingerprint());
    let value = json!({
        "name": d.id, "deployment": d.deployment, "revision": d.revision,
        "jurisdiction": d.jurisdiction, "legal_entity": d.legal_entity,
        "descriptor": path, "fingerprint": fingerprint,
        "statement_keys": d.statement_keys, "certificate_expires_s": expires_s,
    });
    context.done(&value, || {
        let (version, key_ms) = d.statement_keys.last().map_or((0, 0), |k| (k.version, k.not_after_ms));
        let (key, certificate, path) = (time(key_ms), time(expires_s * 1000), path.display());
        format!(
            "authority {} of deployment {}, revision {}\n{}, jurisdiction {}\ndescriptor {path}\n  fingerprint {fingerprint}\n\
             statement key version {version} expires at {key}; client certificate expires at {certificate}{next}",
            d.id, d.deployment, d.revision, d.legal_entity, d.jurisdiction,
        )
    })
}
