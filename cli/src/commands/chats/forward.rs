//! `quorate message forward|report`.

use super::chat::with_key;
use crate::commands::Context;
use crate::commands::accounts::session::unverified;
use crate::commands::args::DatesArgs;
use crate::commands::names::{AccountArg, ChatArg};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::forward::{self, Forwarded};
use quorate_client::idempotency_key;
use quorate_terminal::output::list;

#[derive(Debug, clap::Args)]
pub struct Original {
    /// The chat that has the message
    chat: ChatArg,
    /// The message
    id: u64,
    /// Idempotency key: the command with the same key is done only once
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    #[command(flatten)]
    dates: DatesArgs,
}

#[derive(Debug, clap::Args)]
pub struct ForwardArgs {
    #[command(flatten)]
    original: Original,
    /// The chat that gets the copy
    to: ChatArg,
}

#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    #[command(flatten)]
    original: Original,
    /// Why you report it
    #[arg(long)]
    reason: String,
    /// The moderators' account [default: `moderators` in client.toml]
    #[arg(long, value_name = "ACCOUNT")]
    to: Option<AccountArg>,
}

pub(super) async fn run(args: ForwardArgs, context: &Context) -> CommandResult {
    let Original { chat, id, key, dates } = args.original;
    let (from, to) = (dates.chat(&chat, context).await?, context.chat_to_send(&args.to).await?);
    let key = key.unwrap_or_else(idempotency_key);
    let copy = forward::forward(&context.homes()?, from, id, dates.old()?, to, &key).await;
    show(&format!("Forwarded message {id}"), &copy.map_err(|e| with_key(e, &key))?, context)
}

pub(super) async fn report(args: ReportArgs, context: &Context) -> CommandResult {
    let Original { chat, id, key, dates } = args.original;
    let deployment = context.deployment()?;
    let moderators = match &args.to {
        Some(given) => context.verified_account(given).await?,
        None => deployment.file.moderators.ok_or_else(|| {
            Failure::usage("client.toml names no moderators", "name them with --to ACCOUNT")
        })?,
    };
    let trusted = context.trusted(Some(&deployment))?;
    let trusted = trusted.ok_or_else(|| unverified("the timer of a report"))?;
    let chat = dates.chat(&chat, context).await?;
    let client = dates.client(chat, context).await?;
    let key = key.unwrap_or_else(idempotency_key);
    let copy = forward::report(&client, &trusted, (chat, id), moderators, &args.reason, &key).await;
    show(&format!("Reported message {id}"), &copy.map_err(|e| with_key(e, &key))?, context)
}

fn show(done: &str, copy: &Forwarded, context: &Context) -> CommandResult {
    context.show(copy, || {
        let files = copy.left_out.iter().map(|(id, reason)| format!("{id}: {reason}"));
        format!("{done} as message {} of chat {}", copy.written.id, copy.chat)
            + &list("Files that were left out", files)
    })?;
    Ok(if copy.left_out.is_empty() { Exit::Ok } else { Exit::Partial })
}
