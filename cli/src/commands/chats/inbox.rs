//! `quorate inbox`: all chats with their unread counts, and read marks.

use super::deletion::unfinished::{self, UnfinishedChats};
use crate::commands::Context;
use crate::commands::accounts::notices;
use crate::commands::homes::names_of;
use crate::commands::names::{ChatArg, load_titles};
use quorate_client::exit::CommandResult;
use quorate_client::names::{NameBook, clean, short_id};
use quorate_core::types::HomeId;
use quorate_protocol::api::sync::{InboxDeletion, InboxRole, InboxRow};
use quorate_terminal::output::{table, time};
use serde::Serialize;
use serde_json::json;

/// Each title can cost a key, and strangers choose how many requests there are.
const REQUESTS_SHOWN_MAX: usize = 10;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct InboxArgs {
    #[command(subcommand)]
    command: Option<InboxCommand>,
    /// Maximum number of chats
    #[arg(long, default_value_t = 30)]
    limit: usize,
    /// Show only chats with unread messages
    #[arg(long)]
    unread: bool,
    /// Show only requests: chats that others have added you to, and that you have not accepted
    #[arg(long)]
    requests: bool,
}

#[derive(Debug, clap::Subcommand)]
enum InboxCommand {
    /// Mark a chat as read on all your devices; this also accepts it
    Read {
        /// The chat
        chat: ChatArg,
        /// The last message that you have read [default: the newest]
        #[arg(long, value_name = "ID")]
        until: Option<u64>,
    },
    /// Accept a request, and leave its messages unread; `chat leave` declines it
    Accept {
        /// The id that `quorate inbox` shows
        chat: ChatArg,
    },
}

#[derive(Serialize)]
struct ShownRow<'a> {
    #[serde(flatten)]
    row: &'a InboxRow,
    home: Option<&'a HomeId>,
    title: Option<&'a str>,
    unread: u64,
}

pub async fn run(args: InboxArgs, context: &Context) -> CommandResult {
    let (chat, until) = match &args.command {
        None => {
            let listed = list(&args, context).await?;
            notices::remark_new(context).await;
            return Ok(listed);
        }
        Some(InboxCommand::Read { chat, until }) => (chat, *until),
        Some(InboxCommand::Accept { chat }) => (chat, Some(0)),
    };
    let (chat, client) = context.chat_at_home(chat).await?;
    let id = match until {
        Some(id) => id,
        None => client.chat(&chat.to_string(), false).await?.messages,
    };
    let mark = match args.command {
        Some(InboxCommand::Accept { .. }) => client.accept(chat).await?,
        _ => client.mark_read(chat, id).await?,
    };
    context.done(&json!({"chat": chat, "mark": mark}), || match id {
        0 => format!("Accepted chat {}", short_id(&chat)),
        _ => format!("Marked chat {} as read up to message {mark}", short_id(&chat)),
    })
}

async fn list(args: &InboxArgs, context: &Context) -> CommandResult {
    let mut book = context.book_of_all_chats().await?;
    let waiting = UnfinishedChats::default();
    book.chats().into_iter().for_each(|row| waiting.note(row));
    let finished = Box::pin(waiting.finish_some(context)).await;
    let wanted = book.chats().into_iter().filter(|row| !args.unread || row.unread() > 0);
    let (mut chats, mut requests): (Vec<_>, Vec<_>) =
        wanted.cloned().partition(|row| row.mark.is_some());
    chats.retain(|_| !args.requests);
    chats.iter_mut().for_each(|row| row.unfinished_deletion &= !finished.contains(&row.chat));
    let (chat_count, request_count) = (chats.len(), requests.len());
    chats.truncate(args.limit);
    requests.truncate(if args.requests { args.limit } else { args.limit.min(REQUESTS_SHOWN_MAX) });
    let ids = Vec::from_iter(chats.iter().chain(&requests).map(|row| row.chat));
    load_titles(&mut book, &ids).await;
    let signers = chats.iter().chain(&requests).flat_map(|row| {
        [row.pending_deletion.map(|pending| pending.account), row.deletion_cancelled_by]
    });
    Box::pin(book.load_usernames(Vec::from_iter(signers.flatten()))).await;
    let value = json!({
        "chats": with_titles(&chats, &book),
        "requests": with_titles(&requests, &book),
        "chat_count": chat_count,
        "request_count": request_count,
        "more": book.has_more(),
        "missing_homes": names_of(book.missing()),
    });
    context.done(&value, || {
        let mut parts = Vec::new();
        if chat_count > 0 {
            parts.push(section(&chats, chat_count, "--limit", &book));
        }
        if request_count > 0 {
            let heading =
                "Requests: answer with `quorate inbox accept ID` or `quorate chat leave ID`";
            let rows = section(&requests, request_count, "--requests --limit", &book);
            parts.push(format!("{heading}\n{rows}"));
        }
        let steps = chats.iter().chain(&requests).flat_map(|row| deletion_lines(row, &book));
        let steps = Vec::from_iter(steps).join("\n");
        parts.extend((!steps.is_empty()).then_some(steps));
        if book.has_more() {
            parts.push("You have more chats than an inbox holds; see `quorate chat list`.".into());
        }
        match parts.is_empty() {
            true if !book.missing().is_empty() => "No such chats at the homes that answer.".into(),
            true if args.unread || args.requests => "There are no such chats.".into(),
            true => "You have no chats. Begin one with `quorate chat create TITLE`.".into(),
            false => parts.join("\n\n"),
        }
    })
}

fn with_titles<'a>(rows: &'a [InboxRow], book: &'a NameBook) -> Vec<ShownRow<'a>> {
    let show = |row: &'a InboxRow| ShownRow {
        row,
        home: book.home(&row.chat),
        title: book.title(&row.chat),
        unread: row.unread(),
    };
    rows.iter().map(show).collect()
}

/// Formats the first `rows` of `count`. The `option` shows more of them.
fn section(rows: &[InboxRow], count: usize, option: &str, book: &NameBook) -> String {
    let cells = |row: &InboxRow| {
        let unread = if row.unread() > 0 { row.unread().to_string() } else { String::new() };
        [book.label(&row.chat), unread, time(row.last_ms), short_id(&row.chat), notes(row, book)]
    };
    let text = table(["chat", "unread", "latest", "id", ""], rows.iter().map(cells));
    match count - rows.len() {
        0 => text,
        rest => format!("{text}\n{rest} more with {option} {count}"),
    }
}

fn notes(row: &InboxRow, book: &NameBook) -> String {
    let home = book.foreign_home(&row.chat).map(|home| format!("at home {home}"));
    let public = row.public.then(|| "public: anybody can join and read".to_owned());
    let flags = [
        (row.keeps_removed, "admins can read deleted texts for 48 hours"),
        (row.pending_deletion.is_some(), "deletion pending"),
        (row.deletion_cancelled_by.is_some(), "deletion cancelled"),
        (row.unfinished_deletion, "deletion unfinished"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, note)| note.to_owned());
    let notes = home.into_iter().chain([state(row)]).chain(public).chain(flags);
    Vec::from_iter(notes.filter(|note| !note.is_empty())).join(", ")
}

/// Describes the deletions of a chat that the user can cancel or finish, or that another cancelled.
fn deletion_lines(row: &InboxRow, book: &NameBook) -> impl Iterator<Item = String> {
    let pending = row.pending_deletion.map(|InboxDeletion { account, own, ends_chat, until_ms }| {
        let who = if own { "you".to_owned() } else { book.person(&account) };
        let what = if ends_chat { "the chat" } else { "all messages and files" };
        let (until, chat) = (time(until_ms), row.chat);
        format!(
            "{who} deleted {what}; until {until}, an admin or a person in a dialogue can cancel that with `quorate deletion cancel {chat}`"
        )
    });
    let cancelled = row
        .deletion_cancelled_by
        .map(|by| format!("{} cancelled your deletion, so it destroyed nothing", book.person(&by)));
    let step = row.unfinished_deletion.then(|| unfinished::step(row.chat));
    let lines = pending.into_iter().chain(cancelled).chain(step);
    lines.map(|line| format!("{}: {line}", book.label(&row.chat)))
}

fn state(row: &InboxRow) -> String {
    match &row.takedown {
        Some(reason) => format!("taken down: {}", clean(reason)),
        None if row.partner_left => "the partner has left".into(),
        None if row.banned => "you are banned".into(),
        None if row.role == InboxRole::Subscriber => "subscribed".into(),
        None if row.last > 0 && row.partner_mark >= row.last && row.unread() == 0 => {
            "both have read it".into()
        }
        None => String::new(),
    }
}
