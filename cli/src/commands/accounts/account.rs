//! `quorate account`: close, export or restrict the account, and choose when it closes by itself.

use super::announce::{self, CodeArgs};
use super::blocks::{self, BlocksCommand};
use super::online::logins::{self, LoginsCommand};
use super::session::Session;
use super::{erasure, estimate, export};
use crate::commands::Context;
use crate::commands::args::ReceivedArgs;
use quorate_authz::identity::{AccountChange, INACTIVITY_MONTHS, IdentityRefusal, Intent};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::homes::HomeLimits;
use quorate_core::types::AccountId;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, clap::Subcommand)]
pub enum AccountCommand {
    #[command(flatten)]
    Logins(LoginsCommand),
    /// Close the account for ever, and destroy the chats that nobody else can read
    ///
    /// The other person keeps a dialogue. In a group or channel, your messages stay, and you are listed as closed.
    /// If you were its last admin, the longest-standing member becomes one. If that member is banned, the chat has no
    /// admin until they leave, so first look at `quorate chat bans` and remove such members.
    ///
    /// With --without-code, the exit code is 0 also when the command has only announced the closing; `done` is then
    /// false in JSON. If one of several homes is down, the exit code is 3, and that home learns of the closing when
    /// it returns.
    Close {
        /// Confirm that it cannot be undone
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        code: CodeArgs,
    },
    /// List the recovery and the announcements that `quorate recover veto` can stop
    Waiting,
    /// Choose after how many months of absence the account closes
    Inactivity {
        /// 6, 12 or 18; a new account has 18
        months: u8,
    },
    /// Have custodians refuse the account's grants for searches; reading and writing go on
    Restrict {
        /// End the restriction
        #[arg(long)]
        lift: bool,
    },
    #[command(flatten)]
    Blocks(BlocksCommand),
    /// Write all chats, files and facts about the account; run it again to continue
    ///
    /// A second run keeps the complete chats that have not changed, and begins the others again. It misses files
    /// that were uploaded to a kept chat without a message. It moves chats that you have left or deleted to
    /// DIR.removed, or to DIR/UNSIGNED if that fails; delete those unless you need them.
    ///
    /// Messages and files from before you joined a chat without history are not yours to export, and do not count as
    /// skipped.
    ///
    /// If custodians refuse one key of a chat, the export skips that chat. Your devices share one release budget, so
    /// their reads can be refused during an export.
    ///
    /// The exit code is 6 if something was skipped, and 3 if a home is missing. With --estimate and --json, the
    /// result has `chats`, `messages`, `keys`, `transfer_s`, `wait_s`, `ask_officers` and `missing_homes`.
    Export {
        /// An empty or new directory
        #[arg(required_unless_present = "estimate")]
        dir: Option<PathBuf>,
        /// Only say how long it will take, and what to ask the custodians' officers for
        #[arg(long)]
        estimate: bool,
        /// With several homes, go on without one that takes longer
        #[arg(long, value_name = "SECONDS", default_value_t = 3_600)]
        seconds_per_home: u64,
        /// With several homes, go on without one that sends more
        #[arg(long, value_name = "MB", default_value_t = 10_000)]
        megabytes_per_home: u64,
    },
    /// Check an export against its signed hashes, offline
    ///
    /// The exit code is 6 if the export lacks a home.
    VerifyExport {
        /// The export's directory
        dir: PathBuf,
    },
    /// Ask the custodians whether they have erased a closed account; this needs no login
    ///
    /// The exit code is 3 until enough custodians have attested the erasure.
    Erasure {
        /// The id of the closed account
        account: AccountId,
        /// If they have, write the proof to this file, for `account verify-erasure`
        #[arg(long, value_name = "FILE")]
        proof: Option<PathBuf>,
    },
    /// Check the saved proof of an account's erasure, offline
    ///
    /// The exit code is 3 if too few custodians have attested the erasure. It is 2 if the trust directory lacks a
    /// signer, or if the proof needs retired keys (see --received).
    VerifyErasure {
        /// The file that `account erasure --proof` wrote
        file: PathBuf,
        #[command(flatten)]
        received: ReceivedArgs,
    },
}

pub async fn run(command: AccountCommand, context: &Context) -> CommandResult {
    let (change, text) = match command {
        AccountCommand::Logins(command) => return logins::run(command, context).await,
        AccountCommand::Blocks(command) => return blocks::run(command, context).await,
        AccountCommand::Export {
            dir: Some(dir),
            estimate: false,
            seconds_per_home,
            megabytes_per_home,
        } => {
            let time = Duration::from_secs(seconds_per_home);
            let limits = HomeLimits { time, megabytes: megabytes_per_home };
            let messages = estimate::announce(limits, context).await;
            return export::write(&dir, limits, messages, context).await;
        }
        AccountCommand::Export { .. } => return estimate::show(context).await,
        AccountCommand::VerifyExport { dir } => return export::verify(&dir, context),
        AccountCommand::Erasure { account, proof } => {
            return Box::pin(erasure::fetch(account, proof.as_deref(), context)).await;
        }
        AccountCommand::VerifyErasure { file, received } => {
            return erasure::verify(&file, &received.apply(context));
        }
        AccountCommand::Restrict { lift } => {
            let text = if lift { "Lifted the restriction" } else { "Restricted the account" };
            let change = AccountChange::SetRestricted { restricted: !lift };
            return Session::open(context)?.change(change, &[], text).await;
        }
        AccountCommand::Close { yes: false, .. } => {
            let next = "save your data with `quorate account export DIR`, then confirm with --yes";
            return Err(Failure::usage("closing an account cannot be undone", next));
        }
        AccountCommand::Close { code, .. } => return Box::pin(close(code, context)).await,
        AccountCommand::Waiting => return announce::list(context).await,
        AccountCommand::Inactivity { months } if !INACTIVITY_MONTHS.contains(&months) => {
            return Err(Failure::usage(IdentityRefusal::Inactivity(months), "choose one of them"));
        }
        AccountCommand::Inactivity { months } => {
            let text = format!("Set the account to close after {months} months of absence");
            (AccountChange::SetInactivity { months }, text)
        }
    };
    Session::open(context)?.change(change, &[], &text).await
}

async fn close(args: CodeArgs, context: &Context) -> CommandResult {
    let mut session = Session::open(context)?;
    let code = if session.keystore.closed {
        None
    } else if !args.without_code {
        Some(session.read_code(args.code_fd).await?.key())
    } else if announce::find_or_begin(&mut session, &Intent::Close).await?.is_some() {
        None
    } else {
        return Ok(Exit::Ok);
    };
    session.close(code).await
}
