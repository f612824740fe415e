//! `quorate recover`: regain an account whose devices are lost.

use super::online::recovery::{self, BeginOnline, NewCodeArgs};
use super::secrets::secret_key;
use super::session::{Sent, Session, pending_since_ms, request, show};
use super::{NewDevice, secrets, show_request};
use crate::commands::Context;
use crate::output::time;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::enrolment::{LocalAuthorities, device_expiry_ms};
use quorate_client::accounts::registry::AccountViews;
use quorate_client::accounts::submission::PendingStatement;
use quorate_client::accounts::{AccountCard, Keystore, location};
use quorate_client::exit::{CommandResult, Failure};
use quorate_core::types::{AccountId, PublicKey};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum RecoverCommand {
    /// Replace the recovery code, with which `quorate login --recover` gets you back in at once
    NewCode(NewCodeArgs),
    /// Without the recovery code: make a keystore for a new device and begin the waiting period
    Begin(Box<Begin>),
    /// Stop a recovery that you did not begin, from a device that you still have
    Veto,
    /// Finish after the waiting period, with the keystore that `begin` made
    Finish {
        /// The account's newest card from an identity authority (`quorate identity card`), if the account changed
        #[arg(long, value_name = "FILE")]
        card: Option<PathBuf>,
    },
    /// Set, change or remove the account secret, which must also sign a recovery of this account
    SetSecret {
        /// Remove it
        #[arg(long, conflicts_with = "secret_fd")]
        remove: bool,
        /// Read the new secret from this file descriptor instead of the terminal
        #[arg(long, value_name = "FD")]
        secret_fd: Option<u32>,
        /// Read the old secret from this file descriptor
        #[arg(long, value_name = "FD")]
        old_secret_fd: Option<u32>,
    },
}

#[derive(Debug, clap::Args)]
pub struct Begin {
    /// Your name on this deployment: 1 to 32 characters of a-z, 0-9 and '-'
    #[arg(long)]
    name: String,
    /// The account to recover
    #[arg(long, value_name = "ACCOUNT", required_unless_present_any = ["card", "service"])]
    account: Option<AccountId>,
    /// The account's card from an identity authority (`quorate identity card`); writes a request for two authorities
    #[arg(long, value_name = "FILE", conflicts_with = "account")]
    card: Option<PathBuf>,
    /// Read the account secret from this file descriptor instead of the terminal
    #[arg(long, value_name = "FD")]
    secret_fd: Option<u32>,
    #[command(flatten)]
    new: NewDevice,
    #[command(flatten)]
    online: BeginOnline,
}

pub async fn run(command: RecoverCommand, context: &Context) -> CommandResult {
    match command {
        RecoverCommand::NewCode(args) => recovery::new_code(args, context).await,
        RecoverCommand::Begin(args) if !args.online.service.is_empty() => {
            recovery::begin(&args.online, (&args.name, &args.new, args.secret_fd), context).await
        }
        RecoverCommand::Begin(args) => begin(&args, context).await,
        RecoverCommand::Veto => {
            Session::open(context)?.change(AccountChange::Veto, &[], "Stopped the recovery").await
        }
        RecoverCommand::Finish { card } => {
            let mut session = Session::open(context)?;
            if let Some(path) = &card {
                let (card, account) = (AccountCard::load(path)?, session.keystore.account);
                if card.account != account {
                    let what = format!("{} is about account {}", path.display(), card.account);
                    return Err(Failure::usage(what, format!("ask for the card of {account}")));
                }
                session.keystore.follow(&card);
            }
            let public = PublicKey(session.keystore.key()?.public());
            let change = AccountChange::RecoverFinish { public, expires_ms: device_expiry_ms() };
            let sent = session.send(change, &[]).await?;
            if matches!(sent, Sent::Done { .. }) {
                session.keystore.enrolled = true;
                session.keystore.save()?;
            }
            let text = "Recovered the account: this device has access\n\
                        Lost devices keep theirs until you revoke them; see `quorate device list`.";
            show(&sent, text, context)
        }
        RecoverCommand::SetSecret { remove, secret_fd, old_secret_fd } => {
            let mut session = Session::open(context)?;
            let account = session.keystore.account;
            let old = session.present_secret(old_secret_fd).await?;
            let new = (!remove).then(|| secret_key(&account, secret_fd, true)).transpose()?;
            let public = new.as_ref().map(|key| PublicKey(key.public()));
            let mut keys: Vec<_> = old.into_iter().chain(new).collect();
            keys.dedup_by_key(|key| key.public());
            let text = match remove {
                true => "Removed the account secret: a recovery does not need it any more",
                false => "Set the account secret: the account cannot be recovered without it",
            };
            session.change(AccountChange::SetSecret { public }, &keys, text).await
        }
    }
}

/// Returns the keystore of an earlier `recover begin` that was not confirmed.
fn interrupted(
    dir: &Path,
    card: &AccountCard,
    context: &Context,
) -> Result<Option<Keystore>, Failure> {
    let Some(mut keystore) = Keystore::load(dir).ok().filter(|k| !k.enrolled) else {
        return Ok(None);
    };
    if keystore.is_sealed() {
        keystore
            .open(&secrets::keystore_passphrase(context.global.keystore_passphrase_fd, false)?)?;
    }
    let change = AccountChange::RecoverBegin {
        public: PublicKey(keystore.key()?.public()),
        providers: [].into(),
    };
    keystore.follow(card);
    Ok(PendingStatement::new(dir, &card.account, &change).exists().then_some(keystore))
}

async fn begin(args: &Begin, context: &Context) -> CommandResult {
    let deployment = match &args.card {
        Some(_) => context.deployment().ok(),
        None => Some(context.deployment()?),
    };
    let layout = deployment.as_ref().map(|d| d.layout()).transpose()?.flatten();
    let card = match (&args.card, &layout, args.account) {
        (Some(card), ..) => AccountCard::load(card)?,
        (None, Some(layout), Some(account)) => {
            LocalAuthorities::of(layout)?.registry.card(account).await?
        }
        _ => {
            return Err(Failure::usage(
                "two identity authorities must sign a recovery, and none is on this machine",
                "have one of the account's authorities write its card (`quorate identity card`), and give it as --card FILE",
            ));
        }
    };
    let secret =
        card.secret.then(|| secret_key(&card.account, args.secret_fd, false)).transpose()?;
    let make = |dir: &Path, key| Ok(Keystore::from_card(dir, &args.name, &card, key));
    let dir = location::of_name(&context.choice(), deployment.as_ref(), &args.name)?;
    let mut keystore = match interrupted(&dir, &card, context)? {
        Some(keystore) => keystore,
        None => args.new.keystore(&args.name, deployment.as_ref(), context, make)?,
    };
    let change = AccountChange::RecoverBegin {
        public: PublicKey(keystore.key()?.public()),
        providers: [].into(),
    };
    let keys = secret.as_slice();
    if let (None, Some(deployment)) = (&args.card, deployment) {
        let text = "Began the recovery. Seven days from now, unless the custodians' officers set another waiting period\n\
                    (`quorate officer list`), finish it with `quorate recover finish`.";
        return Session::of(context, deployment, keystore)?.change(change, keys, text).await;
    }
    let path = args.new.request_path(&keystore);
    request(&mut keystore, change, keys, &path)?;
    let next = "Within the hour, have one identity authority of the account sign it (`quorate identity attest`), and another one, of another\n\
                legal entity, sign it and send it to the custodians (`quorate identity enrol`). Tell both the device's id over another channel.\n\
                Then run `quorate login --complete FILE` with the file that comes back, wait, and run `quorate recover finish`.";
    show_request(&keystore, &path, next, context)
}

/// Returns lines to append to a command's output. Empty unless a recovery or a code is pending.
pub(crate) fn describe(views: &AccountViews) -> String {
    let announced = views.values().find_map(|view| view.announced_code.as_ref());
    let announced = announced.map_or_else(String::new, |code| {
        format!(
            "\nDevice {} has announced a new recovery code, which it can set from {}.\n\
             If the owner did not do that, revoke the device now.",
            code.device,
            time(code.ready_ms)
        )
    });
    announced + &describe_recovery(views)
}

fn describe_recovery(views: &AccountViews) -> String {
    pending_since_ms(views).map_or_else(String::new, |since_ms| {
        format!(
            "\nA recovery of this account began at {}. After its wait, a new device can get access.\n\
             If the owner did not begin it, run `quorate recover veto` on a device of the account now.",
            time(since_ms)
        )
    })
}
