//! Message content and its size limits.

use crate::operation::InvalidRequest;
use quorate_core::types::content::ContentView;
use serde_json::{Map, Value};

/// Largest message content, in bytes of its JSON.
pub const CONTENT_BYTES_MAX: usize = 1 << 20;
/// Most messages in one append or one page.
pub const MESSAGES_PER_CALL_MAX: usize = 256;
/// Largest request body of an append, in bytes.
pub const APPEND_BODY_BYTES_MAX: usize = 4 << 20;
/// Largest body with one content. Leaves room for the idempotency key and white space.
pub const ONE_CONTENT_BODY_BYTES_MAX: usize = CONTENT_BYTES_MAX + (64 << 10);

/// A message's or profile's content: a JSON object, kept verbatim, unknown fields included.
pub type Content = Map<String, Value>;

/// Longest name that [`sender_label`] shows.
const SENDER_CHARS_MAX: usize = 64;

/// Names the sender of a record that `account` wrote.
///
/// A name in the content is only that account's claim, so it never appears alone. It loses the
/// characters with which it could end the label or hide the rest of it.
pub fn sender_label(account: &str, content: &Content) -> String {
    let Some(name) = ContentView::new(content).sender() else {
        return format!("account {account}");
    };
    let hides = |c: char| matches!(c, ':' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let shown = name.chars().filter(|c| !c.is_control() && !hides(*c)).take(SENDER_CHARS_MAX);
    format!("{}, imported by account {account}", shown.collect::<String>().trim())
}

/// Refuses content whose JSON is too long. Skips measuring if the whole `body` is within the limit.
pub(super) fn check_content(
    place: &str,
    content: &Content,
    body: usize,
) -> Result<(), InvalidRequest> {
    if body <= CONTENT_BYTES_MAX {
        return Ok(());
    }
    let mut counter = ByteCounter(0);
    serde_json::to_writer(&mut counter, content).expect("a JSON object serialises into a counter");
    if counter.0 <= CONTENT_BYTES_MAX {
        return Ok(());
    }
    Err(InvalidRequest {
        code: "content_too_large",
        detail: format!("{place} is {} bytes of JSON, the limit is {CONTENT_BYTES_MAX}", counter.0),
        next_step: "shorten the message, or keep large media outside of it",
    })
}

struct ByteCounter(usize);
impl std::io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
