//! Message content and its size limits.

use crate::code::ErrorCode;
use crate::operation::InvalidRequest;
use quorate_core::types::content::ContentView;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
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

/// Most levels of objects and arrays in a content.
///
/// Readers stop at 128 levels, and replies wrap the content in a few more.
const CONTENT_DEPTH_MAX: usize = 112;
/// Prefix of the keys that `serde_json` interprets. Content may not have them.
pub const PARSER_KEY_PREFIX: &str = "$serde_json::";

/// Deserializes untrusted content, and refuses it if readers could not parse it again.
///
/// [`Value`] is not safe for this: it parses the string under one of the [`PARSER_KEY_PREFIX`] keys
/// as JSON with a new depth limit, so nested strings overflow the stack.
pub fn deserialize_content<'de, D: Deserializer<'de>>(input: D) -> Result<Content, D::Error> {
    let seed = BoundedValue { levels: CONTENT_DEPTH_MAX };
    match seed.deserialize(input)? {
        Value::Object(content) => Ok(content),
        _ => Err(Error::custom("content must be a JSON object")),
    }
}

/// Like [`deserialize_content`], but also accepts `null`.
pub fn deserialize_optional_content<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<Content>, D::Error> {
    #[derive(Deserialize)]
    struct Checked(#[serde(deserialize_with = "deserialize_content")] Content);
    Ok(Option::<Checked>::deserialize(input)?.map(|checked| checked.0))
}

/// Deserializes a value with at most `levels` levels of objects and arrays.
#[derive(Clone, Copy)]
struct BoundedValue {
    levels: usize,
}

impl BoundedValue {
    fn descend<E: Error>(self) -> Result<Self, E> {
        let too_deep = || E::custom(format!("content has more than {CONTENT_DEPTH_MAX} levels"));
        Ok(Self { levels: self.levels.checked_sub(1).ok_or_else(too_deep)? })
    }
}

impl<'de> DeserializeSeed<'de> for BoundedValue {
    type Value = Value;
    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for BoundedValue {
    type Value = Value;
    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a JSON value")
    }
    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let inner = self.descend::<A::Error>()?;
        std::iter::from_fn(|| items.next_element_seed(inner).transpose()).collect()
    }
    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let inner = self.descend::<A::Error>()?;
        let mut map = Map::new();
        while let Some(key) = members.next_key::<String>()? {
            if key.starts_with(PARSER_KEY_PREFIX) {
                return Err(Error::custom(format!("no key may begin with {PARSER_KEY_PREFIX}")));
            }
            map.insert(key, members.next_value_seed(inner)?);
        }
        Ok(Value::Object(map))
    }
}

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
        code: ErrorCode::ContentTooLarge,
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
