//! Event streams: one connection that a home sends events over, reopened when it breaks.

use super::transport::{SendError, Stream};
use super::{Client, ClientError, Request, success};
use hyper::Method;
use quorate_core::types::ChatId;
use quorate_protocol::api::events::{Event, RenewStream};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::operation::Access;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PATH: &str = "/v1/events";
/// A stream counts as broken after this long without an event or heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(40);
/// How often the stream checks whether its grant has nearly expired.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Longest wait for the reply to a fresh grant; then it is sent again.
const RENEWAL_MAX: Duration = Duration::from_secs(2);
/// Most attempts in a row to open a stream.
const ATTEMPTS_MAX: u32 = 40;
const RETRY_AFTER: Duration = Duration::from_millis(250);
const EVENT_BYTES_MAX: usize = 64 << 10;

/// Codes of [`Event::End`] after which another stream can continue.
const CONTINUABLE: [ErrorCode; 4] =
    [ErrorCode::Closing, ErrorCode::Unread, ErrorCode::GrantExpired, ErrorCode::Unavailable];

struct Open {
    stream: Stream,
    buffer: Vec<u8>,
    grant: Arc<str>,
    name: Option<String>,
    /// When the grant was last checked.
    checked: Instant,
}

/// Events of some chats, from [`Client::watch`].
pub struct EventStream {
    client: Client,
    access: Access,
    /// Id of the last event.
    last: Option<String>,
    open: Option<Open>,
    node: usize,
    failed: u32,
}

impl Client {
    /// Watches these chats from now on.
    pub fn watch(&self, chats: Vec<ChatId>) -> EventStream {
        let (client, access) = (self.clone(), Access::read(chats));
        EventStream {
            client,
            access,
            last: None,
            open: None,
            node: self.choice.preferred(),
            failed: 0,
        }
    }
}

impl EventStream {
    /// Waits for the next event. A stream that breaks is reopened at another node after the last event, which
    /// [`Event::Opened`] reports. [`Event::End`] comes only when no stream can continue.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        loop {
            if self.open.is_none() {
                self.open = Some(self.connect().await?);
            }
            let Some(event) = self.read().await else {
                self.open = None;
                self.node += 1;
                continue;
            };
            match &event {
                Event::Opened { stream, .. } => {
                    self.failed = 0;
                    if let Some(open) = &mut self.open {
                        open.name = Some(stream.clone());
                    }
                }
                Event::End { code, .. } => {
                    self.open = None;
                    self.node += usize::from(*code == ErrorCode::Unavailable);
                    if CONTINUABLE.contains(code) {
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
        self.open.is_some()
    }

    async fn connect(&mut self) -> Result<Open, ClientError> {
        loop {
            let error = match self.attempt().await {
                Ok(open) => return Ok(open),
                Err(error) => error,
            };
            let transient = match &error {
                ClientError::Problem(p) => p.status >= 500 || p.status == 429,
                other => matches!(other, ClientError::NotSent { .. } | ClientError::Unknown { .. }),
            };
            self.failed += 1;
            self.node += 1;
            if !transient || self.failed >= ATTEMPTS_MAX {
                return Err(error);
            }
            tracing::debug!(%error, "cannot open the event stream; retrying");
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    async fn attempt(&self) -> Result<Open, ClientError> {
        let request = Request::new(Method::GET, PATH, Some(self.access.clone()));
        let grant = self.client.authorization(&request)?.ok_or(ClientError::NoKeystore)?;
        let (transport, id) = (&self.client.transport, hex::encode(rand::random::<[u8; 16]>()));
        let node = self.node % transport.nodes();
        let request = transport.request(node, &request, &id, Some(&grant));
        let opening = Box::pin(transport.stream(node, request, self.last.as_deref()));
        let opening =
            self.client.choice.unless_unresponsive(transport, node, SendError::Unknown, opening);
        match self.client.in_time(node, opening).await.map_err(|e| ClientError::send(PATH, e))? {
            Ok(stream) => {
                Ok(Open { stream, buffer: Vec::new(), grant, name: None, checked: Instant::now() })
            }
            Err(reply) => success(PATH, reply).and(Err(ClientError::malformed(PATH, "no stream"))),
        }
    }

    /// Reads an event from the open stream; `None` when it broke off. The future may be dropped.
    async fn read(&mut self) -> Option<Event> {
        loop {
            if let Some((event, id)) = take(&mut self.open.as_mut()?.buffer)? {
                self.last = id.or(self.last.take());
                match event {
                    Some(event) => return Some(event),
                    None => continue,
                }
            }
            // Heartbeats keep this loop turning while the stream is idle.
            if self.open.as_ref()?.checked.elapsed() >= CHECK_EVERY {
                self.renew().await;
                self.open.as_mut()?.checked = Instant::now();
            }
            let (open, Client { transport, choice, .. }) = (self.open.as_mut()?, &self.client);
            let (node, more) =
                (self.node % transport.nodes(), async { Ok(open.stream.more().await) });
            let more = choice.unless_unresponsive(transport, node, SendError::Unknown, more);
            let bytes = tokio::time::timeout(SILENCE_MAX, more).await.ok()?.ok()??;
            open.buffer.extend_from_slice(&bytes);
        }
    }

    /// Gives the stream a fresh grant when its own has nearly expired.
    async fn renew(&mut self) {
        let request = Request::new(Method::GET, PATH, Some(self.access.clone()));
        let Ok(Some(fresh)) = self.client.authorization(&request) else { return };
        let Some(open) = self.open.as_mut().filter(|open| open.grant != fresh) else { return };
        let Some(stream) = open.name.clone() else { return };
        let renew = RenewStream { stream };
        let renewed = self.client.call_under(&renew, Some(self.access.clone()));
        match tokio::time::timeout(RENEWAL_MAX, renewed).await {
            Ok(Ok(_)) => open.grant = fresh,
            // The next check tries again. Without success the stream ends, and another continues.
            Ok(Err(e)) => tracing::debug!(%e, "the event stream keeps its old grant"),
            Err(_) => tracing::debug!("no reply to a fresh grant"),
        }
    }
}

/// Removes the first event and its id from `buffer`: `Some(None)` when it is incomplete, `None` when the
/// buffer holds no event stream. Comments and unknown events give no [`Event`].
fn take(buffer: &mut Vec<u8>) -> Option<Option<(Option<Event>, Option<String>)>> {
    let Some(end) = buffer.windows(2).position(|w| w == b"\n\n") else {
        return (buffer.len() <= EVENT_BYTES_MAX).then_some(None);
    };
    let block: Vec<u8> = buffer.drain(..end + 2).collect();
    let text = std::str::from_utf8(&block).ok()?;
    let (mut id, mut data) = (None, String::new());
    for line in text.lines() {
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" => id = Some(value.to_owned()),
            "data" => data.push_str(value),
            _ => {}
        }
    }
    Some(Some((serde_json::from_str(&data).ok(), id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_taken_whole_and_in_pieces() {
        let unavailable = r#"{"event":"unavailable","chat":"ab","unavailable":true}"#;
        let text = format!(
            ": still here\n\nevent: unavailable\nid: x:1\ndata: {unavailable}\n\nevent: later\ndata: {{\"event\":\"later\"}}\n\nid"
        );
        let mut buffer = Vec::new();
        let mut found = Vec::new();
        for byte in text.bytes() {
            buffer.push(byte);
            found.extend(take(&mut buffer).unwrap());
        }
        let chat = "ab".to_owned();
        let expected = [
            (None, None),
            (Some(Event::Unavailable { chat, unavailable: true }), Some("x:1".into())),
            (None, None),
        ];
        assert_eq!(found, expected);
        assert_eq!(buffer, b"id");
        let mut endless = vec![b'x'; EVENT_BYTES_MAX + 1];
        assert_eq!(take(&mut endless), None);
    }
}
