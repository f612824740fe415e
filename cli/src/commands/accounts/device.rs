//! `quorate device`: the devices of an account.

use super::device_names::{self, DeviceNames};
use super::online::pairing::{self, ApproveArgs};
use super::restrict::{self, ConfirmArgs};
use super::session::{self, Sent, Session, request};
use super::{NewDevice, announce, changes, forks, show_request};
use crate::commands::Context;
use quorate_authz::identity::{AccountChange, AccountPayload, device_id};
use quorate_client::accounts::enrolment::{SigningRequest, device_expiry_ms};
use quorate_client::accounts::registry::agreed_view;
use quorate_client::accounts::submission::PendingStatement;
use quorate_client::accounts::{AccountCard, Keystore};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{DeviceId, PublicKey};
use quorate_terminal::output::{table, time};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum DeviceCommand {
    /// List the account's devices, forks and pending recovery
    ///
    /// A fork consists of changes that did not follow each other. If it is merged, only check that you know every
    /// device. If it is disputed, you can still renew and revoke devices; for other changes, ask the named
    /// custodians' officers to settle it.
    ///
    /// If only some custodians have revoked a lost device, revoke it again.
    List,
    /// Name this device, so that you recognise it on your other devices
    Name {
        /// The name [default: this machine's host name]
        text: Option<String>,
    },
    /// Fetch changes that other devices made to the account
    Fetch,
    /// Approve a new device on which you have run `quorate login`
    Approve(ApproveArgs),
    /// Add a device with files: one that made its own key (--request), or one whose keystore is made here (--to)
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
    /// Revoke a device permanently; goes straight to the custodians if the home ignores it for 10 s
    ///
    /// To reach the custodians, client.toml needs their addresses in its table `audit`. Devices that the revoked one
    /// added stay, and the command lists them. It also revokes any that this device does not know of.
    ///
    /// If you have no device left, an identity authority can revoke one with `quorate identity revoke`.
    Revoke {
        /// The device
        device: DeviceId,
        /// Confirm that this device revokes itself
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// List what a device changed in chats, and how to undo it
    Changes {
        /// The device
        device: DeviceId,
    },
}

pub async fn run(command: DeviceCommand, context: &Context) -> CommandResult {
    let open = || Session::open(context);
    match command {
        DeviceCommand::Request { card, name, new } => ask(&card, &name, &new, context),
        DeviceCommand::Approve(args) => pairing::approve(args, context).await,
        DeviceCommand::List => list(&mut open()?).await,
        DeviceCommand::Name { text } => Box::pin(device_names::rename(text, context)).await,
        DeviceCommand::Add { request: Some(file), device: Some(device), .. } => {
            approve(&mut open()?, &file, device).await
        }
        DeviceCommand::Add { to: Some(to), .. } => add(&mut open()?, to).await,
        DeviceCommand::Add { .. } => {
            Err(Failure::usage("no device given", "give --request FILE --device HEX, or --to DIR"))
        }
        DeviceCommand::Fetch => {
            let mut session = open()?;
            let (new, acceptance) = session.fetch().await?;
            let (number, account) = (session.keystore.tip.0, session.keystore.account);
            let value = json!({"account": account, "number": number, "new": new, "fork": forks::reports(&session.views), "recovery_begun_ms": session::pending_since_ms(&session.views), "custodians": acceptance.signed});
            context.done(&value, || {
                format!("Fetched {new} new statements of account {account}, which is at statement {number}\n{acceptance}{}{}", forks::describe(&session.views), announce::describe(&session.views))
            })
        }
        DeviceCommand::Card { out } => {
            let file = out.display();
            let next =
                format!("On the new device: `quorate device request --card {file} --name NAME`");
            let session = open()?;
            let mut card = session.card().await?;
            card.writer = Some(session.keystore.device()?);
            card.known = session.keystore.known;
            save_card(&card, &out, &next, context)
        }
        DeviceCommand::Renew => {
            let mut session = open()?;
            let (device, expires_ms) = (session.keystore.device()?, device_expiry_ms());
            let text = format!("Renewed device {device} for 30 days");
            session.change(AccountChange::Renew { device, expires_ms }, &[], &text).await
        }
        DeviceCommand::Changes { device } => changes::show(&open()?, device).await,
        DeviceCommand::Revoke { device, yes, confirm } => {
            let mut session = open()?;
            if !yes && session.keystore.device()? == device {
                let what = "that is this device, which would also lose its veto and its announcements; without another one, you would have to recover the account";
                return Err(Failure::usage(what, "check `quorate device list`, or add --yes"));
            }
            Box::pin(restrict::revoke(&mut session, device, confirm)).await
        }
    }
}

/// Writes an account's card, and prints where it is.
pub fn save_card(card: &AccountCard, out: &Path, next: &str, context: &Context) -> CommandResult {
    small_file::save(out, card)?;
    let (account, number, shown) = (card.account, card.number, out.display());
    let value = json!({"account": account, "number": number, "card": out});
    context.done(&value, || {
        format!("Wrote card {shown}: account {account} at statement {number}. It holds no secret.\n{next}")
    })
}

fn ask(card: &Path, name: &str, new: &NewDevice, context: &Context) -> CommandResult {
    let card = AccountCard::load(card)?;
    let by = card.writer.ok_or_else(|| {
        Failure::usage("no device wrote this card", "use one from `quorate device card`")
    })?;
    let deployment = context.deployment().ok();
    let make = |dir: &Path, key| Ok(Keystore::from_card(dir, name, &card, key));
    let mut keystore = new.keystore(name, deployment.as_ref(), context, make)?;
    let public = PublicKey(keystore.key()?.public());
    let change = AccountChange::AddDevice { public, expires_ms: device_expiry_ms(), by };
    let path = new.request_path(&keystore);
    request(&mut keystore, None, change, &[], &path)?;
    let device = keystore.device()?;
    let next = format!(
        "Within the hour, on the device that wrote the card: `quorate device add --request FILE --device {device}`.\n\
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
        return refuse("the request is for a new account or a revocation".into(), next);
    };
    let AccountChange::AddDevice { public, by, .. } = &s.change else {
        let next = "ask for the file that `quorate device request` wrote";
        return refuse(format!("the request asks for {}", s.change.name()), next);
    };
    let keystore = &session.keystore;
    if (request.deployment, s.account) != (keystore.deployment, keystore.account) {
        let next = "make it from this account's own card (`quorate device card`)";
        return refuse(format!("the request is about account {}", s.account), next);
    }
    if *by != keystore.device()? {
        return refuse(format!("device {by} wrote the request's card"), "run the command there");
    }
    if device_id(public) != device {
        let next = "do not sign it; compare the id with the one that the new device shows";
        return refuse(format!("the request is not for device {device}"), next);
    }
    if request.statement.signatures.iter().all(|one| one.key != public.to_string()) {
        let next = "make it again with `quorate device request`";
        return refuse("the new device did not sign its request".into(), next);
    }
    let (number, hash) = session.card().await?.tip();
    let is_retry = hash.0 == request.statement.hash();
    if (s.number, s.previous) != (number + 1, hash) && !is_retry {
        let what = format!("the request is outdated: the account is at statement {number}");
        return refuse(what, "make it again from a fresh card (`quorate device card`)");
    }
    request.sign(&keystore.key()?);
    session.keystore.known.learn(&request.statement);
    session.keystore.save()?;
    let Some(local) = &session.authorities else {
        session::save_request(&mut session.keystore, &request, s.number, file)?;
        return session::show(&Sent::Requested(file.to_owned()), "", session.context);
    };
    local.sign(&mut request.statement, &session.keystore.authorities, 1)?;
    let answer =
        session.submitter()?.submit(&request.statement, tokio::time::Instant::now()).await?;
    let sent = session.accept(&request.statement, &answer)?;
    request.acks = answer.acks.acks;
    small_file::save(file, &request)?;
    let file = file.display();
    let text =
        format!("Added device {device}. Take {file} back to it, for `quorate login --complete`");
    session::show(&sent, &text, session.context)
}

async fn list(session: &mut Session<'_>) -> CommandResult {
    session.refresh().await?;
    let names = DeviceNames::read(session.homes()).await;
    let Session { keystore, views, authorities, .. } = &*session;
    let own = keystore.device()?;
    // The keystore has one branch only, but a home cannot hide the devices in it.
    let mut devices = keystore.devices();
    let listed = agreed_view(views).into_iter().flat_map(|view| &view.devices);
    devices.extend(listed.filter_map(|d| Some((d.id.parse::<DeviceId>().ok()?, d.expires_ms))));
    let (mut values, mut rows) = (Vec::new(), Vec::new());
    for (id, expires_ms) in devices {
        let at = views.iter().filter(|(_, view)| {
            view.restrictions.revoked.contains_key(&id) || view.closed_ms.is_some()
        });
        let at = Vec::from_iter(at.map(|(custodian, _)| custodian.as_str()));
        let unaware =
            views.iter().filter(|(_, view)| view.restrictions.keeps_unknown.contains(&id));
        let unaware = Vec::from_iter(unaware.map(|(custodian, _)| custodian.as_str()));
        // A home can invent views, so a majority counts only if the custodians were asked directly.
        let is_reported = authorities.is_some() && 2 * at.len() > views.len() + 2 * unaware.len();
        let revoked = keystore.known.revoked.contains(&id) || is_reported;
        let (this, may_veto) = (id == own, restrict::may_veto(views, &id));
        values.push(json!({"this": this, "id": id, "name": names.get(id), "expires_ms": expires_ms, "revoked": revoked, "revoked_at": at, "keeps_unknown": !revoked && !unaware.is_empty(), "may_veto": may_veto}));
        let note = match revoked {
            true if may_veto => "revoked, but it may veto".to_owned(),
            true => "revoked".to_owned(),
            false if !unaware.is_empty() => format!(
                "warning: revoke it again; its revocation keeps a device that is unknown at {}",
                unaware.join(", ")
            ),
            false if !at.is_empty() => format!("warning: revoked only at {}", at.join(", ")),
            false if this => "this device".to_owned(),
            false => String::new(),
        };
        let name = names.get(id).unwrap_or_default().to_owned();
        rows.push([id.to_string(), name, time(expires_ms), note]);
    }
    session.context.done(
        &json!({"account": keystore.account, "devices": values, "fork": forks::reports(views), "recovery_begun_ms": session::pending_since_ms(views)}),
        || {
            format!(
                "account {}\n{}{}{}",
                keystore.account,
                table(["device", "calls itself", "expires", ""], rows),
                forks::describe(views), announce::describe(views)
            )
        },
    )
}

/// Adds a device whose keystore is made here.
async fn add(session: &mut Session<'_>, to: PathBuf) -> CommandResult {
    if session.is_online() {
        let next = "run `quorate login` on the new device, and `quorate device approve` here";
        return Err(Failure::usage("a new device of this account needs its own login", next));
    }
    let exists = Keystore::exists(&to);
    let other = match exists {
        true => Keystore::load(&to)?,
        false => session.keystore.for_device(&to, SigningKey::generate(&mut rand::rng())),
    };
    let (public, by) = (PublicKey(other.key()?.public()), session.keystore.device()?);
    let change = AccountChange::AddDevice { public, expires_ms: device_expiry_ms(), by };
    let pending = PendingStatement::new(&session.keystore.dir, &session.keystore.account, &change);
    // Only an attempt of this keystore is continued.
    if exists && (other.enrolled || !pending.exists()) {
        let what = format!("{} already has a keystore", to.display());
        return Err(Failure::usage(what, "name a new directory"));
    }
    // Save the key first: a registered device whose key was lost would only take up room.
    other.save()?;
    session.keystore.known.added_by.insert(device_id(&public), by);
    session.keystore.save()?;
    let sent = session.send(change, &[other.key()?]).await?;
    let mut other = session.keystore.for_device(&to, other.key()?);
    match sent {
        Sent::Done { .. } => other.enrolled = true,
        Sent::Requested(_) => other.awaited = session.keystore.awaited,
    }
    other.save()?;
    let (device, to) = (other.device()?, to.display());
    let text =
        format!("Added device {device}. Move its keystore {to} there, and keep no copy here");
    session::show(&sent, &text, session.context)
}
