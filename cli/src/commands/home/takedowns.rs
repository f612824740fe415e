//! `quorate home takedown`.

use crate::commands::Context;
use crate::commands::operator::operate;
use quorate_client::exit::CommandResult;
use quorate_core::types::ChatId;
use quorate_protocol::api::moderation::{
    LiftTakedown, ListTakedowns, PostTakedown, TakeDownChat, Takedowns, TakedownsQuery,
};
use quorate_terminal::output::{table, time};

#[derive(Debug, clap::Subcommand)]
pub enum TakedownCommand {
    /// Take a public chat down: nobody can read or write in it, and nothing is destroyed
    Add {
        /// The chat's full id
        chat: ChatId,
        /// The reason that its members see, at most 500 bytes
        #[arg(long)]
        reason: String,
    },
    /// List the chats that are taken down
    List,
    /// Make a chat available again
    Lift {
        /// The chat's full id
        chat: ChatId,
    },
}

pub async fn run(command: TakedownCommand, context: &Context) -> CommandResult {
    let deployment = context.deployment()?;
    let home = &deployment.home()?.name;
    match command {
        TakedownCommand::Add { chat, reason } => {
            operate(home, &TakeDownChat { chat, body: PostTakedown { reason } }, context).await
        }
        TakedownCommand::Lift { chat } => operate(home, &LiftTakedown { chat }, context).await,
        TakedownCommand::List => {
            let (operator, mut all) =
                (deployment.operator(home)?.collector(), Takedowns::default());
            let mut after = None;
            loop {
                let page =
                    operator.call(&ListTakedowns { query: TakedownsQuery { after } }).await?;
                all.takedowns.extend(page.takedowns);
                if page.next <= after {
                    break;
                }
                after = page.next;
            }
            let rows = all.takedowns.iter().cloned();
            let rows = rows.map(|t| [t.chat.to_string(), time(t.at_ms), t.by, t.reason]);
            context.done(&all, || table(["chat", "since", "operator", "reason"], rows))
        }
    }
}
