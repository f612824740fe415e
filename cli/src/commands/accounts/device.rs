//! `quorate device`: the devices of an account.

use super::session::{self, Sent, Session, request};
use super::{NewDevice, show_request};
use crate::commands::Context;
use crate::output::{table, time};
use quorate_authz::identity::{AccountChange, AccountPayload, device_id};
use quorate_client::accounts::enrolment::{self, SigningRequest, record_ends_ms};
use quorate_client::accounts::{AccountCard, Keystore};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{DeviceId, PublicKey};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum DeviceCommand {
    /// List the account's devices
    List,
    /// Fetch changes that other devices made to the account
    Fetch,
    /// Add a device: one that made its own key (--request), or one whose keystore is made here (--to)
    Add {
        /// New directory for the other device's keystore; move it there and keep no copy
        #[arg(long, value_name = "DIR", required_unless_present = "request")]
        to: Option<PathBuf>,
        /// File that `quorate device request` wrote on the other device
        #[arg(long, value_name = "FILE", conflicts_with = "to", requires = "device")]
        request: Option<PathBuf>,
        /// The other device's id, as shown there
        #[arg(long, value_name = "HEX")]
        device: Option<DeviceId>,
    },
    /// Write a card: what a new device must know of the account to ask for access
    Card {
        /// Where to write it
        #[arg(long, short, value_name = "FILE")]
        out: PathBuf,
    },
    /// On a new device: make its key and ask for access to the account of a card
    Request {
        /// File that `quorate device card` wrote on a device of the account
        #[arg(long, value_name = "FILE")]
        card: PathBuf,
        /// Your name on this deployment: 1 to 32 characters of a-z, 0-9 and '-'
        #[arg(long)]
        name: String,
        #[command(flatten)]
        new: NewDevice,
    },
    /// Extend this device's access by 30 days
    Renew,
    /// Revoke a device for good
    Revoke {
        /// The device
        device: DeviceId,
    },
}

pub async fn run(command: DeviceCommand, context: &Context) -> CommandResult {
    let open = || Session::open(context);
    match command {
        DeviceCommand::Request { card, name, new } => ask(&card, &name, &new, context),
        DeviceCommand::List => list(&open()?).await,
        DeviceCommand::Add { request: Some(file), device: Some(device), .. } => {
            approve(&mut open()?, &file, device).await
        }
        DeviceCommand::Add { to: Some(to), .. } => add(&mut open()?, to).await,
        DeviceCommand::Add { .. } => {
            Err(Failure::usage("no device given", "give --request FILE --device HEX, or --to DIR"))
        }
        DeviceCommand::Fetch => {
            let mut session = open()?;
            let (new, judged) = session.fetch().await?;
            let (number, account) = (session.keystore.head.0, session.keystore.account);
            let value = json!({"account": account, "number": number, "new": new, "custodians": judged.believed});
            context.done(&value, || {
                let by = judged.believed.join(", ");
                format!("Fetched {new} new statements of account {account}, which is at statement {number}\nConfirmed by {by}")
            })
        }
        DeviceCommand::Card { out } => card(&open()?, &out).await,
        DeviceCommand::Renew => {
            let mut session = open()?;
            let (device, expires_ms) = (session.keystore.device()?, record_ends_ms());
            let text = format!("Renewed device {device} until {}", time(expires_ms));
            let key = session.key()?;
            session.change(AccountChange::Renew { device, expires_ms }, &[&key], 1, &text).await
        }
        DeviceCommand::Revoke { device } => {
            let mut session = open()?;
            let (key, change) = (session.key()?, AccountChange::Revoke { device });
            session.change(change, &[&key], 0, &format!("Revoked device {device}")).await
        }
    }
}

async fn card(session: &Session<'_>, out: &Path) -> CommandResult {
    let keystore = &session.keystore;
    let card = match &session.authorities {
        Some(local) => {
            let seen = local.registry.account(&keystore.account).await?;
            AccountCard::of_registry(keystore.account, keystore.deployment, &seen)?
        }
        None => AccountCard::of_keystore(keystore),
    };
    card.save(out)?;
    let next =
        format!("On the new device: `quorate device request --card {} --name NAME`", out.display());
    show_card(&card, out, &next, session.context)
}

/// Prints where an account's card was written.
pub(crate) fn show_card(
    card: &AccountCard,
    out: &Path,
    next: &str,
    context: &Context,
) -> CommandResult {
    let (account, number, shown) = (card.account, card.number, out.display());
    let value = json!({"account": account, "number": number, "card": out});
    context.done(&value, || {
        format!("Wrote card {shown}: account {account} at statement {number}. It holds no secret.\n{next}")
    })
}

fn ask(card: &Path, name: &str, new: &NewDevice, context: &Context) -> CommandResult {
    let card = AccountCard::load(card)?;
    let key = SigningKey::generate(&mut rand::rng());
    let own = SigningKey::from_seed(&key.seed());
    let deployment = context.deployment().ok();
    let mut keystore = new.keystore(name, deployment.as_ref(), context, |dir| {
        Ok(Keystore::asking(dir, name, &card, key))
    })?;
    let public = PublicKey(own.public());
    let change = AccountChange::AddDevice { public, expires_ms: record_ends_ms() };
    let statement = enrolment::statement(&keystore, card.head(), change, &[&own]);
    let path = new.request_path(&keystore);
    request(&mut keystore, card.number + 1, &statement, &path)?;
    let device = keystore.device()?;
    let next = format!(
        "Within the hour, on a device of the account: `quorate device add --request FILE --device {device}`.\n\
         Then run `quorate login --complete FILE` here, with the file that comes back."
    );
    show_request(&keystore, &path, &next, context)
}

/// Signs the request of a device that made its own key on another machine.
async fn approve(session: &mut Session<'_>, file: &Path, device: DeviceId) -> CommandResult {
    let mut request = SigningRequest::load(file)?;
    let refuse = |what: String, next: &str| Err(Failure::new(Exit::Conflict, "device", what, next));
    let payload = request.payload()?;
    let AccountPayload::Statement(s) = &payload else {
        let next = "an identity authority signs it (`quorate identity enrol`)";
        return refuse("the request is for a new account".into(), next);
    };
    let AccountChange::AddDevice { public, .. } = &s.change else {
        let next = "ask for the file that `quorate device request` wrote";
        return refuse(format!("the request asks for {}", s.change.name()), next);
    };
    let keystore = &session.keystore;
    if (request.deployment, s.account) != (keystore.deployment, keystore.account) {
        let next = "make it from this account's own card (`quorate device card`)";
        return refuse(format!("the request is about account {}", s.account), next);
    }
    if device_id(public) != device {
        let next = "do not sign it; compare the id with the one that the new device shows";
        return refuse(format!("the request is about another device than {device}"), next);
    }
    if request.statement().signatures.iter().all(|one| one.key != public.to_string()) {
        let next = "make it again with `quorate device request`";
        return refuse("the new device did not sign its request".into(), next);
    }
    let tip = session.tip().await?;
    if (s.number, s.previous) != (tip.0 + 1, tip.1) {
        let before = s.number.saturating_sub(1);
        let next = "write a fresh card (`quorate device card`), and make the request again from it";
        return refuse(
            format!("the request follows statement {before}, the account is at {}", tip.0),
            next,
        );
    }
    request.sign(session.keystore.key()?);
    let mut statement = request.statement();
    let Some(local) = session.authorities.take() else {
        request.save(file)?;
        session.keystore.await_back(tip.0 + 1, &statement);
        session.keystore.save()?;
        return session::show(&Sent::Requested(file.to_owned()), "", session.context);
    };
    local.sign(&mut statement, &session.keystore.authorities, 1)?;
    let acks = local.registry.tell(Some(&session.keystore.account), &statement).await;
    request.answered(&statement, acks.acks.clone());
    request.save(file)?;
    let about = ("add_device", true);
    let judged = session.accept(&local.known, tip.0 + 1, &statement, &acks, about)?;
    let file = file.display();
    let text =
        format!("Added device {device}. Take {file} back to it, for `quorate login --complete`");
    session::show(&Sent::Done(judged), &text, session.context)
}

async fn list(session: &Session<'_>) -> CommandResult {
    let keystore = &session.keystore;
    let own = keystore.device()?.to_string();
    let row = |id: String, expires_ms: u64, revoked: bool| json!({"this": id == own, "id": id, "expires_ms": expires_ms, "revoked": revoked});
    let rows: Vec<Value> = match &session.authorities {
        Some(local) => {
            let seen = local.registry.account(&keystore.account).await?;
            let devices = seen.devices.into_iter();
            devices.map(|d| row(d.id, d.expires_ms, d.revoked_ms.is_some())).collect()
        }
        None => {
            let devices = keystore.devices();
            devices.iter().map(|d| row(d.id.to_string(), d.expires_ms, d.revoked)).collect()
        }
    };
    let value = json!({"account": keystore.account, "devices": rows});
    session.context.done(&value, || {
        let rows = rows.iter().map(|r| {
            let state = match (r["revoked"] == true, r["this"] == true) {
                (true, _) => "revoked",
                (false, true) => "this device",
                (false, false) => "",
            };
            let id = r["id"].as_str().unwrap_or_default().to_owned();
            [id, time(r["expires_ms"].as_u64().unwrap_or(0)), state.to_owned()]
        });
        format!("account {}\n{}", keystore.account, table(["device", "expires", ""], rows))
    })
}

/// Adds a device whose keystore is made here.
async fn add(session: &mut Session<'_>, to: PathBuf) -> CommandResult {
    if Keystore::exists(&to) {
        let what = format!("{} already has a keystore", to.display());
        return Err(Failure::usage(what, "name a new directory"));
    }
    let key = SigningKey::generate(&mut rand::rng());
    let mut other = Keystore::beside(&session.keystore, &to, SigningKey::from_seed(&key.seed()));
    // Before custodians learn of it: a device whose key was lost again would only take up room.
    other.save()?;
    let change =
        AccountChange::AddDevice { public: PublicKey(key.public()), expires_ms: record_ends_ms() };
    let own = session.key()?;
    let sent = session.send(change, &[&own, &key], 1).await?;
    let device = other.device()?;
    match &sent {
        Sent::Done(_) => {
            other = Keystore::beside(&session.keystore, &to, key);
            other.enrolled = true;
        }
        Sent::Requested(_) => {
            if let Some(hash) = session.keystore.awaits() {
                other.awaited_like(session.keystore.awaited_number(), hash);
            }
        }
    }
    other.save()?;
    let to = to.display();
    let text =
        format!("Added device {device}. Move its keystore {to} there, and keep no copy here");
    session::show(&sent, &text, session.context)
}
