//! `quorate account block|unblock|blocks`.

use crate::commands::Context;
use crate::commands::names::AccountArg;
use crate::output::{list, table};
use quorate_client::exit::CommandResult;
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub enum BlocksCommand {
    /// Keep an account from writing to you in dialogues, and from adding you to chats
    Block {
        /// A contact's name, or an account id
        account: AccountArg,
    },
    /// End a block
    Unblock {
        /// A contact's name, or an account id
        account: AccountArg,
    },
    /// List the accounts that you have blocked
    Blocks,
}

pub async fn run(command: BlocksCommand, context: &Context) -> CommandResult {
    let client = context.client()?;
    match command {
        BlocksCommand::Block { account } => {
            let account = context.account(&account).await?;
            client.block(account).await?;
            let value = json!({"account": account, "blocked": true});
            context.done(&value, || format!("Blocked account {account}."))
        }
        BlocksCommand::Unblock { account } => {
            let blocks = client.blocks().await?;
            let listed = [blocks.accounts, blocks.incomplete].concat();
            let account = context.account_among(None, &listed, &account).await?;
            client.unblock(account).await?;
            let value = json!({"account": account, "blocked": false});
            context.done(&value, || match listed.contains(&account) {
                true => format!("Unblocked account {account}."),
                false => format!("Account {account} was not blocked."),
            })
        }
        BlocksCommand::Blocks => {
            let (blocks, names) = (client.blocks().await?, context.names().await);
            let rows = blocks.accounts.iter();
            let rows = rows.map(|id| [id.to_string(), names.contact(id).unwrap_or_default()]);
            let heading = "Blocked in only some chats; block or unblock them again";
            context.done(&blocks, || {
                table(["account", "contact"], rows) + &list(heading, blocks.incomplete.iter())
            })
        }
    }
}
