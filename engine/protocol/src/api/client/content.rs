//! Message content and its size limits.
//!
//! Nodes keep content as text, and never build a tree of its values. A limit on the number of
//! values would not do: honest messages with many formatted words would reach any limit that
//! protects a node.

use crate::code::ErrorCode;
use crate::operation::InvalidRequest;
use quorate_core::types::exact::check_json_key;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::ops::Range;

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

/// A [`Content`] as compact JSON text. Nodes handle content only in this form.
///
/// The parsed form can take 170 times as much memory. Deserializing checks the text without building
/// that form: it must be an object that every reader can parse, and in which no object repeats a key.
///
/// A text that a client makes from a [`Content`] is not checked. If it breaks these rules, either
/// serializing fails, or the home refuses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentText(Box<str>);

impl ContentText {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Builds the parsed form.
    ///
    /// # Panics
    /// If it was made from a [`Content`] that a home would refuse for its depth or its keys.
    pub fn to_content(&self) -> Content {
        serde_json::from_str(self.as_str()).expect("deserializing has checked the text")
    }
}

impl From<Content> for ContentText {
    fn from(content: Content) -> Self {
        Self(serde_json::to_string(&content).expect("a JSON object can be serialised").into())
    }
}

impl Serialize for ContentText {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let raw: &RawValue = serde_json::from_str(&self.0).map_err(serde::ser::Error::custom)?;
        raw.serialize(out)
    }
}

impl<'de> Deserialize<'de> for ContentText {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let mut out = Vec::new();
        input.deserialize_map(TextWriter { out: &mut out, levels: CONTENT_DEPTH_MAX })?;
        Ok(Self(String::from_utf8(out).map_err(Error::custom)?.into()))
    }
}

/// Deserializes untrusted content, and refuses it if readers could not parse it again.
///
/// [`Value`] is not safe for this: it parses the string under a key that [`check_json_key`] refuses
/// as JSON with a new depth limit, so nested strings overflow the stack.
pub fn deserialize_content<'de, D: Deserializer<'de>>(input: D) -> Result<Content, D::Error> {
    let seed = BoundedValue { levels: CONTENT_DEPTH_MAX };
    match seed.deserialize(input)? {
        Value::Object(content) => Ok(content),
        _ => Err(Error::custom("content must be a JSON object")),
    }
}

/// Returns the levels that are left inside an object or an array.
fn descend<E: Error>(levels: usize) -> Result<usize, E> {
    let too_deep = || E::custom(format!("content has more than {CONTENT_DEPTH_MAX} levels"));
    levels.checked_sub(1).ok_or_else(too_deep)
}

/// Appends a value with at most `levels` levels to `out`, spelled as `serde_json` writes it.
struct TextWriter<'a> {
    out: &'a mut Vec<u8>,
    levels: usize,
}

impl TextWriter<'_> {
    fn write<E: Error>(&mut self, value: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(&mut *self.out, &value).map_err(E::custom)
    }

    /// Ends an object or an array, each of whose items is followed by a comma.
    fn close(self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for TextWriter<'_> {
    type Value = ();
    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for TextWriter<'_> {
    type Value = ();
    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a JSON object")
    }
    fn visit_unit<E: Error>(mut self) -> Result<(), E> {
        self.write(())
    }
    fn visit_bool<E: Error>(mut self, value: bool) -> Result<(), E> {
        self.write(value)
    }
    fn visit_i64<E: Error>(mut self, value: i64) -> Result<(), E> {
        self.write(value)
    }
    fn visit_u64<E: Error>(mut self, value: u64) -> Result<(), E> {
        self.write(value)
    }
    fn visit_f64<E: Error>(mut self, value: f64) -> Result<(), E> {
        self.write(value)
    }
    fn visit_str<E: Error>(mut self, value: &str) -> Result<(), E> {
        self.write(value)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let levels = descend::<A::Error>(self.levels)?;
        self.out.push(b'[');
        while items.next_element_seed(TextWriter { out: self.out, levels })?.is_some() {
            self.out.push(b',');
        }
        self.close(b']');
        Ok(())
    }
    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        let (levels, mut keys) = (descend::<A::Error>(self.levels)?, Vec::new());
        self.out.push(b'{');
        while let Some(key) = members.next_key::<String>()? {
            check_json_key::<A::Error>(&key)?;
            let start = self.out.len();
            self.write::<A::Error>(&key)?;
            keys.push(start..self.out.len());
            self.out.push(b':');
            members.next_value_seed(TextWriter { out: self.out, levels })?;
            self.out.push(b',');
        }
        // Parsers disagree about which value counts, so two readers would see different messages.
        let text = |key: &Range<usize>| &self.out[key.clone()];
        keys.sort_unstable_by_key(text);
        if keys.windows(2).any(|pair| text(&pair[0]) == text(&pair[1])) {
            return Err(Error::custom("an object of the content has the same key twice"));
        }
        self.close(b'}');
        Ok(())
    }
}

/// Deserializes a value with at most `levels` levels of objects and arrays.
#[derive(Clone, Copy)]
struct BoundedValue {
    levels: usize,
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
        let inner = Self { levels: descend::<A::Error>(self.levels)? };
        std::iter::from_fn(|| items.next_element_seed(inner).transpose()).collect()
    }
    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let inner = Self { levels: descend::<A::Error>(self.levels)? };
        let mut map = Map::new();
        while let Some(key) = members.next_key::<String>()? {
            check_json_key::<A::Error>(&key)?;
            map.insert(key, members.next_value_seed(inner)?);
        }
        Ok(Value::Object(map))
    }
}

/// Longest name that [`sender_label`] shows.
const SENDER_CHARS_MAX: usize = 64;

/// Names the sender of a record that `account` wrote.
///
/// The `name` in its content is only that account's claim, so it never appears alone. It loses the
/// characters with which it could end the label or hide the rest of it.
pub fn sender_label(account: &str, name: Option<&str>) -> String {
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return format!("account {account}");
    };
    let hides = |c: char| matches!(c, ':' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let shown = name.chars().filter(|c| !c.is_control() && !hides(*c)).take(SENDER_CHARS_MAX);
    format!("{}, imported by account {account}", shown.collect::<String>().trim())
}

/// Refuses content whose JSON is too long.
pub(super) fn check_content(place: &str, content: &ContentText) -> Result<(), InvalidRequest> {
    let bytes = content.as_str().len();
    if bytes <= CONTENT_BYTES_MAX {
        return Ok(());
    }
    Err(InvalidRequest {
        code: ErrorCode::ContentTooLarge,
        detail: format!("{place} is {bytes} bytes of JSON, the limit is {CONTENT_BYTES_MAX}"),
        next_step: "shorten the message, or keep large media outside of it",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_spelled_like_the_parsed_form() {
        let deepest = format!(r#"{{"a":{}{}}}"#, "[".repeat(111), "]".repeat(111));
        for json in [
            " { } ",
            r#"{"z": [ ], "a": {"": {}, ",": [",", [1, -2], null]}, "\u0061b": true}"#,
            r#"{"n": [1.0, 1e15, -0.0, 18446744073709551615], "s": "\u00e9\ud83d\ude00\n\/"}"#,
            r#"{"a": {"a": 1}, "b": {"a": 1}}"#,
            &deepest,
        ] {
            let text: ContentText = serde_json::from_str(json).unwrap();
            let parsed: Content = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&text).unwrap(), text.as_str());
            assert_eq!((text.to_content(), &text), (parsed.clone(), &parsed.into()));
        }
    }

    #[test]
    fn content_with_a_reserved_key_is_kept_unchanged_and_never_arrives() {
        for key in ["$serde_json::private::RawValue", "$serde_json::a"] {
            let text = ContentText::from(Content::from_iter([(key.into(), "1".into())]));
            assert_eq!(text.as_str(), format!(r#"{{"{key}":"1"}}"#));
            let sent = serde_json::to_string(&text);
            assert!(sent.and_then(|json| serde_json::from_str::<ContentText>(&json)).is_err());
        }
    }

    #[test]
    fn content_that_readers_refuse_or_read_differently_is_refused() {
        let too_deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(112), "]".repeat(112));
        for (json, why) in [
            ("[]", "a JSON object"),
            (r#"{"a": 1, "b": 2, "\u0061": 3}"#, "same key twice"),
            (r#"{"a": [{"b": 1, "b": 1}]}"#, "same key twice"),
            (r#"{"a": {"\u0024serde_json::x": 1}}"#, "no key may begin"),
            (&too_deep, "112 levels"),
        ] {
            let error = serde_json::from_str::<ContentText>(json).unwrap_err().to_string();
            assert!(error.contains(why), "{json}: {error}");
        }
    }
}
