//! Second pass: turns one chat's messages into records, and records back into messages.
//!
//! A record is what one append stores: a JSON object of at most 1 MiB. A
//! message that is an object is its own record, verbatim. Others are wrapped:
//!
//! | message | records |
//! |---|---|
//! | not an object | `{"quorate:value": …}` |
//! | longer than [`RECORD_BYTES_MAX`] | several `{"quorate:part": {part, parts, json}}` |
//!
//! A message always becomes the same records, so their numbers are stable across runs.

use super::scan::{ScanError, Scanner};
use super::survey::{Item, Span, read_item};
use super::value::{Notes, VALUE};
use quorate_protocol::api::{CONTENT_BYTES_MAX, Content, deserialize_content};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::Path;

/// One piece of a record that is too long for one message.
pub const PART: &str = "quorate:part";
/// Marks the profile of an archive.
pub const ARCHIVE: &str = "quorate:archive";
/// Marks the profile of an imported chat, and the chat's record in the archive.
pub const CHAT: &str = "quorate:chat";
/// Marks the archive's last record.
pub const COMPLETE: &str = "quorate:complete";
pub const MAPPING_VERSION: u64 = 1;
/// Longest unsplit record. It leaves room below the home's limit for the request around it.
pub const RECORD_BYTES_MAX: usize = CONTENT_BYTES_MAX - (64 << 10);
/// Longest piece in bytes of JSON text; escaping it may double it.
pub const PART_BYTES_MAX: usize = 256 << 10;
/// Longest reassembled message: the longest value of an import, with every byte escaped.
const JOINED_BYTES_MAX: usize = 96 << 20;

const _: () = assert!(2 * PART_BYTES_MAX < RECORD_BYTES_MAX);

/// Returns the JSON texts of a message's records: at least one.
pub fn records(value: Value) -> Vec<String> {
    pieces(if value.is_object() { value } else { json!({VALUE: value}) }.to_string())
}

/// Splits the JSON of an object into parts if it is too long for one record.
pub fn pieces(text: String) -> Vec<String> {
    if text.len() <= RECORD_BYTES_MAX {
        return vec![text];
    }
    let mut cuts = Vec::new();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (piece, after) = rest.split_at(rest.floor_char_boundary(PART_BYTES_MAX));
        cuts.push(piece);
        rest = after;
    }
    let parts = cuts.len();
    let wrap = |(part, json)| json!({PART: {"part": part, "parts": parts, "json": json}});
    cuts.into_iter().enumerate().map(|cut| wrap(cut).to_string()).collect()
}

/// Puts records back together.
#[derive(Debug, Default)]
pub struct Joiner {
    parts: u64,
    text: String,
    next: u64,
}

impl Joiner {
    /// Takes the next record. Returns a message if this record completes one.
    pub fn push(&mut self, record: u64, content: Content) -> Result<Option<Value>, String> {
        let fail = |reason: &str| Err(format!("record {record}: {reason}"));
        let Some(piece) = content.get(PART).filter(|_| content.len() == 1) else {
            if self.parts != 0 {
                return fail("the long message before it is incomplete");
            }
            return Ok(Some(unwrap(content)));
        };
        let numbers = piece["part"].as_u64().zip(piece["parts"].as_u64());
        let (Some((part, parts)), Some(text)) = (numbers, piece["json"].as_str()) else {
            return fail("invalid part of a long message");
        };
        if self.parts == 0 {
            self.parts = parts;
        }
        if part != self.next || parts != self.parts {
            return fail("a part of a long message is missing or out of order");
        }
        if self.text.len() + text.len() > JOINED_BYTES_MAX {
            return fail("the long message is over the limit");
        }
        self.text.push_str(text);
        self.next += 1;
        if self.next < self.parts {
            return Ok(None);
        }
        let joined = std::mem::take(self).text;
        let mut parser = serde_json::Deserializer::from_str(&joined);
        match deserialize_content(&mut parser).and_then(|content| parser.end().map(|()| content)) {
            Ok(content) => Ok(Some(unwrap(content))),
            Err(e) => fail(&format!("cannot reassemble a long message: {e}")),
        }
    }

    /// Whether a message is still incomplete.
    pub fn is_open(&self) -> bool {
        self.parts != 0
    }
}

/// The value that [`records`] wrapped.
fn unwrap(mut content: Content) -> Value {
    let wrapped = if content.len() == 1 { content.remove(VALUE) } else { None };
    wrapped.unwrap_or(Value::Object(content))
}

/// Reads one chat's messages from the file.
pub struct Messages {
    scan: Scanner<File>,
    path: String,
    indices: std::ops::Range<u64>,
    pub notes: Notes,
}

impl Messages {
    /// Opens `file` where the survey found the messages; `path` names them in reports.
    pub fn open(file: &Path, span: Span, path: String) -> std::io::Result<Self> {
        let mut file = File::open(file)?;
        file.seek(SeekFrom::Start(span.offset))?;
        let scan = Scanner::new(file, span.offset, span.encoding);
        Ok(Self { scan, path, indices: 0..span.count, notes: Notes::default() })
    }

    pub fn next_item(&mut self) -> Result<Option<Item>, ScanError> {
        let Some(index) = self.indices.next() else { return Ok(None) };
        self.scan.more(b']')?;
        read_item(&mut self.scan, &mut self.notes, 0, || format!("{}[{index}]", self.path))
            .map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn join(records: Vec<String>) -> Vec<Value> {
        let mut joiner = Joiner::default();
        let mut out = Vec::new();
        for (i, r) in records.into_iter().enumerate() {
            assert!(r.len() <= CONTENT_BYTES_MAX);
            out.extend(joiner.push(i as u64 + 1, serde_json::from_str(&r).unwrap()).unwrap());
        }
        assert!(!joiner.is_open());
        out
    }

    #[test]
    fn long_and_bare_messages_come_back() {
        for value in [
            json!({"id": 1}),
            json!([1]),
            json!("x"),
            json!(null),
            json!({"t": "\"é\\\u{1}".repeat(900_000)}),
            json!(["é".repeat(700_000)]),
        ] {
            assert_eq!(join(records(value.clone())), [value]);
        }
        assert!(records(json!({"t": "x".repeat(3 << 20)})).len() > 10);
    }

    #[test]
    fn missing_parts_are_an_error() {
        let all = records(json!({"t": "x".repeat(2 << 20)}));
        let parse = |i: usize| serde_json::from_str::<Content>(&all[i]).unwrap();
        let mut joiner = Joiner::default();
        assert!(joiner.push(1, parse(1)).is_err());
        let mut joiner = Joiner::default();
        assert_eq!(joiner.push(1, parse(0)).unwrap(), None);
        assert!(joiner.push(2, parse(2)).is_err());
        let mut joiner = Joiner::default();
        assert_eq!(joiner.push(1, parse(0)).unwrap(), None);
        assert!(joiner.push(2, Content::new()).is_err());
        // The home cannot check the JSON inside a part.
        let text = r#"{"a":{"$serde_json::private::RawValue":"1"}}"#;
        let piece = json!({"part": 0, "parts": 1, "json": text});
        assert!(Joiner::default().push(1, Content::from_iter([(PART.to_owned(), piece)])).is_err());
    }

    #[test]
    fn an_unreadable_message_is_named_and_the_next_one_read() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let text = br#"[ {"id":1}, {"id":2,"text":"\q"}, "bare", {"id":3} ] tail"#;
        file.write_all(text).unwrap();
        let span = Span { offset: 1, count: 4, ..Span::default() };
        let mut m = Messages::open(file.path(), span, "messages".into()).unwrap();
        let mut all = Vec::new();
        while let Some(item) = m.next_item().unwrap() {
            all.push(item);
        }
        assert_eq!(all.len(), 4);
        let unread = all[1].unread.clone().unwrap();
        assert_eq!((unread.path.as_str(), unread.offset, unread.kept), ("messages[1]", 12, true));
        let stored = |i: usize| records(all[i].message.clone());
        assert_eq!(stored(2), [r#"{"quorate:value":"bare"}"#]);
        assert_eq!(stored(3), [r#"{"id":3}"#]);
    }
}
