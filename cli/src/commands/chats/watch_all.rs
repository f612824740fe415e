//! `quorate watch`: prints the changes of all chats as they arrive.

use super::deletion::unfinished::UnfinishedChats;
use super::history::remark_gap;
use super::watch::{RESTORED, describe};
use crate::commands::Context;
use crate::commands::accounts::notices;
use crate::commands::homes::names_of;
use crate::commands::names::Names;
use clap::Args;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::names::{NameBook, clean, short_id};
use quorate_client::{Change, ChangeCursor, ChangeStream, ChatUpdate, Homes};
use quorate_core::types::{ChatId, HomeId};
use quorate_protocol::api::Closed;
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{remark, until_reader_leaves};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Wait before asking again if no home answers at the start.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Without a cursor, at most this many earlier messages of a new chat are printed.
const NEW_CHAT_MESSAGES_MAX: u64 = 20;
/// With several homes, how long the output waits for the names at each of them in one minute.
const NAMES_WAIT_MAX: Duration = Duration::from_secs(5);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Keep the position in this file, and first print what happened since the last run
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
}

struct InboxWatcher<'a> {
    stream: ChangeStream,
    names: Names,
    waits: NameWaits,
    /// Chats whose title was asked for since their row last changed.
    titled: BTreeSet<ChatId>,
    context: &'a Context,
}

/// Limits the waits for titles and contacts, during which no other home's change is printed.
struct NameWaits {
    has_several_homes: bool,
    since: Instant,
    /// The waits for each home's titles. `None` stands for the contacts.
    used: BTreeMap<Option<HomeId>, Duration>,
}

impl NameWaits {
    fn left(&mut self, home: Option<&HomeId>) -> Duration {
        if self.since.elapsed() >= MINUTE {
            (self.since, self.used) = (Instant::now(), BTreeMap::new());
        }
        NAMES_WAIT_MAX.saturating_sub(self.used.get(&home.cloned()).copied().unwrap_or_default())
    }

    /// Drops `work` when the time is used up. It always runs until its first wait.
    async fn limit(&mut self, home: Option<&HomeId>, work: impl Future) {
        let (began, work) = (Instant::now(), Box::pin(work));
        if self.has_several_homes {
            let _ = tokio::time::timeout(self.left(home), work).await;
            *self.used.entry(home.cloned()).or_default() += began.elapsed();
        } else {
            let _ = work.await;
        }
    }
}

/// Prints what happens in all chats, until it is interrupted or nobody reads it.
pub async fn run(args: WatchArgs, context: &Context) -> CommandResult {
    let (announce, mut announced) = watch::channel(0);
    let print_notices = async {
        // The first change comes after the line that says that the command is watching.
        let _ = announced.changed().await;
        notices::follow(announced, context).await
    };
    let unfinished = UnfinishedChats::default();
    tokio::select! {
        biased;
        done = until_reader_leaves(print_changes(&args, &announce, &unfinished, context)) => done,
        never = Box::pin(unfinished.keep_finishing(context)) => never,
        never = print_notices => never,
    }
}

async fn print_changes(
    args: &WatchArgs,
    announce: &watch::Sender<u64>,
    unfinished: &UnfinishedChats,
    context: &Context,
) -> CommandResult {
    let homes = context.homes()?;
    let cursor = args.cursor.as_deref().map_or(Ok(None), ChangeCursor::load)?;
    let mut stream = open(&homes, cursor, context).await?;
    if args.cursor.is_none() {
        stream.limit_earlier(NEW_CHAT_MESSAGES_MAX);
    }
    let book = context.with_usernames(NameBook::of(&homes, stream.inboxes()).await?);
    let names = Names { book: Some(book), own: Some(homes.signer()?.account()) };
    let has_several_homes = homes.has_several();
    let waits = NameWaits { has_several_homes, since: Instant::now(), used: BTreeMap::new() };
    let mut watcher = InboxWatcher { stream, names, waits, titled: BTreeSet::new(), context };
    loop {
        let change = watcher.stream.next().await?;
        match change {
            Change::Chat(chat, update) => watcher.print_update(chat, *update).await?,
            Change::Checkpoint(cursor) => {
                args.cursor.as_deref().map_or(Ok(()), |file| cursor.save(file))?;
            }
            Change::Row(row) => {
                unfinished.note(&row);
                watcher.titled.remove(&row.chat);
                watcher.update_names().await;
            }
            // A home that is behind must not take back what another has announced.
            Change::Account(number) => announce.send_modify(|newest| *newest = number.max(*newest)),
            Change::Restored(home) => {
                let value = json!({"event": "restored", "home": home});
                context.show(&value, || RESTORED.to_owned())?;
            }
            Change::Offline(home, e) => context.remark_missing(&[(home, keeps_trying(e))].into()),
            Change::Online(home) => {
                let value = json!({"event": "home_available", "home": home});
                context.show(&value, || format!("Home {home} answers again."))?;
            }
            Change::Watching => {
                watcher.update_names().await;
                let inboxes = watcher.stream.inboxes();
                inboxes.rows().for_each(|row| unfinished.note(row));
                let (count, missing) = (inboxes.rows().count(), names_of(&inboxes.missing));
                let value = json!({"event": "watching", "chats": count, "missing_homes": missing});
                let chats = quorate_review::counted(count, "chat");
                context.show(&value, || format!("Watching {chats}, and all new ones."))?;
                announce.send_modify(|_| {});
            }
        }
    }
}

/// Waits until a home answers.
async fn open(
    homes: &Homes,
    cursor: Option<ChangeCursor>,
    context: &Context,
) -> Result<ChangeStream, Failure> {
    let mut has_warned = false;
    loop {
        let failure = match homes.changes(cursor.clone()).await {
            Err(e) if matches!(e.exit, Exit::Unavailable | Exit::NoQuorum) => keeps_trying(e),
            other => return other,
        };
        if !std::mem::replace(&mut has_warned, true) {
            let all = homes.names().map(|home| (home.clone(), failure.clone()));
            context.remark_missing(&all.collect());
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// Says that the command does not give up. It has no way to ask a home that it does not know.
fn keeps_trying(e: Failure) -> Failure {
    match e.code == ErrorCode::from("unknown_home") {
        true => e,
        false => Failure { next: format!("{}. This command keeps trying", e.next), ..e },
    }
}

impl InboxWatcher<'_> {
    async fn update_names(&mut self) {
        if let Some(book) = &mut self.names.book {
            self.waits.limit(None, book.update(self.stream.inboxes())).await;
        }
    }

    fn title(&self, chat: &ChatId) -> Option<&str> {
        self.names.book.as_ref()?.title(chat)
    }

    /// If it fails, the label has the chat's id.
    async fn load_title(&mut self, chat: ChatId) {
        let home = self.stream.inboxes().find(&chat).map(|(home, _)| home.clone());
        if !self.waits.left(home.as_ref()).is_zero()
            && self.titled.insert(chat)
            && self.stream.take_read(&chat)
            && let Some(book) = &mut self.names.book
        {
            self.waits.limit(home.as_ref(), book.load_titles(&[chat])).await;
        }
    }

    async fn print_update(&mut self, chat: ChatId, update: ChatUpdate) -> Result<(), Failure> {
        let needs_title = !matches!(update, ChatUpdate::Stalled(_) | ChatUpdate::Takedown(_));
        if needs_title && self.title(&chat).is_none() {
            self.load_title(chat).await;
        }
        if let ChatUpdate::Message(message) | ChatUpdate::Edited(message) = &update {
            self.names.load_usernames(vec![message.account]).await;
        }
        let (home, row) = self.stream.inboxes().find(&chat).unzip();
        match update {
            ChatUpdate::Joined { after } => {
                let value = json!({"event": "joined", "row": row, "home": home, "title": self.title(&chat)});
                self.print(chat, &value, || format!("new in your inbox as {}", short_id(&chat)))?;
                if row.is_some_and(|row| after >= row.first.max(1)) {
                    remark(format!("`quorate message history` shows its messages up to {after}."));
                }
            }
            ChatUpdate::Left => {
                let value = json!({"event": "left", "chat": chat});
                self.print(chat, &value, || "no longer in your inbox".to_owned())?;
                self.titled.remove(&chat);
                self.update_names().await;
            }
            ChatUpdate::Message(message) | ChatUpdate::Edited(message) => {
                let value = json!({"event": "message", "chat": chat, "message": message});
                self.print(chat, &value, || self.names.line(&message))?;
            }
            ChatUpdate::Event(event) => {
                let text = describe(&event, &mut self.names).await;
                text.map_or(Ok(()), |text| self.print(chat, &event, || text))?;
            }
            ChatUpdate::Gap { first, last, date_ms } => {
                let others = match last > first {
                    true => format!(" and any others up to {last}"),
                    false => String::new(),
                };
                remark_gap(chat, Closed { id: first, date_ms }, &others, self.context);
            }
            ChatUpdate::Takedown(reason) => {
                let value = json!({"event": "takedown", "chat": chat, "reason": reason});
                self.print(chat, &value, || match &reason {
                    Some(reason) => format!("taken down: {}", clean(reason)),
                    None => "no longer taken down".to_owned(),
                })?;
            }
            ChatUpdate::Unread => {
                let value = json!({"event": "unread", "row": row});
                self.print(chat, &value, || "has new messages; accept it to see them here".into())?;
            }
            ChatUpdate::Stalled(e) => {
                remark(format!("{} cannot be read now: {}", self.names.chat(&chat), e.what));
            }
        }
        Ok(())
    }

    /// Prints `text` behind the chat's name. A request is marked, because a stranger named it.
    fn print(
        &self,
        chat: ChatId,
        value: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        self.context.show(value, || {
            let row = self.names.book.as_ref().and_then(|book| book.row(&chat));
            let is_accepted = row.is_some_and(|row| row.mark.is_some());
            let request = if is_accepted { "" } else { "request " };
            let label = self.names.chat(&chat);
            let line = |line: &str| format!("[{request}{label}] {}", line.trim_start());
            Vec::from_iter(text().lines().map(line)).join("\n")
        })
    }
}
