//! Media files, which are stored next to an export's JSON.
//!
//! A message names a file by its relative path. The import uploads the file as an object and adds
//! `"quorate:files": {"photo": OBJECT}` to the message. The export writes the file back and removes the key.

pub mod download;
pub mod upload;

use super::value::ORIGINAL;
pub(super) use quorate_core::types::content::FILES;
use serde_json::Value;
use std::collections::BTreeMap;

/// Fields that hold a path, or a notice such as "(File not included.)".
pub(super) const PATH_FIELDS: [&str; 4] = ["photo", "file", "thumbnail", "contact_vcard"];
/// Fields of stories and custom emoji, which can hold an id instead of a path.
const PATH_OR_ID_FIELDS: [&str; 2] = ["media", "document_id"];
/// Longest field that is searched for paths. Each found path repeats all keys above it.
const FIELD_BYTES_MAX: usize = 256;

/// Something that an import or export left out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct Skipped {
    /// A path, a message or a chat.
    pub item: String,
    pub reason: String,
}

impl Skipped {
    pub(super) fn new(item: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { item: item.into(), reason: reason.into() }
    }
}

impl std::fmt::Display for Skipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.300}: {:.300}", self.item, self.reason)
    }
}

/// Unchecked paths by field. A field is a JSON pointer (RFC 6901) without its first `/`.
pub type NamedFiles = BTreeMap<String, String>;

/// Finds the files that an object names, at any depth.
pub(super) fn named(object: &Value) -> NamedFiles {
    let mut found = NamedFiles::new();
    if object.is_object() {
        search(object, "", &mut found);
    }
    found
}

fn search(parent: &Value, prefix: &str, found: &mut NamedFiles) {
    let mut visit = |key: &str, value: &Value| match value {
        // These paths were replaced by an earlier export.
        _ if key.ends_with(ORIGINAL) => {}
        Value::String(text) if is_path(key, text) => {
            found.insert(format!("{prefix}{key}"), text.clone());
        }
        Value::Object(_) | Value::Array(_) if prefix.len() + key.len() < FIELD_BYTES_MAX => {
            let key = key.replace('~', "~0").replace('/', "~1");
            search(value, &format!("{prefix}{key}/"), found);
        }
        _ => {}
    };
    match parent {
        Value::Object(map) => map.iter().for_each(|(key, value)| visit(key, value)),
        Value::Array(list) => list.iter().enumerate().for_each(|(i, v)| visit(&i.to_string(), v)),
        _ => {}
    }
}

fn is_path(key: &str, text: &str) -> bool {
    (PATH_FIELDS.contains(&key) || (PATH_OR_ID_FIELDS.contains(&key) && text.contains('/')))
        && !(text.is_empty() || (text.starts_with('(') && text.ends_with(')')))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_message_names_its_files_by_field() {
        let message = json!({
            "photo": "photos/a.jpg", "file": "(File unavailable)", "thumbnail": 7, "text": "a/b",
            "a/b": [{"document_id": "5368324170671202286"}, {"document_id": "stickers/s.webp"}],
        });
        let expected = json!({"photo": "photos/a.jpg", "a~1b/1/document_id": "stickers/s.webp"});
        assert_eq!(json!(named(&message)), expected);
        assert!(named(&json!([message])).is_empty());
    }
}
