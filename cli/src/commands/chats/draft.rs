//! `quorate draft`: unsent messages that all devices of an account share.

use super::message::show;
use crate::commands::Context;
use crate::commands::names::ChatArg;
use quorate_client::Draft;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::ChatId;
use quorate_core::types::content::{REPLY_TO, Reading, text_message};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::time;
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub enum DraftCommand {
    /// Save a draft for a chat, and delete the former one
    Save {
        /// The chat
        chat: ChatArg,
        /// The text
        text: String,
        /// The message that it answers
        #[arg(long, value_name = "ID")]
        reply_to: Option<u64>,
    },
    /// Show your drafts, oldest first
    List,
    /// Send a chat's draft, and delete the draft
    Send {
        /// The chat
        chat: ChatArg,
    },
    /// Delete a chat's draft on all your devices
    Delete {
        /// The chat
        chat: ChatArg,
    },
}

pub async fn run(command: DraftCommand, context: &Context) -> CommandResult {
    let mut settings = context.homes()?.settings().await?;
    match command {
        DraftCommand::Save { chat, text, .. } if text.trim().is_empty() => {
            let chat = context.chat_with_remark(&chat).await?;
            settings.delete_drafts(chat).await?;
            context.done(&json!({"chat": chat}), || "Deleted any draft".to_owned())
        }
        DraftCommand::Save { chat, text, reply_to } => {
            let (chat, mut content) = (context.chat_with_remark(&chat).await?, text_message(&text));
            content.extend(reply_to.map(|id| (REPLY_TO.to_owned(), id.into())));
            let draft = settings.save_draft(chat, content).await?;
            context.done(&draft, || format!("Saved the draft at {}", time(draft.saved_ms)))
        }
        DraftCommand::List => list(settings.drafts(), context).await,
        DraftCommand::Send { chat } => {
            let chat = context.chat_to_send(&chat).await?;
            let drafts = settings.drafts().iter().filter(|draft| draft.chat == chat);
            match &Vec::from_iter(drafts.cloned())[..] {
                [] => Err(no_draft(chat)),
                [draft] => {
                    let client = context.homes()?.for_writing(chat).await?;
                    show("Sent", &settings.send_draft(draft, &client).await?, context)
                }
                several => {
                    let what = format!("your devices saved {} drafts at once", several.len());
                    let next = "see `quorate draft list`, and save the text that you want to send";
                    Err(Failure::new(Exit::Conflict, "several_drafts", what, next))
                }
            }
        }
        DraftCommand::Delete { chat } => {
            let listed = Vec::from_iter(settings.drafts().iter().map(|draft| draft.chat));
            let chat = context.chat_among(listed, &chat).await?;
            match settings.delete_drafts(chat).await? {
                true => context.done(&json!({"chat": chat}), || "Deleted the draft".to_owned()),
                false => Err(no_draft(chat)),
            }
        }
    }
}

fn no_draft(chat: ChatId) -> Failure {
    let what = format!("chat {chat} has no draft");
    Failure::new(Exit::Conflict, ErrorCode::NotFound, what, "see `quorate draft list`")
}

async fn list(drafts: &[Draft], context: &Context) -> CommandResult {
    let mut names = context.names().await;
    names.load_titles(&Vec::from_iter(drafts.iter().map(|draft| draft.chat))).await;
    context.done(&json!({"drafts": drafts}), || {
        let entry = |draft: &Draft| {
            let text = Reading::new(&draft.content, 0).summary().replace('\n', "\n    ");
            let (at, id) = (time(draft.saved_ms), draft.chat);
            format!("{at}  {}  {id}\n    {text}", names.chat(&id))
        };
        match drafts {
            [] => "You have no drafts.".to_owned(),
            _ => Vec::from_iter(drafts.iter().map(entry)).join("\n"),
        }
    })
}
