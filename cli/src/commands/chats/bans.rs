//! `quorate chat ban|unban|bans`.

use super::members::Member;
use crate::commands::Context;
use crate::commands::names::ChatArg;
use quorate_client::exit::CommandResult;
use quorate_terminal::output::table;
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub enum BansCommand {
    /// Keep an account from writing in a chat and from joining it; needs the creator or an admin
    ///
    /// The account need not be a member, and adding it does not lift the ban. To ban an admin, make them a member
    /// first.
    Ban(Member),
    /// Lift a ban
    Unban(Member),
    /// List a chat's banned accounts; needs the creator or an admin
    Bans {
        /// The chat
        chat: ChatArg,
    },
}

pub async fn run(command: BansCommand, context: &Context) -> CommandResult {
    match command {
        BansCommand::Ban(member) => {
            let (chat, account) = member.find(context).await?;
            context.client_of(chat).await?.ban(chat, account).await?;
            context.done(&json!({"chat": chat, "account": account, "banned": true}), || {
                format!("Banned account {account}. A member can read until `quorate chat remove`.")
            })
        }
        BansCommand::Unban(member) => {
            let chat = context.chat(&member.chat).await?;
            let client = context.client_of(chat).await?;
            let listed = client.bans_from(chat, &member.account.to_string()).await?;
            let account = context.account_among(Some(chat), &listed, &member.account).await?;
            let was_banned = listed.contains(&account)
                || client.bans_from(chat, &account.to_string()).await?.contains(&account);
            client.unban(chat, account).await?;
            context.done(&json!({"chat": chat, "account": account, "banned": false}), || {
                match was_banned {
                    true => format!("Lifted the ban of account {account}."),
                    false => format!("Account {account} was not banned."),
                }
            })
        }
        BansCommand::Bans { chat } => {
            let chat = context.chat(&chat).await?;
            let accounts = context.client_of(chat).await?.bans(chat).await?;
            let names = context.names_of(accounts.clone()).await;
            let rows =
                accounts.iter().map(|id| [id.to_string(), names.name(id).unwrap_or_default()]);
            context.done(&json!({"accounts": accounts}), || table(["account", "name"], rows))
        }
    }
}
