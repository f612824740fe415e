//! Converts an exporter's nonstandard JSON to [`Value`] and back, without loss.
//!
//! What a `serde_json::Value` cannot hold is written under reserved keys, all
//! beginning with `quorate:` (`docs/export.md`):
//!
//! | in the file | in the content |
//! |---|---|
//! | a number past u64 or f64 | `{"quorate:number": "its text"}` |
//! | a key twice in one object | the last value in place, earlier ones in `"quorate:duplicates": {key: […]}` |
//! | a key that begins with `quorate:` or `$serde_json::` | the same behind `quorate:key:` |
//! | a value that is no JSON at all | `{"quorate:unreadable": {reason, offset, base64}}` |
//!
//! `\xNN` in a string becomes the character itself, a byte that is not UTF-8 is escaped, and text without
//! quotes becomes a string. [`JsonWriter`] undoes the first three rows.

use super::number;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_client::directory::escape;
use quorate_core::types::exact::PARSER_KEY_PREFIX;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::ops::Range;

const NUMBER: &str = "quorate:number";
const DUPLICATES: &str = "quorate:duplicates";
pub const UNREADABLE: &str = "quorate:unreadable";
/// Wraps a message or chat that is not an object.
pub const VALUE: &str = "quorate:value";
/// Has the fields of a message's content that an export has replaced or removed.
pub(super) const ORIGINAL: &str = "quorate:original";
const RESERVED: &str = "quorate:";
pub(super) const ESCAPED_KEY: &str = "quorate:key:";
/// The most levels of objects and arrays that a home accepts in a record.
pub const DEPTH_MAX: usize = 112;
/// The levels that [`insert`] puts around the earlier value of a key.
pub const DUPLICATE_LEVELS: usize = 2;
/// Deeper values stay on one line, or each of their bytes could take a hundred. Telegram needs 10.
const INDENT_MAX: usize = 10;
/// The most earlier values for which a key is written again. Any member can name a long one.
const DUPLICATES_MAX: usize = 16;

/// Counts nonstandard JSON that was imported anyway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Notes {
    /// Control bytes written as `\xNN` or bare.
    pub control_bytes: u64,
    pub long_numbers: u64,
    pub duplicate_keys: u64,
    pub unquoted_values: u64,
    /// Bytes that are not UTF-8.
    pub invalid_bytes: u64,
}

impl Notes {
    pub fn add(&mut self, other: Self) {
        self.control_bytes += other.control_bytes;
        self.long_numbers += other.long_numbers;
        self.duplicate_keys += other.duplicate_keys;
        self.unquoted_values += other.unquoted_values;
        self.invalid_bytes += other.invalid_bytes;
    }
}

/// Parses the text of one value, as the module's table describes.
pub fn parse(text: &[u8], notes: &mut Notes) -> Result<Value, serde_json::Error> {
    let mut found = Notes::default();
    let text = standard(text, &mut found);
    let value = match serde_json::from_slice(&escape_keys(&text)) {
        Ok(raw) => keep(raw, 0, &mut found)?,
        Err(_) => {
            found.invalid_bytes = text.utf8_chunks().map(|c| c.invalid().len() as u64).sum();
            let text = escape(&text);
            let text = add_quotes(&text, &mut found);
            keep(serde_json::from_slice(&escape_keys(&text))?, 0, &mut found)?
        }
    };
    notes.add(found);
    Ok(value)
}

/// Finds the strings of a text, each with its quotes. The last one can lack its closing quote.
fn strings(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at + text[at..].iter().position(|b| *b == b'"')?;
        at = start + 1;
        while let Some(&b) = text.get(at) {
            at = text.len().min(at + if b == b'\\' { 2 } else { 1 });
            if b == b'"' {
                break;
            }
        }
        Some(start..at)
    })
}

/// A text in which some parts are replaced, from its start to its end.
struct Rewrite<'a> {
    text: &'a [u8],
    out: Vec<u8>,
    /// The length of the part of `text` that `out` stands for.
    done: usize,
}

impl<'a> Rewrite<'a> {
    fn of(text: &'a [u8]) -> Self {
        Self { text, out: Vec::new(), done: 0 }
    }

    fn replace(&mut self, part: Range<usize>, new: &[u8]) {
        self.out.extend_from_slice(&self.text[self.done..part.start]);
        self.out.extend_from_slice(new);
        self.done = part.end;
    }

    fn finish(mut self) -> Cow<'a, [u8]> {
        if self.out.is_empty() {
            return Cow::Borrowed(self.text);
        }
        self.out.extend_from_slice(&self.text[self.done..]);
        Cow::Owned(self.out)
    }
}

/// Rewrites `\xNN` and bare control bytes in strings as standard JSON.
fn standard<'a>(text: &'a [u8], notes: &mut Notes) -> Cow<'a, [u8]> {
    let (digit, mut rewrite) = (|b: u8| char::from(b).to_digit(16), Rewrite::of(text));
    for Range { start: mut at, end } in strings(text) {
        while at < end {
            let (used, byte) = match text[at..end] {
                [b'\\', b'x', high, low, ..] => match (digit(high), digit(low)) {
                    (Some(high), Some(low)) => (4, Some((high * 16 + low) as u8)),
                    _ => (2, None),
                },
                [b'\\', ..] => (2, None),
                [control @ ..0x20, ..] => (1, Some(control)),
                _ => (1, None),
            };
            if let Some(byte) = byte {
                notes.control_bytes += 1;
                match byte {
                    ..0x20 | b'"' | b'\\' => {
                        rewrite.replace(at..at + used, format!("\\u{byte:04x}").as_bytes())
                    }
                    _ => rewrite.replace(at..at + used, &[byte]),
                }
            }
            at += used;
        }
    }
    rewrite.finish()
}

/// Quotes bare text after a key. Telegram Desktop 4.1 writes `"document_id": stickers/a (2).webp`.
fn add_quotes<'a>(text: &'a str, notes: &mut Notes) -> Cow<'a, [u8]> {
    let (mut rewrite, mut at) = (Rewrite::of(text.as_bytes()), 0);
    for string in strings(text.as_bytes()).chain(std::iter::once(text.len()..text.len())) {
        while let Some(colon) = text[at..string.start].find(':') {
            let rest = text[at + colon + 1..].trim_ascii_start();
            at = text.len() - rest.len();
            if rest.starts_with(['"', '{', '[']) {
                continue;
            }
            let line = rest.split(['\n', '"', '}']).next().unwrap_or_default().trim_ascii_end();
            let bare = line.strip_suffix(',').unwrap_or(line);
            if serde_json::from_str::<&RawValue>(bare).is_err() {
                notes.unquoted_values += 1;
                rewrite.replace(at..at + bare.len(), Value::from(bare).to_string().as_bytes());
                at += bare.len();
            }
        }
        at = string.end;
    }
    rewrite.finish()
}

/// Puts [`ESCAPED_KEY`] before each key that looks like a reserved one.
///
/// This must happen before the text is parsed, because [`RawValue`] refuses one of these keys.
fn escape_keys(text: &[u8]) -> Cow<'_, [u8]> {
    let mut rewrite = Rewrite::of(text);
    for Range { start, end } in strings(text) {
        let is_key = text[end..].trim_ascii_start().starts_with(b":");
        // Any character of a key can be spelled as `\uNNNN`, so the key has to be decoded.
        let key = || serde_json::from_slice::<String>(&text[start..end]);
        if is_key && key().is_ok_and(|key| is_reserved(&key)) {
            rewrite.replace(start + 1..start + 1, ESCAPED_KEY.as_bytes());
        }
    }
    rewrite.finish()
}

/// Collects an object's members in order, with repeated keys.
struct MemberVisitor;

impl<'de> Visitor<'de> for MemberVisitor {
    type Value = Vec<(String, &'de RawValue)>;
    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

/// Converts `raw`, and moves everything that [`Value`] cannot hold under reserved keys.
fn keep(raw: &RawValue, depth: usize, notes: &mut Notes) -> Result<Value, serde_json::Error> {
    if depth > DEPTH_MAX {
        return Err(Error::custom(too_deep(DEPTH_MAX)));
    }
    let text = raw.get();
    match text.as_bytes()[0] {
        b'{' => {
            let mut map = Map::new();
            let mut parser = serde_json::Deserializer::from_str(text);
            for (key, value) in parser.deserialize_map(MemberVisitor)? {
                let value = keep(value, depth + 1, notes)?;
                insert(&mut map, key, value, notes);
            }
            Ok(Value::Object(map))
        }
        b'[' => {
            let items = serde_json::from_str::<Vec<&RawValue>>(text)?;
            items.into_iter().map(|item| keep(item, depth + 1, notes)).collect()
        }
        b'-' | b'0'..=b'9' => {
            let exact = number::exact(text);
            notes.long_numbers += u64::from(exact.is_none());
            Ok(exact.map_or_else(|| json!({NUMBER: text}), Value::Number))
        }
        _ => serde_json::from_str(text),
    }
}

/// Counts the levels of objects and arrays in a parsed value, with those of reserved keys.
pub fn levels(value: &Value) -> usize {
    match value {
        Value::Object(map) => 1 + map.values().map(levels).max().unwrap_or(0),
        Value::Array(list) => 1 + list.iter().map(levels).max().unwrap_or(0),
        _ => 0,
    }
}

/// Says why a value with more than `levels_max` levels cannot be stored.
pub fn too_deep(levels_max: usize) -> String {
    format!("nested deeper than the {levels_max} levels that a home stores here")
}

/// Makes the placeholder for a value that could not be parsed.
pub fn unreadable(text: &[u8], reason: &str, offset: u64) -> Value {
    json!({UNREADABLE: {"reason": reason, "offset": offset, "base64": STANDARD.encode(text)}})
}

/// Escapes a key of the file that looks like a reserved one.
pub fn keep_key(key: String) -> String {
    if is_reserved(&key) { format!("{ESCAPED_KEY}{key}") } else { key }
}

fn is_reserved(key: &str) -> bool {
    key.starts_with(RESERVED) || key.starts_with(PARSER_KEY_PREFIX)
}

/// Inserts a member, and moves an earlier value of the same key to `quorate:duplicates`.
pub fn insert(map: &mut Map<String, Value>, key: String, value: Value, notes: &mut Notes) {
    let Some(earlier) = map.get_mut(&key) else {
        map.insert(key, value);
        return;
    };
    let earlier = std::mem::replace(earlier, value);
    notes.duplicate_keys += 1;
    match &mut map.entry(DUPLICATES).or_insert(Value::Null)[key] {
        Value::Array(list) => list.push(earlier),
        none => *none = Value::Array(vec![earlier]),
    }
}

/// Writes JSON as Telegram Desktop does, indented by one space, and undoes the reserved keys.
#[derive(Default)]
pub struct JsonWriter {
    pub text: Vec<u8>,
    depth: usize,
    /// The innermost open array or object has no item yet.
    empty: bool,
}

impl JsonWriter {
    pub fn value(&mut self, value: &Value) {
        match value {
            Value::Object(map) if let Some(text) = long_number(map) => {
                self.text.extend(text.bytes())
            }
            Value::Object(map) => {
                self.open(b'{');
                map.iter().for_each(|(key, value)| self.member(map, key, value));
                self.close(b'}');
            }
            Value::Array(list) => {
                self.open(b'[');
                list.iter().for_each(|item| self.item().value(item));
                self.close(b']');
            }
            plain => self.text.extend_from_slice(plain.to_string().as_bytes()),
        }
    }

    /// Writes one member of `map`, after any earlier values of the same key.
    pub fn member(&mut self, map: &Map<String, Value>, key: &str, value: &Value) {
        let is_long = |list: &Value| list.as_array().is_some_and(|l| l.len() > DUPLICATES_MAX);
        if key != DUPLICATES {
            let earlier = map.get(DUPLICATES).map(|all| &all[key]).filter(|list| !is_long(list));
            let earlier = earlier.and_then(Value::as_array);
            earlier.into_iter().flatten().chain([value]).for_each(|v| self.key(key).value(v));
        } else if let Some(all) = value.as_object().filter(|all| all.values().any(is_long)) {
            self.key(key).open(b'{');
            for (key, list) in all.iter().filter(|(_, list)| is_long(list)) {
                self.key(key).value(list);
            }
            self.close(b'}');
        }
    }

    /// Begins a member of an object.
    pub fn key(&mut self, key: &str) -> &mut Self {
        self.item().value(&key.strip_prefix(ESCAPED_KEY).unwrap_or(key).into());
        self.text.extend_from_slice(b": ");
        self
    }

    /// Begins an item of an array.
    pub fn item(&mut self) -> &mut Self {
        if !std::mem::take(&mut self.empty) {
            self.text.push(b',');
        }
        self.new_line(self.depth);
        self
    }

    pub fn open(&mut self, bracket: u8) {
        self.text.push(bracket);
        (self.depth, self.empty) = (self.depth + 1, true);
    }

    pub fn close(&mut self, bracket: u8) {
        if !std::mem::take(&mut self.empty) {
            self.new_line(self.depth - 1);
        }
        self.depth -= 1;
        self.text.push(bracket);
    }

    fn new_line(&mut self, indent: usize) {
        if self.depth <= INDENT_MAX {
            self.text.push(b'\n');
            self.text.resize(self.text.len() + indent, b' ');
        }
    }
}

fn long_number(map: &Map<String, Value>) -> Option<&str> {
    let text = map.get(NUMBER)?.as_str()?;
    (map.len() == 1 && number::is_number(text)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Value {
        parse(text.as_bytes(), &mut Notes::default()).unwrap()
    }
    fn shown(value: &Value) -> String {
        let mut out = JsonWriter::default();
        out.value(value);
        String::from_utf8(out.text).unwrap()
    }
    fn compact(text: &str) -> String {
        text.replace("\n", "").replace(": ", ":").replace(' ', "")
    }

    #[test]
    fn what_exporters_write_is_read() {
        assert_eq!(read(r#""a\x01b\u00e9\ud83d\ude00\/""#), json!("a\u{1}bé😀/"));
        assert_eq!(read(r#""\xd0\x96""#), json!("Ж"));
        assert_eq!(read(r#"{"$serde_json::a":1}"#), json!({"quorate:key:$serde_json::a": 1}));
        let big = read(r#"{"document_id": 123456789012345678901234567890}"#);
        assert_eq!(big, json!({"document_id": {NUMBER: "123456789012345678901234567890"}}));
        let mut notes = Notes::default();
        let twice = parse(br#"{"text":"a","id":1,"text":"b"}"#, &mut notes).unwrap();
        assert_eq!(notes.duplicate_keys, 1);
        assert_eq!(twice["text"], "b");
        assert_eq!(twice[DUPLICATES], json!({"text": ["a"]}));
    }

    #[test]
    fn a_reserved_key_is_escaped_in_every_spelling_and_place() {
        const KEY: &str = "$serde_json::private::RawValue";
        let escaped = format!("{ESCAPED_KEY}{KEY}");
        let expected = json!({"a\\": [{&escaped: KEY}], &escaped: "\"quorate:\":", "b": "x"});
        for key in
            [KEY, r"\u0024serde_json::private::RawValue", r"$serde\x5fjson::private::RawValue"]
        {
            for last in [r#""x""#, "x"] {
                let text = format!(
                    r#"{{"a\\":[{{"{key}" :"{KEY}"}}],"{key}":"\"quorate:\":","b":{last}}}"#
                );
                assert_eq!(read(&text), expected, "{text}");
            }
        }
    }

    #[test]
    fn what_was_kept_aside_is_written_back() {
        for text in [
            r#"{"document_id":123456789012345678901234567890,"n":-1.5}"#,
            r#"{"text":"a","text":"b","text":"c","id":1}"#,
            r#"{"quorate:number":"12","quorate:key:x":{"quorate:duplicates":[]}}"#,
            r#"[{},[],{"quorate:number":"1"},1e400]"#,
            r#"{"a":{"$serde_json::private::RawValue":"1"}}"#,
        ] {
            assert_eq!(compact(&shown(&read(text))), text);
        }
        assert_eq!(shown(&read(r#""\x07""#)), r#""\u0007""#);
    }

    #[test]
    fn what_is_no_json_is_an_error() {
        for text in [
            "{",
            "{\"a\"}",
            "[1 2]",
            "\"\\q\"",
            "\"\\ud800\"",
            "\"\\xg0\"",
            "nan",
            "1 2",
            "",
            "[1,]",
            "\"a",
            "{]",
        ] {
            assert!(parse(text.as_bytes(), &mut Notes::default()).is_err(), "{text}");
        }
        let deep = "[".repeat(200_000);
        assert!(parse(deep.as_bytes(), &mut Notes::default()).is_err());
    }

    #[test]
    fn unquoted_text_and_invalid_bytes_leave_the_message_readable() {
        let text = b"{\"a\": x/s (2).webm\r\n, \"b\": (Gone, sorry),\n\"c\": 1, \"d\": \"\\\": \xff\", \"e\":[{\"f\":2x}]}";
        let mut notes = Notes::default();
        let expected = json!({"a": "x/s (2).webm", "b": "(Gone, sorry)", "c": 1, "d": "\": \u{fffd}FF", "e": [{"f": "2x"}]});
        assert_eq!(parse(text, &mut notes).unwrap(), expected);
        assert_eq!((notes.unquoted_values, notes.invalid_bytes), (3, 1));
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            (-1e15f64..1e15).prop_map(Value::from),
            ".*".prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 40, 6, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
                proptest::collection::vec(("(quorate:)?(key:)?[a-z]{0,4}", inner), 0..6)
                    .prop_map(|m| Value::Object(m.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn json_in_is_the_same_json_out(value in any_json()) {
            let text = value.to_string();
            let kept = read(&text);
            let out = shown(&kept);
            // Both through one parser: serde_json alone may be one unit off on long floats.
            prop_assert_eq!(serde_json::from_str::<Value>(&out).unwrap(), serde_json::from_str::<Value>(&text).unwrap());
            prop_assert_eq!(read(&out), kept);
        }
        #[test]
        fn hostile_bytes_never_panic(bytes in proptest::collection::vec(prop_oneof![any::<u8>(), proptest::sample::select(b"{}[]\",:\\ux0e1".to_vec())], 0..200)) {
            let _ = parse(&bytes, &mut Notes::default());
        }
    }
}
