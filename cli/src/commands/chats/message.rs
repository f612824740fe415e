//! `quorate message`: send, edit, read, watch and delete messages.

use super::attachment::Attachment;
use super::chat::with_key;
use super::content;
use super::deletion::messages::{self, DeleteMessagesArgs};
use super::deletion::{DeleteArgs, Tracker, delete, explain_missing};
use super::forward::{self, ForwardArgs, ReportArgs};
use super::history::{self, HistoryArgs};
use super::watch::watch;
use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::names::{ChatArg, forget_title, remember_profile};
use crate::commands::transfer::object;
use quorate_authz::chain::ChainId;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::objects;
use quorate_client::{Client, Replacement, idempotency_key};
use quorate_core::types::ChatId;
use quorate_core::types::content::{REPLY_TO, profile, set_text};
use quorate_protocol::api::{Content, DeletionLevel, NewMessage, Written};
use quorate_protocol::code::ErrorCode;
use quorate_telegram::senders::trusted_fields;
use quorate_terminal::output::time;
use serde_json::Value;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Body {
    /// The text
    #[arg(required_unless_present = "content", conflicts_with = "content")]
    text: Option<String>,
    /// Whole content: a JSON object, @FILE, or - for standard input
    #[arg(long, value_name = "JSON")]
    content: Option<String>,
    /// Idempotency key: the command with the same key is done only once
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
}

impl Body {
    fn add_text_to(&self, content: &mut Content) {
        if let Some(text) = &self.text {
            set_text(content, text);
        }
    }
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct FormerArgs {
    /// Edit only this revision [default: the current one]
    #[arg(long)]
    revision: Option<u32>,
    /// Do not delete the files that the new content no longer names
    #[arg(long)]
    keep_files: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum MessageCommand {
    /// Send a message
    Send {
        /// The chat
        chat: ChatArg,
        #[command(flatten)]
        body: Body,
        /// The message that it answers
        #[arg(long, value_name = "ID")]
        reply_to: Option<u64>,
        /// Upload this file and send it with the message; a photo or video loses its place and time
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Send the file unchanged and under its own name, even if that reveals a place and time
        #[arg(long, requires = "file")]
        original: bool,
    },
    /// Replace your message and delete its former content; editing message 0 renames the chat
    Edit {
        /// The chat
        chat: ChatArg,
        /// The message
        id: u64,
        #[command(flatten)]
        body: Body,
        #[command(flatten)]
        replaces: FormerArgs,
        #[command(flatten)]
        former: DeleteArgs,
        #[command(flatten)]
        dates: DatesArgs,
    },
    /// Send a copy of a message and its files to another chat
    Forward(ForwardArgs),
    /// Send a copy of a message to the moderators; they get nothing else of the chat
    Report(ReportArgs),
    /// Show a range of messages
    ///
    /// If the range has messages whose dates are not open, the command names the gap on standard error and
    /// continues. With --json, that is an event `closed` with `chat`, `id`, `date_ms` and `more`.
    History(HistoryArgs),
    /// Print messages as they arrive, until interrupted
    ///
    /// The command exits with 7 when you are removed from the chat.
    Watch {
        /// The chat
        chat: ChatArg,
    },
    /// Delete messages and their files for everyone, or only for yourself
    ///
    /// Admins, and both people in a dialogue, can delete any message. Other members can delete their own. Admins
    /// can then read those for another 48 hours only if `chat keep-removed` is on.
    ///
    /// A single id must exist, and a range covers the messages that you can see. To delete a message for everyone
    /// after --for-me, give its single id. When both people in a dialogue have used --for-me, the message is deleted
    /// for everyone. Neither of them is told that, so the result of --for-me always says that others may see it.
    ///
    /// A file stays if somebody other than the sender uploaded it, if it belongs to another message, or if it is older
    /// than your membership. The command names such files.
    ///
    /// If you may not open a message's key, the command only hides the message. That applies to messages from an
    /// earlier membership, and to --for-me without --since for messages that are over 30 days old.
    Delete(DeleteMessagesArgs),
    /// Show one message
    Get {
        /// The chat
        chat: ChatArg,
        /// The message; 0 is the chat's profile
        id: u64,
        #[command(flatten)]
        dates: DatesArgs,
    },
}

pub async fn run(command: MessageCommand, context: &Context) -> CommandResult {
    match command {
        MessageCommand::Send { chat, body, reply_to, file, original } => {
            let chat = context.chat_to_send(&chat).await?;
            send(chat, body, reply_to, file, original, context).await
        }
        MessageCommand::Edit { chat, id, body, replaces, former, dates } => {
            let chat = context.verified_chat(&chat).await?;
            edit(chat, id, body, replaces, former, dates, context).await
        }
        MessageCommand::History(args) => history::run(args, context).await,
        MessageCommand::Watch { chat } => watch(context.chat(&chat).await?, context).await,
        MessageCommand::Forward(args) => forward::run(args, context).await,
        MessageCommand::Report(args) => forward::report(args, context).await,
        MessageCommand::Delete(args) => messages::run(args, context).await,
        MessageCommand::Get { chat, id, dates } => {
            let chat = dates.chat(&chat, context).await?;
            let client = dates.client(chat, context).await?;
            let message = match client.message(&chat.to_string(), id).await {
                Ok(message) => message,
                Err(e) => {
                    let failure = Box::pin(explain_earlier(e.into(), &client, chat, id)).await;
                    return Err(explain_missing(failure, &client, chat, id).await);
                }
            };
            let names = context.names_of(vec![message.account]).await;
            context.done(&message, || {
                let content = serde_json::to_string_pretty(&message.content).unwrap_or_default();
                format!(
                    "{}\nWritten by account {}\n{content}",
                    names.line(&message),
                    message.account
                )
            })
        }
    }
}

/// Tells a member that a refused message is older than their membership.
async fn explain_earlier(mut failure: Failure, client: &Client, chat: ChatId, id: u64) -> Failure {
    // A bot gets the same code for every message, but it cannot read the profile either.
    if failure.code == ErrorCode::EpochBeforeMembership
        && !client
            .message(&chat.to_string(), 0)
            .await
            .is_err_and(|e| Failure::from(e).code == ErrorCode::EpochBeforeMembership)
    {
        failure.what = format!("message {id} was sent before this account joined chat {chat}");
        failure.next = "ask an admin to remove you, and to add you again with --history".into();
    }
    failure
}

async fn send(
    chat: ChatId,
    body: Body,
    reply_to: Option<u64>,
    file: Option<PathBuf>,
    is_original: bool,
    context: &Context,
) -> CommandResult {
    let mut message = match &body.content {
        Some(given) => content(given)?,
        None => Content::from_iter([("type".to_owned(), Value::from("message"))]),
    };
    message.extend(reply_to.map(|id| (REPLY_TO.to_owned(), id.into())));
    body.add_text_to(&mut message);
    let key = body.key.unwrap_or_else(idempotency_key);
    let attachment = match &file {
        Some(file) => {
            Some(Attachment::of(file, is_original, &context.deployment()?.secret()?).await?)
        }
        None => None,
    };
    let source = attachment.as_ref().map(|file| file.source.clone().for_message(&key));
    let send = || async {
        let mut content = message.clone();
        if let Some(source) = &source {
            content
                .extend(objects::describe(&object::put(chat, source, None, false, context).await?));
        }
        let new = NewMessage { idempotency_key: key.clone(), content: content.into() };
        let client = context.homes()?.for_writing(chat).await?;
        Ok(client.append(&chat.to_string(), vec![new]).await?)
    };
    let written = objects::send_with_files(send).await.map_err(|e| with_key(e, &key))?;
    let missing = || Failure::bad_answer("the home's reply contains no message id");
    show("Sent", written.messages.first().ok_or_else(missing)?, context)
}

async fn edit(
    chat: ChatId,
    id: u64,
    body: Body,
    FormerArgs { revision, keep_files }: FormerArgs,
    former: DeleteArgs,
    dates: DatesArgs,
    context: &Context,
) -> CommandResult {
    let client = context.homes()?.for_writing(chat).await?.with_old(&[chat], dates.old()?);
    let stored = client.message(&chat.to_string(), id).await;
    let (mut message, at) = match (&body.content, revision) {
        (Some(given), Some(revision)) => (content(given)?, revision),
        (given, revision) => {
            let mut now = stored.clone()?;
            // The origin of a forward did not write the new text.
            now.content.retain(|field, _| !field.starts_with("forwarded_"));
            let at = revision.unwrap_or(now.revision);
            (given.as_deref().map_or(Ok(trusted_fields(&client, now)), content)?, at)
        }
    };
    match &body.text {
        Some(title) if id == 0 => message.extend(profile(title)),
        _ => body.add_text_to(&mut message),
    }
    if let (0, Some(signer)) = (id, client.signer()) {
        signer.sign_name(&mut message, ChainId::Chat(chat));
    }
    let mut dropped = Vec::new();
    match stored {
        _ if keep_files => {}
        Ok(stored) if stored.revision == at => {
            dropped = client.dropped_files(chat, &stored, &message).await?;
        }
        // With another revision, the home refuses the edit, or has made it already.
        read => {
            messages::require_known_files(read.map(drop).map_err(Failure::from), &client, chat)
                .await?
        }
    }
    let key = body.key.unwrap_or_else(idempotency_key);
    let tracker = Tracker::new(&client, chat, former.until, context)?;
    let new = Replacement {
        id,
        revision: at,
        idempotency_key: key.clone(),
        content: message,
        now: former.now,
    };
    let replaced = match keep_files {
        true => client.replace_keeping_files(chat, &new).await,
        false => client.replace(chat, &new).await,
    };
    let (written, mut deletion) = replaced.map_err(|e| with_key(e.into(), &key))?;
    if id == 0 {
        forget_title(&client, chat);
        remember_profile(&client, chat, &new.content);
    }
    show("Edited", &written, context)?;
    if !dropped.is_empty() {
        delete(&client, chat, &dropped, former, context).await.map_err(|mut e| {
            let ids =
                Vec::from_iter(dropped.iter().flat_map(|t| &t.objects).map(|id| id.to_string()));
            e.next += &format!(
                "; if the former files are still there, run `quorate object delete {chat} {}`",
                ids.join(" ")
            );
            e
        })?;
    }
    if former.until.wait == DeletionLevel::Hidden {
        return Ok(Exit::Ok);
    }
    if written.repeated {
        // The home recorded the statement of the first attempt just after it encrypted the edit.
        let mut all = client.deletions(chat).await?.into_iter();
        let first = all.find(|d| d.recorded_ms >= written.at_ms && d.target.messages == [id]);
        deletion = first.map_or(deletion, |d| d.id);
    }
    tracker.follow(deletion).await
}

pub(super) fn show(verb: &str, written: &Written, context: &Context) -> CommandResult {
    context.done(written, || {
        let repeated = match written {
            Written { deleted: true, .. } => " (it was there already, and has been deleted)",
            Written { repeated: true, .. } => " (it was there already)",
            _ => "",
        };
        let at = time(written.at_ms);
        format!("{verb} message {} revision {} at {at}{repeated}", written.id, written.revision)
    })
}
