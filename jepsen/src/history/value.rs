//! Arguments and results: a subset of EDN that JSON can express. Floats lack a total equality.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    #[default]
    Nil,
    Bool(bool),
    Int(i64),
    Text(String),
    /// For example `:append`. See `is_name`.
    Keyword(String),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
}

impl Value {
    pub(crate) fn keyword(name: &str) -> Self {
        Self::Keyword(name.into())
    }

    pub(crate) fn is_keyword(&self, name: &str) -> bool {
        matches!(self, Value::Keyword(word) if word == name)
    }

    pub(crate) fn as_list(&self) -> Option<&[Value]> {
        match self {
            Value::List(all) => Some(all),
            _ => None,
        }
    }

    pub(crate) fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(n) => Some(*n),
            _ => None,
        }
    }

    /// Describes the type for error messages.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Bool(_) => "a boolean",
            Value::Int(_) => "a number",
            Value::Text(_) => "text",
            Value::Keyword(_) => "a keyword",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        }
    }

    /// Levels of lists and maps, 0 for anything else.
    pub(super) fn depth(&self) -> usize {
        match self {
            Value::List(all) => 1 + all.iter().map(Value::depth).max().unwrap_or(0),
            Value::Map(all) => 1 + all.values().map(Value::depth).max().unwrap_or(0),
            _ => 0,
        }
    }

    pub(super) fn has_valid_names(&self) -> bool {
        match self {
            Value::Keyword(name) => super::is_name(name),
            Value::List(all) => all.iter().all(Value::has_valid_names),
            Value::Map(all) => {
                all.iter().all(|(name, value)| super::is_name(name) && value.has_valid_names())
            }
            _ => true,
        }
    }
}
