//! Fuzzes the reader of Telegram exports.

use super::mutate::Kind;
use super::run::Target;
use quorate_telegram::records::{Joiner, Messages, records};
use quorate_telegram::survey::survey;
use quorate_telegram::value::{JsonWriter, Notes, parse};
use std::io::Write;

const EXPORTS: &[&str] = &[
    r#"{
 "about": "x",
 "chats": {
  "about": "y",
  "list": [
   {
    "name": "Plan", "type": "private_group", "id": 42,
    "messages": [
     { "id": 1, "type": "message", "date": "2024-01-01T00:00:00", "date_unixtime": "1704067200", "from": "A", "text": "hi" },
     { "id": 2, "type": "service", "action": "pin_message", "message_id": 1, "text": "" },
     { "id": 3, "type": "message", "text": ["a ", {"type": "bold", "text": "b"}], "location_information": {"latitude": 50.45, "longitude": 30.523} }
    ]
   }
  ]
 },
 "left_chats": { "list": [] }
}
"#,
    r#"{"name": null, "type": "saved_messages", "id": 7, "messages": [{"id": 1, "document_id": 123456789012345678901234567890, "text": "\u00e9"}]}"#,
];

/// An accepted value survives a round trip.
pub(crate) fn import_value() -> Target {
    Target {
        corpus: EXPORTS.iter().map(|t| t.as_bytes().to_vec()).collect(),
        kind: Kind::Text,
        iterations: 30_000,
        allocation_bytes_max: 16 << 20,
        check: Box::new(|bytes| {
            let Ok(value) = parse(bytes, &mut Notes::default()) else {
                return false;
            };
            let mut writer = JsonWriter::default();
            writer.value(&value);
            let text = writer.text;
            let again = parse(&text, &mut Notes::default());
            assert_eq!(again.as_ref().ok(), Some(&value), "{}", String::from_utf8_lossy(&text));
            true
        }),
    }
}

/// Scans a whole file, then reads and reassembles every message.
pub(crate) fn import_file() -> Target {
    Target {
        corpus: EXPORTS.iter().map(|t| t.as_bytes().to_vec()).collect(),
        kind: Kind::Text,
        iterations: 10_000,
        allocation_bytes_max: 16 << 20,
        check: Box::new(|bytes| {
            let Ok(found) = survey(bytes) else {
                return false;
            };
            let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
            file.write_all(bytes).expect("writable");
            for span in found.chats.iter().filter_map(|c| c.messages) {
                let mut messages =
                    Messages::open(file.path(), span, "chat".into()).expect("readable");
                let (mut joiner, mut record, mut read) = (Joiner::default(), 0, 0);
                while let Ok(Some(item)) = messages.next_item() {
                    read += 1;
                    for text in records(item.message) {
                        record += 1;
                        let content = serde_json::from_str(&text).expect("records are JSON");
                        joiner.push(record, content).expect("records join");
                    }
                }
                assert_eq!(read, span.count, "the survey counted other messages");
                assert!(!joiner.is_open());
            }
            true
        }),
    }
}
