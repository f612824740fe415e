//! `quorate recover`: regain an account whose devices are lost.

use super::online::recovery::{self, BeginOnline, NewCodeArgs};
use super::restrict::{self, ConfirmArgs};
use super::session::{Sent, Session, request, show};
use super::{NewDevice, secrets, show_request};
use crate::commands::Context;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::enrolment::{LocalAuthorities, device_expiry_ms};
use quorate_client::accounts::submission::PendingStatement;
use quorate_client::accounts::{AccountCard, Keystore, location};
use quorate_client::exit::{CommandResult, Failure};
use quorate_core::types::{AccountId, PublicKey, StatementHash};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum RecoverCommand {
    /// Replace the recovery code, with which `quorate login --recover` gets you back in at once
    NewCode(NewCodeArgs),
    /// Without the recovery code: make a keystore for a new device and begin the waiting period
    ///
    /// The two authorities must belong to different legal entities that run no home, and must not rely on the same
    /// login provider. A login with --no-browser cannot begin a recovery. Each custodian's officers set the wait,
    /// between 3 and 10 days.
    Begin(Box<Begin>),
    /// Stop a recovery or an announcement; an expired device, or one that an authority revoked, can do so too
    Veto {
        /// Its hash, from a notice or `quorate account waiting` [default: the latest recovery]
        hash: Option<StatementHash>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Finish after the waiting period, with the keystore that `begin` made
    Finish {
        /// The account's newest card from an identity authority (`quorate identity card`), if the account changed
        #[arg(long, value_name = "FILE")]
        card: Option<PathBuf>,
    },
    /// Allow only recoveries with the code, so that even all identity authorities together cannot get in
    CodeOnly {
        /// With `on`, losing the code and all devices loses the account
        #[arg(value_parser = ["on", "off"])]
        state: String,
        /// Read the recovery code from this file descriptor instead of the terminal
        #[arg(long, value_name = "FD")]
        code_fd: Option<u32>,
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
    #[command(flatten)]
    new: NewDevice,
    #[command(flatten)]
    online: BeginOnline,
}

pub async fn run(command: RecoverCommand, context: &Context) -> CommandResult {
    match command {
        RecoverCommand::NewCode(args) => recovery::new_code(args, context).await,
        RecoverCommand::Begin(args) if !args.online.service.is_empty() => {
            recovery::begin(&args.online, (&args.name, &args.new), context).await
        }
        RecoverCommand::Begin(args) => begin(&args, context).await,
        RecoverCommand::Veto { hash, confirm } => {
            Box::pin(restrict::veto(&mut Session::open(context)?, hash, confirm)).await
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
        RecoverCommand::CodeOnly { state, code_fd } => {
            let (mut session, code_only) = (Session::open(context)?, state == "on");
            let code = session.read_code(code_fd).await?;
            let text = match code_only {
                true => {
                    "Switched off recoveries without the code. If you lose it and all devices, the account is lost"
                }
                false => "Allowed recoveries without the code",
            };
            session.change(AccountChange::SetRecovery { code_only }, &[code.key()], text).await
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
    if let (None, Some(deployment)) = (&args.card, deployment) {
        let text = "Began the recovery. Seven days from now, unless the custodians' officers set another waiting period\n\
                    (`quorate officer list`), finish it with `quorate recover finish`.";
        return Session::of(context, deployment, keystore)?.change(change, &[], text).await;
    }
    let path = args.new.request_path(&keystore);
    request(&mut keystore, None, change, &[], &path)?;
    let next = "Within the hour, have one identity authority of the account sign it (`quorate identity attest`), and another one, of another\n\
                legal entity, sign it and send it to the custodians (`quorate identity enrol`). Tell both the device's id over another channel.\n\
                Then run `quorate login --complete FILE` with the file that comes back, wait, and run `quorate recover finish`.";
    show_request(&keystore, &path, next, context)
}
