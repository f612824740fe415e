//! `quorate home backup` and `quorate home restore`.
//!
//! Both move files between a target and the operator plane. Nodes never get the target's credentials.

mod check;
mod compare;
mod create;
pub mod drill;
mod files;
mod follow;
pub mod restore;
mod retention;
mod run;
mod sample;
pub mod takeover;
mod target;
mod writer;

use crate::commands::Context;
use quorate_client::client::Client;
use quorate_client::exit::{CommandResult, Failure};
use quorate_protocol::backup::{BackupRequest, RunBackupStep};
use target::Target;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// A directory, or s3://BUCKET/PREFIX with credentials in target.env or the AWS_* variables
    #[arg(required_unless_present = "disable")]
    target: Option<String>,
    /// Remove backups older than this; 0 keeps only the new one
    #[arg(long, value_name = "DAYS", default_value_t = 7, value_parser = clap::value_parser!(u64).range(..=365))]
    keep_days: u64,
    /// Also read the files that earlier backups wrote, and replace damaged ones
    #[arg(long)]
    verify_all: bool,
    /// Keep running, and write the changes every 10 seconds
    #[arg(long)]
    follow: bool,
    /// With --follow, make a full backup this often
    #[arg(long, value_name = "SECONDS", requires = "follow", default_value_t = 3_600, value_parser = clap::value_parser!(u64).range(1..=21_600))]
    full_every: u64,
    /// Change to a target that lacks the newest backup. Backups elsewhere then become incomplete
    #[arg(long, conflicts_with = "follow")]
    new_target: bool,
    /// Write no backup, and stop making deletions wait for one
    #[arg(long, conflicts_with_all = ["target", "follow"])]
    disable: bool,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    /// Read and check every file of a backup. It needs no running home, and changes nothing
    ///
    /// The exit code is 1 if a restore would stop at a bad file. It is 6 if each bad file has an intact copy, or if
    /// the home itself had lost a chunk. It is 5 if the backup is pruned meanwhile.
    Verify(check::VerifyArgs),
    /// Remove old backups and unused files, and write nothing. It ends a running backup
    ///
    /// It needs the running home, and removes nothing if the newest backup lacks a file or has damaged rows.
    Prune(retention::PruneArgs),
}

pub async fn run(args: BackupArgs, context: &Context) -> CommandResult {
    match (&args.command, &args.target) {
        (Some(BackupCommand::Verify(args)), _) => check::verify(args, context).await,
        (Some(BackupCommand::Prune(args)), _) => retention::run(args, context).await,
        // These would otherwise become the names of new targets.
        (None, Some(word))
            if ["list", "ls", "show", "status", "restore"].contains(&word.as_str()) =>
        {
            Err(Failure::usage(
                format!("`home backup` has no command '{word}'"),
                format!(
                    "`quorate home restore TARGET --list` shows the backups; for a directory, write ./{word}"
                ),
            ))
        }
        (None, Some(url)) if args.follow => Box::pin(follow::run(url, &args, context)).await,
        (None, Some(url)) => {
            Box::pin(create::run(&Target::open(url, context)?, &args, context)).await
        }
        (None, None) => {
            let deployment = context.deployment()?;
            let home = deployment.home_operator()?;
            let done = home.call(&RunBackupStep { body: BackupRequest::Disable }).await?;
            context.done(&done, || "Disabled backups: deletions no longer wait for one.".to_owned())
        }
    }
}

/// Returns the logged-in account's client of the operated home, which need not be the account's own.
fn member(context: &Context) -> Result<Client, Failure> {
    let deployment = context.deployment()?;
    let deployment = deployment.at(&deployment.home()?.name)?;
    deployment.client(Some(deployment.signer(&context.keystore(&deployment)?)?))
}
