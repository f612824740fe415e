//! First pass over an export: reads everything but the messages.
//!
//! It finds each chat's fields and where its messages begin. So the second pass can read several chats
//! at once, and profiles are complete before the first message is sent, whatever the order of the keys.

use super::encoding::Encoding;
use super::scan::{ScanError, Scanner};
use super::value::{self, Notes};
use quorate_protocol::api::Content;
use serde_json::{Value, json};
use std::io::Read;

/// Longest text of a single value. A longer one is reported and left out.
const ELEMENT_BYTES_MAX: usize = 16 << 20;
/// Limit for all fields outside messages together, which are held in memory.
const OUTSIDE_BYTES_MAX: u64 = 64 << 20;
const CHATS_MAX: usize = 100_000;
/// Most unreadable parts that a report lists.
pub const NAMED_MAX: usize = 1000;
/// Replaces a list of chats in the stored root: `{"quorate:chats": "chats"}`.
pub const CHATS: &str = "quorate:chats";

/// A part of the file that could not be parsed.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Unread {
    /// For example `chats.list[1].messages[77]`.
    pub path: String,
    pub offset: u64,
    pub reason: String,
    /// Whether the archive has its raw bytes.
    pub kept: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    #[default]
    Whole,
    Cut {
        offset: u64,
        path: String,
    },
    Damaged {
        offset: u64,
        reason: String,
    },
}

/// The location of a chat's messages in the file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Span {
    /// The byte after the opening bracket.
    pub offset: u64,
    pub count: u64,
    /// How many of the chat's keys come before `messages`.
    pub position: usize,
    pub encoding: Encoding,
}

#[derive(Debug, Default)]
pub struct SourceChat {
    /// `chats`, `left_chats`, or `root` if the file is one chat.
    pub list: &'static str,
    pub index: usize,
    /// If the list's element is not an object, this holds it under [`value::VALUE`].
    pub fields: Content,
    pub messages: Option<Span>,
}

#[derive(Debug, Default)]
pub struct Survey {
    /// The root's fields, with [`CHATS`] for each list of chats. Empty if the file is one chat.
    pub root: Content,
    pub chats: Vec<SourceChat>,
    pub single: bool,
    pub ending: Ending,
    pub unread: Vec<Unread>,
    pub notes: Notes,
}

impl Survey {
    pub fn messages(&self) -> u64 {
        self.chats.iter().filter_map(|chat| chat.messages).map(|span| span.count).sum()
    }

    /// Whether the file has anything to import: a message, a chat that it names, or personal data.
    pub fn has_content(&self) -> bool {
        let is_named =
            |chat: &SourceChat| ["id", "name"].iter().any(|k| chat.fields.contains_key(*k));
        let is_filled = |section: &Value| match section.get("list").unwrap_or(section) {
            Value::Array(list) => !list.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => false,
        };
        let mut sections = SECTIONS.iter().filter_map(|key| self.root.get(*key));
        self.messages() > 0 || self.chats.iter().any(is_named) || sections.any(is_filled)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    #[error("the file is not JSON: {0}")]
    NotJson(#[from] ScanError),
    #[error("{0}")]
    Unreadable(ScanError),
    #[error("the file is JSON but not a Telegram export: {0}")]
    NotAnExport(String),
    #[error("the export is over a limit: {0}")]
    TooLarge(String),
}

/// A full export has at least one of these root keys, or of [`SECTIONS`].
const ROOT_KEYS: [&str; 3] = ["about", "chats", "left_chats"];
/// The root keys of personal data.
const SECTIONS: [&str; 8] = [
    "personal_information",
    "profile_pictures",
    "stories",
    "contacts",
    "frequent_contacts",
    "sessions",
    "web_sessions",
    "other_data",
];

/// Reads all of `input`. If it is truncated or damaged, returns the part before the damage.
pub fn survey(mut input: impl Read) -> Result<Survey, SurveyError> {
    use SurveyError::{NotAnExport, NotJson, Unreadable};
    let (mut root, mut single) = (Content::new(), None);
    let mut first = Vec::new();
    let sniffed = input.by_ref().take(2).read_to_end(&mut first);
    sniffed.map_err(|source| Unreadable(ScanError::Io { offset: 0, source }))?;
    let scan = Scanner::new(first.as_slice().chain(input), 0, Encoding::of(&first));
    let out = Survey::default();
    let mut surveyor = Surveyor { scan, out, outside_bytes: 0, path: String::new() };
    let result = surveyor.root(&mut root, &mut single);
    let Surveyor { mut out, path, .. } = surveyor;
    let empty = root.is_empty() && single.is_none_or(|span| span.count == 0);
    out.ending = match result {
        Err(NotJson(e @ ScanError::Io { .. })) => return Err(Unreadable(e)),
        Err(NotJson(ScanError::End { offset })) if !empty => Ending::Cut { offset, path },
        Err(NotJson(e @ ScanError::Unexpected { offset, .. })) if !empty => {
            Ending::Damaged { offset, reason: format!("in {path}: {e}") }
        }
        other => other?,
    };
    match single {
        Some(_) if out.chats.is_empty() => {
            let chats = vec![SourceChat { list: "root", index: 0, fields: root, messages: single }];
            Ok(Survey { chats, single: true, ..out })
        }
        Some(_) => Err(NotAnExport("it has both chats and messages at its root".into())),
        None if ROOT_KEYS.iter().chain(&SECTIONS).any(|key| root.contains_key(*key)) => {
            Ok(Survey { root, ..out })
        }
        None => Err(NotAnExport("its root has none of the keys chats, messages, about, …".into())),
    }
}

/// One value of the file.
pub struct Item {
    /// The value, or a placeholder with its bytes if `unread` is set.
    pub message: Value,
    pub unread: Option<Unread>,
    /// Its length in the file.
    pub bytes: u64,
}

/// Reads the next value. One that is invalid, too long or too deep is reported under `path`.
///
/// `above` counts the objects that its record has around it.
pub(super) fn read_item(
    scan: &mut Scanner<impl Read>,
    notes: &mut Notes,
    above: usize,
    path: impl FnOnce() -> String,
) -> Result<Item, ScanError> {
    scan.peek()?;
    let offset = scan.offset;
    let (raw, length) = scan.element(ELEMENT_BYTES_MAX)?;
    let (bytes, kept) = (scan.offset - offset, raw.len() as u64 == length);
    let reason = match kept.then(|| value::parse(&raw, notes)) {
        Some(Ok(message)) => {
            // A record is always an object, so any other message gets one around it.
            let levels_max = value::DEPTH_MAX - above.max(usize::from(!message.is_object()));
            if value::levels(&message) <= levels_max {
                return Ok(Item { message, unread: None, bytes });
            }
            value::too_deep(levels_max)
        }
        Some(Err(e)) => e.to_string(),
        None => format!("one value of {bytes} bytes; the limit is {} MiB", ELEMENT_BYTES_MAX >> 20),
    };
    let message = value::unreadable(if kept { &raw } else { &raw[..1024] }, &reason, offset);
    Ok(Item { message, unread: Some(Unread { path: path(), offset, reason, kept }), bytes })
}

/// Its methods write to `&mut` arguments, so that an error keeps everything read before it.
struct Surveyor<R> {
    scan: Scanner<R>,
    out: Survey,
    outside_bytes: u64,
    path: String,
}

impl<R: Read> Surveyor<R> {
    fn root(&mut self, root: &mut Content, span: &mut Option<Span>) -> Result<Ending, SurveyError> {
        // One byte at a time, because a read can end inside the byte order mark.
        if self.scan.fill()?.first() == Some(&0xef) {
            for byte in "\u{feff}".bytes() {
                self.scan.expect(byte, "a byte order mark")?;
            }
        }
        self.scan.expect(b'{', "'{' at the beginning")?;
        while let Some(key) = self.next_key("")? {
            let list = ["chats", "left_chats"].into_iter().find(|list| key == *list);
            match (list, self.scan.peek()?) {
                // A second value would hide the first list of chats.
                (Some(_), _) if root.contains_key(&key) => return Err(self.twice(&key)),
                (Some(list), Some(b'{')) => {
                    let mut fields = Content::new();
                    let result = self.list(list, &mut fields);
                    root.insert(key, fields.into());
                    result?;
                }
                (_, Some(b'[')) if key == "messages" => self.messages(root.len(), span)?,
                _ => self.field(root, key, 1)?,
            }
        }
        if self.scan.peek()?.is_none() {
            return Ok(Ending::Whole);
        }
        let offset = self.scan.offset;
        // Read to the end, so that the import's id covers the whole file.
        while let rest @ 1.. = self.scan.fill()?.len() {
            self.scan.consume(rest);
        }
        Ok(Ending::Damaged { offset, reason: "more text follows the end of the JSON".into() })
    }

    /// Reads the next key of the object at path `above`; `None` at its end.
    fn next_key(&mut self, above: &str) -> Result<Option<String>, SurveyError> {
        if !self.scan.more(b'}')? {
            return Ok(None);
        }
        let (offset, raw) = (self.scan.offset, self.scan.key()?);
        let key = value::keep_key(match value::parse(&raw, &mut self.out.notes) {
            Ok(Value::String(key)) => key,
            _ => {
                let reason = "the key is not a valid JSON string".to_owned();
                self.out.unread.push(Unread { path: above.into(), offset, reason, kept: false });
                String::from_utf8_lossy(&raw).into_owned()
            }
        });
        self.path = if above.is_empty() { key.clone() } else { format!("{above}.{key}") };
        Ok(Some(key))
    }

    /// Reads a value outside of messages into `fields`, which is the level `above` of its record.
    fn field(
        &mut self,
        fields: &mut Content,
        key: String,
        above: usize,
    ) -> Result<(), SurveyError> {
        // The earlier value of a repeated key moves further down.
        let levels_max = value::DEPTH_MAX - above - value::DUPLICATE_LEVELS;
        if let Some(earlier) = fields.get_mut(&key).filter(|v| value::levels(v) > levels_max) {
            let (offset, reason) = (self.scan.offset, value::too_deep(levels_max));
            let mut writer = value::JsonWriter::default();
            writer.value(earlier);
            *earlier = value::unreadable(&writer.text, &reason, offset);
            self.out.unread.push(Unread { path: self.path.clone(), offset, reason, kept: true });
        }
        let item = read_item(&mut self.scan, &mut self.out.notes, above, || self.path.clone())?;
        self.outside_bytes += item.bytes.min(ELEMENT_BYTES_MAX as u64);
        if self.outside_bytes > OUTSIDE_BYTES_MAX {
            let what = format!("more than {} MiB outside of messages", OUTSIDE_BYTES_MAX >> 20);
            return Err(SurveyError::TooLarge(format!("{what}, reached in {}", self.path)));
        }
        self.out.unread.extend(item.unread);
        self.out.unread.truncate(NAMED_MAX);
        value::insert(fields, key, item.message, &mut self.out.notes);
        Ok(())
    }

    /// Reads the object `chats` or `left_chats`.
    fn list(&mut self, list: &'static str, fields: &mut Content) -> Result<(), SurveyError> {
        self.scan.expect(b'{', "'{'")?;
        while let Some(key) = self.next_key(list)? {
            match (key.as_str(), self.scan.peek()?) {
                ("list", _) if fields.contains_key("list") => return Err(self.twice("list")),
                ("list", Some(b'[')) => {
                    fields.insert(key, json!({CHATS: list}));
                    self.chats(list)?;
                }
                _ => self.field(fields, key, 2)?,
            }
        }
        Ok(())
    }

    fn chats(&mut self, list: &'static str) -> Result<(), SurveyError> {
        self.scan.expect(b'[', "'['")?;
        let before = self.out.chats.len();
        while self.scan.more(b']')? {
            if self.out.chats.len() >= CHATS_MAX {
                return Err(SurveyError::TooLarge(format!("more than {CHATS_MAX} chats")));
            }
            let index = self.out.chats.len() - before;
            let mut chat = SourceChat { list, index, ..SourceChat::default() };
            let result = self.chat(&format!("{list}.list[{index}]"), &mut chat);
            self.out.chats.push(chat);
            result?;
        }
        Ok(())
    }

    fn chat(&mut self, path: &str, chat: &mut SourceChat) -> Result<(), SurveyError> {
        path.clone_into(&mut self.path);
        if self.scan.peek()? != Some(b'{') {
            return self.field(&mut chat.fields, value::VALUE.into(), 1);
        }
        self.scan.expect(b'{', "'{'")?;
        while let Some(key) = self.next_key(path)? {
            match (key.as_str(), self.scan.peek()?) {
                ("messages", Some(b'[')) => self.messages(chat.fields.len(), &mut chat.messages)?,
                _ => self.field(&mut chat.fields, key, 1)?,
            }
        }
        Ok(())
    }

    fn messages(&mut self, position: usize, span: &mut Option<Span>) -> Result<(), SurveyError> {
        if span.is_some() {
            return Err(self.twice("messages"));
        }
        self.scan.expect(b'[', "'['")?;
        let (offset, encoding) = (self.scan.offset, self.scan.encoding());
        let span = span.insert(Span { offset, count: 0, position, encoding });
        let mut count = || {
            while self.scan.more(b']')? {
                self.scan.element(0)?;
                span.count += 1;
            }
            Ok(())
        };
        let result = count();
        self.path += &format!("[{}]", span.count);
        result
    }

    fn twice(&self, key: &str) -> SurveyError {
        let at = self.scan.offset;
        SurveyError::NotAnExport(format!("\"{key}\" occurs twice in one object, at byte {at}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(text: &str) -> Survey {
        survey(text.as_bytes()).unwrap()
    }

    #[test]
    fn a_full_export_in_any_order() {
        let s = look(
            r#"{"left_chats":{"list":[{"messages":[],"id":3}]},"contacts":{"list":[1]},
               "chats":{"about":"x","list":[{"id":1,"messages":[{"id":1},{"id":2}],"name":"n"},{"id":2},7]}}"#,
        );
        assert_eq!(s.ending, Ending::Whole);
        assert_eq!(
            Value::Object(s.root.clone()),
            json!({"left_chats": {"list": {CHATS: "left_chats"}}, "contacts": {"list": [1]},
                   "chats": {"about": "x", "list": {CHATS: "chats"}}})
        );
        let seen: Vec<_> = s
            .chats
            .iter()
            .map(|c| (c.list, c.index, c.messages.map(|m| (m.count, m.position))))
            .collect();
        assert_eq!(
            seen,
            [
                ("left_chats", 0, Some((0, 0))),
                ("chats", 0, Some((2, 1))),
                ("chats", 1, None),
                ("chats", 2, None)
            ]
        );
        assert_eq!(Value::Object(s.chats[1].fields.clone()), json!({"id": 1, "name": "n"}));
        assert_eq!(s.chats[3].fields[value::VALUE], 7);
    }

    #[test]
    fn a_single_chat_with_keys_on_both_sides() {
        let s = look("\u{feff}{\"name\":\"n\",\"messages\":[1,2,3],\"id\":9}");
        assert!(s.single && s.root.is_empty());
        assert_eq!(Value::Object(s.chats[0].fields.clone()), json!({"name": "n", "id": 9}));
        assert_eq!(s.messages(), 3);
    }

    #[test]
    fn cut_and_damaged_files_keep_what_stands_before() {
        let whole = r#"{"about":"","chats":{"list":[{"id":1,"messages":[{"id":1},{"id":2}]},{"id":2,"messages":[{"id":3}]}]}}"#;
        for cut in 1..whole.len() {
            match survey(&whole.as_bytes()[..cut]) {
                Ok(s) => assert!(
                    matches!(s.ending, Ending::Cut { offset, .. } if offset == cut as u64),
                    "{cut}: {:?}",
                    s.ending
                ),
                Err(e) => assert!(matches!(e, SurveyError::NotJson(_)) && cut < 12, "{cut}: {e}"),
            }
        }
        let cut = look(&whole[..whole.len() - 8]);
        assert_eq!(cut.messages(), 2);
        assert_eq!(
            cut.ending,
            Ending::Cut {
                offset: whole.len() as u64 - 8,
                path: "chats.list[1].messages[0]".into()
            }
        );
        let damaged = look(r#"{"about":"","chats":{"list":[{"messages":[{"id":1} {"id":2}]}]}}"#);
        assert_eq!(damaged.messages(), 1);
        assert!(matches!(damaged.ending, Ending::Damaged { .. }), "{:?}", damaged.ending);
        assert!(matches!(look("{\"about\":\"\"} x").ending, Ending::Damaged { .. }));
    }

    #[test]
    fn other_files_are_refused_with_a_reason() {
        for (text, says) in [
            ("", "ends at byte 0"),
            ("<html>", "at byte 0"),
            ("[1]", "found '['"),
            ("{}", "none of the keys"),
            ("{\"a\":1}", "none of the keys"),
            ("{\"messages\":[],\"chats\":{\"list\":[{}]}}", "both"),
            ("{\"chats\":{\"list\":[],\"list\":[]}}", "twice"),
            ("{\"messages\":[],\"messages\":[]}", "twice"),
        ] {
            let e = survey(text.as_bytes()).unwrap_err().to_string();
            assert!(e.contains(says), "{text}: {e}");
        }
    }

    #[test]
    fn an_unreadable_field_is_named_and_its_bytes_kept() {
        let s = look(r#"{"about":"\q","chats":{"list":[]}}"#);
        assert_eq!(s.unread.len(), 1);
        assert_eq!(
            (s.unread[0].path.as_str(), s.unread[0].offset, s.unread[0].kept),
            ("about", 9, true)
        );
        assert!(s.root["about"].get(value::UNREADABLE).is_some());
    }
}
