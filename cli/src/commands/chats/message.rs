//! `quorate message`: send, edit, read, watch and delete messages.

use super::chat::with_key;
use super::watch::watch;
use super::{content, line};
use crate::commands::Context;
use crate::commands::transfer::object;
use crate::output::{remark, time};
use crate::telegram::files;
use quorate_authz::deletion::{DELETION_EPOCHS_MAX, DELETION_MESSAGES_MAX, DeletionScope};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::idempotency_key;
use quorate_client::objects::Source;
use quorate_core::types::ChatId;
use quorate_protocol::api::{
    Content, MESSAGES_PER_CALL_MAX, NewMessage, PostDeletion, SubmitDeletion, Written,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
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
            content.insert("text".into(), text.as_str().into());
            content.insert("text_entities".into(), json!([{"type": "plain", "text": text}]));
        }
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum MessageCommand {
    /// Send a message
    Send {
        /// The chat
        chat: ChatId,
        #[command(flatten)]
        body: Body,
        /// The message that it answers
        #[arg(long, value_name = "ID")]
        reply_to: Option<u64>,
        /// Upload this file and send it with the message
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Replace the text or content of your message; admins can replace the profile, message 0
    Edit {
        /// The chat
        chat: ChatId,
        /// The message
        id: u64,
        #[command(flatten)]
        body: Body,
        /// Edit only this revision [default: the current one]
        #[arg(long)]
        revision: Option<u32>,
    },
    /// Show a range of messages
    History {
        /// The chat
        chat: ChatId,
        /// First message [default: such that the newest ones are shown]
        #[arg(long, value_name = "ID")]
        from: Option<u64>,
        /// Maximum number of messages
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// Print messages as they arrive, until interrupted
    #[command(alias = "follow")]
    Watch {
        /// The chat
        chat: ChatId,
    },
    /// Sign a request to delete messages. This release records it and erases nothing yet
    SignDeletion {
        /// The chat
        chat: ChatId,
        /// The messages
        #[arg(required = true, num_args = 1..)]
        ids: Vec<u64>,
        /// Include messages of other accounts; needs the creator or an admin
        #[arg(long)]
        anyone: bool,
        /// Ask the custodians once for the keys under this request, to see that they accept it
        #[arg(long)]
        check: bool,
    },
    /// Show one message
    Get {
        /// The chat
        chat: ChatId,
        /// The message; 0 is the chat's profile
        id: u64,
    },
}

pub async fn run(command: MessageCommand, context: &Context) -> CommandResult {
    match command {
        MessageCommand::Send { chat, body, reply_to, file } => {
            send(&chat.to_string(), body, reply_to, file, context).await
        }
        MessageCommand::Edit { chat, id, body, revision } => {
            edit(&chat.to_string(), id, body, revision, context).await
        }
        MessageCommand::History { chat, from, limit } => {
            history(&chat.to_string(), from, limit, context).await
        }
        MessageCommand::Watch { chat } => watch(chat, context).await,
        MessageCommand::SignDeletion { chat, ids, anyone, check } => {
            sign_deletion(chat, ids.into_iter().collect(), anyone, check, context).await
        }
        MessageCommand::Get { chat, id } => {
            let message = context.client()?.message(&chat.to_string(), id).await?;
            context.done(&message, || {
                let content = serde_json::to_string_pretty(&message.content).unwrap_or_default();
                format!("{}\n{content}", line(&message))
            })
        }
    }
}

async fn send(
    chat: &str,
    body: Body,
    reply_to: Option<u64>,
    file: Option<PathBuf>,
    context: &Context,
) -> CommandResult {
    let mut message = match &body.content {
        Some(given) => content(given)?,
        None => Content::from_iter([("type".to_owned(), Value::from("message"))]),
    };
    message.extend(reply_to.map(|id| ("reply_to_message_id".to_owned(), id.into())));
    body.add_text_to(&mut message);
    if let Some(file) = &file {
        let source = Source::of(file, &context.deployment()?.secret()?)?;
        message.extend(files::describe(&object::put(chat, &source, false, context).await?));
    }
    let key = body.key.unwrap_or_else(idempotency_key);
    let new = NewMessage { idempotency_key: key.clone(), content: message };
    let written = context.client()?.append(chat, vec![new]).await;
    let written = written.map_err(|e| with_key(e.into(), &key))?;
    let missing = || Failure::bad_answer("the home's reply contains no message id");
    show("Sent", written.messages.first().ok_or_else(missing)?, context)
}

async fn edit(
    chat: &str,
    id: u64,
    body: Body,
    revision: Option<u32>,
    context: &Context,
) -> CommandResult {
    let client = context.client()?;
    let (mut message, at) = match (&body.content, revision) {
        (Some(given), Some(revision)) => (content(given)?, revision),
        (given, revision) => {
            let now = client.message(chat, id).await?;
            let message = given.as_deref().map_or(Ok(now.content), content)?;
            (message, revision.unwrap_or(now.revision))
        }
    };
    body.add_text_to(&mut message);
    let key = body.key.unwrap_or_else(idempotency_key);
    let written = client.edit(chat, id, at, key.clone(), message).await;
    show("Edited", &written.map_err(|e| with_key(e.into(), &key))?, context)
}

async fn sign_deletion(
    chat: ChatId,
    ids: BTreeSet<u64>,
    anyone: bool,
    check: bool,
    context: &Context,
) -> CommandResult {
    let (first, last) = (ids.first().copied(), ids.last().copied().unwrap_or(0));
    if first == Some(0) || ids.len() > DELETION_MESSAGES_MAX {
        let what =
            format!("a request names 1 to {DELETION_MESSAGES_MAX} messages, and never message 0");
        let next = "0 is the chat's profile; name fewer messages, and sign again for the others";
        return Err(Failure::usage(what, next));
    }
    let deployment = context.deployment()?;
    let signer = deployment.signer(&context.keystore(&deployment)?)?;
    let client = deployment.client(Some(signer.clone()))?;
    let mut epochs = BTreeSet::new();
    let mut next = first;
    // Page by page: only a message names its key epoch.
    while let Some(from) = next {
        let limit = usize::try_from(last - from + 1).unwrap_or(usize::MAX);
        let page = client.page(&chat.to_string(), from, limit.min(MESSAGES_PER_CALL_MAX)).await?;
        let named = page.messages.iter().filter(|m| ids.contains(&m.id));
        epochs.extend(named.map(|m| m.epoch));
        let seen = page.messages.last().map_or(last, |m| m.id);
        next = ids.range(seen.saturating_add(1)..).next().copied();
    }
    let whose = if anyone { DeletionScope::Anyone } else { DeletionScope::Own };
    let statement = signer.deletion(chat, whose, &ids, &epochs).map_err(|e| {
        let found = epochs.len();
        Failure::usage(
            format!("{e}: the messages are in {found} key epochs, 1 to {DELETION_EPOCHS_MAX} are allowed"),
            "check the ids with `quorate message history`, or name fewer messages",
        )
    })?;
    let body = PostDeletion { statement: (&statement).into(), check };
    let recorded = client.call(&SubmitDeletion { chat, body }).await?;
    context.done(&recorded, || {
        let (id, messages, epochs) = (&recorded.id, recorded.messages, recorded.epochs.len());
        let until = time(recorded.mandate_ends_ms);
        let mut text = format!(
            "Recorded deletion {id}: {messages} messages in {epochs} key epochs\n\
             now:   nothing is erased; members can read these messages as before\n\
             later: until {until} the home may fetch the keys of these epochs, to store the other messages again without these.\n\
             This release does not do that yet."
        );
        for one in recorded.checked.iter().flatten() {
            let (epoch, n, by) = (one.epoch, one.messages, one.custodians.join(", "));
            text += &format!("\nchecked: epoch {epoch}: {n} of them open with shares of {by}");
        }
        text
    })
}

fn show(verb: &str, written: &Written, context: &Context) -> CommandResult {
    context.done(written, || {
        let repeated = if written.repeated { " (it was there already)" } else { "" };
        let at = time(written.at_ms);
        format!("{verb} message {} revision {} at {at}{repeated}", written.id, written.revision)
    })
}

async fn history(chat: &str, from: Option<u64>, limit: usize, context: &Context) -> CommandResult {
    let client = context.client()?;
    let mut next = match from {
        Some(from) => from,
        None => client.chat(chat, false).await?.messages.saturating_sub(limit as u64) + 1,
    };
    let (mut left, mut skipped) = (limit, 0);
    while left > 0 {
        let page = client.page(chat, next, left.min(MESSAGES_PER_CALL_MAX)).await?;
        for message in &page.messages {
            context.show(message, || line(message))?;
        }
        skipped += page.skipped;
        left = left.saturating_sub(page.messages.len());
        match page.next {
            Some(n) if n > next => next = n,
            _ => break,
        }
    }
    if skipped > 0 {
        remark(format!("Left out {skipped} messages from before you joined."));
    }
    Ok(Exit::Ok)
}
