//! The convention for the content of messages and profiles (`docs/content.md`).
//!
//! Content is a JSON object in the format of Telegram Desktop's export. [`ContentView`] only
//! borrows it, so unknown fields are preserved. Accessors return `None` for unexpected shapes.
//! [`SearchFields`] reads a few fields straight from the JSON text.

use super::{AccountId, BlobId, ChatId};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::borrow::Cow;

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind<'a> {
    Message,
    /// An event in the chat, such as a member joining.
    Service,
    /// The exporter did not understand it.
    Unsupported,
    /// A kind this build does not know, or none.
    Other(Option<&'a str>),
}

/// A span of text with one formatting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entity<'a> {
    /// `plain`, `bold`, `text_link`, or any other type.
    pub kind: &'a str,
    pub text: &'a str,
    /// The raw object, for `href`, `language`, `user_id`, `document_id`, `collapsed` and newer ones.
    pub raw: Option<&'a Map<String, Value>>,
}

/// What a message carries besides text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaKind<'a> {
    Photo,
    File,
    /// `sticker`, `video_message`, `voice_message`, `animation`, `video_file`, `audio_file`, or newer.
    Typed(&'a str),
    Contact,
    Location,
    Poll,
    Game,
    Invoice,
    TodoList,
    Giveaway,
}

/// A media file's metadata. The file itself is not part of the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MediaFile<'a> {
    /// Path in the export, or the exporter's notice in brackets.
    pub path: &'a str,
    /// False when `path` is a notice that the file was not exported.
    pub exported: bool,
    pub name: Option<&'a str>,
    pub size: Option<u64>,
    pub mime: Option<&'a str>,
    pub width: Option<u64>,
    pub height: Option<u64>,
    pub duration_seconds: Option<u64>,
    pub thumbnail: Option<&'a str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reaction<'a> {
    /// `emoji`, `custom_emoji`, `paid`, or newer.
    pub kind: &'a str,
    pub count: u64,
    /// The emoji, or the custom emoji's document id.
    pub what: Option<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Poll<'a> {
    pub question: &'a str,
    pub closed: bool,
    pub total_voters: u64,
    /// Text and votes of each answer.
    pub answers: Vec<(&'a str, u64)>,
}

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
    fn num(&self, key: &str) -> Option<u64> {
        self.raw.get(key).and_then(Value::as_u64)
    }

    pub fn kind(&self) -> Kind<'a> {
        match self.str("type") {
            Some("message") => Kind::Message,
            Some("service") => Kind::Service,
            Some("unsupported") => Kind::Unsupported,
            other => Kind::Other(other),
        }
    }
    /// Returns a profile's title.
    pub fn title(&self) -> Option<&'a str> {
        self.str(TITLE)
    }
    /// Returns an imported message's own date in Unix milliseconds. It is only a claim.
    pub fn original_ms(&self) -> Option<u64> {
        original_ms(self.str("date_unixtime"), || self.str("date").map(Cow::Borrowed))
    }
    /// Returns the name of an imported message's own sender. It is only a claim.
    pub fn sender(&self) -> Option<&'a str> {
        self.str("from").or_else(|| self.str("actor"))
    }
    /// Whether the imported sender is null, as Telegram exports a deleted account.
    pub fn has_nameless_sender(&self) -> bool {
        let is_null = |key: &str| self.raw.get(key).is_some_and(Value::is_null);
        self.sender().is_none() && (is_null("from") || is_null("actor"))
    }
    /// Returns the sender's id. A bare number in old exports becomes `user…`.
    pub fn sender_id(&self) -> Option<String> {
        match self.raw.get("from_id").or_else(|| self.raw.get("actor_id"))? {
            Value::String(id) => Some(id.clone()),
            Value::Number(id) => Some(format!("user{id}")),
            _ => None,
        }
    }
    pub fn reply_to(&self) -> Option<i64> {
        self.raw.get(REPLY_TO).and_then(Value::as_i64)
    }
    /// Returns a forwarded message's author, or `Some(None)` if the author is unknown.
    pub fn forwarded_from(&self) -> Option<Option<&'a str>> {
        self.raw.get("forwarded_from").map(Value::as_str)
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
        match self.raw.get("text") {
            Some(Value::String(text)) => text.clone(),
            _ => self.entities().iter().map(|e| e.text).collect(),
        }
    }
    /// The text in runs: from `text_entities`, else from `text` in either of its shapes.
    pub fn entities(&self) -> Vec<Entity<'a>> {
        let runs = |list: &'a Vec<Value>| list.iter().filter_map(entity).collect::<Vec<_>>();
        let plain = |text: &'a str| Entity { kind: "plain", text, raw: None };
        match (self.raw.get("text_entities"), self.raw.get("text")) {
            (Some(Value::Array(list)), _) if !list.is_empty() => runs(list),
            (_, Some(Value::Array(list))) => runs(list),
            (_, Some(Value::String(text))) if !text.is_empty() => vec![plain(text)],
            _ => Vec::new(),
        }
    }

    /// A service message's action. A custom one has `information_text` and no action.
    pub fn action(&self) -> Option<&'a str> {
        self.str("action")
    }
    pub fn media_kind(&self) -> Option<MediaKind<'a>> {
        let has = |key: &str| self.raw.contains_key(key);
        Some(match () {
            () if has("media_type") => MediaKind::Typed(self.str("media_type")?),
            () if has("photo") && self.kind() != Kind::Service => MediaKind::Photo,
            () if has("file") => MediaKind::File,
            () if has("contact_information") => MediaKind::Contact,
            () if has("location_information") || has("place_name") => MediaKind::Location,
            () if has("poll") => MediaKind::Poll,
            () if has("game_title") => MediaKind::Game,
            () if has("invoice_information") => MediaKind::Invoice,
            () if has("todo_list") => MediaKind::TodoList,
            () if has("giveaway_information") || has("giveaway_results") => MediaKind::Giveaway,
            () => return None,
        })
    }
    pub fn media_file(&self) -> Option<MediaFile<'a>> {
        let photo = self.str("photo");
        let path = photo.or_else(|| self.str("file"))?;
        Some(MediaFile {
            path,
            exported: !path.is_empty() && !path.starts_with('('),
            name: self.str("file_name"),
            size: self.num(if photo.is_some() { "photo_file_size" } else { "file_size" }),
            mime: self.str("mime_type"),
            width: self.num("width"),
            height: self.num("height"),
            duration_seconds: self.num("duration_seconds"),
            thumbnail: self.str("thumbnail"),
        })
    }
    /// Returns the uploaded objects, each with the field that has its path.
    pub fn files(&self) -> impl Iterator<Item = (&'a str, BlobId)> + use<'a> {
        let files = self.raw.get(FILES).and_then(Value::as_object).into_iter().flatten();
        files.filter_map(|(field, id)| Some((field.as_str(), id.as_str()?.parse().ok()?)))
    }
    pub fn reactions(&self) -> Vec<Reaction<'a>> {
        let list = self.raw.get("reactions").and_then(Value::as_array);
        let one = |r: &'a Value| {
            Some(Reaction {
                kind: r.get("type")?.as_str()?,
                count: r.get("count").and_then(Value::as_u64).unwrap_or(0),
                what: r.get("emoji").or_else(|| r.get("document_id")).and_then(Value::as_str),
            })
        };
        list.into_iter().flatten().filter_map(one).collect()
    }
    pub fn poll(&self) -> Option<Poll<'a>> {
        let poll = self.raw.get("poll")?.as_object()?;
        let number = |v: Option<&Value>| v.and_then(Value::as_u64).unwrap_or(0);
        let answers = poll.get("answers").and_then(Value::as_array);
        let answer = |a: &'a Value| Some((a.get("text")?.as_str()?, number(a.get("voters"))));
        Some(Poll {
            question: poll.get("question").and_then(Value::as_str).unwrap_or(""),
            closed: poll.get("closed").and_then(Value::as_bool).unwrap_or(false),
            total_voters: number(poll.get("total_voters")),
            answers: answers.into_iter().flatten().filter_map(answer).collect(),
        })
    }
    /// Latitude and longitude.
    pub fn location(&self) -> Option<(f64, f64)> {
        let place = self.raw.get("location_information")?;
        Some((place.get("latitude")?.as_f64()?, place.get("longitude")?.as_f64()?))
    }

    /// Returns one line for a list of messages.
    pub fn summary(&self) -> String {
        let text = self.text().replace('\n', " ");
        let about = match (self.kind(), self.media_kind()) {
            (Kind::Service, _) => self.action().or_else(|| self.str("information_text")),
            (Kind::Unsupported, _) => Some("unsupported"),
            (_, Some(MediaKind::Typed(kind))) => Some(kind),
            (_, Some(MediaKind::Photo)) => Some("photo"),
            (_, Some(MediaKind::File)) => Some("file"),
            (_, Some(MediaKind::Contact)) => Some("contact"),
            (_, Some(MediaKind::Location)) => Some("location"),
            (_, Some(MediaKind::Poll)) => Some("poll"),
            (_, Some(MediaKind::Game)) => Some("game"),
            (_, Some(MediaKind::Invoice)) => Some("invoice"),
            (_, Some(MediaKind::TodoList)) => Some("to-do list"),
            (_, Some(MediaKind::Giveaway)) => Some("giveaway"),
            (_, None) => None,
        };
        match (about, text.is_empty()) {
            (Some(about), true) => format!("[{about}]"),
            (Some(about), false) => format!("[{about}] {text}"),
            (None, _) => text,
        }
    }
}

fn entity(value: &Value) -> Option<Entity<'_>> {
    match value {
        Value::String(text) => Some(Entity { kind: "plain", text, raw: None }),
        Value::Object(raw) => Some(Entity {
            kind: raw.get("type").and_then(Value::as_str).unwrap_or("unknown"),
            text: raw.get("text").and_then(Value::as_str).unwrap_or(""),
            raw: Some(raw),
        }),
        _ => None,
    }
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
            text_entities: Option<&'a RawValue>,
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
        let formatted = || {
            let spans = raw_spans(fields.text_entities).or_else(|| raw_spans(fields.text));
            spans.into_iter().flatten().filter_map(raw_span_text).collect::<String>().into()
        };
        let unix = raw_string(fields.date_unixtime);
        let name = raw_string(fields.from).or_else(|| raw_string(fields.actor));
        let has_null = [fields.from, fields.actor].into_iter().flatten().any(|v| v.get() == "null");
        Self {
            text: raw_string(fields.text).unwrap_or_else(formatted),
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

fn raw_span_text(span: &RawValue) -> Option<Cow<'_, str>> {
    #[derive(Deserialize)]
    struct Span<'a> {
        #[serde(borrow)]
        text: Option<&'a RawValue>,
    }
    match span.get().starts_with('{') {
        true => raw_string(serde_json::from_str::<Span<'_>>(span.get()).ok()?.text),
        false => raw_string(Some(span)),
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
    let items = raw_spans(inner.answers).into_iter().flatten().filter_map(raw_span_text);
    let names = [inner.question, inner.first_name, inner.last_name];
    names.into_iter().filter_map(raw_string).chain(items).collect()
}

/// Old exports have only `date`, a local time without a zone. It is taken as UTC.
fn original_ms<'a>(unix: Option<&str>, date: impl FnOnce() -> Option<Cow<'a, str>>) -> Option<u64> {
    let seconds: u64 =
        unix.and_then(|text| text.parse().ok()).or_else(|| unix_seconds(&date()?))?;
    seconds.checked_mul(1_000)
}

/// Parses a time such as `2005-06-27T12:00:00`.
fn unix_seconds(date: &str) -> Option<u64> {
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
    fn text_in_all_its_shapes() {
        let bold = json!({"type": "bold", "text": "b"});
        for (raw, text, runs) in [
            (json!({"text": "a"}), "a", 1),
            (json!({"text": ["a", bold]}), "ab", 2),
            (
                json!({"text": ["a", bold], "text_entities": [{"type": "plain", "text": "a"}, bold]}),
                "ab",
                2,
            ),
            (json!({"text": ""}), "", 0),
            (json!({"text": null}), "", 0),
            (json!({}), "", 0),
        ] {
            let raw = map(raw);
            let view = ContentView::new(&raw);
            assert_eq!((view.text().as_str(), view.entities().len()), (text, runs), "{raw:?}");
        }
    }

    #[test]
    fn replies_forwards_media_reactions_polls() {
        let raw = map(json!({
            "type": "message", "from": "A", "from_id": 77, "date_unixtime": "1739349468",
            "reply_to_message_id": -5, "forwarded_from": null, "media_type": "voice_message",
            "file": "(File not included. Change data exporting settings to download.)", "file_size": 9,
            "duration_seconds": 3, "text": "t\nu",
            "reactions": [{"type": "emoji", "count": 2, "emoji": "x"}, {"count": 1}, {"type": "custom_emoji", "document_id": "12"}],
            "poll": {"question": "q", "answers": [{"text": "y", "voters": 1}, 7]},
            "location_information": {"latitude": 1.5, "longitude": -2}
        }));
        let v = ContentView::new(&raw);
        assert_eq!(
            (v.kind(), v.sender(), v.sender_id().as_deref()),
            (Kind::Message, Some("A"), Some("user77"))
        );
        assert_eq!(
            (v.original_ms(), v.reply_to(), v.forwarded_from()),
            (Some(1_739_349_468_000), Some(-5), Some(None))
        );
        let file = v.media_file().unwrap();
        assert_eq!((file.exported, file.size, file.duration_seconds), (false, Some(9), Some(3)));
        assert_eq!(v.media_kind(), Some(MediaKind::Typed("voice_message")));
        assert_eq!(
            v.reactions().iter().map(|r| (r.kind, r.count, r.what)).collect::<Vec<_>>(),
            [("emoji", 2, Some("x")), ("custom_emoji", 0, Some("12"))]
        );
        assert_eq!(v.poll().unwrap().answers, [("y", 1)]);
        assert_eq!(v.location(), Some((1.5, -2.0)));
        assert_eq!(v.summary(), "[voice_message] t u");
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
    fn a_search_sees_the_texts_of_attachments() {
        let answers = json!([{"text": "b", "voters": 1}, 7, {"text": "c"}]);
        for content in [
            json!({"poll": {"question": "a", "answers": answers}}),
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

    #[test]
    fn service_actions_known_or_not() {
        let raw = map(
            json!({"type": "service", "actor": "B", "actor_id": "user1", "action": "grew_wings", "photo": "p.jpg"}),
        );
        let v = ContentView::new(&raw);
        assert_eq!(
            (v.action(), v.sender(), v.summary().as_str()),
            (Some("grew_wings"), Some("B"), "[grew_wings]")
        );
        assert_eq!(v.media_kind(), None);
        let raw = map(json!({"type": 5, "file": 9}));
        assert_eq!(ContentView::new(&raw).kind(), Kind::Other(None));
        assert_eq!(ContentView::new(&raw).media_file(), None);
    }
}
