//! The events of some chats, over a connection that is reopened when it breaks.

use super::connection::Connection;
use super::{Client, ClientError};
use quorate_core::types::ChatId;
use quorate_protocol::api::events::{ChatEvents, ChatEventsQuery, Event, ListChatEvents};
use quorate_protocol::operation::Access;

const PATH: &str = "/v1/events";
const EVENT_BYTES_MAX: usize = 64 << 10;
/// Most pages of [`ChatEvents`] that one call joins.
const PAGES_MAX: usize = 64;

/// Events of some chats, from [`Client::watch`].
pub struct EventStream {
    connection: Connection,
    restored_ms: Option<u64>,
}

impl Client {
    /// Watches these chats from now on.
    pub fn watch(&self, chats: Vec<ChatId>) -> EventStream {
        let connection = Connection::new(self, Access::read(chats), EVENT_BYTES_MAX);
        EventStream { connection, restored_ms: None }
    }

    /// Lists a chat's edits and deletions after a position from an inbox row or an event.
    pub async fn chat_events(&self, chat: ChatId, after: &str) -> Result<ChatEvents, ClientError> {
        let list =
            |after: &str| ListChatEvents { chat, query: ChatEventsQuery { after: after.into() } };
        let client = self.collector();
        let mut all = client.call(&list(after)).await?;
        for _ in 1..PAGES_MAX {
            if !all.more {
                break;
            }
            let page = client.call(&list(&all.position)).await?;
            all = ChatEvents { events: [all.events, page.events].concat(), ..page };
        }
        Ok(all)
    }
}

impl EventStream {
    /// Waits for the next event. A stream that breaks is reopened at another node after the last event, which
    /// [`Event::Opened`] reports. [`Event::End`] comes only when no stream can continue.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        loop {
            let Some(data) = self.connection.next(|| PATH.to_owned()).await? else { continue };
            // Later versions may add events.
            let Ok(event) = serde_json::from_str::<Event>(&data) else { continue };
            match &event {
                Event::Opened { stream, restored_ms, .. } => {
                    self.connection.confirm(Some(stream.clone()));
                    // A position from before a restore can lie beyond the events that follow it.
                    if self.restored_ms.replace(*restored_ms).is_some_and(|ms| ms != *restored_ms) {
                        self.connection.start_over();
                        continue;
                    }
                }
                Event::End { code, .. } => {
                    let can_continue = self.connection.end(code);
                    if can_continue {
                        continue;
                    }
                }
                _ => {}
            }
            return Ok(event);
        }
    }

    /// Whether a stream is open now.
    pub fn is_open(&self) -> bool {
        self.connection.is_open()
    }
}
