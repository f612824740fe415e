//! The one spelling of a signed payload.
//!
//! It is RFC 8785, without `null`, and with no numbers but integers from 0 to [`INTEGER_MAX`].
//! Members have ASCII names, so the order of their bytes is the RFC's order.
//!
//! A reader writes the parsed value again and compares the bytes. That one check covers every type,
//! so no client has to copy the habits of serde, and no statement can be padded. Grants and tokens
//! are exempt, so that JOSE libraries can write them: they expire within minutes, and no chain
//! links to them.

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};
use std::collections::BTreeMap;

/// The largest number in a payload. JavaScript would round a larger one.
pub const INTEGER_MAX: u64 = (1 << 53) - 1;

/// A JSON value whose members are sorted.
///
/// Hostile text is parsed into this, because nested strings evade the depth limit of [`Value`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Json {
    Text(String),
    Number(Number),
    Flag(bool),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

/// Writes `payload` in the one spelling. A field without a value is left out.
///
/// It also writes a number that is out of range. Every reader refuses that.
///
/// # Panics
/// If `payload` is no JSON value, or is `null`. No statement is.
pub fn canonical(payload: &impl Serialize) -> String {
    Json::of(payload).text()
}

impl Json {
    pub(crate) fn of(payload: &impl Serialize) -> Self {
        let value = serde_json::to_value(payload).ok();
        value.and_then(Self::without_nulls).expect("statements serialise")
    }

    fn without_nulls(value: Value) -> Option<Self> {
        let member = |(name, value)| Some((name, Self::without_nulls(value)?));
        Some(match value {
            Value::Null => return None,
            Value::Bool(flag) => Self::Flag(flag),
            Value::Number(number) => Self::Number(number),
            Value::String(text) => Self::Text(text),
            Value::Array(items) => {
                Self::List(items.into_iter().filter_map(Self::without_nulls).collect())
            }
            Value::Object(all) => Self::Object(all.into_iter().filter_map(member).collect()),
        })
    }

    fn text(&self) -> String {
        serde_json::to_string(self).expect("JSON serialises")
    }

    /// Whether `text` is the one spelling of this value.
    pub(crate) fn is_spelled(&self, text: &str) -> bool {
        self.is_allowed() && self.text() == text
    }

    fn is_allowed(&self) -> bool {
        match self {
            Self::Text(_) | Self::Flag(_) => true,
            Self::Number(number) => number.as_u64().is_some_and(|n| n <= INTEGER_MAX),
            Self::List(items) => items.iter().all(Self::is_allowed),
            Self::Object(all) => {
                all.iter().all(|(name, value)| name.is_ascii() && value.is_allowed())
            }
        }
    }

    /// Whether `whole` is this value, except that its objects may have further members.
    pub(crate) fn is_part_of(&self, whole: &Self) -> bool {
        match (self, whole) {
            (Self::List(own), Self::List(all)) => {
                own.len() == all.len() && own.iter().zip(all).all(|(a, b)| a.is_part_of(b))
            }
            (Self::Object(own), Self::Object(all)) => {
                own.iter().all(|(name, a)| all.get(name).is_some_and(|b| a.is_part_of(b)))
            }
            _ => self == whole,
        }
    }
}
