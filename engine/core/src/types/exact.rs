//! JSON documents that keep the text which was signed or hashed.
//!
//! The text does not depend on the reader's types, so a later version can add a field to them.
//! `docs/format.md` has the rules, under "Exact text".
//!
//! These documents contain each other, so the text is not put into a JSON string as a statement's
//! is: nobody could read four levels of escapes. Their keys are not sorted as in RFC 8785, whose
//! numbers end at 2⁵³, and which would make a verifier write the text out again.

use serde::de::{DeserializeOwned, Error as _, MapAccess, SeqAccess, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

/// Prefix of the keys that `serde_json` interprets. Neither documents nor content may have them.
pub const PARSER_KEY_PREFIX: &str = "$serde_json::";

/// Refuses a key that begins with [`PARSER_KEY_PREFIX`].
///
/// An object with such a key could make any JSON around it unreadable.
pub fn check_json_key<E: serde::de::Error>(key: &str) -> Result<(), E> {
    match key.starts_with(PARSER_KEY_PREFIX) {
        true => Err(E::custom(format!("no key may begin with {PARSER_KEY_PREFIX}"))),
        false => Ok(()),
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ExactError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it is larger than {0} bytes")]
    TooLarge(usize),
    #[error("it repeats a key, or has a needless escape or space")]
    Spelling,
    #[error("a value is not in its documented form, such as lowercase hex or a sorted list")]
    Form,
}

/// A JSON text of at most `BYTES_MAX`, and the value that it means.
///
/// Inside other JSON it stands as itself, and may be indented. In the binary encoding it is a text.
/// Serde cannot read it inside a flattened field, or an enum that is not tagged externally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exact<T, const BYTES_MAX: usize> {
    text: ExactText,
    value: T,
}

/// The text of an [`Exact`]. It serialises in the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExactText(String);

impl<T: Serialize + DeserializeOwned, const BYTES_MAX: usize> Exact<T, BYTES_MAX> {
    /// Writes a new document. Fails if no reader would accept it.
    pub fn write(value: &T) -> Result<Self, ExactError> {
        Self::parse(serde_json::to_string(value)?)
    }

    /// Reads a text that has no white space between its tokens.
    pub fn parse(text: String) -> Result<Self, ExactError> {
        if text.len() > BYTES_MAX {
            return Err(ExactError::TooLarge(BYTES_MAX));
        }
        let value = serde_json::from_str(&text)?;
        check_spelling(&text, &serde_json::to_value(&value)?)?;
        Ok(Self { text: ExactText(text), value })
    }
}

impl<T, const BYTES_MAX: usize> Exact<T, BYTES_MAX> {
    /// Returns the bytes to sign or hash.
    pub fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    pub fn into_parts(self) -> (ExactText, T) {
        (self.text, self.value)
    }
}

impl ExactText {
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl<T, const BYTES_MAX: usize> std::ops::Deref for Exact<T, BYTES_MAX> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

/// A parsed text. [`Value`] itself parses the string under one special key again, which evades its limit on depth.
struct Tree(Value);

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(TreeVisitor).map(Self)
    }
}

struct TreeVisitor;

macro_rules! scalars {
    ($($visit:ident($kind:ty)),+) => {$(
        fn $visit<E>(self, value: $kind) -> Result<Value, E> {
            Ok(value.into())
        }
    )+};
}

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JSON without fractions")
    }

    scalars!(visit_bool(bool), visit_u64(u64), visit_i64(i64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Tree(item)) = from.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut members = serde_json::Map::new();
        while let Some((key, Tree(value))) = from.next_entry::<String, _>()? {
            check_json_key::<A::Error>(&key)?;
            members.insert(key, value);
        }
        Ok(Value::Object(members))
    }
}

/// Refuses a text in which another parser could see something else than `understood`.
fn check_spelling(text: &str, understood: &Value) -> Result<(), ExactError> {
    // A tree keeps the order of keys, but only one value for each.
    let Tree(stated) = serde_json::from_str(text)?;
    if serde_json::to_string(&stated)? != text {
        return Err(ExactError::Spelling);
    }
    if is_understood(&stated, understood) { Ok(()) } else { Err(ExactError::Form) }
}

/// Compares only the stated fields: the reader may know more, and may leave out empty ones.
fn is_understood(stated: &Value, understood: &Value) -> bool {
    match (stated, understood) {
        (Value::Object(stated), Value::Object(understood)) => stated.iter().all(|(key, value)| {
            understood.get(key).map_or_else(|| is_empty(value), |other| is_understood(value, other))
        }),
        (Value::Array(stated), Value::Array(understood)) => {
            stated.len() == understood.len()
                && stated.iter().zip(understood).all(|(a, b)| is_understood(a, b))
        }
        _ => stated == understood,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => value.is_null(),
    }
}

/// Removes the white space between the tokens of valid JSON.
fn without_indentation(json: &str) -> String {
    let (mut text, mut in_string, mut is_escaped) = (json.to_owned(), false, false);
    text.retain(|c| {
        in_string ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        in_string || !c.is_ascii_whitespace()
    });
    text
}

impl Serialize for ExactText {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if !to.is_human_readable() {
            return to.serialize_str(&self.0);
        }
        // A tree can be indented. `check_spelling` has shown that it gives the same text.
        serde_json::from_str::<Tree>(&self.0).map_err(S::Error::custom)?.0.serialize(to)
    }
}

impl<T, const BYTES_MAX: usize> Serialize for Exact<T, BYTES_MAX> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(to)
    }
}

impl<'de, T: Serialize + DeserializeOwned, const BYTES_MAX: usize> Deserialize<'de>
    for Exact<T, BYTES_MAX>
{
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match from.is_human_readable() {
            true => without_indentation(Box::<RawValue>::deserialize(from)?.get()),
            false => String::deserialize(from)?,
        };
        Self::parse(text).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{DeploymentId, codec};
    use std::collections::{BTreeMap, BTreeSet};

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Sample {
        id: Option<DeploymentId>,
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        set: BTreeSet<u64>,
        map: BTreeMap<String, String>,
    }

    type Document = Exact<Sample, 100>;

    #[test]
    fn a_text_that_this_program_would_not_write_survives_every_encoding() {
        let text = r#"{"map":{"z":" \" ü\\","a":"\n "},"set":[]}"#;
        let read = Document::parse(text.into()).unwrap();
        assert_ne!(Document::write(&read).unwrap().as_bytes(), text.as_bytes());
        let indented = serde_json::to_string_pretty(&read).unwrap().replace('\n', "\r\n\t");
        let copies: [Document; 3] = [
            serde_json::from_str(&indented).unwrap(),
            serde_json::from_value(serde_json::to_value(&read).unwrap()).unwrap(),
            codec::decode("sample", 1, &codec::encode(1, &read)).unwrap(),
        ];
        for copy in copies {
            assert_eq!(copy.as_bytes(), text.as_bytes());
        }
    }

    #[test]
    fn a_key_of_the_parser_is_refused_in_every_encoding() {
        for map in [r#""$serde_json::private::RawValue":"[[]]""#, r#""a":"","$serde_json::b":"""#] {
            let text = format!(r#"{{"map":{{{map}}}}}"#);
            let error = Document::parse(text.clone()).unwrap_err().to_string();
            assert!(error.contains("no key may begin"), "{error}");
            assert!(serde_json::from_str::<Document>(&text).is_err());
            assert!(codec::decode::<Document>("sample", 1, &codec::encode(1, &text)).is_err());
        }
    }

    #[test]
    fn a_text_that_parsers_could_read_differently_is_refused() {
        let id = |digit: &str| format!(r#"{{"id":"{}"}}"#, digit.repeat(32));
        Document::parse(id("a")).unwrap();
        for text in [
            r#"{"map":{"a":"1","a":"2"}}"#,
            r#"{"map":{"\u0061":"1"}}"#,
            r#"{"map": {}}"#,
            r#"{"set":[2,1]}"#,
            r#"{"set":[1,1]}"#,
            r#"{"set":[1.0]}"#,
            r#"{"unknown":1}"#,
            "[null,[],{}]",
            &id("A"),
            &format!(r#"{{"map":{{"a":"{}"}}}}"#, "x".repeat(100)),
        ] {
            assert!(Document::parse(text.into()).is_err(), "{text}");
        }
    }
}
