//! `quorate home service-credential`.

use crate::commands::Context;
use crate::commands::operator::operate;
use quorate_client::accounts::service::ServiceFile;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::now_ms;
use quorate_core::types::{AccountId, DeploymentId, ServiceId};
use quorate_protocol::api::services::{
    EnrolCredential, EnrolService, ListCredentials, RevokeCredential, ServiceView,
};
use quorate_terminal::output::table;
use serde_json::json;
use std::path::PathBuf;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Debug, clap::Subcommand)]
pub enum ServiceCommand {
    /// Create a key, enrol it at the home and write it to a file
    Issue(Issue),
    /// List all credentials, revoked and expired ones included
    List,
    /// Revoke a service credential permanently
    Revoke {
        /// Its id
        service: ServiceId,
    },
}

#[derive(Debug, clap::Args)]
pub struct Issue {
    /// Name, shown in lists
    #[arg(long)]
    name: String,
    /// Account that it may write for; repeat for more
    #[arg(long = "account", value_name = "ACCOUNT", required_unless_present = "everybody")]
    accounts: Vec<AccountId>,
    /// Let it write for every account
    #[arg(long, conflicts_with = "accounts")]
    everybody: bool,
    /// Days until it expires, at most 366
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=366))]
    days: u64,
    /// New file for the key
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

pub async fn run(command: ServiceCommand, context: &Context) -> CommandResult {
    let home = context.deployment()?.home()?.name.clone();
    match command {
        ServiceCommand::Issue(args) => issue(args, context).await,
        ServiceCommand::List => {
            let view = context.deployment()?.operator(&home)?.call(&ListCredentials {}).await?;
            context.done(&view, || {
                let rows = view.services.iter().map(|s| {
                    let accounts = s.accounts.as_ref().map(|all| all.join("\n"));
                    [s.id.clone(), s.name.clone(), accounts.unwrap_or("everybody".into()), state(s)]
                });
                table(["service", "name", "writes for", "state"], rows)
            })
        }
        ServiceCommand::Revoke { service } => {
            operate(&home, &RevokeCredential { service }, context).await
        }
    }
}

async fn issue(args: Issue, context: &Context) -> CommandResult {
    let deployment = context.deployment()?;
    let file = &deployment.file;
    let wrong = |e: &dyn std::fmt::Display| Failure::usage(e, "correct client.toml");
    let place =
        (file.deployment.parse::<DeploymentId>().map_err(|e| wrong(&e))?, deployment.home()?.id()?);
    let accounts = (!args.everybody).then(|| args.accounts.iter().copied().collect());
    let expires_ms = now_ms() + args.days * DAY_MS;
    let made = ServiceFile::new(args.name.clone(), place, accounts.clone(), expires_ms);
    // Write the file first: an enrolled key that was not stored could only be revoked.
    made.create(&args.out)?;
    let body = EnrolService {
        name: args.name,
        public: made.public().to_string(),
        accounts: accounts.map(|all| all.iter().map(ToString::to_string).collect()),
        expires_ms,
    };
    let done = deployment.home_operator()?.call(&EnrolCredential { body }).await?;
    let value = json!({"service": made.id(), "file": args.out, "expires_ms": expires_ms});
    context.done(&value, || {
        let (detail, out) = (&done.detail, args.out.display());
        format!("{detail}\nWrote its key to {out}. Anyone with this file can write messages, but cannot read any.")
    })
}

fn state(s: &ServiceView) -> String {
    match (s.ended_ms, s.expires_ms.checked_sub(now_ms())) {
        (Some(_), _) => "revoked".into(),
        (None, None | Some(0)) => "expired".into(),
        (None, Some(left_ms)) => format!("{} days left", left_ms / DAY_MS),
    }
}
