//! What a person sees of a message. `docs/api/vectors/content.json` has examples.
//!
//! Content is untrusted. A [`Reading`] exists for every JSON object, shortens names and removes their
//! invisible characters, and has only links to the web. No release of a key depends on this module.
//!
//! Telegram writes each text twice. Only `text` is read, so that a member cannot have one text
//! shown and another searched or reported. That a message is imported proves nothing, because any
//! member can import any file. So clients show the storing account with every claimed sender and
//! date.

use super::wording::{ACTIONS, FILE_DETAILS, FILE_KINDS, MEDIA, OTHER_ACTION};
use super::{ContentView, REPLY_TO};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Longest name that is kept, in characters. It is Telegram's limit for titles.
const NAME_CHARS_MAX: usize = 128;
/// The most names of a service action, or answers of a poll, that are shown.
const ITEMS_MAX: usize = 32;
/// The largest integer that every JSON parser reads exactly.
const EXACT_MAX: f64 = 9_007_199_254_740_991.0;
const STYLES: [&str; 8] =
    ["bold", "italic", "underline", "strikethrough", "code", "pre", "spoiler", "blockquote"];
const SOMEBODY: &str = "Somebody";

/// What a person sees of a message. All of it is the claim of the account that stored it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Reading {
    /// Set if the content claims a sender, a date or an event. Show the real account with it.
    pub imported: Option<Imported>,
    /// The message that this one answers.
    pub reply: Option<Reply>,
    /// The name of a forwarded message's author.
    pub forwarded_from: Option<String>,
    /// The event of a service message, as an English sentence.
    pub action: Option<String>,
    /// What the message has besides text.
    pub media: Option<Media>,
    /// The text with its formatting.
    pub spans: Vec<Span>,
}

/// What a message says about its place in another service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// The name of its sender. It is never empty.
    pub sender: String,
    /// Tells senders with the same name apart.
    pub sender_id: Option<String>,
    /// Its date in Unix milliseconds, at the latest the time when it was stored.
    pub date_ms: Option<u64>,
    /// The id that imported replies name.
    pub id: Option<i64>,
    /// Whether it was edited there.
    pub edited: bool,
}

/// The target of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "to", content = "id", rename_all = "snake_case")]
pub enum Reply {
    /// The message of this chat with this id.
    Stored(i64),
    /// The message that the same account imported into this chat with this [`Imported::id`].
    Imported(i64),
    /// A message of another chat.
    Elsewhere,
}

/// A file, a poll, a place or the like.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Media {
    /// An English noun, such as `voice message`.
    pub kind: &'static str,
    /// What describes it, such as a poll's question and answers.
    pub details: Vec<String>,
}

/// A run of text with one formatting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    /// It is never empty.
    pub text: String,
    /// `bold`, `italic`, `underline`, `strikethrough`, `code`, `pre`, `spoiler` or `blockquote`.
    pub style: Option<&'static str>,
    /// An http or https URL in ASCII. The text can name another site, so show the host, too.
    pub href: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Invoice {
    title: Option<String>,
    description: Option<String>,
}

impl Reading {
    /// Reads the content of a message that was stored at `sent_ms`.
    pub fn new(content: &Map<String, Value>, sent_ms: u64) -> Self {
        let view = ContentView::new(content);
        let imported = imported(view, sent_ms);
        let has_own_ids = imported.as_ref().is_some_and(|imported| imported.id.is_some());
        let reply = content.get(REPLY_TO).and_then(integer).and_then(|id| match has_own_ids {
            true if content.contains_key("reply_to_peer_id") => Some(Reply::Elsewhere),
            true => Some(Reply::Imported(id)),
            false => (id > 0).then_some(Reply::Stored(id)),
        });
        let service = imported.as_ref().filter(|_| view.str("type") == Some("service"));
        let action = service.map(|imported| action(view, &imported.sender));
        let spans = content.get("text").map(spans).unwrap_or_default();
        let rest = match view.str("type") {
            Some("unsupported") => "message that Telegram did not export",
            _ if view.str("text").is_some() => "empty message",
            _ => "data",
        };
        let is_blank = action.is_none() && spans.is_empty();
        let media = media(view).or(is_blank.then_some(Media { kind: rest, details: Vec::new() }));
        let forwarded_from = view.forwarded_from().map(|name| name_of(name.unwrap_or("")));
        Self { imported, reply, forwarded_from, action, media, spans }
    }

    /// Returns the action and the media in brackets, and then the text. It can have line breaks.
    pub fn summary(&self) -> String {
        let action = self.action.as_ref().map(|action| format!("[{action}]"));
        let media = self.media.as_ref().map(|Media { kind, details }| match details.is_empty() {
            true => format!("[{kind}]"),
            false => format!("[{kind}: {}]", details.join(" | ")),
        });
        let text: String = self.spans.iter().map(|span| span.text.as_str()).collect();
        Vec::from_iter([action, media, filled(text)].into_iter().flatten()).join(" ")
    }
}

fn imported(view: ContentView<'_>, sent_ms: u64) -> Option<Imported> {
    let date_ms = view.original_ms().map(|ms| ms.min(sent_ms));
    let sender = view.sender().or(view.has_nameless_sender().then_some("Deleted account"));
    let is_of_importer = matches!(view.str("type"), Some("service" | "unsupported"))
        || ["quorate:part", "quorate:unreadable", "quorate:value"]
            .iter()
            .any(|key| view.raw.contains_key(*key));
    (sender.is_some() || date_ms.is_some() || is_of_importer).then(|| Imported {
        sender: name_of(sender.unwrap_or("")),
        sender_id: view.sender_id().and_then(|id| filled(clean(&id))),
        date_ms,
        id: view.raw.get("id").and_then(integer),
        edited: view.str("edited").is_some(),
    })
}

fn action(view: ContentView<'_>, actor: &str) -> String {
    let (name, get) = (view.str("action").unwrap_or(""), |key: &str| view.raw.get(key));
    let members = get("members").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let variant = match members {
        [only] if get("actor") == Some(only) => "self",
        _ if get("period").and_then(integer) == Some(0) => "off",
        _ => view.str("discard_reason").unwrap_or(""),
    };
    let find = |key: &str| ACTIONS.iter().find(|row| row.0 == key).map(|row| row.1);
    let template = find(&format!("{name} {variant}")).or_else(|| find(name));
    fill(template.unwrap_or(OTHER_ACTION), &|field| match field {
        "actor" => Some(actor.to_owned()),
        "action" => filled(clean(&name.replace('_', " "))),
        "members" => {
            let name = |member: &Value| name_of(member.as_str().unwrap_or("Deleted account"));
            filled(first_items(members, name).join(", "))
        }
        _ => filled(clean(&field_text(field, get(field)?)?)),
    })
}

fn media(view: ContentView<'_>) -> Option<Media> {
    let describe = |templates: &[&str], inner: &Value| -> Vec<String> {
        let text = |field: &str| match field.strip_prefix('.') {
            Some(field) => field_text(field, inner.get(field)?),
            None => field_text(field, view.raw.get(field)?),
        };
        let lines = templates.iter().map(|template| fill(template, &text));
        lines.filter_map(|line| filled(line.trim_matches(' ').to_owned())).collect()
    };
    for field in ["photo", "file"] {
        let (path, is_stored) = (view.str(field), view.files().any(|(name, _)| name == field));
        if path.is_none() && !is_stored {
            continue;
        }
        let typed = FILE_KINDS.iter().find(|row| Some(row.0) == view.str("media_type"));
        let mut details = describe(FILE_DETAILS, &Value::Null);
        if !is_stored {
            let is_notice = path.is_some_and(|path| path.starts_with("(File "));
            details
                .push(if is_notice { "not included in the export" } else { "not stored" }.into());
        }
        return Some(Media { kind: typed.map_or(field, |row| row.1), details });
    }
    let &(field, kind, templates) = MEDIA.iter().find(|row| view.raw.contains_key(row.0))?;
    let inner = view.raw.get(field)?;
    // Telegram Desktop writes an invoice as a string that holds JSON.
    let invoice = inner.as_str().filter(|_| field == "invoice_information");
    let parsed = invoice.and_then(|text| serde_json::from_str::<Invoice>(text).ok());
    let parsed = parsed.map(|invoice| json!(invoice));
    let mut details = describe(templates, parsed.as_ref().unwrap_or(inner));
    let answers = inner.get("answers").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let answers = first_items(answers, |item| describe(&["{.text}| ({.voters})"], item).concat());
    details.extend(answers.into_iter().filter_map(filled));
    Some(Media { kind, details })
}

/// Describes the first items of a list, and counts the others.
fn first_items(items: &[Value], describe: impl Fn(&Value) -> String) -> Vec<String> {
    let more = (items.len() > ITEMS_MAX).then(|| format!("{} more", items.len() - ITEMS_MAX));
    items.iter().take(ITEMS_MAX).map(describe).chain(more).collect()
}

/// Replaces each `{field}`. A part between `|` is left out if one of its fields has no text.
fn fill(template: &str, text: &dyn Fn(&str) -> Option<String>) -> String {
    let fill_part = |part: &str| -> Option<String> {
        let pieces = part.split(['{', '}']).zip([false, true].into_iter().cycle());
        pieces
            .map(|(piece, is_field)| if is_field { text(piece) } else { Some(piece.into()) })
            .collect()
    };
    template.split('|').filter_map(fill_part).collect()
}

fn field_text(field: &str, value: &Value) -> Option<String> {
    if matches!(field, "duration" | "duration_seconds" | "period") {
        let (mut rest, mut parts) = (integer(value).filter(|seconds| *seconds > 0)?, Vec::new());
        for (unit, seconds) in [("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1)] {
            match rest / seconds {
                0 => {}
                1 => parts.push(format!("1 {unit}")),
                count => parts.push(format!("{count} {unit}s")),
            }
            rest %= seconds;
        }
        return Some(parts.join(" "));
    }
    // Outside this range, languages print numbers differently.
    let number = value.as_f64().filter(|n| *n == 0.0 || (1e-6..=EXACT_MAX).contains(&n.abs()));
    number.map(|n| n.to_string()).or_else(|| filled(plain_text(value)))
}

fn integer(value: &Value) -> Option<i64> {
    value.as_f64().filter(|n| n.fract() == 0.0 && n.abs() <= EXACT_MAX).map(|n| n as i64)
}

fn filled(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn name_of(name: &str) -> String {
    filled(clean(name)).unwrap_or_else(|| SOMEBODY.to_owned())
}

/// Returns a string, or a list of strings and spans, without formatting.
pub(super) fn plain_text(text: &Value) -> String {
    spans(text).into_iter().map(|span| span.text).collect()
}

fn spans(text: &Value) -> Vec<Span> {
    let items: &[Value] = match text {
        Value::Array(items) => items,
        Value::String(_) => std::slice::from_ref(text),
        _ => &[],
    };
    let mut spans: Vec<Span> = Vec::new();
    for item in items {
        let field = |key: &str| item.get(key).and_then(Value::as_str);
        let Some(text) = item.as_str().or(field("text")).filter(|text| !text.is_empty()) else {
            continue;
        };
        let style = STYLES.into_iter().find(|style| field("type") == Some(*style));
        let href = match field("type") {
            Some("text_link") => field("href").map(str::to_owned),
            Some("link") if text.contains("://") => Some(text.to_owned()),
            Some("link") => Some(format!("https://{text}")),
            _ => None,
        };
        let href = href.filter(|href| is_safe_link(href));
        match spans.last_mut() {
            Some(last) if last.style == style && last.href == href => last.text.push_str(text),
            _ => spans.push(Span { text: text.to_owned(), style, href }),
        }
    }
    spans
}

/// Whether a URL leads to the web, and has nothing that could disguise its host.
fn is_safe_link(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let host = rest.split(['/', '?', '#']).next().unwrap_or("");
    matches!(scheme.to_ascii_lowercase().as_str(), "http" | "https")
        && !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte))
        && rest.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Shortens a name, and removes what could hide text, reorder it, or end a line or a quotation.
pub fn clean(name: &str) -> String {
    let visible = name.chars().filter(|c| !is_invisible(*c)).map(|c| match c {
        '"' | '\u{201c}'..='\u{201f}' | '\u{2033}' | '\u{ff02}' => '\'',
        '\u{2800}' => ' ',
        c if c.is_control() => ' ',
        c => c,
    });
    let visible: String = visible.take(NAME_CHARS_MAX).collect();
    Vec::from_iter(visible.split_whitespace()).join(" ")
}

/// Unicode's default ignorable characters, except the three that Persian and emoji need.
fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}'
        | '\u{180b}'..='\u{180f}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0e}' | '\u{feff}' | '\u{ffa0}'
        | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

#[cfg(test)]
mod tests {
    use super::super::SearchFields;
    use super::*;

    fn vectors() -> Value {
        serde_json::from_str(include_str!("../../../../../docs/api/vectors/content.json")).unwrap()
    }

    /// Removes what the vectors leave out: null, false and empty lists.
    fn compact(value: Value) -> Value {
        let is_set = |value: &Value| {
            !value.is_null() && *value != Value::Bool(false) && *value != Value::Array(Vec::new())
        };
        match value {
            Value::Array(items) => items.into_iter().map(compact).collect(),
            Value::Object(fields) => {
                let set = fields.into_iter().filter(|(_, value)| is_set(value));
                Value::Object(set.map(|(key, value)| (key, compact(value))).collect())
            }
            other => other,
        }
    }

    #[test]
    fn a_message_reads_as_the_vectors_say_and_a_search_sees_the_same_text() {
        let vectors = vectors();
        for case in vectors["messages"].as_array().unwrap() {
            let (about, content) = (&case["about"], case["content"].as_object().unwrap());
            let reading = Reading::new(content, vectors["sent_ms"].as_u64().unwrap());
            assert_eq!(
                compact(serde_json::to_value(&reading).unwrap()),
                case["reading"],
                "{about}"
            );
            let shown: String = reading.spans.iter().map(|span| span.text.as_str()).collect();
            let json = serde_json::to_vec(content).unwrap();
            assert_eq!(SearchFields::parse(&json).text, shown, "{about}");
        }
    }

    #[test]
    fn summaries_are_those_of_the_vectors_which_have_every_action_and_kind() {
        let vectors = vectors();
        let cases = vectors["summaries"].as_array().unwrap();
        for case in cases {
            let summary = Reading::new(case[0].as_object().unwrap(), 0).summary();
            assert_eq!(Some(summary.as_str()), case[1].as_str(), "{}", case[0]);
        }
        for (key, _) in ACTIONS {
            let action = key.split(' ').next().unwrap();
            let has = |case: &Value| case[0]["action"].as_str().unwrap_or("") == action;
            assert!(cases.iter().any(has), "{action}");
        }
        for (field, ..) in MEDIA {
            assert!(cases.iter().any(|case| case[0].get(*field).is_some()), "{field}");
        }
    }
}
