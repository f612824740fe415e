//! `quorate bot`: members that get only the commands for them.

use super::chat::with_key;
use super::members::add_bot;
use crate::commands::Context;
use crate::commands::accounts::online::logins;
use crate::commands::accounts::session::unverified;
use crate::commands::names::{AccountArg, ChatArg};
use quorate_client::accounts::service::ServiceFile;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::{forward, idempotency_key};
use quorate_core::types::content::{REPLY_TO, text_message};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::NewMessage;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum BotCommand {
    /// Create an account for a bot, which renews itself without a login; needs your online login
    ///
    /// You can later renew or revoke the bot's device, but make no other change to its account.
    Create {
        /// New directory for the bot's keystore
        dir: PathBuf,
        /// The name by which others find the bot, as @NAME
        #[arg(long, value_name = "NAME")]
        username: Option<String>,
    },
    /// Add an account as a bot, which gets none of the chat's keys; needs the creator or an admin
    ///
    /// In a channel, a bot must be an admin to answer. Remove or ban it like any member.
    ///
    /// A bot hides its own answers with `message delete --hide-only`. A member's next `quorate inbox` destroys
    /// recent ones, and `deletion retry` any.
    Add {
        /// The chat
        chat: ChatArg,
        /// An @username, a contact's name, or an account id
        bot: AccountArg,
    },
    /// Send a command to a chat, and forward it to one of the chat's bots
    ///
    /// The copy goes to your dialogue with the bot. If you have none with a timer, this creates one with a timer of
    /// 30 days.
    Ask {
        /// The chat
        chat: ChatArg,
        /// An @username, a contact's name, or an account id
        bot: AccountArg,
        #[command(flatten)]
        command: Text,
    },
    /// Post a bot's answer with a service credential, without a keystore
    Answer {
        /// The chat's full id
        chat: ChatId,
        #[command(flatten)]
        answer: Text,
        /// The message that it answers
        #[arg(long, value_name = "ID")]
        reply_to: Option<u64>,
        /// The file that `quorate home service-credential issue` wrote
        #[arg(long, value_name = "FILE")]
        service: PathBuf,
        /// The bot's account, if the service credential is for more than one
        #[arg(long = "for", value_name = "ACCOUNT")]
        account: Option<AccountId>,
    },
}

#[derive(Debug, clap::Args)]
pub struct Text {
    /// The text
    text: String,
    /// Idempotency key: the command with the same key is done only once
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
}

pub async fn run(command: BotCommand, context: &Context) -> CommandResult {
    match command {
        BotCommand::Create { dir, username } => logins::create_bot(&dir, username, context).await,
        BotCommand::Add { chat, bot } => {
            let chat = context.verified_chat(&chat).await?;
            let account = context.verified_account(&bot).await?;
            add_bot(chat, account, &format!("Added {bot} to the chat as a bot"), context).await
        }
        BotCommand::Ask { chat, bot, command } => {
            let chat = context.chat(&chat).await?;
            let account = context.verified_account_in(chat, &bot).await?;
            let client = context.homes()?.for_writing(chat).await?;
            let trusted = context.trusted(Some(&context.deployment()?))?;
            let trusted = trusted.ok_or_else(|| unverified("the timer of a bot's commands"))?;
            let key = command.key.unwrap_or_else(idempotency_key);
            let content = text_message(&command.text);
            let copy = forward::ask_bot(&client, &trusted, (chat, account), content, &key).await;
            let copy = copy.map_err(|e| with_key(e, &key))?;
            context.done(&copy, || format!("Sent the command, and forwarded it to {bot}"))
        }
        BotCommand::Answer { chat, answer, reply_to, service, account } => {
            let file = ServiceFile::load(&service)?;
            let account = file.account(account)?;
            let client = context.deployment()?.client_of_service(file, account)?;
            let key = answer.key.unwrap_or_else(idempotency_key);
            let mut content = text_message(&answer.text);
            content.extend(reply_to.map(|id| (REPLY_TO.to_owned(), id.into())));
            let new = NewMessage { idempotency_key: key.clone(), content: content.into() };
            let sent = client.append(&chat.to_string(), vec![new]).await;
            let sent = sent.map_err(|e| with_key(e.into(), &key))?.messages.pop();
            let sent = sent.ok_or_else(|| Failure::bad_answer("the home named no message id"))?;
            context.done(&sent, || format!("Sent message {}", sent.id))
        }
    }
}
