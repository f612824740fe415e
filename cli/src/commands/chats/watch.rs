//! `quorate message watch`: prints messages as they arrive.

use super::history::remark_closed;
use super::timers;
use crate::commands::Context;
use crate::commands::names::Names;
use quorate_client::client::{Client, ClientError};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::MESSAGES_PER_CALL_MAX;
use quorate_protocol::api::events::Event;
use quorate_terminal::output::{remark, time, until_reader_leaves};
use std::time::Duration;

/// Wait before reading messages again that could not be read.
const RETRY_AFTER: Duration = Duration::from_secs(1);
pub(super) const RESTORED: &str =
    "The home was restored from a backup, and may have lost messages above.";

/// Prints new messages of `chat` until it is interrupted or nobody reads them.
pub(crate) async fn watch(chat: ChatId, context: &Context) -> CommandResult {
    until_reader_leaves(print_messages(chat, context)).await
}

async fn print_messages(chat: ChatId, context: &Context) -> CommandResult {
    let (client, id) = (context.client_of(chat).await?, chat.to_string());
    let shown = client.chat(&id, false).await?.messages;
    let mut events = client.watch(vec![chat]);
    let names = context.names().await;
    let mut reader = Watcher { client, chat, shown, behind: false, ttl_s: None, names, context };
    let mut last_restored_ms = None;
    loop {
        // The timeout for retrying a read must not cancel an attempt to open the stream.
        let event = match reader.behind && events.is_open() {
            false => events.next().await?,
            true => match tokio::time::timeout(RETRY_AFTER, events.next()).await {
                Ok(event) => event?,
                Err(_) => {
                    reader.catch_up().await?;
                    continue;
                }
            },
        };
        match event {
            Event::Opened { restored_ms, .. } => {
                if last_restored_ms.replace(restored_ms).is_some_and(|ms| ms != restored_ms) {
                    remark(RESTORED);
                    reader.shown = reader.client.chat(&id, false).await?.messages;
                }
                reader.remark_timer().await;
                // No event of this stream covers messages written before it was opened.
                reader.catch_up().await?;
            }
            Event::Message { revision: 0, .. } => reader.catch_up().await?,
            Event::Message { id, .. } => reader.edited(id).await?,
            Event::Deleted { .. }
            | Event::DeletionPending { .. }
            | Event::DeletionCancelled { .. } => {
                let text = describe(&event, &mut reader.names).await;
                text.map_or(Ok(()), |text| context.show(&event, || text))?;
            }
            Event::Missed { .. } => {
                remark(describe(&event, &mut reader.names).await.unwrap_or_default());
            }
            Event::Members { .. } => {
                remark("The chat's members or settings changed.");
                reader.remark_timer().await;
            }
            Event::Unavailable { unavailable: true, .. } => {
                remark("Custodians froze the chat: new messages cannot be read.");
            }
            Event::Unavailable { .. } => remark("The chat can be read again."),
            Event::End { code, detail, next_step } => {
                return Err(Failure::new(Exit::Denied, code, detail, next_step));
            }
        }
    }
}

/// Describes an event that takes messages away or brings them back.
pub(super) async fn describe(event: &Event, names: &mut Names) -> Option<String> {
    Some(match event {
        Event::Deleted { messages, .. } if !messages.is_empty() => {
            let line = |(first, last): &(u64, u64)| match first == last {
                true => format!("{first:>6}  was deleted"),
                false => format!("{first:>6}  to {last} were deleted"),
            };
            messages.iter().map(line).collect::<Vec<_>>().join("\n")
        }
        Event::DeletionPending { account, until_ms, .. } => {
            let (person, at) = (load_person(account, names).await, time(*until_ms));
            format!("A deletion by {person} destroys content at {at}, unless an admin cancels it.")
        }
        Event::DeletionCancelled { account, .. } => {
            let person = load_person(account, names).await;
            format!("Deletion cancelled by {person}; `quorate message history` shows the messages.")
        }
        Event::Missed { .. } => {
            "Missed some edits or deletions; `quorate message history` shows the current texts."
                .into()
        }
        _ => return None,
    })
}

/// Names an account of an event, where the home can put any text.
async fn load_person(account: &str, names: &mut Names) -> String {
    let Ok(account) = account.parse::<AccountId>() else { return "an unknown account".into() };
    names.load_usernames(vec![account]).await;
    names.person(&account)
}

struct Watcher<'a> {
    client: Client,
    chat: ChatId,
    /// The last message that was printed, or existed before.
    shown: u64,
    /// There may be more messages that could not be read.
    behind: bool,
    /// The timer that was last remarked on.
    ttl_s: Option<u32>,
    names: Names,
    context: &'a Context,
}

impl Watcher<'_> {
    /// Prints new messages. It retries later if they cannot be read now.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        loop {
            let page = self
                .client
                .page(&self.chat.to_string(), self.shown + 1, MESSAGES_PER_CALL_MAX)
                .await;
            let page = match page {
                Ok(page) => page,
                Err(e) => return self.retry_later(e),
            };
            self.names.load_senders(&page.messages).await;
            for message in &page.messages {
                self.context.show(message, || self.names.line(message))?;
            }
            remark_closed(self.chat, &page, Some("later"), self.context);
            let next = page.next.or(page.next_open).filter(|next| *next > self.shown + 1);
            let last = page.messages.last().map_or(self.shown, |message| message.id);
            self.shown = last.max(next.unwrap_or(0).saturating_sub(1));
            if next.is_none() {
                self.behind = false;
                return Ok(());
            }
        }
    }

    /// Names the chat's timer if it has changed. If the chat is gone, the stream reports that.
    async fn remark_timer(&mut self) {
        if let Ok(chat) = self.client.chat(&self.chat.to_string(), false).await
            && chat.ttl_s != self.ttl_s
        {
            self.ttl_s = chat.ttl_s;
            remark(timers::describe(chat.ttl_s));
        }
    }

    async fn edited(&mut self, id: u64) -> Result<(), Failure> {
        // Message 0 is the profile. Messages that were not printed yet are printed as they are then.
        if !(1..=self.shown).contains(&id) {
            return Ok(());
        }
        match self.client.message(&self.chat.to_string(), id).await {
            Ok(message) => {
                self.names.load_usernames(vec![message.account]).await;
                self.context.show(&message, || self.names.line(&message))?;
            }
            Err(e) => remark(format!("Message {id} was edited and cannot be read now: {e}")),
        }
        Ok(())
    }

    fn retry_later(&mut self, e: ClientError) -> Result<(), Failure> {
        if matches!(&e, ClientError::Problem(p) if matches!(p.status, 401 | 403 | 404)) {
            return Err(e.into());
        }
        if !std::mem::replace(&mut self.behind, true) {
            remark(format!("There are more messages, which cannot be read now: {e}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_deletion_names_its_account_as_a_message_does() {
        let mut names = Names { book: None, own: Some(AccountId([0xaa; 32])) };
        let other = format!("account {}", "b".repeat(20));
        for (account, person) in [("a", "you"), ("b", other.as_str()), ("?", "an unknown account")]
        {
            let pending = Event::DeletionPending {
                chat: String::new(),
                deletion: String::new(),
                account: account.repeat(64),
                until_ms: 0,
                position: String::new(),
            };
            let text = describe(&pending, &mut names).await.unwrap();
            assert!(text.starts_with(&format!("A deletion by {person} destroys")), "{text}");
            let cancelled = Event::DeletionCancelled {
                chat: String::new(),
                deletion: String::new(),
                account: account.repeat(64),
                position: String::new(),
            };
            let text = describe(&cancelled, &mut names).await.unwrap();
            assert!(text.starts_with(&format!("Deletion cancelled by {person};")), "{text}");
        }
    }
}
