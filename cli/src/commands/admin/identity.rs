//! `quorate identity`: an identity authority. It runs no node. On its own machine it signs
//! statements about people's accounts, and sends them to each custodian's registry plane.

use crate::commands::Context;
use crate::commands::accounts::device::show_card;
use crate::commands::entity::{SEND_DESCRIPTOR, failed, open};
use crate::output::time;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AccountChange, AccountPayload, AccountStatement, account_id, device_id,
};
use quorate_client::accounts::enrolment::{SigningRequest, head_of, statement_key};
use quorate_client::accounts::{AccountCard, RegistryClient, TrustedCustodians, now_ms};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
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
    Show {
        /// The authority's own directory, made by `identity init`
        #[arg(long)]
        dir: PathBuf,
    },
    /// Renew the client certificate before it expires
    Renew {
        /// The authority's own directory, made by `identity init`
        #[arg(long)]
        dir: PathBuf,
    },
    /// Create a new statement key, and name it in the next revision of the descriptor
    Rotate {
        /// The authority's own directory, made by `identity init`
        #[arg(long)]
        dir: PathBuf,
        /// The old key was stolen: whoever has the new descriptor stops accepting it
        #[arg(long)]
        forget_old: bool,
    },
    /// Sign a person's request and send it to the custodians
    Enrol {
        #[command(flatten)]
        sign: Sign,
        #[command(flatten)]
        registry: RegistryArgs,
    },
    /// Sign a recovery that another authority will send to the custodians
    Attest(Sign),
    /// Write an account's card, for a person who has lost all devices
    Card {
        #[command(flatten)]
        authority: Authority,
        #[command(flatten)]
        registry: RegistryArgs,
        /// The account
        #[arg(long)]
        account: AccountId,
        /// Where to write it
        #[arg(long, short, value_name = "FILE")]
        out: PathBuf,
    },
    /// Revoke a device of an account for good, for a person who lost it
    Revoke {
        #[command(flatten)]
        authority: Authority,
        #[command(flatten)]
        registry: RegistryArgs,
        /// The account
        #[arg(long)]
        account: AccountId,
        /// The device
        #[arg(long)]
        device: DeviceId,
    },
}

#[derive(Debug, clap::Args)]
pub struct Authority {
    /// The authority's own directory, made by `identity init`
    #[arg(long, value_name = "DIR")]
    authority: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct RegistryArgs {
    /// A custodian's registry plane, as NAME=HOST:PORT[,HOST:PORT...]; repeat for each [default: those of the local deployment]
    #[arg(long, value_name = "NAME=ADDRESSES")]
    registry: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub struct Sign {
    /// The file that `quorate login`, `quorate device` or `quorate recover begin` wrote
    request: PathBuf,
    #[command(flatten)]
    authority: Authority,
    /// The device's id, as the person told you by another way
    #[arg(long, value_name = "HEX")]
    device: DeviceId,
    /// Where to write the signed request [default: over the request]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub async fn run(command: IdentityCommand, context: &Context) -> CommandResult {
    let authority = |dir: &Path| open(ClusterRole::Authority, dir);
    match command {
        IdentityCommand::Enrol { sign, registry } => enrol(&sign, &registry, context).await,
        IdentityCommand::Attest(args) => attest(&args, context),
        IdentityCommand::Card { authority: dir, registry, account, out } => {
            let deployment = authority(&dir.authority)?.descriptor.deployment;
            let (registry, _) = registry.open(&dir, context)?;
            let card =
                AccountCard::of_registry(account, deployment, &registry.account(&account).await?)?;
            card.save(&out)?;
            let next = "The person gives it to `quorate recover begin --card`";
            show_card(&card, &out, next, context)
        }
        IdentityCommand::Revoke { authority: dir, registry, account, device } => {
            let entity = authority(&dir.authority)?;
            revoke(&entity, registry.open(&dir, context)?, account, device, context).await
        }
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
        IdentityCommand::Show { dir } => show(&authority(&dir)?, "", context),
        IdentityCommand::Renew { dir } => {
            authority(&dir)?.issue_authority().map_err(failed)?;
            let path = dir.join("authority.crt");
            context.done(&path, || format!("Renewed {}", path.display()))
        }
        IdentityCommand::Rotate { dir, forget_old } => {
            let mut entity = authority(&dir)?;
            entity.rotate_statement_key(forget_old).map_err(failed)?;
            let next = "\nEvery custodian and home needs the new descriptor.json (`quorate trust add`, same fingerprint).\n\
                        Until a custodian has it, it refuses signatures of the new key.";
            show(&entity, next, context)
        }
    }
}

impl RegistryArgs {
    /// The custodians' registry planes, and whose signatures count.
    fn open(
        &self,
        authority: &Authority,
        context: &Context,
    ) -> Result<(RegistryClient, Option<TrustedCustodians>), Failure> {
        let deployment = match self.registry.is_empty() {
            true => Some(context.deployment()?),
            false => context.deployment().ok(),
        };
        let known = context.known(deployment.as_ref())?;
        if let (true, Some(d)) = (self.registry.is_empty(), &deployment) {
            let next = "give each as --registry NAME=HOST:PORT,HOST:PORT";
            let none = || Failure::usage("no custodian's registry plane is known", next);
            let layout = d.layout()?.ok_or_else(none)?;
            return Ok((RegistryClient::of_layout(&layout, &authority.authority)?, known));
        }
        let mut addresses = BTreeMap::new();
        for text in &self.registry {
            let parse = || {
                let (name, list) = text.split_once('=')?;
                let list = list.split(',').map(|a| format!("https://{a}"));
                Some((CustodianId::new(name).ok()?, list.collect::<Vec<_>>()))
            };
            let (name, list) = parse().ok_or_else(|| {
                let what = format!("--registry {text}: not NAME=HOST:PORT");
                Failure::usage(what, "write it as ch=192.0.2.9:7446,192.0.2.10:7446")
            })?;
            addresses.insert(name, list);
        }
        Ok((RegistryClient::of(&authority.authority, &addresses)?, known))
    }
}

impl Sign {
    /// Signs the request if it is about the device that the person named. Returns its name.
    fn sign(&self, request: &mut SigningRequest) -> Result<&'static str, Failure> {
        let authority = open(ClusterRole::Authority, &self.authority.authority)?;
        if request.deployment != authority.descriptor.deployment {
            let what = format!("the request is for deployment {}", request.deployment);
            let next = "ask the person for a request for this deployment";
            return Err(Failure::usage(what, next));
        }
        let (change, device) = match request.payload()? {
            AccountPayload::Genesis(g) => ("genesis", Some(device_id(&g.device))),
            AccountPayload::Statement(s) => (s.change.name(), s.change.device()),
        };
        if device.is_some_and(|d| d != self.device) {
            let what = format!("the request is about another device than {}", self.device);
            let next =
                "do not sign it; ask the person again, by a way that nobody in between can change";
            return Err(Failure::new(Exit::Conflict, "device", what, next));
        }
        request.sign(&statement_key(&authority)?);
        Ok(change)
    }

    fn out(&self) -> &Path {
        self.out.as_deref().unwrap_or(&self.request)
    }
}

async fn enrol(args: &Sign, registry: &RegistryArgs, context: &Context) -> CommandResult {
    let mut request = SigningRequest::load(&args.request)?;
    let change = args.sign(&mut request)?;
    let statement = request.statement();
    let account = request.account.unwrap_or_else(|| account_id(&statement));
    let (registry, known) = registry.open(&args.authority, context)?;
    let acks = registry.tell(request.account.as_ref(), &statement).await;
    request.acks = acks.acks.clone();
    request.save(args.out())?;
    let number = match request.payload()? {
        AccountPayload::Genesis(_) => 0,
        AccountPayload::Statement(s) => s.number,
    };
    let tip = (number, StatementHash(statement.hash()));
    let by = confirmed(known, account, tip, &acks, change)?;
    let (device, out) = (args.device, args.out());
    let value = json!({"account": account, "device": device, "change": change, "custodians": by, "answer": out});
    context.done(&value, || {
        format!(
            "Signed {change} of account {account}, device {device}\nConfirmed by {}\nSend {} back to the person, for `quorate login --complete`",
            by.join(", "),
            out.display()
        )
    })
}

fn attest(args: &Sign, context: &Context) -> CommandResult {
    let mut request = SigningRequest::load(&args.request)?;
    let recovers = matches!(request.payload()?, AccountPayload::Statement(s)
        if matches!(s.change, AccountChange::RecoverBegin { .. }));
    if !recovers {
        let next = "sign this one and send it to the custodians with `quorate identity enrol`";
        return Err(Failure::usage("only a recovery needs two authorities", next));
    }
    let change = args.sign(&mut request)?;
    request.save(args.out())?;
    let (device, out) = (args.device, args.out());
    let value = json!({"account": request.account, "device": device, "change": change, "answer": out, "done": false});
    context.done(&value, || {
        format!(
            "Signed {change}, device {device}. Nobody was told of it yet.\n\
             Within the hour, send {} to an authority of another legal entity, for `quorate identity enrol`",
            out.display()
        )
    })
}

/// The custodians that accepted a statement. If nobody's keys are known here, one is enough.
fn confirmed(
    known: Option<TrustedCustodians>,
    account: AccountId,
    tip: (u64, StatementHash),
    acks: &StatementAcks,
    change: &str,
) -> Result<Vec<String>, Failure> {
    if known.is_some() || acks.acks.is_empty() {
        let lets_in = known.is_some() && change != "revoke";
        let judged = known.unwrap_or_else(TrustedCustodians::none).judge(
            ChainId::Account(account),
            tip,
            acks,
        );
        judged.must_be_done(change, lets_in)?;
    }
    Ok(acks.acks.iter().map(|a| a.custodian.clone()).collect())
}

async fn revoke(
    authority: &Entity,
    (registry, known): (RegistryClient, Option<TrustedCustodians>),
    account: AccountId,
    device: DeviceId,
    context: &Context,
) -> CommandResult {
    let (number, previous) = head_of(&registry.account(&account).await?)?;
    let statement = AccountPayload::Statement(AccountStatement {
        account,
        number: number + 1,
        previous,
        at_ms: now_ms(),
        change: AccountChange::Revoke { device },
    });
    let (key, deployment) = (statement_key(authority)?, authority.descriptor.deployment);
    let signed = Envelope::sign(SIGN_ACCOUNT, &deployment, &statement, &[&key]);
    let acks = registry.tell(Some(&account), &signed).await;
    let tip = (number + 1, StatementHash(signed.hash()));
    let by = confirmed(known, account, tip, &acks, "revoke")?;
    let value = json!({"account": account, "device": device, "custodians": by});
    context.done(&value, || format!("Revoked device {device}\nConfirmed by {}", by.join(", ")))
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
        let key = d.statement_keys.last().map_or((0, 0), |k| (k.version, k.not_after_ms));
        format!(
            "authority {} of deployment {}, revision {}\n{}, jurisdiction {}\ndescriptor {}\n  fingerprint {fingerprint}\n\
             statement key version {} expires at {}; client certificate expires at {}{next}",
            d.id,
            d.deployment,
            d.revision,
            d.legal_entity,
            d.jurisdiction,
            path.display(),
            key.0,
            time(key.1),
            time(expires_s * 1000)
        )
    })
}
