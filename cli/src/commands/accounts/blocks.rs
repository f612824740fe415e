//! `quorate account block|unblock|blocks`.

use crate::commands::Context;
use crate::commands::homes::require_all;
use crate::commands::names::AccountArg;
use quorate_client::exit::CommandResult;
use quorate_core::types::AccountId;
use quorate_protocol::api::moderation::Blocks;
use quorate_terminal::output::{list, table};
use serde_json::json;
use std::collections::BTreeSet;

#[derive(Debug, clap::Subcommand)]
pub enum BlocksCommand {
    /// Keep an account from writing to you in dialogues, and from adding you to chats
    ///
    /// The account does not see your read marks, and your inbox hides its requests. You stay a member of those
    /// chats: `chat list --by-id` lists them, and `chat leave` declines one.
    ///
    /// If a home or one of its shards misses the change, `account blocks` lists the block as incomplete. Repeat the
    /// command then.
    Block {
        /// An @username, a contact's name, or an account id
        account: AccountArg,
    },
    /// End a block
    Unblock {
        /// An @username, a contact's name, or an account id
        account: AccountArg,
    },
    /// List the accounts that you have blocked
    Blocks,
}

/// Merges the blocks of all homes. An account that some home lacks counts as `incomplete`.
pub(super) fn merge<'a>(all: impl Iterator<Item = &'a Blocks> + Clone) -> Blocks {
    let sets = Vec::from_iter(all.clone().map(|b| BTreeSet::from_iter(b.accounts.iter().copied())));
    let listed = BTreeSet::from_iter(all.flat_map(|b| b.accounts.iter().chain(&b.incomplete)));
    let is_everywhere = |account: &AccountId| sets.iter().all(|set| set.contains(account));
    let (accounts, incomplete) = listed.into_iter().copied().partition(is_everywhere);
    Blocks { accounts, incomplete, next: None }
}

pub async fn run(command: BlocksCommand, context: &Context) -> CommandResult {
    // Each home enforces blocks for its own chats.
    let homes = context.homes()?;
    let list_all = || homes.ask_all(|client| async move { client.blocks().await });
    let (what, next) = ("not every home has the change", "run the command again later");
    match command {
        BlocksCommand::Block { account } => {
            let account = context.account(&account).await?;
            let done = homes.ask_all(|client| async move { client.block(account).await }).await?;
            require_all(&done.missing, what, next)?;
            let value = json!({"account": account, "blocked": true});
            context.done(&value, || format!("Blocked account {account}."))
        }
        BlocksCommand::Unblock { account } => {
            let blocks = merge(list_all().await?.answered.values());
            let listed = [blocks.accounts, blocks.incomplete].concat();
            let account = context.account_among(None, &listed, &account).await?;
            require_all(&homes.unblock(account).await?, what, next)?;
            let value = json!({"account": account, "blocked": false});
            context.done(&value, || match listed.contains(&account) {
                true => format!("Unblocked account {account}."),
                false => format!("Account {account} was not blocked."),
            })
        }
        BlocksCommand::Blocks => {
            let all = list_all().await?;
            context.remark_missing(&all.missing);
            let blocks = merge(all.answered.values());
            let names = context.names_of(blocks.accounts.clone()).await;
            let rows = blocks.accounts.iter();
            let rows = rows.map(|id| [id.to_string(), names.name(id).unwrap_or_default()]);
            let heading = "Blocked in only some chats; block or unblock them again";
            context.done(&blocks, || {
                table(["account", "name"], rows) + &list(heading, blocks.incomplete.iter())
            })
        }
    }
}
