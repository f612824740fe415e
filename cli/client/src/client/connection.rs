//! One connection that a home sends events over, reopened at the next node when it breaks.

use super::transport::{SendError, Stream};
use super::{BACKOFF_MS_MAX, Client, ClientError, Request, is_token_misdated, retry_after};
use hyper::Method;
use quorate_protocol::api::events::RenewStream;
use quorate_protocol::code::ErrorCode;
use quorate_protocol::operation::Access;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A stream counts as broken after this long without an event or heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(40);
/// How often the stream checks whether its grant has nearly expired.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Longest wait for the reply to a fresh grant; then it is sent again.
const RENEWAL_MAX: Duration = Duration::from_secs(2);
/// Most attempts in a row to open a stream.
const ATTEMPTS_MAX: u32 = 40;
const RETRY_AFTER_MS: u64 = 250;

/// Codes of the event `end` after which another stream can continue.
const CONTINUABLE: [ErrorCode; 4] =
    [ErrorCode::Closing, ErrorCode::Unread, ErrorCode::GrantExpired, ErrorCode::Unavailable];

struct Open {
    stream: Stream,
    buffer: Vec<u8>,
    grant: Arc<str>,
    /// The name under which the stream is renewed.
    name: Option<String>,
    /// When the grant was last checked.
    checked: Instant,
}

pub(super) struct Connection {
    pub client: Client,
    /// Whether it tries longer than a request does, and also while custodians are missing.
    pub is_persistent: bool,
    /// Whether it stops trying once no node accepts a connection.
    pub is_impatient: bool,
    access: Access,
    event_bytes_max: usize,
    /// Id of the last event.
    last: Option<String>,
    open: Option<Open>,
    node: usize,
    /// Attempts since the last [`Self::confirm`].
    attempts: u32,
}

impl Connection {
    pub fn new(client: &Client, access: Access, event_bytes_max: usize) -> Self {
        Self {
            // A stream renews its grant long after the user's action.
            client: Client { old: None, ..client.clone() },
            is_persistent: true,
            is_impatient: false,
            access,
            event_bytes_max,
            last: None,
            open: None,
            node: client.choice.preferred(),
            attempts: 0,
        }
    }

    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Returns the data of the next event, or `None` if the stream broke off.
    ///
    /// Opens a stream at `uri` if none is open. The future may be dropped.
    pub async fn next(
        &mut self,
        uri: impl FnOnce() -> String,
    ) -> Result<Option<String>, ClientError> {
        if self.open.is_none() {
            let (client, uri, is_impatient) = (self.client.clone(), uri(), self.is_impatient);
            let open = tokio::select! {
                biased;
                open = self.connect(&uri) => open,
                error = client.until_unreachable(), if is_impatient => Err(error),
            };
            // The caller may try again.
            self.open = Some(open.inspect_err(|_| self.attempts = 0)?);
        }
        let data = self.read().await;
        if data.is_none() {
            self.open = None;
            self.node += 1;
        } else {
            self.client.traffic.advance();
        }
        Ok(data)
    }

    /// Records that the open stream works. A stream with a `name` gets fresh grants.
    pub fn confirm(&mut self, name: Option<String>) {
        self.attempts = 0;
        if let Some(open) = &mut self.open {
            open.name = name;
        }
    }

    /// Closes the stream after its last event. Returns whether another one can continue.
    pub fn end(&mut self, code: &ErrorCode) -> bool {
        self.open = None;
        self.node += usize::from(*code == ErrorCode::Unavailable);
        CONTINUABLE.contains(code)
    }

    /// Closes the stream, and forgets its last event.
    pub fn start_over(&mut self) {
        (self.open, self.last) = (None, None);
    }

    async fn connect(&mut self, uri: &str) -> Result<Open, ClientError> {
        let mut error = ClientError::Unknown { detail: "the event stream broke off".into() };
        let attempts_max =
            if self.is_persistent { ATTEMPTS_MAX } else { self.client.options.attempts_max.max(1) };
        let mut is_redated = false;
        while self.attempts < attempts_max {
            if self.attempts > 0 {
                tracing::debug!(%error, "cannot open the event stream; retrying");
                let has_tried_all = self.attempts as usize >= self.client.transport.nodes();
                let asked_ms = retry_after(&error).filter(|_| has_tried_all);
                let wait_ms = asked_ms.unwrap_or(0).clamp(RETRY_AFTER_MS, BACKOFF_MS_MAX);
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            }
            self.attempts += 1;
            error = match self.attempt(uri).await {
                Ok(open) => return Ok(open),
                Err(error) => error,
            };
            self.node += 1;
            let is_transient = match &error {
                // The refusal has corrected the clock.
                ClientError::Problem(p) if is_token_misdated(&p.code) => {
                    !std::mem::replace(&mut is_redated, true)
                }
                ClientError::Problem(p) if self.is_persistent => p.status >= 500 || p.status == 429,
                other => retry_after(other).is_some(),
            };
            if !is_transient {
                break;
            }
        }
        Err(self.client.labelled(error))
    }

    async fn attempt(&self, uri: &str) -> Result<Open, ClientError> {
        let request = Request::new(Method::GET, uri, Some(self.access.clone()));
        let grant = self.client.authorization(&request)?.ok_or(ClientError::NoKeystore)?;
        let (transport, id) = (&self.client.transport, hex::encode(rand::random::<[u8; 16]>()));
        let node = self.node % transport.nodes();
        let request = transport.request(node, &request, &id, Some(&grant));
        let opening = Box::pin(transport.stream(node, request, self.last.as_deref()));
        let opening =
            self.client.choice.unless_unresponsive(transport, node, SendError::Unknown, opening);
        let path = uri.split_once('?').map_or(uri, |(path, _)| path);
        match self.client.in_time(node, opening).await.map_err(|e| ClientError::send(path, e))? {
            Ok(stream) => {
                Ok(Open { stream, buffer: Vec::new(), grant, name: None, checked: Instant::now() })
            }
            Err(reply) => self
                .client
                .read_reply(path, reply)
                .and(Err(ClientError::malformed(path, "no stream"))),
        }
    }

    async fn read(&mut self) -> Option<String> {
        loop {
            if let Some((data, id)) = take(&mut self.open.as_mut()?.buffer, self.event_bytes_max)? {
                self.last = id.or(self.last.take());
                if data.is_empty() {
                    continue;
                }
                return Some(data);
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
        let Some(open) = &mut self.open else { return };
        let Some(stream) = open.name.clone() else { return };
        let request = Request::new(Method::GET, "", Some(self.access.clone()));
        let Ok(Some(fresh)) = self.client.authorization(&request) else { return };
        if open.grant == fresh {
            return;
        }
        let renew = RenewStream { stream };
        let renewed = self.client.call_under(&renew, request.access);
        match tokio::time::timeout(RENEWAL_MAX, renewed).await {
            Ok(Ok(_)) => open.grant = fresh,
            // The next check tries again. Without success the stream ends, and another continues.
            Ok(Err(e)) => tracing::debug!(%e, "the event stream keeps its old grant"),
            Err(_) => tracing::debug!("no reply to a fresh grant"),
        }
    }
}

/// Removes the first event from `buffer`, and returns its data and its id. A comment has no data.
///
/// Returns `Some(None)` if the event is incomplete, and `None` if the buffer holds no event stream.
fn take(buffer: &mut Vec<u8>, bytes_max: usize) -> Option<Option<(String, Option<String>)>> {
    let Some(end) = buffer.windows(2).position(|w| w == b"\n\n") else {
        return (buffer.len() <= bytes_max).then_some(None);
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
    Some(Some((data, id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_taken_whole_and_in_pieces() {
        let text = ": still here\n\nevent: a\nid: x:1\ndata: {\"a\":1}\n\nevent: b\ndata: b\n\nid";
        let mut buffer = Vec::new();
        let mut found = Vec::new();
        for byte in text.bytes() {
            buffer.push(byte);
            found.extend(take(&mut buffer, 100).unwrap());
        }
        let expected = [("", None), ("{\"a\":1}", Some("x:1")), ("b", None)];
        assert_eq!(found, expected.map(|(data, id)| (data.to_owned(), id.map(str::to_owned))));
        assert_eq!(buffer, b"id");
        assert_eq!(take(&mut vec![b'x'; 101], 100), None);
    }
}
