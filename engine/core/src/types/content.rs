//! The convention for the content of messages and profiles (`docs/content.md`).
//!
//! Content is a JSON object in the format of Telegram Desktop's export. [`Reading`] is what a person
//! sees of a message. [`ContentView`] borrows single fields, and returns `None` for unexpected shapes.
//! [`SearchFields`] reads a few fields straight from the JSON text.

mod reading;
mod wording;

pub use reading::{Imported, Media, Reading, Reply, Span, clean};

use super::{AccountId, BlobId, ChatId};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Key of a profile's title.
pub const TITLE: &str = "name";
/// Key of the id of the message that a message answers.
pub const REPLY_TO: &str = "reply_to_message_id";
/// Key of the object that maps fields with a path to the ids of uploaded objects.
pub const FILES: &str = "quorate:files";
/// Key of a [`Report`].
pub const REPORT: &str = "quorate:report";
/// Key of the `chat` and `message` from which a command was forwarded to a bot.
pub const COMMAND: &str = "quorate:command";
/// Prefix of the keys that Quorate adds to Telegram's format.
pub const RESERVED_PREFIX: &str = "quorate:";
/// Prefix of an account's id in `forwarded_from_id`.
const ACCOUNT_PREFIX: &str = "account";
/// Fields that describe a message's place in its own chat.
const NOT_FORWARDED: [&str; 12] = [
    "id",
    "date",
    "date_unixtime",
    "edited",
    "edited_unixtime",
    "from",
    "from_id",
    "actor",
    "actor_id",
    "reactions",
    REPLY_TO,
    "reply_to_peer_id",
];

/// What a reporter says about the message that they forward to moderators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The chat of the reported message.
    pub chat: ChatId,
    /// Its id.
    pub message: u64,
    /// The account that wrote it.
    pub account: AccountId,
    /// Why it is reported.
    pub reason: String,
}

/// Makes the profile of a chat.
pub fn profile(title: &str) -> Map<String, Value> {
    Map::from_iter([(TITLE.to_owned(), title.into())])
}

/// Makes a message with unformatted text.
pub fn text_message(text: &str) -> Map<String, Value> {
    let mut content = Map::from_iter([("type".to_owned(), "message".into())]);
    set_text(&mut content, text);
    content
}

/// Replaces a message's text and its formatting.
pub fn set_text(content: &mut Map<String, Value>, text: &str) {
    content.insert("text".into(), text.into());
    content.insert("text_entities".into(), json!([{"type": "plain", "text": text}]));
}

/// Makes the forwarded copy of a message that `account` wrote at `sent_ms`, without [`FILES`].
///
/// A message that was forwarded before keeps its first origin.
pub fn forwarded(
    original: &Map<String, Value>,
    account: &AccountId,
    sent_ms: u64,
) -> Map<String, Value> {
    let (view, mut copy) = (ContentView::new(original), original.clone());
    copy.retain(|key, _| !key.starts_with(RESERVED_PREFIX) && !NOT_FORWARDED.contains(&&**key));
    if view.forwarded_from().is_none() {
        let (name, id) = match view.sender() {
            None if !view.has_nameless_sender() => {
                (Some(format!("account {account}")), Some(format!("{ACCOUNT_PREFIX}{account}")))
            }
            // The forwarder saw only the name, and must not vouch for an account behind it.
            name => {
                let id = view.sender_id().filter(|id| !id.starts_with(ACCOUNT_PREFIX));
                (name.map(str::to_owned), id)
            }
        };
        let seconds = view.original_ms().unwrap_or(sent_ms) / 1_000;
        copy.insert("forwarded_from".into(), json!(name));
        copy.insert("forwarded_from_id".into(), json!(id));
        copy.insert("forwarded_date_unixtime".into(), seconds.to_string().into());
    }
    copy
}

/// Single fields of a message or a profile.
#[derive(Clone, Copy, Debug)]
pub struct ContentView<'a> {
    raw: &'a Map<String, Value>,
}

impl<'a> ContentView<'a> {
    pub fn new(raw: &'a Map<String, Value>) -> Self {
        Self { raw }
    }
    fn str(&self, key: &str) -> Option<&'a str> {
        self.raw.get(key).and_then(Value::as_str)
    }

    /// Returns a profile's title.
    pub fn title(&self) -> Option<&'a str> {
        self.str(TITLE)
    }
    /// Returns an imported message's own date in Unix milliseconds. It is only a claim.
    fn original_ms(&self) -> Option<u64> {
        original_ms(self.str("date_unixtime"), || self.str("date").map(Cow::Borrowed))
    }
    /// Returns the name of an imported message's own sender. It is only a claim.
    pub fn sender(&self) -> Option<&'a str> {
        self.str("from").or_else(|| self.str("actor"))
    }
    /// Whether the imported sender is null, as Telegram exports a deleted account.
    fn has_nameless_sender(&self) -> bool {
        let is_null = |key: &str| self.raw.get(key).is_some_and(Value::is_null);
        self.sender().is_none() && (is_null("from") || is_null("actor"))
    }
    /// Returns the sender's id. A bare number in old exports becomes `user…`.
    fn sender_id(&self) -> Option<String> {
        match self.raw.get("from_id").or_else(|| self.raw.get("actor_id"))? {
            Value::String(id) => Some(id.clone()),
            Value::Number(id) => Some(format!("user{id}")),
            _ => None,
        }
    }
    /// Returns a forwarded message's author, or `Some(None)` if the author is unknown.
    fn forwarded_from(&self) -> Option<Option<&'a str>> {
        self.raw.get("forwarded_from").filter(|v| v.is_string() || v.is_null()).map(Value::as_str)
    }
    /// Returns the account that a forwarded message names as its author. It is only a claim.
    pub fn forwarded_account(&self) -> Option<AccountId> {
        self.str("forwarded_from_id")?.strip_prefix(ACCOUNT_PREFIX)?.parse().ok()
    }
    /// Returns the report, if the message is one. It is only a claim.
    pub fn report(&self) -> Option<Report> {
        Report::deserialize(self.raw.get(REPORT)?).ok()
    }

    /// Returns the text without formatting.
    pub fn text(&self) -> String {
        self.raw.get("text").map(reading::plain_text).unwrap_or_default()
    }
    /// Returns the uploaded objects, each with the field that has its path.
    pub fn files(&self) -> impl Iterator<Item = (&'a str, BlobId)> + use<'a> {
        let files = self.raw.get(FILES).and_then(Value::as_object).into_iter().flatten();
        files.filter_map(|(field, id)| Some((field.as_str(), id.as_str()?.parse().ok()?)))
    }
}

/// Returns the ids of [`ContentView::files`] straight from the JSON text.
pub fn named_files(json: &[u8]) -> BTreeSet<BlobId> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow, rename = "quorate:files")]
        files: BTreeMap<Cow<'a, str>, &'a RawValue>,
    }
    // Most messages have no file, and need no parser. Some encoders escape the colon.
    let fields =
        memchr::memmem::find(json, b"\"quorate").and_then(|_| serde_json::from_slice(json).ok());
    let ids = fields.into_iter().flat_map(|fields: Fields<'_>| fields.files.into_values());
    ids.filter_map(|id| raw_string(Some(id))?.parse().ok()).collect()
}

/// The fields that a search needs, with the same values as in [`ContentView`].
///
/// Strings are borrowed from the JSON, unless they have escapes or formatting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchFields<'a> {
    /// The text without formatting.
    pub text: Cow<'a, str>,
    /// The texts of what is attached: a file's name, a song, a place, a contact or a list.
    pub attached: Vec<Cow<'a, str>>,
    /// The name of an imported message's own sender. It is empty for a nameless one.
    pub sender: Option<Cow<'a, str>>,
    /// An imported message's own date, in Unix milliseconds.
    pub original_ms: Option<u64>,
}

impl<'a> SearchFields<'a> {
    /// Reads the fields without building the object. A field of another shape is absent.
    pub fn parse(json: &'a [u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            text: Option<&'a RawValue>,
            file_name: Option<&'a RawValue>,
            performer: Option<&'a RawValue>,
            title: Option<&'a RawValue>,
            place_name: Option<&'a RawValue>,
            address: Option<&'a RawValue>,
            contact_information: Option<&'a RawValue>,
            poll: Option<&'a RawValue>,
            todo_list: Option<&'a RawValue>,
            #[serde(default, borrow, deserialize_with = "raw_with_null")]
            from: Option<&'a RawValue>,
            #[serde(default, borrow, deserialize_with = "raw_with_null")]
            actor: Option<&'a RawValue>,
            date: Option<&'a RawValue>,
            date_unixtime: Option<&'a RawValue>,
        }
        // One check of the whole text is faster than one for each key and value.
        let json = std::str::from_utf8(json).unwrap_or_default();
        let fields: Fields<'a> = serde_json::from_str(json).unwrap_or_default();
        let names =
            [fields.file_name, fields.performer, fields.title, fields.place_name, fields.address];
        let objects = [fields.contact_information, fields.poll, fields.todo_list];
        let inner = objects.into_iter().flatten().flat_map(raw_inner_texts);
        let unix = raw_string(fields.date_unixtime);
        let name = raw_string(fields.from).or_else(|| raw_string(fields.actor));
        let has_null = [fields.from, fields.actor].into_iter().flatten().any(|v| v.get() == "null");
        Self {
            text: raw_text(fields.text).unwrap_or_default(),
            attached: names.into_iter().filter_map(raw_string).chain(inner).collect(),
            sender: name.or(has_null.then_some(Cow::Borrowed(""))),
            original_ms: original_ms(unix.as_deref(), || raw_string(fields.date)),
        }
    }

    /// Returns all that a search compares: the attached texts in brackets, and then the text.
    pub fn searched_text(&self) -> Cow<'_, str> {
        match self.attached.is_empty() {
            true => Cow::Borrowed(&self.text),
            false => format!("[{}] {}", self.attached.join(" | "), self.text).into(),
        }
    }
}

/// Keeps a null, which a plain `Option` would read as an absent field.
fn raw_with_null<'de, D: Deserializer<'de>>(json: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&'de RawValue as Deserialize<'de>>::deserialize(json).map(Some)
}

fn raw_string(value: Option<&RawValue>) -> Option<Cow<'_, str>> {
    let json = value?.get();
    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    match inner.contains('\\') {
        true => serde_json::from_str(json).ok().map(Cow::Owned),
        false => Some(Cow::Borrowed(inner)),
    }
}

fn raw_spans(value: Option<&RawValue>) -> Option<Vec<&RawValue>> {
    serde_json::from_str(value?.get()).ok().filter(|spans: &Vec<&RawValue>| !spans.is_empty())
}

/// Returns a string, or a list of strings and spans, without formatting.
fn raw_text(value: Option<&RawValue>) -> Option<Cow<'_, str>> {
    raw_string(value).or_else(|| {
        let texts = raw_spans(value)?.into_iter().filter_map(|span| raw_string(text_field(span)));
        Some(texts.collect::<String>().into())
    })
}

/// Returns an object's `text`, or any other value itself.
fn text_field(item: &RawValue) -> Option<&RawValue> {
    #[derive(Deserialize)]
    struct Item<'a> {
        #[serde(borrow)]
        text: Option<&'a RawValue>,
    }
    match item.get().starts_with('{') {
        true => serde_json::from_str::<Item<'_>>(item.get()).ok()?.text,
        false => Some(item),
    }
}

/// Returns a contact's names, or the heading and items of a poll or a to-do list.
fn raw_inner_texts(object: &RawValue) -> Vec<Cow<'_, str>> {
    #[derive(Default, Deserialize)]
    struct Inner<'a> {
        #[serde(borrow, alias = "title")]
        question: Option<&'a RawValue>,
        first_name: Option<&'a RawValue>,
        last_name: Option<&'a RawValue>,
        answers: Option<&'a RawValue>,
    }
    let inner: Inner<'_> = serde_json::from_str(object.get()).unwrap_or_default();
    let items = raw_spans(inner.answers).into_iter().flatten().map(text_field);
    let names = [inner.question, inner.first_name, inner.last_name];
    names.into_iter().chain(items).filter_map(raw_text).collect()
}

/// Old exports have only `date`, a local time without a zone. It is taken as UTC.
fn original_ms<'a>(unix: Option<&str>, date: impl FnOnce() -> Option<Cow<'a, str>>) -> Option<u64> {
    let unix = unix.filter(|text| text.len() <= 12 && !text.starts_with('+'));
    let unix = unix.and_then(|text| text.parse::<u64>().ok());
    Some(unix.or_else(|| unix_seconds(&date()?))? * 1_000)
}

/// Parses a time such as `2005-06-27T12:00:00`.
fn unix_seconds(date: &str) -> Option<u64> {
    let shape = date.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    if !shape.eq(*b"0000-00-00T00:00:00") {
        return None;
    }
    let mut parts = date.split(['-', 'T', ':']);
    let mut next =
        |min: u64, max: u64| parts.next()?.parse::<u64>().ok().filter(|n| (min..=max).contains(n));
    let (year, month, day) = (next(1970, 9999)?, next(1, 12)?, next(1, 31)?);
    let seconds = next(0, 23)? * 3_600 + next(0, 59)? * 60 + next(0, 59)?;
    // In a year that begins in March, the leap day comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    const DAYS_UNTIL_1970: u64 = 719_469;
    Some((days - DAYS_UNTIL_1970) * 86_400 + seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(value: Value) -> Map<String, Value> {
        value.as_object().cloned().unwrap()
    }

    #[test]
    fn search_fields_equal_those_of_the_view() {
        let shapes = [
            json!(null),
            json!(7),
            json!(""),
            json!("1119873600"),
            json!("2004-02-29T23:59:59"),
            json!("é\"\n\\"),
            json!([]),
            json!(["a\t", {"text": "b"}, {"text": 1}, ["c"], {}, 4]),
            json!({"text": "d"}),
        ];
        for (a, b) in shapes.iter().flat_map(|a| shapes.iter().map(move |b| (a, b))) {
            let raw = map(json!({
                "text": a, "from": a, "date_unixtime": a, "file_name": a, "other": {"text": "e"},
                "text_entities": b, "actor": b, "date": b,
            }));
            let (view, json) = (ContentView::new(&raw), serde_json::to_vec(&raw).unwrap());
            let expected = SearchFields {
                text: view.text().into(),
                attached: Vec::from_iter(a.as_str().map(Cow::from)),
                sender: view.sender().or(view.has_nameless_sender().then_some("")).map(Cow::from),
                original_ms: view.original_ms(),
            };
            assert_eq!(SearchFields::parse(&json), expected, "{raw:?}");
        }
        assert!(matches!(SearchFields::parse(br#"{"text":"a"}"#).text, Cow::Borrowed("a")));
        assert_eq!(SearchFields::parse(br#"{"from": null}"#).sender.as_deref(), Some(""));
        assert_eq!(SearchFields::parse(b"{}").sender, None);
        assert_eq!(SearchFields::parse(b"{\"text\":"), SearchFields::default());
    }

    #[test]
    fn the_named_files_are_those_of_the_view() {
        let id = BlobId([7; 16]);
        for files in [json!({"a": id, "b": id, "c": 7, "d": "e"}), json!([id]), json!(null)] {
            let raw =
                map(json!({"text": FILES, FILES: files, "other": {FILES: {"a": BlobId([8; 16])}}}));
            let expected = BTreeSet::from_iter(ContentView::new(&raw).files().map(|(_, id)| id));
            let json = serde_json::to_string(&raw).unwrap();
            assert_eq!(named_files(json.as_bytes()), expected);
            assert_eq!(
                named_files(json.replace("quorate:", "quorate\\u003a").as_bytes()),
                expected
            );
        }
    }

    #[test]
    fn a_search_sees_the_texts_of_attachments() {
        let answers = json!([{"text": "b", "voters": 1}, 7, {"text": [{"text": "c"}]}]);
        for content in [
            json!({"poll": {"question": ["a"], "answers": answers}}),
            json!({"title": "a", "contact_information": {"first_name": "b", "last_name": "c"}}),
            json!({"todo_list": {"title": "a", "answers": answers}}),
            json!({"file_name": "a", "performer": "b", "title": "c", "poll": 7}),
            json!({"title": "a", "place_name": "b", "address": "c"}),
        ] {
            let json = content.to_string();
            assert_eq!(SearchFields::parse(json.as_bytes()).attached, ["a", "b", "c"], "{json}");
        }
    }

    #[test]
    fn a_forwarded_copy_names_its_first_origin_and_nothing_of_its_chat() {
        let (anna, boris) = (AccountId([1; 32]), AccountId([2; 32]));
        let original = map(json!({"text": "t", REPLY_TO: 1, REPORT: {}, FILES: {"file": "f"}}));
        let copy = forwarded(&original, &anna, 5_000);
        let expected = json!({
            "text": "t", "forwarded_from": format!("account {anna}"),
            "forwarded_from_id": format!("account{anna}"), "forwarded_date_unixtime": "5",
        });
        assert_eq!(copy, map(expected));
        assert_eq!(ContentView::new(&copy).forwarded_account(), Some(anna));
        assert_eq!(forwarded(&copy, &boris, 9_000), copy);
        let imported = map(json!({"from": "mez", "from_id": "user1", "date_unixtime": "3"}));
        let expected = json!({
            "forwarded_from": "mez", "forwarded_from_id": "user1", "forwarded_date_unixtime": "3",
        });
        assert_eq!(forwarded(&imported, &anna, 5_000), map(expected));
        let forged = map(json!({"from": "mez", "from_id": format!("account{boris}")}));
        assert_eq!(ContentView::new(&forwarded(&forged, &anna, 0)).forwarded_account(), None);
        let nameless = map(json!({"from": null, "from_id": "user1", "date_unixtime": "3"}));
        let copy = forwarded(&nameless, &anna, 5_000);
        let view = ContentView::new(&copy);
        assert_eq!((view.forwarded_from(), view.forwarded_account()), (Some(None), None));
    }

    #[test]
    fn dates_without_a_zone_are_utc() {
        assert_eq!(unix_seconds("1970-01-01T00:00:00"), Some(0));
        assert_eq!(unix_seconds("2000-02-29T12:34:56"), Some(951_827_696));
        assert_eq!(unix_seconds("2005-06-27T12:00:00"), Some(1_119_873_600));
        for bad in ["", "2005-06-27", "1969-12-31T23:59:59", "2005-13-01T00:00:00"] {
            assert_eq!(unix_seconds(bad), None, "{bad}");
        }
    }
}
